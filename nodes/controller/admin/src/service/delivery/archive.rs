//! Archives history to a directory, as a self-verifying export, before it is pruned.
//!
//! ```text
//! the log: events before `first` need not be kept ─► .NAME.part, synced, read back and checked ─► NAME ─► they may be trimmed here
//! ```
//! The files in the directory record the progress, so a restarted member resumes from there. It
//! retains its history until it is archived.

use cvlan_core::Rules;
use cvlan_core::id::Seq;
use cvlan_core::log::export::{Checker, Exporter, FORMAT, MAGIC, record};
use cvlan_core::log::merkle::leaf_hash;
use cvlan_core::log::records::{Splitter, write_record};
use cvlan_core::machine::StateMachine;
use cvlan_proto::v1::export_record::Kind;
use cvlan_proto::v1::{ExportEvent, ExportHeader, ExportRecord};
use cvlan_runtime::base::blocking::blocking;
use cvlan_runtime::service::App;
use std::fs::File;
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

/// Number of events per read.
const PAGE: usize = 1024;
/// Number of bytes per read.
const CHUNK_SIZE: usize = 1 << 20;
/// File extension of an archive.
const EXTENSION: &str = "cvexport";
/// Suffix of an incomplete file.
const PARTIAL_SUFFIX: &str = ".part";

/// Archives history that is due for pruning, for as long as the controller runs.
pub async fn run_archiver(app: Arc<App>, dir: PathBuf, interval: Duration) {
    let mut last_error = String::new();
    loop {
        let written = archive_once(&app, &dir).await;
        app.copies.history_export_fails.store(written.is_err(), Relaxed);
        match written {
            Ok(()) => last_error.clear(),
            Err(why) => {
                if last_error != why {
                    tracing::error!(
                        why,
                        "failed to archive history before pruning; the controller keeps the old \
                         events in its log, and retries"
                    );
                }
                last_error = why;
            }
        }
        sleep(interval).await;
    }
}

/// Archives the history that is due for pruning and not yet archived, then releases it.
async fn archive_once(app: &App, dir: &Path) -> Result<(), String> {
    let head = app.log.head();
    let first = Rules::history_from(&head.state);
    let (archive_dir, prefix) = (dir.to_owned(), prefix(app));
    let done = blocking(move || {
        std::fs::create_dir_all(&archive_dir)?;
        last_archived_seq(&archive_dir, &prefix)
    })
    .await?;
    let mut from = Seq(done + 1);
    // Never prune events that are not archived.
    app.log.history_hold(from.min(first));
    if from >= first {
        return Ok(());
    }
    let first_available = Seq(app.log.status().history_from);
    if first_available > from {
        if !app.log.has_no_older_history() {
            return Err(format!(
                "events {from} to {} are being fetched from other members",
                first_available.0 - 1
            ));
        }
        tracing::error!(
            from = from.0,
            to = first_available.0 - 1,
            "the archive has a gap: the events between `from` and `to` no longer exist on any \
             cluster member and were not archived; keep any older backup that has them"
        );
        from = first_available;
    }
    if from < first {
        write(app, dir, from, Seq(first.0 - 1)).await?;
        tracing::info!(
            from = from.0,
            to = first.0 - 1,
            "archived and verified history due for pruning"
        );
    }
    app.log.history_hold(first);
    Ok(())
}

/// File name prefix of this log's archives.
fn prefix(app: &App) -> String {
    format!(
        "history-{}-m{}-",
        app.log.head().epoch.to_string().get(..8).unwrap_or_default(),
        app.member
    )
}

/// Returns the last archived event, and removes incomplete files.
fn last_archived_seq(dir: &Path, prefix: &str) -> io::Result<u64> {
    let mut last = 0;
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        if name.starts_with(&format!(".{prefix}")) && name.ends_with(PARTIAL_SUFFIX) {
            std::fs::remove_file(entry.path())?;
        }
        let range =
            name.strip_prefix(prefix).and_then(|name| name.strip_suffix(&format!(".{EXTENSION}")));
        let end = range.and_then(|range| range.split_once('-')?.1.parse::<u64>().ok());
        last = last.max(end.unwrap_or_default());
    }
    Ok(last)
}

async fn write(app: &App, dir: &Path, from: Seq, to: Seq) -> Result<(), String> {
    let name = format!("{}{:012}-{:012}.{EXTENSION}", prefix(app), from.0, to.0);
    let (path, temp_path) = (dir.join(&name), dir.join(format!(".{name}{PARTIAL_SUFFIX}")));
    let signed = app
        .peers
        .tree_head_signer
        .collect(&app.peers.voters, to)
        .await
        .map_err(|problem| problem.detail.into_owned())?;
    if !signed.valid {
        return Err("too few voters were reachable to sign the archive file".to_owned());
    }
    let hidden =
        app.log.subtree_roots(Seq(from.0 - 1), Vec::new()).await.map_err(|e| e.to_string())?;
    let (epoch, note) = (app.log.head().epoch.to_string(), signed.note.to_string());
    let header =
        ExportHeader { epoch, tenant_id: String::new(), from_seq: from.0, to_seq: to.0, note };
    let mut exporter = Exporter::new(Vec::new());
    let mut records = vec![record(Kind::Header(header))];
    records.extend(hidden.into_iter().map(|(level, root)| exporter.hide_subtree(level, root)));
    let part = temp_path.clone();
    let mut file = blocking(move || {
        let mut file = File::create(&part)?;
        file.write_all(&[MAGIC.as_slice(), &[FORMAT]].concat())?;
        Ok(file)
    })
    .await?;
    let mut next = from;
    while next <= to {
        let page = app
            .log
            .history(next, PAGE.min((to.0 - next.0 + 1) as usize))
            .await
            .map_err(|e| e.to_string())?;
        let Some((last, _)) = page.last() else { return Err(format!("event {next} not found")) };
        next = Seq(last.0 + 1);
        for (_, event) in page {
            let leaf = leaf_hash(&event).to_vec().into();
            exporter
                .show(ExportEvent { event, leaf, redacted: false, decoded: None }, &mut records);
        }
        file = append(file, &mut records).await?;
    }
    exporter.end(&mut records);
    let file = append(file, &mut records).await?;
    let dir = dir.to_owned();
    blocking(move || {
        file.sync_all()?;
        verify_archive(&temp_path, from, to).map_err(io::Error::other)?;
        std::fs::rename(&temp_path, &path)?;
        File::open(&dir)?.sync_all()
    })
    .await
}

/// Syncs each chunk, because one large sync would stall the log's own syncs.
async fn append(mut file: File, records: &mut Vec<ExportRecord>) -> Result<File, String> {
    let mut bytes = Vec::new();
    records.drain(..).for_each(|record| write_record(&record, &mut bytes));
    blocking(move || {
        file.write_all(&bytes)?;
        file.sync_data()?;
        Ok(file)
    })
    .await
}

/// Reads the file back and verifies that it is valid and covers events `from` to `to`.
fn verify_archive(path: &Path, from: Seq, to: Seq) -> Result<(), String> {
    let (mut splitter, mut checker) =
        (Splitter::new(MAGIC, FORMAT), Checker::new(Vec::new(), Vec::new(), from));
    let mut file = File::open(path).map_err(|e| e.to_string())?;
    let mut chunk = vec![0; CHUNK_SIZE];
    loop {
        let length = file.read(&mut chunk).map_err(|e| e.to_string())?;
        if length == 0 {
            break;
        }
        splitter.push(chunk.get(..length).unwrap_or_default());
        while let Some((record, _)) = splitter.next_record::<ExportRecord>()? {
            checker.record(record).map_err(|fault| fault.to_string())?;
        }
    }
    if !splitter.is_empty() {
        return Err("the file ends in the middle of a record".to_owned());
    }
    let report = checker.finish().map_err(|fault| fault.to_string())?;
    match (report.from, report.to, report.hidden) == (from, to, from.0 - 1) {
        true => Ok(()),
        false => Err(format!("the file contains events {} to {}", report.from, report.to)),
    }
}
