//! Notifies a node's peers when another version or another vrouter changes its `must_vouch`.
//!
//! The released events for those changes notify no peer, and their fold must stay as it is. The notice therefore repeats the
//! node's faults with `peer_changed`, which every cluster member from feature level 8 applies.

use crate::event::{Fact, LEVEL_8};
use crate::fault::Fault;
use crate::gateway::hosted_gateways;
use crate::id::{CvlanId, NodeId, VRouterId};
use crate::machine::Context;
use crate::meta::Meta;
use crate::settings::Scratch;
use crate::ssh_state::SshSource;
use crate::state::State;
use cvlan_proto::v1::{
    self, event::Body, gateway_event, node_event, presence_event, v_router_event,
};
use std::collections::BTreeSet;

/// Appends the notices to the facts of a command.
pub(crate) fn add_vouch_notices(
    state: &State,
    ctx: &Context,
    meta: &Meta,
    facts: Vec<Fact>,
) -> Vec<Fact> {
    let nodes = BTreeSet::from_iter(facts.iter().flat_map(|fact| affected_nodes(state, fact)));
    if nodes.is_empty() || ctx.level < LEVEL_8 {
        return facts;
    }
    let mut after = Scratch::new(state, ctx, meta);
    after.record(facts);
    let notices =
        Vec::from_iter(nodes.into_iter().filter_map(|id| notice(state, &after.state, id)));
    after.into_facts().into_iter().chain(notices).collect()
}

fn affected_nodes(state: &State, fact: &Fact) -> Vec<NodeId> {
    let gateway_of =
        |cvlan: &str| state.tenants.get(&fact.tenant)?.gateways.get(&CvlanId::of(cvlan))?.node;
    match &fact.body {
        Body::Node(v1::NodeEvent { kind: Some(node_event::Kind::Updated(e)) })
            if e.about.is_some() =>
        {
            vec![NodeId::of(&e.node_id)]
        }
        Body::Vrouter(v1::VRouterEvent { kind: Some(v_router_event::Kind::Updated(e)) }) => {
            hosted_gateways(state, VRouterId::of(&e.vrouter_id))
                .filter_map(|(_, it)| it.node)
                .collect()
        }
        Body::Gateway(v1::GatewayEvent { kind: Some(gateway_event::Kind::Set(e)) }) => {
            Vec::from_iter(gateway_of(&e.cvlan_id))
        }
        Body::Gateway(v1::GatewayEvent { kind: Some(gateway_event::Kind::Moved(e)) }) => {
            Vec::from_iter(gateway_of(&e.cvlan_id))
        }
        _ => Vec::new(),
    }
}

fn notice(before: &State, after: &State, id: NodeId) -> Option<Fact> {
    let is_shared = |state: &State| {
        state
            .node_find(id)
            .map(|(tenant, node)| state.ssh_source(tenant, node) == SshSource::Shared)
    };
    let (tenant, _) = after.node_find(id).filter(|_| is_shared(before) != is_shared(after))?;
    let faults = tenant.faults(id).iter().map(Fault::to_proto).collect();
    let nodes = vec![v1::NodeFaults { node_id: id.text(), faults, peer_changed: Some(true) }];
    let kind = Some(presence_event::Kind::FaultsChanged(v1::PresenceFaultsChanged { nodes }));
    Some(Fact { tenant: tenant.record.id, body: Body::Presence(v1::PresenceEvent { kind }) })
}
