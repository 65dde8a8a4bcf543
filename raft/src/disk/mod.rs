//! The storage abstraction. Everything that may block runs as a job on a [`Disk`], and accesses
//! storage only through the [`Files`] passed to it.
//!
//! ```text
//! async code ── Disk::run(lane, job) ──► lane: jobs in order ──► Files, File: blocking calls
//!      ▲                                                                │
//!      └──────────────── oneshot, IOFlushed, … sent by the job ◄────────┘
//! ```
//! [`FileDisk`] has one thread per lane. A simulated disk runs each job in its own task after a
//! seeded delay, tracks unsynced data, and can fail or crash at any call. [`SledDisk`] keeps the
//! log in a database and the rest in files. Framing, checksums, batching, torn-tail recovery and
//! segment selection are in [`crate::store`], independent of the implementation.
//!
//! An implementation guarantees that `sync` makes all earlier writes to that file durable, and that
//! `sync_dir` makes earlier creations, renames and removals in that directory durable. Unsynced
//! bytes have no guarantee: any subset of their sectors may survive a crash.

mod choice;
mod file;
mod lanes;
mod sled;

pub use crate::log_store::LogStore;
pub use file::FileDisk;
pub use sled::SledDisk;

use openraft::AsyncRuntime;
use openraft::async_runtime::OneshotSender;
use openraft::type_config::TypeConfigExt;
use rustix::fs::statvfs;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// The database's path within the data directory.
pub(crate) const SLED: &str = "log/sled";

/// Bytes that must stay free; a write that would leave less is rejected up front. Other programs
/// need space too, and sled is unusable until reopened if it runs out mid-operation.
const RESERVE_BYTES: u64 = 16 << 20;

/// A job's queue. Jobs of one lane run sequentially; lanes run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lane {
    /// Log writes, on the callers' critical path.
    Log,
    /// Reads of history.
    Read,
    /// Background work: snapshots, digests and preallocating the next segment.
    Work,
    /// Replays for queries of the past, which must delay neither replication nor background work.
    Replay,
}

/// Work that may block.
pub type Job = Box<dyn FnOnce(&dyn Files) + Send>;

/// Called once the storage is released and another member may open it.
pub type Freed = Box<dyn FnOnce() + Send>;

/// Runs jobs.
pub trait Disk: Send + Sync + 'static {
    /// Queues `job` at the end of its lane without blocking. A closed disk drops the job.
    fn run(&self, lane: Lane, job: Job);

    /// Finishes the queued jobs, releases the storage and calls `freed`, even if other handles to
    /// the disk remain. Later jobs are dropped.
    fn close(&self, freed: Freed) {
        freed();
    }
}

/// A directory of files. Names are relative, with at most one subdirectory: `log/0000000001.seg`.
pub trait Files {
    /// Long background jobs call this often to yield the CPU.
    fn yield_cpu(&self) {}

    /// The free space of the file system, if it is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Lists a directory's names in order; empty if it does not exist.
    fn list(&self, dir: &str) -> io::Result<Vec<String>>;

    /// Durably creates a directory unless it exists.
    fn create_dir(&self, dir: &str) -> io::Result<()>;

    /// Opens a file for reading and writing.
    fn open(&self, name: &str) -> io::Result<Arc<dyn File>>;

    /// Creates or replaces a file of `len` zero bytes. The zeros are really written, so that a
    /// later sync needs no metadata update.
    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn File>>;

    /// Renames a file, replacing any existing target.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes a directory's entries durable.
    fn sync_dir(&self, dir: &str) -> io::Result<()>;
}

/// An open file. Its methods block and must be called only in jobs.
pub trait File: Send + Sync {
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills `buf` from offset `at`. A short read is an error.
    fn read_at(&self, at: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Writes all of `bytes` at `at`.
    fn write_at(&self, at: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes what was written durable.
    fn sync(&self) -> io::Result<()>;
}

/// Runs `job` on the disk and returns its result.
pub(crate) async fn on_disk<RT: AsyncRuntime, T: Send + 'static>(
    disk: &Arc<dyn Disk>,
    lane: Lane,
    job: impl FnOnce(&dyn Files) -> T + Send + 'static,
) -> io::Result<T> {
    let (tx, rx) = crate::types::Cfg::<RT>::oneshot();
    disk.run(
        lane,
        Box::new(move |files| {
            let _ = tx.send(job(files));
        }),
    );
    rx.await.map_err(|_| io::Error::other("the disk is closed"))
}

/// Returns an error if the file system of `dir` lacks space for this many more bytes.
fn check_free_space(dir: &Path, bytes: u64) -> io::Result<()> {
    let disk = statvfs(dir)?;
    if disk.f_bavail.saturating_mul(disk.f_frsize) < bytes.saturating_add(RESERVE_BYTES) {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(())
}

/// Returns true for a transient error: a full disk or quota, or no free file descriptors (ENFILE,
/// EMFILE on Linux). A log block that hit one is rewritten in full.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
        || matches!(error.raw_os_error(), Some(23 | 24))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_transient_out_of_space_errors_are_recognised() {
        // ENFILE, EMFILE, ENOSPC, EDQUOT; EIO, EFBIG, EROFS.
        for (code, passes) in
            [(23, true), (24, true), (28, true), (122, true), (5, false), (27, false), (30, false)]
        {
            assert_eq!(is_out_of_space(&io::Error::from_raw_os_error(code)), passes, "{code}");
        }
        assert!(is_out_of_space(&io::ErrorKind::StorageFull.into()));
    }
}
