//! Gateway failover: moves gateways from silent or draining vrouters to connected ones. Runs only
//! on the leader.
//!
//! ```text
//!  POST /vrouter/alive ─► any voter ─► the leader's memory ─► due ─► GatewayMoved ─► both vrouters' lists
//! ```
//! A partitioned leader rejects heartbeats, so a vrouter that reaches only that leader learns that
//! its standby may have taken over.

use crate::base::problem::Problem;
use crate::service::App;
use cvlan_core::gateway::{Due, GatewayCommand};
use cvlan_core::id::VRouterId;
use cvlan_core::rules::HEALTH_LEVEL;
use cvlan_core::{Command, Meta};
use cvlan_proto::v1::voter_question::Kind;
use cvlan_proto::v1::{VRouterAlive, VRouterAliveRequest};
use cvlan_raft::liveness;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Interval for checking the vrouters.
const LOOK: Duration = Duration::from_millis(100);
/// Interval for checking the standby vrouters.
const STANDBYS: Duration = Duration::from_secs(1);
/// Delay after a failed move.
const AGAIN: Duration = Duration::from_millis(500);
/// Maximum number of concurrent moves.
const MOVES: usize = 64;
/// A leader that takes longer to respond is down, or about to be.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Forwards a vrouter's heartbeat to the leader. Returns the response as JSON.
pub async fn alive(
    app: &App,
    vrouter: VRouterId,
    request: VRouterAliveRequest,
) -> Result<Vec<u8>, Problem> {
    let head = app.log.head();
    if liveness::decides(&app.log.status(), &head.members) {
        let answer = app.streams.vrouters.hear(&head.machine, vrouter, &request, Instant::now());
        return serde_json::to_vec(&answer).map_err(Problem::internal);
    }
    drop(head);
    let alive = VRouterAlive { vrouter_id: vrouter.text(), request: Some(request) };
    let asked = app.peers.voters.ask_leader(Kind::VrouterAlive(alive));
    let answer = timeout(ANSWER_MAX, asked).await.map_err(|_| {
        let detail = "the leader is not responding; try again";
        Problem::later(StatusCode::SERVICE_UNAVAILABLE, "voter_unreachable", detail, 1)
    })?;
    Ok(answer?.body)
}

/// Fails gateways over while this member is the leader. Runs until dropped.
pub async fn keep(app: Arc<App>) {
    let mut standbys = Instant::now();
    loop {
        sleep(LOOK).await;
        let head = app.log.head();
        let leads = liveness::decides(&app.log.status(), &head.members);
        let due = app.streams.vrouters.due(&head.machine, leads, Instant::now());
        drop(head);
        let moves = due.into_iter().map(|(due, addresses)| gateway_move(&app, due, addresses));
        let done: Vec<bool> = stream::iter(moves).buffer_unordered(MOVES).collect().await;
        if done.contains(&false) {
            sleep(AGAIN).await;
        }
        if standbys.elapsed() >= STANDBYS {
            standbys_told(&app).await;
            standbys = Instant::now();
        }
    }
}

/// Records in the log which standby vrouters are ready to take over.
async fn standbys_told(app: &App) {
    let head = app.log.head();
    if head.feature_level < HEALTH_LEVEL {
        return;
    }
    let news = app.streams.vrouters.standby_news(&head.machine, Instant::now());
    drop(head);
    let told = news
        .into_iter()
        .map(|news| app.command(Meta::default(), Command::Gateway(GatewayCommand::Standby(news))));
    stream::iter(told)
        .buffer_unordered(MOVES)
        .for_each(|done| async move {
            if let Err(problem) = done {
                tracing::debug!(code = problem.code, "failed to record a standby vrouter's state; will retry");
            }
        })
        .await;
}

/// Returns true if the move was committed.
async fn gateway_move(app: &App, due: Due, addresses: Vec<IpAddr>) -> bool {
    let endpoints = app.log.head().machine.gateway_endpoints(&due, &addresses);
    let command = Command::Gateway(GatewayCommand::Move { due, endpoints });
    let Due { cvlan, from, to, reason, .. } = due;
    match app.command(Meta::default(), command).await {
        Ok(_) => {
            tracing::info!(%cvlan, %from, %to, ?reason, "moved a gateway to another vrouter");
            true
        }
        Err(problem) => {
            let code = problem.code;
            tracing::warn!(%cvlan, %from, %to, code, detail = %problem.detail, "failed to move a gateway to another vrouter");
            false
        }
    }
}
