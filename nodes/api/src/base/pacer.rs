//! Keeps a burst of work from filling the runtime's queue.
//!
//! After a failover or a change of the rules, thousands of tasks are ready at once. Raft's heartbeats would wait behind all of
//! them, and cause an election. A pacer lets a few of these tasks run in each round of the scheduler.

use std::num::NonZero;
use std::sync::LazyLock;
use tokio::sync::{Semaphore, SemaphorePermit};

pub(super) static CORES: LazyLock<usize> =
    LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZero::get));

/// A first-in, first-out queue. No turn is held during I/O, so a slow client delays no other.
pub struct Pacer(Semaphore);

impl Pacer {
    pub fn new(turns_per_core: usize) -> Self {
        Self(Semaphore::new(turns_per_core * *CORES))
    }

    /// Waits until the caller may do its work. Dropping the result admits the next task.
    async fn take_turn(&self) -> Option<SemaphorePermit<'_>> {
        // The semaphore is never closed.
        let turn = self.0.acquire().await.ok();
        tokio::task::yield_now().await;
        turn
    }
}

/// Paces the tasks of several groups. Each task waits in two queues, and takes the first turn that it gets.
pub struct FairPacer {
    /// Every group has the same few slots here, so a small group overtakes the burst of a large one.
    by_group: Pacer,
    /// Serves the oldest task. Without it, a large group would hardly advance while many small ones keep the CPU busy.
    by_arrival: Pacer,
}

impl FairPacer {
    /// The arguments are turns for each core.
    pub fn new(by_group: usize, by_arrival: usize) -> Self {
        Self { by_group: Pacer::new(by_group), by_arrival: Pacer::new(by_arrival) }
    }

    /// Waits until the caller may do its work. `prepare` runs last, and takes no turn of another group in `by_group`.
    pub async fn wait_turn(&self, group: &Pacer, prepare: impl Future<Output = ()>) {
        let group_turn = async {
            let slot = group.0.acquire().await.ok();
            drop(self.by_group.take_turn().await);
            slot
        };
        let _turn = tokio::select! {
            biased;
            slot = group_turn => slot,
            turn = self.by_arrival.take_turn() => turn,
        };
        prepare.await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::{join_all, try_join_all};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use tokio::task::JoinHandle;

    fn pacer(turns: usize) -> Pacer {
        Pacer(Semaphore::new(turns))
    }

    struct Turns {
        pacer: FairPacer,
        taken: AtomicUsize,
    }

    impl Turns {
        fn new() -> Arc<Self> {
            let pacer = FairPacer { by_group: pacer(2), by_arrival: pacer(1) };
            Arc::new(Self { pacer, taken: AtomicUsize::new(0) })
        }

        /// Each task of a new group takes this many turns, and returns the number of all turns before its last.
        fn spawn_group(self: &Arc<Self>, tasks: usize, turns: usize) -> Vec<JoinHandle<usize>> {
            let task = |(this, group): (Arc<Self>, Arc<Pacer>)| async move {
                let mut earlier = 0;
                for _ in 0..turns {
                    this.pacer.wait_turn(&group, async {}).await;
                    earlier = this.taken.fetch_add(1, Relaxed);
                }
                earlier
            };
            let shared = (self.clone(), Arc::new(pacer(1)));
            std::iter::repeat_n(shared, tasks).map(task).map(tokio::spawn).collect()
        }
    }

    async fn last_turn(tasks: Vec<JoinHandle<usize>>) -> usize {
        try_join_all(tasks).await.unwrap().into_iter().max().unwrap()
    }

    #[tokio::test]
    async fn small_group_overtakes_a_burst() {
        let turns = Turns::new();
        let burst = turns.spawn_group(1_000, 1);
        assert!(last_turn(turns.spawn_group(1, 1)).await < 100);
        assert_eq!(last_turn(burst).await, 1_000);
    }

    #[tokio::test]
    async fn large_group_advances_among_many_busy_small_ones() {
        let turns = Turns::new();
        (0..100).for_each(|_| drop(turns.spawn_group(1, 1_000)));
        // With an equal share for each group, it would take 50,000 turns.
        assert!(last_turn(turns.spawn_group(500, 1)).await < 5_000);
    }

    #[tokio::test]
    async fn a_slow_preparation_blocks_no_other_group() {
        let turns = Turns::new();
        let slow = pacer(1);
        let preparing =
            join_all((0..10).map(|_| turns.pacer.wait_turn(&slow, std::future::pending())));
        let other = async {
            tokio::task::yield_now().await;
            last_turn(turns.spawn_group(10, 1)).await
        };
        tokio::select! {
            _ = preparing => panic!("the preparation has ended"),
            last = tokio::time::timeout(cvlan_testkit::TEST_TIMEOUT, other) => assert_eq!(last, Ok(9)),
        }
    }
}
