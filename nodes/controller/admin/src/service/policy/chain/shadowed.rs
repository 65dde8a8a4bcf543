//! A sender whose packets for the destination do not enter its tunnel.

use crate::service::policy::chain::end::End;
use crate::service::policy::chain::link::{LinkStatus, broken, doubtful};
use crate::service::policy::chain::lock::LockCheck;
use cvlan_core::fault::ROUTE_SHADOWED;
use cvlan_core::net::address::overlap;
use cvlan_core::node::Node;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::RouteLimits;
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

/// Amends the link of a sender that keeps the destination, or a part of it, outside its tunnel.
pub(super) fn amend(
    link: LinkStatus,
    reports: &LockCheck<'_>,
    sender: &Node,
    destination: &End<'_>,
) -> LinkStatus {
    let is_remote = destination.node.is_some_and(|router| router.id != sender.id);
    let Some(route) = destination.prefix.filter(|_| is_remote && !link.is_broken()) else {
        return link;
    };
    let report = reports.fetch_report(sender);
    let limits = report.as_ref().and_then(|it| it.limits.as_ref()?.routes.as_ref());
    let found =
        limits.and_then(|limits| check_limits(limits, &sender.name, route, &destination.asked));
    found.filter(|found| found.is_broken() || link.doubt().is_none()).unwrap_or(link)
}

fn check_limits(
    limits: &RouteLimits,
    name: &str,
    route: IpNet,
    asked: &[IpNet],
) -> Option<LinkStatus> {
    let parse =
        |all: &[String]| Vec::from_iter(all.iter().filter_map(|it| it.parse::<IpNet>().ok()));
    let narrowed = asked.iter().filter_map(|it| match route.contains(it) {
        true => Some(*it),
        false => it.contains(&route).then_some(route),
    });
    let narrowed = Vec::from_iter(narrowed);
    let covers =
        |all: &[IpNet]| narrowed.iter().all(|asked| all.iter().any(|it| it.contains(asked)));
    let is_asked = |it: &IpNet| narrowed.iter().any(|asked| overlap(it, asked));

    let accepted = IpNet::aggregate(&parse(&limits.accepted));
    if !limits.accepts_all && !covers(&accepted) {
        let remedy = format!(
            "run `cvlancli set --accept-routes` on {name}, or add the prefix to that option's list"
        );
        return Some(match accepted.iter().find(|it| is_asked(it)) {
            Some(part) => {
                doubtful(format!("{name} accepts only {part} of the route to {route}"), remedy)
            }
            None => broken(
                format!("{name} does not accept the route to {route} for these addresses"),
                remedy,
            ),
        });
    }

    // A longer route of the CVLAN wins over the machine's own.
    let mut local = parse(&limits.local);
    local.retain(|it| route.contains(it) && is_asked(it));
    let remedy = format!(
        "`cvlancli status` on {name} names the interface, and how to use the tunnel instead"
    );
    let Some(part) = local.first() else {
        let text = format!("{name} has more routes of its own than it can report");
        return (limits.local.len() < limits.local_count as usize).then(|| doubtful(text, remedy));
    };
    let text =
        format!("{name} has its own route for {part}, so those packets stay outside the tunnel");
    Some(if covers(&local) { broken(text, remedy) } else { doubtful(text, remedy) })
}
