//! Keeps handshake timestamps monotonic across restarts. Peers reject an older timestamp as a replay, which would cut off
//! a machine that boots with its clock behind.
//!
//! The modification time of the key file records how far the timestamps have come.

use cvlan_tunnel_state::files::KEY;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The timestamps are at most this far ahead of the mark.
const AGE_MAX: Duration = Duration::from_secs(60);
/// An idle daemon updates the mark only at its ticks.
const UPDATE_INTERVAL_MAX: Duration = cvlan_system::tick::INTERVAL;
/// While the clock is behind, the tunnel's timestamps advance at most at this fraction of real time.
const PACE_DIVISOR: u32 = 4;

/// The last-run mark in the state directory.
pub struct RunMark {
    file: PathBuf,
    marked: Option<SystemTime>,
    /// No timestamp so far is later than this.
    latest: SystemTime,
    updated: Option<Instant>,
}

impl RunMark {
    /// Must be called before this process writes to the directory.
    pub fn read(state_dir: &Path, now: SystemTime) -> Self {
        let files = std::fs::read_dir(state_dir).into_iter().flatten().filter_map(Result::ok);
        let marked = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
        // With a correct clock there is no margin, so that a rollback to an older version is not locked out.
        let latest = marked.filter(|marked| *marked > now).map_or(now, |marked| marked + AGE_MAX);
        Self { file: state_dir.join(KEY), marked, latest, updated: None }
    }

    /// Advances the mark if it is stale. Returns the lowest timestamp that peers accept, as a Unix time.
    pub(super) fn update(&mut self, wall: SystemTime, now: Instant) -> Duration {
        let elapsed = self.updated.replace(now).map(|at| now.saturating_duration_since(at));
        self.latest = wall.max(self.latest + elapsed.unwrap_or_default() / PACE_DIVISOR);
        if self.marked.is_none_or(|marked| self.latest > marked + AGE_MAX - UPDATE_INTERVAL_MAX) {
            self.write();
        }
        self.latest.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
    }

    pub(super) fn write(&mut self) {
        if let Err(error) = File::open(&self.file).and_then(|file| file.set_modified(self.latest)) {
            tracing::debug!("cannot set the modification time of {}: {error}", self.file.display());
        }
        self.marked = Some(self.latest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_start_goes_back_behind_an_earlier_run() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(KEY), "").unwrap();
        let day = Duration::from_secs(86_400);
        let began = SystemTime::now() + day;
        let mut highest = Duration::ZERO;
        // Each process runs for 50 seconds, and is killed.
        for (clock, is_behind) in
            [(began, false), (began - day, true), (began - day, true), (began + day, false)]
        {
            let mut mark = RunMark::read(dir.path(), clock);
            let floor = mark.update(clock, Instant::now());
            assert!(floor > highest);
            assert_eq!(SystemTime::UNIX_EPOCH + floor > clock, is_behind);
            let runtime = Duration::from_secs(50);
            highest = mark.update(clock + runtime, Instant::now() + runtime);
        }
    }
}
