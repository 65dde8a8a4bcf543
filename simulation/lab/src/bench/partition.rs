//! `partition`: how long a real machine misses a revocation if its controller is cut off from the cluster.
//!
//! ```text
//!  namespace a: the leader, the machine ─── veth ─── namespace b: two controllers
//! ```
//! The partition drops the packets between controllers, without a reset. The machine still reaches all three.

use super::agents::{ADDRESSES, Machine, Namespace, token, veth_pair};
use super::process::{Controller, START_TIMEOUT, headers, post, until_voters};
use super::{Bench, Sample, Skipped, on_one_thread};
use anyhow::ensure;
use cvlan_proto::v1;
use cvlan_testkit::{poll, wg_key};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::process::Command;
use std::time::{Duration, Instant};

const REVOCATION_TIMEOUT: Duration = Duration::from_secs(120);

/// Seconds from the partition until the machine has dropped a peer. The majority disables that peer as soon as it has a leader.
pub(super) fn revocation(bench: &Bench) -> anyhow::Result<Sample> {
    let (dir, [a, b]) = (bench.dir()?, veth_pair()?);
    let leader = a.run_inside(|| Controller::start(&dir.path().join("m1"), ADDRESSES[0]))?;
    // The machine enrols while there is no other controller to choose.
    let machine = Machine::start(bench, &a, &a.run_inside(|| token(&leader, 1))?)?;
    let bearer = a.run_inside(|| on_one_thread(leader.login(&leader.target()?)))?;
    let create = |route: &str, body: Value| {
        a.run_inside(|| on_one_thread(post(&leader.target()?, route, &bearer, &body.to_string())))
    };
    create(
        "/tenants/acme/nodes",
        json!({"cvlan": "net", "name": "peer", "wgPublicKey": wg_key()}),
    )?;
    let has_peer = |status: &Value| status.pointer("/peers/0/ipv4").is_some();
    machine.until("the machine knows its peer", has_peer)?;

    let join = |name: &str| {
        let added = create("/cluster/members", json!({"name": name}))?;
        let added: v1::MemberAddResponse = serde_json::from_slice(&added)?;
        let token = [("CVLAN_JOIN_TOKEN", OsStr::new(&added.join_token))];
        b.run_inside(|| Controller::start_with_env(&dir.path().join(name), ADDRESSES[1], &token))
    };
    let majority = [join("m2")?, join("m3")?];
    a.run_inside(|| on_one_thread(until_voters(&leader.target()?, &bearer, 3)))?;

    drop_packets(&a, [&leader, &majority[0], &majority[1]].map(Controller::cluster_port))?;
    let started = Instant::now();
    b.run_inside(|| on_one_thread(disable_peer(&majority[0], &bearer)))?;
    let revoked = started.elapsed();
    let has_no_peer = |status: &Value| status.get("peers").is_some() && !has_peer(status);
    machine.until_within("the machine drops its peer", REVOCATION_TIMEOUT, has_no_peer)?;

    let keys = vec![("revoked_s", format!("{:.1}", revoked.as_secs_f64()))];
    Ok(Sample::new(started.elapsed().as_secs_f64(), keys))
}

/// Drops the namespace's packets from and to these ports.
fn drop_packets(at: &Namespace, ports: [u16; 3]) -> anyhow::Result<()> {
    let ports = ports.map(|port| port.to_string()).join(", ");
    let drops = format!("tcp dport {{ {ports} }} drop; tcp sport {{ {ports} }} drop;");
    let chain = |hook| format!("chain {hook} {{ type filter hook {hook} priority 0; {drops} }};");
    let rules = format!("table inet partition {{ {} {} }}", chain("input"), chain("output"));
    let status = at.run_inside(|| Ok(Command::new("nft").arg(&rules).status()))?;
    let status = status.map_err(|error| Skipped(format!("nft: {error}")))?;
    ensure!(status.success(), "nft rejected: {rules}");
    Ok(())
}

async fn disable_peer(at: &Controller, bearer: &str) -> anyhow::Result<()> {
    let target = at.target()?;
    let disable = async || {
        let (path, body) = ("/api/v1/tenants/acme/nodes/peer", br#"{"status":"disabled"}"#);
        target.once("PATCH", path, &headers(bearer), body).await.map_err(|e| format!("{e:#}"))
    };
    poll("the majority accepts a write", START_TIMEOUT, disable).await.map(drop)
}
