//! `flows_ingest`: 10,000 connected machines of one CVLAN report 30 conversations a minute each to three controllers.
//!
//! ```text
//!  register, connect ─► idle ─► revocations ─► flow logs on, first reports ─► steady reports ─► revocations
//! ```

use super::changes::device_count;
use super::generator::Request;
use super::traffic::SERVERS;
use super::{Run, SETTLE_TIME, Size};
use crate::bench::process::Cluster;
use crate::bench::{Bench, Sample, on_tokio, once};
use anyhow::{Context, ensure};
use std::ops::Range;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const CONTROLLERS: usize = 3;
/// CPU time is measured for this many times `--seconds`: by default for one interval of heartbeats. Each second of
/// that adds a revocation.
const LENGTH_FACTOR: u32 = 10;

/// The most cores that the reports add to one controller. All rounds share one run.
pub(in crate::bench) fn flows_ingest(bench: &Bench) -> anyhow::Result<Sample> {
    once(&bench.flows_ingest, || {
        let size = Size::for_flows(10_000)?;
        let cluster = Cluster::start(bench, CONTROLLERS)?;
        on_tokio(async {
            measure(Run::start(size, &cluster).await?, bench.length() * LENGTH_FACTOR).await
        })
    })
    .cloned()
}

async fn measure(mut run: Run<'_>, length: Duration) -> anyhow::Result<Sample> {
    run.register_tenant(0, 0).await?;
    run.connect().await?;
    let idle = cores(run.cluster, length).await?;
    let revocations = (length.as_secs() as usize).clamp(1, device_count(0) / 2);
    let without = revocation_delay(&mut run, 0..revocations).await?;

    run.enable_flow_logs().await?;
    let servers = run.generators.node_ids()?.into_iter().take(SERVERS).collect();
    run.generators.request::<()>(&Request::Report(servers))?;
    sleep(SETTLE_TIME).await;
    let before = run.generators.progress()?;
    let busy = cores(run.cluster, length).await?;
    let after = run.generators.progress()?;
    let reports = after.reports - before.reports;
    let failed = after.failed - before.failed;
    ensure!(reports > 100 * failed, "{reports} reports were accepted: {after}");
    let with = revocation_delay(&mut run, revocations..2 * revocations).await?;

    let added = Vec::from_iter(busy.iter().zip(&idle).map(|(busy, idle)| busy - idle));
    for (key, cores) in [("idle_cores", &idle), ("added_cores", &added)] {
        run.record(key, Vec::from_iter(cores.iter().map(|it| format!("{it:.3}"))).join(","));
    }
    run.record("reports_per_s", format!("{:.1}", reports as f64 / length.as_secs_f64()));
    run.record("failed_reports", failed);
    run.record("revocation_ms", with.as_millis());
    run.record("revocation_without_ms", without.as_millis());
    Ok(Sample::new(added.into_iter().fold(0.0, f64::max), run.keys))
}

/// The cores that each controller uses during `length`.
async fn cores(cluster: &Cluster, length: Duration) -> anyhow::Result<Vec<f64>> {
    let cpu =
        || anyhow::Result::<Vec<_>>::from_iter(cluster.members.iter().map(|it| it.process.cpu()));
    let started = Instant::now();
    let before = cpu()?;
    sleep(length).await;
    let used = cpu()?.into_iter().zip(before).map(|(after, before)| after - before);
    Ok(used.map(|used| used.div_duration_f64(started.elapsed())).collect())
}

/// Disables these devices in turn, and returns the median time until the last machine has removed one.
async fn revocation_delay(run: &mut Run<'_>, devices: Range<usize>) -> anyhow::Result<Duration> {
    let writer = run.writer().await?;
    let mut delays = Vec::new();
    for device in devices {
        let change = writer.clone().disable_device(device).await?;
        let arrival = run.arrivals(std::slice::from_ref(&change)).await?.pop().unwrap_or_default();
        ensure!(
            arrival.affected == run.size.agents,
            "{change} has reached {} machines",
            arrival.affected
        );
        delays.extend(change.delay(arrival));
    }
    delays.sort();
    delays.get(delays.len() / 2).copied().context("no revocation has arrived")
}
