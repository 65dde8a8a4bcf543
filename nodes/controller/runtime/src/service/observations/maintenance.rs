//! Applies the store's retention, and summarises past days.

use crate::base::clock::now_ms;
use crate::base::disk::DiskSpace;
use crate::base::problem::Problem;
use crate::service::App;
use crate::service::observations::shared_store::has_space;
use cvlan_observations::Retention;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(60);
/// No further summary is started after this part of an interval.
const SUMMARY_BUDGET: Duration = Duration::from_secs(3);
/// Flows use at most this fraction of a disk, so that the fair limit applies before the disk fills.
const DISK_DIVISOR: u64 = 4;

/// Runs until dropped.
pub async fn run(app: Arc<App>) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        // The store has reported a failure.
        drop(maintain(&app).await);
    }
}

async fn maintain(app: &App) -> Result<(), Problem> {
    let limits = app.observations.limits;
    let data = app.site.data.clone();
    // By the clocks of most controllers, so that one wrong clock removes nothing.
    let now_ms = now_ms().saturating_add_signed(app.log.status().clock_offset_ms);

    let job = app.observations.with_store(move |store| {
        let disk_bytes = DiskSpace::of(&data).map_or(u64::MAX, |space| space.size / DISK_DIVISOR);
        store.prune(Retention {
            flows_since_ms: now_ms.saturating_sub(limits.flows_ms),
            flow_bytes_max: limits.flow_bytes.min(disk_bytes),
            logins_since_ms: match limits.logins_ms {
                0 => 0,
                age_ms => now_ms.saturating_sub(age_ms),
            },
        })?;

        let deadline = Instant::now() + SUMMARY_BUDGET;
        let may_continue = || Instant::now() < deadline && has_space(DiskSpace::of(&data), true);
        while may_continue() && store.summarise_next(now_ms)? {}
        Ok(())
    });
    job.await
}
