//! The marker of a log that lacks entries which its member had acknowledged, because the directory
//! is an older copy. Such a member must not vote again, so it does not start.

use crate::disk::Files;
use std::io;

const MARKER_PATH: &str = "log/regressed";

/// Creates the marker, durably.
pub(crate) fn mark(files: &dyn Files) -> io::Result<()> {
    files.create(MARKER_PATH, 0)?.sync()?;
    files.sync_dir("log")
}

/// Returns true if a listing of `log/` has the marker.
pub(crate) fn is_marked(names: &[String]) -> bool {
    names.iter().any(|name| Some(name.as_str()) == MARKER_PATH.strip_prefix("log/"))
}

/// Removes the marker when the log starts a new epoch, in which it has made no promises.
pub(crate) fn unmark(files: &dyn Files, names: &[String]) -> io::Result<()> {
    if is_marked(names) {
        files.remove(MARKER_PATH)?;
        files.sync_dir("log")?;
    }
    Ok(())
}
