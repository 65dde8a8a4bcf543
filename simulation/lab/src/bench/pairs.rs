//! `pairs`: measures how quickly machines behind every kind of NAT connect, with real daemons and a
//! 60 ms RTT between any two hosts.
//!
//! ```text
//!  machine ── router ──┐                            ┌── router ── machine
//!  machine ── router ──┤  Internet: each packet     ├── router ── machine
//!        …             │  arrives 30 ms later       │        …
//!                      └──────── cvlan-api ─────────┘
//! ```
//! Two machines sit behind each kind of router. The pairs of one step share no machine and are
//! measured concurrently. A ping's RTT identifies its path: 60 ms direct, 120 ms relayed. From the
//! second step on, machines already know their public endpoints, which saves up to two round trips
//! in establishing a direct path.

use super::agents::{Machine, Namespace, token};
use super::nat::{Router, lan, load_nft_rules};
use super::process::Controller;
use super::{Bench, Sample, Skipped};
use anyhow::{Context, anyhow};
use serde_json::Value;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::scope;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tun_rs::{AsyncDevice, DeviceBuilder};

/// One-way delay between any two hosts.
const ONE_WAY_DELAY: Duration = Duration::from_millis(30);
/// A ping with a lower RTT took the direct path in both directions.
const DIRECT_MS: f64 = 75.0;
/// Maximum number of packets in flight; further packets are dropped.
const PACKETS_MAX: usize = 65_536;
/// The controller's host number in 192.0.2.0/24.
const CONTROLLER: u8 = 1;
/// Pings during path discovery and during a path failure: count, and interval in seconds.
const DISCOVERY_PINGS: (usize, f64) = (30, 0.1);
const FAILURE_PINGS: (usize, f64) = (8, 1.0);
/// Time from the first of those pings until the direct paths are cut.
const CUT_DELAY: Duration = Duration::from_millis(2_500);

const ROUTERS: [Router; 7] = [
    Router::None,
    Router::Firewall,
    Router::FullCone,
    Router::AddressRestricted,
    Router::PortRestricted,
    Router::Symmetric,
    Router::NoUdp,
];

/// `pairs`: median RTT of the first ping, in ms.
pub(super) fn pairs(bench: &Bench) -> anyhow::Result<Sample> {
    for (tool, version) in [("nft", "--version"), ("ping", "-V")] {
        let probe = Command::new(tool).arg(version).output();
        probe.map_err(|error| Skipped(format!("{tool}: {error}")))?;
    }
    let (internet, centre, dir) = (Internet::new()?, Namespace::new()?, bench.dir()?);
    internet.connect(&centre, CONTROLLER)?;
    let host = address(CONTROLLER).to_string();
    let controller = centre.run_inside(|| Controller::start(dir.path(), &host))?;
    let token = centre.run_inside(|| token(&controller, 2 * ROUTERS.len()))?;
    let routers = ROUTERS.into_iter().chain(ROUTERS).zip(CONTROLLER + 1..);
    let sides = routers
        .map(|(router, host_number)| Side::new(bench, &internet, router, host_number, &token));
    let mut sides: Vec<Side> = sides.collect::<anyhow::Result<_>>()?;
    let others = sides.len() - 1;
    sides.iter_mut().try_for_each(|side| side.wait_for_peers(others))?;
    let (left, right) = sides.split_at(ROUTERS.len());

    let (mut found, mut direct) = (Vec::new(), Vec::new());
    // Each step uses a different offset in the ring of routers; larger offsets would repeat the
    // same pairs.
    for distance in 0..=ROUTERS.len() / 2 {
        let right = right.iter().cycle().skip(distance);
        let step: Vec<(&Side, &Side)> = left.iter().zip(right).collect();
        let stats = ping_all(&step, DISCOVERY_PINGS, || {})?;
        let both = step.into_iter().zip(&stats);
        direct.extend(both.filter_map(|(pair, stats)| stats.direct_ms.map(|_| pair)));
        found.extend(stats);
    }
    let broken = ping_all(&direct, FAILURE_PINGS, || {
        std::thread::sleep(CUT_DELAY);
        internet.cut.store(true, Relaxed);
    })?;

    let first = median(found.iter().filter_map(|stats| stats.first_ms));
    let direct_ms = median(found.iter().filter_map(|stats| stats.direct_ms));
    let connected = found.iter().filter(|stats| stats.lost < DISCOVERY_PINGS.0).count();
    let lost: usize = found.iter().map(|stats| stats.lost).sum();
    let lost_at_break = broken.iter().map(|stats| stats.lost).max().unwrap_or_default();
    let keys = vec![
        ("pairs", found.len().to_string()),
        ("connected", connected.to_string()),
        ("direct", direct.len().to_string()),
        ("direct_ms", format!("{:.0}", direct_ms.context("no pair has a direct path")?)),
        ("lost", lost.to_string()),
        ("lost_at_break", lost_at_break.to_string()),
    ];
    Ok(Sample::new(first.context("no first ping was answered")?, keys))
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// A machine and its router, if it has one.
struct Side {
    machine: Machine,
    lan: Namespace,
    _router: Option<Namespace>,
    /// The machine's overlay address.
    address: String,
}

impl Side {
    fn new(
        bench: &Bench,
        internet: &Internet,
        router: Router,
        host_number: u8,
        token: &str,
    ) -> anyhow::Result<Self> {
        let outside = Namespace::new()?;
        internet.connect(&outside, host_number)?;
        load_nft_rules(&outside, &router.rules())?;
        let (lan, router) = match router {
            Router::None | Router::Firewall => (outside, None),
            _ => (lan(&outside)?, Some(outside)),
        };
        let machine = Machine::start(bench, &lan, token)?;
        Ok(Self { machine, lan, _router: router, address: String::new() })
    }

    /// Waits until the machine reaches `others` peers, directly or relayed.
    fn wait_for_peers(&mut self, others: usize) -> anyhow::Result<()> {
        let reached = |peer: &&Value| {
            let path = peer.get("path").and_then(Value::as_str);
            matches!(path, Some("direct" | "relayed"))
        };
        let status = self.machine.until("the machine reaches all its peers", |status| {
            let peers = status.get("peers").and_then(Value::as_array);
            peers.is_some_and(|peers| peers.iter().filter(reached).count() == others)
        })?;
        let own = status.pointer("/addresses/0").and_then(Value::as_str);
        let own =
            own.and_then(|own| own.split('/').next()).context("the machine has no address")?;
        self.address = own.to_owned();
        Ok(())
    }
}

/// The result of a series of pings.
struct PingStats {
    first_ms: Option<f64>,
    /// Time from the first reply to the first reply over a direct path.
    direct_ms: Option<f64>,
    lost: usize,
}

/// Pings from the first to the second machine of each pair, while running `meanwhile`.
fn ping_all(
    pairs: &[(&Side, &Side)],
    series: (usize, f64),
    meanwhile: impl FnOnce(),
) -> anyhow::Result<Vec<PingStats>> {
    scope(|scope| {
        let start = pairs.iter().map(|(from, to)| {
            let (lan, to) = (&from.lan, to.address.as_str());
            scope.spawn(move || ping(lan, to, series))
        });
        let pings: Vec<_> = start.collect();
        meanwhile();
        pings
            .into_iter()
            .map(|ping| ping.join().map_err(|_| anyhow!("a thread panicked"))?)
            .collect()
    })
}

fn ping(from: &Namespace, to: &str, (count, pause_s): (usize, f64)) -> anyhow::Result<PingStats> {
    let output = from.run_inside(|| {
        let mut ping = Command::new("ping");
        ping.args(["-n", "-D", "-W", "1", "-c", &count.to_string(), "-i", &pause_s.to_string()]);
        Ok(ping.arg(to).output()?)
    })?;
    // [1692000000.123456] 64 bytes from 10.0.0.3: icmp_seq=1 ttl=64 time=120 ms
    let output = String::from_utf8_lossy(&output.stdout);
    let parse_reply = |line: &str| -> Option<(usize, f64, f64)> {
        let number = |after: &str| {
            let (_, rest) = line.split_once(after)?;
            rest.split([' ', ']']).next()?.parse::<f64>().ok()
        };
        Some((number("icmp_seq=")? as usize, number("[")?, number("time=")?))
    };
    let replies: BTreeMap<usize, (f64, f64)> =
        output.lines().filter_map(parse_reply).map(|(n, at_s, ms)| (n, (at_s, ms))).collect();
    let first = replies.values().next();
    let direct = replies.values().find(|(_, ms)| *ms < DIRECT_MS);
    Ok(PingStats {
        first_ms: replies.get(&1).map(|(_, ms)| *ms),
        direct_ms: first.zip(direct).map(|((first, _), (direct, _))| (direct - first) * 1000.0),
        lost: count - replies.len(),
    })
}

fn address(host_number: u8) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, host_number)
}

struct Packet {
    due: Instant,
    to: u8,
    bytes: Vec<u8>,
}

type Devices = Mutex<BTreeMap<u8, Arc<AsyncDevice>>>;

/// Forwards packets with a delay between the namespaces' `wan` devices, because the kernel may lack
/// netem.
struct Internet {
    /// Dropping the runtime stops all forwarding.
    runtime: Runtime,
    devices: Arc<Devices>,
    packets: mpsc::Sender<Packet>,
    /// If set, UDP between machines is dropped.
    cut: Arc<AtomicBool>,
}

fn lock(devices: &Devices) -> MutexGuard<'_, BTreeMap<u8, Arc<AsyncDevice>>> {
    devices.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Internet {
    fn new() -> anyhow::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let (packets, mut arriving) = mpsc::channel::<Packet>(PACKETS_MAX);
        let devices = Arc::new(Devices::default());
        let shared_devices = devices.clone();
        runtime.spawn(async move {
            while let Some(Packet { due, to, bytes }) = arriving.recv().await {
                sleep_until(due).await;
                let end = lock(&shared_devices).get(&to).cloned();
                // A full device queue drops the packet, as a congested link would.
                let _ = end.map(|end| end.try_send(&bytes));
            }
        });
        Ok(Self { runtime, devices, packets, cut: Arc::default() })
    }

    /// Attaches a namespace with the address of host number `host_number`.
    fn connect(&self, at: &Namespace, host_number: u8) -> anyhow::Result<()> {
        at.ip("link set lo up")?;
        let device = at.run_inside(|| {
            let _runtime = self.runtime.enter();
            let device = DeviceBuilder::new().name("wan").mtu(1500);
            let device = device.ipv4(address(host_number), 24, None).build_async();
            Ok(device.map_err(|error| Skipped(format!("creating a TUN device: {error}")))?)
        })?;
        let device = Arc::new(device);
        lock(&self.devices).insert(host_number, device.clone());
        let (packets, cut) = (self.packets.clone(), self.cut.clone());
        self.runtime.spawn(async move {
            let mut buffer = [0; 2048];
            while let Ok(length) = device.recv(&mut buffer).await {
                let bytes = buffer.get(..length).unwrap_or_default().to_vec();
                // The IPv4 version, protocol and destination.
                let (Some(0x45..=0x4f), Some(protocol), Some([192, 0, 2, to])) =
                    (bytes.first(), bytes.get(9), bytes.get(16..20))
                else {
                    continue;
                };
                let between = host_number != CONTROLLER && *to != CONTROLLER;
                if *protocol == 17 && between && cut.load(Relaxed) {
                    continue;
                }
                let _ = packets.try_send(Packet {
                    due: Instant::now() + ONE_WAY_DELAY,
                    to: *to,
                    bytes,
                });
            }
        });
        Ok(())
    }
}
