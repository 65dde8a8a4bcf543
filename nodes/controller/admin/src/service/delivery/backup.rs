//! Streams the local log as a backup, for a client or for the backup directory.
//!
//! ```text
//!  signed tree head ─► header ─► state, if history begins with one ─► entries, page by page ─► end    (cvlan_core::log::backup)
//! ```

use crate::service::history::proof::seq_out_of_range;
use bytes::Bytes;
use cvlan_core::id::Seq;
use cvlan_core::log::backup::{FORMAT, MAGIC, end, record};
use cvlan_core::log::entry_decode;
use cvlan_core::log::records::write_record;
use cvlan_core::version;
use cvlan_proto::v1::backup_record::Kind;
use cvlan_proto::v1::{
    BackupBase, BackupEntry, BackupHeader, BackupMembers, BackupState, BackupVoters,
};
use cvlan_raft::{BaseSnapshot, HistoryError, HistoryPin, Item, Members};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::App;
use std::sync::Arc;

/// Number of entries per read.
const PAGE: usize = 1024;
/// Maximum number of snapshot bytes per record.
const STATE_CHUNK_SIZE: usize = 256 << 10;

/// Streams log entries as backup records.
pub struct Backup {
    app: Arc<App>,
    /// The header, which is sent first.
    header: Option<BackupHeader>,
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
            bundles: Vec::new(),
        };
        let state = base.map(|base| base.packed).unwrap_or_default();
        Ok(Self { app, header: Some(header), state, next, to, entries: 0, reading, signed: valid })
    }

    /// Names the bundles that belong to these events.
    pub fn with_bundles(self, bundles: Vec<String>) -> Self {
        Self { header: self.header.map(|header| BackupHeader { bundles, ..header }), ..self }
    }

    /// The backup's last event.
    pub fn to(&self) -> u64 {
        self.to
    }

    /// Returns the next chunk, or `None` after the last.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Problem> {
        if let Some(header) = self.header.take() {
            let mut begin = [MAGIC.as_slice(), &[FORMAT]].concat();
            write_record(&record(Kind::Header(header)), &mut begin);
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
