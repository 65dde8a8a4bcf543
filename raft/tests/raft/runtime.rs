//! The runtime and the clock of the members under test.
//!
//! Most tests use `#[tokio::test(start_paused = true)]`. Their time is simulated: it advances only
//! while every task waits for a timer. A pause of the machine therefore starts no election and no
//! trim.

use cvlan_raft::Clock;
use futures_util::FutureExt;
use openraft::AsyncRuntime;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::TokioRuntime;
use std::cell::Cell;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinError, JoinHandle};
use tokio::time::Instant;

/// The origin of all clocks. It is earlier than the start of any test's runtime.
static ORIGIN: LazyLock<Instant> =
    LazyLock::new(|| Instant::from_std(std::time::Instant::now() - Duration::from_secs(3600)));
const ORIGIN_WALL_MS: u64 = 1_700_000_000_000;

/// Tokio's clock, also readable from disk threads.
pub struct TokioClock {
    runtime: Handle,
    ahead_ms: u64,
}

impl TokioClock {
    /// A clock whose wall time is `ahead_ms` ahead of the true time.
    pub fn ahead(ahead_ms: u64) -> Arc<Self> {
        Arc::new(Self { runtime: Handle::current(), ahead_ms })
    }

    pub fn exact() -> Arc<Self> {
        Self::ahead(0)
    }
}

impl Clock for TokioClock {
    fn wall_ms(&self) -> u64 {
        ORIGIN_WALL_MS + self.ahead_ms + self.monotonic_us() / 1000
    }

    fn monotonic_us(&self) -> u64 {
        let _context = self.runtime.enter();
        ORIGIN.elapsed().as_micros() as u64
    }
}

tokio::task_local! {
    static PROCESS: Process;
}

/// The tasks of one member, including those that they spawn through [`Rt`].
#[derive(Clone, Default)]
pub struct Process(Arc<Mutex<Vec<AbortHandle>>>);

impl Process {
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let task = tokio::spawn(PROCESS.scope(self.clone(), future));
        let mut tasks = self.0.lock().unwrap();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task.abort_handle());
        task
    }

    /// Drops every task at its current `await`.
    pub async fn kill(&self) {
        let tasks = std::mem::take(&mut *self.0.lock().unwrap());
        tasks.iter().for_each(AbortHandle::abort);
        while !tasks.iter().all(AbortHandle::is_finished) {
            tokio::task::yield_now().await;
        }
    }
}

/// Tokio with two changes: a task belongs to its parent's [`Process`], and election timeouts are
/// the same in every run.
#[derive(Debug)]
pub struct Rt(TokioRuntime);

type Seeded = DeterministicRng<TokioRuntime>;

thread_local! {
    static NEXT_SEED: Cell<u64> = const { Cell::new(0) };
}

impl AsyncRuntime for Rt {
    type JoinError = JoinError;
    type JoinHandle<T: Send + 'static> = JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        match PROCESS.try_with(Process::clone) {
            Ok(process) => process.spawn(future),
            Err(_) => tokio::spawn(future),
        }
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        let seed = NEXT_SEED.replace(NEXT_SEED.get() + 1);
        Seeded::scope(seed, async { Seeded::thread_rng() }).now_or_never().unwrap()
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(limit: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(limit, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
