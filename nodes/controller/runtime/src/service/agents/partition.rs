//! Redirects machines away from a member whose log has stalled: there is no leader, no quorum, or
//! its disk is full. Its machines would otherwise keep stale network maps. A machine that cannot
//! reach any other member comes back and is left alone for a few minutes.

use crate::service::App;
use cvlan_raft::liveness::stall_reason;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between redirects, which also cover machines that have connected or returned since.
const REDIRECT_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Ends open streams with a redirect once the log has been stalled for `after`. Runs until dropped.
/// A machine between two polls is not redirected.
pub async fn watch(app: Arc<App>, after: Duration) {
    let mut stalled_since: Option<Instant> = None;
    let mut last_redirect: Option<Instant> = None;
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(why) = stall_reason(&app.log.status(), &app.log.head().members) else {
            (stalled_since, last_redirect) = (None, None);
            continue;
        };
        let due =
            last_redirect.is_none_or(|last_redirect| last_redirect.elapsed() >= REDIRECT_INTERVAL);
        if stalled_since.get_or_insert_with(Instant::now).elapsed() >= after && due {
            last_redirect = Some(Instant::now());
            tracing::warn!(
                why,
                "this member's log is stalled; redirecting machines to other cluster members"
            );
            app.lifecycle.redirects.send_modify(|times| *times += 1);
        }
    }
}
