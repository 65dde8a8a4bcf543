//! Tells the daemon that an idle tunnel needs its ticks again.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub struct Activity {
    is_recent: AtomicBool,
    /// The last tick has returned a long delay.
    is_resting: AtomicBool,
    resumed: Notify,
}

impl Activity {
    /// Returns when [`crate::Tunnel::tick`] is due before the delay that it has returned.
    pub async fn resumed(&self) {
        self.resumed.notified().await;
    }

    pub(crate) fn record(&self) {
        self.is_recent.store(true, SeqCst);
        if self.is_resting.swap(false, SeqCst) {
            self.resumed.notify_one();
        }
    }

    /// Returns true if nothing has happened since the last call. The next activity then ends the rest.
    pub(crate) fn try_rest(&self) -> bool {
        self.is_resting.store(true, SeqCst);
        let is_idle = !self.is_recent.swap(false, SeqCst);
        if !is_idle {
            self.is_resting.store(false, SeqCst);
        }
        is_idle
    }
}
