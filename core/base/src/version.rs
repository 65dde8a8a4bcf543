//! The build version of this program. No state machine rule reads it.

use std::sync::OnceLock;

static BUILD: OnceLock<&str> = OnceLock::new();

/// Each program calls this at startup: `set(cvlan_version::version!())`.
pub fn set(version: &'static str) {
    // Only a second call fails, and there is none.
    let _ = BUILD.set(version);
}

/// The version and commit, such as `0.2.0+c0ffee12`. In library tests, only the version.
pub fn get() -> &'static str {
    BUILD.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
