//! Locking that ignores poisoning, because every change leaves the guarded data consistent, and a
//! yield helper.

use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;

pub(crate) fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Yields, so that the task that was just woken runs first. tokio keeps that task in this worker's
/// LIFO slot, from which no other worker steals it. Yielding may wake another worker, so do it only
/// if more work is waiting.
pub(crate) async fn yield_now() {
    let mut yielded = false;
    poll_fn(|context| match std::mem::replace(&mut yielded, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}
