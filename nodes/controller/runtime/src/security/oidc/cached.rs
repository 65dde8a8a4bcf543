//! A cached document of an issuer. One fetch runs at a time, and concurrent callers share its result.

use crate::base::problem::Problem;
use crate::base::task::spawn;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// A result, and the time at which its fetch began.
type Attempt<T> = (Instant, Result<Arc<T>, Problem>);
type Success<T> = (Instant, Arc<T>);

pub(super) struct Cached<T> {
    /// Readable while a fetch is running.
    last_success: Arc<Mutex<Option<Success<T>>>>,
    last_attempt: Arc<tokio::sync::Mutex<Option<Attempt<T>>>>,
}

impl<T> Default for Cached<T> {
    fn default() -> Self {
        Self { last_success: Arc::default(), last_attempt: Arc::default() }
    }
}

impl<T: Send + Sync + 'static> Cached<T> {
    pub(super) fn get(&self, max_age: Duration) -> Option<Arc<T>> {
        let last = self.last_success.lock().clone();
        last.filter(|(began, _)| began.elapsed() < max_age).map(|(_, value)| value)
    }

    /// Runs `fetch`, unless another fetch began within `min_interval` before this call, or after it.
    pub(super) async fn refresh(
        &self,
        min_interval: Duration,
        fetch: impl Future<Output = Result<T, Problem>> + Send + 'static,
    ) -> Result<Arc<T>, Problem> {
        let called = Instant::now();
        let mut attempt = self.last_attempt.clone().lock_owned().await;
        if let Some((began, result)) = &*attempt
            && *began + min_interval > called
        {
            return result.clone();
        }
        let last_success = self.last_success.clone();
        // A separate task, so that a caller who disconnects cannot evade the interval.
        let task = spawn(async move {
            let began = Instant::now();
            let result = fetch.await.map(Arc::new);
            if let Ok(value) = &result {
                *last_success.lock() = Some((began, value.clone()));
            }
            *attempt = Some((began, result.clone()));
            result
        });
        task.await.map_err(Problem::internal)?
    }
}

#[cfg(test)]
mod tests {
    use crate::security::oidc::cached::*;

    const INTERVAL: Duration = Duration::from_secs(10);

    #[tokio::test(start_paused = true)]
    async fn interval_limits_fetches_and_a_failure_keeps_the_document() {
        let cached = Cached::<u8>::default();
        let refresh = async |interval, result: Result<u8, Problem>| {
            cached.refresh(interval, async { result }).await.map(|it| *it).map_err(|e| e.code)
        };
        assert_eq!(refresh(INTERVAL, Ok(1)).await, Ok(1));
        assert_eq!(refresh(INTERVAL, Ok(2)).await, Ok(1));
        assert_eq!(refresh(Duration::ZERO, Ok(3)).await, Ok(3));
        tokio::time::advance(INTERVAL).await;
        assert_eq!(refresh(INTERVAL, Err(Problem::invalid("down", ""))).await, Err("down"));
        assert_eq!(refresh(INTERVAL, Ok(4)).await, Err("down"));
        assert_eq!((cached.get(INTERVAL * 2), cached.get(INTERVAL)), (Some(Arc::new(3)), None));
    }
}
