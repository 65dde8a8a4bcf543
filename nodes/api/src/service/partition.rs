//! A member to which nothing new comes: nobody leads, too few vote, or its disk is full. Its
//! machines go on with the maps that they have, so after a while they are sent to another member:
//! where the others cannot be reached from a machine either, it comes back, and is let be for some
//! minutes.

use crate::service::App;
use cvlan_raft::liveness::why;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often it is looked at.
const LOOK: Duration = Duration::from_secs(1);

/// Machines that came since are sent away, too, and those that came back.
const AGAIN: Duration = Duration::from_secs(5 * 60);

/// Until it is dropped: once nothing new has come for `after`, streams that are open end with a
/// redirect. A machine between two polls is not redirected.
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
            tracing::warn!(why, "nothing new comes here: machines are sent to other members");
            app.lifecycle.cut_offs.send_modify(|times| *times += 1);
        }
    }
}
