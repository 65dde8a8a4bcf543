//! The log in memory: its files, its newest entries, the block that is being filled.

use crate::fault_injection::FaultInjection;
use crate::store::catalog::{Marks, Segment, Truncation};
use crate::store::codec::{self, Record};
use crate::store::preallocate::PreallocatedFile;
use crate::store::segment::BlockBuf;
use crate::types::{Entry, Frame, LogId, entry_bytes, index};
use cvlan_base::id::Seq;
use openraft::EntryPayload;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;

/// Called once a record is durable, or has failed.
pub(crate) type OnDurable = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Returns the number and time of the first event in a frame.
pub(crate) type Probe = Arc<dyn Fn(&Frame) -> Option<(Seq, u64)> + Send + Sync>;

/// The options that the log is opened with.
#[derive(Clone)]
pub(crate) struct WalSetup {
    /// The member that the directory must belong to. `None` opens any member's directory,
    /// read-only.
    pub(crate) member: Option<u64>,
    pub(crate) segment_bytes: u64,
    pub(crate) tail_bytes: usize,
    pub(crate) faults: FaultInjection,
    pub(crate) probe: Probe,
}

/// The newest entries, contiguous up to the last one.
#[derive(Default)]
pub(crate) struct Tail {
    pub(crate) entries: VecDeque<Entry>,
    bytes: usize,
}

#[derive(Default)]
pub(super) struct Batch {
    pub(super) block: BlockBuf,
    pub(super) done: Vec<OnDurable>,
    pub(super) first: Option<u64>,
    pub(super) frame: Option<Frame>,
    pub(super) cuts: Vec<(u64, Option<u64>)>,
    pub(super) marks: Marks,
    pub(super) truncations: u64,
}

#[derive(Default)]
pub(crate) struct WalState {
    pub(crate) segments: BTreeMap<u64, Segment>,
    /// Number of the last block written.
    pub(crate) block: u64,
    pub(crate) marks: Marks,
    pub(crate) tail: Tail,
    pub(crate) cuts: Vec<Truncation>,
    /// Last entry of each leader.
    pub(crate) leaders: Vec<LogId>,
    /// Entries below this index are not part of history: some are missing, or were never committed.
    pub(crate) floor: u64,
    /// Contiguous files from other members with the entries before the local log, keyed by their
    /// first entry index.
    pub(crate) backfilled: BTreeMap<u64, Segment>,
    /// The last applied entry when a snapshot replaced the ones after it.
    pub(super) applied: Option<Option<LogId>>,
    /// The marks after the blocks that were written so far.
    pub(crate) written: Marks,
    pub(super) filling: Batch,
    pub(super) spare: Batch,
    pub(super) in_flight: bool,
    pub(super) waiting: Option<Batch>,
    pub(super) truncations: u64,
    /// Last entry that is on disk.
    pub(super) durable: Option<u64>,
    /// A preallocated file that will become the next segment.
    pub(super) ready: Option<PreallocatedFile>,
    pub(super) preparing: bool,
    /// A counter for the names of preallocated files. Lanes run concurrently, so names must be
    /// unique.
    pub(super) preallocations: u64,
    pub(super) closed: Option<String>,
    /// The member is stopping, so writes to a full disk are not retried.
    pub(super) given_up: bool,
}

impl WalState {
    pub(super) fn active(&self) -> Option<(u64, &Segment)> {
        self.segments.last_key_value().map(|(number, segment)| (*number, segment))
    }

    /// While the disk is `full`, a file is wanted at any fill level: only a successful
    /// preallocation shows that there is free space again.
    pub(super) fn needs_preallocation(&self, full: bool) -> bool {
        let idle = !self.preparing && self.ready.is_none() && self.closed.is_none();
        idle && (full || self.active().is_some_and(|(_, active)| active.end * 2 > active.len))
    }

    pub(super) fn next_preallocation_name(&mut self) -> String {
        self.preallocations += 1;
        format!("log/blank-{}.tmp", self.preallocations)
    }

    pub(super) fn push(&mut self, record: &Record) -> u64 {
        self.filling.block.push(|out| codec::encode(record, out))
    }

    pub(super) fn push_entry(&mut self, entry: Entry) -> io::Result<()> {
        self.check_contiguous(&entry.log_id)?;
        self.filling.block.push(|out| codec::encode_entry(&entry, out));
        if self.filling.first.is_none() {
            self.filling.first = Some(entry.log_id.index);
        }
        if self.filling.frame.is_none()
            && let EntryPayload::Normal(frame) = &entry.payload
        {
            self.filling.frame = Some(frame.clone());
        }
        self.add_entry(entry);
        Ok(())
    }

    /// Checks that the entry leaves no gap in the log.
    pub(crate) fn check_contiguous(&self, id: &LogId) -> io::Result<()> {
        match &self.marks.last {
            Some(last) if id.index != last.index + 1 => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("entry {id} does not follow {last}"),
            )),
            Some(_) | None => Ok(()),
        }
    }

    /// Records an entry that is in the block being filled, or was read from a block.
    pub(crate) fn add_entry(&mut self, entry: Entry) {
        self.record_leader_entry(entry.log_id);
        self.marks.last = Some(entry.log_id);
        self.tail.bytes += entry_bytes(&entry);
        self.tail.entries.push_back(entry);
    }

    /// Records the newest entry of its leader.
    pub(super) fn record_leader_entry(&mut self, id: LogId) {
        match self.leaders.last_mut() {
            Some(last) if last.leader_id == id.leader_id => *last = id,
            Some(_) | None => self.leaders.push(id),
        }
    }

    /// Marks all entries as durable, because they were read from the disk.
    pub(crate) fn mark_all_durable(&mut self) {
        self.durable = index(&self.marks.last);
    }

    pub(super) fn truncate(&mut self, last: Option<LogId>) {
        let at = self.push(&Record::Truncate { after: last.as_ref().map(Into::into) });
        self.filling.cuts.push((at, index(&last)));
        self.void_after(last);
    }

    /// Voids the entries above `last`.
    pub(crate) fn void_after(&mut self, last: Option<LogId>) {
        let after = index(&last);
        let beyond = |id: &LogId| Some(id.index) > after;
        while self.tail.entries.back().is_some_and(|entry| beyond(&entry.log_id)) {
            self.tail.pop_back();
        }
        while self.leaders.last().is_some_and(beyond) {
            self.leaders.pop();
        }
        if let Some(last) = last {
            self.record_leader_entry(last);
        }
        let purged = self.marks.purged;
        self.marks.last = if index(&purged) >= after { purged } else { last };
        self.truncations += 1;
        self.durable = self.durable.min(after);
    }

    pub(crate) fn purge(&mut self, upto: LogId) {
        if self.marks.last.as_ref().is_none_or(|last| last.index <= upto.index) {
            if self.marks.last != Some(upto) {
                self.tail = Tail::default();
                self.floor = upto.index + 1;
                self.backfilled.clear();
            }
            self.marks.last = Some(upto);
        }
        self.marks.purged = Some(upto);
    }

    /// Takes the batch of records that were added since the last write.
    pub(super) fn take_batch(&mut self) -> Batch {
        if self.marks.committed != self.written.committed
            && let Some(upto) = self.marks.committed
        {
            self.push(&Record::Committed { upto: (&upto).into() });
        }
        let mut batch = std::mem::take(&mut self.spare);
        std::mem::swap(&mut batch, &mut self.filling);
        batch.marks = self.marks.clone();
        batch.truncations = self.truncations;
        batch
    }

    pub(super) fn record_written(
        &mut self,
        batch: &mut Batch,
        (number, at, length): (u64, u64, u64),
        setup: &WalSetup,
    ) {
        let frame = batch.frame.take();
        self.block += 1;
        let first_new_cut = self.cuts.len();
        self.cuts.extend(batch.cuts.drain(..).map(|(offset, after)| Truncation {
            segment: number,
            at: at + offset,
            after,
        }));
        if let Some(segment) = self.segments.get_mut(&number) {
            segment.end = at + length;
            if let Some(first) = batch.first.take() {
                segment.add_index_point(
                    first,
                    || frame.and_then(|frame| (setup.probe)(&frame)),
                    at,
                );
                segment.highest = segment.highest.max(index(&batch.marks.last));
            }
        }
        self.invalidate_points(first_new_cut);
        if batch.truncations == self.truncations {
            self.durable = index(&batch.marks.last);
        }
        self.written = std::mem::take(&mut batch.marks);
        batch.block.clear();
        self.evict(setup.tail_bytes);
    }

    /// Evicts the oldest durable entries from memory.
    pub(crate) fn evict(&mut self, tail_bytes: usize) {
        while self.tail.bytes > tail_bytes
            && self.tail.entries.len() > 1
            && self
                .tail
                .entries
                .front()
                .is_some_and(|entry| Some(entry.log_id.index) <= self.durable)
        {
            self.tail.pop_front();
        }
    }
}

impl Tail {
    pub(super) fn pop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes = self.bytes.saturating_sub(entry_bytes(&entry));
        }
    }

    pub(super) fn pop_back(&mut self) {
        if let Some(entry) = self.entries.pop_back() {
            self.bytes = self.bytes.saturating_sub(entry_bytes(&entry));
        }
    }
}
