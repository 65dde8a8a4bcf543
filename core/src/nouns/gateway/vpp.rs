//! Checks for gateway features that need the VPP data plane: connecting sites, and forwarding to
//! networks that VPP itself reaches.

use crate::auth::access::{Permission, permit};
use crate::id::TenantId;
use crate::meta::Actor;
use crate::nouns::route::prefix::is_internet;
use crate::rejection::Rejection;
use crate::state::{Gateway, Node, State, TenantState, VRouter};
use ipnet::IpNet;

/// A route's forwarding options, as requested.
#[derive(Clone, Copy)]
pub(crate) struct ForwardingOptions {
    pub masquerade: Option<bool>,
    pub inbound: Option<bool>,
}

impl VRouter {
    pub fn uses_vpp(&self) -> bool {
        self.joined.as_ref().is_some_and(|joined| joined.connects_sites)
    }
}

/// Rejects a gateway with a vrouter that runs without VPP. `what` names the feature that needs it.
pub(crate) fn check_vpp(state: &State, gateway: &Gateway, what: &str) -> Result<(), Rejection> {
    let mut vrouters = gateway.vrouters.iter().filter_map(|id| state.vrouters.get(id));
    let without = vrouters.find(|vrouter| !vrouter.uses_vpp());
    without.map_or(Ok(()), |vrouter| Err(without_vpp(vrouter, what)))
}

/// Rejects adding a vrouter without VPP to a gateway that needs VPP.
pub(crate) fn check_vrouter(
    tenant: &TenantState,
    gateway: &Gateway,
    vrouter: &VRouter,
) -> Result<(), Rejection> {
    let needs_vpp = gateway.node.is_some_and(|node| tenant.routes_via(node).next().is_some());
    if !needs_vpp || vrouter.uses_vpp() {
        return Ok(());
    }
    Err(without_vpp(vrouter, "sites and routes of this gateway"))
}

fn without_vpp(vrouter: &VRouter, what: &str) -> Rejection {
    let name = &vrouter.name;
    let detail = format!(
        "{what} need VPP, but vrouter {name} runs without it; start its vrouterd with --vpp"
    );
    Rejection::conflict("vrouter_without_vpp", detail)
}

/// Checks that a route through this gateway into one of VPP's networks is allowed. Those networks
/// belong to VPP's operator, so a tenant may not open them.
pub(crate) fn check_network(
    state: &State,
    tenant: &TenantState,
    actor: &Actor,
    gateway: &Node,
    prefix: IpNet,
) -> Result<(), Rejection> {
    permit(state, actor, Permission::ClusterWrite, TenantId::default()).map_err(|rejection| {
        let detail = "only a superadmin may add a route through a gateway to a network of the \
             vrouter's host; ask a superadmin, or route through a machine that runs \
             cvlan-ctrl";
        Rejection::forbidden(rejection.code, detail)
    })?;
    if let Some(gateway) = tenant.gateways.get(&gateway.cvlan) {
        check_vpp(state, gateway, "routes through a gateway")?;
    }
    if is_internet(&prefix) {
        let detail = "a gateway cannot be an exit node; specify a machine that runs cvlan-ctrl";
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    Ok(())
}

/// VPP forwards packets unmodified, in both directions.
pub(crate) fn check_forwarding_options(options: ForwardingOptions) -> Result<(), Rejection> {
    if options.masquerade == Some(true) {
        let detail = "a gateway does not masquerade; disable masquerading for this route, and \
            configure NAT in VPP itself if you need it";
        return Err(Rejection::invalid("masquerade_invalid", detail));
    }
    if options.inbound == Some(false) {
        let detail = "a gateway's route cannot be outbound only, because VPP allows connections \
            in both directions; allow inbound connections for this route, and restrict the \
            subnet's hosts with access rules";
        return Err(Rejection::invalid("inbound_invalid", detail));
    }
    Ok(())
}
