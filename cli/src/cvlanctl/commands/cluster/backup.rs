//! `cvlanctl cluster backup`: downloads the log to a file, verifies it in transit, and resumes an
//! interrupted download.

use crate::Global;
use crate::api::client::{self, Client};
use crate::api::path::Query;
use crate::commands::log::file::{
    newer_version_error, progress_bar, read_keys as keys, unknown_keys,
};
use crate::failure::Failure;
use crate::file::{check_target, io};
use crate::output::print::{Format, document, print_details, print_message};
use clap::Args;
use cvlan_core::id::Seq;
pub use cvlan_core::log::backup::MAGIC;
use cvlan_core::log::backup::{BackupFault, BackupReport, Checker, FORMAT, end};
use cvlan_core::log::note::Verifier;
use cvlan_core::log::records::{Splitter, write_record};
use cvlan_operations::{BackupGet, ClusterGet, LogProofGet};
use cvlan_proto::v1::BackupRecord;
use cvlan_proto::v1::backup_record::Kind;
use serde_json::json;
use std::fs::{File, OpenOptions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Size of one file read, in bytes.
const READ_CHUNK_SIZE: usize = 1 << 20;

/// An older partial file is discarded instead of resumed, because a backup must reflect the current
/// state.
const PART_AGE_MAX: Duration = Duration::from_secs(3600);

/// `cvlanctl cluster backup`
#[derive(Args)]
#[command(after_help = "\
The file holds every event, or a snapshot and all retained events after it. It contains no keys: \
also keep a copy of a voter's keys/ in a safe place. It contains no flow logs and no login records either.
  cvlanctl cluster backup --to cvlan.cvbackup
  cvlan-api restore --from cvlan.cvbackup --keys safe/keys --data-dir DIR
The backup is written to FILE.part first. If that file exists and belongs to this log, the same \
command resumes it.")]
pub struct Backup {
    /// File to write the backup to
    #[arg(long, value_name = "FILE")]
    to: PathBuf,
    /// File with the voters' public keys, from `cvlanctl log keys -o name`. The backup must be signed by a majority
    /// of them
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,
    /// Start over if FILE.part, an interrupted download, does not match this cluster's log
    #[arg(long)]
    force: bool,
}

impl Backup {
    pub async fn run(self, client: &mut Client, global: &Global) -> Result<(), Failure> {
        check_target(&self.to)?;
        if self.to == Path::new("-") {
            return Err(Failure::usage(
                "a backup must be written to a file so that it can be resumed; specify a file \
                 name instead of -",
            ));
        }
        let verifiers = keys(self.keys.as_deref())?;
        let part_path = self.to.with_added_extension("part");
        // The backup contains password hashes.
        let open = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(&part_path);
        let mut file = open.map_err(io(&part_path))?;
        file.try_lock().map_err(|e| io(&part_path)(e.into()))?;
        let mut checker = Checker::new(verifiers.clone());
        let mut valid_len = scan_partial_file(&mut file, &mut checker).map_err(io(&part_path))?;
        if let Some(why) = mismatch_reason(client, &mut file, &checker).await? {
            let message = format!("{} {why}", part_path.display());
            if !self.force {
                return Err(Failure::new("backup_other", format!("{message}; cannot resume it")).hint(
                    "move it elsewhere to keep it, as it may be the only remaining copy; --force \
                     discards it and starts over",
                ));
            }
            print_message(&format!("{message}; starting over"));
            valid_len = 0;
        }
        let age = file
            .metadata()
            .and_then(|m| m.modified())
            .map_err(io(&part_path))?
            .elapsed()
            .unwrap_or_default();
        if age > PART_AGE_MAX {
            print_message(&format!("{} is too old to resume; starting over", part_path.display()));
            valid_len = 0;
        }
        // Resume only if the initial snapshot is complete; otherwise there is little to save.
        if valid_len > 0 && checker.has_state() {
            let (done, total) = checker.progress();
            print_message(&format!(
                "resuming {}: {done} of {total} events already downloaded",
                part_path.display()
            ));
        } else {
            (checker, valid_len) = (Checker::new(verifiers.clone()), 0);
        }
        file.set_len(valid_len)
            .and_then(|()| file.seek(SeekFrom::End(0)))
            .map_err(io(&part_path))?;
        let (done, total) = checker.progress();
        if done < total || total == 0 {
            match fetch(client, &mut checker, &mut file, &part_path).await {
                // The next events are no longer retained, at least by the responding member.
                Err(f) if f.code == "history_gone" && done > 0 => {
                    print_message(&format!(
                        "cannot resume {} ({}); starting over",
                        part_path.display(),
                        f.detail
                    ));
                    checker = Checker::new(verifiers);
                    file.set_len(0)
                        .and_then(|()| file.seek(SeekFrom::Start(0)))
                        .map_err(io(&part_path))?;
                    fetch(client, &mut checker, &mut file, &part_path).await?;
                }
                fetched => fetched?,
            }
        }
        let mut last = Vec::new();
        let record = end(checker.entries(), checker.progress().0);
        write_record(&record, &mut last);
        checker.record(record).map_err(fault)?;
        let report = checker.finish().map_err(fault)?;
        file.write_all(&last).and_then(|()| file.sync_all()).map_err(io(&part_path))?;
        std::fs::rename(&part_path, &self.to).map_err(io(&self.to))?;
        let dir =
            self.to.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(io(dir))?;
        print(global, &report)
    }
}

/// Returns the reason if the partial file is not a prefix of a backup of this log. It may be the
/// only remaining copy of another log.
async fn mismatch_reason(
    client: &mut Client,
    file: &mut File,
    checker: &Checker,
) -> Result<Option<String>, Failure> {
    let Some(header) = checker.header() else {
        let begin = [MAGIC.as_slice(), &[FORMAT]].concat();
        let mut found = Vec::new();
        file.seek(SeekFrom::Start(0))?;
        file.take(begin.len() as u64).read_to_end(&mut found)?;
        return Ok((!begin.starts_with(&found)).then(|| "is not a backup".to_owned()));
    };
    let epoch = client.fetch(ClusterGet).await?.message.epoch;
    if header.epoch != epoch {
        return Ok(Some(format!(
            "is from epoch {}, but the cluster is in epoch {epoch}",
            header.epoch
        )));
    }
    let (done, to) = (checker.progress().0, header.to_seq);
    let beyond = |to| {
        Ok(Some(format!(
            "contains event {to}, which the cluster has not reached, so it belongs to a \
             different history"
        )))
    };
    // Only the roots are compared here. The signatures are checked with the note at the file's end.
    for (size, root) in
        [(done, Some(checker.root())), (to, None)].into_iter().filter(|(size, _)| *size > 0)
    {
        let proof = match client.fetch(LogProofGet.query("size", &*size.to_string())).await {
            Err(f) if f.code == "seq_beyond" => return beyond(size),
            proof => proof?,
        };
        if root.is_some_and(|root| proof.root != hex::encode(root)) {
            return Ok(Some(format!(
                "begins with {size} events that differ from the cluster's history"
            )));
        }
    }
    Ok(None)
}

/// Fetches the rest of the backup, except its last record. The caller writes that, because only it
/// has counted what an earlier run fetched.
async fn fetch(
    client: &mut Client,
    checker: &mut Checker,
    file: &mut File,
    part_path: &Path,
) -> Result<(), Failure> {
    let resume_from = checker.header().map(|header| (header.epoch.clone(), header.to_seq));
    if resume_from.is_none() {
        file.write_all(&[MAGIC.as_slice(), &[FORMAT]].concat()).map_err(io(part_path))?;
    }
    let to = resume_from.as_ref().map(|(_, to)| to.to_string());
    let from = to.is_some().then(|| (checker.progress().0 + 1).to_string());
    let backup = BackupGet.query("from", from.as_deref()).query("to", to.as_deref());
    let (mut records, bar, mut ended) = (Splitter::new(MAGIC, FORMAT), progress_bar(), false);
    let mut stream = client.stream(backup, "*/*").await?;
    if stream.headers().contains_key("cvlan-no-majority") {
        print_message(
            "cvlanctl: too few voters were reachable to sign the backup, so it cannot be \
             verified with their keys; back up again later",
        );
    }
    let interrupted = |why: &str| {
        Failure::new("unreachable", format!("the backup was interrupted: {why}")).hint(
            "run the same command to resume; if you have lost access, that command reports why",
        )
    };
    while let Some(chunk) =
        client::next_chunk(&mut stream).await.map_err(|why| interrupted(&why))?
    {
        records.push(chunk.as_ref());
        while let Some((record, bytes)) = records
            .next_record::<BackupRecord>()
            .map_err(|what| fault(decode_fault(&records, checker, what)))?
        {
            match (&record.kind, &resume_from) {
                (Some(Kind::Header(header)), Some((epoch, to))) => {
                    if (&header.epoch, &header.to_seq) != (epoch, to) {
                        return Err(Failure::new(
                            "epoch_other",
                            "cannot resume the backup, because the cluster has started a new epoch; \
                             back up to another file",
                        ));
                    }
                }
                (Some(Kind::End(_)), _) => ended = true,
                (Some(Kind::Header(_) | Kind::State(_) | Kind::Entry(_)) | None, _) => {
                    checker.record(record).map_err(fault)?;
                    file.write_all(&bytes).map_err(io(part_path))?;
                }
            }
        }
        let (done, total) = checker.progress();
        bar.set_length(total);
        bar.set_position(done);
    }
    bar.finish_and_clear();
    if ended { Ok(()) } else { Err(interrupted("the controller closed the stream")) }
}

fn fault(fault: BackupFault) -> Failure {
    if fault.is_newer {
        return newer_version_error(fault);
    }
    Failure::new("backup_invalid", fault.to_string()).hint("remove the partial file and start over")
}

/// Returns the error for a record that cannot be decoded.
fn decode_fault(records: &Splitter, checker: &Checker, what: String) -> BackupFault {
    if records.is_newer() { checker.unknown(what) } else { checker.fault(what) }
}

/// Reads the partial file up to its last complete, valid record. Returns that length in bytes.
fn scan_partial_file(file: &mut File, checker: &mut Checker) -> std::io::Result<u64> {
    let (mut records, mut chunk, mut valid_len) =
        (Splitter::new(MAGIC, FORMAT), vec![0; READ_CHUNK_SIZE], 0);
    loop {
        let length = file.read(&mut chunk)?;
        if length == 0 {
            return Ok(valid_len);
        }
        records.push(chunk.get(..length).unwrap_or_default());
        loop {
            let (record, bytes) = match records.next_record::<BackupRecord>() {
                Ok(Some(found)) => found,
                Ok(None) => break,
                Err(_) => return Ok(valid_len),
            };
            // The end record is always rewritten.
            if matches!(record.kind, Some(Kind::End(_))) || checker.record(record).is_err() {
                return Ok(valid_len);
            }
            let begin = if valid_len == 0 { MAGIC.len() as u64 + 1 } else { 0 };
            valid_len += begin + bytes.len() as u64;
        }
    }
}

/// Verifies a backup file and prints a summary.
pub fn verify(
    global: &Global,
    (path, file): (&Path, &mut impl Read),
    verifiers: Vec<Verifier>,
) -> Result<(), Failure> {
    let to_failure = |fault: BackupFault| {
        if fault.is_newer {
            return newer_version_error(format!("{}: {fault}", path.display()));
        }
        Failure::new("backup_invalid", format!("{}: {fault}", path.display()))
            .hint("take a new backup, and check who had access to this one")
    };
    let (mut records, mut checker) = (Splitter::new(MAGIC, FORMAT), Checker::new(verifiers));
    let (mut chunk, bar) = (vec![0; READ_CHUNK_SIZE], progress_bar());
    loop {
        let length = file.read(&mut chunk).map_err(io(path))?;
        let Some(chunk) = chunk.get(..length).filter(|chunk| !chunk.is_empty()) else { break };
        records.push(chunk);
        while let Some((record, _)) = records
            .next_record::<BackupRecord>()
            .map_err(|what| to_failure(decode_fault(&records, &checker, what)))?
        {
            checker.record(record).map_err(to_failure)?;
        }
        let (done, total) = checker.progress();
        bar.set_length(total);
        bar.set_position(done);
    }
    bar.finish_and_clear();
    if !records.is_empty() {
        return Err(to_failure(checker.fault("the file is truncated in the middle of a record")));
    }
    print(global, &checker.finish().map_err(to_failure)?)
}

fn print(global: &Global, report: &BackupReport) -> Result<(), Failure> {
    if matches!(global.output, Format::Json | Format::Yaml) {
        let report = json!({
            "epoch": report.epoch.to_string(),
            "fromSeq": report.from.to_string(),
            "events": report.events.to_string(),
            "entries": report.entries.to_string(),
            "root": hex::encode(report.root),
            "signers": report.signers,
            "memberId": report.header.member_id.to_string(),
            "timeMs": report.header.time_ms.to_string(),
        });
        return document(global.output, &report);
    }
    print_details(&[
        ("result", "ok: all events match the root hash".to_owned()),
        ("log", format!("{}.{}", report.epoch, report.events)),
        ("history", history(report)),
        ("entries", report.entries.to_string()),
        ("root", hex::encode(report.root)),
        ("signed by", report.signers.as_ref().map_or_else(unknown_keys, |names| names.join(", "))),
        ("keys", "not included: keep a copy of a voter's keys/ in a safe place".to_owned()),
        ("flows", "not included: a restore loses flow logs and login records".to_owned()),
    ])
}

/// Describes the range of events in the backup.
fn history(report: &BackupReport) -> String {
    match report.from {
        Seq(1) => "complete: from the first event".to_owned(),
        from => format!(
            "from event {from}, on top of a snapshot at event {}; the member that sent it cannot \
             replay older events",
            from.0 - 1
        ),
    }
}
