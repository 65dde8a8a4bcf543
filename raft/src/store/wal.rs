//! The write-ahead log: an ordered queue of records, written in blocks with one write and one sync
//! each.
//!
//! ```text
//!            push                     take                      finish
//! records ────────► block being filled ────► block in flight ────────► callbacks, index, eviction from the tail
//!                        ▲    │ too long for the segment: rotate (a segment is prepared ahead, off the path)
//!                        └────┘ disk full: the block waits, `tick` tries again
//! ```
//! A failed write or sync closes the log permanently. The disk contents are then unknown (the
//! kernel drops the pages after a failed fsync), and only a restart can determine them.

use crate::clock::Clock;
use crate::disk::{Disk, Files, Lane, is_out_of_space};
use crate::fault_injection::is_injected;
use crate::status::Stats;
use crate::store::catalog::Marks;
use crate::store::codec::Record;
use crate::store::preallocate::{create, start_block, start_segment};
use crate::store::segment::SEGMENT_HEADER;
use crate::store::state::{Batch, OnDurable, Probe, WalSetup, WalState};
use crate::sync::lock;
use crate::types::{Entry, LogId, Vote, index};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// A write that takes this many µs counts as stalled. Writes normally take milliseconds, and a
/// stalled disk reports no error.
const STALL_TIMEOUT_US: u64 = 5_000_000;

pub(crate) struct Wal {
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
    stats: Arc<Stats>,
    setup: WalSetup,
    pub(super) state: Mutex<WalState>,
    /// The disk has no free space for the log.
    full: AtomicBool,
    /// Monotonic time at which the current block write started, or 0 if idle.
    writing_us: AtomicU64,
    /// A block is waiting for free space.
    waiting_for_space: AtomicBool,
}

impl Wal {
    /// Wraps a log that was read from a directory. Call [`Wal::prepare`] before appending.
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        clock: Arc<dyn Clock>,
        stats: Arc<Stats>,
        setup: WalSetup,
        state: WalState,
    ) -> Arc<Self> {
        let (full, waiting_for_space, writing_us) =
            (AtomicBool::new(false), AtomicBool::new(false), AtomicU64::new(0));
        Arc::new(Self {
            disk,
            clock,
            stats,
            setup,
            state: Mutex::new(state),
            full,
            writing_us,
            waiting_for_space,
        })
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn member(&self) -> u64 {
        self.setup.member.unwrap_or_default()
    }

    pub(crate) fn probe(&self) -> &Probe {
        &self.setup.probe
    }

    pub(crate) fn marks(&self) -> Marks {
        lock(&self.state).marks.clone()
    }

    /// Returns the purge marker as stored on disk.
    pub(crate) fn purged(&self) -> Option<LogId> {
        lock(&self.state).written.purged
    }

    /// Appends entries. They are readable on return, and `done` is always called.
    pub(crate) fn append(
        self: &Arc<Self>,
        entries: impl IntoIterator<Item = Entry>,
        done: OnDurable,
    ) -> io::Result<()> {
        let mut state = lock(&self.state);
        for entry in entries {
            if let Err(error) = state.push_entry(entry) {
                drop(state);
                done(Err(clone_error(&error)));
                return Err(error);
            }
        }
        self.send(state, done)
    }

    /// Appends a vote.
    pub(crate) fn vote(self: &Arc<Self>, vote: &Vote, done: OnDurable) -> io::Result<()> {
        let mut state = lock(&self.state);
        state.marks.vote = Some(*vote);
        state.push(&Record::Vote(vote.into()));
        self.send(state, done)
    }

    /// Discards the entries after `last`.
    pub(crate) fn truncate(
        self: &Arc<Self>,
        last: Option<LogId>,
        done: OnDurable,
    ) -> io::Result<()> {
        let mut state = lock(&self.state);
        if index(&state.marks.last) > index(&last) {
            state.truncate(last);
        }
        self.send(state, done)
    }

    /// Records that a snapshot replaces everything after `applied`, the last entry that this member
    /// applied itself.
    pub(crate) fn mark_superseded(&self, applied: Option<LogId>) {
        lock(&self.state).applied = Some(applied);
    }

    /// Moves the purge marker. A marker past the last entry means that a snapshot has replaced that
    /// part of the log. Unapplied entries may then belong to a different history and are discarded.
    /// History restarts after the marker.
    pub(crate) fn purge(self: &Arc<Self>, upto: LogId, done: OnDurable) -> io::Result<()> {
        let mut state = lock(&self.state);
        let (last, committed) = (state.marks.last, state.marks.committed);
        let past = last != Some(upto) && index(&last) <= Some(upto.index);
        let keep = state.applied.take().unwrap_or(committed);
        if past && index(&last) > index(&keep) && !is_injected(self.setup.faults.kept_tail) {
            state.truncate(keep);
        }
        state.push(&Record::Purge { upto: (&upto).into() });
        let floor = state.floor;
        state.purge(upto);
        if is_injected(self.setup.faults.kept_tail) {
            state.floor = floor;
        }
        self.send(state, done)
    }

    /// Records the commit index, which is written with the next block.
    pub(crate) fn committed(&self, upto: Option<LogId>) {
        lock(&self.state).marks.committed = upto;
    }

    /// Writes the commit index if no block is in flight. Fork detection needs it after a restart.
    pub(crate) fn sync_committed(self: &Arc<Self>) {
        let state = lock(&self.state);
        if state.marks.committed > state.written.committed && !state.in_flight && !self.full() {
            // A failed write closes the log, which stops the member.
            let _ = self.send(state, Box::new(drop));
        }
    }

    /// Flushes pending records and marks the log as cleanly closed.
    pub(crate) fn close(self: &Arc<Self>, done: OnDurable) {
        let mut state = lock(&self.state);
        state.push(&Record::Closed);
        let _ = self.send(state, done);
    }

    /// Releases the log's files after [`Wal::close`]. No further reads or writes are possible.
    pub(crate) fn release_files(&self) {
        let mut state = lock(&self.state);
        let (segments, ready) = (std::mem::take(&mut state.segments), state.ready.take());
        let backfilled = std::mem::take(&mut state.backfilled);
        drop(state);
        drop((segments, ready, backfilled));
    }

    /// Retries the block that is waiting for free space.
    pub(crate) fn tick(self: &Arc<Self>) {
        let waiting = lock(&self.state).waiting.take();
        if let Some(batch) = waiting {
            let wal = self.clone();
            self.disk.run(Lane::Log, Box::new(move |files| wal.write_batch(files, batch)));
        }
        self.prepare();
    }

    /// Fails the block that is waiting for free space, so that Raft is unblocked and can stop.
    pub(crate) fn abort_waiting_write(&self) {
        let waiting = {
            let mut state = lock(&self.state);
            state.given_up = true;
            state.waiting.take()
        };
        if let Some(batch) = waiting {
            self.fail(batch, &io::ErrorKind::StorageFull.into());
        }
    }

    /// Returns true while the disk has no free space for the log.
    pub(crate) fn full(&self) -> bool {
        self.full.load(Relaxed)
    }

    /// Returns true while the write of the newest block neither completes nor fails.
    pub(crate) fn stalled(&self) -> bool {
        let since_us = self.writing_us.load(Relaxed);
        since_us > 0 && self.clock.monotonic_us().saturating_sub(since_us) > STALL_TIMEOUT_US
    }

    /// Returns true while no write reaches the disk. Leaders should hold back their entries in the
    /// meantime.
    pub(crate) fn is_blocked(&self) -> bool {
        self.waiting_for_space.load(Relaxed) || self.stalled()
    }

    /// Returns why the log is closed, if it is.
    pub(crate) fn closed(&self) -> Option<String> {
        lock(&self.state).closed.clone()
    }

    /// Returns the total size in bytes and the number of segments.
    pub(crate) fn size(&self) -> (u64, u64) {
        let state = lock(&self.state);
        let all = || state.segments.values().chain(state.backfilled.values());
        (all().map(|segment| segment.len).sum(), all().count() as u64)
    }

    fn send(
        self: &Arc<Self>,
        mut state: std::sync::MutexGuard<'_, WalState>,
        done: OnDurable,
    ) -> io::Result<()> {
        if let Some(why) = &state.closed {
            let error = io::Error::other(why.clone());
            drop(state);
            done(Err(clone_error(&error)));
            return Err(error);
        }
        let early = if is_injected(self.setup.faults.early_ack) {
            Some(done)
        } else {
            state.filling.done.push(done);
            None
        };
        let start = !std::mem::replace(&mut state.in_flight, true);
        drop(state);
        if let Some(done) = early {
            done(Ok(()));
        }
        if start {
            let wal = self.clone();
            self.disk.run(Lane::Log, Box::new(move |files| wal.flush(files)));
        }
        Ok(())
    }

    /// Writes one block on the log's lane, and requeues itself if more is pending.
    fn flush(self: &Arc<Self>, files: &dyn Files) {
        let batch = lock(&self.state).take_batch();
        self.write_batch(files, batch);
    }

    fn write_batch(self: &Arc<Self>, files: &dyn Files, mut batch: Batch) {
        self.writing_us.store(self.clock.monotonic_us().max(1), Relaxed);
        let written = self.write(files, &mut batch);
        self.writing_us.store(0, Relaxed);
        match written {
            Ok(written) => self.finish(batch, written),
            Err(error) if is_out_of_space(&error) => {
                self.full.store(true, Relaxed);
                self.waiting_for_space.store(true, Relaxed);
                let mut state = lock(&self.state);
                if state.given_up {
                    drop(state);
                    self.fail(batch, &error);
                } else {
                    state.waiting = Some(batch);
                }
            }
            Err(error) => self.fail(batch, &error),
        }
    }

    /// Writes and syncs one block. Returns its segment, offset and length.
    fn write(
        self: &Arc<Self>,
        files: &dyn Files,
        batch: &mut Batch,
    ) -> io::Result<(u64, u64, u64)> {
        let started = self.clock.monotonic_us();
        let length = batch.block.len();
        let fits =
            lock(&self.state).active().is_some_and(|(_, active)| active.end + length <= active.len);
        if !fits {
            self.rotate(files, length)?;
        }
        let (number, block, file, at) = {
            let state = lock(&self.state);
            let (number, active) = state.active().ok_or_else(|| io::Error::other("no segment"))?;
            (number, state.block + 1, active.file.clone(), active.end)
        };
        file.write_at(at, batch.block.seal(number, block))?;
        if !is_injected(self.setup.faults.skip_fsync) {
            file.sync()?;
        }
        self.stats.sync_us.add(self.clock.monotonic_us().saturating_sub(started));
        self.stats.sync_bytes.add(length);
        Ok((number, at, length))
    }

    fn finish(self: &Arc<Self>, mut batch: Batch, (number, at, length): (u64, u64, u64)) {
        let done = std::mem::take(&mut batch.done);
        self.waiting_for_space.store(false, Relaxed);
        let (more, wants_blank) = {
            let mut state = lock(&self.state);
            state.record_written(&mut batch, (number, at, length), &self.setup);
            state.spare = batch;
            // The block that waited for space is written. Creating the next segment will show
            // whether more space is available.
            self.full.fetch_and(state.ready.is_none(), Relaxed);
            let more = !state.filling.block.is_empty();
            state.in_flight = more;
            // On a full disk, the next tick retries.
            (more, !self.full() && state.needs_preallocation(false))
        };
        for done in done {
            done(Ok(()));
        }
        if wants_blank {
            self.prepare();
        }
        if more {
            let wal = self.clone();
            self.disk.run(Lane::Log, Box::new(move |files| wal.flush(files)));
        }
    }

    fn fail(&self, mut batch: Batch, error: &io::Error) {
        tracing::error!(
            %error,
            "a write to the log failed, so this controller accepts no more writes; check the \
             disk, then restart it"
        );
        let mut state = lock(&self.state);
        state.closed = Some(format!("writing the log failed: {error}"));
        batch.done.append(&mut state.filling.done);
        drop(state);
        for done in batch.done {
            done(Err(clone_error(error)));
        }
    }

    /// Switches to a new segment with space for `length` bytes.
    fn rotate(self: &Arc<Self>, files: &dyn Files, length: u64) -> io::Result<()> {
        let (number, block, marks, needed, ready) = {
            let mut state = lock(&self.state);
            let number = state.active().map_or(0, |(number, _)| number) + 1;
            let needed = SEGMENT_HEADER + start_block(&state.written).len() + length;
            // A preallocated file that is too small is kept for the next rotation.
            let ready = state
                .ready
                .take_if(|ready| ready.len >= needed)
                .ok_or_else(|| state.next_preallocation_name());
            (number, state.block + 1, state.written.clone(), needed, ready)
        };
        let blank = match ready {
            Ok(ready) => ready,
            Err(name) => create(files, name, self.setup.segment_bytes.max(needed))?,
        };
        let segment = start_segment(files, blank, (number, block), self.member(), &marks)?;
        let mut state = lock(&self.state);
        state.segments.insert(number, segment);
        state.block = block;
        Ok(())
    }

    /// Preallocates the next segment in the background once the current one is half full.
    pub(crate) fn prepare(self: &Arc<Self>) {
        let name = {
            let mut state = lock(&self.state);
            if !state.needs_preallocation(self.full()) {
                return;
            }
            state.preparing = true;
            state.next_preallocation_name()
        };
        let wal = self.clone();
        self.disk.run(
            Lane::Work,
            Box::new(move |files| {
                let created = create(files, name, wal.setup.segment_bytes);
                let mut state = lock(&wal.state);
                state.preparing = false;
                match created {
                    Ok(blank) => {
                        state.ready = Some(blank);
                        wal.full.store(state.waiting.is_some(), Relaxed);
                    }
                    Err(error) => {
                        let full = is_out_of_space(&error);
                        // Log a full disk once.
                        if !wal.full.fetch_or(full, Relaxed) || !full {
                            tracing::warn!(
                                %error,
                                "cannot create the next log file, so writes stop once the current \
                                 one is full; check the disk and its free space"
                            );
                        }
                    }
                }
            }),
        );
    }
}

/// io::Error is not Clone.
pub(crate) fn clone_error(error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), error.to_string())
}
