//! The version that a controller requests for this machine. `cvlan-ctrl` is not allowed to install packages, so it writes
//! the request to a file, and systemd starts `cvlancli update --asked`.
//!
//! ```text
//!  heartbeat ─► STATE/upgrade ─► cvlan-upgrade.path ─► cvlancli update --asked ─► the new version runs
//!  fault upgrade_failed ◄── /var/lib/cvlan-update/failed ◄─────────────────────┘   or is rolled back
//! ```

use crate::update::{ASKED, DIRECTORY, FAILED, Failure, FailureCode, LAUNCHER};
use cvlan_base::fault::{NOT_PACKAGED, upgrade_failed};
use cvlan_base::version;
use cvlan_proto::{Timestamp, v1};
use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// The file in the state directory that holds the request.
pub const REQUEST: &str = "upgrade";

/// systemd starts the updater within this time, also if the previous update is still finishing.
const START_TIMEOUT: Duration = Duration::from_secs(120);
const NOT_STARTED: &str =
    "systemd did not start the update; see `systemctl status cvlan-upgrade.path` on the machine";

/// The controller's latest request.
pub(crate) struct UpgradeRequest {
    file: PathBuf,
    desired: RefCell<Option<v1::Upgrade>>,
}

fn request_text(desired: &v1::Upgrade) -> String {
    format!("{} {}", desired.request, desired.version)
}

impl UpgradeRequest {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self { file: state_dir.join(REQUEST), desired: RefCell::default() }
    }

    /// Writes each request once, also across restarts.
    pub(crate) fn update(&self, desired: Option<v1::Upgrade>) {
        let desired = desired.filter(|desired| desired.version != version::get());
        if let Some(text) = desired.as_ref().map(request_text)
            && fs::read_to_string(&self.file).ok().as_ref() != Some(&text)
            && let Err(error) = fs::write(&self.file, &text)
        {
            tracing::warn!(
                "cannot write the upgrade request to {}, so the upgrade does not start: {error}; \
                 make that file writable for cvlan-ctrl",
                self.file.display()
            );
        }
        self.desired.replace(desired);
    }

    /// Returns true until the upgrade has succeeded or failed.
    pub(crate) fn is_pending(&self) -> bool {
        self.desired.borrow().is_some() && self.faults().is_empty()
    }

    /// Empty unless the upgrade to the desired version has failed.
    pub(crate) fn faults(&self) -> Vec<v1::Fault> {
        let desired = self.desired.borrow();
        let Some(desired) = desired.as_ref() else { return Vec::new() };
        let failure = self.failure(&request_text(desired));
        failure.map(|failure| faults_of(&failure, &desired.version)).unwrap_or_default()
    }

    fn failure(&self, request: &str) -> Option<Failure> {
        if !Path::new(LAUNCHER).exists() {
            return Some(Failure::new(FailureCode::NotPackaged, NOT_PACKAGED));
        }
        let directory = Path::new(DIRECTORY);
        read_failure(&directory.join(FAILED), request).or_else(|| {
            is_ignored(&self.file, &directory.join(ASKED), request)
                .then(|| Failure::new(FailureCode::NotStarted, NOT_STARTED))
        })
    }
}

/// `upgrade_failed`, and a second fault whose code is the cause. Controllers do not list the second one.
///
/// Released `cvlanctl` searches the detail of the first for the version and for [`NOT_PACKAGED`].
fn faults_of(failure: &Failure, version: &str) -> Vec<v1::Fault> {
    let failed = upgrade_failed(&format!("the upgrade to {version} failed: {}", failure.detail));
    let code = match failure.code {
        FailureCode::Unknown => return vec![failed],
        FailureCode::NotPackaged => failure.code.to_string(),
        code => format!("upgrade_{code}"),
    };
    let cause = v1::Fault { detail: format!("cause: {}", failure.code), code, ..failed.clone() };
    vec![failed, cause]
}

/// Returns true if the request is older than [`START_TIMEOUT`], and the updater has not seen it.
fn is_ignored(file: &Path, asked: &Path, request: &str) -> bool {
    let age = fs::metadata(file).and_then(|found| found.modified()).map(|at| at.elapsed());
    matches!(age, Ok(Ok(age)) if age > START_TIMEOUT)
        && !fs::read_to_string(asked).is_ok_and(|last| last == request)
}

/// Adds the time to the detail, which distinguishes two attempts that fail for the same reason.
fn read_failure(file: &Path, request: &str) -> Option<Failure> {
    let Failure { code, detail } = Failure::decode(&fs::read_to_string(file).ok()?, request)?;
    let written = fs::metadata(file).ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let at = Timestamp { seconds: i64::try_from(written.as_secs()).ok()?, nanos: 0 };
    let at = serde_json::to_value(at).ok()?;
    Some(Failure::new(code, format!("{detail} ({})", at.as_str().unwrap_or_default())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_written_once_and_its_failure_is_reported_until_the_next_request() {
        let directory = tempfile::tempdir().unwrap();
        let request = UpgradeRequest::new(directory.path());
        let desired =
            |version: &str, request| Some(v1::Upgrade { version: version.into(), request });
        let file = directory.path().join(REQUEST);
        request.update(None);
        request.update(desired(version::get(), 1));
        assert!(!file.exists() && request.faults().is_empty(), "this version runs");
        request.update(desired("9.0.0", 7));
        assert_eq!(fs::read_to_string(&file).unwrap(), "7 9.0.0");
        let written = fs::metadata(&file).unwrap().modified().unwrap();
        UpgradeRequest::new(directory.path()).update(desired("9.0.0", 7));
        assert_eq!(fs::metadata(&file).unwrap().modified().unwrap(), written);

        let asked = directory.path().join(ASKED);
        assert!(!is_ignored(&file, &asked, "7 9.0.0"), "systemd has had no time");
        fs::File::open(&file).unwrap().set_modified(written - 2 * START_TIMEOUT).unwrap();
        assert!(is_ignored(&file, &asked, "7 9.0.0"));
        fs::write(&asked, "7 9.0.0").unwrap();
        assert!(!is_ignored(&file, &asked, "7 9.0.0"));

        let failed = directory.path().join(FAILED);
        assert_eq!(read_failure(&failed, "7 9.0.0"), None);
        for (text, code) in [
            ("7 9.0.0\nit did not connect\n".to_owned(), FailureCode::Unknown),
            ("7 9.0.0\nit did not connect\ncode: later\n".to_owned(), FailureCode::Unknown),
            (
                Failure::new(FailureCode::Held, "it did not connect").encode("7 9.0.0"),
                FailureCode::Held,
            ),
        ] {
            fs::write(&failed, text).unwrap();
            let Failure { code: found, detail } = read_failure(&failed, "7 9.0.0").unwrap();
            assert_eq!(found, code);
            assert!(
                detail.starts_with("it did not connect (20") && detail.ends_with("Z)"),
                "{detail}"
            );
            assert_eq!(read_failure(&failed, "8 9.0.0"), None, "another attempt has begun");
            assert_eq!(read_failure(&failed, "7 9.0"), None);
        }
    }

    #[test]
    fn the_controller_receives_the_cause_as_a_code_and_released_clients_find_their_text() {
        for (code, codes) in [
            (FailureCode::NotPackaged, &["not_packaged", "upgrade_failed"][..]),
            (FailureCode::RolledBack, &["upgrade_failed", "upgrade_rolled_back"]),
            (FailureCode::NoRollbackPackage, &["upgrade_failed", "upgrade_no_rollback_package"]),
            (FailureCode::Unknown, &["upgrade_failed"]),
        ] {
            let sent = faults_of(&Failure::new(code, NOT_PACKAGED), "9.0.0");
            let received = cvlan_base::fault::faults_read(&sent);
            assert_eq!(received.iter().map(|fault| &fault.code).collect::<Vec<_>>(), codes);
            assert!(sent[0].detail.contains("9.0.0") && sent[0].detail.contains(NOT_PACKAGED));
        }
    }
}
