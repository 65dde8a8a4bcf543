//! Validates the prefixes of subnet routes.

use crate::cvlan::range_overlapping;
use crate::rejection::Rejection;
use crate::state::{State, TenantState};
use ipnet::IpNet;

/// Returns true for a default route (prefix length 0).
pub(crate) fn is_internet(prefix: &IpNet) -> bool {
    prefix.prefix_len() == 0
}

/// Rejects a prefix that would cut machines off from their CVLAN or their controller. A machine
/// that uses an exit node keeps both.
pub(crate) fn prefix_check(
    state: &State,
    tenant: &TenantState,
    prefix: IpNet,
) -> Result<(), Rejection> {
    if is_internet(&prefix) {
        return Ok(());
    }
    if let Some(range) = range_overlapping(tenant, prefix) {
        let cvlan = tenant.cvlans.values().find(|cvlan| cvlan.record.has_range(range));
        let detail = format!(
            "{prefix} overlaps {range}, the range of CVLAN {}; choose a subnet outside all CVLANs",
            cvlan.map_or("", |cvlan| &cvlan.record.name)
        );
        return Err(Rejection::conflict("cidr_overlap", detail));
    }
    let Some(controller) = state.node_hosts().into_iter().find(|ip| prefix.contains(ip)) else {
        return Ok(());
    };
    let detail = format!(
        "{prefix} contains {controller}, the address of a controller, which machines could then \
         not reach; use smaller subnets that exclude it"
    );
    Err(Rejection::conflict("cidr_controller", detail))
}
