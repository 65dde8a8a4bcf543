//! A member's status and its counters, each of which costs one atomic.

use crate::sync::lock;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Buckets of a [`Histogram`]: bucket `n` counts values in `[2^(n-1), 2^n)`, bucket 0 the zeros.
pub const BUCKETS: usize = 32;

/// A histogram with power-of-two buckets.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    sum: AtomicU64,
}

/// The counts of a [`Histogram`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub buckets: [u64; BUCKETS],
    pub sum: u64,
}

impl Histogram {
    pub fn add(&self, value: u64) {
        let bucket = (u64::BITS - value.leading_zeros()) as usize;
        if let Some(count) = self.buckets.get(bucket.min(BUCKETS - 1)) {
            count.fetch_add(1, Relaxed);
        }
        self.sum.fetch_add(value, Relaxed);
    }

    pub fn counts(&self) -> Counts {
        Counts {
            buckets: std::array::from_fn(|n| self.buckets.get(n).map_or(0, |c| c.load(Relaxed))),
            sum: self.sum.load(Relaxed),
        }
    }
}

impl Counts {
    /// Returns the number of recorded values.
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// Returns the upper bound of the bucket that contains the `q`-quantile, or 0 if empty.
    pub fn quantile(&self, q: f64) -> u64 {
        let rank = (self.count() as f64 * q).ceil() as u64;
        let mut seen = 0;
        for (n, count) in self.buckets.iter().enumerate() {
            seen += count;
            if seen >= rank && seen > 0 {
                return (1u64 << n) - 1;
            }
        }
        0
    }
}

/// Counters of a member.
#[derive(Debug, Default)]
pub struct Stats {
    /// Duration of each group commit of the log (write + sync), µs.
    pub sync_us: Histogram,
    /// Bytes of each group commit.
    pub sync_bytes: Histogram,
    /// Events per entry.
    pub entry_events: Histogram,
    /// Time from proposing an entry to applying it locally, µs. This includes making it durable on
    /// a quorum.
    pub commit_us: Histogram,
    /// Entries proposed by this member.
    pub entries: AtomicU64,
    /// Commands completed, whether executed, without effect or rejected.
    pub commands: AtomicU64,
    /// Entries skipped because they continued a different history.
    pub skipped: AtomicU64,
    /// Unauthorized requests from other members.
    pub not_allowed: AtomicU64,
    pub(crate) past_events: AtomicU64,
    /// Duration of the last snapshot (save, compress, write), µs.
    pub snapshot_us: AtomicU64,
    /// Why the last snapshot could not be written.
    pub(crate) snapshot_error: Mutex<Option<String>>,
}

impl Stats {
    pub(crate) fn snapshot_failed(&self, why: Option<String>) {
        *lock(&self.snapshot_error) = why;
    }
}

/// The role of a member in its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    /// Replicates the log but does not vote.
    Learner,
    Stopped,
}

impl Role {
    /// Returns the stable name of the role.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
            Self::Stopped => "stopped",
        }
    }
}

/// Committed events that a member has and the leader's log lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostEvents {
    /// The first lost event. It is `last + 1` if the lost entries have no events.
    pub first: u64,
    /// The last event in that member's log.
    pub last: u64,
    /// False if the logs could not be compared in full. The leader may then have the earlier events.
    pub exact: bool,
}

impl LostEvents {
    /// Describes the loss and the remedy, for logs and health checks.
    pub fn explain(&self) -> String {
        format!(
            "{self}; this controller keeps its log and has stopped replicating: see \"Lost events\" in docs/cluster.md"
        )
    }
}

impl fmt::Display for LostEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, exact } = *self;
        f.write_str("the cluster lost ")?;
        match first.cmp(&last) {
            std::cmp::Ordering::Greater => write!(f, "committed log entries after event {last}"),
            std::cmp::Ordering::Equal => write!(f, "acknowledged event {last}"),
            std::cmp::Ordering::Less if exact => write!(f, "acknowledged events {first} to {last}"),
            std::cmp::Ordering::Less => {
                write!(f, "some or all of the acknowledged events {first} to {last}")
            }
        }
    }
}

/// Another cluster member, as seen by this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    pub id: u64,
    /// The member's address, or empty if unknown.
    pub address: String,
    /// The member is a voter.
    pub voter: bool,
    /// Time since the member was last seen, ms. `None` if it has not been seen since startup.
    pub last_seen_ms: Option<u64>,
    /// Time since its last response, ms. A member that sends requests but does not respond does not
    /// count as alive.
    pub last_response_ms: Option<u64>,
    /// Its wall clock minus the local one, ms.
    pub skew_ms: Option<i64>,
    /// The last entry that it is known to have. Only the leader knows this.
    pub matched: Option<u64>,
    /// Number of entries that it lacks. Only the leader knows this.
    pub behind: Option<u64>,
    /// It lost entries that it had acknowledged, and does not count until it is rebuilt. Only the
    /// leader knows this.
    pub regressed: bool,
    /// It has stopped replicating, because the cluster lost these events of its log.
    pub lost_events: Option<LostEvents>,
}

/// The current status of a member.
#[derive(Clone, Debug)]
pub struct Status {
    pub role: Role,
    pub member: u64,
    pub term: u64,
    pub leader: Option<u64>,
    /// Time since entries, a heartbeat or a snapshot last arrived from a leader, ms. `None` if none
    /// has arrived since startup.
    pub leader_seen_ms: Option<u64>,
    /// This member was removed from the cluster and serves no writes.
    pub removed: bool,
    /// The first event in the local history.
    pub history_from: u64,
    /// The log's current feature level.
    pub feature_level: u32,
    /// The highest feature level that this version supports.
    pub known_level: u32,
    /// The other members.
    pub peers: Vec<PeerStatus>,
    /// This member is the leader and its term is open for commands.
    pub writable: bool,
    /// How far the local clock is behind a majority of voters, ms. 0 if it is correct or the voters
    /// disagree.
    pub clock_offset_ms: i64,
    /// Last entry in its log.
    pub last_index: u64,
    /// Last entry known to be committed.
    pub committed_index: u64,
    /// Last entry applied.
    pub applied_index: u64,
    /// Number of entries that the leader reports as committed and that are not yet applied locally.
    pub behind: u64,
    /// This member lost entries that it had acknowledged (its directory is an older copy). It does
    /// not vote until it is rebuilt.
    pub regressed: bool,
    /// This member has stopped replicating, because the leader lacks entries that are committed here.
    pub forked: bool,
    /// The events in those entries, once they are determined.
    pub lost_events: Option<LostEvents>,
    /// Last entry that the purge marker covers.
    pub purged_index: u64,
    /// Bytes of all segments, preallocated ones included. For sled this is the length of the files
    /// in the database, not the space that sled uses on disk.
    pub log_bytes: u64,
    pub segments: u64,
    /// Last entry in the newest snapshot.
    pub snapshot_index: Option<u64>,
    /// Last event in the newest snapshot.
    pub snapshot_seq: Option<u64>,
    /// Age of the newest snapshot, ms, if it was created since startup.
    pub snapshot_age_ms: Option<u64>,
    /// Why the last snapshot could not be written.
    pub snapshot_error: Option<String>,
    /// Number of queued commands.
    pub queue: usize,
    /// Number of in-flight entries.
    pub in_flight: usize,
    /// The disk has no free space for the log.
    pub disk_full: bool,
    /// The write of the log's newest block has neither completed nor failed for several seconds.
    pub disk_stalled: bool,
    /// The checkpoint at which this replica's state was found to differ.
    pub diverged: Option<u64>,
    /// Why the member stopped.
    pub fatal: Option<String>,
    /// Duration of group commits, µs.
    pub sync_us: Counts,
    /// Bytes of group commits.
    pub sync_bytes: Counts,
    /// Events per entry.
    pub entry_events: Counts,
    /// Time from proposing an entry to applying it, µs.
    pub commit_us: Counts,
    /// Entries proposed by this member.
    pub entries: u64,
    /// Commands completed by this member.
    pub commands: u64,
    /// Entries skipped by this member.
    pub skipped: u64,
    /// Unauthorized requests from other members that this member rejected.
    pub not_allowed: u64,
    /// Events replayed for queries of the past.
    pub past_events: u64,
    /// Separately loaded past states in memory, at most [`crate::PAST_STRETCHES_MAX`].
    pub past_stretches: usize,
}
