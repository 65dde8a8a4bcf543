//! Subnets that a machine advertises. Each becomes a route that awaits an administrator's approval.

use super::prefix::is_internet;
use crate::fault::ROUTE_REFUSED;
use crate::id::RouteId;
use crate::net::address::prefix_parse;
use crate::rejection::{Rejection, check_limit};
use crate::state::{Node, Route, TenantState};
use cvlan_proto::v1::{self, route_event::Kind};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Maximum number of subnets that a machine may advertise.
pub(crate) const OFFERS_MAX: usize = 16;
/// How long a machine's offers are frozen after a new one, because each change writes an event.
pub(crate) const OFFER_COOLDOWN_MS: u64 = 10_000;
/// Offers are rejected beyond this many routes in the tenant, which is half of its limit.
const ROUTES_MAX: usize = 500;

/// Updates a machine's offers. Conflicts are reported only to the administrator, because they would
/// reveal unrelated ranges to the machine.
pub(crate) fn offer(
    tenant: &TenantState,
    now_ms: u64,
    node: &Node,
    offers: &[(RouteId, String)],
) -> Result<Vec<Kind>, Rejection> {
    check_limit("offered networks", "machine", offers.len(), OFFERS_MAX)?;
    let mut wanted = BTreeMap::new();
    for (id, prefix) in offers {
        wanted.insert(prefix_parse(prefix)?, *id);
    }
    let mut kinds = Vec::new();
    for (route, _) in tenant.routes_via(node.id) {
        if wanted.remove(&route.subnet()).is_none() && route.offered {
            kinds.push(deleted(route));
        } else {
            // A machine has one route for each prefix, also for a translated one.
            wanted.remove(&route.prefix);
        }
    }
    if !wanted.is_empty() {
        let count = tenant.routes.len() + wanted.len();
        check_limit("routes if machines are to offer new ones", "tenant", count, ROUTES_MAX)?;
        let ids: BTreeSet<&RouteId> = wanted.values().collect();
        if ids.len() < wanted.len() || ids.iter().any(|id| tenant.routes.contains_key(*id)) {
            return Err(duplicate_id());
        }
    }
    let mut own = tenant.routes_via(node.id).map(|(route, _)| route);
    let is_recent = |route: &Arc<Route>| {
        // A route's timestamp may be in the future if an earlier leader's clock was ahead.
        let recent = route.created_ms..route.created_ms.saturating_add(OFFER_COOLDOWN_MS);
        route.offered && recent.contains(&now_ms)
    };
    if (!kinds.is_empty() || !wanted.is_empty()) && own.any(is_recent) {
        let detail =
            "a machine may change its offered routes only once every 10 seconds; try again later";
        return Err(Rejection::conflict("offers_changed", detail));
    }
    kinds.extend(wanted.into_iter().map(|(prefix, id)| {
        Kind::Created(v1::RouteCreated {
            route_id: id.text(),
            cvlan_id: node.cvlan.text(),
            prefix: prefix.to_string(),
            node_id: node.id.text(),
            masquerade: true,
            description: String::new(),
            offered: true,
            inbound: None,
            local_prefix: None,
        })
    }));
    Ok(kinds)
}

impl Route {
    /// What the owner has to run if the router is a user's machine that does not offer the subnet.
    pub fn offer_notice(&self, tenant: &TenantState) -> Option<String> {
        let router =
            tenant.nodes.get(&self.via).filter(|it| it.owner.is_some() && it.runs_agent())?;
        let subnet = self.subnet();
        let routes = || tenant.routes_via(self.via).map(|(route, _)| route);
        let mut offered = routes().filter(|it| it.offered).map(|it| it.subnet());
        if offered.any(|it| it.contains(&subnet) && is_internet(&it) == is_internet(&subnet)) {
            return None;
        }

        // An offer that follows an administrator's route leaves no record, so only the refused routes are left out.
        let is_refused = |route: &Route| {
            let mut faults = tenant.faults(self.via).iter();
            faults.any(|it| *it.code == *ROUTE_REFUSED && it.networks.contains(&route.subnet()))
        };
        let kept = routes().filter(|it| it.offered || !is_refused(it)).map(|it| it.subnet());
        let offers = BTreeSet::from_iter(kept.chain([subnet]));
        let offers = Vec::from_iter(offers.iter().map(ToString::to_string)).join(",");
        Some(format!(
            "{} is a user's machine, and may refuse to forward a route that it does not offer. If \
             this route does not work, ask the owner to run `sudo cvlancli set --offer-routes \
             {offers}`",
            router.name
        ))
    }
}

/// Builds the event that deletes a route, offered or not.
pub(crate) fn deleted(route: &Route) -> Kind {
    let (route_id, cvlan_id) = (route.id.text(), route.cvlan.text());
    Kind::Deleted(v1::RouteDeleted { route_id, cvlan_id })
}

/// The rejection for a duplicate ID. The listener chooses IDs at random.
pub(crate) fn duplicate_id() -> Rejection {
    Rejection::conflict("route_exists", "a route with this id already exists")
}
