//! New routes and changed ones. Each rule is in one place, which both ask.

use super::offer::id_known;
use super::on_vpp::{self, Passage, network_check};
use super::route_prefix::{is_internet, prefix_check};
use crate::address::prefix_parse;
use crate::id::{NodeId, RouteId};
use crate::meta::Actor;
use crate::name::description_check;
use crate::node::node_unknown;
use crate::rejection::{Rejection, check_limit};
use crate::state::{Node, Reached, Route, State, TenantState};
use cvlan_proto::v1::{self, route_event::Kind};
use ipnet::IpNet;
use std::sync::Arc;

/// Routes of a tenant: each agent is told of all in its CVLAN.
pub const ROUTES_MAX: usize = 1_000;

/// Where a request is decided, and for whom.
pub(super) struct Here<'a> {
    pub state: &'a State,
    pub home: &'a TenantState,
    pub actor: &'a Actor,
}

pub(super) fn is_gateway(node: &Node) -> bool {
    node.reached == Reached::AsGateway
}

fn node_find<'a>(home: &'a TenantState, via: &str) -> Result<&'a Arc<Node>, Rejection> {
    let node = via.parse().ok().and_then(|id: NodeId| home.nodes.get(&id));
    node.ok_or_else(node_unknown)
}

/// The machine that a request names by id, if it can forward packets.
pub(super) fn machine<'a>(home: &'a TenantState, via: &str) -> Result<&'a Arc<Node>, Rejection> {
    let node = node_find(home, via)?;
    let name = &node.name;
    if is_gateway(node) {
        let detail =
            format!("{name} is the gateway of its CVLAN; name a machine that runs cvlan-ctrl");
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    if node.enrolment.is_none() {
        let detail = format!(
            "{name} is a plain WireGuard device, which cannot be a router; name a machine that runs cvlan-ctrl"
        );
        return Err(Rejection::conflict("node_without_agent", detail));
    }
    Ok(node)
}

impl Here<'_> {
    /// May this node become the router of the network, for this actor?
    fn router_check(&self, node: &Arc<Node>, prefix: IpNet) -> Result<(), Rejection> {
        if is_gateway(node) {
            network_check(self.state, self.home, self.actor, node, prefix)?;
        } else {
            machine(self.home, &node.id.text())?;
        }
        self.twice_check(prefix, node)
    }

    /// Refuses a second route with this prefix through the same machine.
    fn twice_check(&self, prefix: IpNet, node: &Node) -> Result<(), Rejection> {
        let mut routes = self.home.routes_to(node.cvlan, prefix);
        let Some(route) = routes.find(|route| route.via == node.id) else { return Ok(()) };
        let name = &node.name;
        let detail = if route.waits {
            format!("{name} offers {prefix} already; approve that route")
        } else {
            format!("there is a route to {prefix} via {name} already")
        };
        Err(Rejection::conflict("route_exists", detail))
    }
}

/// Can the router pass packets on in this way?
fn passage_check(
    router: Option<&Arc<Node>>,
    prefix: &IpNet,
    passage: Passage,
) -> Result<(), Rejection> {
    if router.is_some_and(|router| is_gateway(router)) {
        return on_vpp::passage_check(passage);
    }
    if passage.inbound == Some(true) && is_internet(prefix) {
        let detail = "an exit lets no connections in from the internet; switch inbound connections off, or name the network whose \
                      hosts may open them";
        return Err(Rejection::invalid("inbound_invalid", detail));
    }
    Ok(())
}

pub(super) fn create(
    here: &Here<'_>,
    id: RouteId,
    request: &v1::RouteCreateRequest,
) -> Result<Kind, Rejection> {
    let v1::RouteCreateRequest { prefix, via, masquerade, description, inbound } = request;
    let (prefix, home) = (prefix_parse(prefix)?, here.home);
    let node = node_find(home, via)?;
    let inbound = inbound.filter(|inbound| *inbound || is_gateway(node));
    description_check(description)?;
    passage_check(Some(node), &prefix, Passage { masquerade: *masquerade, inbound })?;
    here.router_check(node, prefix)?;
    prefix_check(here.state, home, prefix)?;
    check_limit("routes", "tenant", home.routes.len() + 1, ROUTES_MAX)?;
    if home.routes.contains_key(&id) {
        return Err(id_known());
    }
    Ok(Kind::Created(v1::RouteCreated {
        route_id: id.text(),
        cvlan_id: node.cvlan.text(),
        prefix: prefix.to_string(),
        node_id: node.id.text(),
        masquerade: masquerade.unwrap_or(!is_gateway(node)),
        description: description.clone(),
        offered: false,
        inbound: inbound.filter(|_| !is_gateway(node)),
    }))
}

/// `None` where the route is so already.
pub(super) fn update(
    here: &Here<'_>,
    route: &Route,
    request: &v1::RouteUpdateRequest,
) -> Result<Option<Kind>, Rejection> {
    let v1::RouteUpdateRequest { via, masquerade, description, approved, inbound } = request;
    if *approved == Some(false) {
        let detail = "an approval cannot be taken back; delete the route";
        return Err(Rejection::invalid("approval_invalid", detail));
    }
    let approved = approved.filter(|_| route.waits);
    if approved.is_some() {
        prefix_check(here.state, here.home, route.prefix)?;
    }
    let node = via.as_deref().map(|via| node_find(here.home, via)).transpose()?;
    let node = node.filter(|node| node.id != route.via);
    if let Some(node) = node {
        move_check(here, route, node)?;
    }
    // A gateway leaves addresses as they are.
    let masquerade = masquerade.or(node.filter(|node| is_gateway(node)).map(|_| false));
    let masquerade = masquerade.filter(|masquerade| *masquerade != route.masquerade);
    let router = node.or_else(|| here.home.nodes.get(&route.via));
    let is_inbound = route.inbound || router.is_some_and(|router| is_gateway(router));
    let inbound = inbound.filter(|inbound| *inbound != is_inbound);
    passage_check(router, &route.prefix, Passage { masquerade, inbound })?;
    let description = description.clone().filter(|text| **text != *route.description);
    description_check(description.as_deref().unwrap_or_default())?;
    let updated = v1::RouteUpdated {
        route_id: route.id.text(),
        node_id: node.map(|node| node.id.text()),
        masquerade,
        description,
        approved,
        inbound,
    };
    let nothing = v1::RouteUpdated { route_id: updated.route_id.clone(), ..Default::default() };
    Ok((updated != nothing).then_some(Kind::Updated(updated)))
}

/// May the route go through this node from now on?
fn move_check(here: &Here<'_>, route: &Route, node: &Arc<Node>) -> Result<(), Rejection> {
    let (prefix, name) = (route.prefix, &node.name);
    if node.cvlan != route.cvlan {
        let cvlan = here.home.cvlans.get(&route.cvlan).map_or("", |cvlan| &cvlan.record.name);
        let detail = format!(
            "{name} is not in CVLAN {cvlan}, which this route is for; add another route via {name}"
        );
        return Err(Rejection::conflict("node_elsewhere", detail));
    }
    if route.offered {
        let detail = format!(
            "this route ends with the offer of its machine, and cannot go through another; \
             add a route to {prefix} via {name} instead"
        );
        return Err(Rejection::conflict("route_offered", detail));
    }
    here.router_check(node, prefix)
}
