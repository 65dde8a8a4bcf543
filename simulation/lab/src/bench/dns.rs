//! `dns`: DNS latency on a machine in a large CVLAN, measured in turn through `cvland` and through a
//! local dnsmasq with the same names.
//!
//! ```text
//!  namespace a: cvlan-api, the upstream server      namespace b: the client, cvland, cvlan-ctrl, dnsmasq
//!               198.18.0.1 ──────────────── veth ──────────────── 198.18.0.2
//! ```
//! Each query has its own socket, as in glibc. Neither forwarder caches responses.

use super::agents::{ADDRESSES, Launch, Machine, token, veth_pair};
use super::process::{Controller, START_TIMEOUT, post};
use super::{Bench, Sample, Skipped, on_one_thread};
use anyhow::{Context, ensure};
use cvlan_testkit::{Process, wg_key};
use domain::base::iana::Rtype;
use domain::base::{Message, MessageBuilder, Name};
use domain::dep::octseq::array::Array;
use rustix::process::Signal;
use serde_json::json;
use std::net::{Ipv4Addr, UdpSocket};
use std::process::Command;
use std::time::{Duration, Instant};

const NODES: u32 = 10_000;
/// Nodes per request.
const BATCH: u32 = 100;
const INTERNET_NAME: &str = "bank.example";
pub(super) const UPSTREAM: &str = ADDRESSES[0];
pub(super) const LOCAL_DNSMASQ: &str = "127.0.0.1";
const WARM_UP_QUERIES: u32 = 10_000;
const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The value is the median latency for a node's name. `added_us`: what a forwarder adds to a query
/// for another name. `record_ms`: from the request for a new record until it resolves.
/// `after_kill_us`: the first query after `kill -9`.
pub(super) fn latency(bench: &Bench) -> anyhow::Result<Sample> {
    let (dir, [a, b]) = (bench.dir()?, veth_pair()?);
    let (hosts, resolv_conf) = (dir.path().join("hosts"), dir.path().join("resolv.conf"));
    let line = |n| format!("{} {}\n", Ipv4Addr::from_bits(0x0a00_0002 + n), node_name(n));
    std::fs::write(&hosts, (0..NODES).map(line).collect::<String>())?;
    std::fs::write(&resolv_conf, format!("nameserver {UPSTREAM}\n"))?;
    let record = format!("--host-record={INTERNET_NAME},203.0.113.9");
    let _upstream = a.run_inside(|| start_dnsmasq(UPSTREAM, &[record]))?;
    let forward = [format!("--server={UPSTREAM}"), format!("--addn-hosts={}", hosts.display())];
    let _peer = b.run_inside(|| start_dnsmasq(LOCAL_DNSMASQ, &forward))?;
    let measure = |server, name: &str| b.run_inside(|| median_us(server, name, bench.length()));
    let last_node = node_name(NODES - 1);

    // Before cvland starts, because it would capture these queries.
    let direct = measure(UPSTREAM, INTERNET_NAME)?;
    let peer_added = measure(LOCAL_DNSMASQ, INTERNET_NAME)? - direct;
    let peer_own = measure(LOCAL_DNSMASQ, &last_node)?;

    let controller = a.run_inside(|| Controller::start(dir.path(), ADDRESSES[0]))?;
    let token = a.run_inside(|| token(&controller, 1))?;
    let target = controller.target()?;
    let bearer = a.run_inside(|| on_one_thread(controller.login(&target)))?;
    let create = |path: &str, body: serde_json::Value| {
        let (path, body) = (format!("/tenants/acme/{path}"), body.to_string());
        a.run_inside(|| on_one_thread(post(&target, &path, &bearer, &body)))
    };
    for first in (0..NODES).step_by(BATCH as usize) {
        let node = |n| json!({"cvlan": "net", "name": format!("m{n}"), "wgPublicKey": wg_key()});
        create(
            "nodes:bulk",
            json!({"items": (first..first + BATCH).map(node).collect::<Vec<_>>()}),
        )?;
    }
    let launch = Launch { resolv_conf: Some(&resolv_conf), ..Launch::default() };
    let mut machine = Machine::start_with(bench, &b, &token, launch)?;
    b.run_inside(|| warm_up(UPSTREAM, &last_node))?;
    let own = measure(UPSTREAM, &last_node)?;
    let added = measure(UPSTREAM, INTERNET_NAME)? - direct;

    let requested = Instant::now();
    create("names", json!({"cvlan": "net", "name": "wiki", "to": ["m0"]}))?;
    b.run_inside(|| wait_for_name(UPSTREAM, "wiki.net.internal"))?;
    let record = requested.elapsed();

    machine.cvland.signal(Signal::KILL)?;
    machine.cvland.0.wait()?;
    let after_kill = b.run_inside(|| resolve(UPSTREAM, INTERNET_NAME))?;
    let keys = vec![
        ("nodes", NODES.to_string()),
        ("direct_us", format!("{direct:.0}")),
        ("added_us", format!("{added:.0}")),
        ("peer_added_us", format!("{peer_added:.0}")),
        ("record_ms", record.as_millis().to_string()),
        ("after_kill_us", after_kill.as_micros().to_string()),
    ];
    Ok(Sample::new(own, keys).with_peer("dnsmasq", peer_own))
}

fn node_name(n: u32) -> String {
    format!("m{n}.net.internal")
}

pub(super) fn start_dnsmasq(address: &str, options: &[String]) -> anyhow::Result<Process> {
    let mut command = Command::new("dnsmasq");
    command.args(["--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=", "--user=root"]);
    command.args(["--no-resolv", "--no-hosts", "--cache-size=0", "--bind-interfaces"]);
    command.arg(format!("--listen-address={address}")).args(options);
    let missing = |error| Skipped(format!("dnsmasq: {error}; Debian calls it dnsmasq-base"));
    Ok(Process(command.spawn().map_err(missing)?))
}

pub(super) fn build_query(name: &str) -> anyhow::Result<Vec<u8>> {
    let builder = MessageBuilder::from_target(Array::<512>::new());
    let mut query = builder.ok().context("no space for a header")?.question();
    query.header_mut().set_rd(true);
    let qname: Name<Array<255>> = name.parse().ok().context("invalid name")?;
    query.push((qname, Rtype::A)).ok().context("no space for a question")?;
    Ok(query.as_slice().to_vec())
}

/// Returns the latency of one query. Fails unless the response has an address.
fn resolve(server: &str, name: &str) -> anyhow::Result<Duration> {
    let query = build_query(name)?;
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(QUERY_TIMEOUT))?;
    socket.connect((server, 53))?;
    let (mut buffer, sent) = ([0; 512], Instant::now());
    socket.send(&query)?;
    let length = socket.recv(&mut buffer).with_context(|| format!("no response for {name}"))?;
    let latency = sent.elapsed();
    let response = buffer.get(..length).and_then(|bytes| Message::from_slice(bytes).ok());
    ensure!(response.is_some_and(|it| it.header_counts().ancount() > 0), "{name} has no address");
    Ok(latency)
}

pub(super) fn wait_for_name(server: &str, name: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        match resolve(server, name) {
            Err(_) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(1)),
            result => return result.map(drop),
        }
    }
}

/// `cvland` takes this rate for a flood and moves the queries to another device. One of the first can be lost.
fn warm_up(server: &str, name: &str) -> anyhow::Result<()> {
    (0..WARM_UP_QUERIES).try_for_each(|_| wait_for_name(server, name))
}

fn median_us(server: &str, name: &str, length: Duration) -> anyhow::Result<f64> {
    wait_for_name(server, name)?;
    let (mut latencies, started) = (Vec::new(), Instant::now());
    while started.elapsed() < length {
        latencies.push(resolve(server, name)?);
    }
    latencies.sort();
    Ok(latencies.get(latencies.len() / 2).context("no query was sent")?.as_secs_f64() * 1e6)
}
