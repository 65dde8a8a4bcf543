//! Files in a daemon's state directory that root also uses. The daemon's user may replace them with links.

use rustix::fs::OFlags;
use std::fs::{self, File, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

const FILE_BYTES_MAX: u64 = 16 << 20;

/// Returns true if another user owns the directory, so this process cannot trust its content.
pub fn is_foreign(state_dir: &Path) -> bool {
    state_dir.metadata().is_ok_and(|found| found.uid() != rustix::process::geteuid().as_raw())
}

/// Fails for a symbolic link, and does not wait for the writer of a pipe.
pub fn read(path: &Path) -> io::Result<String> {
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    io::read_to_string(file.take(FILE_BYTES_MAX))
}

/// Replaces the file, and not the target of a link. The daemon can read it under any umask.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let _ = fs::remove_file(path);
    let mut file = File::create_new(path)?;
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let target = dir.path().join("target");
        let link = dir.path().join("link");
        fs::write(&target, "private").unwrap();
        std::os::unix::fs::symlink(&target, &link).unwrap();

        assert!(read(&link).is_err());
        write(&link, "new").unwrap();
        assert_eq!(read(&link).unwrap(), "new");
        assert_eq!(read(&target).unwrap(), "private");
    }
}
