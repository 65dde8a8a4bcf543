//! Reads entries back: the newest from memory, older ones from the segments, by a sparse index.
//!
//! ```text
//! index ─► last point at or below it ─► blocks from there on ─► without what a truncation voided ─► entries, no gap
//! ```

use crate::disk::{File, Files};
use crate::store::backfilled::backfill_file_name;
use crate::store::catalog::{IndexPoint, Segment, Truncation};
use crate::store::codec::{self, Record};
use crate::store::segment::{Cursor, SEGMENT_HEADER, Step, segment_name};
use crate::store::state::WalState;
use crate::store::wal::Wal;
use crate::sync::lock;
use crate::types::{Entry, LogId, index};
use cvlan_base::id::Seq;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

const READ_CHUNK_BYTES: usize = 256 << 10;

/// A byte range of a segment.
struct SegmentRange {
    /// The segment number; for a backfilled file, its first entry index.
    segment: u64,
    file: Arc<dyn File>,
    from: u64,
    end: u64,
    /// Entries below this index were replaced by a snapshot. `None` for a backfilled file, in which
    /// all entries are valid.
    index_min: Option<u64>,
}

/// A plan to read entries: some from disk, the ones after them from memory.
pub(crate) struct ReadPlan {
    spans: Vec<SegmentRange>,
    cuts: Vec<Truncation>,
    disk: Range<u64>,
    memory: Vec<Entry>,
}

/// The key of a search in the sparse index.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SeekTarget {
    Seq(Seq),
    Time(u64),
}

impl Wal {
    /// Plans a read of the entries in `range`, including purged ones. The range is clamped to the
    /// last entry.
    pub(crate) fn plan(&self, range: Range<u64>) -> ReadPlan {
        let state = lock(&self.state);
        let end = range.end.min(index(&state.marks.last).map_or(0, |last| last + 1));
        let tail = &state.tail.entries;
        let tail_from = tail.front().map_or(end, |entry| entry.log_id.index).min(end);
        let (from, to) = (range.start.max(tail_from), end);
        let memory = if from < to {
            tail.range((from - tail_from) as usize..(to - tail_from) as usize).cloned().collect()
        } else {
            Vec::new()
        };
        let disk = range.start..tail_from.max(range.start);
        let (spans, cuts) = if disk.is_empty() {
            Default::default()
        } else {
            (state.spans(disk.start), state.cuts.clone())
        };
        ReadPlan { spans, cuts, disk, memory }
    }

    /// Calls `callback` with every entry of `range`, in order, until it returns false. Runs on the
    /// disk's lane.
    pub(crate) fn visit(
        &self,
        range: Range<u64>,
        callback: &mut dyn FnMut(Entry) -> bool,
    ) -> io::Result<()> {
        let plan = self.plan(range);
        let mut keep_going = true;
        if !plan.in_memory() {
            plan.visit(&mut |entry, _| {
                keep_going = callback(entry);
                keep_going
            })?;
        }
        for entry in plan.memory {
            if !keep_going {
                break;
            }
            keep_going = callback(entry);
        }
        Ok(())
    }

    /// Clamps a range to what openraft may see: the entries above the purge marker.
    pub(crate) fn visible(&self, range: Range<u64>) -> Range<u64> {
        let state = lock(&self.state);
        let purged = index(&state.marks.purged).map_or(0, |purged| purged + 1);
        range.start.max(purged).max(state.base())..range.end
    }

    /// The entry index at which to start scanning; the oldest entry if the target precedes it.
    pub(crate) fn locate(&self, target: SeekTarget) -> u64 {
        let state = lock(&self.state);
        let precedes = |point: &&IndexPoint| match target {
            SeekTarget::Seq(seq) => point.seq.0 > 0 && point.seq <= seq,
            SeekTarget::Time(time_ms) => point.seq.0 > 0 && point.time_ms <= time_ms,
        };
        let last = |segments: &BTreeMap<u64, Segment>| {
            segments.values().rev().find_map(|segment| {
                segment.points.iter().rev().find(precedes).map(|point| point.index)
            })
        };
        let base = state.base();
        let found =
            last(&state.segments).filter(|index| *index >= base || state.backfilled.is_empty());
        found.or_else(|| last(&state.backfilled)).unwrap_or_default().max(state.oldest())
    }

    /// The ranges of entries that may hold the last event at or before a time, newest first. The last range starts at
    /// the last index point at or before that time. The others contain a repair of the log's time.
    pub(crate) fn ranges_at_time(&self, time_ms: u64, head_ms: u64) -> Vec<Range<u64>> {
        let state = lock(&self.state);
        let base = state.base();
        let own = state.segments.values().flat_map(|segment| &segment.points);
        let backfilled = state.backfilled.values().flat_map(|file| &file.points);
        let points = backfilled.chain(own.filter(|point| point.index >= base));
        let (mut ranges, mut end, mut end_ms) = (Vec::new(), u64::MAX, head_ms);
        for point in points.rev().filter(|point| point.seq.0 > 0) {
            if point.time_ms <= time_ms || point.time_ms > end_ms {
                ranges.push(point.index..end);
            }
            if point.time_ms <= time_ms {
                return ranges;
            }
            (end, end_ms) = (point.index, point.time_ms);
        }
        ranges.push(state.oldest()..end);
        ranges
    }

    /// The index that is about `bytes` of entries before entry `end`; `None` if there is no older
    /// entry.
    pub(crate) fn index_before(&self, end: u64, bytes: u64) -> Option<u64> {
        let state = lock(&self.state);
        let (base, oldest) = (state.base(), state.oldest());
        let mut bytes_left = bytes;
        let mut found = oldest;
        let own = state.segments.values().rev().map(|segment| (segment, base));
        'all: for (segment, index_min) in
            own.chain(state.backfilled.values().rev().map(|segment| (segment, 0)))
        {
            let mut upto = segment.end;
            for point in segment.points.iter().rev().filter(|point| point.index >= index_min) {
                if point.index >= end {
                    upto = point.at;
                    continue;
                }
                bytes_left = bytes_left.saturating_sub(upto.saturating_sub(point.at));
                upto = point.at;
                if bytes_left == 0 {
                    found = point.index;
                    break 'all;
                }
            }
        }
        (found < end).then_some(found)
    }

    /// The index of the oldest local entry.
    pub(crate) fn oldest(&self) -> u64 {
        lock(&self.state).oldest()
    }

    /// The last entry of each leader in a range.
    pub(crate) fn leaders(&self, first: LogId, last: LogId) -> Vec<LogId> {
        let state = lock(&self.state);
        let within = |id: &&LogId| first.index <= id.index && id.leader_id != last.leader_id;
        state.leaders.iter().filter(within).copied().chain([last]).collect()
    }
}

impl WalState {
    /// The index of the oldest local entry.
    pub(crate) fn oldest(&self) -> u64 {
        self.backfilled.keys().next().copied().unwrap_or_else(|| self.base())
    }

    /// The oldest entry of the log itself. Backfilled history ends before it.
    pub(crate) fn base(&self) -> u64 {
        let point = self
            .segments
            .values()
            .find_map(|segment| segment.points.first())
            .map(|point| point.index);
        let tail = self.tail.entries.front().map(|entry| entry.log_id.index);
        let oldest = point.into_iter().chain(tail).min();
        oldest.unwrap_or_else(|| index(&self.marks.last).map_or(0, |last| last + 1)).max(self.floor)
    }

    /// Clears the event numbers of index points that the truncations from position `first_new` on
    /// have voided. The same number now belongs to another event, which may be in an earlier entry.
    pub(super) fn invalidate_points(&mut self, first_new: usize) {
        for cut in self.cuts.iter().skip(first_new) {
            let segments = self.segments.range_mut(..=cut.segment).rev();
            for (number, segment) in
                segments.take_while(|(_, s)| s.highest.is_none() || s.highest >= cut.after)
            {
                let is_void = |point: &&mut IndexPoint| {
                    (*number, point.at) < (cut.segment, cut.at) && Some(point.index) > cut.after
                };
                segment
                    .points
                    .iter_mut()
                    .filter(is_void)
                    .for_each(|point| (point.seq, point.time_ms) = (Seq(0), 0));
            }
        }
    }

    /// The backfilled files and segments to read, starting at the last point at or below `from`;
    /// all of them if there is none.
    fn spans(&self, from: u64) -> Vec<SegmentRange> {
        let base = self.base();
        let backfilled_from = if from < base {
            self.backfilled.range(..=from).next_back().map_or(0, |(first, _)| *first)
        } else {
            base
        };
        let backfilled = self.backfilled.range(backfilled_from..).map(|(first, file)| {
            let at = file
                .points
                .iter()
                .rev()
                .find(|point| point.index <= from)
                .map_or(SEGMENT_HEADER, |point| point.at);
            SegmentRange {
                segment: *first,
                file: file.file.clone(),
                from: at,
                end: file.end,
                index_min: None,
            }
        });
        let from = if self.backfilled.is_empty() { from } else { from.max(base) };
        let start = self
            .segments
            .iter()
            .rev()
            .filter(|(_, s)| !s.points.is_empty() && s.lowest <= from)
            .find_map(|(number, segment)| {
                segment.points.iter().rev().find(|p| p.index <= from).map(|p| (*number, p.at))
            });
        let (first, at) = start.unwrap_or((0, SEGMENT_HEADER));
        let own = self.segments.range(first..).map(|(number, segment)| SegmentRange {
            segment: *number,
            file: segment.file.clone(),
            from: if *number == first { at } else { SEGMENT_HEADER },
            end: segment.end,
            index_min: Some(if self.backfilled.is_empty() { 0 } else { base }),
        });
        backfilled.chain(own).collect()
    }
}

impl ReadPlan {
    /// Returns true if no disk read is needed.
    pub(crate) fn in_memory(&self) -> bool {
        self.disk.is_empty()
    }

    /// The entries, if they are all in memory.
    pub(crate) fn memory(self) -> Vec<Entry> {
        self.memory
    }

    /// Reads entries until they reach `bytes`, but at least one. Runs on the disk's lane.
    pub(crate) fn read(mut self, _files: &dyn Files, bytes: usize) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        let mut bytes_left = bytes;
        let missing = self.disk.clone().count();
        self.visit(&mut |entry, size| {
            entries.push(entry);
            bytes_left = bytes_left.saturating_sub(size);
            bytes_left > 0
        })?;
        if entries.len() == missing {
            entries.append(&mut self.memory);
        }
        Ok(entries)
    }

    /// Calls `callback` with every entry of the on-disk part, in order, until it returns false.
    pub(crate) fn visit(&self, callback: &mut dyn FnMut(Entry, usize) -> bool) -> io::Result<()> {
        let mut expected_index = self.disk.start;
        for span in &self.spans {
            let mut cursor =
                Cursor::new(&*span.file, span.segment, span.from, span.end, READ_CHUNK_BYTES);
            loop {
                let block = match cursor.step()? {
                    Step::Block(block) => block,
                    Step::End => break,
                    Step::Bad(fault) => {
                        let location = format!("{} at byte {}", span.name(), fault.at);
                        return Err(io::Error::new(
                            io::ErrorKind::InvalidData,
                            format!("{location}: {}", fault.detail),
                        ));
                    }
                };
                for (at, bytes) in block.records {
                    let location = || format!("{} at byte {at}", span.name());
                    let invalid = |detail: String| {
                        io::Error::new(
                            io::ErrorKind::InvalidData,
                            format!("{}: {detail}", location()),
                        )
                    };
                    let (record, rest) =
                        codec::decode(&bytes).map_err(|error| invalid(error.to_string()))?;
                    let Record::Entry(id, body) = record else { continue };
                    if !self.disk.contains(&id.index) || self.is_void(span, at, id.index) {
                        continue;
                    }
                    if id.index != expected_index {
                        return Err(invalid(format!(
                            "found entry {}, expected entry {expected_index}",
                            id.index
                        )));
                    }
                    let entry =
                        codec::entry(id, body, rest).map_err(|error| invalid(error.to_string()))?;
                    expected_index += 1;
                    if !callback(entry, bytes.len()) || expected_index >= self.disk.end {
                        return Ok(());
                    }
                }
            }
        }
        if expected_index < self.disk.end {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                format!("entry {expected_index} is not in the log"),
            ));
        }
        Ok(())
    }

    fn is_void(&self, span: &SegmentRange, at: u64, index: u64) -> bool {
        let cut = |cut: &Truncation| {
            (cut.segment, cut.at) > (span.segment, at) && Some(index) > cut.after
        };
        span.index_min.is_some_and(|index_min| index < index_min || self.cuts.iter().any(cut))
    }
}

impl SegmentRange {
    fn name(&self) -> String {
        match self.index_min {
            Some(_) => segment_name(self.segment),
            None => backfill_file_name(self.segment),
        }
    }
}
