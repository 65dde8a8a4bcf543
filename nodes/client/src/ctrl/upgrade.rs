//! A version that an administrator wants this machine to have. `cvlan-ctrl` may not install anything: it writes the wish into a
//! file, and systemd starts `cvlancli update --asked` for it.
//!
//! ```text
//!  heartbeat ─► STATE/upgrade ─► cvlan-upgrade.path ─► cvlancli update --asked ─► the new version runs
//!  fault upgrade_failed ◄── /var/lib/cvlan-update/failed ◄─────────────────────┘   or the old one again
//! ```

use cvlan_core::fault::{NOT_PACKAGED, upgrade_failed};
use cvlan_core::version;
use cvlan_proto::{Timestamp, v1};
use std::cell::RefCell;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// The name of the file in the state folder.
pub const WISH: &str = "upgrade";
/// The folder of updates, which a version that is taken back does not change.
pub const FOLDER: &str = "/var/lib/cvlan-update";
/// The wish that was tried last.
pub const ASKED: &str = "asked";
/// Why the last wish was not granted: its first line is that of the wish.
pub const FAILED: &str = "failed";
/// What the package of a machine brings along.
pub const SCRIPT: &str = "/usr/lib/cvlan/update";

/// systemd takes a wish up within this time, also while the update before it is ending.
const TAKEN_UP: Duration = Duration::from_secs(120);
const NOT_TAKEN_UP: &str =
    "systemd did not start the update; see `systemctl status cvlan-upgrade.path` on the machine";

/// The version that a controller asked for last.
pub(crate) struct UpgradeWish {
    file: PathBuf,
    wanted: RefCell<Option<v1::Upgrade>>,
}

/// The text of a wish: `REQUEST VERSION`.
fn wish_text(wanted: &v1::Upgrade) -> String {
    format!("{} {}", wanted.request, wanted.version)
}

impl UpgradeWish {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self { file: state_dir.join(WISH), wanted: RefCell::default() }
    }

    /// Each request is written once, also over restarts.
    pub(crate) fn update(&self, wanted: Option<v1::Upgrade>) {
        let wanted = wanted.filter(|wanted| wanted.version != version::get());
        if let Some(text) = wanted.as_ref().map(wish_text)
            && fs::read_to_string(&self.file).ok().as_ref() != Some(&text)
            && let Err(error) = fs::write(&self.file, &text)
        {
            tracing::warn!("{}: {error}", self.file.display());
        }
        self.wanted.replace(wanted);
    }

    /// Why the machine does not run the version that it should.
    pub(crate) fn fault(&self) -> Option<v1::Fault> {
        let wanted = self.wanted.borrow();
        let wanted = wanted.as_ref()?;
        let why = if Path::new(SCRIPT).exists() {
            let (folder, wish) = (Path::new(FOLDER), wish_text(wanted));
            let ignored = || is_ignored(&self.file, &folder.join(ASKED), &wish);
            failure(&folder.join(FAILED), &wish)
                .or_else(|| ignored().then(|| NOT_TAKEN_UP.into()))?
        } else {
            NOT_PACKAGED.to_owned()
        };
        Some(upgrade_failed(&format!("the upgrade to {} failed: {why}", wanted.version)))
    }
}

/// True if `wish` has been in `file` for long, and `asked` does not have it.
fn is_ignored(file: &Path, asked: &Path, wish: &str) -> bool {
    let age = fs::metadata(file).and_then(|found| found.modified()).map(|at| at.elapsed());
    matches!(age, Ok(Ok(age)) if age > TAKEN_UP)
        && !fs::read_to_string(asked).is_ok_and(|last| last == wish)
}

/// What the file says about this wish, and when that was: the next try may fail for the same reason.
fn failure(file: &Path, wish: &str) -> Option<String> {
    let text = fs::read_to_string(file).ok()?;
    let (about, why) = text.split_once('\n')?;
    let written = fs::metadata(file).ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let at = Timestamp { seconds: i64::try_from(written.as_secs()).ok()?, nanos: 0 };
    let at = serde_json::to_value(at).ok()?;
    (about == wish).then(|| format!("{} ({})", why.trim(), at.as_str().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wish_is_written_once_and_its_failure_is_told_while_it_stands() {
        let folder = tempfile::tempdir().unwrap();
        let wish = UpgradeWish::new(folder.path());
        let wanted =
            |version: &str, request| Some(v1::Upgrade { version: version.into(), request });
        let file = folder.path().join(WISH);
        wish.update(None);
        wish.update(wanted(version::get(), 1));
        assert!(!file.exists() && wish.fault().is_none(), "this version runs");
        wish.update(wanted("9.0.0", 7));
        assert_eq!(fs::read_to_string(&file).unwrap(), "7 9.0.0");
        let written = fs::metadata(&file).unwrap().modified().unwrap();
        UpgradeWish::new(folder.path()).update(wanted("9.0.0", 7));
        assert_eq!(fs::metadata(&file).unwrap().modified().unwrap(), written);

        let asked = folder.path().join(ASKED);
        assert!(!is_ignored(&file, &asked, "7 9.0.0"), "systemd has had no time");
        fs::File::open(&file).unwrap().set_modified(written - 2 * TAKEN_UP).unwrap();
        assert!(is_ignored(&file, &asked, "7 9.0.0"));
        fs::write(&asked, "7 9.0.0").unwrap();
        assert!(!is_ignored(&file, &asked, "7 9.0.0"));

        let failed = folder.path().join(FAILED);
        assert_eq!(failure(&failed, "7 9.0.0"), None);
        fs::write(&failed, "7 9.0.0\nit did not connect\n").unwrap();
        let why = failure(&failed, "7 9.0.0").unwrap();
        assert!(why.starts_with("it did not connect (20") && why.ends_with("Z)"), "{why}");
        assert_eq!(failure(&failed, "8 9.0.0"), None, "another try has begun");
    }
}
