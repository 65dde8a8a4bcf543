//! Records when this machine last ran, as the modification time of its key file. Peers reject
//! handshakes with a timestamp older than the last one, so a clock behind that time makes them
//! unreachable.

use cvlan_dataplane::files::KEY;
use cvlan_link::https::utc;
use cvlan_link::local::{AWAY, CLOCK_BEHIND, PeerState, UNREACHED, Warning};
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Maximum age of the mark before it is refreshed.
const AGE_MAX: Duration = Duration::from_secs(10 * 60);

/// The last-run mark in the state directory.
pub struct RunMark {
    file: PathBuf,
    /// When an earlier process last ran; `None` on the first run.
    last_run: Option<SystemTime>,
    marked: Option<SystemTime>,
}

impl RunMark {
    /// Must be called before this process writes to the directory.
    pub fn read(state_dir: &Path) -> Self {
        let files = std::fs::read_dir(state_dir).into_iter().flatten().filter_map(Result::ok);
        let last_run = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
        Self { file: state_dir.join(KEY), last_run, marked: last_run }
    }

    /// Advances the mark if it is stale. It never moves backwards.
    pub(super) fn update(&mut self, now: SystemTime) {
        if self.marked.is_some_and(|marked| now < marked + AGE_MAX) {
            return;
        }
        if let Err(error) = self.write(now) {
            tracing::debug!(
                "cannot update the modification time of {}: {error}",
                self.file.display()
            );
        }
        self.marked = Some(now);
    }

    fn write(&self, now: SystemTime) -> io::Result<()> {
        File::open(&self.file)?.set_modified(now)
    }

    /// Returns a warning if the clock is behind the last run, as on a machine without an RTC
    /// battery. Peers then reject its handshakes as replays.
    pub(super) fn clock_behind_warning(
        &self,
        now: SystemTime,
        peers: &[PeerState],
    ) -> Option<Warning> {
        let last_run = self.last_run.filter(|last_run| *last_run > now)?;
        if !peers.iter().any(|peer| [AWAY, UNREACHED].contains(&&*peer.path)) {
            return None;
        }
        let format_time = |time: SystemTime| {
            utc(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs())
        };
        let detail = format!(
            "this machine's clock shows {}, but cvland already ran at {}: peers reject its \
             handshakes until the clock passes that time. Set the clock; `timedatectl` shows \
             whether it is synchronised",
            format_time(now),
            format_time(last_run)
        );
        Some(Warning { code: CLOCK_BEHIND.to_owned(), detail, ..Warning::default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn clock_that_is_behind_is_reported_if_peers_are_unreachable() {
        let peer = |path: &str| PeerState { path: path.into(), ..PeerState::default() };
        for (last_run, now, path, late) in [
            (None, at(60), AWAY, false),
            (Some(at(60)), at(60), AWAY, false),
            (Some(at(86_400)), at(60), AWAY, true),
            (Some(at(86_400)), at(60), UNREACHED, true),
            (Some(at(86_400)), at(60), "direct", false),
        ] {
            let mark = RunMark { file: PathBuf::new(), last_run, marked: None };
            let warning = mark.clock_behind_warning(now, &[peer("direct"), peer(path)]);
            assert_eq!(warning.is_some(), late, "{last_run:?} {path}");
            let mentions_time =
                |warning: &Warning| warning.detail.contains("shows 1970-01-01T00:01:00Z");
            assert!(warning.iter().all(mentions_time), "{warning:?}");
        }
    }

    #[test]
    fn mark_survives_a_restart_and_never_moves_backwards() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(RunMark::read(dir.path()).last_run, None);
        std::fs::write(dir.path().join(KEY), "").unwrap();
        let began = RunMark::read(dir.path()).last_run.unwrap();
        let day = Duration::from_secs(86_400);
        for (now, marked) in [
            (began + AGE_MAX / 2, began),
            (began + 30 * day, began + 30 * day),
            // The next start, with a clock that is behind.
            (began + day, began + 30 * day),
        ] {
            RunMark::read(dir.path()).update(now);
            assert_eq!(RunMark::read(dir.path()).last_run, Some(marked));
        }
    }
}
