//! Times how fast a stopped data plane works off a backlog, so that no generator competes for its cores.

use super::agents::Namespace;
use anyhow::{Context, ensure};
use cvlan_testkit::Process;
use rustix::net::SocketType;
use rustix::net::sockopt::{set_socket_recv_buffer_size_force, socket_type};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::time::{Duration, Instant};

/// The lengths of the inner IP packets.
pub(super) const SMALL_BYTES: usize = 200;
pub(super) const LARGE_BYTES: usize = 1_400;
pub(super) const PEERS: usize = 8;
/// The longest queue that Linux allows for a TUN device.
pub(super) const QUEUE_LENGTH: usize = 32_767;
const BUFFER_BYTES: usize = 1_000_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(3);
/// A counter has settled when it has grown by less than [`NOISE_BYTES`] for this long.
const SETTLE_TIME: Duration = Duration::from_millis(200);
const NOISE_BYTES: u64 = 20_000;
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// A byte counter of an interface.
#[derive(Clone, Copy)]
pub(super) enum Counter<'a> {
    Received(&'a Namespace, &'a str),
    Sent(&'a Namespace, &'a str),
}

impl Counter<'_> {
    fn read(self) -> anyhow::Result<u64> {
        let (at, interface, column) = match self {
            Self::Received(at, interface) => (at, interface, 0),
            Self::Sent(at, interface) => (at, interface, 8),
        };
        let table = std::fs::read_to_string(format!("/proc/{}/net/dev", at.holder.0.id()))?;
        let prefix = format!("{interface}:");
        let row = table.lines().find_map(|line| line.trim_start().strip_prefix(&prefix));
        let value = row.and_then(|row| row.split_whitespace().nth(column));
        Ok(value.with_context(|| format!("{interface} has no counters"))?.parse()?)
    }

    /// Waits until it stops growing. Returns its value, and when it last grew.
    pub fn settle(self) -> anyhow::Result<(u64, Instant)> {
        let started = Instant::now();
        let mut last = (self.read()?, started);
        while last.1.elapsed() < SETTLE_TIME {
            ensure!(started.elapsed() < DRAIN_TIMEOUT, "the traffic does not end");
            std::thread::sleep(POLL_INTERVAL);
            let value = self.read()?;
            if value > last.0 + NOISE_BYTES {
                last = (value, Instant::now());
            }
        }
        Ok(last)
    }
}

/// A stopped process. It continues when this is dropped.
pub(super) struct Paused<'a>(&'a Process);

impl<'a> Paused<'a> {
    pub fn new(process: &'a Process) -> anyhow::Result<Self> {
        process.pause()?;
        Ok(Self(process))
    }
}

impl Drop for Paused<'_> {
    fn drop(&mut self) {
        let _ = self.0.signal(Signal::CONT);
    }
}

/// Stops the process, lets `fill` queue about `bytes` for it, and continues it on `cores` cores. Returns the share of the
/// backlog that `output` counts in a second. Whatever `fill` returns lives until the end.
pub(super) fn drain<T>(
    process: &Process,
    cores: usize,
    output: Counter<'_>,
    bytes: usize,
    fill: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<f64> {
    let paused = Paused::new(process)?;
    enlarge_sockets(process)?;
    confine(process, cores)?;
    let _guard = fill()?;

    let before = output.read()?;
    let started = Instant::now();
    drop(paused);
    let (after, ended) = output.settle()?;
    let share = (after - before) as f64 / bytes as f64;
    ensure!(share > 0.5, "only {:.0} % of the backlog has passed", share * 100.0);
    Ok(share / (ended - started).as_secs_f64())
}

fn enlarge_sockets(process: &Process) -> anyhow::Result<()> {
    let handle = pidfd_open(Pid::from_child(&process.0), PidfdFlags::empty())?;
    for number in numbered_entries(process, "fd")? {
        let file = pidfd_getfd(&handle, number, PidfdGetfdFlags::empty())?;
        if socket_type(&file) == Ok(SocketType::DGRAM) {
            set_socket_recv_buffer_size_force(&file, BUFFER_BYTES)?;
        }
    }
    Ok(())
}

fn confine(process: &Process, cores: usize) -> anyhow::Result<()> {
    let mut set = CpuSet::new();
    (0..cores).for_each(|core| set.set(core));
    let mut threads = numbered_entries(process, "task")?.into_iter();
    Ok(threads.try_for_each(|thread| sched_setaffinity(Pid::from_raw(thread), &set))?)
}

fn numbered_entries(process: &Process, directory: &str) -> anyhow::Result<Vec<i32>> {
    let entries = std::fs::read_dir(format!("/proc/{}/{directory}", process.0.id()))?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().parse()?)).collect()
}

/// The rates of one workload, on one core and on two.
#[derive(Clone, Copy)]
pub(super) struct Scaling {
    pub one: f64,
    pub two: f64,
}

impl Scaling {
    pub fn measure(mut rate: impl FnMut(usize) -> anyhow::Result<f64>) -> anyhow::Result<Self> {
        Ok(Self { one: rate(1)?, two: rate(2)? })
    }

    /// The sample of two cores.
    pub fn beside(self, wireguard_go: Self) -> super::Sample {
        let keys = vec![
            ("one_core", format!("{:.0}", self.one)),
            ("gain", format!("{:.2}", self.two / self.one)),
            ("peer_one_core", format!("{:.0}", wireguard_go.one)),
            ("peer_gain", format!("{:.2}", wireguard_go.two / wireguard_go.one)),
        ];
        super::Sample::new(self.two, keys).with_peer("wireguard-go", wireguard_go.two)
    }
}
