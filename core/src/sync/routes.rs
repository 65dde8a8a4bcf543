//! Keeps the routing table of an older agent independent of access rules.
//!
//! An agent with the feature [`PREFIXES`] gets all prefixes of its CVLAN, and rejects those without
//! a visible subnet router. An older agent would send the packets of a hidden prefix by a less specific route. It gets the
//! *sink*: a peer that is the router of such prefixes, and that has no endpoint and no private key.

use super::Transfer;
use crate::id::{CvlanId, NodeId, RouteId, Seq};
use crate::net::internet::non_internet_ranges;
use crate::policy::topology::Topology;
use crate::policy::visibility::PeerVisibility;
use crate::sync::network_map::{GATEWAYS, NodeView, PREFIXES};
use cvlan_proto::{StringList, v1};
use imbl::OrdMap;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::sync::Arc;
use uuid::Uuid;

/// The highest id: of two routers of one prefix, agents use the one with the lower id.
const SINK_ID: NodeId = NodeId(Uuid::max());
const SINK_NAME: &str = "blocked-routes";
/// Plain text, so no private key is known for it.
const SINK_KEY: &[u8; 32] = b"cvlan: sink for a blocked route.";

/// The sink of one session's agent.
#[derive(Default)]
pub(super) struct SinkSync {
    /// The agent uses routes, but has no reject routes.
    is_needed: bool,
    /// The prefixes of the agent's sink; `None` until this session has sent them.
    sent: Option<Vec<IpNet>>,
    routes: RouteInputs,
}

/// The inputs of the last comparison. Most changes touch none of them.
#[derive(Default)]
pub(super) struct RouteInputs(Option<Inputs>);

/// O(1) copies of what prefixes and the sink are computed from.
struct Inputs {
    routes_revision: Seq,
    prefixes: OrdMap<(CvlanId, IpNet, Seq), RouteId>,
    routers: OrdMap<(NodeId, RouteId), bool>,
    visibility: Option<Arc<PeerVisibility>>,
}

impl RouteInputs {
    /// Returns true if the inputs differ from those of the last call.
    pub(super) fn update(
        &mut self,
        current: &NodeView,
        visibility: Option<Arc<PeerVisibility>>,
    ) -> bool {
        let is_same = self.0.as_ref().is_some_and(|before| {
            before.routes_revision == current.cvlan.routes_revision
                && before.prefixes.ptr_eq(&current.tenant.route_prefixes)
                && before.routers.ptr_eq(&current.tenant.route_machines)
                && before.visibility.as_ref().map(Arc::as_ptr)
                    == visibility.as_ref().map(Arc::as_ptr)
        });
        if !is_same {
            self.0 = Some(Inputs {
                routes_revision: current.cvlan.routes_revision,
                prefixes: current.tenant.route_prefixes.clone(),
                routers: current.tenant.route_machines.clone(),
                visibility,
            });
        }
        !is_same
    }
}

pub(super) fn to_list(prefixes: &[IpNet]) -> Option<StringList> {
    let texts: Vec<String> = prefixes.iter().map(IpNet::to_string).collect();
    (!texts.is_empty()).then(|| texts.into())
}

/// The prefixes without a visible router whose packets a visible less specific route or exit node
/// would take.
fn sink_prefixes(current: &NodeView) -> Vec<IpNet> {
    let topology = Topology::of(&current.tenant, current.node.cvlan);
    let is_visible = |router: NodeId| current.peer_node(router).is_some();
    let subnets = topology.prefixes.iter().filter(|(_, it)| it.active.is_some_and(is_visible));
    let exits = topology.exits.iter().filter(|(_, exit)| is_visible(*exit));
    let visible: BTreeSet<IpNet> =
        subnets.map(|(prefix, _)| *prefix).chain(exits.map(|(default, _)| *default)).collect();
    let private = non_internet_ranges();
    let is_caught = |prefix: &IpNet| {
        let is_public = || !private.iter().any(|range| range.contains(prefix));
        let mut wider = std::iter::successors(prefix.supernet(), IpNet::supernet);
        wider.any(|wider| visible.contains(&wider) && (wider.prefix_len() > 0 || is_public()))
    };
    let remote = topology.prefixes.iter().filter(|(_, it)| !it.all.contains(&current.node.id));
    let hidden = remote.map(|(prefix, _)| *prefix).filter(|prefix| !visible.contains(prefix));
    hidden.filter(is_caught).collect()
}

fn sink_peer(prefixes: &[IpNet]) -> Option<v1::Peer> {
    Some(v1::Peer {
        node_id: SINK_ID.to_string(),
        name: SINK_NAME.to_owned(),
        wg_public_key: SINK_KEY.to_vec(),
        routes: Some(to_list(prefixes)?),
        ..v1::Peer::default()
    })
}

impl SinkSync {
    pub(super) fn new(hello: &v1::Hello) -> Self {
        let supports = |feature| hello.features.iter().any(|known| known == feature);
        Self { is_needed: supports(GATEWAYS) && !supports(PREFIXES), ..Self::default() }
    }

    pub(super) fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Adds the sink if it has changed, and returns true in that case. `is_due`: the transfer is sent anyway.
    pub(super) fn update(&mut self, transfer: &mut Transfer, is_due: bool, is_poll: bool) -> bool {
        let current = &transfer.node;
        let is_exempt = current.rules().is_none() || current.is_cut_off() || current.is_gateway();
        let is_unknown = self.sent.is_none();
        // Each poll is a new session. A delta for an unknown sink alone would make every poll return immediately.
        let is_idle = !is_due && (is_poll || current.tenant.routes.is_empty());
        if !self.is_needed || is_exempt || is_unknown && is_idle {
            return false;
        }
        if !self.routes.update(current, current.cached_visibility())
            && !transfer.full
            && !is_unknown
        {
            return false;
        }

        let prefixes = sink_prefixes(current);
        let is_current = match &self.sent {
            Some(sent) => !transfer.full && *sent == prefixes,
            // The agent may have a sink from an earlier session. The next delta removes it.
            None => !is_due && prefixes.is_empty(),
        };
        if is_current {
            return false;
        }
        transfer.sink = sink_peer(&prefixes);
        if transfer.sink.is_none() && !transfer.full {
            transfer.removed.push_back(SINK_ID);
        }
        self.sent = Some(prefixes);
        true
    }
}

#[cfg(test)]
mod tests;
