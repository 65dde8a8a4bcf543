//! What this controller's relay has observed of the whole mesh. None of it is in the log.

use cvlan_core::id::MemberId;
use cvlan_core::state::{Node, State};
use cvlan_relay::{Relay, RelayLocations};
use parking_lot::RwLock;
use std::sync::{Arc, Weak};

/// Knows nothing with `--relay off`. The reference is weak, because the relay owns the controller's state.
#[derive(Default)]
pub struct RelayView(RwLock<Weak<Relay>>);

impl RelayView {
    pub fn attach(&self, relay: &Arc<Relay>) {
        *self.0.write() = Arc::downgrade(relay);
    }

    pub fn locations(&self) -> RelayLocations {
        self.relay().map(|relay| relay.locations()).unwrap_or_default()
    }

    pub fn avoided_members(&self) -> Vec<u64> {
        self.relay().map(|relay| relay.avoided_members()).unwrap_or_default()
    }

    /// Names a node's relay by its first URL for agents, which every tenant already knows.
    pub fn url_of(&self, state: &State, node: &Node) -> Option<String> {
        let member = self.relay()?.member_of(node.cvlan, node.wg_key)?;
        state.members.get(&MemberId(member))?.node_urls.first().cloned()
    }

    fn relay(&self) -> Option<Arc<Relay>> {
        self.0.read().upgrade()
    }
}
