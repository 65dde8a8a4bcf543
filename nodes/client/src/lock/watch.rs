//! Follows the lock file. The file, its directory and the target of a link can all appear later.

use super::{LockFile, may_exist, read_trusted};
use cvlan_system::changes::wait_for_file;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// The delay before a poll. It lets an editor finish, and applies by itself to a file that cannot be watched.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An editor may rename the file before it writes the new one. That must not unlock the machine.
const ABSENCE_MIN: Duration = Duration::from_millis(400);
/// A failed read may succeed later without a change of the file.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

pub struct LockWatch {
    path: PathBuf,
    current: Option<Arc<LockFile>>,
    /// Of the file and its directory, before the last read.
    stamps: [Option<Stamp>; 2],
    /// Set after a failed read.
    retry_at: Option<Instant>,
    absent_since: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    inode: u64,
    changed: [i64; 2],
    /// Two writes can have one timestamp, so the file is read again when this ends.
    is_recent: bool,
}

impl Stamp {
    fn of(metadata: Metadata) -> Self {
        let now_s = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
        let changed = [metadata.ctime(), metadata.ctime_nsec()];
        Self { inode: metadata.ino(), changed, is_recent: metadata.ctime() == now_s }
    }
}

impl LockWatch {
    pub fn new(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let stamps = stamps(&path);
        let current = load(&path);
        let mut watch = Self { path, current, stamps, retry_at: None, absent_since: None };
        watch.plan_retry(Instant::now());
        watch
    }

    /// `None` while the machine is not locked.
    pub fn current(&self) -> Option<&Arc<LockFile>> {
        self.current.as_ref()
    }

    /// Returns when [`Self::poll`] is due.
    pub fn wait(&self) -> impl Future<Output = ()> + use<> {
        let (path, known) = (self.path.clone(), self.stamps);
        let is_settled = self.retry_at.is_none() && !known.iter().flatten().any(|it| it.is_recent);
        async move {
            if is_settled {
                wait_for_file(&path, || stamps(&path) != known).await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns true if the lock has changed.
    pub fn poll(&mut self, now: Instant) -> bool {
        let stamps = stamps(&self.path);
        if stamps == self.stamps && self.retry_at.is_none_or(|at| now < at) {
            self.absent_since = None;
            return false;
        }
        let found = load(&self.path);
        let is_removed = found.is_none() && self.current.is_some();
        if is_removed && now - *self.absent_since.get_or_insert(now) < ABSENCE_MIN {
            return false;
        }

        self.absent_since = None;
        self.stamps = stamps;
        let has_changed = std::mem::replace(&mut self.current, found) != self.current;
        self.plan_retry(now);
        has_changed
    }

    fn plan_retry(&mut self, now: Instant) {
        let is_damaged = self.current.as_ref().is_some_and(|it| it.error.is_some());
        self.retry_at = is_damaged.then(|| now + RETRY_INTERVAL);
    }
}

fn stamps(path: &Path) -> [Option<Stamp>; 2] {
    [Some(path), path.parent()].map(|it| it?.metadata().ok().map(Stamp::of))
}

fn load(path: &Path) -> Option<Arc<LockFile>> {
    may_exist(path).then(|| {
        let parsed = read_trusted(path).and_then(|bytes| LockFile::parse(&bytes));
        Arc::new(parsed.unwrap_or_else(|error| LockFile::damaged(format!("{error:#}"))))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn only_a_lasting_absence_unlocks() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock");
        let now = Instant::now();
        fs::write(&path, "self 10.0.0.1").unwrap();
        let mut watch = LockWatch::new(&path);

        fs::remove_file(&path).unwrap();
        assert!(!watch.poll(now) && watch.current().is_some());
        assert!(watch.poll(now + POLL_INTERVAL) && watch.current().is_none());

        std::os::unix::fs::symlink("missing", &path).unwrap();
        assert!(LockWatch::new(&path).current().unwrap().error.is_some());
    }
}
