//! The agent's status, as the updater reads it.

use cvlan_link::local::{DIRECT, RELAYED, UserDown};
use serde::Deserialize;

/// The part of `cvlan-ctrl status -o json` that the check needs. Another version prints it, so any field may be missing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct AgentStatus {
    pub connected: bool,
    pub data_plane: Option<String>,
    pub peers: Vec<Peer>,
    pub down: Option<UserDown>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Peer {
    pub node_id: String,
    pub path: String,
}

impl AgentStatus {
    pub fn reachable_peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.path == DIRECT || peer.path == RELAYED)
    }
}
