//! Lets a change wait for the packets that were checked before it.
//!
//! A worker checks a batch, and passes it on later. A revocation is complete only when no worker holds such a batch.

use crossbeam_utils::CachePadded;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU64, AtomicUsize};

#[derive(Default)]
pub(super) struct Barrier {
    gates: Mutex<Vec<Gate>>,
    waiters: AtomicUsize,
    changes: AtomicU64,
}

/// Dates the verdict on a packet that is kept beyond its batch. The default is never current.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Generation(Option<u64>);

/// A thread locks its gate for each batch.
#[derive(Clone, Default)]
pub(super) struct Gate(Arc<CachePadded<Mutex<()>>>);

impl Gate {
    /// `batch` must have passed on all its packets when it returns.
    pub fn run<T>(&self, batch: impl FnOnce() -> T) -> T {
        let guard = self.0.lock();
        let result = batch();
        MutexGuard::unlock_fair(guard);
        result
    }
}

impl Barrier {
    pub fn add_gate(&self) -> Gate {
        let gate = Gate::default();
        self.gates.lock().push(gate.clone());
        gate
    }

    /// Returns true if a batch without a natural end should end now.
    pub fn is_awaited(&self) -> bool {
        self.waiters.load(Relaxed) > 0
    }

    /// Call this inside the gate of the verdict.
    pub fn generation(&self) -> Generation {
        Generation((self.waiters.load(SeqCst) == 0).then(|| self.changes.load(SeqCst)))
    }

    /// Returns true if a verdict still holds for the rest of the caller's batch.
    pub fn is_current(&self, verdict: Generation) -> bool {
        verdict.0.is_some() && verdict.0 == self.generation().0
    }

    /// Returns when each batch that has begun has ended. The caller must hold no lock that a worker needs.
    pub fn wait(&self) {
        let gates = self.gates.lock().clone();
        self.waiters.fetch_add(1, SeqCst);
        gates.iter().for_each(|gate| gate.run(|| ()));
        self.changes.fetch_add(1, SeqCst);
        self.waiters.fetch_sub(1, SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_testkit::until_blocking;
    use std::sync::atomic::AtomicBool;
    use std::sync::mpsc::channel;

    #[test]
    fn a_change_waits_for_the_batch_that_has_begun() {
        let barrier = Barrier::default();
        let [_idle, busy] = [(); 2].map(|()| barrier.add_gate());
        let has_passed = AtomicBool::new(false);
        let (begin, begun) = channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                busy.run(|| {
                    begin.send(()).unwrap();
                    until_blocking("the change", || {
                        barrier.is_awaited().then_some(()).ok_or(String::new())
                    });
                    has_passed.store(true, Relaxed);
                });
            });
            begun.recv().unwrap();
            barrier.wait();
            assert!(has_passed.load(Relaxed) && !barrier.is_awaited());
        });
    }
}
