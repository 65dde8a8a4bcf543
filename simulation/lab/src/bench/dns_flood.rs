//! `dns_flood`: the tunnel's round-trip time and loss while a program floods `cvland` with queries.
//! The baseline is the same flood to a local dnsmasq, which competes for the CPUs but not for the tunnel.
//!
//! ```text
//!  namespace a: cvlan-api, a machine that echoes,  ── veth ──  namespace b: a machine that pings,
//!               a silent upstream server                                    the flood, dnsmasq
//! ```

use super::agents::{ADDRESSES, Launch, Machine, token, veth_pair};
use super::dns::{LOCAL_DNSMASQ, UPSTREAM, build_query, start_dnsmasq, wait_for_name};
use super::process::Controller;
use super::{Bench, Sample};
use anyhow::{Context, anyhow};
use serde_json::Value;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

const SILENT_NAME: &str = "silent.example";
/// dnsmasq's upstream server has another port, because `cvland` would capture queries to port 53.
const SILENT_PORT: u16 = 5353;
const PING_INTERVAL: Duration = Duration::from_millis(1);
/// A later echo counts as lost.
const PING_TIMEOUT: Duration = Duration::from_millis(50);

struct Pings {
    median_us: u128,
    p99_us: u128,
    loss_percent: f64,
}

/// The value is the median round-trip time. One thread sends queries as fast as it can, in turn for
/// a node's name and for a name whose server is silent.
pub(super) fn flood(bench: &Bench) -> anyhow::Result<Sample> {
    let (dir, [a, b]) = (bench.dir()?, veth_pair()?);
    let resolv_conf = dir.path().join("resolv.conf");
    std::fs::write(&resolv_conf, format!("nameserver {UPSTREAM}\n"))?;
    let bind = |port| a.run_inside(|| Ok(UdpSocket::bind(("0.0.0.0", port))?));
    let (_silent, echo) = ([bind(53)?, bind(SILENT_PORT)?], bind(0)?);
    let controller = a.run_inside(|| Controller::start(dir.path(), ADDRESSES[0]))?;
    let token = a.run_inside(|| token(&controller, 2))?;
    let _echoing = Machine::start(bench, &a, &token)?;
    let launch = Launch { resolv_conf: Some(&resolv_conf), ..Launch::default() };
    let pinging = Machine::start_with(bench, &b, &token, launch)?;
    let status = pinging.until("the peer is known", |s| s.pointer("/peers/0/ipv4").is_some())?;
    let field = |path| status.pointer(path).and_then(Value::as_str).context("incomplete peer");
    let (name, address) =
        (format!("{}.net.internal", field("/peers/0/name")?), field("/peers/0/ipv4")?);
    let options =
        [format!("--server={UPSTREAM}#{SILENT_PORT}"), format!("--host-record={name},{address}")];
    let _peer = b.run_inside(|| start_dnsmasq(LOCAL_DNSMASQ, &options))?;
    let socket = b.run_inside(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
    socket.connect((address, echo.local_addr()?.port()))?;

    let measure = |server| {
        b.run_inside(|| wait_for_name(server, &name))?;
        let flooding = b.run_inside(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        flooding.connect((server, 53))?;
        std::thread::scope(|scope| {
            let flood = scope.spawn(|| send_queries(&flooding, &name, bench.length()));
            let pings = ping(&socket, &echo, bench.length())?;
            anyhow::Ok((pings, flood.join().map_err(|_| anyhow!("the flood panicked"))??))
        })
    };
    // The first pings start the handshake.
    ping(&socket, &echo, bench.length())?;
    let quiet = ping(&socket, &echo, bench.length())?;
    let (peer, peer_rate) = measure(LOCAL_DNSMASQ)?;
    let (own, rate) = measure(UPSTREAM)?;
    let keys = vec![
        ("p99_us", own.p99_us.to_string()),
        ("loss_percent", format!("{:.1}", own.loss_percent)),
        ("queries_per_s", format!("{rate:.0}")),
        ("quiet_us", quiet.median_us.to_string()),
        ("peer_p99_us", peer.p99_us.to_string()),
        ("peer_loss_percent", format!("{:.1}", peer.loss_percent)),
        ("peer_queries_per_s", format!("{peer_rate:.0}")),
    ];
    Ok(Sample::new(own.median_us as f64, keys).with_peer("dnsmasq", peer.median_us as f64))
}

/// Returns the number of queries per second. The responses are never read.
fn send_queries(socket: &UdpSocket, own_name: &str, length: Duration) -> anyhow::Result<f64> {
    let queries = [build_query(own_name)?, build_query(SILENT_NAME)?];
    let (started, mut count) = (Instant::now(), 0_u32);
    for query in queries.iter().cycle().take_while(|_| started.elapsed() < length) {
        socket.send(query)?;
        count += 1;
    }
    Ok(f64::from(count) / length.as_secs_f64())
}

/// Sends one datagram at a time from `socket` to `echo` and back. One thread drives both ends.
fn ping(socket: &UdpSocket, echo: &UdpSocket, length: Duration) -> anyhow::Result<Pings> {
    socket.set_read_timeout(Some(PING_TIMEOUT))?;
    echo.set_read_timeout(Some(PING_TIMEOUT))?;
    let round_trip = |payload: &[u8]| {
        // Skips the datagrams of earlier pings that arrive after their timeout.
        let receive = |socket: &UdpSocket| loop {
            let mut buffer = [0; 8];
            let (_, source) = socket.recv_from(&mut buffer).ok()?;
            if buffer == payload {
                return Some(source);
            }
        };
        let sent = Instant::now();
        socket.send(payload).ok()?;
        echo.send_to(payload, receive(echo)?).ok()?;
        receive(socket).map(|_| sent.elapsed().as_micros())
    };
    let (started, mut times, mut count) = (Instant::now(), Vec::new(), 0_u32);
    while started.elapsed() < length {
        count += 1;
        times.extend(round_trip(&u64::from(count).to_be_bytes()));
        std::thread::sleep(PING_INTERVAL);
    }
    times.sort_unstable();
    let percentile = |n: usize| times.get(times.len() * n / 100).copied().context("no echo");
    let loss_percent = 100.0 * (1.0 - times.len() as f64 / f64::from(count));
    Ok(Pings { median_us: percentile(50)?, p99_us: percentile(99)?, loss_percent })
}
