//! The mark of a log that lacks what its member had acknowledged: an older copy of the folder. A
//! member with this mark must not vote again, so it does not start.

use crate::disk::Files;
use std::io;

const MARK: &str = "log/regressed";

/// Makes the mark, durably.
pub(crate) fn mark(files: &dyn Files) -> io::Result<()> {
    files.create(MARK, 0)?.sync()?;
    files.sync_folder("log")
}

/// Returns true if a listing of `log/` has the mark.
pub(crate) fn is_marked(names: &[String]) -> bool {
    names.iter().any(|name| Some(name.as_str()) == MARK.strip_prefix("log/"))
}

/// Removes the mark: the log begins another epoch, in which nothing was promised.
pub(crate) fn unmark(files: &dyn Files, names: &[String]) -> io::Result<()> {
    if is_marked(names) {
        files.remove(MARK)?;
        files.sync_folder("log")?;
    }
    Ok(())
}
