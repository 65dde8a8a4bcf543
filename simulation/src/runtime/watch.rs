//! A watch channel that wakes its receivers in the order in which they began to wait.
//!
//! Tokio's channel wakes them in a random order, and only an unstable feature can seed that. So its
//! channel holds the value here, and a [`Notify`] holds the waiting tasks.

use openraft::async_runtime::watch::{RecvError, SendError};
use openraft::async_runtime::{Watch, WatchReceiver, WatchSender};
use std::sync::Arc;
use tokio::sync::{Notify, watch};

pub struct OrderedWatch;

pub struct Sender<T>(watch::Sender<T>, Arc<Notify>);

pub struct Receiver<T>(watch::Receiver<T>, Arc<Notify>);

impl Watch for OrderedWatch {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = watch::Ref<'a, T>;

    fn channel<T: Send + Sync>(value: T) -> (Sender<T>, Receiver<T>) {
        let sender = Sender(watch::Sender::new(value), Arc::default());
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

// Implemented by hand, because a derive would require `T: Clone`.
impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        if self.0.sender_count() == 1 {
            self.1.notify_waiters();
        }
    }
}

impl<T: Send + Sync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.0.send(value).map_err(|error| SendError(error.0))?;
        self.1.notify_waiters();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.0.send_if_modified(modify);
        if is_modified {
            self.1.notify_waiters();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver(self.0.subscribe(), self.1.clone())
    }
}

impl<T: Send + Sync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    /// A simulation has one thread, so no change falls between the checks and the wait.
    async fn changed(&mut self) -> Result<(), RecvError> {
        while !self.0.borrow_and_update().has_changed() {
            self.0.has_changed().map_err(|_| RecvError(()))?;
            self.1.notified().await;
        }
        Ok(())
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.0.borrow_and_update()
    }
}
