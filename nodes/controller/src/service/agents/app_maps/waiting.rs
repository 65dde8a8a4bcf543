//! The clients that wait at this controller for a user's confirmation of their login.

use cvlan_core::id::WgKey;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A client pauses for up to 45 s between two requests.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of clients. Beyond it, a link is valid only for its first 10 minutes.
const CLIENTS_MAX: usize = 10_000;

struct Waiting {
    seen: Instant,
    /// Why a user's confirmation failed, until the client has it.
    refusal: Option<String>,
}

/// By node key.
#[derive(Default)]
pub struct WaitingLogins(Mutex<HashMap<WgKey, Waiting>>);

impl WaitingLogins {
    /// Records that the client still waits, and returns a refusal for it.
    pub fn poll(&self, node_key: WgKey) -> Option<String> {
        let mut all = self.0.lock();
        let before = all.remove(&node_key);
        if before.is_none() {
            all.retain(|_, client| client.seen.elapsed() < PAUSE_MAX);
        }
        if all.len() < CLIENTS_MAX {
            all.insert(node_key, Waiting { seen: Instant::now(), refusal: None });
        }
        before?.refusal
    }

    /// Returns true if the client waits here. It then gets the refusal, if there is one.
    pub(super) fn notify(&self, node_key: &WgKey, refusal: Option<&String>) -> bool {
        let mut all = self.0.lock();
        let client = all.get_mut(node_key).filter(|client| client.seen.elapsed() < PAUSE_MAX);
        client.map(|client| client.refusal = refusal.cloned().or(client.refusal.take())).is_some()
    }
}
