//! Redirects machines away from a member whose log has stalled: there is no leader, no quorum, or
//! its disk is full. Its machines would otherwise keep stale network maps. A machine that cannot
//! reach any other member comes back and is left alone for a few minutes.

use crate::service::App;
use cvlan_raft::liveness::why;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LOOK: Duration = Duration::from_secs(1);

/// Interval between redirects, which also cover machines that have connected or returned since.
const AGAIN: Duration = Duration::from_secs(5 * 60);

/// Ends open streams with a redirect once the log has been stalled for `after`. Runs until dropped.
/// A machine between two polls is not redirected.
pub async fn watch(app: Arc<App>, after: Duration) {
    let mut since: Option<Instant> = None;
    let mut told: Option<Instant> = None;
    loop {
        sleep(LOOK).await;
        let Some(why) = why(&app.log.status(), &app.log.head().members) else {
            (since, told) = (None, None);
            continue;
        };
        let due = told.is_none_or(|told| told.elapsed() >= AGAIN);
        if since.get_or_insert_with(Instant::now).elapsed() >= after && due {
            told = Some(Instant::now());
            tracing::warn!(why, "this member's log is stalled; redirecting machines to other cluster members");
            app.lifecycle.cut_offs.send_modify(|times| *times += 1);
        }
    }
}
