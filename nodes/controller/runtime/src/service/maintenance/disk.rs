//! Detects a full data directory. The log and the SQL views both grow there. When either runs out
//! of space, lists, probes, metrics and the process log all report it.

use crate::base::blocking::blocking;
use crate::base::disk::{DISK_FULL, DiskSpace, is_full};
use crate::base::problem::Problem;
use crate::service::App;
use http::StatusCode;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::time::sleep;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Size of the probe write, in bytes. An exceeded quota is detectable only by writing.
const PROBE_BYTES: usize = 64 << 10;
/// The probe file, which is removed immediately.
const PROBE_FILE: &str = ".room";

impl App {
    /// Returns true if the log or the views have no space to grow.
    pub fn disk_full(&self) -> bool {
        self.lifecycle.disk_full.load(Relaxed) || self.log.status().disk_full
    }

    /// Reports a server error on a full disk as `disk_full`, a cause that the caller can fix.
    pub fn with_disk_full(&self, problem: Problem) -> Problem {
        if !problem.status.is_server_error() || !self.disk_full() {
            return problem;
        }
        let detail = format!(
            "{DISK_FULL}: this controller cannot serve current data until you free some space in \
             its data directory"
        );
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "disk_full", detail, 5)
    }
}

/// Polls the data directory's free space until the future is dropped.
pub async fn watch(app: Arc<App>) {
    loop {
        let behind = app.views.checkpoint() != app.log.head().checkpoint();
        let dir = app.site.data.clone();
        let found = blocking(move || {
            let space = DiskSpace::of(&dir);
            // If free space cannot be queried, a probe write reveals the cause.
            let has_space = space.is_none_or(DiskSpace::is_enough);
            Ok((space, !has_space || (behind && !accepts_writes(&dir))))
        });
        if let Ok((space, full)) = found.await {
            record_space(&app, space, full);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn record_space(app: &App, space: Option<DiskSpace>, full: bool) {
    *app.lifecycle.disk_space.lock() = space;
    if app.lifecycle.disk_full.swap(full, Relaxed) != full {
        let dir = app.site.data.display();
        match full {
            true => tracing::error!(%dir, "{DISK_FULL}: free up space in the data directory"),
            false => tracing::info!(%dir, "the disk has free space again"),
        }
    }
}

/// Probes with a small write after another write has failed. Returns false if the disk is full.
fn accepts_writes(dir: &Path) -> bool {
    let path = dir.join(PROBE_FILE);
    let written = std::fs::write(&path, vec![0; PROBE_BYTES]);
    let _ = std::fs::remove_file(&path);
    !written.is_err_and(|error: io::Error| is_full(&error))
}
