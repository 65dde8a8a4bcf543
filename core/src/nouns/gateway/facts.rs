//! The facts that both a gateway's commands and its failover produce.

use crate::event::Fact;
use crate::id::TenantId;
use crate::nouns::device::fact as node_fact;
use crate::nouns::node::change::deleted;
use crate::state::{Gateway, TenantState};
use cvlan_proto::v1::{self, event::Body, gateway_event::Kind};

pub(super) fn fact(tenant: TenantId, kind: Kind) -> Fact {
    Fact { tenant, body: Body::Gateway(v1::GatewayEvent { kind: Some(kind) }) }
}

/// The facts that remove a gateway and its node.
pub(super) fn unset(tenant: &TenantState, gateway: &Gateway) -> Vec<Fact> {
    let unset = Kind::Unset(v1::GatewayUnset { cvlan_id: gateway.cvlan.text() });
    let node = gateway.node.and_then(|id| tenant.nodes.get(&id));
    let node_deleted = node.map(|node| node_fact(gateway.tenant, deleted(node)));
    std::iter::once(fact(gateway.tenant, unset)).chain(node_deleted).collect()
}
