//! The options for opening a cluster member.

use crate::clock::{Clock, SystemClock};
use crate::disk::Disk;
use crate::fault_injection::FaultInjection;
use crate::head::Head;
use bytes::Bytes;
use cvlan_base::machine::StateMachine;
use std::ops::{Deref, Range};
use std::sync::Arc;

/// Limits, each with its default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Log segment size in bytes: 64 MiB.
    pub segment_bytes: u64,
    /// Bytes of the newest entries kept in memory: 16 MiB (more while they are not durable).
    pub tail_bytes: usize,
    /// Maximum number of queued commands; further ones are rejected as busy: 16,384.
    pub queue: usize,
    /// Maximum number of commands batched into one entry: 512.
    pub entry_commands: usize,
    /// An entry accepts no further command beyond this many bytes of events: 1 MiB.
    pub entry_bytes: usize,
    /// Maximum size of one command's events in bytes: 4 MiB.
    pub command_bytes: usize,
    /// Maximum number of entries in flight: 4.
    pub in_flight: usize,
    /// Long messages between members are split into parts of this many bytes: 64 KiB.
    pub part_bytes: usize,
    /// How long a command waits for a leader, ms: 2,000.
    pub leader_wait_ms: u64,
    /// A snapshot is taken after this many bytes of log: 64 MiB …
    pub snapshot_bytes: u64,
    /// … or this many events, whichever comes first: 200,000. Snapshots that take long are spaced
    /// further apart.
    pub snapshot_events: u64,
    /// Interval in ms at which the leader attests a checkpoint, if anything changed: 60,000; 0 =
    /// only on demand.
    pub checkpoint_ms: u64,
    /// Number of snapshots kept, at least 2: 3.
    pub snapshots_kept: usize,
    /// Older snapshots are retained about this many events apart, for queries of the past: 200,000.
    pub retained_snapshot_events: u64,
    /// Number of entries that the purge marker stays behind the snapshot, so that a short outage
    /// needs no snapshot transfer: 1,000,000.
    pub purge_behind: u64,
    /// Interval in ms at which a member with incomplete history requests older events from the
    /// others: 10,000; 0 = never.
    pub backfill_ms: u64,
    /// Approximate size of one backfill chunk in bytes: 32 MiB.
    pub backfill_bytes: u64,
    /// Retention in ms; older events may be trimmed. 0 = keep all.
    pub history_ms: u64,
    /// Interval in ms at which the leader applies the retention and every member trims: 60,000.
    pub history_check_ms: u64,
    /// History is pinned from this event on, until [`crate::Member::history_hold`] changes it.
    /// [`u64::MAX`] pins nothing.
    pub history_held: u64,
    /// Delay in ms before a single-member log moves to a new feature level. Until then a rollback
    /// to the older version is possible. 0 = immediately.
    pub level_hold_ms: u64,
    /// Emulates a version with this feature level; `None` = this version.
    pub level: Option<u32>,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            tail_bytes: 16 << 20,
            queue: 16_384,
            entry_commands: 512,
            entry_bytes: 1 << 20,
            command_bytes: 4 << 20,
            in_flight: 4,
            part_bytes: 64 << 10,
            leader_wait_ms: 2_000,
            snapshot_bytes: 64 << 20,
            snapshot_events: 200_000,
            checkpoint_ms: 60_000,
            snapshots_kept: 3,
            retained_snapshot_events: 200_000,
            purge_behind: 1_000_000,
            backfill_ms: 10_000,
            backfill_bytes: 32 << 20,
            history_ms: 0,
            history_check_ms: 60_000,
            history_held: u64::MAX,
            level_hold_ms: 0,
            level: None,
        }
    }
}

impl Limits {
    /// The highest supported feature level.
    pub(crate) fn known_level<M: StateMachine>(&self) -> u32 {
        self.level.unwrap_or(M::LEVEL)
    }

    /// Maximum number of events between retained snapshots. The margin accepts a regular snapshot that is slightly late.
    pub fn snapshot_gap_max(&self) -> u64 {
        self.retained_snapshot_events.saturating_add(self.retained_snapshot_events / 8)
    }

    /// Clamps the limits to what the formats allow (an entry's frame is at most 8 MiB) and to
    /// values that allow progress.
    pub(crate) fn clamped(mut self) -> Self {
        self.segment_bytes = self.segment_bytes.max(4 << 10);
        self.queue = self.queue.max(1);
        self.entry_commands = self.entry_commands.max(1);
        self.entry_bytes = self.entry_bytes.clamp(1, 2 << 20);
        self.command_bytes = self.command_bytes.clamp(1, 4 << 20);
        self.in_flight = self.in_flight.max(1);
        self.part_bytes = self.part_bytes.max(1);
        self.snapshots_kept = self.snapshots_kept.max(2);
        self.retained_snapshot_events = self.retained_snapshot_events.max(1);
        self
    }
}

/// Raft's timeouts in milliseconds. A leader is considered lost after `election_max_ms` plus a
/// random election timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// Heartbeat interval: 250.
    pub heartbeat_ms: u64,
    /// Shortest election timeout: 400.
    pub election_min_ms: u64,
    /// Longest election timeout: 700.
    pub election_max_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat_ms: 250, election_min_ms: 400, election_max_ms: 700 }
    }
}

/// An applied entry, as passed to observers.
pub struct Applied<M: StateMachine> {
    /// The head after the entry.
    pub head: Arc<Head<M::State>>,
    /// Its events, in order. Empty if a snapshot was installed, in which case anything may have
    /// changed.
    pub events: Events<M::Event>,
    /// The encoded events, in order.
    pub raw: Arc<[Bytes]>,
    /// Its index in the Raft log.
    pub index: u64,
}

/// Called after each applied entry, in order, before the writers get their responses. Must be quick
/// and must not block.
pub type Observer<M> = Arc<dyn Fn(&Applied<M>) + Send + Sync>;

/// The events of one command or entry. Cheap to clone; derefs to a slice.
pub struct Events<E> {
    all: Arc<Vec<E>>,
    range: Range<usize>,
}

impl<E> Events<E> {
    pub(crate) fn new(all: Arc<Vec<E>>, range: Range<usize>) -> Self {
        Self { all, range }
    }

    pub(crate) fn of(all: Vec<E>) -> Self {
        let range = 0..all.len();
        Self { all: Arc::new(all), range }
    }
}

impl<E> Clone for Events<E> {
    fn clone(&self) -> Self {
        Self { all: self.all.clone(), range: self.range.clone() }
    }
}

impl<E> Deref for Events<E> {
    type Target = [E];
    fn deref(&self) -> &[E] {
        self.all.get(self.range.clone()).unwrap_or_default()
    }
}

impl<E: std::fmt::Debug> std::fmt::Debug for Events<E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.deref().fmt(f)
    }
}

pub struct Options<M: StateMachine> {
    /// This member's id, which must never be reused.
    pub member: u64,
    /// The address at which other members reach it.
    pub address: String,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    /// Makes it the only voter of a new cluster if the data directory is empty.
    pub initialize: bool,
    /// Called for every entry applied after recovery.
    pub observers: Vec<Observer<M>>,
    pub limits: Limits,
    pub timing: Timing,
    /// Injected bugs.
    pub faults: FaultInjection,
}

impl<M: StateMachine> Options<M> {
    /// Options for the only member of a new or existing log on `disk`, with the system clock and
    /// default limits.
    pub fn single(disk: Arc<dyn Disk>) -> Self {
        Self {
            member: 1,
            address: String::new(),
            disk,
            clock: Arc::new(SystemClock::default()),
            initialize: true,
            observers: Vec::new(),
            limits: Limits::default(),
            timing: Timing::default(),
            faults: FaultInjection::default(),
        }
    }
}
