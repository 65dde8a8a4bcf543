//! `offboarding`: how soon a logout and a disabled user take effect on three controllers.
//!
//! Each controller has the stream of one laptop of the user, and that of one server. Both times start before the request is
//! sent, and both are the worst of [`TRIALS`].

use super::process::{Cluster, Controller, START_TIMEOUT, headers, post};
use super::wire::Target;
use super::{Bench, Sample, on_tokio};
use anyhow::{Context, anyhow, bail, ensure};
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::{Machine, Sync};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const CONTROLLERS: usize = 3;
const TRIALS: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const PASSWORD: &str = "a password for benchmarks";
const USER: &str = "/tenants/acme/users/ann";

/// Milliseconds until no server has a laptop as its peer, and no laptop has a peer. `session_ms`: until every controller
/// refuses an ended session.
pub(super) fn offboarding(bench: &Bench) -> anyhow::Result<Sample> {
    let cluster = Cluster::start(bench, CONTROLLERS)?;
    on_tokio(async {
        let target = cluster.first()?.target()?;
        let admin = cluster.first()?.bootstrap(&target).await?;
        patch(&target, "/tenants/acme/cvlans/net", &admin, json!({"selfService": true})).await?;
        let user = json!({"name": "ann", "role": "basic", "password": PASSWORD});
        post(&target, "/tenants/acme/users", &admin, &user.to_string()).await?;

        let mut session = Duration::ZERO;
        for _ in 0..TRIALS {
            session = session.max(end_session(&cluster, &target).await?);
        }

        let (mut laptops, mut servers) = enrol(&cluster, &target, &admin).await?;
        let mut cut_off = Duration::ZERO;
        for _ in 0..TRIALS {
            let all = laptops.iter_mut().chain(&mut servers);
            try_join_all(all.map(|agent| agent.until_peers(2 * CONTROLLERS - 1))).await?;
            let started = Instant::now();
            patch(&target, USER, &admin, json!({"disabled": true})).await?;
            let laptops = laptops.iter_mut().map(|agent| (agent, 0));
            let all = laptops.chain(servers.iter_mut().map(|agent| (agent, CONTROLLERS - 1)));
            try_join_all(all.map(|(agent, count)| agent.until_peers(count))).await?;
            cut_off = cut_off.max(started.elapsed());
            patch(&target, USER, &admin, json!({"disabled": false})).await?;
        }
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        Ok(Sample::new(ms(cut_off), vec![("session_ms", format!("{:.1}", ms(session)))]))
    })
}

async fn patch(target: &Target, route: &str, bearer: &str, body: Value) -> anyhow::Result<()> {
    let (path, body) = (format!("/api/v1{route}"), body.to_string());
    target.once("PATCH", &path, &headers(bearer), body.as_bytes()).await.map(drop)
}

async fn log_in(target: &Target) -> anyhow::Result<v1::LoginResponse> {
    let login = json!({"tenant": "acme", "name": "ann", "password": PASSWORD});
    Ok(serde_json::from_slice(&post(target, "/auth/login", "none", &login.to_string()).await?)?)
}

/// Returns the time from a logout until every controller refuses the session's access token.
async fn end_session(cluster: &Cluster, target: &Target) -> anyhow::Result<Duration> {
    let session = log_in(target).await?;
    let all_respond = |status| {
        let members = cluster.members.iter();
        let token = &session.access_token;
        try_join_all(members.map(move |member| until_status(member, token, status)))
    };
    all_respond(200).await?;
    let (started, logout) = (Instant::now(), json!({"refreshToken": session.refresh_token}));
    post(target, "/auth/logout", "none", &logout.to_string()).await?;
    all_respond(401).await?;
    Ok(started.elapsed())
}

async fn until_status(controller: &Controller, token: &str, status: u16) -> anyhow::Result<()> {
    let Target::Http1(target) = controller.target()? else { bail!("expected a controller") };
    let (mut connection, deadline) = (target.connect().await?, Instant::now() + START_TIMEOUT);
    let header = format!("Authorization: Bearer {token}\r\n");
    while connection.request("GET", "/api/v1/me", &header, b"").await?.status != status {
        ensure!(Instant::now() < deadline, "no status {status} within {START_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Connects one laptop and one server to each controller.
async fn enrol(
    cluster: &Cluster,
    target: &Target,
    admin: &str,
) -> anyhow::Result<(Vec<Agent>, Vec<Agent>)> {
    let user = format!("Bearer {}", log_in(target).await?.access_token);
    let request = json!({"cvlan": "net", "expiresInSeconds": "3600", "maxUses": CONTROLLERS});
    let token = post(target, "/tenants/acme/tokens", admin, &request.to_string()).await?;
    let token: v1::TokenCreateResponse = serde_json::from_slice(&token)?;
    let (mut laptops, mut servers) = (Vec::new(), Vec::new());
    for controller in &cluster.members {
        let laptop = Machine::new("laptop");
        let request = json!({"wgPublicKey": laptop.wg_public_key()}).to_string();
        let joined = post(target, "/me/join", &user, &request).await?;
        let joined: v1::OwnJoinResponse = serde_json::from_slice(&joined)?;
        laptops.push(Agent::connect(controller, &laptop, &joined.token).await?);
        servers.push(Agent::connect(controller, &Machine::new("server"), &token.secret).await?);
    }
    Ok((laptops, servers))
}

/// A sync stream, and the peers that it has delivered.
struct Agent {
    stream: Sync,
    peers: BTreeSet<String>,
}

impl Agent {
    async fn connect(at: &Controller, machine: &Machine, token: &str) -> anyhow::Result<Self> {
        let certificate = machine.register(at, token).await.certificate;
        let mut stream = machine.sync(at, &certificate).await.map_err(|error| anyhow!(error))?;
        stream.hello("").await;
        Ok(Self { stream, peers: BTreeSet::new() })
    }

    async fn until_peers(&mut self, count: usize) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while self.peers.len() != count {
            ensure!(Instant::now() < deadline, "{} peers instead of {count}", self.peers.len());
            match self.stream.next().await.context("the stream was closed")? {
                Frame::Map(map) => {
                    self.peers = map.peers.into_iter().map(|it| it.node_id).collect()
                }
                Frame::Delta(delta) => {
                    self.peers.retain(|id| !delta.removed.contains(id));
                    self.peers.extend(delta.upserts.into_iter().map(|it| it.node_id));
                }
                _ => {}
            }
        }
        Ok(())
    }
}
