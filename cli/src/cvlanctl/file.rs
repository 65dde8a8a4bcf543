//! Helpers for the files that commands read and write.

use crate::failure::Failure;
use std::path::Path;

/// Maps an I/O error to a failure that names the file.
pub fn io(path: &Path) -> impl Fn(std::io::Error) -> Failure + '_ {
    move |e| Failure::new("file", format!("{}: {e}", path.display()))
}

/// Rejects a target that is not a regular file. The atomic rename would otherwise replace it, even
/// /dev/null.
pub fn check_target(path: &Path) -> Result<(), Failure> {
    match std::fs::metadata(path) {
        Ok(metadata) if !metadata.is_file() => {
            Err(Failure::usage(format!("{} is not a regular file", path.display())))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Replaces a regular file, so that a failed write leaves no truncated one.
pub fn write_atomically(path: &Path, text: &str) -> Result<(), Failure> {
    check_target(path)?;
    let part = path.with_added_extension("part");
    let written = std::fs::write(&part, text).and_then(|()| std::fs::rename(&part, path));
    written.inspect_err(|_| drop(std::fs::remove_file(&part))).map_err(io(path))
}
