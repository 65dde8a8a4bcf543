//! The marker of a log that lacks entries which its member had acknowledged, because the directory
//! is an older copy. Such a member must not vote again, so it does not start.

use crate::disk::Files;
use std::io;

const MARK: &str = "log/regressed";

/// Creates the marker, durably.
pub(crate) fn mark(files: &dyn Files) -> io::Result<()> {
    files.create(MARK, 0)?.sync()?;
    files.sync_folder("log")
}

/// Returns true if a listing of `log/` has the marker.
pub(crate) fn is_marked(names: &[String]) -> bool {
    names.iter().any(|name| Some(name.as_str()) == MARK.strip_prefix("log/"))
}

/// Removes the marker when the log starts a new epoch, in which it has made no promises.
pub(crate) fn unmark(files: &dyn Files, names: &[String]) -> io::Result<()> {
    if is_marked(names) {
        files.remove(MARK)?;
        files.sync_folder("log")?;
    }
    Ok(())
}
