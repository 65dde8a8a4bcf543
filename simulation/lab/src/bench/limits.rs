//! `limits`: fills one tenant to the documented limits through the API, kills the controller, and times its restart.
//!
//! Each key has a number of requests and their seconds. `CVLAN_LIMITS_PERCENT` scales all numbers.

use super::process::{Controller, headers, post};
use super::wire::Target;
use super::{Bench, Sample, on_tokio};
use anyhow::{Context, ensure};
use cvlan_proto::v1;
use cvlan_testkit::{Machine, poll, wg_key_of};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const CONNECTIONS: usize = 8;
const NODES_PER_REQUEST: usize = 500;
const NODES: usize = 1_000_000;
/// The first CVLANs share the nodes.
const FULL_CVLANS: usize = 4;
const READY_TIMEOUT: Duration = Duration::from_secs(300);

/// A collection of the tenant, the number of requests that fill it, and the body of each.
type Collection = (&'static str, usize, fn(usize) -> Value);

const COLLECTIONS: [Collection; 8] = [
    ("cvlans", 10_000, cvlan),
    // The router has one more.
    ("tokens", 99_999, |_| json!({"cvlan": "net0", "expiresInSeconds": "3600", "maxUses": 1})),
    ("api-keys", 1_000, |n| json!({"name": format!("key{n}"), "role": "readonly"})),
    ("groups", 1_000, |n| json!({"name": format!("group{n}")})),
    (
        "names",
        1_000,
        |n| json!({"cvlan": "net0", "name": format!("service{n}"), "to": ["192.0.2.1"]}),
    ),
    (
        "domains",
        100,
        |n| json!({"cvlan": "net0", "name": format!("d{n}.example"), "servers": ["192.0.2.1"]}),
    ),
    ("nodes:bulk", NODES / NODES_PER_REQUEST, nodes),
    (
        "routes",
        1_000,
        |n| json!({"prefix": format!("172.{}.{}.0/24", 16 + n / 256, n % 256), "via": "router"}),
    ),
];

fn cvlan(n: usize) -> Value {
    let range = match n {
        ..FULL_CVLANS => format!("10.{}.0.0/13", 8 * n),
        _ => format!("10.{}.{}.0/24", 128 + n / 256, n % 256),
    };
    json!({"name": format!("net{n}"), "ipv4Cidr": range})
}

/// The router takes the place of the first node.
fn nodes(request: usize) -> Value {
    let cvlan = format!("net{}", request % FULL_CVLANS);
    let node = |n: usize| json!({"cvlan": cvlan, "name": format!("n{n}"), "wgPublicKey": wg_key_of(n as u64)});
    json!({"items": Value::from_iter((request * NODES_PER_REQUEST..).take(NODES_PER_REQUEST).filter(|n| *n > 0).map(node))})
}

pub(super) fn limits(bench: &Bench) -> anyhow::Result<Sample> {
    let percent =
        std::env::var("CVLAN_LIMITS_PERCENT").map_or(Ok(100), |text| text.parse::<usize>());
    let percent = percent.ok().filter(|percent| (1..=100).contains(percent));
    let percent = percent.context("CVLAN_LIMITS_PERCENT must be a number from 1 to 100")?;
    let dir = bench.dir()?;
    let mut controller = Controller::start(dir.path(), "127.0.0.1")?;

    on_tokio(async {
        let target = controller.target()?;
        let bearer = controller.create_tenant(&target).await?;
        let mut keys = Vec::new();
        for (name, requests, body) in COLLECTIONS {
            let requests = requests * percent / 100;
            let started = Instant::now();
            fill(&target, &bearer, (name, requests, body)).await.context(name)?;
            let result = format!("{requests}/{:.1}", started.elapsed().as_secs_f64());
            eprintln!("limits: {name}={result}");
            keys.push((name, result));
            if name == "cvlans" {
                register_router(&controller, &bearer).await?;
            }
        }
        keys.push(("mib", format!("{:.0}", controller.process.resident_mib()?)));

        let killed = Instant::now();
        controller.crash_and_restart()?;
        let ready = async || controller.ready().then_some(()).ok_or_else(|| "not yet".to_owned());
        poll("the controller is ready", READY_TIMEOUT, ready).await?;
        let restart = killed.elapsed();

        let status = target.once("GET", "/api/v1/cluster", &headers(&bearer), b"").await?;
        let nodes = serde_json::from_slice::<v1::ClusterStatus>(&status)?.nodes;
        ensure!(
            nodes as usize == NODES * percent / 100,
            "the restarted controller has {nodes} nodes"
        );
        Ok(Sample::new(restart.as_secs_f64(), keys))
    })
}

async fn register_router(controller: &Controller, bearer: &str) -> anyhow::Result<()> {
    let request = r#"{"cvlan":"net0","expiresInSeconds":"3600","maxUses":1}"#;
    let token = post(&controller.target()?, "/tenants/acme/tokens", bearer, request).await?;
    let token: v1::TokenCreateResponse = serde_json::from_slice(&token)?;
    Machine::new("router").register(controller, &token.secret).await;
    Ok(())
}

async fn fill(
    target: &Target,
    bearer: &str,
    (name, requests, body): Collection,
) -> anyhow::Result<()> {
    let path = &format!("/api/v1/tenants/acme/{name}");
    let send_share = |first: usize| async move {
        let mut connection = target.connect("POST", path, &headers(bearer)).await?;
        for n in (first..requests).step_by(CONNECTIONS) {
            connection.queue_request(body(n).to_string().as_bytes());
            connection.await_responses(&mut Vec::new()).await?;
        }
        anyhow::Ok(())
    };
    try_join_all((0..CONNECTIONS).map(send_share)).await.map(drop)
}
