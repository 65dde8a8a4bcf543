//! `tunnel_cores…`: what a second core adds for a machine with eight peers, beside wireguard-go in the same namespaces.
//!
//! ```text
//!  server 198.18.0.1: cvlan-api, cvland, wireguard-go ── bridge ── eight peers: cvland, wireguard-go
//! ```
//! The server has access rules and flow logs. docs/benchmarks.md has the method.

use super::agents::{Launch, Machine, Namespace, token};
use super::backlog::{
    Counter, LARGE_BYTES, PEERS, Paused, QUEUE_LENGTH, SMALL_BYTES, Scaling, drain,
};
use super::hub::{HUB, WireGuard, bridge, generate_key, plug};
use super::process::{Controller, START_TIMEOUT, wait};
use super::tunnel::{configure, rules_that_allow_all};
use super::{Bench, Sample};
use anyhow::Context;
use cvlan_testkit::Process;
use nix::sys::socket::setsockopt;
use nix::sys::socket::sockopt::{UdpGroSegment, UdpGsoSegment};
use serde_json::{Value, json};
use std::net::UdpSocket;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const WIREGUARD_PORT: u16 = 51_999;
const IP_UDP_BYTES: usize = 28;
/// WireGuard's header and tag.
const OVERHEAD_BYTES: usize = 32;
const REPLY_TIMEOUT: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Workload {
    is_sending: bool,
    packet_bytes: usize,
    /// Packets for each system call. Small packets are single on the link too.
    segments: usize,
    /// One TUN queue must hold the writes of all peers.
    writes_per_peer: usize,
}

const LARGE: Workload =
    Workload { is_sending: false, packet_bytes: LARGE_BYTES, segments: 45, writes_per_peer: 500 };
const SMALL: Workload =
    Workload { is_sending: false, packet_bytes: SMALL_BYTES, segments: 1, writes_per_peer: 4_000 };

/// `tunnel_cores`: Mbit/s.
pub(super) fn receive_large(bench: &Bench) -> anyhow::Result<Sample> {
    measure(bench, LARGE)
}

/// `tunnel_cores_send`: Mbit/s.
pub(super) fn send_large(bench: &Bench) -> anyhow::Result<Sample> {
    measure(bench, Workload { is_sending: true, ..LARGE })
}

/// `tunnel_cores_small`: packets a second.
pub(super) fn receive_small(bench: &Bench) -> anyhow::Result<Sample> {
    measure(bench, SMALL)
}

/// `tunnel_cores_send_small`: packets a second.
pub(super) fn send_small(bench: &Bench) -> anyhow::Result<Sample> {
    measure(bench, Workload { is_sending: true, ..SMALL })
}

/// One implementation's tunnel at the server and at its peers.
struct Star<'a> {
    hosts: &'a Hosts,
    server: &'a Process,
    peers: Vec<&'a Process>,
    interface: &'a str,
    address: &'a str,
    /// Waits until all peers have a direct path.
    wait_for_paths: &'a dyn Fn() -> anyhow::Result<()>,
}

struct Hosts {
    server: Arc<Namespace>,
    peers: Vec<Arc<Namespace>>,
}

impl Hosts {
    /// The server is first.
    fn all(&self) -> impl Iterator<Item = &Arc<Namespace>> {
        [&self.server].into_iter().chain(&self.peers)
    }
}

fn measure(bench: &Bench, workload: Workload) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    let server = Arc::new(bridge()?);
    let peers = (2..).take(PEERS).map(|n| plug(&server, n).map(Arc::new));
    let hosts = Hosts { peers: peers.collect::<anyhow::Result<_>>()?, server };
    if workload.segments == 1 {
        hosts.peers.iter().try_for_each(|peer| peer.ip("link set up0 gso_max_segs 1"))?;
    }
    let own = measure_cvland(bench, &hosts, dir.path(), workload)?;
    Ok(own.beside(measure_wireguard_go(&hosts, dir.path(), workload)?))
}

fn measure_cvland(
    bench: &Bench,
    hosts: &Hosts,
    dir: &Path,
    workload: Workload,
) -> anyhow::Result<Scaling> {
    let controller = hosts.server.run_inside(|| Controller::start(dir, HUB))?;
    let token = hosts.server.run_inside(|| token(&controller, 1 + PEERS))?;
    configure(&hosts.server, &controller, "PUT", "policy", &rules_that_allow_all())?;
    configure(&hosts.server, &controller, "PATCH", "cvlans/net", &json!({"flowLogs": "on"}))?;
    let start = |at: &Arc<Namespace>| Machine::start_with(bench, at, &token, Launch::default());
    let server = start(&hosts.server)?;
    let is_ready = |status: &Value| {
        let has_relay =
            status.get("relay").and_then(Value::as_str).is_some_and(|it| !it.is_empty());
        has_relay && ["/rules/0", "/flow_logs"].iter().all(|it| status.pointer(it).is_some())
    };
    server.until("its relay, rules and flow logs", is_ready)?;
    let peers = hosts.peers.iter().map(start).collect::<anyhow::Result<Vec<_>>>()?;

    let count_direct = |status: &Value| {
        let peers = status.get("peers").and_then(Value::as_array).into_iter().flatten();
        peers.filter(|peer| peer.get("path").is_some_and(|path| path == "direct")).count()
    };
    let status =
        server.until("its peers", |it| it.pointer(&format!("/peers/{}", PEERS - 1)).is_some())?;
    let address = status.pointer("/addresses/0").and_then(Value::as_str).context("no address")?;
    for peer in &peers {
        peer.until("its relay, rules and flow logs", is_ready)?;
    }
    let wait_for_paths = || server.until("direct paths", |it| count_direct(it) == PEERS).map(drop);
    let star = Star {
        hosts,
        server: &server.cvland,
        peers: peers.iter().map(|peer| &peer.cvland).collect(),
        interface: "cvlan0",
        address: address.split('/').next().unwrap_or(address),
        wait_for_paths: &wait_for_paths,
    };
    hosts.all().try_for_each(|at| at.ip(&format!("link set cvlan0 txqueuelen {QUEUE_LENGTH}")))?;
    Scaling::measure(|cores| star.rate(workload, cores))
}

fn measure_wireguard_go(hosts: &Hosts, dir: &Path, workload: Workload) -> anyhow::Result<Scaling> {
    let server_key = generate_key()?;
    let server = WireGuard::start(hosts.server.clone(), dir, 1)?;
    let mut settings = format!("ListenPort = {WIREGUARD_PORT}\n");
    let mut peers = Vec::new();
    for (n, at) in (2..).zip(&hosts.peers) {
        let key = generate_key()?;
        let peer = WireGuard::start(at.clone(), dir, n)?;
        let endpoint = format!("Endpoint = {HUB}:{WIREGUARD_PORT}");
        let public_key = format!("PublicKey = {}", server_key.public);
        peer.set(&key, &format!("[Peer]\n{public_key}\nAllowedIPs = 198.19.0.1/32\n{endpoint}\n"))?;
        settings += &format!("[Peer]\nPublicKey = {}\nAllowedIPs = 198.19.0.{n}/32\n", key.public);
        peers.push(peer);
    }
    server.set(&server_key, &settings)?;
    for ((n, at), device) in (1..).zip(hosts.all()).zip([&server].into_iter().chain(&peers)) {
        at.ip(&format!("address add 198.19.0.{n}/24 dev {}", device.name))?;
        at.ip(&format!("link set {} txqueuelen {QUEUE_LENGTH}", device.name))?;
    }
    let star = Star {
        hosts,
        server: &server.process,
        peers: peers.iter().map(|peer| &peer.process).collect(),
        interface: &server.name,
        address: "198.19.0.1",
        wait_for_paths: &|| Ok(()),
    };
    Scaling::measure(|cores| star.rate(workload, cores))
}

/// The two sockets of a UDP conversation that a peer has opened.
struct Conversation {
    client: UdpSocket,
    server: UdpSocket,
}

impl Conversation {
    /// Sends a request and its reply, which also refreshes the pair's path.
    fn exchange(&self) -> anyhow::Result<()> {
        wait("a reply through the tunnel", START_TIMEOUT, || {
            self.client.send(b"request").ok()?;
            let (_, client) = self.server.recv_from(&mut [0; 8]).ok()?;
            self.server.connect(client).ok()?;
            self.server.send(b"reply").ok()?;
            self.client.recv(&mut [0; 8]).ok().map(drop)
        })
    }
}

impl Star<'_> {
    fn converse(&self, peer: &Namespace) -> anyhow::Result<Conversation> {
        let local = (self.address, 0);
        let server = self.hosts.server.run_inside(|| Ok(UdpSocket::bind(local)?))?;
        let client = peer.run_inside(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        client.connect(server.local_addr()?)?;
        for socket in [&client, &server] {
            socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
            // Nothing reads the backlog. With this, the kernel discards a GRO packet without splitting it.
            setsockopt(socket, UdpGroSegment, &true)?;
        }
        let conversation = Conversation { client, server };
        conversation.exchange()?;
        Ok(conversation)
    }

    fn rate(&self, workload: Workload, cores: usize) -> anyhow::Result<f64> {
        let Workload { is_sending, packet_bytes, segments, writes_per_peer } = workload;
        let conversations = self.hosts.peers.iter().map(|peer| self.converse(peer));
        let conversations = conversations.collect::<anyhow::Result<Vec<_>>>()?;
        (self.wait_for_paths)()?;
        conversations.iter().try_for_each(Conversation::exchange)?;

        let payload = vec![0; (packet_bytes - IP_UDP_BYTES) * segments];
        let senders =
            conversations.iter().map(|it| if is_sending { &it.server } else { &it.client });
        let fill = || {
            for socket in senders.clone().filter(|_| segments > 1) {
                setsockopt(socket, UdpGsoSegment, &i32::try_from(packet_bytes - IP_UDP_BYTES)?)?;
            }
            for socket in senders.clone().cycle().take(writes_per_peer * PEERS) {
                socket.send(&payload)?;
            }
            if !is_sending {
                Counter::Received(&self.hosts.server, "br0").settle()?;
            }
            self.peers.iter().map(|peer| Paused::new(peer)).collect::<anyhow::Result<Vec<_>>>()
        };

        // An interface counts the headers of a GSO or GRO packet once.
        let packets = writes_per_peer * PEERS * segments;
        let (output, counted_bytes) = match (is_sending, segments) {
            (false, 1) => (Counter::Received(&self.hosts.server, self.interface), packet_bytes),
            (false, _) => {
                (Counter::Received(&self.hosts.server, self.interface), packet_bytes - IP_UDP_BYTES)
            }
            (true, _) => (
                Counter::Sent(&self.hosts.server, "br0"),
                packet_bytes.next_multiple_of(16) + OVERHEAD_BYTES,
            ),
        };
        let rate =
            packets as f64 * drain(self.server, cores, output, packets * counted_bytes, fill)?;
        Ok(if segments == 1 { rate } else { rate * packet_bytes as f64 * 8e-6 })
    }
}
