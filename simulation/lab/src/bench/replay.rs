//! Benchmarks on a long log: recovery from its first event, the verifying scan, and its size on
//! disk.

use super::write::{Fleet, RealMember, open, write_batch};
use super::{Bench, Sample, dir_bytes, on_tokio};
use anyhow::{anyhow, ensure};
use cvlan_core::Rules;
use cvlan_core::id::Seq;
use cvlan_core::log::{CompactRange, entry_decode};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Number of callers that fill the log.
const CALLERS: usize = 32;

/// Number of events that a single caller writes one by one.
const SINGLE_WRITES: u64 = 5_000;

/// Number of entries per page of a scan.
const PAGE_ENTRIES: usize = 256;

/// A log of bulk writes without a snapshot, closed cleanly.
pub(super) struct LongLog {
    pub(super) dir: TempDir,
    pub(super) events: u64,
    entries: u64,
    root: [u8; 32],
}

impl LongLog {
    pub(super) fn create(bench: &Bench) -> anyhow::Result<Self> {
        on_tokio(async {
            let dir = bench.dir()?;
            let member = open::<Rules>(dir.path(), false).await?;
            member.writable(Duration::from_secs(10)).await;
            let fleet = Fleet::bootstrap(&member).await?;
            fill(&member, &fleet, bench.events()).await?;
            let (head, entries) = (member.head(), member.status().entries);
            member.shutdown().await;
            let log = Self { dir, events: head.seq.0, entries, root: head.root };
            ensure!(
                log.per_entry() >= 16.0,
                "{} events in {entries} entries: too few events per entry for the replay benchmark",
                log.events
            );
            Ok(log)
        })
    }

    fn per_entry(&self) -> f64 {
        self.events as f64 / self.entries.max(1) as f64
    }

    pub(super) fn keys(&self) -> Vec<(&'static str, String)> {
        vec![
            ("events", self.events.to_string()),
            ("events_per_entry", format!("{:.1}", self.per_entry())),
        ]
    }
}

/// Writes in bulk until the log has this many events.
pub(super) async fn fill(
    member: &RealMember<Rules>,
    fleet: &Arc<Fleet>,
    events: u64,
) -> anyhow::Result<()> {
    let fillers: Vec<_> = (0..CALLERS)
        .map(|_| {
            let (member, fleet) = (member.clone(), fleet.clone());
            tokio::spawn(async move {
                while member.head().seq.0 < events {
                    write_batch(&member, &fleet).await?;
                }
                anyhow::Ok(())
            })
        })
        .collect();
    for filler in fillers {
        filler.await??;
    }
    Ok(())
}

/// Measures a full recovery from the first event: reading, verifying, decoding, applying, and
/// building the tree.
pub(super) fn apply(bench: &Bench) -> anyhow::Result<Sample> {
    let log = bench.long_log()?;
    on_tokio(async {
        let started = Instant::now();
        let member = open::<Rules>(log.dir.path(), false).await?;
        let seconds = started.elapsed().as_secs_f64();
        let applied = member.head();
        member.shutdown().await;
        ensure!(
            (applied.seq.0, applied.root) == (log.events, log.root),
            "applied up to event {} of {}",
            applied.seq,
            log.events
        );
        Ok(Sample::new(log.events as f64 / seconds, log.keys()))
    })
}

/// Reads every entry, verifies its checksum and its position in the chain of roots, and adds every
/// event to the tree.
pub(super) fn scan(bench: &Bench) -> anyhow::Result<Sample> {
    let log = bench.long_log()?;
    on_tokio(async {
        let member = open::<Rules>(log.dir.path(), false).await?;
        let started = Instant::now();
        let (tree, bytes) = scan_all(&member, log.events).await?;
        let seconds = started.elapsed().as_secs_f64();
        member.shutdown().await;
        ensure!(tree.root() == log.root, "the scan ended at a different root");
        let mut keys = log.keys();
        keys.push(("mb_per_s", format!("{:.1}", bytes as f64 / 1e6 / seconds)));
        Ok(Sample::new(log.events as f64 / seconds, keys))
    })
}

async fn scan_all(member: &RealMember<Rules>, events: u64) -> anyhow::Result<(CompactRange, u64)> {
    let (mut tree, mut bytes) = (CompactRange::default(), 0);
    while tree.size() < events {
        let next_seq = tree.size() + 1;
        let page = member.entries_from(Seq(next_seq), PAGE_ENTRIES).await?;
        ensure!(!page.is_empty(), "no entry holds event {next_seq}");
        for entry in page {
            let decoded = entry_decode(&entry.frame)
                .map_err(|error| anyhow!("event {}: {error}", entry.first_seq))?;
            ensure!(
                decoded.first_seq == tree.size() + 1,
                "event {} after {}",
                decoded.first_seq,
                tree.size()
            );
            ensure!(
                decoded.prev_root.as_ref() == tree.root(),
                "event {}: its previous root does not match",
                decoded.first_seq
            );
            for event in &decoded.events {
                bytes += event.len() as u64;
                tree.push(event);
            }
        }
    }
    Ok((tree, bytes))
}

/// Bytes on disk per byte of events, including frames, records and blocks. Preallocated space is
/// reported in a separate key.
pub(super) fn disk_per_event(bench: &Bench) -> anyhow::Result<Sample> {
    let log = bench.long_log()?;
    on_tokio(on_disk(log.dir.path(), log.events, log.keys()))
}

/// Disk usage with one caller that waits for each write, so that every event has its own entry and
/// block.
pub(super) fn disk_per_event_single(bench: &Bench) -> anyhow::Result<Sample> {
    on_tokio(async {
        let dir = bench.dir()?;
        let member = open::<Rules>(dir.path(), false).await?;
        member.writable(Duration::from_secs(10)).await;
        let fleet = Fleet::bootstrap(&member).await?;
        for _ in 0..SINGLE_WRITES.min(bench.events()) {
            member.write(fleet.command()).await.map_err(|error| anyhow!("{error}"))?;
        }
        let (events, entries) = (member.head().seq.0, member.status().entries);
        member.shutdown().await;
        drop(member);
        ensure!(
            events < entries + entries / 50,
            "{events} events in {entries} entries: expected one event per entry"
        );
        on_disk(
            dir.path(),
            events,
            vec![("events", events.to_string()), ("entries", entries.to_string())],
        )
        .await
    })
}

async fn on_disk(
    dir: &Path,
    events: u64,
    mut keys: Vec<(&'static str, String)>,
) -> anyhow::Result<Sample> {
    let member = open::<Rules>(dir, false).await?;
    let (_, encoded) = scan_all(&member, events).await?;
    member.shutdown().await;
    let mut written = 0;
    for entry in std::fs::read_dir(dir.join("log"))? {
        let bytes = std::fs::read(entry?.path())?;
        written += bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1);
    }
    let allocated = dir_bytes(dir)?;
    keys.extend([
        ("bytes_per_event", format!("{:.0}", encoded as f64 / events as f64)),
        ("allocated", format!("{:.3}", allocated as f64 / encoded as f64)),
    ]);
    Ok(Sample::new(written as f64 / encoded as f64, keys))
}
