//! Two machines behind NAT with a chosen path, their links and their controller.

use super::link::{self, End, Link};
use super::standalone;
use crate::bench::agents::{Machine, Namespace, token};
use crate::bench::load::Latencies;
use crate::bench::nat::{Router, lan, load_nft_rules};
use crate::bench::process::{Controller, START_TIMEOUT, post};
use crate::bench::{Bench, Skipped, on_one_thread};
use anyhow::{Context, bail, ensure};
use cvlan_proto::v1;
use cvlan_testkit::Process;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const CONTROLLER: &str = "198.18.0.1";
pub(in crate::bench) const STANDALONE_NAME: &str = "halfway";
const STANDALONE_ENDPOINT: &str = "198.18.0.1:3478";
/// As in a voice call.
const PING_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Path {
    Direct,
    UdpRelay,
    TcpRelay,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Setup {
    /// Only the sender's uplink loses packets.
    pub links: link::Kind,
    /// The controller keeps its default limit.
    pub has_rate_limit: bool,
    /// It runs on the controller's host.
    pub has_standalone_relay: bool,
}

pub(super) struct Pair {
    pub sender: Site,
    pub receiver: Site,
    /// The receiver's address in the CVLAN.
    pub to: String,
    path: Path,
    standalone_relay: Option<Process>,
    controller: Controller,
    centre: Namespace,
    _dir: tempfile::TempDir,
}

/// A machine, its NAT and its uplink.
pub(super) struct Site {
    machine: Machine,
    pub lan: Namespace,
    router: Namespace,
    _uplink: Link,
}

/// CPU time since the start.
pub(super) struct CpuTimes {
    /// The thread of the controller's UDP relay, or else the whole controller.
    pub relay: Duration,
    /// The receiver's `cvland`.
    pub receiver: Duration,
}

impl Pair {
    /// Returns a pair that uses this path.
    pub fn connect(bench: &Bench, path: Path, setup: Setup) -> anyhow::Result<Self> {
        let pair = Self::start(bench, path, setup)?;
        pair.wait_for_path()?;
        Ok(pair)
    }

    /// Returns a pair that has not exchanged a packet yet.
    pub fn start(bench: &Bench, path: Path, setup: Setup) -> anyhow::Result<Self> {
        for (tool, version) in [("nft", "--version"), ("ping", "-V")] {
            let probe = Command::new(tool).arg(version).output();
            probe.map_err(|error| Skipped(format!("{tool}: {error}")))?;
        }
        let dir = bench.dir()?;
        let centre = Namespace::new()?;
        centre.ip("link set lo up")?;
        centre.ip(&format!("address add {CONTROLLER}/32 dev lo"))?;
        centre.run_inside(|| Ok(std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?))?;

        let no_limit = [("CVLAN_RELAY_RATE_LIMIT", OsStr::new("0"))];
        let flags = if setup.has_rate_limit { &[] } else { no_limit.as_slice() };
        let controller =
            centre.run_inside(|| Controller::start_with_env(dir.path(), CONTROLLER, flags))?;
        let token = centre.run_inside(|| token(&controller, 2))?;
        let add_relay = || centre.run_inside(|| add_standalone_relay(&controller));
        let standalone_relay = setup.has_standalone_relay.then(add_relay).transpose()?;

        // Hole punching fails between two NATs that choose random ports.
        let nat = if path == Path::Direct { Router::PortRestricted } else { Router::Symmetric };
        let lossless = match setup.links {
            link::Kind::Lossy => link::Kind::Singly,
            kind => kind,
        };
        let sender = Site::start(bench, &centre, 1, setup.links, nat, &token)?;
        let receiver = Site::start(bench, &centre, 2, lossless, nat, &token)?;
        let to = sender.wait_for_peer()?;
        receiver.wait_for_peer()?;
        if path == Path::TcpRelay {
            sender.machine.set_preferences(&sender.lan, &["--relay-transport", "tcp"])?;
        }
        Ok(Self { sender, receiver, to, path, standalone_relay, controller, centre, _dir: dir })
    }

    /// Pings until both machines report the path, and returns how long that took.
    pub fn wait_for_path(&self) -> anyhow::Result<Duration> {
        let started = Instant::now();
        let mut ping = self.ping_command(START_TIMEOUT);
        let _ping = self.sender.lan.run_inside(|| Process::start(ping.stdout(Stdio::null())))?;
        for site in [&self.sender, &self.receiver] {
            site.machine.until(&format!("{:?}", self.path), |status| self.has_path(status))?;
        }
        Ok(started.elapsed())
    }

    /// Fails if the pair has left its path.
    pub fn check_path(&self) -> anyhow::Result<()> {
        let status = self.sender.machine.until("a status", Value::is_object)?;
        ensure!(self.has_path(&status), "the pair has left the path {:?}: {status}", self.path);
        Ok(())
    }

    fn has_path(&self, status: &Value) -> bool {
        let field = |name| status.pointer("/peers/0")?.get(name)?.as_str();
        let has_session = status.pointer("/peers/0/handshake_age_ms").is_some_and(Value::is_u64);
        let is_standalone = field("relay") == Some(STANDALONE_NAME);
        let is_expected = match self.path {
            Path::Direct => field("path") == Some("direct"),
            Path::UdpRelay => field("relay_transport") == Some("udp"),
            Path::TcpRelay => field("relay_transport") == Some("tcp"),
        };
        has_session && is_expected && is_standalone == self.standalone_relay.is_some()
    }

    /// Returns the round trips of the pings that got a reply.
    pub fn ping(&self, length: Duration) -> anyhow::Result<Latencies> {
        let output = self.sender.lan.run_inside(|| Ok(self.ping_command(length).output()?))?;
        // 64 bytes from 10.0.0.3: icmp_seq=1 ttl=64 time=40.3 ms
        let parse_micros = |line: &str| {
            let ms: f64 = line.split_once("time=")?.1.split(' ').next()?.parse().ok()?;
            Some((ms * 1e3) as u64)
        };
        let output = String::from_utf8_lossy(&output.stdout);
        Latencies::new(output.lines().filter_map(parse_micros).collect(), length)
    }

    fn ping_command(&self, length: Duration) -> Command {
        let count = length.as_millis() / PING_INTERVAL.as_millis();
        let mut ping = Command::new("ping");
        ping.env("LC_ALL", "C").args(["-n", "-W", "1", "-c", &count.to_string()]);
        ping.args(["-i", &PING_INTERVAL.as_secs_f64().to_string(), &self.to]);
        ping
    }

    pub fn kill_standalone_relay(&mut self) -> anyhow::Result<()> {
        self.standalone_relay.take().map(drop).context("the pair has no stand-alone relay")
    }

    /// The sender's NAT drops all UDP from now on.
    pub fn block_udp(&self) -> anyhow::Result<()> {
        let rules = "table inet block { chain forward { type filter hook forward priority -5; \
            meta l4proto udp drop; }\n}\n";
        load_nft_rules(&self.sender.router, rules)
    }

    /// The share of UDP in the bytes that the controller has relayed.
    pub fn udp_percent(&self) -> anyhow::Result<f64> {
        self.centre.run_inside(|| {
            let read = |name: &'static str| self.controller.metric(name).context(name);
            Ok(100.0 * read("cvlan_relay_udp_bytes_total")? / read("cvlan_relay_bytes_total")?)
        })
    }

    pub fn cpu(&self) -> anyhow::Result<CpuTimes> {
        let relay = match self.path {
            Path::UdpRelay => thread_cpu(&self.controller.process, "udp-relay")?,
            Path::Direct | Path::TcpRelay => self.controller.process.cpu()?,
        };
        Ok(CpuTimes { relay, receiver: self.receiver.machine.cvland.cpu()? })
    }
}

impl Site {
    fn start(
        bench: &Bench,
        centre: &Namespace,
        number: u8,
        kind: link::Kind,
        nat: Router,
        token: &str,
    ) -> anyhow::Result<Self> {
        let router = Namespace::new()?;
        let address = |host: u8| format!("198.18.{number}.{host}");
        let uplink = Link::new(
            kind,
            &End { at: centre, interface: &format!("site{number}"), address: &address(1) },
            &End { at: &router, interface: "wan", address: &address(2) },
        )?;
        router.ip("route add default dev wan")?;
        load_nft_rules(&router, &nat.rules())?;
        let lan = lan(&router)?;
        let machine = Machine::start(bench, &lan, token)?;
        Ok(Self { machine, lan, router, _uplink: uplink })
    }

    /// Waits until the machine can reach its peer through the TCP relay, and returns the peer's address.
    fn wait_for_peer(&self) -> anyhow::Result<String> {
        let status = self.machine.until("a relayed peer", |status| {
            let path = status.pointer("/peers/0/path").and_then(Value::as_str);
            matches!(path, Some("relayed" | "direct"))
        })?;
        let address = status.pointer("/peers/0/ipv4").and_then(Value::as_str);
        Ok(address.context("the peer has no address")?.to_owned())
    }
}

pub(in crate::bench) fn add_standalone_relay(controller: &Controller) -> anyhow::Result<Process> {
    let request = json!({"name": STANDALONE_NAME, "endpoints": [STANDALONE_ENDPOINT]});
    let response = on_one_thread(async {
        let target = controller.target()?;
        let bearer = controller.login(&target).await?;
        post(&target, "/cluster/relays", &bearer, &request.to_string()).await
    })?;
    let response: v1::RelayAddResponse = serde_json::from_slice(&response)?;
    standalone::start(STANDALONE_ENDPOINT, &response.key)
}

fn thread_cpu(process: &Process, name: &str) -> anyhow::Result<Duration> {
    let mut times = Vec::new();
    for thread in std::fs::read_dir(format!("/proc/{}/task", process.0.id()))? {
        let thread = thread?.path();
        let read = |file| std::fs::read_to_string(thread.join(file));
        if read("comm").is_ok_and(|comm| comm.trim() == name) {
            let nanos = read("schedstat")?.split(' ').next().unwrap_or_default().parse()?;
            times.push(Duration::from_nanos(nanos));
        }
    }
    if times.is_empty() {
        bail!("the process has no thread {name}");
    }
    Ok(times.into_iter().sum())
}
