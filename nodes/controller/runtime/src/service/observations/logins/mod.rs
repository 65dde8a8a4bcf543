//! The record of logins, refusals and lockouts. Nothing here writes to the replicated log.
//!
//! ```text
//!  a route ─► record ─┬─► tally: sums the hour ─► backlog ─► store: a success before its response, a failure later
//!                     └─► a line in the process log
//!  an SSH server ─► ssh ─► ssh_tally ─► store
//! ```
//! The voter that checks the credential records the attempt.

mod attempt;
mod backlog;
mod log_line;
pub mod recorder;
pub mod ssh;
mod ssh_tally;
mod tally;
#[cfg(test)]
mod tests;

pub use attempt::{Account, LoginAttempt, LoginMethod, LoginResult};

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::service::App;
use backlog::Unstored;
use cvlan_proto::v1::{Observation, observation};
use std::sync::Arc;
use std::time::Duration;

const FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// A stalled disk delays a login, or the shutdown, by this much.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const WRITE_TIMED_OUT: &str = "the disk does not respond";
/// Maximum number of records in one write.
const WRITE_MAX: usize = 1_000;

/// Records an attempt, which succeeded unless it has a `refusal`. A failing store does not fail the login.
pub async fn record(app: &App, attempt: &LoginAttempt, refusal: Option<&Problem>) {
    let series = attempt.series(refusal.map(|problem| problem.code));
    let has_line = app.logins.lock().lines.admit(&series, now_ms());
    if has_line {
        log_line::write(attempt, &series);
    }

    let unstored = app.logins.lock().count(series, now_ms());
    if refusal.is_none() && !app.logins.lock().backlog.is_failing {
        store(app, &[unstored]).await;
    }
}

/// Stores the backlog periodically. Runs until dropped.
pub async fn run_flusher(app: Arc<App>) {
    loop {
        tokio::time::sleep(FLUSH_INTERVAL).await;
        flush(&app).await;
    }
}

/// Stores the backlog, up to the first write that fails.
pub async fn flush(app: &App) {
    let writes = app.logins.lock().unstored_count().div_ceil(WRITE_MAX);
    for _ in 0..writes {
        let records: Vec<_> = app.logins.lock().backlog.records(None).take(WRITE_MAX).collect();
        if !store(app, &records).await {
            return;
        }
    }
}

/// Returns true if the records are on disk.
async fn store(app: &App, records: &[Unstored]) -> bool {
    let items = records.iter().map(|Unstored { share, record }| Observation {
        tenant_id: share.tenant.0.as_bytes().to_vec(),
        kind: Some(observation::Kind::Login(record.clone())),
    });
    let write = app.observations.write(items.collect());
    let error = match tokio::time::timeout(WRITE_TIMEOUT, write).await {
        Ok(written) => written.err().map(|problem| problem.detail),
        Err(_) => Some(WRITE_TIMED_OUT.into()),
    };

    let backlog = &mut app.logins.lock().backlog;
    match &error {
        None => backlog.remove_stored(records),
        Some(_) if backlog.is_failing => {}
        Some(error) => tracing::warn!(
            %error,
            "cannot store logins; they wait in memory and are lost if this controller restarts; \
             check its disk"
        ),
    }
    // Only a later write clears the flag, and an empty backlog causes none.
    backlog.is_failing = error.is_some() && backlog.count(None) > 0;
    error.is_none()
}
