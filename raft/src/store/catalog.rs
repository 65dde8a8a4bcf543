//! The catalog of the log's files: block offsets, truncated entries, and the marks that result from
//! the records.

use crate::disk::File;
use crate::store::codec::Record;
use crate::types::{LogId, Vote};
use cvlan_base::id::Seq;
use std::sync::Arc;

/// Distance in bytes between the points of the sparse index.
const INDEX_INTERVAL_BYTES: u64 = 64 << 10;

/// The newest vote and log positions.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Marks {
    pub(crate) vote: Option<Vote>,
    pub(crate) purged: Option<LogId>,
    pub(crate) committed: Option<LogId>,
    pub(crate) last: Option<LogId>,
}

impl Marks {
    pub(crate) fn record(&self) -> Record {
        let id = |id: &Option<LogId>| id.as_ref().map(Into::into);
        Record::Start {
            vote: self.vote.as_ref().map(Into::into),
            purged: id(&self.purged),
            committed: id(&self.committed),
            last: id(&self.last),
        }
    }
}

/// One file of the log.
pub(crate) struct Segment {
    pub(crate) file: Arc<dyn File>,
    pub(crate) len: u64,
    /// The offset after the last written block.
    pub(crate) end: u64,
    pub(crate) points: Vec<IndexPoint>,
    /// The lowest entry index among its points.
    pub(crate) lowest: u64,
    /// The highest entry index in it, including truncated entries.
    pub(crate) highest: Option<u64>,
}

/// The offset of a block, with its first entry and first event (0 if it has none).
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexPoint {
    pub(crate) index: u64,
    pub(crate) seq: Seq,
    pub(crate) time_ms: u64,
    pub(crate) at: u64,
}

/// A truncation: entries before this offset with an index above `after` are void.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Truncation {
    pub(crate) segment: u64,
    pub(crate) at: u64,
    pub(crate) after: Option<u64>,
}

impl Segment {
    pub(crate) fn new(file: Arc<dyn File>, len: u64, end: u64) -> Self {
        Self { file, len, end, points: Vec::new(), lowest: 0, highest: None }
    }

    /// Adds an index point for a block, if the last point is far enough away. Only then is `probe`
    /// called for its first event.
    pub(crate) fn add_index_point(
        &mut self,
        index: u64,
        probe: impl FnOnce() -> Option<(Seq, u64)>,
        at: u64,
    ) {
        if self.points.last().is_some_and(|last| at - last.at < INDEX_INTERVAL_BYTES) {
            return;
        }
        let (seq, time_ms) = probe().unwrap_or_default();
        self.lowest = if self.points.is_empty() { index } else { self.lowest.min(index) };
        self.points.push(IndexPoint { index, seq, time_ms, at });
    }
}
