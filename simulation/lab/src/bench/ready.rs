//! Measures how the size of the state affects controller startup, and write latency during a
//! snapshot.

use super::load::Latencies;
use super::process::{Controller, wait};
use super::replay::fill;
use super::write::{Fleet, RealMember, START_TIMEOUT, open};
use super::{Bench, Sample, on_tokio};
use anyhow::{anyhow, ensure};
use cvlan_core::Rules;
use cvlan_core::id::Seq;
use cvlan_core::log::backup::record;
use cvlan_core::log::entry_decode;
use cvlan_core::log::records::write_record;
use cvlan_proto::v1::BackupEntry;
use cvlan_proto::v1::backup_record::Kind;
use cvlan_raft::Item;
use cvlan_testkit::program;
use std::io::Write;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Events in the log of [`start_ready`].
const EVENTS: u64 = 1_000_000;
/// Entries per read.
const PAGE: usize = 1024;
/// Nodes in the state.
const NODES: u64 = 100_000;

/// Deadline for the projection to catch up.
const VIEW_TIMEOUT: Duration = Duration::from_secs(300);

/// The directory of a cleanly stopped controller with [`EVENTS`] events.
pub(super) struct LargeState(TempDir);

impl LargeState {
    pub(super) fn create(bench: &Bench) -> anyhow::Result<Self> {
        let dir = bench.dir()?;
        let founder = Controller::start(dir.path(), "127.0.0.1")?;
        on_tokio(founder.create_tenant(&founder.target()?))?;
        founder.stop()?;
        on_tokio(async {
            let member = open::<Rules>(&Controller::data(dir.path()), true).await?;
            ensure!(member.writable(START_TIMEOUT).await, "the controller is not the leader");
            fill(&member, &Fleet::in_tenant(&member, NODES).await?, EVENTS).await?;
            member.shutdown().await;
            Ok(())
        })?;
        // The measurements include the projection, so build it here.
        let controller = Controller::start(dir.path(), "127.0.0.1")?;
        let caught_up = || controller.metric("cvlan_view_lag_events").filter(|lag| *lag == 0.0);
        wait("the projection has caught up", VIEW_TIMEOUT, caught_up)?;
        controller.stop()?;
        Ok(Self(dir))
    }
}

/// `start_ready`: seconds from process start until /readyz returns 200.
pub(super) fn start_ready(bench: &Bench) -> anyhow::Result<Sample> {
    let dir = bench.large_state()?.0.path();
    let started = Instant::now();
    let controller = Controller::start(dir, "127.0.0.1")?;
    wait("the controller is ready", VIEW_TIMEOUT, || controller.ready().then_some(()))?;
    let seconds = started.elapsed().as_secs_f64();
    controller.stop()?;
    let snapshots = std::fs::read_dir(Controller::data(dir).join("snapshots"))?.count();
    ensure!(snapshots > 0, "no snapshot");
    Ok(Sample::new(seconds, vec![("events", EVENTS.to_string()), ("nodes", NODES.to_string())]))
}

/// `restore`: seconds for `cvlan-api restore` of a controller's backup of [`EVENTS`] events,
/// including keys. Also measures the restored controller's start until /readyz returns 200.
pub(super) fn restore(bench: &Bench) -> anyhow::Result<Sample> {
    let large_state = bench.large_state()?.0.path();
    let dir = bench.dir()?;
    let backup_dir = dir.path().join("made");
    let controller = Controller::start_with_env(
        large_state,
        "127.0.0.1",
        &[("CVLAN_BACKUP_DIR", backup_dir.as_os_str())],
    )?;
    let find_backup = || {
        let paths =
            std::fs::read_dir(&backup_dir).ok()?.filter_map(|entry| Some(entry.ok()?.path()));
        paths.into_iter().find(|path| path.extension().is_some_and(|ending| ending == "cvbackup"))
    };
    let file = wait("a backup is written and verified", VIEW_TIMEOUT, find_backup)?;
    controller.stop()?;
    let started = Instant::now();
    let mut command = Command::new(program("cvlan-api")?);
    command
        .arg("restore")
        .arg("--from")
        .arg(&file)
        .arg("--keys")
        .arg(Controller::data(large_state).join("keys"));
    let done = command.arg("--data-dir").arg(Controller::data(dir.path())).output()?;
    let seconds = started.elapsed().as_secs_f64();
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    let started = Instant::now();
    let controller = Controller::start(dir.path(), "127.0.0.1")?;
    wait("the controller is ready", VIEW_TIMEOUT, || controller.ready().then_some(()))?;
    let ready = started.elapsed().as_secs_f64();
    controller.stop()?;
    let keys = vec![
        ("events", EVENTS.to_string()),
        ("nodes", NODES.to_string()),
        ("mib", format!("{:.0}", std::fs::metadata(&file)?.len() as f64 / f64::from(1 << 20))),
        ("ready_s", format!("{ready:.2}")),
    ];
    Ok(Sample::new(seconds, keys))
}

/// Interval between the writes of one caller.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// Callers of [`snapshot_p99`], and of [`backup_p99`]: 5,000 writes per second.
const SNAPSHOT_CALLERS: u64 = 40;
const BACKUP_CALLERS: u64 = 100;
/// How often the background work runs per round.
const REPETITIONS: usize = 3;

/// `snapshot_p99`: p99 write latency during a snapshot, compared with no snapshot.
pub(super) fn snapshot_p99(bench: &Bench) -> anyhow::Result<Sample> {
    let nodes = bench.events().min(NODES);
    measure_writes_during(
        bench,
        nodes,
        SNAPSHOT_CALLERS,
        "snapshot_ms",
        async |member: &RealMember<Rules>| Ok(member.snapshot().await?),
    )
}

/// `backup_p99`: the same while the whole log is read in backup format and written to a file, with
/// a sync per chunk.
pub(super) fn backup_p99(bench: &Bench) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    let path = dir.path().join("backup");
    // A quick run uses fewer events.
    let events = if bench.events() < NODES { bench.events() } else { EVENTS };
    measure_writes_during(
        bench,
        events,
        BACKUP_CALLERS,
        "backup_ms",
        async |member: &RealMember<Rules>| {
            let (to, mut from) = (member.head().seq, Seq(1));
            let mut file = std::fs::File::create(&path)?;
            while from <= to {
                let mut chunk = Vec::new();
                for item in member.backup_from(from, PAGE).await? {
                    let Item::Frame(entry) = item else { continue };
                    from = Seq(entry.first_seq.0 + entry_decode(&entry.frame)?.events.len() as u64);
                    write_record(
                        &record(Kind::Entry(BackupEntry { frame: entry.frame, members: None })),
                        &mut chunk,
                    );
                }
                file = tokio::task::spawn_blocking(move || {
                    file.write_all(&chunk).and_then(|()| file.sync_data()).map(|()| file)
                })
                .await??;
            }
            Ok(())
        },
    )
}

/// Writes at a constant rate to a log of `events` events, while running `work` several times.
fn measure_writes_during(
    bench: &Bench,
    events: u64,
    callers: u64,
    key: &'static str,
    work: impl AsyncFn(&RealMember<Rules>) -> anyhow::Result<()>,
) -> anyhow::Result<Sample> {
    on_tokio(async {
        let dir = bench.dir()?;
        let member = open::<Rules>(dir.path(), false).await?;
        ensure!(member.writable(START_TIMEOUT).await, "the controller is not the leader");
        let fleet = Fleet::bootstrap(&member).await?;
        fill(&member, &fleet, events).await?;
        let (working, stop) = (AtomicBool::new(false), AtomicBool::new(false));
        let seen = AtomicBool::new(false);
        let writer = async |caller: u64| -> anyhow::Result<[Vec<u64>; 2]> {
            let mut micros = [Vec::new(), Vec::new()];
            let mut due = tokio::time::Instant::now()
                + WRITE_INTERVAL.mul_f64(caller as f64 / callers as f64);
            while !stop.load(Relaxed) {
                tokio::time::sleep_until(due).await;
                let (begin, during) = (Instant::now(), working.load(Relaxed));
                seen.fetch_or(during, Relaxed);
                member.write(fleet.command()).await.map_err(|error| anyhow!("{error}"))?;
                let [without, with] = &mut micros;
                if during { with } else { without }.push(begin.elapsed().as_micros() as u64);
                due += WRITE_INTERVAL;
            }
            Ok(micros)
        };
        let background = async {
            let mut elapsed = Duration::ZERO;
            for _ in 0..REPETITIONS {
                tokio::time::sleep(bench.length() / REPETITIONS as u32).await;
                let begin = Instant::now();
                working.store(true, Relaxed);
                work(&member).await?;
                elapsed += begin.elapsed();
                // Short work could finish between two writes, so wait until a write has started
                // during it.
                while !seen.load(Relaxed) && begin.elapsed() < START_TIMEOUT {
                    tokio::time::sleep(WRITE_INTERVAL / 20).await;
                }
                working.store(false, Relaxed);
            }
            stop.store(true, Relaxed);
            anyhow::Ok(elapsed)
        };
        let writers = futures_util::future::try_join_all((0..callers).map(writer));
        let (elapsed, micros) = futures_util::future::try_join(background, writers).await?;
        member.shutdown().await;
        let of = |at: usize| {
            micros.iter().filter_map(|m| m.get(at)).flatten().copied().collect::<Vec<_>>()
        };
        let (without, with) =
            (Latencies::new(of(0), bench.length())?, Latencies::new(of(1), elapsed)?);
        let keys = vec![
            ("events", events.to_string()),
            (key, (elapsed.as_millis() / REPETITIONS as u128).to_string()),
            ("p50_us", with.quantile(0.5).to_string()),
        ];
        Ok(Sample::new(with.quantile(0.99) as f64, keys)
            .with_peer("without", without.quantile(0.99) as f64))
    })
}
