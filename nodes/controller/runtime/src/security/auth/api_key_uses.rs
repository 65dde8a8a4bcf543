//! Tracks when API keys were last used at this member. The log records at most one use per key and
//! day, so that a busy script does not fill it.

use cvlan_core::State;
use cvlan_core::id::ApiKeyId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;

/// The last local use of each key, in Unix milliseconds. It is bounded by the number of keys in the
/// state.
#[derive(Default)]
pub struct ApiKeyUses(Mutex<HashMap<ApiKeyId, u64>>);

impl ApiKeyUses {
    fn uses(&self) -> MutexGuard<'_, HashMap<ApiKeyId, u64>> {
        self.0.lock()
    }

    /// Records that a request authenticated with this key.
    pub fn record_use(&self, id: ApiKeyId, now_ms: u64) {
        self.uses().insert(id, now_ms);
    }

    /// Returns the last local use; 0 if there was none since this process started.
    pub fn last_ms(&self, id: ApiKeyId) -> u64 {
        self.uses().get(&id).copied().unwrap_or_default()
    }

    /// Returns the keys whose use must be written to the log. Also drops deleted keys.
    pub fn due(&self, state: &State) -> Vec<ApiKeyId> {
        let mut uses = self.uses();
        uses.retain(|id, _| state.api_keys.get(*id).is_some());
        let is_due = |id: ApiKeyId, used_ms: u64| {
            state.api_keys.get(id).is_some_and(|key| key.is_use_due(used_ms))
        };
        uses.iter().filter(|(id, used_ms)| is_due(**id, **used_ms)).map(|(id, _)| *id).collect()
    }
}
