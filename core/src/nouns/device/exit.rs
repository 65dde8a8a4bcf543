//! The exit node of a plain WireGuard device, which forwards its internet traffic. A machine that
//! runs cvlan-ctrl selects its exit node locally.
//!
//! ```text
//!  device ─► gateway ─► exit node ─► internet     the gateway identifies the device by its source address
//!  device ────────────► exit node ─► internet     a device that has all machines as peers
//! ```
//! An exit node that is deleted or loses its route stays assigned, so that traffic never takes a
//! path other than the chosen one.

use crate::cvlan::cvlan_unknown;
use crate::event::LEVEL_7;
use crate::id::{CvlanId, NodeId};
use crate::machine::Context;
use crate::nouns::route::prefix::is_internet;
use crate::rejection::{Rejection, level_needed};
use crate::state::{CvlanState, Node, Reached, State, TenantState};
use cvlan_proto::v1;

/// Vrouters of this version cannot forward a device's packets to an exit node.
const VERSION_OLD: &str = "0.1.";

/// Resolves the requested exit node by ID or name; `None` if the request has none.
fn find(
    tenant: &TenantState,
    cvlan: &CvlanState,
    named: &str,
) -> Result<Option<NodeId>, Rejection> {
    if named.is_empty() {
        return Ok(None);
    }
    let by_id = named.parse().ok().and_then(|id: NodeId| tenant.nodes.get(&id));
    let by_id = by_id.filter(|node| node.cvlan == cvlan.record.id);
    let exit = by_id.or_else(|| tenant.node_named(cvlan, named)).ok_or_else(|| {
        let detail = format!(
            "node {named:?} not found in CVLAN {}; `cvlanctl route list` shows the exit nodes, \
             which are machines with a route to 0.0.0.0/0 or ::/0",
            cvlan.record.name
        );
        Rejection::not_found("exit_not_found", detail)
    })?;
    let mut routes = tenant.routes_via(exit.id);
    if routes.any(|(route, _)| !route.awaits_approval && is_internet(&route.prefix)) {
        return Ok(Some(exit.id));
    }
    let name = &exit.name;
    let detail = format!(
        "{name} has no route to the internet, so it cannot be an exit node; add a route to \
         0.0.0.0/0 via {name}"
    );
    Err(Rejection::conflict("node_no_exit", detail))
}

/// Adds the requested exit node to the event of a new device.
pub(crate) fn create(
    state: &State,
    ctx: &Context,
    tenant: &TenantState,
    request: &v1::NodeCreateRequest,
    event: &mut v1::NodeCreated,
) -> Result<(), Rejection> {
    let cvlan = tenant.cvlan_find(&request.cvlan).ok_or_else(cvlan_unknown)?;
    let Some(exit) = find(tenant, cvlan, request.exit())? else { return Ok(()) };
    level_needed(ctx.level, LEVEL_7)?;
    if event.through_gateway() {
        check_gateway(state, tenant, cvlan.record.id)?;
    }
    event.exit_id = Some(exit.text());
    Ok(())
}

/// Returns the ID of the requested exit node if it differs from the current one; an empty ID means
/// none.
pub(crate) fn change(
    ctx: &Context,
    tenant: &TenantState,
    node: &Node,
    named: &str,
) -> Result<Option<String>, Rejection> {
    let name = &node.name;
    if node.reached == Reached::AsGateway {
        let detail = format!("{name} is the gateway itself; specify a plain WireGuard device");
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    if node.is_app() {
        let detail = format!("{name} runs a Tailscale app; select its exit node in the app");
        return Err(Rejection::conflict("node_runs_agent", detail));
    }
    if node.runs_agent() {
        let detail = format!(
            "{name} runs cvlan-ctrl and selects its own exit node; run `cvlancli exit EXIT` on \
             {name}"
        );
        return Err(Rejection::conflict("node_runs_agent", detail));
    }
    let cvlan = tenant.cvlans.get(&node.cvlan).ok_or_else(cvlan_unknown)?;
    let exit = find(tenant, cvlan, named)?;
    if exit == node.details.exit() {
        return Ok(None);
    }
    level_needed(ctx.level, LEVEL_7)?;
    Ok(Some(exit.map(|exit| exit.text()).unwrap_or_default()))
}

/// Rejects a gateway with a vrouter that cannot forward a device's packets to an exit node.
pub(crate) fn check_gateway(
    state: &State,
    tenant: &TenantState,
    cvlan: CvlanId,
) -> Result<(), Rejection> {
    let vrouters = tenant.gateways.get(&cvlan).into_iter().flat_map(|gateway| &*gateway.vrouters);
    for vrouter in vrouters.filter_map(|id| state.vrouters.get(id)) {
        let Some(joined) = &vrouter.joined else { continue };
        let name = &vrouter.name;
        if joined.connects_sites {
            let detail = format!(
                "vrouter {name} runs with VPP, which cannot forward a device's packets to an \
                 exit node; start its vrouterd without --vpp"
            );
            return Err(Rejection::conflict("vrouter_on_vpp", detail));
        }
        if joined.version.starts_with(VERSION_OLD) {
            let detail = format!(
                "vrouter {name} runs version {}, which cannot forward a device's packets to an \
                 exit node; upgrade its vrouterd",
                joined.version
            );
            return Err(Rejection::conflict("vrouter_old", detail));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::gateway::GatewayCommand;
    use crate::id::RouteId;
    use crate::node::{NewNode, NodeCommand};
    use crate::route::RouteCommand;
    use crate::sync::network_map::node_view;
    use crate::testing::{World, cvlan, given, machine, node, tenant, vrouter, vrouter_joined};
    use crate::vrouter::VRouterCommand;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD as BASE64;

    /// Machine 1 has a route to the internet, machine 2 has none.
    fn world() -> World {
        let mut w = given();
        for n in [1, 2] {
            w.register(machine(n)).unwrap();
        }
        let (prefix, via) = ("0.0.0.0/0".to_owned(), node(1).text());
        let request = v1::RouteCreateRequest { prefix, via, ..Default::default() };
        let id = RouteId(uuid::Uuid::from_u128(0x8001));
        w.ok(Command::Route(RouteCommand::Create { tenant: tenant(1), id, request }));
        w
    }

    fn phone(n: u128, exit: &str) -> Command {
        let request = v1::NodeCreateRequest {
            cvlan: cvlan(1).text(),
            name: format!("phone{n}"),
            wg_public_key: BASE64.encode([n as u8; 32]),
            exit: Some(exit.to_owned()),
            ..v1::NodeCreateRequest::default()
        };
        let items = vec![NewNode { id: node(n), request }];
        Command::Node(NodeCommand::Add { tenant: tenant(1), items })
    }

    fn update(n: u128, request: v1::NodeUpdateRequest) -> Command {
        Command::Node(NodeCommand::Change { tenant: tenant(1), id: node(n), request })
    }

    fn exit(n: u128, exit: &str) -> Command {
        update(n, v1::NodeUpdateRequest { exit: Some(exit.to_owned()), ..Default::default() })
    }

    fn exit_of(w: &World, n: u128) -> Option<NodeId> {
        w.state.tenants[&tenant(1)].nodes[&node(n)].details.exit()
    }

    #[test]
    fn device_exit_node_must_have_a_default_route() {
        let mut w = world();
        let names = [1, 2].map(|n| w.state.tenants[&tenant(1)].nodes[&node(n)].name.to_string());
        let [gw, web] = &names;
        assert_eq!(w.code(phone(50, "nothing")), "exit_not_found");
        assert_eq!(w.code(phone(50, web)), "node_no_exit");
        w.ok(phone(50, gw));
        w.ok(phone(51, &node(1).text()));
        w.ok(phone(52, ""));
        let found = [50, 51, 52].map(|n| exit_of(&w, n));
        assert_eq!(found, [Some(node(1)), Some(node(1)), None]);

        assert_eq!(w.code(exit(2, gw)), "node_runs_agent");
        assert!(w.ok(exit(50, gw)).is_empty(), "unchanged");
        w.ok(exit(52, gw));
        w.ok(exit(51, ""));
        assert_eq!([51, 52].map(|n| exit_of(&w, n)), [None, Some(node(1))]);

        let mut bytes = Vec::new();
        crate::state::snapshot::save(&w.state, &mut |row| bytes.extend_from_slice(row));
        let loaded = crate::state::snapshot::load(&bytes).unwrap();
        let nodes = |state: &State| state.tenants[&tenant(1)].nodes.clone();
        assert_eq!(nodes(&loaded), nodes(&w.state));
        // Deleting the exit node does not reroute the packets.
        w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(1) }));
        assert_eq!(exit_of(&w, 52), Some(node(1)));
    }

    #[test]
    fn gateway_receives_exit_nodes_only_if_supported() {
        let mut w = world();
        vrouter_joined(&mut w, 1, "edge1");
        let about = |version: &str, connects_sites| {
            let version = version.to_owned();
            let request = v1::VRouterAboutRequest { version, connects_sites, ..Default::default() };
            Command::Vrouter(VRouterCommand::About { id: vrouter(1), request })
        };
        let request = v1::GatewaySetRequest { vrouters: vec!["edge1".to_owned()] };
        let (tenant, cvlan) = (tenant(1), cvlan(1));
        w.ok(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
        let gw = node(1).text();
        for (version, on_vpp, code) in
            [("0.1.0", false, "vrouter_old"), ("0.2.0", true, "vrouter_on_vpp")]
        {
            w.ok(about(version, on_vpp));
            assert_eq!(w.code(phone(50, &gw)), code);
        }
        w.ok(phone(50, ""));
        assert_eq!(w.code(exit(50, &gw)), "vrouter_on_vpp");
        w.ok(about("0.2.0", false));
        w.ok(exit(50, &gw));

        let peer_exit = |w: &World, exits: bool| {
            let view = node_view(&w.state, node(1)).unwrap();
            let phone = w.state.tenants[&tenant].nodes[&node(50)].clone();
            view.peer(&phone, true, exits).exit_id
        };
        assert_eq!([true, false].map(|exits| peer_exit(&w, exits)), [Some(gw), None]);
        // A device that reaches its exit node directly needs no gateway.
        let through = |through: bool| v1::NodeUpdateRequest {
            through_gateway: Some(through),
            ..v1::NodeUpdateRequest::default()
        };
        w.ok(update(50, through(false)));
        assert_eq!(peer_exit(&w, true), None);
        w.ok(about("0.2.0", true));
        assert_eq!(w.code(update(50, through(true))), "vrouter_on_vpp");
    }
}
