//! Removes old files, whole and oldest first: backfilled ones before the log's own.

use crate::disk::Files;
use crate::store::backfilled::backfill_file_name;
use crate::store::catalog::Segment;
use crate::store::segment::segment_name;
use crate::store::state::WalState;
use crate::store::wal::Wal;
use crate::sync::lock;
use crate::types::index;
use std::io;

impl Wal {
    /// The number of files that hold only entries before `bound`, which must not be above the purge
    /// marker.
    pub(crate) fn trimmable(&self, bound: u64) -> usize {
        let state = lock(&self.state);
        let (backfilled, segments) = state.files_before(bound);
        backfilled.len() + segments.len()
    }

    /// The oldest entry that remains after trimming to `bound`; `None` if no file would be removed.
    pub(crate) fn oldest_after(&self, bound: u64) -> Option<u64> {
        let state = lock(&self.state);
        let (backfilled, segments) = state.files_before(bound);
        let kept = state.backfilled.keys().find(|first| !backfilled.contains(first)).copied();
        let left = state.segments.range(segments.last().map_or(0, |last| last + 1)..);
        let point = || {
            left.filter_map(|(_, segment)| segment.points.first()).map(|point| point.index).next()
        };
        (backfilled.len() + segments.len() > 0)
            .then(|| kept.unwrap_or_else(|| point().unwrap_or(state.base()).max(state.base())))
    }

    /// Durably removes those files, oldest first, and returns their number. Runs on the disk's
    /// lane.
    pub(crate) fn trim(&self, files: &dyn Files, bound: u64) -> io::Result<usize> {
        let (backfilled, segments) = lock(&self.state).files_before(bound);
        // Each removal is durable before the next one, so the remaining files stay contiguous after
        // a crash.
        for first in &backfilled {
            ignore_not_found(files.remove(&backfill_file_name(*first)))?;
            files.sync_dir("past")?;
            lock(&self.state).backfilled.remove(first);
        }
        self.remove(files, &segments)?;
        Ok(backfilled.len() + segments.len())
    }

    /// Removes the segments that a snapshot has replaced: they are no longer part of history. Runs
    /// on the disk's lane.
    pub(crate) fn remove_superseded(&self, files: &dyn Files) -> io::Result<()> {
        let superseded = lock(&self.state).superseded();
        self.remove(files, &superseded)
    }

    /// Removes the log's oldest files, by their numbers.
    fn remove(&self, files: &dyn Files, segments: &[u64]) -> io::Result<()> {
        for number in segments {
            ignore_not_found(files.remove(&segment_name(*number)))?;
            files.sync_dir("log")?;
            let mut state = lock(&self.state);
            state.segments.remove(number);
            state.cuts.retain(|cut| cut.segment > *number);
        }
        Ok(())
    }
}

/// A missing file was removed by an earlier attempt that failed to sync the directory.
fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

impl WalState {
    /// The numbers of the backfilled files and of the segments that hold only entries before
    /// `bound`. Segments are included only if all backfilled files are.
    fn files_before(&self, bound: u64) -> (Vec<u64>, Vec<u64>) {
        let base = self.base();
        let ends = self.backfilled.keys().skip(1).copied().chain([base]);
        let backfilled: Vec<u64> = self
            .backfilled
            .keys()
            .copied()
            .zip(ends)
            .take_while(|(_, end)| *end <= bound)
            .map(|(f, _)| f)
            .collect();
        let segments = if backfilled.len() == self.backfilled.len() {
            self.segments_before(bound)
        } else {
            Vec::new()
        };
        (backfilled, segments)
    }

    fn segments_before(&self, bound: u64) -> Vec<u64> {
        let active = self.active().map_or(0, |(number, _)| number);
        let is_before = |number: u64, segment: &Segment| {
            number < active && segment.highest.is_none_or(|h| h < bound)
        };
        self.segments
            .iter()
            .take_while(|(number, s)| is_before(**number, s))
            .map(|(number, _)| *number)
            .collect()
    }

    /// Files below the floor, once the reason for the floor is on disk.
    fn superseded(&self) -> Vec<u64> {
        let purged = index(&self.written.purged).map_or(0, |purged| purged + 1);
        if self.floor == 0 || purged < self.floor {
            Vec::new()
        } else {
            self.segments_before(self.floor)
        }
    }
}
