//! Protects root from a data directory that belongs to the service's user.
//!
//! A compromised controller can leave symbolic links there, and root would write through them.

use anyhow::{Context, bail};
use rustix::thread::{Gid, Uid, set_thread_gid, set_thread_groups, set_thread_uid};
use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

/// The group `nogroup`.
const OVERFLOW_GID: u32 = 65_534;

/// The unprivileged owner of a data directory.
pub struct DataOwner {
    uid: u32,
    gid: u32,
}

impl DataOwner {
    /// Returns the owner if this process runs as root, and the directory exists and belongs to another user.
    pub fn of(data: &Path) -> Option<Self> {
        let found = fs::metadata(data).ok()?;
        let gid = if found.gid() == 0 { OVERFLOW_GID } else { found.gid() };
        let is_foreign = rustix::process::geteuid().is_root() && found.uid() != 0;
        is_foreign.then_some(Self { uid: found.uid(), gid })
    }

    /// Drops root's privileges permanently. Linux keeps credentials per thread, so call this before
    /// any thread starts.
    pub fn drop_privileges(&self, data: &Path) -> anyhow::Result<()> {
        let (uid, shown) = (self.uid, data.display());
        set_thread_groups(&[])
            .and_then(|()| set_thread_gid(Gid::from_raw(self.gid)))
            .and_then(|()| set_thread_uid(Uid::from_raw(uid)))
            .map_err(std::io::Error::from)
            .with_context(|| {
                format!("cannot switch to user {uid}, who owns {shown} (hint: run this command as that user)")
            })?;
        tracing::info!("running as user {uid}, who owns {shown}");
        fs::read_dir(data).map(drop).with_context(|| {
            format!(
                "user {uid} owns {shown} but cannot access it (hint: move it, or run `chown -R \
                 root` on it)"
            )
        })
    }

    /// Recursively changes the owner of the directory's contents. A subdirectory is changed after
    /// its contents.
    pub fn chown_contents(&self, data: &Path) -> anyhow::Result<()> {
        for (path, _) in contents(data)?.iter().rev() {
            lchown(path, Some(self.uid), Some(self.gid)).with_context(|| {
                format!("changing the owner of {} to user {}", path.display(), self.uid)
            })?;
        }
        Ok(())
    }
}

/// Protects a command that has to stay root.
pub fn reject_symlinks(data: &Path) -> anyhow::Result<()> {
    if let Some((link, _)) = contents(data)?.iter().find(|(_, found)| found.is_symlink()) {
        bail!(
            "{} is a symbolic link in another user's directory (hint: remove it, or use another --data-dir)",
            link.display()
        );
    }
    Ok(())
}

/// Lists a tree, each directory before its contents. It follows no links, and skips `lost+found`.
pub fn contents(top: &Path) -> anyhow::Result<Vec<(PathBuf, Metadata)>> {
    let (mut listed, mut pending) = (Vec::new(), vec![top.to_owned()]);
    while let Some(directory) = pending.pop() {
        let shown = || directory.display().to_string();
        for entry in fs::read_dir(&directory).with_context(shown)? {
            let entry = entry.with_context(shown)?;
            let found = match entry.metadata() {
                // A running controller replaces files.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                found => found.with_context(shown)?,
            };
            if found.is_dir() {
                if entry.file_name() == "lost+found" {
                    continue;
                }
                pending.push(entry.path());
            }
            listed.push((entry.path(), found));
        }
    }
    Ok(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symlink_is_rejected_at_any_depth() {
        let data = tempfile::tempdir().unwrap();
        fs::create_dir(data.path().join("keys")).unwrap();
        reject_symlinks(data.path()).unwrap();
        std::os::unix::fs::symlink("missing", data.path().join("keys/link")).unwrap();
        let error = reject_symlinks(data.path()).unwrap_err().to_string();
        assert!(error.contains("keys/link is a symbolic link"), "{error}");
    }
}
