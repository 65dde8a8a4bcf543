//! Reads and verifies backup files entry by entry. Used by the controller that created one and by
//! `cvlan-api restore`.

use cvlan_core::id::Seq;
use cvlan_core::log::backup::{BackupFault, BackupReport, Checker, FORMAT, MAGIC, Part, base_tree};
use cvlan_core::log::note::{Note, TreeHead, Verifier};
use cvlan_core::log::records::Splitter;
use cvlan_proto::v1::backup_record::Kind;
use cvlan_proto::v1::{BackupEntry, BackupHeader, BackupMembers, BackupRecord};
use cvlan_raft::{BaseSnapshot, Members, Restored};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

/// Read buffer size in bytes.
const CHUNK_BYTES: usize = 64 << 10;

/// Converts a backup entry to the input for restoring a log.
pub fn to_restored(BackupEntry { frame, members }: BackupEntry) -> Restored {
    match members {
        None => Restored::Frame(frame),
        Some(BackupMembers { voters, addresses }) => {
            let voters = voters.into_iter().map(|set| set.ids.into_iter().collect()).collect();
            Restored::Members(Members { voters, addresses })
        }
    }
}

/// Why a backup file is unusable.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// An I/O error.
    #[error("{file}: {source}")]
    Io { file: String, source: std::io::Error },
    /// The content is invalid.
    #[error("{file}: {fault}")]
    Fault {
        file: String,
        /// The location and kind of the fault.
        fault: BackupFault,
    },
}

/// Reads a backup file entry by entry.
pub struct Reader {
    path: PathBuf,
    file: File,
    records: Splitter,
    /// Present until the end of the file.
    checker: Option<Checker>,
    /// Present after the end of the file.
    report: Option<BackupReport>,
    /// A part that has been read but not consumed.
    peeked: Option<Part>,
    chunk: Vec<u8>,
}

impl Reader {
    /// Opens a backup. `voter_keys` holds the voters' keys; if it is empty, signatures are not checked.
    pub fn open(path: &Path, voter_keys: Vec<Verifier>) -> Result<Self, BackupError> {
        Self::with_checker(path, Checker::new(voter_keys))
    }

    fn with_checker(path: &Path, checker: Checker) -> Result<Self, BackupError> {
        let file = File::open(path)
            .map_err(|source| BackupError::Io { file: path.display().to_string(), source })?;
        Ok(Self {
            path: path.to_owned(),
            file,
            records: Splitter::new(MAGIC, FORMAT),
            checker: Some(checker),
            report: None,
            peeked: None,
            chunk: vec![0; CHUNK_BYTES],
        })
    }

    /// Returns the snapshot that the backup starts with, if any. Call before the first entry.
    pub fn base(&mut self) -> Result<Option<BaseSnapshot>, BackupError> {
        let mut packed = Vec::new();
        loop {
            match self.part()? {
                Some(Part::State(chunk)) => packed.extend_from_slice(&chunk),
                other => {
                    self.peeked = other;
                    break;
                }
            }
        }
        let report = self.report.as_ref().map(|report| &report.header);
        let header = report.or_else(|| self.checker.as_ref().and_then(Checker::header));
        let header_base = header.and_then(|header| header.base.as_ref());
        Ok(header_base.and_then(|base| {
            let (tree, digest) = (base_tree(base)?, base.digest.as_ref().try_into().ok()?);
            Some(BaseSnapshot {
                seq: Seq(base.seq),
                tree,
                digest,
                length: base.length,
                packed: packed.into(),
            })
        }))
    }

    /// Returns the next entry, or `None` at the end of a valid backup.
    pub fn entry(&mut self) -> Result<Option<BackupEntry>, BackupError> {
        loop {
            match self.part()? {
                Some(Part::Entry(entry)) => return Ok(Some(entry)),
                Some(Part::State(_)) => {}
                None => return Ok(None),
            }
        }
    }

    /// Verifies the rest of the file.
    fn finish(&mut self) -> Result<BackupReport, BackupError> {
        while self.entry()?.is_some() {}
        self.report.take().ok_or_else(|| BackupError::Fault {
            file: self.path.display().to_string(),
            fault: Checker::default().fault("the file was not read to its end"),
        })
    }

    fn part(&mut self) -> Result<Option<Part>, BackupError> {
        if let Some(part) = self.peeked.take() {
            return Ok(Some(part));
        }
        let file = self.path.display().to_string();
        let fault = |fault| BackupError::Fault { file: file.clone(), fault };
        while let Some(checker) = &mut self.checker {
            match self
                .records
                .next_record::<BackupRecord>()
                .map_err(|what| fault(checker.fault(what)))?
            {
                Some((record, _)) => {
                    if let Some(part) = checker.record(record).map_err(fault)? {
                        return Ok(Some(part));
                    }
                }
                None => {
                    let read = self.file.read(&mut self.chunk);
                    let length =
                        read.map_err(|source| BackupError::Io { file: file.clone(), source })?;
                    self.records.push(self.chunk.get(..length).unwrap_or_default());
                    if length == 0 {
                        if !self.records.is_empty() {
                            return Err(fault(
                                checker.fault("the file is truncated in the middle of a record"),
                            ));
                        }
                        self.report =
                            self.checker.take().map(Checker::finish).transpose().map_err(fault)?;
                    }
                }
            }
        }
        Ok(None)
    }
}

/// Reads and verifies a whole backup.
pub fn check(path: &Path, voter_keys: Vec<Verifier>) -> Result<BackupReport, BackupError> {
    Reader::open(path, voter_keys)?.finish()
}

/// Passes each record of a backup or an increment to `visit`, and verifies only their checksums. Returns true if it
/// has reached the end record, and the file ends there.
pub fn skim(path: &Path, mut visit: impl FnMut(Kind) -> ControlFlow<()>) -> io::Result<bool> {
    let mut file = BufReader::new(File::open(path)?);
    let mut records = Splitter::new(MAGIC, FORMAT);
    let mut has_ended = false;
    loop {
        match records.next_record::<BackupRecord>() {
            Err(_) => return Ok(false),
            Ok(Some((record, _))) => {
                has_ended = matches!(record.kind, Some(Kind::End(_)));
                if record.kind.is_some_and(|kind| visit(kind).is_break()) {
                    return Ok(false);
                }
            }
            Ok(None) => {
                let chunk = file.fill_buf()?;
                let length = chunk.len();
                if length == 0 {
                    return Ok(has_ended && records.is_empty());
                }
                records.push(chunk);
                file.consume(length);
            }
        }
    }
}

/// Reads the tree head of a backup or an increment, and its header. It verifies neither.
pub fn read_head(path: &Path) -> io::Result<(TreeHead, BackupHeader)> {
    let mut head = None;
    skim(path, |record| {
        if let Kind::Header(header) = record {
            let note = Note::parse(header.note.as_bytes());
            head = note.and_then(|it| TreeHead::parse(it.text())).ok().zip(Some(header));
        }
        ControlFlow::Break(())
    })?;
    head.ok_or_else(|| io::Error::other(format!("{}: the header is damaged", path.display())))
}

/// A verified full backup, and the verified increments that continue it.
#[derive(Clone)]
pub struct BackupChain {
    full: PathBuf,
    /// Each file with its first event.
    increments: Vec<(PathBuf, u64)>,
    /// Describes the whole chain. Its header is that of the last file.
    pub report: BackupReport,
}

impl BackupChain {
    /// Verifies a full backup. If `voter_keys` is empty, signatures are not checked.
    pub fn open(full: &Path, voter_keys: Vec<Verifier>) -> Result<Self, BackupError> {
        let report = check(full, voter_keys)?;
        Ok(Self { full: full.to_owned(), increments: Vec::new(), report })
    }

    /// Verifies and appends an increment that starts at event `from`. An error leaves the chain unchanged.
    pub fn extend(&mut self, path: &Path, from: u64) -> Result<(), BackupError> {
        let checker = Checker::continuing(self.report.tree.clone(), from);
        let added = Reader::with_checker(path, checker)?.finish()?;
        let entries = self.report.entries + added.entries;
        self.report = BackupReport { from: self.report.from, entries, ..added };
        self.increments.push((path.to_owned(), from));
        Ok(())
    }

    /// Opens the full backup, for its base snapshot and for [`Self::entries`].
    pub fn reader(&self) -> Result<Reader, BackupError> {
        Reader::open(&self.full, Vec::new())
    }

    /// Returns a function that yields the remaining entries of `reader`, and then those of the increments.
    pub fn entries(
        &self,
        mut reader: Reader,
    ) -> impl FnMut() -> Result<Option<BackupEntry>, BackupError> {
        let mut increments = self.increments.iter();
        move || loop {
            if let Some(entry) = reader.entry()? {
                return Ok(Some(entry));
            }
            let Some((path, from)) = increments.next() else { return Ok(None) };
            let checker = Checker::continuing(reader.finish()?.tree, *from);
            reader = Reader::with_checker(path, checker)?;
        }
    }
}
