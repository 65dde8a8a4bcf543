//! What a gateway can do only if VPP carries its packets: connect sites, and forward into networks that
//! VPP itself reaches.

use super::route_prefix::is_internet;
use crate::access::{Permission, permit};
use crate::id::TenantId;
use crate::meta::Actor;
use crate::rejection::Rejection;
use crate::state::{Gateway, Node, State, TenantState, VRouter};
use ipnet::IpNet;

/// How a router passes packets on, as a request says it.
#[derive(Clone, Copy)]
pub(super) struct Passage {
    pub masquerade: Option<bool>,
    pub inbound: Option<bool>,
}

/// Refuses a gateway of which a vrouter runs without VPP. `what` needs VPP.
pub(super) fn vpp_check(state: &State, gateway: &Gateway, what: &str) -> Result<(), Rejection> {
    let mut vrouters = gateway.vrouters.iter().filter_map(|id| state.vrouters.get(id));
    let without = vrouters.find(|v| v.joined.as_ref().is_none_or(|joined| !joined.connects_sites));
    without.map_or(Ok(()), |vrouter| Err(without_vpp(vrouter, what)))
}

/// Refuses one more vrouter for a gateway that needs VPP if this vrouter runs without it.
pub(super) fn vrouter_check(
    home: &TenantState,
    gateway: &Gateway,
    vrouter: &VRouter,
) -> Result<(), Rejection> {
    let needs_vpp = gateway.node.is_some_and(|node| home.routes_via(node).next().is_some());
    if !needs_vpp || vrouter.joined.as_ref().is_some_and(|joined| joined.connects_sites) {
        return Ok(());
    }
    Err(without_vpp(vrouter, "sites and routes of this gateway"))
}

fn without_vpp(vrouter: &VRouter, what: &str) -> Rejection {
    let name = &vrouter.name;
    let detail = format!(
        "{what} need VPP, which vrouter {name} runs without; start its vrouterd with --vpp"
    );
    Rejection::conflict("vrouter_without_vpp", detail)
}

/// May packets go through this gateway into a network of VPP's own? VPP's networks belong to its
/// operator, and so it is not a tenant's to open them.
pub(super) fn network_check(
    state: &State,
    home: &TenantState,
    actor: &Actor,
    gateway: &Node,
    prefix: IpNet,
) -> Result<(), Rejection> {
    permit(state, actor, Permission::ClusterWrite, TenantId::default()).map_err(|refused| {
        let detail = "only a superadmin may open a network of the vrouter's host; name a machine that runs cvlan-ctrl";
        Rejection::forbidden(refused.code, detail)
    })?;
    if let Some(gateway) = home.gateways.get(&gateway.cvlan) {
        vpp_check(state, gateway, "routes through a gateway")?;
    }
    if is_internet(&prefix) {
        let detail = "a gateway is no exit to the internet; name a machine that runs cvlan-ctrl";
        return Err(Rejection::conflict("node_is_gateway", detail));
    }
    Ok(())
}

/// VPP passes packets on as they are, in both directions.
pub(super) fn passage_check(passage: Passage) -> Result<(), Rejection> {
    if passage.masquerade == Some(true) {
        let detail = "VPP's operator translates addresses, if at all; switch masquerading off for this route";
        return Err(Rejection::invalid("masquerade_invalid", detail));
    }
    if passage.inbound == Some(false) {
        let detail = "VPP lets both sides open connections; to hinder hosts of this network, set rules in VPP, and \
                      allow inbound connections for this route";
        return Err(Rejection::invalid("inbound_invalid", detail));
    }
    Ok(())
}
