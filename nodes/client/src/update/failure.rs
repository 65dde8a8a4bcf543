//! The reason for a failed update, and the file through which it reaches `cvlan-ctrl`.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Precedes the code on the last line of the file. The shell updater writes no such line.
const CODE_PREFIX: &str = "\ncode: ";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureCode {
    NotPackaged,
    /// systemd did not start the updater.
    NotStarted,
    DownloadFailed,
    /// Another update is running.
    Busy,
    InvalidPackage,
    /// `apt-mark hold` is set.
    Held,
    /// The machine takes no package from a controller.
    Locked,
    /// The package has failed a health check before.
    Blocklisted,
    NotConnected,
    NoRollbackPackage,
    /// The files for a rollback could not be written.
    BackupFailed,
    /// The package manager failed without changing anything.
    InstallFailed,
    RolledBack,
    /// The old version fails the health check too, so the package is probably not the cause.
    Inconclusive,
    /// The rollback is incomplete, and continues at the next start of the updater.
    RollbackFailed,
    /// Written by the shell updater, or by a later version.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for FailureCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(formatter)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{detail} ({code})")]
pub struct Failure {
    pub code: FailureCode,
    pub detail: String,
}

impl Failure {
    pub fn new(code: FailureCode, detail: impl Into<String>) -> Self {
        Self { code, detail: detail.into() }
    }

    /// The content of the file [`super::FAILED`]: the request, the detail and the code.
    pub fn encode(&self, request: &str) -> String {
        format!("{request}\n{}{CODE_PREFIX}{}\n", self.detail, self.code)
    }

    /// Returns `None` if the file is about another request.
    pub fn decode(text: &str, request: &str) -> Option<Self> {
        let rest = text.strip_prefix(request)?.strip_prefix('\n')?;
        let (detail, code) = rest.rsplit_once(CODE_PREFIX).unwrap_or((rest, ""));
        let code = serde_json::from_value(code.trim().into()).unwrap_or(FailureCode::Unknown);
        Some(Self::new(code, detail.trim()))
    }
}
