//! Tells the unit of `cvland` that the machine has left its CVLAN or was deleted, even while that daemon is down.
//!
//! The mark is in the state directory of `cvlan-ctrl`, because each unit can write only its own.

use crate::ctrl::status::SERVICE_STATE_DIR;
use crate::state_file;
use cvlan_system::helper;
use std::path::{Path, PathBuf};
use std::{fs, io};

fn path() -> PathBuf {
    // The units of a second CVLAN have their own directory.
    let state_dir = std::env::var_os("CVLAN_STATE_DIR").unwrap_or_else(|| SERVICE_STATE_DIR.into());
    Path::new(&state_dir).join("removed")
}

pub(crate) fn set() {
    if let Err(error) = state_file::write(&path(), "") {
        tracing::warn!(
            "cannot write {}: {error}; cvland may restore the removed node's tunnel at its next \
             start, so create that file with `touch`",
            path().display()
        );
    }
}

/// Returns false outside the systemd units.
pub(crate) fn is_set() -> bool {
    helper::is_configured() && path().exists()
}

pub(crate) fn clear() -> io::Result<()> {
    if is_set() { fs::remove_file(path()) } else { Ok(()) }
}
