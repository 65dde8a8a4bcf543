//! Detects when a file is written or replaced (inotify(7)).

use super::readable;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use tokio::io::unix::AsyncFd;

/// Opening and reading do not count. Replacing a file unlinks it, which changes its link count.
const CHANGES: WatchFlags = WatchFlags::MODIFY
    .union(WatchFlags::ATTRIB)
    .union(WatchFlags::MOVE_SELF)
    .union(WatchFlags::DELETE_SELF);

/// Watches one file until its first change.
pub struct FileWatch(Option<AsyncFd<OwnedFd>>);

impl FileWatch {
    /// If the file is missing or the inotify limit is reached, no change is ever reported.
    pub fn new(path: &Path) -> Self {
        let watch = subscribe(path)
            .inspect_err(|error| tracing::debug!(%error, "cannot watch {}", path.display()));
        Self(watch.ok())
    }

    /// Returns once the file has changed. Cancel-safe.
    pub async fn changed(&self) {
        if let Some(events) = &self.0
            && events.readable().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

fn subscribe(path: &Path) -> io::Result<AsyncFd<OwnedFd>> {
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    inotify::add_watch(&events, path, CHANGES)?;
    readable(events)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_testkit::TEST_TIMEOUT;
    use std::fs;
    use std::time::Duration;
    use tokio::time::timeout;

    #[tokio::test]
    async fn a_change_is_seen_whether_the_file_is_written_replaced_or_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, other) = (dir.path().join("hosts"), dir.path().join("other"));
        fs::write(&path, "one").unwrap();
        fs::write(&other, "two").unwrap();
        let changes: [&dyn Fn() -> io::Result<()>; 3] =
            [&|| fs::write(&path, "three"), &|| fs::rename(&other, &path), &|| {
                fs::remove_file(&path)
            }];
        for (at, change) in changes.iter().enumerate() {
            let watch = FileWatch::new(&path);
            fs::read(&path).unwrap();
            let early = timeout(Duration::from_millis(20), watch.changed()).await;
            assert!(early.is_err(), "{at}: nothing has changed yet");
            change().unwrap();
            timeout(TEST_TIMEOUT, watch.changed()).await.expect("a change");
        }
        let missing = FileWatch::new(&path);
        assert!(timeout(Duration::from_millis(20), missing.changed()).await.is_err());
    }
}
