//! Statistics of this controller's log. Those read from the data directory are also available while
//! it is stopped.

use crate::base::problem::Problem;
use crate::service::Output;
use crate::service::app::call::{Call, Reply};
use cvlan_core::Rules;
use cvlan_core::id::Seq;
use cvlan_core::machine::StateMachine as _;
use cvlan_core::rules::timestamp;
use cvlan_operations as op;
use cvlan_proto::v1::{LogSink, LogSnapshot, LogStats};
use cvlan_raft::{HistoryError, LogStore};
use std::io;
use std::path::Path;
use std::time::UNIX_EPOCH;

pub async fn stats(Call { cx, .. }: Call<op::LogStatsGet>) -> Reply<LogStats> {
    let app = &cx.app;
    let head = &cx.head;
    let raft = app.log.status();
    // The first event may be trimmed before it is read.
    let first = match app.log.history(Seq(raft.history_from), 1).await {
        Err(HistoryError::Trimmed { first }) => app.log.history(first, 1).await?,
        read => read?,
    };
    let first_time = match first.first() {
        Some((_, bytes)) => {
            Some(timestamp(Rules::time_ms(&Rules::decode(bytes).map_err(Problem::internal)?)))
        }
        None => None,
    };
    let data = app.site.data.clone();
    let on_disk =
        move || Ok::<_, io::Error>((snapshots(&data)?, segments(&data)?, LogStore::detect(&data)?));
    let on_disk = tokio::task::spawn_blocking(on_disk).await.map_err(Problem::internal)?;
    let (snapshots, of_database, store) = on_disk.map_err(Problem::internal)?;
    let (log_bytes, segments) = match store {
        Some(LogStore::Sled) => of_database,
        Some(LogStore::Wal) | None => (raft.log_bytes, raft.segments),
    };
    let sinks = app.copies.sinks.iter().filter(|sink| sink.carries_events()).map(|sink| LogSink {
        number: sink.number() as u32,
        sink: sink.name().to_owned(),
        seq: sink.seq(),
        skipped: sink.skipped(),
        problem: sink.problem().unwrap_or_default(),
    });
    let body = LogStats {
        member_id: raft.member,
        epoch: head.epoch.to_string(),
        events: head.seq.0,
        // Entries are numbered from 0.
        entries: raft.applied_index + 1,
        log_bytes,
        segments,
        first_seq: first.first().map_or(raft.history_from, |(seq, _)| seq.0),
        first_time,
        tree_size: head.tree.size(),
        tree_root: hex::encode(head.root),
        snapshots,
        last_backup: app.copies.backups.last(),
        sinks: sinks.collect(),
        store: store.unwrap_or_default().to_string(),
    };
    Ok(Output::read(head, body))
}

/// Lists the snapshots in a data directory, oldest first.
pub fn snapshots(data: &Path) -> io::Result<Vec<LogSnapshot>> {
    let mut all = Vec::new();
    for (name, meta) in files(&data.join("snapshots"))? {
        let Some(seq) = name.strip_suffix(".snap").and_then(|seq| seq.parse().ok()) else {
            continue;
        };
        let age = meta.modified()?.duration_since(UNIX_EPOCH);
        let time = Some(timestamp(age.map_or(0, |age| age.as_millis() as u64)));
        all.push(LogSnapshot { seq, time, bytes: meta.len() });
    }
    all.sort_by_key(|snapshot| snapshot.seq);
    Ok(all)
}

/// Total size and number of the log files in a data directory: segments, segments fetched from
/// other cluster members, or database files.
pub fn segments(data: &Path) -> io::Result<(u64, u64)> {
    let mut all = files(&data.join("log"))?;
    all.append(&mut files(&data.join("past"))?);
    all.retain(|(name, _)| name.ends_with(".seg"));
    all.append(&mut files(&data.join("log/sled"))?);
    all.retain(|(_, meta)| meta.is_file());
    Ok(all.iter().fold((0, 0), |(bytes, count), (_, meta)| (bytes + meta.len(), count + 1)))
}

/// Lists a directory's files; empty if it does not exist.
fn files(dir: &Path) -> io::Result<Vec<(String, std::fs::Metadata)>> {
    let found = match std::fs::read_dir(dir) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        found => found?,
    };
    let mut all = Vec::new();
    for entry in found {
        let entry = entry?;
        match entry.metadata() {
            // Removed since the directory was listed.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            meta => all.push((entry.file_name().to_string_lossy().into_owned(), meta?)),
        }
    }
    Ok(all)
}
