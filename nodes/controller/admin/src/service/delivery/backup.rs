//! Backups of the local log, either streamed to a client or written to a directory on a schedule.
//!
//! ```text
//!  signed tree head ─► header ─► state, if history begins with one ─► entries, page by page ─► end    (cvlan_core::log::backup)
//!  --backup-dir: periodically ─► .NAME.part ─► read back and checked ─► NAME ─► those beyond --backup-keep are removed
//! ```

use crate::service::delivery::backup_deadline::record_scheduled;
use crate::service::history::proof::seq_out_of_range;
use bytes::Bytes;
use cvlan_core::id::{Checkpoint, Seq};
use cvlan_core::log::backup::{FORMAT, MAGIC, end, record};
use cvlan_core::log::entry_decode;
use cvlan_core::log::records::write_record;
use cvlan_core::rules::timestamp;
use cvlan_core::version;
use cvlan_proto::v1::backup_record::Kind;
use cvlan_proto::v1::{
    BackupBase, BackupEntry, BackupHeader, BackupMembers, BackupState, BackupVoters, LogBackup,
};
use cvlan_raft::{BaseSnapshot, HistoryError, HistoryPin, Item, Members};
use cvlan_runtime::base::blocking::blocking;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::cluster::backup_file::check;
use cvlan_runtime::service::App;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::sleep;

/// Number of entries per read.
const PAGE: usize = 1024;
/// Maximum number of snapshot bytes per record.
const STATE_CHUNK_SIZE: usize = 256 << 10;
/// File extension of a backup.
const EXTENSION: &str = "cvbackup";
/// Suffix of an incomplete file.
const PARTIAL_SUFFIX: &str = ".part";
/// Space that a backup leaves free on the log's file system.
const LOG_RESERVE_BYTES: u64 = 128 << 20;
/// Delay before retrying a failed backup.
const RETRY_DELAY: Duration = Duration::from_secs(300);

/// Settings for a member's scheduled backups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub dir: PathBuf,
    pub interval: Duration,
    /// Number of backups to retain.
    pub retain: usize,
}

/// Streams log entries as backup records.
pub struct Backup {
    app: Arc<App>,
    /// The header, which is sent first.
    begin: Option<Vec<u8>>,
    /// The unsent remainder of the base snapshot.
    state: Bytes,
    next: u64,
    to: u64,
    entries: u64,
    /// Prevents pruning of the entries that are still to be sent.
    reading: HistoryPin,
    /// True if a majority of the voters signed it.
    pub signed: bool,
}

impl Backup {
    /// Starts a backup up to `to`, the last event of an entry. To resume an interrupted backup,
    /// `from` is the first event of the next entry.
    pub async fn begin(app: Arc<App>, from: u64, to: Option<u64>) -> Result<Self, Problem> {
        let reading =
            app.log.pin_history(Seq(if from == 1 { app.log.status().history_from } else { from }));
        let base = if from == 1 { app.log.backup_base().await? } else { None };
        let mut head = app.log.head();
        let upto = to;
        let to = to.unwrap_or(head.seq.0);
        if to == 0 || to > head.seq.0 {
            return Err(seq_out_of_range("to", to, head.seq));
        }
        if from == 0 || from > to {
            return Err(seq_out_of_range("from", from, Seq(to)));
        }
        let next = base.as_ref().map_or(from, |base| base.seq.0 + 1);
        reading.advance(Seq(next));
        if next > to + 1 {
            return Err(HistoryError::Trimmed { first: Seq(next) }.into());
        }
        let mut to = to;
        if let Some(base) = &base {
            if upto.is_some_and(|upto| upto != head.seq.0) {
                let detail = format!(
                    "history starts at event {next}, and earlier events remain only as a \
                     snapshot. A backup with that snapshot must extend to the latest event, so \
                     request it without an end"
                );
                return Err(Problem::invalid("seq_within", detail));
            }
            // At least one checkpoint must follow the snapshot to attest to the state.
            if head.state.system.checkpoints.last().is_none_or(|last| last.seq <= base.seq.0) {
                app.log.checkpoint().await?;
                app.log.linearize().await?;
                head = app.log.head();
            }
            to = head.seq.0;
        }
        // Checked before the first byte is sent, so that pruned history gets its own error
        // response.
        app.log.entries_from(Seq(next), 1).await?;
        let signed = app.peers.tree_head_signer.collect(&app.peers.voters, Seq(to)).await?;
        let valid = signed.valid;
        let header = BackupHeader {
            epoch: head.epoch.to_string(),
            to_seq: to,
            note: signed.note.to_string(),
            member_id: app.member.0,
            version: version::get().to_owned(),
            time_ms: head.time_ms,
            base: base.as_ref().map(base_to_proto),
        };
        let state = base.map(|base| base.packed).unwrap_or_default();
        let mut begin = [MAGIC.as_slice(), &[FORMAT]].concat();
        write_record(&record(Kind::Header(header)), &mut begin);
        Ok(Self { app, begin: Some(begin), state, next, to, entries: 0, reading, signed: valid })
    }

    /// The backup's last event.
    pub fn to(&self) -> u64 {
        self.to
    }

    /// Returns the next chunk, or `None` after the last.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Problem> {
        if let Some(begin) = self.begin.take() {
            return Ok(Some(begin.into()));
        }
        let mut out = Vec::new();
        if !self.state.is_empty() {
            let chunk = self.state.split_to(STATE_CHUNK_SIZE.min(self.state.len()));
            write_record(&record(Kind::State(BackupState { piece: chunk })), &mut out);
            return Ok(Some(out.into()));
        }
        if self.next > self.to + 1 {
            return Ok(None);
        }
        if self.next == self.to + 1 {
            // A client that resumes an interrupted backup counts the entries itself.
            write_record(&end(self.entries, self.to), &mut out);
            self.next += 1;
            return Ok(Some(out.into()));
        }
        self.reading.advance(Seq(self.next));
        for item in self.app.log.backup_from(Seq(self.next), PAGE).await? {
            let entry = match item {
                Item::Members(members) => {
                    write_record(&record(Kind::Entry(members_entry(members))), &mut out);
                    continue;
                }
                Item::Frame(entry) => entry,
            };
            if entry.first_seq.0 != self.next {
                let detail = format!("no entry starts at event {}", self.next);
                return Err(Problem::invalid("seq_within", detail));
            }
            let events = entry_decode(&entry.frame).map_err(Problem::internal)?.events.len() as u64;
            (self.next, self.entries) = (self.next + events, self.entries + 1);
            write_record(
                &record(Kind::Entry(BackupEntry { frame: entry.frame, members: None })),
                &mut out,
            );
            if self.next > self.to {
                break;
            }
        }
        if self.next > self.to + 1 {
            return Err(Problem::invalid(
                "seq_within",
                format!(
                    "a backup cannot end at event {}, which was written together \
                     with the next event; choose another event",
                    self.to
                ),
            ));
        }
        match out.is_empty() {
            true => Err(Problem::internal(format!("event {} not found", self.next))),
            false => Ok(Some(out.into())),
        }
    }
}

fn base_to_proto(base: &BaseSnapshot) -> BackupBase {
    BackupBase {
        seq: base.seq.0,
        roots: base.tree.roots().iter().map(|root| Bytes::copy_from_slice(root)).collect(),
        digest: Bytes::copy_from_slice(&base.digest),
        length: base.length,
        packed_length: base.packed.len() as u64,
    }
}

fn members_entry(Members { voters, addresses }: Members) -> BackupEntry {
    let voters =
        voters.into_iter().map(|set| BackupVoters { ids: set.into_iter().collect() }).collect();
    let members = Some(BackupMembers { voters, addresses });
    BackupEntry { members, ..BackupEntry::default() }
}

/// Runs scheduled backups for as long as the controller runs.
pub async fn run_schedule(app: Arc<App>, schedule: Schedule) {
    let (mut last, mut wait) = (None, initial_delay(&app, &schedule).await);
    loop {
        sleep(wait).await;
        wait = schedule.interval;
        let (began_ms, head) = (now_ms(), app.log.head().checkpoint());
        if last == Some(head) {
            record_scheduled(&app, began_ms);
            continue;
        }
        let result = backup_once(&app, &schedule).await;
        app.copies.backup_fails.store(result.is_err(), Relaxed);
        match result {
            Ok((path, seq)) => {
                let head = Checkpoint { seq: Seq(seq), ..head };
                app.copies.backups.set(LogBackup {
                    seq,
                    time: Some(timestamp(now_ms())),
                    file: file_name(&path),
                });
                tracing::info!(path = %path.display(), "backup written and verified");
                record_scheduled(&app, began_ms);
                last = Some(head);
            }
            Err(why) => {
                tracing::error!(directory = %schedule.dir.display(), why, "backup failed");
                wait = wait.min(RETRY_DELAY);
            }
        }
    }
}

/// The part of a file name, after the last event's timestamp, that identifies this member and
/// epoch.
fn name_tag(app: &App) -> String {
    let epoch = app.log.head().epoch.to_string();
    format!("-{}-m{}-", epoch.get(..8).unwrap_or_default(), app.member)
}

/// Returns the delay until the first backup. A restarted member resumes the schedule from its
/// latest backup.
async fn initial_delay(app: &App, schedule: &Schedule) -> Duration {
    let (dir, name_tag) = (schedule.dir.clone(), name_tag(app));
    let newest = move || {
        let Some(path) = list_backups(&dir, &name_tag)?.pop() else { return Ok(None) };
        let at = std::fs::metadata(&path)?.modified()?;
        Ok(Some((file_name(&path), at)))
    };
    let Ok(Some((file, at))) = blocking(newest).await else { return Duration::ZERO };
    let seq = last_event(&file);
    let time_ms = at.duration_since(UNIX_EPOCH).map_or(0, |age| age.as_millis() as u64);
    app.copies.backups.set(LogBackup { seq, time: Some(timestamp(time_ms)), file });
    record_scheduled(app, time_ms);
    at.elapsed().map_or(Duration::ZERO, |age| schedule.interval.saturating_sub(age))
}

/// Parses a backup's last event from its file name.
fn last_event(name: &str) -> u64 {
    let name = name.strip_suffix(EXTENSION).and_then(|name| name.strip_suffix('.'));
    let last = name.and_then(|name| name.rsplit('-').next());
    last.and_then(|seq| seq.parse().ok()).unwrap_or_default()
}

fn file_name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Writes and verifies one backup, then removes those beyond the retention count.
async fn backup_once(app: &Arc<App>, schedule: &Schedule) -> Result<(PathBuf, u64), String> {
    let problem_detail = |problem: Problem| problem.detail.into_owned();
    let mut backup = Backup::begin(app.clone(), 1, None).await.map_err(problem_detail)?;
    if !backup.signed {
        return Err(
            "too few voters were reachable to sign the backup; check them with `cvlanctl cluster \
             status`"
                .to_owned(),
        );
    }
    let (dir, retain, name_tag) = (schedule.dir.clone(), schedule.retain, name_tag(app));
    // Names sort chronologically, unless the log's time was repaired.
    let name = format!("{:015}{name_tag}{:012}.{EXTENSION}", app.log.head().time_ms, backup.to);
    let (path, temp_path) = (dir.join(&name), dir.join(format!(".{name}{PARTIAL_SUFFIX}")));
    let (part, needed_bytes, own_tag) = (
        temp_path.clone(),
        app.log.status().log_bytes + backup.state.len() as u64,
        name_tag.clone(),
    );
    let data = app.site.data.clone();
    let create = move || {
        prepare_directory(&dir, &own_tag)?;
        check_space(&dir, &data, needed_bytes)?;
        File::create(part)
    };
    let mut file = blocking(create).await?;
    let written = async {
        while let Some(chunk) = backup.chunk().await.map_err(problem_detail)? {
            // Sync each chunk, because one large sync would stall the log's own syncs.
            file = blocking(move || write_chunk(file, &chunk)).await?;
        }
        let (from, to, dir) = (temp_path.clone(), path.clone(), schedule.dir.clone());
        blocking(move || {
            file.sync_all()?;
            check(&from, Vec::new()).map_err(io::Error::other)?;
            std::fs::rename(&from, &to)?;
            File::open(&dir)?.sync_all()?;
            if let Err(error) = prune_backups(&dir, &name_tag, retain, &to) {
                tracing::warn!(
                    %error,
                    "failed to remove old backups; the new backup is complete, and the next one \
                     retries the removal"
                );
            }
            Ok(())
        })
        .await
    };
    let written = written.await;
    if written.is_err() {
        let _ = blocking(move || std::fs::remove_file(temp_path)).await;
    }
    written.map(|()| (path, backup.to))
}

/// Creates the directory, and removes partial files left by a crash.
fn prepare_directory(dir: &Path, name_tag: &str) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().into_string().unwrap_or_default();
        if name.starts_with('.') && name.contains(name_tag) && name.ends_with(PARTIAL_SUFFIX) {
            std::fs::remove_file(dir.join(name))?;
        }
    }
    Ok(())
}

/// A backup on the file system of the `data` directory must leave room for the log.
fn check_space(dir: &Path, data: &Path, backup_bytes: u64) -> io::Result<()> {
    let stats = rustix::fs::statvfs(dir)?;
    let free = stats.f_bavail.saturating_mul(stats.f_frsize);
    let is_shared = dir.metadata()?.dev() == data.metadata()?.dev();
    let needed = backup_bytes + if is_shared { LOG_RESERVE_BYTES } else { 0 };
    if free < needed {
        let text = format!(
            "{} has {free} bytes free, but a backup needs {needed}; free some space on that disk",
            dir.display()
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

fn write_chunk(mut file: File, chunk: &[u8]) -> io::Result<File> {
    file.write_all(chunk)?;
    file.sync_data()?;
    Ok(file)
}

/// Lists the backups of this member and epoch, oldest first.
fn list_backups(dir: &Path, name_tag: &str) -> io::Result<Vec<PathBuf>> {
    let mut all = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name().into_string().unwrap_or_default();
        let is = |rest: &str| rest.starts_with(name_tag) && rest.ends_with(EXTENSION);
        if name
            .split_at_checked(15)
            .is_some_and(|(time, rest)| time.bytes().all(|b| b.is_ascii_digit()) && is(rest))
        {
            all.push(dir.join(name));
        }
    }
    // Sort by the last event, which ends the name, because the log's time may have been set back.
    all.sort_by_key(|path: &PathBuf| last_event(&file_name(path)));
    Ok(all)
}

/// Removes the oldest backups, but never the one just written.
fn prune_backups(dir: &Path, name_tag: &str, retain: usize, newest: &Path) -> io::Result<()> {
    let all = list_backups(dir, name_tag)?;
    let old = all.iter().take(all.len().saturating_sub(retain)).filter(|path| *path != newest);
    old.map(std::fs::remove_file).try_for_each(|removed| match removed {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        Ok(()) | Err(_) => Ok(()),
    })
}
