//! Keeps the threads that send with one session inside the peer's replay window.
//!
//! A thread can lose its core between encrypting and sending. If the others went on, the peer would discard that
//! thread's packets as replayed. So they wait once they are [`LEAD_MAX`] counters ahead of it.

use super::Session;
use super::session::SendWindow;
use std::sync::Arc;

/// Each worker may add one batch of 64 to this. With eight workers, the sum fits the smallest common window, of 1,024.
const LEAD_MAX: u64 = 512;

/// Stands for a batch from before its first counter is reserved until it is sent.
pub(crate) struct SendPermit {
    pub session: Arc<Session>,
    first: u64,
}

impl SendPermit {
    /// Ignores the limit. For the few packets that do not come from a worker.
    pub fn force(session: &Arc<Session>) -> Self {
        Self::issue(session, &mut session.send_window.unsent.lock())
    }

    /// Returns `None` while an unsent batch is too far behind.
    pub fn try_acquire(session: &Arc<Session>) -> Option<Self> {
        let mut unsent = session.send_window.unsent.lock();
        (!is_closed(session, &unsent)).then(|| Self::issue(session, &mut unsent))
    }

    /// The caller must hold no other permit, or two threads could wait for each other.
    pub fn acquire(session: &Arc<Session>) -> Self {
        let SendWindow { unsent, has_moved } = &session.send_window;
        let mut unsent = unsent.lock();
        has_moved.wait_while(&mut unsent, |unsent| is_closed(session, unsent));
        Self::issue(session, &mut unsent)
    }

    fn issue(session: &Arc<Session>, unsent: &mut Vec<u64>) -> Self {
        let first = session.sent();
        unsent.push(first);
        Self { session: session.clone(), first }
    }
}

fn is_closed(session: &Session, unsent: &[u64]) -> bool {
    // The list is in the order of issue, so its first entry is the lowest.
    unsent.first().is_some_and(|oldest| session.sent().saturating_sub(*oldest) > LEAD_MAX)
}

impl Drop for SendPermit {
    fn drop(&mut self) {
        let SendWindow { unsent, has_moved } = &self.session.send_window;
        let mut unsent = unsent.lock();
        if let Some(position) = unsent.iter().position(|first| *first == self.first) {
            unsent.remove(position);
        }
        has_moved.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_threads_wait_for_a_batch_that_is_far_behind() {
        let session = Arc::new(Session::loopback().unwrap());
        let stalled = SendPermit::acquire(&session);
        let send_batch = || SendPermit::try_acquire(&session).map(|_| session.reserve_counters(64));
        assert_eq!(std::iter::from_fn(send_batch).take(100).count(), 9);

        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| SendPermit::acquire(&session).first);
            drop(stalled);
            assert_eq!(waiting.join().unwrap(), 9 * 64);
        });
        assert!(session.send_window.unsent.lock().is_empty());
    }
}
