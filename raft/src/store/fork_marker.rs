//! The marker of a log with committed entries that the cluster has lost. Its member does not start.
//!
//! The marker is an empty file whose name holds the range of events, so a crash cannot tear it.

use crate::disk::Files;
use crate::status::LostEvents;
use std::io;

const PREFIX: &str = "lost-events-";
const INEXACT_SUFFIX: &str = "-at-most";

fn path(lost: LostEvents) -> String {
    let suffix = if lost.exact { "" } else { INEXACT_SUFFIX };
    format!("log/{PREFIX}{}-{}{suffix}", lost.first, lost.last)
}

fn parse(name: &str) -> Option<LostEvents> {
    let range = name.strip_prefix(PREFIX)?;
    let inexact = range.strip_suffix(INEXACT_SUFFIX);
    let (first, last) = inexact.unwrap_or(range).split_once('-')?;
    let (first, last) = (first.parse().ok()?, last.parse().ok()?);
    Some(LostEvents { first, last, exact: inexact.is_none() })
}

/// Creates the marker, durably.
pub(crate) fn write(files: &dyn Files, lost: LostEvents) -> io::Result<()> {
    files.create(&path(lost), 0)?.sync()?;
    files.sync_dir("log")
}

/// Finds the marker in a listing of `log/`.
pub(crate) fn find(names: &[String]) -> Option<LostEvents> {
    names.iter().find_map(|name| parse(name))
}

/// Removes the marker. A new epoch makes this log the cluster's history.
pub(crate) fn remove(files: &dyn Files, names: &[String]) -> io::Result<()> {
    let Some(lost) = find(names) else { return Ok(()) };
    files.remove(&path(lost))?;
    files.sync_dir("log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_holds_the_range() {
        for exact in [true, false] {
            let lost = LostEvents { first: 7, last: 12, exact };
            let name = path(lost).strip_prefix("log/").unwrap().to_owned();
            assert_eq!(find(&["0000000001.seg".to_owned(), name]), Some(lost));
        }
        assert_eq!(find(&["regressed".to_owned()]), None);
    }
}
