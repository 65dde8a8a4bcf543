//! Keeps an agent's routing table independent of access rules.
//!
//! An agent with the feature [`PREFIXES`] gets all prefixes of its CVLAN, and rejects those without
//! a visible subnet router. A checkpoint does not identify that list: older controllers never send
//! it, and the change index misses the routes of disabled nodes. So the agent's hello has a
//! checksum of its list, and the session compares it. The checksum also covers a router's translations and a gateway's
//! DNS-only devices.
//!
//! An older agent would send the packets of a hidden prefix by a less specific route. It gets the
//! *sink*: a peer that is the router of such prefixes, and that has no endpoint and no private key.

use super::dns_only::dns_only_devices;
use super::{Session, SharedPeers, Transfer, View};
use crate::id::{Checkpoint, CvlanId, NodeId, RouteId, Seq};
use crate::net::internet::non_internet_ranges;
use crate::policy::topology::Topology;
use crate::policy::visibility::PeerVisibility;
use crate::sync::network_map::{Changes, GATEWAYS, NodeView, PREFIXES};
use cvlan_base::sync::agent_feature::{DNS_ONLY, TRANSLATION};
use cvlan_base::sync::prefixes_checksum;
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

/// What the agent of one session has received about routes.
#[derive(Default)]
pub(super) struct RouteSync {
    /// The checksum of the agent's prefixes; `None` if it lacks the feature.
    checksum: Option<u32>,
    /// The agent uses routes, but has no reject routes.
    needs_sink: bool,
    /// The agent supports [`TRANSLATION`].
    translates: bool,
    /// The agent supports [`DNS_ONLY`].
    serves_dns_only: bool,
    /// The prefixes of the agent's sink; `None` until this session has sent them.
    sink: Option<Vec<IpNet>>,
    /// Each poll is a new session. A delta for an unknown sink alone would make every poll return
    /// immediately.
    is_poll: bool,
    /// The inputs of the last comparison. Most changes touch none of them.
    compared: Option<Inputs>,
}

/// O(1) copies of what prefixes and the sink are computed from.
struct Inputs {
    routes_revision: Seq,
    prefixes: OrdMap<(CvlanId, IpNet, Seq), RouteId>,
    routers: OrdMap<(NodeId, RouteId), bool>,
    visibility: Option<Arc<PeerVisibility>>,
}

impl Inputs {
    fn is_same(&self, other: &Self) -> bool {
        self.routes_revision == other.routes_revision
            && self.prefixes.ptr_eq(&other.prefixes)
            && self.routers.ptr_eq(&other.routers)
            && self.visibility.as_ref().map(Arc::as_ptr)
                == other.visibility.as_ref().map(Arc::as_ptr)
    }
}

fn to_list(prefixes: &[IpNet]) -> Option<StringList> {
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

impl RouteSync {
    pub(super) fn new(hello: &v1::Hello) -> Self {
        let supports = |feature| hello.features.iter().any(|known| known == feature);
        let reported = hello.features.iter().find_map(|feature| {
            u32::from_str_radix(feature.strip_prefix(PREFIXES)?.strip_prefix('=')?, 16).ok()
        });
        Self {
            checksum: supports(PREFIXES).then(|| reported.unwrap_or_default()),
            translates: supports(TRANSLATION),
            serves_dns_only: supports(DNS_ONLY),
            needs_sink: supports(GATEWAYS) && !supports(PREFIXES),
            // Only streams send the agent's version.
            is_poll: hello.agent_version.is_empty(),
            ..Self::default()
        }
    }

    fn with_prefixes(&self, current: &NodeView, own: v1::Self_) -> v1::Self_ {
        if current.is_cut_off() {
            return own;
        }
        let routes = current.tenant.routes_via(current.node.id);
        let standby = routes.filter(|(route, is_active)| {
            !is_active && route.is_network() && !route.is_translated()
        });
        let standby: Vec<IpNet> = standby.map(|(route, _)| route.prefix).collect();
        let prefixes = to_list(&current.tenant.networks_of(current.node.cvlan));
        let translations =
            self.translates.then(|| current.tenant.translations(&current.node)).flatten();
        let dns_only = self.serves_dns_only.then(|| dns_only_devices(current)).flatten();
        v1::Self_ { prefixes, translations, dns_only, networks_standby: to_list(&standby), ..own }
    }

    /// Returns true if the inputs differ from those of the last call.
    fn update_inputs(
        &mut self,
        current: &NodeView,
        visibility: Option<Arc<PeerVisibility>>,
    ) -> bool {
        let prefixes = current.tenant.route_prefixes.clone();
        let inputs = Inputs {
            routes_revision: current.cvlan.routes_revision,
            prefixes,
            routers: current.tenant.route_machines.clone(),
            visibility,
        };
        let is_new = self.compared.as_ref().is_none_or(|before| !before.is_same(&inputs));
        self.compared = Some(inputs);
        is_new
    }
}

impl Session {
    /// Starts the next map or delta, with the prefixes or the sink if they have changed.
    pub(super) fn begin_with_routes(
        &mut self,
        current: NodeView,
        sent: Checkpoint,
        view: View<'_>,
        shared: &SharedPeers,
    ) -> Option<Transfer> {
        let pending = self.begin(current.clone(), sent, view, shared);
        if sent.epoch == view.epoch && sent.seq > view.seq {
            pending
        } else if self.routes.checksum.is_some() {
            self.add_prefixes(current, pending, view, shared)
        } else if self.routes.needs_sink && current.rules().is_some() && !current.is_cut_off() {
            self.add_sink(current, pending, view, shared)
        } else {
            pending
        }
    }

    fn add_prefixes(
        &mut self,
        current: NodeView,
        mut pending: Option<Transfer>,
        view: View<'_>,
        shared: &SharedPeers,
    ) -> Option<Transfer> {
        // A delta lists each changed inactive node as removed, and each activated device as an upsert.
        let has_device_changes = current.is_gateway()
            && pending.as_ref().is_some_and(|it| {
                !it.removed.is_empty() || it.upserts.iter().any(|node| node.enrolment.is_none())
            });
        let is_outdated = (self.routes.update_inputs(&current, None) || has_device_changes)
            && self.routes.checksum
                != Some(prefixes_checksum(
                    &self.routes.with_prefixes(&current, v1::Self_::default()),
                ));
        if is_outdated && pending.as_ref().is_none_or(|transfer| transfer.own.head.is_none()) {
            current.share_visibility(view.epoch, &shared.visibilities, self.tracker.viewer());
            let changes = Changes {
                self_entry: Some(current.self_entry(self.tracker.capabilities.gateways)),
                ..Changes::default()
            };
            let to = Checkpoint { epoch: view.epoch, seq: view.seq };
            let with_own = self.new_transfer(current, to, changes);
            pending = Some(match pending {
                Some(transfer) => Transfer { own: with_own.own, ..transfer },
                None => with_own,
            });
        }
        let mut transfer = pending?;
        transfer.own.head =
            transfer.own.head.take().map(|own| self.routes.with_prefixes(&transfer.node, own));
        self.routes.checksum =
            transfer.own.head.as_ref().map(prefixes_checksum).or(self.routes.checksum);
        Some(transfer)
    }

    fn add_sink(
        &mut self,
        current: NodeView,
        pending: Option<Transfer>,
        view: View<'_>,
        shared: &SharedPeers,
    ) -> Option<Transfer> {
        let is_unknown = self.routes.sink.is_none();
        let is_idle =
            pending.is_none() && (self.routes.is_poll || current.tenant.routes.is_empty());
        if is_unknown && is_idle || current.is_gateway() {
            return pending;
        }
        current.share_visibility(view.epoch, &shared.visibilities, self.tracker.viewer());
        let is_full = pending.as_ref().is_some_and(|transfer| transfer.full);
        if !self.routes.update_inputs(&current, current.cached_visibility())
            && !is_full
            && !is_unknown
        {
            return pending;
        }
        let prefixes = sink_prefixes(&current);
        let is_current = match &self.routes.sink {
            Some(sent) => !is_full && *sent == prefixes,
            // The agent may have a sink from an earlier session. The next delta removes it.
            None => pending.is_none() && prefixes.is_empty(),
        };
        if is_current {
            return pending;
        }
        let to = Checkpoint { epoch: view.epoch, seq: view.seq };
        let mut transfer =
            pending.unwrap_or_else(|| self.new_transfer(current, to, Changes::default()));
        transfer.sink = sink_peer(&prefixes);
        if transfer.sink.is_none() && !is_full {
            transfer.removed.push_back(SINK_ID);
        }
        self.routes.sink = Some(prefixes);
        Some(transfer)
    }
}

#[cfg(test)]
mod tests;
