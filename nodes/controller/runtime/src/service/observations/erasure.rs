//! Applies the erasures of the replicated state to this controller's store. It reads the state and not the events, so a
//! controller that catches up from a snapshot misses none.

use crate::base::problem::Problem;
use crate::service::App;
use crate::service::observations::subjects;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The minimum time between two checks of the state.
const INTERVAL: Duration = Duration::from_millis(250);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// A large or stalled store delays a response by this much.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs until dropped.
pub async fn run(app: Arc<App>) {
    let mut applied = app.applied.subscribe();
    let mut erased = None;
    loop {
        let seq = app.log.head().seq.0;
        let erasures = app.log.head().state.erasures.clone();
        let is_current = erased.as_ref().is_some_and(|it| erasures.ptr_eq(it));
        if !is_current && erase(&app).await.is_err() {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        erased = Some(erasures);

        sleep(INTERVAL).await;
        if applied.wait_for(|applied| *applied > seq).await.is_err() {
            return;
        }
    }
}

/// Erases before a response, so that the caller's next query shows nothing. After a failure or a timeout, [`run`] finishes the work.
pub async fn erase_before_response(app: &App) {
    drop(timeout(RESPONSE_TIMEOUT, erase(app)).await);
}

async fn erase(app: &App) -> Result<(), Problem> {
    let erasures = Vec::from_iter(app.log.head().state.erasures.iter().copied());
    if erasures.is_empty() {
        return Ok(());
    }
    // The timeline says until when a user owned a node. A full disk stops the timeline, but must not stop an erasure.
    drop(subjects::await_current(app).await);
    app.observations.with_store(move |store| store.erase(&erasures)).await
}
