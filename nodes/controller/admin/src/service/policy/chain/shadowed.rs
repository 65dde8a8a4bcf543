//! A sender whose packets for the destination do not enter its tunnel.

use crate::service::policy::chain::end::End;
use crate::service::policy::chain::link::{LinkStatus, broken};
use cvlan_core::fault::ROUTE_SHADOWED;
use cvlan_core::node::Node;
use cvlan_core::state::TenantState;
use ipnet::IpNet;
use std::net::IpAddr;

/// Returns a broken link if the sender reports that the destination's route is shadowed.
pub(super) fn check(tenant: &TenantState, sender: &Node, destination: &End) -> Option<LinkStatus> {
    let mut active = tenant
        .routes_via(sender.id)
        .filter_map(|(route, is_active)| route.local_prefix.filter(|_| is_active));
    if let Some(local) =
        active.find(|local| destination.address.is_some_and(|it| local.contains(&it)))
    {
        let text = format!("{} sends these packets to its own subnet {local}", sender.name);
        return Some(broken(
            text,
            "publish the other subnet under another prefix: `cvlanctl route update --as`",
        ));
    }

    // An offline sender's last report is out of date.
    let receiver = destination.node.filter(|_| tenant.fault_of(sender.id).is_none())?;
    let is_used = |prefix: IpNet| match (destination.prefix, &destination.network) {
        (Some(route), _) => prefix == route,
        (None, Some(_)) => prefix.prefix_len() == 0,
        (None, None) => prefix.prefix_len() > 0 && prefix.contains(&IpAddr::from(receiver.ipv4)),
    };

    let mut faults = tenant.faults(sender.id).iter().filter(|it| *it.code == *ROUTE_SHADOWED);
    let fault = faults.find(|it| it.shadowed_prefix.is_some_and(is_used))?;
    Some(broken(format!("{} routes these packets outside the tunnel", sender.name), &*fault.detail))
}
