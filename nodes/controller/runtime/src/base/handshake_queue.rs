//! Paces TLS handshakes, newest first.
//!
//! After a failover, more clients arrive than a controller can serve before they time out. In order of arrival, each would get
//! its turn just as it gives up, and none would ever connect. The newest client still has all of its time.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

struct Waiters {
    free_turns: usize,
    /// Oldest first. Their callers' timeout bounds the length.
    queue: VecDeque<oneshot::Sender<Turn>>,
}

/// Lets a few handshakes start in each round of the scheduler.
pub struct HandshakeQueue(Arc<Mutex<Waiters>>);

impl HandshakeQueue {
    pub fn new(turns: usize) -> Self {
        Self(Arc::new(Mutex::new(Waiters { free_turns: turns, queue: VecDeque::new() })))
    }

    /// Waits until the caller may start its handshake.
    pub async fn wait_turn(&self) {
        let _turn = self.request_turn().await;
        tokio::task::yield_now().await;
    }

    fn request_turn(&self) -> oneshot::Receiver<Turn> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = self.0.lock();
        while waiters.queue.pop_front_if(|oldest| oldest.is_closed()).is_some() {}
        waiters.queue.push_back(sender);

        if waiters.free_turns > 0 {
            waiters.free_turns -= 1;
            drop(waiters);
            drop(Turn(Some(self.0.clone())));
        }
        receiver
    }
}

/// Dropping it passes it to the newest waiter.
struct Turn(Option<Arc<Mutex<Waiters>>>);

impl Drop for Turn {
    fn drop(&mut self) {
        while let Some(shared) = self.0.take() {
            let mut waiters = shared.lock();
            let Some(newest) = waiters.queue.pop_back() else {
                waiters.free_turns += 1;
                return;
            };
            drop(waiters);

            if let Err(mut refused) = newest.send(Self(Some(shared))) {
                self.0 = refused.0.take();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_client_that_still_waits_is_next() {
        let queue = HandshakeQueue::new(1);
        let first = queue.request_turn().try_recv().unwrap();
        let [mut oldest, mut newer, gone] = [(); 3].map(|()| queue.request_turn());
        drop(gone);

        drop(first);
        assert!(oldest.try_recv().is_err());
        drop(newer.try_recv().unwrap());
        // It gives up after it was chosen.
        drop(oldest);
        assert!(queue.request_turn().try_recv().is_ok());
    }

    #[test]
    fn clients_that_have_given_up_leave_the_queue() {
        let queue = HandshakeQueue::new(1);
        let _first = queue.request_turn();
        (0..1_000).for_each(|_| drop(queue.request_turn()));
        assert_eq!(queue.0.lock().queue.len(), 1);
    }
}
