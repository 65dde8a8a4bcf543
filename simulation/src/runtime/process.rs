//! [`Process`]: a set of tasks that can be paused or killed together.
//!
//! `Raft::shutdown` is graceful and would wait for a disk that no longer exists. A crash instead
//! drops all of the process's tasks at once, wherever they are, and only their `Drop` code runs.

use super::{NodeRt, now_us};
use crate::lock;
use futures_util::future::Either;
use openraft::AsyncRuntime;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, Waker};
use tokio::task::JoinHandle;

thread_local! {
    /// The process whose task is being polled.
    static CURRENT: RefCell<Option<Arc<Process>>> = const { RefCell::new(None) };
}

/// One run of a process, from start to exit. It owns all tasks that it spawned.
#[derive(Default)]
pub struct Process(Mutex<Tasks>);

#[derive(Default)]
struct Tasks {
    dead: bool,
    paused: bool,
    /// When the last pause ended, µs.
    resumed_us: u64,
    all: Vec<Weak<dyn Kill>>,
    kill_waiters: Waiters,
    /// Tasks that were woken during a pause.
    held: Waiters,
}

/// Tasks that wait for a condition. Each keeps its slot, and so its turn, if it is polled again.
#[derive(Default)]
pub(crate) struct Waiters {
    next: u64,
    wakers: BTreeMap<u64, Waker>,
}

impl Waiters {
    fn add(&mut self, waker: Waker) {
        self.next += 1;
        self.wakers.insert(self.next, waker);
    }

    /// Removes and returns the wakers in the order in which they started waiting.
    pub(crate) fn take_wakers(&mut self) -> impl Iterator<Item = Waker> + use<> {
        std::mem::take(&mut self.wakers).into_values()
    }
}

/// A future that completes once a condition holds.
pub(crate) struct Until<'a, T> {
    state: &'a Mutex<T>,
    /// Whether the condition holds, and the tasks that wait for it.
    check: fn(&mut T) -> (bool, &mut Waiters),
    slot: Option<u64>,
}

impl<'a, T> Until<'a, T> {
    pub(crate) fn new(state: &'a Mutex<T>, check: fn(&mut T) -> (bool, &mut Waiters)) -> Self {
        Self { state, check, slot: None }
    }
}

impl<T> Future for Until<'_, T> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let mut state = lock(self.state);
        let (ready, waiters) = (self.check)(&mut state);
        if ready {
            return Poll::Ready(());
        }
        let slot = self.slot.unwrap_or_else(|| {
            waiters.next += 1;
            waiters.next
        });
        let before = waiters.wakers.insert(slot, cx.waker().clone());
        drop(state);
        drop(before);
        self.slot = Some(slot);
        Poll::Pending
    }
}

impl<T> Drop for Until<'_, T> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            // Drop the waker outside the lock, because it may hold the last reference to its task.
            let waker = (self.check)(&mut lock(self.state)).1.wakers.remove(&slot);
            drop(waker);
        }
    }
}

impl Process {
    /// Spawns a task in this process. Tasks that it spawns belong to this process too.
    pub fn spawn<F>(self: &Arc<Self>, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let _scope = ProcessScope::enter(Some(self.clone()));
        NodeRt::spawn(future)
    }

    /// Drops every task at once.
    pub fn kill(self: &Arc<Self>) {
        let (tasks, waiters) = {
            let mut tasks = lock(&self.0);
            (tasks.dead, tasks.paused) = (true, false);
            let waiters = tasks.kill_waiters.take_wakers().chain(tasks.held.take_wakers());
            (std::mem::take(&mut tasks.all), waiters)
        };
        let _scope = ProcessScope::enter(Some(self.clone()));
        for task in tasks.iter().filter_map(Weak::upgrade) {
            task.kill();
        }
        waiters.for_each(Waker::wake);
    }

    /// Suspends every task, like SIGSTOP. Time passes, and the network buffers frames.
    pub fn pause(&self) {
        let mut tasks = lock(&self.0);
        tasks.paused = !tasks.dead;
    }

    /// Resumes the tasks after [`Process::pause`].
    pub fn resume(&self) {
        let held = {
            let mut tasks = lock(&self.0);
            (tasks.paused, tasks.resumed_us) = (false, now_us());
            tasks.held.take_wakers()
        };
        held.for_each(Waker::wake);
    }

    /// Returns true between [`Process::pause`] and [`Process::resume`].
    pub fn is_paused(&self) -> bool {
        lock(&self.0).paused
    }

    /// Completes once the process is not paused.
    pub fn running(&self) -> impl Future<Output = ()> {
        Until::new(&self.0, |tasks| (!tasks.paused, &mut tasks.held))
    }

    /// Returns when the last pause ended, µs, or the current time during a pause.
    pub fn resumed_us(&self) -> u64 {
        let tasks = lock(&self.0);
        if tasks.paused { now_us() } else { tasks.resumed_us }
    }

    /// If the process is paused, stores the waker until it resumes and returns true.
    fn defer_if_paused(&self, waker: &Waker) -> bool {
        let mut tasks = lock(&self.0);
        if tasks.paused {
            tasks.held.add(waker.clone());
        }
        tasks.paused
    }

    /// Completes once the process is killed, for external callers that await its response.
    pub fn killed(&self) -> impl Future<Output = ()> {
        Until::new(&self.0, |tasks| (tasks.dead, &mut tasks.kill_waiters))
    }

    /// Returns true after [`Process::kill`].
    pub fn is_dead(&self) -> bool {
        lock(&self.0).dead
    }

    fn adopt(&self, task: Weak<dyn Kill>) -> bool {
        let mut tasks = lock(&self.0);
        if tasks.dead {
            return false;
        }
        if tasks.all.len() >= 64 && tasks.all.len().is_power_of_two() {
            tasks.all.retain(|task| task.strong_count() > 0);
        }
        tasks.all.push(task);
        true
    }
}

/// A guard under which code runs as this process, or outside any process (`None`).
pub struct ProcessScope(Option<Arc<Process>>);

impl ProcessScope {
    pub fn enter(process: Option<Arc<Process>>) -> Self {
        Self(CURRENT.replace(process))
    }
}

impl Drop for ProcessScope {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

trait Kill: Send + Sync {
    fn kill(&self);
}

struct Slot<F>(Mutex<Option<Pin<Box<F>>>>);

impl<F: Future + Send> Kill for Slot<F> {
    fn kill(&self) {
        let future = lock(&self.0).take();
        drop(future);
    }
}

struct Owned<F> {
    slot: Arc<Slot<F>>,
    process: Arc<Process>,
}

impl<F: Future + Send> Future for Owned<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        if self.process.defer_if_paused(cx.waker()) {
            return Poll::Pending;
        }
        // A killed task never runs again.
        let Some(mut future) = lock(&self.slot.0).take() else { return Poll::Pending };
        let _scope = ProcessScope::enter(Some(self.process.clone()));
        let polled = future.as_mut().poll(cx);
        if polled.is_pending() && !self.process.is_dead() {
            *lock(&self.slot.0) = Some(future);
        }
        polled
    }
}

/// Gives a new task to the current process, if there is one.
pub(super) fn owned<F: Future + Send + 'static>(future: F) -> impl Future<Output = F::Output> {
    let Some(process) = CURRENT.with_borrow(Clone::clone) else { return Either::Left(future) };
    let slot = Arc::new(Slot(Mutex::new(Some(Box::pin(future)))));
    let task: Weak<Slot<F>> = Arc::downgrade(&slot);
    if !process.adopt(task) {
        slot.kill();
    }
    Either::Right(Owned { slot, process })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::sleep_us;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    #[test]
    fn a_kill_drops_every_task_of_the_process_and_no_other() {
        static DROPPED: AtomicU64 = AtomicU64::new(0);
        struct Guard;
        impl Drop for Guard {
            fn drop(&mut self) {
                DROPPED.fetch_add(1, Relaxed);
            }
        }
        NodeRt::with_seed(1).block_on(async {
            let process = Arc::new(Process::default());
            let ticks = Arc::new(AtomicU64::new(0));
            let mine = ticks.clone();
            let _outer = process.spawn(async move {
                let guard = Guard;
                let _inner = NodeRt::spawn(async move {
                    let _guard = guard;
                    loop {
                        sleep_us(10).await;
                        mine.fetch_add(1, Relaxed);
                    }
                });
                std::future::pending::<()>().await;
            });
            let world = NodeRt::spawn(async { sleep_us(1000).await });
            sleep_us(105).await;
            assert_eq!((ticks.load(Relaxed), DROPPED.load(Relaxed)), (10, 0));
            process.kill();
            assert_eq!(DROPPED.load(Relaxed), 1);
            let _late = process.spawn(async { panic!("a dead process starts nothing") });
            world.await.unwrap();
            assert_eq!(ticks.load(Relaxed), 10);
        });
    }

    #[test]
    fn paused_process_does_nothing_until_resumed_or_killed() {
        NodeRt::with_seed(1).block_on(async {
            let (process, ticks) = (Arc::new(Process::default()), Arc::new(AtomicU64::new(0)));
            let mine = ticks.clone();
            let _task = process.spawn(async move {
                loop {
                    sleep_us(10).await;
                    mine.fetch_add(1, Relaxed);
                }
            });
            sleep_us(105).await;
            process.pause();
            sleep_us(1000).await;
            assert_eq!((ticks.load(Relaxed), process.resumed_us()), (10, now_us()));
            process.resume();
            sleep_us(35).await;
            assert_eq!((ticks.load(Relaxed), process.resumed_us()), (14, now_us() - 35));
            process.pause();
            sleep_us(1000).await;
            process.kill();
            process.running().await;
            assert_eq!(ticks.load(Relaxed), 14);
        });
    }
}
