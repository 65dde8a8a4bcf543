//! What this controller's relay has observed of the whole mesh, and the UDP relays that it offers. None of it is in the log.

use crate::base::clock::now_ms;
use cvlan_core::id::{MemberId, NodeId};
use cvlan_core::net::udp_relay::{RelayKey, RelayOffer, TICKET_LIFETIME_S};
use cvlan_core::state::{Node, State};
use cvlan_relay::{Relay, RelayLocations};
use parking_lot::RwLock;
use std::sync::{Arc, OnceLock, Weak};

/// Knows nothing with `--relay off`. The reference is weak, because the relay owns the controller's state.
#[derive(Default)]
pub struct RelayView {
    relay: RwLock<Weak<Relay>>,
    /// Set if this controller's UDP relay runs.
    own_udp_key: OnceLock<RelayKey>,
    udp_relays: RwLock<Vec<UdpRelayEntry>>,
}

/// A [`RelayOffer`], with the relay's key in place of a ticket.
#[derive(PartialEq, Eq)]
pub struct UdpRelayEntry {
    pub id: u64,
    pub name: String,
    pub is_standalone: bool,
    pub endpoints: Vec<String>,
    /// `None` until another cluster member has sent it.
    pub key: Option<RelayKey>,
}

impl RelayView {
    pub fn attach(&self, relay: &Arc<Relay>) {
        *self.relay.write() = Arc::downgrade(relay);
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

    /// Returns true if the node has run into the rate limit of a TCP relay in the last minute.
    pub fn is_throttled(&self, node: NodeId) -> bool {
        self.relay().is_some_and(|relay| relay.is_throttled(node))
    }

    pub fn attach_udp(&self, key: RelayKey) {
        let _ = self.own_udp_key.set(key);
    }

    pub fn own_udp_key(&self) -> Option<RelayKey> {
        self.own_udp_key.get().cloned()
    }

    /// Returns true if the list has changed.
    pub fn set_udp_relays(&self, entries: Vec<UdpRelayEntry>) -> bool {
        let mut known = self.udp_relays.write();
        std::mem::replace(&mut *known, entries) != *known
    }

    /// Issues a ticket for each UDP relay. The caller has authorised the node.
    pub fn udp_offers(&self, node: NodeId) -> Vec<RelayOffer> {
        let expires_s = now_ms() / 1_000 + TICKET_LIFETIME_S;
        let offer = |entry: &UdpRelayEntry| RelayOffer {
            id: entry.id,
            name: entry.name.clone(),
            is_standalone: entry.is_standalone,
            endpoints: entry.endpoints.clone(),
            ticket: entry.key.as_ref().map(|key| key.issue_ticket(node, expires_s)),
        };
        self.udp_relays.read().iter().map(offer).collect()
    }

    fn relay(&self) -> Option<Arc<Relay>> {
        self.relay.read().upgrade()
    }
}
