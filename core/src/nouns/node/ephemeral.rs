//! Ephemeral nodes, which are removed when their machine leaves or stays offline. The leader measures the time offline,
//! because only it knows for how long machines could connect.

use crate::id::{NodeId, TenantId};
use crate::nouns::node::change::deleted_for;
use crate::state::{Node, State, Status, TenantState};
use cvlan_proto::v1::node_event::Kind;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of nodes that one command removes.
pub const REMOVALS_MAX: usize = 1_000;

/// The values of `NodeDeleted.cause`.
pub const LEFT: &str = "left";
const OFFLINE: &str = "offline";

/// One uninterrupted period in which an ephemeral node is offline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct OfflineNode {
    pub id: NodeId,
    /// Event time of the disconnect, or of the machine's registration if it never connected.
    pub since_ms: u64,
}

impl Node {
    pub fn is_ephemeral(&self) -> bool {
        self.details.lifecycle().is_ephemeral
    }

    /// A disabled node stays. Its agent cannot connect, and would otherwise register again as an active node.
    pub(super) fn can_lapse(&self) -> bool {
        self.is_ephemeral() && self.status != Status::Disabled
    }
}

impl State {
    /// Returns true if an ephemeral node was removed because it left or stayed offline, and its token still exists.
    pub fn node_lapsed(&self, id: NodeId) -> bool {
        self.tenants.values().any(|tenant| tenant.lapsed_nodes.contains_key(&id))
    }
}

impl TenantState {
    /// In the order of their ids, without disabled nodes.
    pub fn offline_ephemeral_nodes(&self) -> impl Iterator<Item = OfflineNode> + '_ {
        let nodes = self.ephemeral_nodes.iter().filter_map(|id| self.nodes.get(id));
        nodes.filter(|node| node.can_lapse()).filter_map(|node| self.offline_period(node))
    }

    fn offline_period(&self, node: &Node) -> Option<OfflineNode> {
        let since_ms = match self.presence.get(&node.id) {
            Some(last) if last.online => return None,
            Some(last) => last.since_ms,
            None => node.created_ms.max(node.details.lifecycle().replaced_ms),
        };
        Some(OfflineNode { id: node.id, since_ms })
    }
}

/// Skips a node that has connected or was replaced since the caller read its period.
pub(super) fn remove_offline(tenant: &TenantState, periods: &[OfflineNode]) -> Vec<Kind> {
    let periods: BTreeSet<_> = periods.iter().take(REMOVALS_MAX).collect();
    let remove = |period: &OfflineNode| {
        let node = tenant.nodes.get(&period.id).filter(|node| node.can_lapse())?;
        (tenant.offline_period(node)? == *period).then(|| deleted_for(node, Some(OFFLINE)))
    };
    periods.into_iter().filter_map(remove).collect()
}

pub(super) fn leave(tenant: &TenantState, id: NodeId, csr_key_hash: &[u8; 32]) -> Option<Kind> {
    let node = tenant.nodes.get(&id).filter(|node| node.can_lapse())?;
    (node.enrolment.as_ref()?.csr_key_hash == *csr_key_hash).then(|| deleted_for(node, Some(LEFT)))
}

/// Runs before the node is removed from the state.
pub(super) fn record_lapse(state: &mut State, tenant: TenantId, id: NodeId) {
    let Some(tenant) = state.tenant_mut(tenant) else { return };
    let token = tenant.nodes.get(&id).and_then(|node| Some(node.enrolment.as_ref()?.token));
    let token = token.filter(|token| tenant.tokens.contains_key(token));
    tenant.lapsed_nodes.extend(token.map(|token| (id, token)));
}

#[cfg(feature = "test-support")]
pub(super) fn check_invariants(tenant: &TenantState) -> Result<(), String> {
    let ephemeral = tenant.nodes.values().filter(|node| node.is_ephemeral()).map(|node| &node.id);
    if !ephemeral.eq(&tenant.ephemeral_nodes) {
        return Err(format!("the index of ephemeral nodes is {:?}", tenant.ephemeral_nodes));
    }
    let mut routes = tenant.ephemeral_nodes.iter().flat_map(|id| tenant.routes_via(*id));
    match routes.find(|(route, _)| route.is_network() && !route.awaits_approval) {
        Some((route, _)) => Err(format!("ephemeral node {} routes {}", route.via, route.prefix)),
        None => Ok(()),
    }
}
