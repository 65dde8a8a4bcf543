//! Recognises the backup disk, because an empty mount point or another disk can have the same path.
//!
//! The directory has an empty marker file, and the data directory records its path. The marker's number rises, so an
//! old copy of the directory below the mount point does not pass for the disk.

use crate::service::delivery::backup_dir::layout::{BackupWriter, MARKER, list_names};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::security::key_files::file_write;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

/// The file in the data directory. An operator deletes it to accept another disk.
pub const MARKER_RECORD: &str = "backup-marker";

/// Returns false if `dir` is not the recorded directory. Without a record for this path and writer, it adopts `dir`.
pub(super) fn check_marker(
    dir: &Path,
    data: &Path,
    writer: &BackupWriter,
    should_advance: bool,
) -> io::Result<bool> {
    if !dir.try_exists()? {
        return Ok(false);
    }
    let path_of = |number: u64| dir.join(format!(".{writer}-{number}{MARKER}"));
    let number_of = |path: &str| {
        let number = path.strip_suffix(MARKER)?.rsplit('-').next()?.parse().ok()?;
        (path_of(number).to_string_lossy() == path).then_some(number)
    };
    let recorded = match fs::read_to_string(data.join(MARKER_RECORD)) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        record => number_of(&record?),
    };
    let names = list_names(dir)?;
    let found = names.iter().filter_map(|name| number_of(&dir.join(name).to_string_lossy())).max();
    // After a crash between the two writes below, the marker is ahead of its record.
    if found < recorded {
        return Ok(false);
    }
    if should_advance || recorded.is_none() {
        let next = path_of(now_ms().max(found.unwrap_or(0).saturating_add(1)));
        // A rename would keep the file's time, and a script that deletes old files would then delete the marker.
        File::create(&next)?;
        if let Some(number) = found {
            fs::remove_file(path_of(number))?;
        }
        File::open(dir)?.sync_all()?;
        file_write(data, MARKER_RECORD, next.to_string_lossy().as_bytes(), 0o600)?;
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::Command;

    #[test]
    fn only_the_recorded_directory_passes() {
        let top = tempfile::tempdir().unwrap();
        let writer = BackupWriter::parse("0123abcd-m1").unwrap();
        for (what, script, dir, wanted) in [
            ("the first use", "mkdir a", "a", true),
            ("unchanged", "cp -r a copy; cp backup-marker old", "a", true),
            ("an old marker", "touch -t 200001010000 a/.*.marker", "a", true),
            ("a retention script", "find a -type f -mtime +30 -delete", "a", true),
            ("gone", "mv a disk", "a", false),
            ("an empty mount point", "mkdir a", "a", false),
            ("an old copy", "rmdir a; mv copy a", "a", false),
            ("mounted again", "rm -r a; mv disk a", "a", true),
            ("an older record", "mv old backup-marker", "a", true),
            ("an accepted disk", "mv a disk; mkdir a; rm backup-marker", "a", true),
            ("another setting", "mkdir b", "b", true),
        ] {
            let status = Command::new("sh").args(["-ec", script]).current_dir(&top).status();
            assert!(status.unwrap().success(), "{what}");
            let found = check_marker(&top.path().join(dir), top.path(), &writer, true);
            assert_eq!(found.unwrap(), wanted, "{what}");
        }
    }
}
