//! Progress counters of the threads that a watchdog monitors.
//!
//! A thread that waits for input is idle, and never counts as stalled. Stalls are counted in checks
//! and not in seconds, so a suspend or a paused process adds one check at most.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::Notify;

/// The lowest bit of a counter is set while its thread works.
const BUSY: u64 = 1;

static PROCESS: Registry = Registry::new();

/// The progress of one thread. It is monitored until it is dropped.
pub struct Heartbeat(Arc<AtomicU64>);

/// A thread that is busy and has made no progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stall {
    pub thread: &'static str,
    /// Consecutive checks without progress.
    pub checks: u32,
}

struct Registry {
    entries: Mutex<Vec<Entry>>,
    /// Wakes the monitored runtimes after a check that finds a busy thread. A timer would depend on a second clock.
    checked: Notify,
}

struct Entry {
    counter: Weak<AtomicU64>,
    last_value: u64,
    stall: Stall,
}

impl Heartbeat {
    /// Registers an idle thread.
    pub fn new(thread: &'static str) -> Self {
        PROCESS.register(thread)
    }

    /// Call at the start of each unit of work.
    #[inline]
    pub fn busy(&self) {
        // The owning thread is the only writer, so this needs no atomic addition.
        self.0.store(self.0.load(Relaxed).wrapping_add(2) | BUSY, Relaxed);
    }

    /// Call before waiting for input.
    #[inline]
    pub fn idle(&self) {
        self.0.store(self.0.load(Relaxed) & !BUSY, Relaxed);
    }
}

impl Drop for Heartbeat {
    fn drop(&mut self) {
        // A thread that has panicked never resumes its work, so it stays registered as stalled.
        if std::thread::panicking() {
            self.busy();
            std::mem::forget(self.0.clone());
        }
    }
}

/// Builds a single-threaded Tokio runtime that reports progress while it runs its tasks.
pub fn monitored_runtime(thread: &'static str) -> io::Result<Runtime> {
    PROCESS.monitored_runtime(thread)
}

/// Checks all heartbeats of this process, and returns the longest stall.
pub fn check() -> Option<Stall> {
    PROCESS.check()
}

impl Registry {
    const fn new() -> Self {
        Self { entries: Mutex::new(Vec::new()), checked: Notify::const_new() }
    }

    fn register(&self, thread: &'static str) -> Heartbeat {
        let counter = Arc::new(AtomicU64::new(0));
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.retain(|entry| entry.counter.strong_count() > 0);
        let stall = Stall { thread, checks: 0 };
        entries.push(Entry { counter: Arc::downgrade(&counter), last_value: 0, stall });
        Heartbeat(counter)
    }

    fn monitored_runtime(&'static self, thread: &'static str) -> io::Result<Runtime> {
        let heartbeat = Arc::new(self.register(thread));
        let (parked, unparked) = (heartbeat.clone(), heartbeat.clone());
        let runtime = Builder::new_current_thread()
            .enable_all()
            .on_thread_park(move || parked.idle())
            .on_thread_unpark(move || unparked.busy())
            .build()?;
        // Under load, the runtime may never park.
        runtime.spawn(async move {
            loop {
                let checked = self.checked.notified();
                heartbeat.busy();
                checked.await;
            }
        });
        Ok(runtime)
    }

    fn check(&self) -> Option<Stall> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        let longest = entries.iter_mut().filter_map(Entry::check).max_by_key(|stall| stall.checks);
        if entries.iter().any(|entry| entry.last_value & BUSY != 0) {
            self.checked.notify_waiters();
        }
        longest
    }
}

impl Entry {
    fn check(&mut self) -> Option<Stall> {
        let value = self.counter.upgrade()?.load(Relaxed);
        let is_stalled = value & BUSY != 0 && value == self.last_value;
        self.last_value = value;
        self.stall.checks = if is_stalled { self.stall.checks.saturating_add(1) } else { 0 };
        is_stalled.then_some(self.stall)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_thread_without_progress_is_stalled() {
        let registry = Registry::new();
        let (heartbeat, _idle) = (registry.register("worker"), registry.register("idle"));
        let [busy, idle, nothing]: [fn(&Heartbeat); 3] = [Heartbeat::busy, Heartbeat::idle, |_| ()];
        let steps = [
            (nothing, None),
            (busy, None),
            (busy, None),
            (nothing, Some(1)),
            (nothing, Some(2)),
            (busy, None),
            (nothing, Some(1)),
            (idle, None),
            (nothing, None),
            (busy, None),
        ];
        for (step, (action, checks)) in steps.into_iter().enumerate() {
            action(&heartbeat);
            let expected = checks.map(|checks| Stall { thread: "worker", checks });
            assert_eq!(registry.check(), expected, "step {step}");
        }
        drop(heartbeat);
        assert_eq!(registry.check(), None);
    }

    #[test]
    fn runtime_is_stalled_only_while_it_runs_no_tasks() {
        static REGISTRY: Registry = Registry::new();
        let runtime = REGISTRY.monitored_runtime("runtime").unwrap();
        runtime.block_on(async {
            // No timer expires between these checks, as when the process's clock stands still.
            for _ in 0..10 {
                tokio::task::yield_now().await;
                assert_eq!(REGISTRY.check(), None);
            }
            // The test blocks the runtime's only thread.
            for checks in 1..=3 {
                assert_eq!(REGISTRY.check(), Some(Stall { thread: "runtime", checks }));
            }
            tokio::task::yield_now().await;
            assert_eq!(REGISTRY.check(), None);
        });
    }

    #[test]
    fn thread_that_has_panicked_is_stalled() {
        let registry = Registry::new();
        let heartbeat = registry.register("worker");
        let worker = std::thread::spawn(move || {
            heartbeat.idle();
            panic!("expected by the test");
        });
        assert!(worker.join().is_err());
        registry.check();
        assert_eq!(registry.check(), Some(Stall { thread: "worker", checks: 1 }));
    }
}
