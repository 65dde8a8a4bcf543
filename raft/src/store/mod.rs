//! The embedded log: a segmented write-ahead log, and the snapshots beside it.
//!
//! ```text
//! append, vote, truncate, purge ─► one ordered queue ─► block being filled ─► block being written ─► callbacks
//!                                                       readable at once      one write, one sync
//! ```
//! | file | job |
//! |---|---|
//! | `codec`, `segment` | the format of a record, and of a segment's blocks |
//! | `catalog`, `state` | the log in memory: its files, its newest entries, the block being filled |
//! | `wal`, `preallocate` | writes blocks, and preallocates the next segment |
//! | `open` | recovers the log from a directory |
//! | `history`, `backfilled`, `trim` | older entries: reads them, adds those from other members, removes them |
//! | `log` | openraft's storage traits |
//! | `snapshot` | saved heads |
//! | `regressed` | the marker of a log restored from an older copy |
//! | `fork_marker` | the marker of a log with events that the cluster lost |
//! | `raw_log` | the log without Raft |
//!
//! Invariants: all writes, including votes, go through one queue in order. A record is acknowledged
//! only after it and everything before it is synced. The log has no gaps. A purge removes no
//! entries; it only hides them from openraft.

pub(crate) mod backfilled;
pub(crate) mod catalog;
pub mod codec;
pub(crate) mod fork_marker;
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod open;
mod preallocate;
#[cfg(feature = "test-support")]
pub mod raw_log;
pub(crate) mod regressed;
pub mod segment;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod trim;
pub(crate) mod wal;

#[cfg(test)]
mod tests;
