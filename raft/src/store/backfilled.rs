//! Stores backfilled history: chunks from other members that precede the local log. They are
//! verified before they get here.
//!
//! ```text
//! past/ 0…0.seg │ 0…700.seg │ 0…1500.seg │ log/: base, …          a file is named after its first entry's index
//! ```
//! A file has the format of a segment, numbered by its first index. It is written atomically: to a
//! temporary file that is synced and renamed. The files are contiguous up to the log's oldest
//! entry. A file that leaves a gap or is unreadable is ignored with everything older, and fetched
//! again. Each backfilled file and each segment keeps one file descriptor open.

use crate::disk::{File, Files};
use crate::error::OpenError;
use crate::store::catalog::Segment;
use crate::store::codec::{self, Record};
use crate::store::segment::{
    BlockBuf, Cursor, Header, SEGMENT_HEADER, Step, parse_segment_header, segment_header,
};
use crate::store::state::{Probe, WalSetup, WalState};
use crate::store::wal::Wal;
use crate::sync::lock;
use crate::types::{Entry, Frame};
use openraft::EntryPayload;
use std::io;
use std::sync::Arc;

const BACKFILL_DIR: &str = "past";
/// Target size of a block. The index has a point for each block.
const BLOCK_BYTES: u64 = 64 << 10;
const CHUNK_BYTES: usize = 1 << 20;

/// Name of the file whose first entry has this index.
pub(crate) fn backfill_file_name(first: u64) -> String {
    format!("{BACKFILL_DIR}/{first:020}.seg")
}

/// Opens the backfilled files that the log continues.
pub(crate) fn open(
    files: &dyn Files,
    setup: &WalSetup,
    state: &mut WalState,
) -> Result<(), OpenError> {
    let names = files.list(BACKFILL_DIR).map_err(OpenError::io("reading past/"))?;
    let mut firsts: Vec<u64> =
        names.iter().filter_map(|name| name.strip_suffix(".seg")?.parse().ok()).collect();
    firsts.sort_unstable();
    let base = state.base();
    let mut expected_index = base;
    for first in firsts.into_iter().rev().filter(|first| *first < base) {
        let name = backfill_file_name(first);
        match files.open(&name).and_then(|file| scan(file, first, &setup.probe)) {
            Ok((segment, end)) if end == expected_index => {
                state.backfilled.insert(first, segment);
                expected_index = first;
            }
            // Stale: a later snapshot has replaced the entries that followed it.
            Ok(_) if setup.member.is_some() => files.remove(&name).map_err(OpenError::io(name))?,
            Ok(_) => {}
            // An offline check reports it; a member fetches the file again.
            Err(error) if setup.member.is_none() => {
                return Err(OpenError::Damaged { record: name, detail: error.to_string() });
            }
            Err(error) => {
                tracing::error!(
                    file = name,
                    %error,
                    "history before entry {expected_index} is incomplete, because a log file is \
                     unreadable; this controller fetches it again if another cluster member has \
                     it"
                );
                break;
            }
        }
    }
    Ok(())
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

/// Scans a file. Also returns the index after its last entry.
fn scan(file: Arc<dyn File>, first: u64, probe: &Probe) -> io::Result<(Segment, u64)> {
    let len = file.len()?;
    let mut header = [0; SEGMENT_HEADER as usize];
    file.read_at(0, &mut header)?;
    if !matches!(parse_segment_header(&header, first), Header::Good { .. }) {
        return Err(invalid("invalid segment header"));
    }
    let mut segment = Segment::new(file.clone(), len, SEGMENT_HEADER);
    let mut expected_index = first;
    let mut cursor = Cursor::new(&*file, first, SEGMENT_HEADER, len, CHUNK_BYTES);
    loop {
        let block = match cursor.step()? {
            Step::Block(block) => block,
            Step::End if cursor.at == len && expected_index > first => break,
            Step::End => return Err(invalid("the file is truncated")),
            Step::Bad(fault) => {
                return Err(invalid(format!("at byte {}: {}", fault.at, fault.detail)));
            }
        };
        let (at, first_index, mut frame) = (block.at, expected_index, None);
        for (_, bytes) in block.records {
            let (record, rest) =
                codec::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
            match record {
                Record::Entry(id, body) if id.index == expected_index => {
                    let entry =
                        codec::entry(id, body, rest).map_err(|error| invalid(error.to_string()))?;
                    frame = frame.or(first_frame(&entry));
                }
                _ => {
                    return Err(invalid(format!(
                        "entry {expected_index} is missing or out of order"
                    )));
                }
            }
            expected_index += 1;
        }
        segment.end = cursor.at;
        segment.add_index_point(first_index, || frame.and_then(|frame| probe(&frame)), at);
    }
    Ok((segment, expected_index))
}

fn first_frame(entry: &Entry) -> Option<Frame> {
    match &entry.payload {
        EntryPayload::Normal(frame) => Some(frame.clone()),
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    }
}

impl Wal {
    /// Durably prepends entries that directly precede the oldest one. Returns false if they no
    /// longer do, because a snapshot has replaced their successors. Runs on the disk's lane.
    pub(crate) fn prepend(&self, files: &dyn Files, entries: &[Entry]) -> io::Result<bool> {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return Ok(false) };
        let (first, end) = (first.log_id.index, last.log_id.index + 1);
        let is_adjacent = |state: &WalState| state.oldest() == end;
        let existing: Vec<u64> = {
            let state = lock(&self.state);
            if !is_adjacent(&state) {
                return Ok(false);
            }
            state.backfilled.keys().copied().collect()
        };
        files.create_dir(BACKFILL_DIR)?;
        // Files that an earlier backfill left behind. After a corrupt file this also removes older,
        // good files, before it is known that another member still has them.
        for name in files.list(BACKFILL_DIR)? {
            let first_index = name.strip_suffix(".seg").and_then(|first| first.parse().ok());
            if first_index.is_none_or(|first: u64| !existing.contains(&first)) {
                files.remove(&format!("{BACKFILL_DIR}/{name}"))?;
            }
        }
        let temp_name = format!("{BACKFILL_DIR}/new.tmp");
        let written = || {
            let file = self.write_backfill_file(files, &temp_name, first, entries)?;
            files.rename(&temp_name, &backfill_file_name(first))?;
            files.sync_dir(BACKFILL_DIR)?;
            scan(file, first, self.probe())
        };
        let (segment, _) = match written() {
            Ok(written) => written,
            Err(error) => {
                let _ = files.remove(&temp_name);
                return Err(error);
            }
        };
        let mut state = lock(&self.state);
        let is_adjacent = is_adjacent(&state);
        if is_adjacent {
            state.backfilled.insert(first, segment);
        }
        Ok(is_adjacent)
    }

    fn write_backfill_file(
        &self,
        files: &dyn Files,
        name: &str,
        first: u64,
        entries: &[Entry],
    ) -> io::Result<Arc<dyn File>> {
        let mut bytes = segment_header(first, self.member()).to_vec();
        let (mut block, mut number) = (BlockBuf::default(), 0);
        for (nth, entry) in entries.iter().enumerate() {
            block.push(|out| codec::encode_entry(entry, out));
            if block.len() >= BLOCK_BYTES || nth + 1 == entries.len() {
                number += 1;
                bytes.extend_from_slice(block.seal(first, number));
                block.clear();
            }
        }
        let file = files.create(name, 0)?;
        // Write in chunks, because the log's own syncs wait behind them in the disk's queue.
        let mut at = 0;
        for chunk in bytes.chunks(CHUNK_BYTES / 2) {
            file.write_at(at, chunk)?;
            file.sync()?;
            at += chunk.len() as u64;
        }
        Ok(file)
    }
}
