//! Keeps a burst of work from filling the runtime's queue.
//!
//! After a failover or a change of the rules, thousands of tasks are ready at once. Raft's heartbeats would wait behind all of
//! them, and cause an election. A pacer lets a few of these tasks run in each round of the scheduler.

use std::num::NonZero;
use std::sync::LazyLock;
use tokio::sync::Semaphore;

pub(super) static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

/// A first-in, first-out queue. No turn is held during I/O, so a slow client delays no other.
pub struct Pacer(Semaphore);

impl Pacer {
    pub fn new(turns_per_core: usize) -> Self {
        Self(Semaphore::new(turns_per_core * *CORES))
    }

    /// Waits until the caller may do its work.
    pub async fn wait_turn(&self) {
        // The semaphore is never closed.
        let _turn = self.0.acquire().await;
        tokio::task::yield_now().await;
    }

    /// Waits for a turn of `shared`. The tasks of this pacer occupy only a few slots of that queue.
    /// `prepare` runs last. It holds up only the tasks of this pacer.
    pub async fn wait_turn_in(&self, shared: &Self, prepare: impl Future<Output = ()>) {
        let _turn = self.0.acquire().await;
        shared.wait_turn().await;
        prepare.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[tokio::test]
    async fn small_group_overtakes_a_burst() {
        let [shared, large, small] = [2, 1, 1].map(|turns| Arc::new(Pacer(Semaphore::new(turns))));
        let finished = Arc::new(AtomicUsize::new(0));
        let spawn = |group: &Arc<Pacer>| {
            let (group, shared, finished) = (group.clone(), shared.clone(), finished.clone());
            tokio::spawn(async move {
                group.wait_turn_in(&shared, async {}).await;
                finished.fetch_add(1, Relaxed)
            })
        };

        let burst = Vec::from_iter((0..1_000).map(|_| spawn(&large)));
        assert!(spawn(&small).await.unwrap() < 100);
        futures_util::future::join_all(burst).await;
        assert_eq!(finished.load(Relaxed), 1_001);
    }
}
