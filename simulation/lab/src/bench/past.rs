//! Measures queries of the past on a controller with a long log, and their effect on writes.

use super::https::{NODES, node_body};
use super::load::{Latencies, Workload, run_open_loop};
use super::process::{Controller, headers, post, wait};
use super::replay::fill;
use super::wire::Target;
use super::write::{Fleet, START_TIMEOUT, open};
use super::{Bench, Sample, dir_bytes, on_one_thread, on_tokio};
use anyhow::{Context, anyhow, ensure};
use cvlan_core::Rules;
use cvlan_core::generator::Rng;
use cvlan_raft::Limits;
use cvlan_runtime::cluster::log_files::snapshots;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The length of the log, unless `CVLAN_PAST_EVENTS` sets another. A tenth of the events create nodes.
const EVENTS: u64 = 1_000_000;
/// Queries start after this event, when the tenant exists.
const FIRST_MOMENT: u64 = 100;
const MOMENTS: usize = 20;
const DIFFS: usize = 5;
/// A neighbouring moment is at most this many events before or after the previous one.
const NEIGHBOUR_DISTANCE_MAX: u64 = 10_000;

const WRITES_PER_SECOND: f64 = 1_000.0;
const CONNECTIONS: usize = 50;
/// Deadline for the projection to catch up, and for gaps between snapshots to be filled.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(300);

/// `past`: the slowest list of nodes at a random moment, in milliseconds. The keys have the other figures.
pub(super) fn past(bench: &Bench) -> anyhow::Result<Sample> {
    let events = std::env::var("CVLAN_PAST_EVENTS").map_or(Ok(EVENTS), |events| events.parse());
    let events = events.context("CVLAN_PAST_EVENTS must be a number of events")?.max(1_000);
    let dir = bench.dir()?;
    let (controller, bearer) = start_with_history(dir.path(), events)?;
    let client = Client { target: controller.target()?, bearer, events };
    let idle_mib = controller.process.resident_mib()?;
    let [random, neighbour, diff] = on_one_thread(client.measure_queries())?;
    let [without, with] = client.measure_writes(bench)?.map(|writes| writes.quantile(0.99));
    let data = Controller::data(dir.path());
    let ms = |queries: &Latencies, q: f64| format!("{:.1}", queries.quantile(q) as f64 / 1e3);
    let keys = vec![
        ("events", events.to_string()),
        ("nodes", (events / 10).to_string()),
        ("median_ms", ms(&random, 0.5)),
        ("neighbour_median_ms", ms(&neighbour, 0.5)),
        ("diff_median_ms", ms(&diff, 0.5)),
        ("diff_worst_ms", ms(&diff, 1.0)),
        ("write_p99_us", with.to_string()),
        ("write_p99_alone_us", without.to_string()),
        ("write_p99_ratio", format!("{:.2}", with as f64 / without as f64)),
        ("idle_mib", format!("{idle_mib:.0}")),
        ("peak_mib", peak_mib(&controller)?.to_string()),
        ("snapshots_mib", (dir_bytes(&data.join("snapshots"))? >> 20).to_string()),
        ("log_mib", (dir_bytes(&data.join("log"))? >> 20).to_string()),
    ];
    controller.stop()?;
    Ok(Sample::new(random.quantile(1.0) as f64 / 1e3, keys))
}

/// Returns a controller whose background work is done, and an `Authorization` header for it.
fn start_with_history(dir: &Path, events: u64) -> anyhow::Result<(Controller, String)> {
    let founder = Controller::start(dir, "127.0.0.1")?;
    let bearer = on_tokio(founder.create_tenant(&founder.target()?))?;
    founder.stop()?;
    let data = Controller::data(dir);
    on_tokio(async {
        let member = open::<Rules>(&data, true).await?;
        ensure!(member.writable(START_TIMEOUT).await, "the controller is not the leader");
        fill(&member, &Fleet::in_tenant(&member, events / 10).await?, events).await?;
        member.snapshot().await?;
        member.shutdown().await;
        Ok(())
    })?;
    let controller = Controller::start(dir, "127.0.0.1")?;
    let caught_up = || controller.metric("cvlan_view_lag_events").filter(|lag| *lag == 0.0);
    wait("the projection has caught up", SETTLE_TIMEOUT, caught_up)?;
    wait("the gaps between snapshots are filled", SETTLE_TIMEOUT, || {
        let mut previous = 0;
        let mut seqs = snapshots(&data).ok()?.into_iter().map(|snapshot| snapshot.seq);
        let gap_max = Limits::default().snapshot_gap_max();
        seqs.all(|seq| seq - std::mem::replace(&mut previous, seq) <= gap_max).then_some(())
    })?;
    let cvlan = r#"{"name":"net","ipv4Cidr":"10.128.0.0/12"}"#;
    on_tokio(post(&controller.target()?, "/tenants/acme/cvlans", &bearer, cvlan))?;
    Ok((controller, bearer))
}

/// The most resident memory that the process has had.
fn peak_mib(controller: &Controller) -> anyhow::Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", controller.process.0.id()))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("no VmHWM")?;
    Ok(line.trim().trim_end_matches(" kB").parse::<u64>()? >> 10)
}

struct Client {
    target: Target,
    bearer: String,
    events: u64,
}

impl Client {
    fn random_moment(&self, rng: &mut Rng) -> u64 {
        FIRST_MOMENT + rng.below(self.events - FIRST_MOMENT)
    }

    /// Returns the time of one GET below the tenant, in microseconds.
    async fn time_get(&self, path: String) -> anyhow::Result<u64> {
        let (path, started) = (format!("/api/v1/tenants/acme/{path}"), Instant::now());
        self.target.read_whole(&path, &headers(&self.bearer)).await?;
        Ok(started.elapsed().as_micros() as u64)
    }

    async fn time_list(&self, moment: u64) -> anyhow::Result<u64> {
        self.time_get(format!("nodes?limit=100&at={moment}")).await
    }

    /// Latencies at random moments, at a neighbour of each, and of diffs between random moments.
    async fn measure_queries(&self) -> anyhow::Result<[Latencies; 3]> {
        let (mut rng, started) = (Rng(53), Instant::now());
        let (mut random, mut neighbour, mut diff) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..MOMENTS {
            let moment = self.random_moment(&mut rng);
            random.push(self.time_list(moment).await?);
            let near = moment + rng.below(2 * NEIGHBOUR_DISTANCE_MAX);
            let near = near.saturating_sub(NEIGHBOUR_DISTANCE_MAX).clamp(FIRST_MOMENT, self.events);
            neighbour.push(self.time_list(near).await?);
        }
        for _ in 0..DIFFS {
            let (a, b) = (self.random_moment(&mut rng), self.random_moment(&mut rng));
            diff.push(self.time_get(format!("diff?from={}&to={}", a.min(b), a.max(b))).await?);
        }
        let sorted = |micros| Latencies::new(micros, started.elapsed());
        Ok([sorted(random)?, sorted(neighbour)?, sorted(diff)?])
    }

    /// Write latencies alone, and beside one client that queries random moments without a pause.
    fn measure_writes(&self, bench: &Bench) -> anyhow::Result<[Latencies; 2]> {
        let (next, headers) = (AtomicU64::new(1), headers(&self.bearer));
        let writes = || {
            let workload = Workload {
                target: &self.target,
                path: NODES,
                headers: &headers,
                body: &node_body,
                next: &next,
            };
            on_one_thread(run_open_loop(&workload, CONNECTIONS, WRITES_PER_SECOND, bench.length()))
        };
        let (without, stop) = (writes()?, AtomicBool::new(false));
        let queries = || {
            on_one_thread(async {
                let mut rng = Rng(54);
                while !stop.load(Relaxed) {
                    self.time_list(self.random_moment(&mut rng)).await?;
                }
                Ok(())
            })
        };
        let (with, queries) = std::thread::scope(|scope| {
            let queries = scope.spawn(queries);
            let with = writes();
            stop.store(true, Relaxed);
            (with, queries.join())
        });
        queries.map_err(|_| anyhow!("the query client panicked"))??;
        Ok([without, with?])
    }
}
