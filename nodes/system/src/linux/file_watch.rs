//! Detects when a file is written or replaced (inotify(7)).

use super::readable;
use crate::tick;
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

/// In a directory, these replace a file or create one.
const NEW_ENTRIES: WatchFlags = WatchFlags::CREATE.union(WatchFlags::MOVED_TO);

/// Watches one file until its first change.
pub struct FileWatch(Option<AsyncFd<OwnedFd>>);

impl FileWatch {
    /// If the file is missing or the inotify limit is reached, no change is ever reported.
    pub fn new(path: &Path) -> Self {
        let watch = subscribe([(path, CHANGES)])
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

/// Returns when a file may have been created, changed or removed, or when `has_changed` is true at the start or at a tick.
///
/// It returns at once if the path has a symbolic link or cannot be watched, so the caller must pause between two calls.
/// Only a tick reveals a mount, or a change by another host.
pub async fn wait_for_file(path: &Path, has_changed: impl Fn() -> bool) {
    if has_changed() {
        return;
    }
    let mut ancestors = path.ancestors().skip(1);
    let Some(directory) = ancestors.find(|it| it.symlink_metadata().is_ok()) else { return };
    let file = path.symlink_metadata().is_ok().then_some((path, CHANGES));
    let nearest = if file.is_some() { path } else { directory };
    if !nearest.canonicalize().is_ok_and(|real| real == nearest) {
        return;
    }
    let of_directory = CHANGES.difference(WatchFlags::MODIFY).union(NEW_ENTRIES);
    let Ok(events) = subscribe(file.into_iter().chain([(directory, of_directory)])) else { return };
    // The next part of the path may have appeared before the subscription.
    let child = path.ancestors().take_while(|it| *it != directory).last();
    if file.is_none() && child.is_some_and(|it| it.symlink_metadata().is_ok()) {
        return;
    }
    while !has_changed() {
        tokio::select! {
            _ = events.readable() => return,
            () = tick::sleep(tick::INTERVAL) => {}
        }
    }
}

fn subscribe<'a>(
    paths: impl IntoIterator<Item = (&'a Path, WatchFlags)>,
) -> io::Result<AsyncFd<OwnedFd>> {
    let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    for (path, flags) in paths {
        inotify::add_watch(&events, path, flags)?;
    }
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

    #[tokio::test]
    async fn a_file_is_awaited_from_before_its_directory_exists() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().canonicalize().unwrap().join("directory");
        let (path, moved) = (directory.join("file"), directory.with_extension("old"));
        let changes: [&dyn Fn() -> io::Result<()>; 6] = [
            &|| fs::create_dir(&directory),
            &|| fs::write(&path, "one"),
            &|| fs::write(&path, "two"),
            &|| fs::remove_file(&path),
            &|| fs::rename(&directory, &moved),
            &|| std::os::unix::fs::symlink(&moved, &directory),
        ];
        for (at, change) in changes.iter().enumerate() {
            let mut wait = std::pin::pin!(wait_for_file(&path, || false));
            let early = timeout(Duration::from_millis(20), &mut wait).await;
            assert!(early.is_err(), "{at}: nothing has changed yet");
            change().unwrap();
            timeout(TEST_TIMEOUT, wait).await.expect("a change");
        }
        timeout(TEST_TIMEOUT, wait_for_file(&path, || false)).await.expect("a link is polled");
    }
}
