//! Validates new and changed routes, with the checks shared between both.

use super::offer::duplicate_id;
use super::prefix::{is_internet, prefix_check};
use super::translation::Publication;
use crate::id::{NodeId, RouteId};
use crate::meta::Actor;
use crate::name::description_check;
use crate::net::address::prefix_parse;
use crate::node::node_unknown;
use crate::nouns::gateway::vpp::{self, ForwardingOptions, check_network};
use crate::rejection::{Rejection, check_limit};
use crate::state::{Node, Route, State, TenantState};
use cvlan_proto::v1::{self, route_event::Kind};
use ipnet::IpNet;
use std::sync::Arc;

/// Maximum number of routes per tenant. Each agent receives all routes of its CVLAN.
pub const ROUTES_MAX: usize = 1_000;

/// The state, tenant and actor for which a request is decided.
pub(crate) struct RouteContext<'a> {
    pub state: &'a State,
    pub tenant: &'a TenantState,
    pub actor: &'a Actor,
}

fn node_find<'a>(tenant: &'a TenantState, via: &str) -> Result<&'a Arc<Node>, Rejection> {
    let node = via.parse().ok().and_then(|id: NodeId| tenant.nodes.get(&id));
    node.ok_or_else(node_unknown)
}

/// Finds the machine with this id, and checks that it can forward packets.
pub(crate) fn machine<'a>(tenant: &'a TenantState, via: &str) -> Result<&'a Arc<Node>, Rejection> {
    let node = node_find(tenant, via)?;
    let name = &node.name;
    if node.is_gateway() {
        let detail =
            format!("{name} is the gateway of its CVLAN; specify a machine that runs cvlan-ctrl");
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    if !node.has_client() {
        let detail = format!(
            "{name} is a plain WireGuard device, which cannot be a subnet router; specify a \
             machine that runs cvlan-ctrl"
        );
        return Err(Rejection::conflict("node_without_agent", detail));
    }
    Ok(node)
}

/// A subnet has the rules of its routers. The unattended removal of one could open the subnet through another route.
fn check_permanent(router: &Node, prefix: &IpNet) -> Result<(), Rejection> {
    if !router.is_ephemeral() || is_internet(prefix) {
        return Ok(());
    }
    let name = &router.name;
    let detail = format!(
        "{name} is ephemeral, and a subnet router must be permanent; register the machine with a \
         token from `cvlanctl token create --node {name}`"
    );
    Err(Rejection::conflict("node_is_ephemeral", detail))
}

impl RouteContext<'_> {
    /// Checks that the actor may make this node the subnet router for the prefix.
    fn router_check(&self, node: &Arc<Node>, prefix: IpNet) -> Result<(), Rejection> {
        if node.is_gateway() {
            check_network(self.state, self.tenant, self.actor, node, prefix)?;
        } else {
            machine(self.tenant, &node.id.text())?;
            check_permanent(node, &prefix)?;
        }
        self.check_duplicate(prefix, node)
    }

    /// Rejects a second route with this prefix through the same machine.
    fn check_duplicate(&self, prefix: IpNet, node: &Node) -> Result<(), Rejection> {
        let mut routes = self.tenant.routes_to(node.cvlan, prefix);
        let Some(route) = routes.find(|route| route.via == node.id) else { return Ok(()) };
        let name = &node.name;
        let detail = if route.awaits_approval {
            format!("{name} already advertises {prefix}; approve that route")
        } else {
            format!("a route to {prefix} via {name} already exists")
        };
        Err(Rejection::conflict("route_exists", detail))
    }
}

/// Checks that the router supports these masquerade and inbound settings.
fn check_forwarding(
    router: Option<&Arc<Node>>,
    prefix: &IpNet,
    passage: ForwardingOptions,
) -> Result<(), Rejection> {
    if router.is_some_and(|router| router.is_gateway()) {
        return vpp::check_forwarding_options(passage);
    }
    if passage.inbound == Some(true) && is_internet(prefix) {
        let detail = "an exit node cannot accept inbound connections from the internet; disable inbound \
             connections, or specify the subnet whose hosts may open them";
        return Err(Rejection::invalid("inbound_invalid", detail));
    }
    Ok(())
}

pub(crate) fn create(
    context: &RouteContext<'_>,
    id: RouteId,
    request: &v1::RouteCreateRequest,
) -> Result<Kind, Rejection> {
    let v1::RouteCreateRequest { prefix, via, masquerade, description, inbound, local_prefix } =
        request;
    let (prefix, tenant) = (prefix_parse(prefix)?, context.tenant);
    let node = node_find(tenant, via)?;
    let inbound = inbound.filter(|inbound| *inbound || node.is_gateway());
    description_check(description)?;
    check_forwarding(Some(node), &prefix, ForwardingOptions { masquerade: *masquerade, inbound })?;
    context.router_check(node, prefix)?;
    prefix_check(context.state, tenant, prefix)?;
    let subnet = local_prefix.as_deref().map_or(Ok(prefix), prefix_parse)?;
    Publication { id, router: node, prefix, subnet }.check(tenant)?;
    check_limit("routes", "tenant", tenant.routes.len() + 1, ROUTES_MAX)?;
    if tenant.routes.contains_key(&id) {
        return Err(duplicate_id());
    }
    Ok(Kind::Created(v1::RouteCreated {
        route_id: id.text(),
        cvlan_id: node.cvlan.text(),
        prefix: prefix.to_string(),
        node_id: node.id.text(),
        masquerade: masquerade.unwrap_or(!node.is_gateway()),
        description: description.clone(),
        offered: false,
        local_prefix: (subnet != prefix).then(|| subnet.to_string()),
        inbound: inbound.filter(|_| !node.is_gateway()),
    }))
}

/// Returns `None` if the request changes nothing.
pub(crate) fn update(
    context: &RouteContext<'_>,
    route: &Route,
    request: &v1::RouteUpdateRequest,
) -> Result<Option<Kind>, Rejection> {
    let v1::RouteUpdateRequest { via, masquerade, description, approved, inbound, .. } = request;
    if *approved == Some(false) {
        let detail = "an approval cannot be revoked; delete the route instead";
        return Err(Rejection::invalid("approval_invalid", detail));
    }
    let approved = approved.filter(|_| route.awaits_approval);
    if approved.is_some() {
        let router = context.tenant.nodes.get(&route.via).ok_or_else(node_unknown)?;
        check_permanent(router, &route.prefix)?;
    }
    let node = via.as_deref().map(|via| node_find(context.tenant, via)).transpose()?;
    let node = node.filter(|node| node.id != route.via);
    if let Some(node) = node {
        move_check(context, route, node)?;
    }
    let prefix = check_publication(context, route, node, request)?;
    // A gateway does not masquerade.
    let masquerade = masquerade.or(node.filter(|node| node.is_gateway()).map(|_| false));
    let masquerade = masquerade.filter(|masquerade| *masquerade != route.masquerade);
    let router = node.or_else(|| context.tenant.nodes.get(&route.via));
    let is_inbound = route.inbound || router.is_some_and(|router| router.is_gateway());
    let inbound = inbound.filter(|inbound| *inbound != is_inbound);
    check_forwarding(router, &route.prefix, ForwardingOptions { masquerade, inbound })?;
    let description = description.clone().filter(|text| **text != *route.description);
    description_check(description.as_deref().unwrap_or_default())?;
    let updated = v1::RouteUpdated {
        route_id: route.id.text(),
        node_id: node.map(|node| node.id.text()),
        prefix: (prefix != route.prefix).then(|| prefix.to_string()),
        masquerade,
        description,
        approved,
        inbound,
    };
    let unchanged = v1::RouteUpdated { route_id: updated.route_id.clone(), ..Default::default() };
    Ok((updated != unchanged).then_some(Kind::Updated(updated)))
}

/// Checks the prefix that the route has after an update, and returns it.
fn check_publication(
    context: &RouteContext<'_>,
    route: &Route,
    new_router: Option<&Arc<Node>>,
    request: &v1::RouteUpdateRequest,
) -> Result<IpNet, Rejection> {
    let tenant = context.tenant;
    let router = new_router.or_else(|| tenant.nodes.get(&route.via)).ok_or_else(node_unknown)?;
    let prefix = request.prefix.as_deref().map_or(Ok(route.prefix), prefix_parse)?;
    let is_renamed = prefix != route.prefix;
    if route.awaits_approval && !request.approved() {
        let detail = "an advertised route can get another prefix only during or after its \
            approval; use `cvlanctl route approve` with --as";
        return if is_renamed {
            Err(Rejection::conflict("route_offered", detail))
        } else {
            Ok(prefix)
        };
    }

    if is_renamed {
        context.check_duplicate(prefix, router)?;
    }
    if is_renamed || route.awaits_approval {
        prefix_check(context.state, tenant, prefix)?;
    }
    Publication { id: route.id, router, prefix, subnet: route.subnet() }.check(tenant)?;
    Ok(prefix)
}

/// Checks that the route may move to this node.
fn move_check(
    context: &RouteContext<'_>,
    route: &Route,
    node: &Arc<Node>,
) -> Result<(), Rejection> {
    let (prefix, name) = (route.prefix, &node.name);
    if node.cvlan != route.cvlan {
        let cvlan = context.tenant.cvlans.get(&route.cvlan).map_or("", |cvlan| &cvlan.record.name);
        let detail =
            format!("{name} is not in this route's CVLAN, {cvlan}; add another route via {name}");
        return Err(Rejection::conflict("node_elsewhere", detail));
    }
    if route.offered {
        let detail = format!(
            "this route was advertised by its machine and cannot move to another; add a route to \
             {prefix} via {name} instead"
        );
        return Err(Rejection::conflict("route_offered", detail));
    }
    context.router_check(node, prefix)
}
