//! Wait helpers for tests. Tests poll for a state with one generous timeout, and never assert how
//! long it took.

use anyhow::bail;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout of every wait in a test. Only a real failure reaches it, even on a busy host.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Repeats `check` until it returns `Ok`, and panics after [`TEST_TIMEOUT`]. An `Err` describes the
/// current state. Under tokio's paused clock the timeout is simulated time.
pub async fn until<T>(what: &str, check: impl AsyncFnMut() -> Result<T, String>) -> T {
    poll(what, TEST_TIMEOUT, check).await.unwrap_or_else(|error| panic!("{error}"))
}

/// [`until`] for a condition that has nothing to report.
pub async fn until_true(what: &str, mut holds: impl FnMut() -> bool) {
    until(what, async || if holds() { Ok(()) } else { Err("false".to_owned()) }).await;
}

/// [`until`] for tests without a runtime.
#[track_caller]
pub fn until_blocking<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let deadline = std::time::Instant::now() + TEST_TIMEOUT;
    loop {
        let is_last = std::time::Instant::now() > deadline;
        match check() {
            Ok(found) => return found,
            Err(state) if is_last => panic!("timed out after {TEST_TIMEOUT:?}: {what}: {state}"),
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// [`until`] with its own timeout and an error instead of a panic, for benchmarks and torture.
pub async fn poll<T>(
    what: &str,
    limit: Duration,
    mut check: impl AsyncFnMut() -> Result<T, String>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + limit;
    loop {
        // The last check starts after the deadline, so a pause during a check cannot end the wait.
        let is_last = Instant::now() > deadline;
        match check().await {
            Ok(found) => return Ok(found),
            Err(state) if is_last => bail!("timed out after {limit:?}: {what}: {state}"),
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
