//! Opens a log directory: verifies every record of every segment, and truncates a torn tail. Any
//! other corruption is an error.

use crate::disk::{File, Files, SLED};
use crate::error::OpenError;
use crate::log_store::LogStore;
use crate::store::catalog::{Marks, Segment, Truncation};
use crate::store::codec::{self, CodecError, RECORD_FORMAT, Record};
use crate::store::preallocate::first_segment;
use crate::store::segment::{
    Block, Cursor, Fault, Header, SEGMENT_FORMAT, SEGMENT_HEADER, Step, content_end, later_block,
    parse_segment_header, segment_name,
};
use crate::store::state::{WalSetup, WalState};
use crate::store::{backfilled, snapshot};
use crate::types::Frame;
use bytes::Bytes;
use openraft::EntryPayload;
use std::io;
use std::sync::Arc;

const READ_CHUNK_BYTES: usize = 1 << 20;

/// Reads the directory, or creates the first segment of an empty one. Scans every segment. An index
/// file beside each sealed segment would save seconds for every 10 GB.
pub(crate) fn open(files: &dyn Files, setup: &WalSetup) -> Result<WalState, OpenError> {
    let mut state = WalState::default();
    let numbers = numbers(files, setup.member.is_some())?;
    let (Some(first), Some(last)) = (numbers.first().copied(), numbers.last().copied()) else {
        let Some(member) = setup.member else {
            return Err(OpenError::Incomplete("no log found".into()));
        };
        check_no_snapshots(files)?;
        files.create_dir("log").map_err(OpenError::io("creating log/"))?;
        let segment = first_segment(files, setup.segment_bytes, member);
        let segment = segment.map_err(OpenError::io("creating the first segment"))?;
        state.segments.insert(1, segment);
        state.block = 1;
        return Ok(state);
    };
    for (number, expected) in numbers.iter().zip(first..) {
        if *number != expected {
            return Err(OpenError::Incomplete(format!("{} is missing", segment_name(expected))));
        }
        let file =
            files.open(&segment_name(*number)).map_err(OpenError::io(segment_name(*number)))?;
        let scan = Scan {
            state: &mut state,
            setup,
            number: *number,
            first: *number == first,
            newest: SEGMENT_HEADER,
        };
        scan.segment(file, *number == last)?;
    }
    backfilled::open(files, setup, &mut state)?;
    if setup.member.is_some() {
        if state.marks == Marks::default() {
            check_no_snapshots(files)?;
        }
        files.sync_dir("log").map_err(OpenError::io("syncing log/"))?;
    }
    state.written = state.marks.clone();
    Ok(state)
}

/// Fails if an empty log has snapshots. The vote for the leader that sends a snapshot is durable
/// before the snapshot is installed.
fn check_no_snapshots(files: &dyn Files) -> Result<(), OpenError> {
    let snapshots = snapshot::list(files).map_err(OpenError::io("reading snapshots/"))?;
    if snapshots.is_empty() { Ok(()) } else { Err(OpenError::Lost) }
}

/// Lists the segment numbers. With `clean_up`, it also removes incomplete files.
fn numbers(files: &dyn Files, clean_up: bool) -> Result<Vec<u64>, OpenError> {
    let mut numbers = Vec::new();
    let names = files.list("log").map_err(OpenError::io("reading log/"))?;
    // The files next to a sled database are not a WAL.
    if names.iter().any(|name| Some(name.as_str()) == SLED.strip_prefix("log/")) {
        return Err(OpenError::OtherStore { found: LogStore::Sled, requested: LogStore::Wal });
    }
    for name in names {
        if clean_up && name.ends_with(".tmp") {
            files
                .remove(&format!("log/{name}"))
                .map_err(OpenError::io(format!("removing log/{name}")))?;
        } else if let Some(number) =
            name.strip_suffix(".seg").and_then(|number| number.parse().ok())
        {
            numbers.push(number);
        }
    }
    numbers.sort_unstable();
    Ok(numbers)
}

struct Scan<'a> {
    state: &'a mut WalState,
    setup: &'a WalSetup,
    number: u64,
    /// This is the oldest segment, so the state before it is unknown.
    first: bool,
    /// The offset of the newest block.
    newest: u64,
}

impl Scan<'_> {
    fn segment(mut self, file: Arc<dyn File>, last: bool) -> Result<(), OpenError> {
        let name = segment_name(self.number);
        let len = file.len().map_err(OpenError::io(&name))?;
        let mut header = [0; SEGMENT_HEADER as usize];
        file.read_at(0, &mut header).map_err(OpenError::io(&name))?;
        match parse_segment_header(&header, self.number) {
            Header::Good { member } => match self.setup.member {
                Some(expected) if expected != member => {
                    return Err(OpenError::WrongMember { found: member, expected });
                }
                Some(_) | None => {}
            },
            Header::Newer(found) => {
                return Err(OpenError::Newer { what: name, found, known: SEGMENT_FORMAT });
            }
            Header::Bad => {
                return Err(OpenError::Damaged {
                    record: name,
                    detail: "invalid segment header".into(),
                });
            }
        }
        self.state.segments.insert(self.number, Segment::new(file.clone(), len, SEGMENT_HEADER));
        let mut cursor = Cursor::new(&*file, self.number, SEGMENT_HEADER, len, READ_CHUNK_BYTES);
        loop {
            match cursor.step().map_err(OpenError::io(&name))? {
                Step::Block(block) => self.block(&block, cursor.at)?,
                Step::End if !last => return self.check_sealed(cursor.at),
                Step::Bad(fault) if !last => return Err(damaged(&fault)),
                Step::End => {
                    let fault = Fault {
                        segment: self.number,
                        at: cursor.at,
                        detail: "a block is missing".into(),
                    };
                    return self.recover_tail(&*file, cursor.at, len, &fault);
                }
                Step::Bad(fault) => return self.recover_tail(&*file, cursor.at, len, &fault),
            }
        }
    }

    /// Every segment starts with a block. A block missing at its end is detected from the next
    /// segment's first block number.
    fn check_sealed(&self, end: u64) -> Result<(), OpenError> {
        let fault =
            Fault { segment: self.number, at: end, detail: "the segment has no blocks".into() };
        if end == SEGMENT_HEADER { Err(damaged(&fault)) } else { Ok(()) }
    }

    /// Handles the end of the log. A torn block is truncated, unless an intact block follows it:
    /// then it had been synced, and is corrupt.
    fn recover_tail(
        &self,
        file: &dyn File,
        at: u64,
        len: u64,
        fault: &Fault,
    ) -> Result<(), OpenError> {
        if at == SEGMENT_HEADER {
            return Err(damaged(fault));
        }
        let reading = || OpenError::io(segment_name(self.number));
        let torn = self.state.block + 1;
        if let Some((later, number)) =
            later_block(file, self.number, at, len, torn).map_err(reading())?
        {
            let detail =
                format!("{}, but the later block {number} at byte {later} is intact", fault.detail);
            return Err(damaged(&Fault { detail, ..fault.clone() }));
        }
        let end = content_end(file, at, len).map_err(reading())?;
        if self.setup.member.is_none() {
            return Ok(());
        }
        if end > at {
            tracing::warn!(
                segment = self.number,
                at,
                end,
                why = fault.detail,
                "truncating a torn write at the end of the log, as is normal after a crash or \
                 power cut"
            );
        }
        for from in (at..end).step_by(READ_CHUNK_BYTES) {
            file.write_at(from, &vec![0; READ_CHUNK_BYTES.min((end - from) as usize)])
                .map_err(reading())?;
        }
        self.resync_tail(file, at).map_err(reading())
    }

    /// The last write may be in the page cache only: the process died before its sync, or the sync
    /// failed and the kernel marked the pages clean. So it is written again and synced. One block
    /// is in flight at a time, so only the newest block and the header can be affected.
    fn resync_tail(&self, file: &dyn File, end: u64) -> io::Result<()> {
        for range in [0..SEGMENT_HEADER, self.newest..end] {
            let mut bytes = vec![0; (range.end - range.start) as usize];
            file.read_at(range.start, &mut bytes)?;
            file.write_at(range.start, &bytes)?;
        }
        file.sync()
    }

    fn block(&mut self, block: &Block, end: u64) -> Result<(), OpenError> {
        let unknown = self.first && self.state.block == 0;
        if !unknown && block.number != self.state.block + 1 {
            let detail = format!("block {} follows block {}", block.number, self.state.block);
            return Err(damaged(&Fault { segment: self.number, at: block.at, detail }));
        }
        self.state.block = block.number;
        self.newest = block.at;
        let (mut index, mut highest, mut frame) = (None, None, None);
        let (segment, first_new_cut) = (self.number, self.state.cuts.len());
        for (nth, (at, bytes)) in block.records.iter().enumerate() {
            let fault = |detail: String| {
                let what = format!("record {nth} in block {}", block.number);
                Fault { segment, at: *at, detail: format!("{what}: {detail}") }
            };
            let (record, rest) =
                codec::decode(bytes).map_err(|error| decode_error(error, &fault))?;
            if let Record::Entry(id, _) = &record {
                index = index.or(Some(id.index));
                highest = highest.max(Some(id.index));
            }
            self.record(*at, record, rest, &mut frame).map_err(|detail| damaged(&fault(detail)))?;
        }
        if let Some(segment) = self.state.segments.get_mut(&self.number) {
            segment.end = end;
            segment.highest = segment.highest.max(highest);
            if let Some(index) = index {
                segment.add_index_point(
                    index,
                    || frame.as_ref().and_then(|frame| (self.setup.probe)(frame)),
                    block.at,
                );
            }
        }
        self.state.invalidate_points(first_new_cut);
        self.state.evict(self.setup.tail_bytes);
        Ok(())
    }

    fn record(
        &mut self,
        at: u64,
        record: Record,
        rest: Bytes,
        frame: &mut Option<Frame>,
    ) -> Result<(), String> {
        let state = &mut *self.state;
        match record {
            Record::Entry(id, body) => {
                let entry = codec::entry(id, body, rest).map_err(|error| error.to_string())?;
                state.check_contiguous(&entry.log_id).map_err(|error| error.to_string())?;
                if let (None, EntryPayload::Normal(first)) = (&frame, &entry.payload) {
                    *frame = Some(first.clone());
                }
                state.add_entry(entry);
                state.mark_all_durable();
            }
            Record::Vote(vote) => state.marks.vote = Some(vote.into()),
            Record::Truncate { after } => {
                state.cuts.push(Truncation {
                    segment: self.number,
                    at,
                    after: after.map(|id| id.index),
                });
                state.void_after(after.map(Into::into));
            }
            Record::Purge { upto } => state.purge(upto.into()),
            Record::Committed { upto } => state.marks.committed = Some(upto.into()),
            Record::Start { vote, purged, committed, last } => {
                let marks = Marks {
                    vote: vote.map(Into::into),
                    purged: purged.map(Into::into),
                    committed: committed.map(Into::into),
                    last: last.map(Into::into),
                };
                if !self.first && marks != state.marks {
                    return Err(format!(
                        "does not continue the previous segment: {marks:?} after {:?}",
                        state.marks
                    ));
                }
                state.marks = marks;
            }
            Record::Closed => {}
        }
        Ok(())
    }
}

fn damaged(fault: &Fault) -> OpenError {
    OpenError::Damaged { record: fault.to_string(), detail: fault.detail.clone() }
}

fn decode_error(error: CodecError, fault: &dyn Fn(String) -> Fault) -> OpenError {
    match error {
        CodecError::Newer(found) => {
            let what = fault(String::new()).to_string();
            OpenError::Newer { what, found: u32::from(found), known: u32::from(RECORD_FORMAT) }
        }
        CodecError::Malformed(detail) => damaged(&fault(detail)),
    }
}
