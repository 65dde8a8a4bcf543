//! The limits that root has set at either end. Only the controller that a machine is connected to knows their details.

use crate::service::policy::chain::end::End;
use crate::service::policy::chain::link::{LinkStatus, broken, doubtful};
use cvlan_core::fault::LOCK_MISMATCH;
use cvlan_core::node::Node;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::{AddressLimits, LockReport};
use cvlan_runtime::service::App;
use ipnet::IpNet;
use std::net::SocketAddr;

pub(super) struct LockCheck<'a> {
    /// `None` in the past.
    pub live: Option<&'a App>,
    pub tenant: &'a TenantState,
    /// The rules allow the connection, so each node is in the other's network map.
    pub are_peers: bool,
    /// `None` if the request has only names, so that a program may use either family.
    pub is_ipv6: Option<bool>,
}

/// What a lock does with a connection. The text continues "NODE is locked, and".
enum Verdict {
    Admits,
    Refuses(String),
    MayRefuse(String),
}

impl LockCheck<'_> {
    /// Amends the link of a node that is otherwise healthy.
    pub(super) fn amend(&self, link: LinkStatus, node: &Node, far: &End<'_>) -> LinkStatus {
        let report = self.live.and_then(|app| app.streams.lock_report(node.id));
        let is_locked = report.as_ref().map_or(self.tenant.is_locked(node.id), |it| it.locked);
        let applies = !link.is_broken() && is_locked;
        let Some(peer) = far.node.filter(|peer| applies && peer.id != node.id) else { return link };
        let name = &node.name;
        let other = &peer.name;

        let limits = report.as_ref().and_then(|it| it.limits.as_ref());
        let verdict = match report.as_ref().and_then(|report| self.admits(report, peer)) {
            None => Verdict::MayRefuse(format!(
                "this controller does not know whether it admits {other}"
            )),
            Some(false) => Verdict::Refuses(format!("does not admit {other}")),
            Some(true) if far.network.is_some() => check_subnet(limits, peer, far),
            Some(true) => self.check_ipv6(limits, peer),
        };
        let remedy = format!(
            "root can list {other} and its addresses with `cvlancli lock add` on {name}; `cvlancli \
             lock check` finds other mistakes"
        );
        match verdict {
            Verdict::Admits => link,
            Verdict::Refuses(what) => broken(format!("{name} is locked, and {what}"), remedy),
            Verdict::MayRefuse(what) => {
                // The log has this fault at every controller.
                let mismatch =
                    self.tenant.faults(node.id).iter().find(|it| *it.code == *LOCK_MISMATCH);
                let remedy = mismatch.map_or_else(
                    || format!("check /etc/cvlan-lock/lock on {name}"),
                    |fault| format!("{name} reports: {}", fault.detail),
                );
                doubtful(format!("{name} is locked, and {what}"), remedy)
            }
        }
    }

    /// Returns a link if the destination is, or may be, in a network of its exit node, which then does not forward to it.
    pub(super) fn check_exit(&self, destination: &End<'_>) -> Option<LinkStatus> {
        let works = destination.network.as_ref().is_some_and(|it| !it.is_broken());
        let exit = destination.node.filter(|_| works && destination.prefix.is_none())?;
        let via = &exit.name;
        let own = exit.endpoints.iter().filter_map(|it| it.parse::<SocketAddr>().ok());
        let own = Vec::from_iter(own.map(|it| IpNet::from(it.ip())));
        let is_asked = |network: &IpNet| {
            destination.asked.iter().any(|it| network.contains(it) && !own.contains(it))
        };

        let report = self.live.and_then(|app| app.streams.lock_report(exit.id));
        let Some(limits) = report.as_ref().and_then(|it| it.limits.as_ref()) else {
            own.iter().filter_map(largest_site).find(is_asked)?;
            return Some(doubtful(
                format!(
                    "the destination is near the exit node {via}, which may not forward to its own networks"
                ),
                format!("`cvlancli status` on {via} lists them"),
            ));
        };
        let network = parse(&limits.closed_networks).find(is_asked)?;
        Some(broken(
            format!("the exit node {via} does not forward to its own network {network}"),
            format!("add a subnet route: `cvlanctl route add {network} --via {via}`"),
        ))
    }

    fn check_ipv6(&self, limits: Option<&AddressLimits>, peer: &Node) -> Verdict {
        let other = &peer.name;
        match (self.is_ipv6, limits.map(|it| it.ipv4_only.contains(&peer.id.text()))) {
            _ if peer.ipv6.is_none() => Verdict::Admits,
            (Some(false), _) | (_, Some(false)) => Verdict::Admits,
            (Some(true), Some(true)) => Verdict::Refuses(format!("admits {other} only over IPv4")),
            (None, Some(true)) => Verdict::MayRefuse(format!("admits {other} only over IPv4")),
            (_, None) => Verdict::MayRefuse(format!(
                "its agent is too old to report whether it admits {other} over IPv6"
            )),
        }
    }

    fn admits(&self, report: &LockReport, peer: &Node) -> Option<bool> {
        let id = peer.id.text();
        if report.admitted.contains(&id) {
            return Some(true);
        }
        // In a large CVLAN, typically only the refused nodes are truncated.
        let is_among_omitted = self.are_peers
            && report.admitted.len() == report.admitted_count as usize
            && report.refused.len() < report.refused_count as usize;
        (is_among_omitted || report.refused.contains(&id)).then_some(false)
    }
}

/// The addresses behind an admitted subnet router or exit node.
fn check_subnet(limits: Option<&AddressLimits>, router: &Node, far: &End<'_>) -> Verdict {
    let other = &router.name;
    let complete = limits.filter(|it| it.routed.len() == it.routed_count as usize);
    let is_asked =
        |routed: IpNet| far.asked.iter().any(|it| it.contains(&routed) || routed.contains(it));
    if far.prefix.is_some() && complete.is_some_and(|it| !parse(&it.routed).any(is_asked)) {
        return Verdict::Refuses(format!("its lock file omits the addresses behind {other}"));
    }
    Verdict::MayRefuse(format!("its lock file must also list the addresses behind {other}"))
}

fn parse(prefixes: &[String]) -> impl Iterator<Item = IpNet> {
    prefixes.iter().filter_map(|it| it.parse().ok())
}

/// The prefix around an address that a provider usually assigns to one site, at most.
fn largest_site(address: &IpNet) -> Option<IpNet> {
    IpNet::new(address.addr(), if address.addr().is_ipv4() { 16 } else { 48 }).ok()
}
