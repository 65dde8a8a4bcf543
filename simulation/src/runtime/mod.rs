//! [`NodeRt`]: a deterministic runtime. It is Tokio on one thread with a paused clock, which jumps
//! to the next timer once every task waits.

mod process;
mod time;
mod watch;

pub use process::{Process, ProcessScope};
pub(crate) use process::{Until, Waiters};
pub use time::now_us;

use cvlan_core::generator::Rng;
use futures_util::FutureExt;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::{AsyncRuntime, Instant};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot, TokioRuntime};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::time::Duration;
use time::{SimInstant, TimeScope};
use tokio::runtime::{Builder, Runtime};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::error::Elapsed;
use tokio::time::{Sleep, Timeout};

type Seeded = DeterministicRng<TokioRuntime>;

thread_local! {
    /// The source of the seeds of `thread_rng`.
    static SEEDS: RefCell<Rng> = const { RefCell::new(Rng(0)) };
    /// Number of tasks so far. Tokio's own IDs are shared by all runtimes of the program.
    static TASKS: Cell<u64> = const { Cell::new(0) };
    static POLLS: RefCell<Option<Vec<TaskPoll>>> = const { RefCell::new(None) };
}

/// One decision of the scheduler.
pub struct TaskPoll {
    pub task: u64,
    pub at_us: u64,
}

/// A runtime with virtual time, in which a task belongs to its parent's [`Process`]. A thread has one at a time.
#[derive(Debug)]
pub struct NodeRt {
    tokio: Runtime,
    origin: tokio::time::Instant,
}

impl NodeRt {
    /// A runtime whose random numbers come from `seed`.
    #[expect(clippy::expect_used, reason = "a runtime without threads and I/O needs no resource")]
    pub fn with_seed(seed: u64) -> Self {
        SEEDS.set(Rng(seed));
        TASKS.set(0);
        POLLS.set(None);
        let tokio = Builder::new_current_thread().enable_time().start_paused(true).build();
        let tokio = tokio.expect("a runtime on this thread");
        let origin = tokio.block_on(async { tokio::time::Instant::now() });
        Self { tokio, origin }
    }

    /// Records every further poll of a task.
    pub fn record_polls(&mut self) {
        POLLS.set(Some(Vec::new()));
    }

    /// Returns the recorded polls, and stops recording.
    pub fn take_polls(&mut self) -> Vec<TaskPoll> {
        POLLS.take().unwrap_or_default()
    }
}

impl AsyncRuntime for NodeRt {
    type JoinError = JoinError;
    type JoinHandle<T: Send + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + Send> = Timeout<T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = TokioMpsc;
    type Watch = watch::OrderedWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: Send + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        let task = TASKS.replace(TASKS.get() + 1);
        // Boxed, so that Tokio's task is compiled once for each type of result.
        let mut future = process::owned(future).boxed();
        let recorded = poll_fn(move |context| {
            record_poll(task);
            future.poll_unpin(context)
        });
        tokio::spawn(recorded.boxed())
    }

    fn sleep(duration: Duration) -> Sleep {
        Self::sleep_until(SimInstant::now() + duration)
    }

    fn sleep_until(deadline: SimInstant) -> Sleep {
        tokio::time::sleep_until(deadline.to_tokio())
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Timeout<F> {
        Self::timeout_at(SimInstant::now() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(deadline: SimInstant, future: F) -> Timeout<F> {
        tokio::time::timeout_at(deadline.to_tokio(), future)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    #[expect(clippy::expect_used, reason = "the future awaits nothing")]
    fn thread_rng() -> Self::ThreadLocalRng {
        let seed = SEEDS.with_borrow_mut(Rng::next);
        Seeded::scope(seed, async { Seeded::thread_rng() }).now_or_never().expect("a generator")
    }

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        let _time = TimeScope::enter(self.origin);
        self.tokio.block_on(future)
    }
}

fn record_poll(task: u64) {
    POLLS.with_borrow_mut(|polls| {
        if let Some(polls) = polls {
            polls.push(TaskPoll { task, at_us: now_us() });
        }
    });
}

/// Sleeps in virtual time.
pub async fn sleep_us(us: u64) {
    NodeRt::sleep(Duration::from_micros(us)).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::async_runtime::{Watch, WatchReceiver, WatchSender};
    use std::sync::{Arc, Mutex};

    #[test]
    fn a_sleep_ends_at_its_exact_microsecond() {
        NodeRt::with_seed(1).block_on(async {
            for us in [0, 1, 63, 64, 999, 1_001, 262_145, 3_600_000_001] {
                let start_us = now_us();
                sleep_us(us).await;
                assert_eq!(now_us() - start_us, us);
            }
            assert!(NodeRt::timeout(Duration::MAX, sleep_us(1)).await.is_ok());
        });
        assert_eq!(now_us(), 0);
    }

    #[test]
    fn a_watch_wakes_in_order_and_delivers_its_last_value_before_it_closes() {
        NodeRt::with_seed(1).block_on(async {
            let (sender, receiver) = watch::OrderedWatch::channel(0);
            let seen = Arc::new(Mutex::new(Vec::new()));
            let watchers: Vec<_> = (0..20)
                .map(|watcher| {
                    let (mut receiver, seen) = (receiver.clone(), seen.clone());
                    NodeRt::spawn(async move {
                        while receiver.changed().await.is_ok() {
                            seen.lock().unwrap().push((*receiver.borrow_watched(), watcher));
                        }
                    })
                })
                .collect();
            for value in [1, 2] {
                sleep_us(1).await;
                sender.send(value).unwrap();
            }
            drop(sender);
            futures_util::future::try_join_all(watchers).await.unwrap();
            let expected = [1, 2].into_iter().flat_map(|value| (0..20).map(move |at| (value, at)));
            assert_eq!(*seen.lock().unwrap(), expected.collect::<Vec<_>>());
        });
    }
}
