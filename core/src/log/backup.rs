//! The log's backup format. It holds every entry verbatim, so that a member can be restored from it
//! and a reader can check the Merkle root against a signed note. If history has been pruned, the
//! backup starts with a snapshot of the state at that point.
//!
//! ```text
//! header {epoch, to, note, base?} ─► state … ─► entry │ members │ entry … each with the root of all before it ─► end {entries, events}
//! ```
//! File: `CVLANBAK` │ u8 format │ records ([`super::records`]).
//!
//! An *increment* has the same format, but starts at a later entry. It is verified against the tree of the files before it.

use super::entry::{EntryError, entry_decode};
use super::export::{check_majority, origin};
use super::merkle::{CompactRange, Hash};
use super::note::{Note, TreeHead, Verifier};
use crate::id::{Epoch, Seq};
use bytes::Bytes;
use cvlan_proto::v1::backup_record::Kind;
use cvlan_proto::v1::{
    BackupBase, BackupEnd, BackupEntry, BackupHeader, BackupRecord, BackupState,
};

/// The first bytes of a backup.
pub const MAGIC: &[u8; 8] = b"CVLANBAK";

/// File format version, the byte after [`MAGIC`].
pub const FORMAT: u8 = 1;

pub fn record(kind: Kind) -> BackupRecord {
    BackupRecord { kind: Some(kind) }
}

/// A verification error in a backup, with its position.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("record {record}, after event {after}: {what}")]
pub struct BackupFault {
    /// Number of the record, from 1.
    pub record: u64,
    /// The last valid event.
    pub after: Seq,
    pub what: String,
    /// True if a newer version wrote the file and this version cannot read the rest.
    pub is_newer: bool,
}

/// Summary of a verified backup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupReport {
    pub header: BackupHeader,
    /// The epoch of its log.
    pub epoch: Epoch,
    /// The first event: 1, or the one after the base snapshot.
    pub from: Seq,
    pub entries: u64,
    /// The last event.
    pub events: u64,
    /// Merkle root of the events.
    pub root: Hash,
    /// The tree that an increment continues.
    pub tree: CompactRange,
    /// The known voters that signed the root; `None` if no keys were given.
    pub signers: Option<Vec<String>>,
}

/// The data from which a member is restored.
#[derive(Clone, Debug, PartialEq)]
pub enum Part {
    /// The next chunk of the base snapshot.
    State(Bytes),
    /// A log entry.
    Entry(BackupEntry),
}

/// Verifies a backup, record by record.
#[derive(Default)]
pub struct Checker {
    voter_keys: Vec<Verifier>,
    header: Option<BackupHeader>,
    tree: CompactRange,
    /// Remaining bytes of the base snapshot.
    state: u64,
    records: u64,
    entries: u64,
    ended: bool,
    /// Remaining events at the start of an increment that earlier files already have.
    overlap: u64,
}

impl Checker {
    /// Takes the voters' keys. If there are none, signatures are not verified.
    pub fn new(voter_keys: Vec<Verifier>) -> Self {
        Self { voter_keys, ..Self::default() }
    }

    /// Verifies an increment that starts at event `from`, and skips the events that `tree` already has.
    pub fn continuing(tree: CompactRange, from: u64) -> Self {
        let overlap = (tree.size() + 1).saturating_sub(from);
        Self { tree, overlap, ..Self::default() }
    }

    /// Returns the number of events processed, and the total.
    pub fn progress(&self) -> (u64, u64) {
        (self.tree.size(), self.header.as_ref().map_or(0, |header| header.to_seq))
    }

    pub fn entries(&self) -> u64 {
        self.entries
    }

    /// Merkle root of the events so far.
    pub fn root(&self) -> Hash {
        self.tree.root()
    }

    pub fn header(&self) -> Option<&BackupHeader> {
        self.header.as_ref()
    }

    /// Returns true once the base snapshot, if any, is complete and entries can follow.
    pub fn has_state(&self) -> bool {
        self.header.is_some() && self.state == 0
    }

    /// Builds an error at the current position.
    pub fn fault(&self, what: impl Into<String>) -> BackupFault {
        let (record, after) = (self.records, Seq(self.tree.size()));
        BackupFault { record, after, what: what.into(), is_newer: false }
    }

    /// Builds an error for data written by a newer version.
    pub fn unknown(&self, what: impl Into<String>) -> BackupFault {
        BackupFault { is_newer: true, ..self.fault(what) }
    }

    /// Verifies the next record.
    pub fn record(&mut self, record: BackupRecord) -> Result<Option<Part>, BackupFault> {
        self.records += 1;
        if self.ended {
            return Err(self.fault("unexpected data after the end record"));
        }
        match (record.kind, &self.header) {
            (Some(Kind::Header(header)), None) => {
                let last = u64::MAX >> 1;
                if header.epoch.parse::<Epoch>().is_err() || !(1..=last).contains(&header.to_seq) {
                    return Err(self.fault("the header is invalid"));
                }
                let earlier = self.tree.size();
                if earlier > 0 && (header.base.is_some() || header.to_seq <= earlier) {
                    return Err(self.fault("the file does not continue the files before it"));
                }
                if let Some(base) = &header.base {
                    self.tree = base_tree(base)
                        .filter(|tree| tree.size() <= header.to_seq)
                        .ok_or_else(|| {
                            self.fault("the header's description of the base snapshot is invalid")
                        })?;
                    self.state = base.packed_length;
                }
                self.header = Some(header);
                Ok(None)
            }
            (Some(Kind::Header(_)), Some(_)) => Err(self.fault("duplicate header")),
            (None, _) => Err(self.unknown("this version does not support the record's kind")),
            (Some(_), None) => Err(self.fault("the backup does not start with a header")),
            (Some(Kind::State(BackupState { piece: chunk })), Some(_)) => {
                let more = chunk.len() as u64;
                if more == 0 || more > self.state {
                    return Err(
                        self.fault("the backup is damaged: its snapshot does not match its header")
                    );
                }
                self.state -= more;
                Ok(Some(Part::State(chunk)))
            }
            (Some(_), Some(_)) if self.state > 0 => {
                Err(self.fault("the base snapshot is incomplete"))
            }
            (Some(Kind::Entry(entry)), Some(_)) if self.overlap > 0 => {
                self.skip(&entry).map(|()| None)
            }
            (Some(Kind::Entry(entry)), Some(header)) => {
                let to = header.to_seq;
                self.entry(entry, to).map(|entry| Some(Part::Entry(entry)))
            }
            (Some(Kind::End(end)), Some(header)) => {
                let (events, entries) = (self.tree.size(), self.entries);
                if events != header.to_seq || (end.events, end.entries) != (events, entries) {
                    let (expected, announced) = (header.to_seq, (end.events, end.entries));
                    return Err(self.fault(format!(
                        "expected {expected} events; the end record declares {announced:?} events \
                         and entries, but the file has {events} and {entries}"
                    )));
                }
                self.ended = true;
                Ok(None)
            }
        }
    }

    fn skip(&mut self, given: &BackupEntry) -> Result<(), BackupFault> {
        if given.members.is_none() {
            let entry =
                entry_decode(&given.frame).map_err(|error| self.fault(error.to_string()))?;
            self.overlap = self.overlap.saturating_sub(entry.events.len() as u64);
            self.entries += 1;
        }
        Ok(())
    }

    fn entry(&mut self, given: BackupEntry, to: u64) -> Result<BackupEntry, BackupFault> {
        match (&given.members, given.frame.is_empty()) {
            (Some(_), true) => return Ok(given),
            (Some(_), false) => return Err(self.fault("an entry contains both events and members")),
            (None, _) => {}
        }
        let entry = entry_decode(&given.frame).map_err(|error| match error {
            EntryError::Format(_) => self.unknown(error.to_string()),
            _ => self.fault(error.to_string()),
        })?;
        let expected_seq = self.tree.size() + 1;
        if entry.first_seq != expected_seq {
            return Err(
                self.fault(format!("found event {}, expected {expected_seq}", entry.first_seq))
            );
        }
        if entry.prev_root != self.tree.root() {
            return Err(
                self.fault("the entry continues a different history: an earlier event was altered")
            );
        }
        if entry.events.is_empty() || entry.events.len() as u64 > to + 1 - expected_seq {
            return Err(self.fault(format!(
                "the backup is damaged: an entry of {} events is empty or runs past the last \
                 event, {to}",
                entry.events.len()
            )));
        }
        entry.events.iter().for_each(|event| self.tree.push(event));
        self.entries += 1;
        Ok(given)
    }

    /// Completes verification after the last record.
    pub fn finish(self) -> Result<BackupReport, BackupFault> {
        let Some(header) = self.header.clone().filter(|_| self.ended) else {
            return Err(self.fault("the file is truncated: the end record is missing"));
        };
        let epoch: Epoch = header.epoch.parse().map_err(|_| self.fault("the header is invalid"))?;
        let note = Note::parse(header.note.as_bytes())
            .map_err(|e| self.fault(format!("invalid signed note: {e}")))?;
        let head = TreeHead::parse(note.text())
            .map_err(|e| self.fault(format!("invalid signed note: {e}")))?;
        let root = self.tree.root();
        if head != (TreeHead { origin: origin(epoch), size: header.to_seq, root }) {
            return Err(self.fault(
                "the backup is damaged or was altered: the hash of its events does not match the \
                 signed root hash",
            ));
        }
        let signers = match self.voter_keys.as_slice() {
            [] => None,
            voter_keys => Some(check_majority(&note, voter_keys).map_err(|what| self.fault(what))?),
        };
        let (entries, events) = (self.entries, self.tree.size());
        let from = Seq(header.base.as_ref().map_or(0, |base| base.seq) + 1);
        Ok(BackupReport { header, epoch, from, entries, events, root, tree: self.tree, signers })
    }
}

/// The Merkle tree of the events that precede the backup's first event.
pub fn base_tree(base: &BackupBase) -> Option<CompactRange> {
    let roots = base
        .roots
        .iter()
        .map(|root| root.as_ref().try_into().ok())
        .collect::<Option<Vec<Hash>>>()?;
    let is_valid = base.seq > 0 && base.packed_length > 0 && base.digest.len() == size_of::<Hash>();
    CompactRange::new(base.seq, roots).filter(|_| is_valid)
}

/// Builds the end record.
pub fn end(entries: u64, events: u64) -> BackupRecord {
    record(Kind::End(BackupEnd { entries, events }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::entry::EntryWriter;
    use crate::log::export::signer;
    use crate::log::records::{Splitter, write_record};
    use cvlan_proto::v1::{BackupMembers, BackupVoters};
    use ed25519_dalek::SigningKey;

    const EPOCH: Epoch = Epoch([3; 16]);

    fn backup(sizes: &[u64]) -> (Vec<BackupRecord>, Vec<Bytes>) {
        let (mut tree, mut records, mut frames) = (CompactRange::default(), Vec::new(), Vec::new());
        for size in sizes {
            let first = tree.size() + 1;
            let mut entry = EntryWriter::new(EPOCH, Seq(first), tree.root(), *size as usize, 0);
            for n in 0..*size {
                let event =
                    entry.push(|out| out.extend_from_slice(&(first + n).to_le_bytes())).to_vec();
                tree.push(&event);
            }
            let (frame, _) = entry.finish();
            let members = BackupMembers {
                voters: vec![BackupVoters { ids: vec![1] }],
                ..BackupMembers::default()
            };
            if first == 2 {
                let members = Some(members);
                records
                    .push(record(Kind::Entry(BackupEntry { members, ..BackupEntry::default() })));
            }
            records.push(record(Kind::Entry(BackupEntry { frame: frame.clone(), members: None })));
            frames.push(frame);
        }
        let mut note = Note::new(
            TreeHead { origin: origin(EPOCH), size: tree.size(), root: tree.root() }.text(),
        );
        note.sign(&signer(EPOCH, 1), &SigningKey::from_bytes(&[1; 32]));
        let header = BackupHeader {
            epoch: EPOCH.to_string(),
            to_seq: tree.size(),
            note: note.to_string(),
            member_id: 1,
            ..BackupHeader::default()
        };
        records.insert(0, record(Kind::Header(header)));
        records.push(end(sizes.len() as u64, tree.size()));
        (records, frames)
    }

    fn check(records: &[BackupRecord]) -> Result<(BackupReport, Vec<Bytes>), BackupFault> {
        let key = SigningKey::from_bytes(&[1; 32]).verifying_key();
        let mut checker =
            Checker::new(vec![Verifier::new(&signer(EPOCH, 1), key.as_bytes()).unwrap()]);
        let mut frames = Vec::new();
        for record in records {
            if let Some(Part::Entry(entry)) = checker.record(record.clone())? {
                frames.extend(Some(entry.frame).filter(|frame| !frame.is_empty()));
            }
        }
        Ok((checker.finish()?, frames))
    }

    #[test]
    fn backup_round_trips() {
        let (records, frames) = backup(&[1, 5, 300, 2]);
        let mut bytes = [MAGIC.as_slice(), &[FORMAT]].concat();
        records.iter().for_each(|record| write_record(record, &mut bytes));
        let (mut splitter, mut read) = (Splitter::new(MAGIC, FORMAT), Vec::new());
        splitter.push(&bytes);
        while let Some((record, _)) = splitter.next_record::<BackupRecord>().unwrap() {
            read.push(record);
        }
        assert_eq!(read, records);
        let (report, found) = check(&read).unwrap();
        assert_eq!(
            (report.entries, report.events, report.signers.map(|s| s.len())),
            (4, 308, Some(1))
        );
        assert_eq!(found, frames);
    }

    /// Existing files must stay readable forever, so any change here needs a new format version.
    #[test]
    fn golden_bytes() {
        let mut bytes = [MAGIC.as_slice(), &[FORMAT]].concat();
        backup(&[1, 5, 300, 2]).0.iter().for_each(|record| write_record(record, &mut bytes));
        assert_eq!(
            hex::encode(crate::log::leaf_hash(&bytes)),
            "0c5636c98e2f960fd6442c71920363fe44533d45e2c55b3eba55144631f723e4"
        );
    }

    /// The same backup, with its first entries replaced by a 700-byte snapshot.
    fn backup_with_base(sizes: &[u64], pruned: usize) -> Vec<BackupRecord> {
        let (mut records, _) = backup(sizes);
        let is_frame = |record: &BackupRecord| matches!(&record.kind, Some(Kind::Entry(e)) if e.members.is_none());
        let mut tree = CompactRange::default();
        for _ in 0..pruned {
            let at = records.iter().position(is_frame).unwrap();
            let Some(Kind::Entry(entry)) = records.remove(at).kind else { panic!() };
            entry_decode(&entry.frame).unwrap().events.iter().for_each(|event| tree.push(event));
        }
        let base = BackupBase {
            seq: tree.size(),
            roots: tree.roots().iter().map(|root| Bytes::copy_from_slice(root)).collect(),
            digest: vec![5; 32].into(),
            length: 9_000,
            packed_length: 700,
        };
        let Some(Kind::Header(header)) = &mut records[0].kind else { panic!() };
        header.base = Some(base);
        let chunk = |n: usize| record(Kind::State(BackupState { piece: vec![n as u8; n].into() }));
        records.splice(1..1, [chunk(600), chunk(100)]);
        let last = records.len() - 1;
        records[last] = end((sizes.len() - pruned) as u64, sizes.iter().sum());
        records
    }

    #[test]
    fn backup_of_pruned_history_starts_with_a_snapshot() {
        let records = backup_with_base(&[1, 5, 300, 2], 2);
        let (report, frames) = check(&records).unwrap();
        assert_eq!((report.from, report.entries, report.events), (Seq(7), 2, 308));
        assert_eq!(frames.len(), 2);
        // Only the snapshot.
        assert_eq!(check(&backup_with_base(&[1, 5], 2)).unwrap().0.from, Seq(7));
        type Change<'a> = &'a dyn Fn(&mut Vec<BackupRecord>);
        fn base(records: &mut [BackupRecord]) -> &mut BackupBase {
            let Some(Kind::Header(BackupHeader { base: Some(base), .. })) = &mut records[0].kind
            else {
                panic!()
            };
            base
        }
        let cases: &[(&str, Change)] = &[
            ("snapshot is incomplete", &|r| drop(r.remove(2))),
            ("snapshot is incomplete", &|r| drop(r.drain(1..3))),
            ("the backup is damaged: its snapshot does not match its header", &|r| {
                r.insert(3, r[2].clone())
            }),
            ("the backup is damaged: its snapshot does not match its header", &|r| {
                r.insert(1, record(Kind::State(BackupState::default())))
            }),
            ("snapshot is invalid", &|r| base(r).seq = 309),
            ("found event 7, expected 6", &|r| base(r).seq = 5),
            ("snapshot is invalid", &|r| base(r).roots[0] = vec![1; 31].into()),
            ("snapshot is invalid", &|r| base(r).digest = Bytes::new()),
            ("snapshot is invalid", &|r| *base(r) = BackupBase::default()),
            ("continues a different history", &|r| base(r).roots[1] = vec![1; 32].into()),
        ];
        for (what, change) in cases {
            let mut records = records.clone();
            change(&mut records);
            let fault = check(&records).expect_err(what);
            assert!(fault.what.contains(what), "{what}: {fault}");
        }
    }

    #[test]
    fn errors_describe_the_corruption() {
        let (valid_backup, _) = backup(&[1, 5, 3, 2]);
        type Change<'a> = &'a dyn Fn(&mut Vec<BackupRecord>);
        let cases: &[(&str, u64, Change)] = &[
            ("file is truncated", 9, &|r| r.truncate(5)),
            ("found event 7, expected 2", 1, &|r| drop(r.remove(3))),
            ("found event 7, expected 2", 1, &|r| r.swap(3, 4)),
            ("found event 2, expected 7", 6, &|r| r.insert(4, r[3].clone())),
            ("(11, 4) events and entries, but the file has 9 and 3", 9, &|r| drop(r.remove(5))),
            ("after the end record", 11, &|r| r.push(r[0].clone())),
            ("does not start with a header", 0, &|r| drop(r.remove(0))),
            ("duplicate header", 1, &|r| r.insert(2, r[0].clone())),
            ("both events and members", 1, &|r| {
                let Some(Kind::Entry(entry)) = &mut r[3].kind else { panic!() };
                entry.members = Some(BackupMembers::default());
            }),
            ("continues a different history", 9, &|r| {
                // The same number of events, so the following sequence numbers still match.
                let Some(Kind::Entry(old)) = &r[4].kind else { panic!() };
                let old = entry_decode(&old.frame).unwrap();
                let mut entry =
                    EntryWriter::new(EPOCH, Seq(7), old.prev_root.try_into().unwrap(), 3, 0);
                (0..3).for_each(|_| drop(entry.push(|out| out.push(7)).to_vec()));
                r[4] = record(Kind::Entry(BackupEntry { frame: entry.finish().0, members: None }));
            }),
            ("does not match the signed root", 11, &|r| {
                let Some(Kind::Header(header)) = &mut r[0].kind else { panic!() };
                header.epoch = Epoch([9; 16]).to_string();
            }),
            ("checksum does not match", 1, &|r| {
                let Some(Kind::Entry(entry)) = &mut r[3].kind else { panic!() };
                let mut bytes = entry.frame.to_vec();
                bytes[60] ^= 1;
                entry.frame = bytes.into();
            }),
        ];
        for (what, after, change) in cases {
            let mut records = valid_backup.clone();
            change(&mut records);
            let fault = check(&records).expect_err(what);
            assert!(fault.what.contains(what) && fault.after == Seq(*after), "{what}: {fault}");
        }
        assert!(check(&valid_backup).is_ok());
    }
}
