//! The clients that wait at this controller for a user's confirmation of their login.

use cvlan_core::id::WgKey;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A client pauses for up to 45 s between two requests.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of clients. Beyond it, a link is valid only for its first 10 minutes.
const CLIENTS_MAX: usize = 10_000;

/// When each client was last seen, by node key.
#[derive(Default)]
pub struct WaitingLogins(Mutex<HashMap<WgKey, Instant>>);

impl WaitingLogins {
    /// Records that the client still waits.
    pub fn record(&self, node_key: WgKey) {
        let mut all = self.0.lock();
        if all.remove(&node_key).is_none() {
            all.retain(|_, seen| seen.elapsed() < PAUSE_MAX);
        }
        if all.len() < CLIENTS_MAX {
            all.insert(node_key, Instant::now());
        }
    }

    pub(in crate::service::agents) fn contains(&self, node_key: &WgKey) -> bool {
        self.0.lock().get(node_key).is_some_and(|seen| seen.elapsed() < PAUSE_MAX)
    }
}
