//! A machine that reports a conflict with its Tailscale client.

use crate::service::policy::chain::end::End;
use crate::service::policy::chain::link::{LinkStatus, broken, doubtful};
use cvlan_core::fault::TAILSCALE_CONFLICT;
use cvlan_core::node::Node;
use cvlan_core::state::TenantState;
use ipnet::IpNet;
use std::net::IpAddr;

/// Amends the link of a node that is otherwise healthy. A conflict breaks it if it blocks the address of either end.
pub(super) fn amend(
    link: LinkStatus,
    tenant: &TenantState,
    node: &Node,
    ends: [&End; 2],
) -> LinkStatus {
    if link.is_broken() {
        return link;
    }
    let addresses = ends.map(|end| end.address.or(end.node.map(|node| IpAddr::from(node.ipv4))));
    let is_used = |prefix: IpNet| addresses.iter().flatten().any(|it| prefix.contains(it));
    let conflicts = || tenant.faults(node.id).iter().filter(|it| *it.code == *TAILSCALE_CONFLICT);

    let name = &node.name;
    if let Some(fault) = conflicts().find(|it| it.shadowed_prefix.is_some_and(is_used)) {
        return broken(
            format!("a conflict with Tailscale on {name} blocks these packets"),
            &*fault.detail,
        );
    }
    match conflicts().find(|it| it.shadowed_prefix.is_none()) {
        Some(fault) => doubtful(
            format!("a conflict with Tailscale on {name} may block these packets"),
            &*fault.detail,
        ),
        None => link,
    }
}
