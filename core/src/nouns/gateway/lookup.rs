//! Finds the gateways of a vrouter, and reports a CVLAN that has none.

use crate::id::VRouterId;
use crate::rejection::Rejection;
use crate::state::{Gateway, State, TenantState};
use std::sync::Arc;

/// The gateways that a vrouter hosts, ordered by number.
pub fn hosted_gateways(
    state: &State,
    vrouter: VRouterId,
) -> impl Iterator<Item = (&Arc<TenantState>, &Arc<Gateway>)> {
    let numbers = state.hosted.range((vrouter, 0)..=(vrouter, u32::MAX));
    numbers.filter_map(move |(_, (tenant, cvlan))| {
        let tenant = state.tenants.get(tenant)?;
        Some((tenant, tenant.gateways.get(cvlan)?))
    })
}

/// The rejection for a CVLAN without a gateway.
pub fn no_gateway(cvlan: &str) -> Rejection {
    let detail = format!("CVLAN {cvlan} has no gateway; set one first with `cvlanctl gateway set`");
    Rejection::not_found("gateway_not_found", detail)
}
