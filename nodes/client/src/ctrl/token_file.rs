//! Reads the registration token file, and removes it after enrolment.
//!
//! A multi-use token left on disk would let a stolen machine enrol again as a new node.

use anyhow::{Context, Result};
use cvlan_base::name::clean_pasted_secret;
use cvlan_system::helper::{self, HelperRequest};
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The token file of the service. It belongs to this machine alone, so it is always removed.
pub(crate) const SERVICE_FILE: &str = "/etc/cvlan/token";
/// Maximum number of bytes read from a token file.
const FILE_MAX: u64 = 64 << 10;

/// The service's token file stays readable only by root.
fn is_delegated(path: &Path) -> bool {
    helper::is_configured() && path == Path::new(SERVICE_FILE)
}

fn is_stdin(path: &Path) -> bool {
    matches!(path.to_str(), Some("-" | "/dev/stdin"))
}

/// Returns the token without the line breaks and spaces that pasting adds.
pub(crate) fn read(path: &Path) -> Result<String> {
    // The daemon may be unable to search the directory.
    if is_delegated(path) && path.try_exists().unwrap_or(true) {
        return Ok(HelperRequest::ReadToken.send_blocking()?);
    }

    let mut bytes = Vec::new();
    // Under ssh, standard input is a socket, which cannot be opened by path.
    let file: io::Result<Box<dyn Read>> = match is_stdin(path) {
        true => Ok(Box::new(io::stdin())),
        false => File::open(path).map(|file| Box::new(file) as Box<dyn Read>),
    };
    let read = file.and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes));
    read.with_context(|| format!("token file {}", path.display()))?;
    Ok(clean_pasted_secret(&cvlan_link::text::decode(&bytes)))
}

/// Removes the file if it still contains the used `token`. Other machines may share a file that is not the
/// service's, so such a file is removed only on request.
pub(crate) fn discard(path: &Path, token: &str, is_requested: bool) {
    if is_delegated(path) {
        let request = HelperRequest::DiscardToken { token: token.to_owned() };
        if let Err(error) = request.send_blocking() {
            tracing::warn!(
                "cannot remove the used token from {SERVICE_FILE}: {error}; delete that file, \
                 because the token may still be valid"
            );
        }
        return;
    }

    // A second read of a pipe would block. An administrator may have stored a new token since the start.
    if is_stdin(path) || !path.is_file() || !read(path).is_ok_and(|stored| stored == token) {
        return;
    }
    let file = path.display();
    if !is_requested && path != Path::new(SERVICE_FILE) {
        tracing::info!("this machine no longer needs {file}; delete that file");
        return;
    }
    match fs::remove_file(path).or_else(|_| truncate(path)) {
        Ok(()) => tracing::info!("removed the used token from {file}"),
        Err(error) => tracing::warn!(
            "cannot remove the used token from {file}: {error}; delete that file, because the token may still be valid"
        ),
    }
}

/// For a file that is a mount point, or in a read-only directory.
fn truncate(path: &Path) -> io::Result<()> {
    if path.is_symlink() {
        return Err(io::Error::other("it is a symbolic link in a read-only directory"));
    }
    // Without capabilities, even root cannot write a file with mode 0400.
    let _ = fs::set_permissions(path, Permissions::from_mode(0o600));
    OpenOptions::new().write(true).truncate(true).open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_with_the_used_token_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        for (content, is_requested, stays) in [
            ("cvj_used\n", true, false),
            ("\u{feff}cvj_us\r\ned\r\n", true, false),
            ("cvj_new\n", true, true),
            ("cvj_used\n", false, true),
        ] {
            fs::write(&path, content).unwrap();
            discard(&path, "cvj_used", is_requested);
            assert_eq!(path.exists(), stays, "{content:?}, {is_requested}");
        }
    }

    #[test]
    fn symlink_target_is_never_modified() {
        let directory = tempfile::tempdir().unwrap();
        let [shared, link] = ["shared", "token"].map(|name| directory.path().join(name));
        fs::write(&shared, "cvj_used").unwrap();
        std::os::unix::fs::symlink(&shared, &link).unwrap();
        assert!(truncate(&link).is_err());
        discard(&link, "cvj_used", true);
        assert!(!link.is_symlink());
        assert_eq!(read(&shared).unwrap(), "cvj_used");
    }
}
