//! Records which exit nodes answer DNS queries, so that their users send queries only to those.
//!
//! ```text
//!  the agent's feature `names` ─► dns_change_due ─► PresenceDnsChanged ─► a delta with Peer.answers_dns
//! ```
//! Only exit nodes are recorded, so an upgrade of all other machines causes no events and no deltas.

use super::route::choice::record_peer_change;
use super::route::prefix::is_internet;
use crate::id::{MemberId, NodeId, Seq};
use crate::state::{Reached, TenantState};
use cvlan_proto::v1;

impl TenantState {
    fn is_exit(&self, node: NodeId) -> bool {
        self.routes_via(node).any(|(route, _)| !route.awaits_approval && is_internet(&route.prefix))
    }

    /// Returns true if the node is an exit node whose agent answers DNS queries.
    pub fn answers_dns(&self, node: NodeId) -> bool {
        self.dns_exits.contains(&node) && self.is_exit(node)
    }

    /// The change that this cluster member must report for a node connected to it; `None` if the state already matches.
    pub fn dns_change_due(
        &self,
        member: MemberId,
        node: NodeId,
        has_feature: bool,
    ) -> Option<v1::PresenceDnsChanged> {
        let is_recorded = self.dns_exits.contains(&node);
        // Only the cluster member with the node's stream is authoritative.
        self.presence.get(&node).filter(|last| last.online && last.member == member)?;
        self.nodes.get(&node).filter(|node| node.reached == Reached::Directly)?;
        let answers_dns = has_feature && (is_recorded || self.is_exit(node));
        (answers_dns != is_recorded)
            .then(|| v1::PresenceDnsChanged { node_id: node.text(), answers_dns })
    }
}

pub(super) fn apply(tenant: &mut TenantState, now: Seq, event: &v1::PresenceDnsChanged) {
    let node = NodeId::of(&event.node_id);
    if event.answers_dns {
        tenant.dns_exits.insert(node);
    } else {
        tenant.dns_exits.remove(&node);
    }
    record_peer_change(tenant, node, now);
}
