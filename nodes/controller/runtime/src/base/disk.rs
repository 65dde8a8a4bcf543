//! Detects a full disk, whichever error reports it.

use cvlan_core::released_text;
use std::error::Error;
use std::io::{self, ErrorKind};
use std::path::Path;

/// Minimum free bytes in the data directory: enough for the views' next page and a key file.
const FREE_BYTES_MIN: u64 = 1 << 20;

/// The wording for a full disk in every response, so that one search finds them all.
pub const DISK_FULL: &str = "the disk is full";

/// Returns true if the error or one of its causes reports a full disk or an exceeded quota. SQLite
/// and rejected commands only report this as text.
pub fn is_full(error: &(dyn Error + 'static)) -> bool {
    let mut next = Some(error);
    while let Some(error) = next {
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        if matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
            || error.to_string().contains(released_text::DISK_FULL)
        {
            return true;
        }
        next = error.source();
    }
    false
}

/// The space on a directory's file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that this process may still use.
    pub free: u64,
    /// Total size in bytes.
    pub size: u64,
}

impl DiskSpace {
    /// Returns `None` if the file system cannot be queried.
    pub fn of(dir: &Path) -> Option<Self> {
        let found = rustix::fs::statvfs(dir).ok()?;
        // A file system reserves its last blocks for root.
        let root = rustix::process::geteuid().is_root();
        let blocks = if root { found.f_bfree } else { found.f_bavail };
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Some(Self { free: bytes(blocks), size: bytes(found.f_blocks) })
    }

    /// Returns true if the log and the views can grow.
    pub fn is_enough(self) -> bool {
        self.free >= FREE_BYTES_MIN
    }
}

#[cfg(test)]
mod tests {
    use crate::base::disk::*;

    #[derive(Debug, thiserror::Error)]
    #[error("keys/identity: {source}")]
    struct Outer {
        source: io::Error,
    }

    #[test]
    fn full_disk_is_detected_in_any_error_chain() {
        for (kind, full) in [
            (ErrorKind::StorageFull, true),
            (ErrorKind::QuotaExceeded, true),
            (ErrorKind::PermissionDenied, false),
        ] {
            assert_eq!(is_full(&io::Error::from(kind)), full);
            assert_eq!(is_full(&Outer { source: kind.into() }), full);
        }
        assert!(is_full(&io::Error::other("view: database or disk is full")));
        let space = DiskSpace::of(Path::new("/")).unwrap();
        assert!(space.is_enough() && space.free <= space.size, "{space:?}");
        assert!(!DiskSpace { free: FREE_BYTES_MIN - 1, ..space }.is_enough());
        assert_eq!(DiskSpace::of(Path::new("/none/such")), None);
    }
}
