//! The load generator, closed-loop or at a constant rate. It runs on one thread and treats every
//! server alike; only the [`Workload`] differs.

use super::Sample;
use super::wire::{LoadConnection, Target};
use anyhow::Context;
use futures_util::future::{join, try_join_all};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Warm-up time before each measurement.
const WARM_UP: Duration = Duration::from_millis(500);

/// The requests of a load and their target server.
pub(super) struct Workload<'a> {
    pub(super) target: &'a Target,
    pub(super) path: &'a str,
    pub(super) headers: &'a [(&'a str, &'a str)],
    /// Builds the body of request `i`; every body is unique.
    pub(super) body: &'a dyn Fn(u64) -> Vec<u8>,
    /// Request counter, shared so that successive loads on one server repeat no request.
    pub(super) next: &'a AtomicU64,
}

impl Workload<'_> {
    async fn connect(&self) -> anyhow::Result<LoadConnection> {
        self.target.connect("POST", self.path, self.headers).await
    }

    fn send(&self, wire: &mut LoadConnection) -> u32 {
        wire.queue_request(&(self.body)(self.next.fetch_add(1, Relaxed)))
    }
}

/// Number of connections, and of in-flight requests on each.
#[derive(Clone, Copy)]
pub(super) struct Layout {
    pub(super) connections: usize,
    pub(super) in_flight: usize,
}

impl Layout {
    /// One request at a time on each connection.
    pub(super) fn serial(connections: usize) -> Self {
        Self { connections, in_flight: 1 }
    }
}

/// The latencies measured during a load.
pub(super) struct Latencies {
    /// Latency of each operation in microseconds, sorted.
    micros: Vec<u64>,
    seconds: f64,
}

impl Latencies {
    /// Fails if no operation was acknowledged.
    pub(super) fn new(mut micros: Vec<u64>, time: Duration) -> anyhow::Result<Self> {
        micros.sort_unstable();
        micros.first().context("nothing was acknowledged")?;
        Ok(Self { micros, seconds: time.as_secs_f64() })
    }

    /// Operations per second.
    pub(super) fn rate(&self) -> f64 {
        self.micros.len() as f64 / self.seconds
    }

    /// Microseconds.
    pub(super) fn quantile(&self, q: f64) -> u64 {
        let last = self.micros.len().saturating_sub(1);
        self.micros
            .get(((self.micros.len() as f64 * q) as usize).min(last))
            .copied()
            .unwrap_or_default()
    }

    /// Converts the rate to a sample; each operation counts as `each` units.
    pub(super) fn sample(&self, each: f64, keys: Vec<(&'static str, String)>) -> Sample {
        let times = [("p50_us", 0.5), ("p99_us", 0.99)]
            .map(|(name, q)| (name, self.quantile(q).to_string()));
        Sample::new(self.rate() * each, keys.into_iter().chain(times).collect())
    }
}

/// Closed loop: each caller sends its next request as soon as it has a response. Counts the
/// requests acknowledged after the warm-up.
pub(super) async fn run_closed_loop(
    workload: &Workload<'_>,
    layout: Layout,
    length: Duration,
) -> anyhow::Result<Latencies> {
    let (counting, stop) = (AtomicBool::new(false), AtomicBool::new(false));
    let connection = async || -> anyhow::Result<Vec<u64>> {
        let (mut wire, mut pending, mut completed) =
            (workload.connect().await?, BTreeMap::new(), Vec::new());
        let mut micros = Vec::new();
        for _ in 0..layout.in_flight {
            pending.insert(workload.send(&mut wire), (Instant::now(), false));
        }
        while !pending.is_empty() {
            wire.await_responses(&mut completed).await?;
            for id in completed.drain(..) {
                let now = Instant::now();
                let (begin, counted) = pending
                    .remove(&id)
                    .context("received a response without a matching request")?;
                if stop.load(Relaxed) {
                    continue;
                }
                if counted {
                    micros.push(now.duration_since(begin).as_micros() as u64);
                }
                pending.insert(workload.send(&mut wire), (now, counting.load(Relaxed)));
            }
        }
        Ok(micros)
    };
    let clock = async {
        tokio::time::sleep(WARM_UP).await;
        counting.store(true, Relaxed);
        let begin = Instant::now();
        tokio::time::sleep(length).await;
        stop.store(true, Relaxed);
        begin.elapsed()
    };
    let (time, micros) =
        join(clock, try_join_all((0..layout.connections).map(|_| connection()))).await;
    Latencies::new(micros?.into_iter().flatten().collect(), time)
}

/// Open loop: sends requests at a constant rate, regardless of responses. If a request has to wait
/// for its connection, its latency counts from when it was due.
pub(super) async fn run_open_loop(
    workload: &Workload<'_>,
    connections: usize,
    per_second: f64,
    length: Duration,
) -> anyhow::Result<Latencies> {
    let interval = Duration::from_secs_f64(connections as f64 / per_second);
    let mut wires = Vec::new();
    for _ in 0..connections {
        wires.push(workload.connect().await?);
    }
    let start = Instant::now() + Duration::from_millis(100);
    let (count_from, end) = (start + WARM_UP, start + WARM_UP + length);
    let connection = async |(mut wire, phase): (LoadConnection, f64)| -> anyhow::Result<Vec<u64>> {
        let (mut due, mut micros, mut completed) =
            (start + interval.mul_f64(phase), Vec::new(), Vec::new());
        while due < end {
            let begin = if Instant::now() < due {
                tokio::time::sleep_until(due.into()).await;
                // A late timer is the generator's fault, so it does not count as latency.
                Instant::now()
            } else {
                due
            };
            workload.send(&mut wire);
            wire.await_responses(&mut completed).await?;
            completed.clear();
            if due >= count_from {
                micros.push(begin.elapsed().as_micros() as u64);
            }
            due += interval;
        }
        Ok(micros)
    };
    let phased =
        wires.into_iter().enumerate().map(|(i, wire)| (wire, i as f64 / connections as f64));
    let micros = try_join_all(phased.map(connection)).await?;
    Latencies::new(micros.into_iter().flatten().collect(), length)
}
