//! The limits that root has set at either end. Only the controller that a machine is connected to has their details,
//! so the other controllers ask it.

use crate::service::policy::chain::end::End;
use crate::service::policy::chain::link::{LinkStatus, broken, doubtful};
use cvlan_core::fault::LOCK_MISMATCH;
use cvlan_core::node::Node;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::voter_question::Kind;
use cvlan_proto::v1::{AddressLimits, LockReport};
use cvlan_runtime::service::App;
use ipnet::IpNet;
use prost::Message;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A list of [`AddressLimits`] with this length may be truncated.
const LIST_MAX: usize = 64;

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
    /// Blocks the thread while it asks another controller.
    pub(super) fn fetch_report(&self, node: &Node) -> Option<Arc<LockReport>> {
        let app = self.live?;
        app.streams.lock_report(node.id).or_else(|| {
            let presence = self.tenant.presence.get(&node.id);
            let member = presence.filter(|it| it.online && it.member != app.member)?.member;
            let request = app.peers.voters.request_member(member, Kind::LockReport(node.id.text()));
            let response = Handle::current().block_on(timeout(REPORT_TIMEOUT, request)).ok()??;
            LockReport::decode_length_delimited(&*response.body).ok().map(Arc::new)
        })
    }

    /// Amends the link of a node that is otherwise healthy.
    pub(super) fn amend(&self, link: LinkStatus, node: &Node, far: &End<'_>) -> LinkStatus {
        let report = self.live.and_then(|app| app.streams.lock_report(node.id));
        let is_locked = report.as_ref().map_or(self.tenant.is_locked(node.id), |it| it.locked);
        let applies = !link.is_broken() && is_locked;
        let Some(peer) = far.node.filter(|peer| applies && peer.id != node.id) else { return link };
        let report = report.or_else(|| self.fetch_report(node));
        let name = &node.name;
        let other = &peer.name;

        let limits = report.as_ref().and_then(|it| it.limits.as_ref());
        let verdict = match report.as_ref().and_then(|report| self.admits(report, peer)) {
            None => Verdict::MayRefuse(format!(
                "this controller does not know whether it admits {other}"
            )),
            Some(false) => Verdict::Refuses(format!("does not admit {other}")),
            Some(true) if far.network.is_some() => self.check_network(limits, peer, far),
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
        let exit =
            destination.node.filter(|it| works && !it.is_app() && destination.prefix.is_none())?;
        let via = &exit.name;
        let own = exit.endpoints.iter().filter_map(|it| it.parse::<SocketAddr>().ok());
        let own = Vec::from_iter(own.map(|it| IpNet::from(it.ip())));
        let is_asked = |network: &IpNet| destination.asked.iter().any(|it| network.contains(it));

        if let Some(address) = destination.asked.iter().find(|it| own.contains(it)) {
            return Some(doubtful(
                format!("{} may be an address of the exit node {via} itself", address.addr()),
                format!(
                    "the access rules for {via} then apply; run `cvlanctl why` with {via} as the destination"
                ),
            ));
        }

        let report = self.fetch_report(exit);
        let Some(report) = report else {
            own.iter().filter_map(largest_site).find(is_asked)?;
            return Some(doubtful(
                format!(
                    "the destination is near the exit node {via}, which may not forward to its own networks"
                ),
                format!("`cvlancli status` on {via} lists them"),
            ));
        };
        // Older agents close no network.
        let closed = &report.limits.as_ref()?.closed_networks;
        let Some(network) = parse(closed).find(is_asked) else {
            let is_part = |network: &IpNet| destination.asked.iter().any(|it| it.contains(network));
            if let Some(part) = parse(closed).find(is_part) {
                return Some(doubtful(
                    format!(
                        "the exit node {via} does not forward to the part {part}, its own network"
                    ),
                    format!("add a subnet route: `cvlanctl route add {part} --via {via}`"),
                ));
            }
            let text = format!("the exit node {via} has more own networks than it can report");
            return (closed.len() >= LIST_MAX && !destination.asked.is_empty())
                .then(|| doubtful(text, format!("check `ip route show table all` on {via}")));
        };
        Some(broken(
            format!("the exit node {via} does not forward to its own network {network}"),
            format!("add a subnet route: `cvlanctl route add {network} --via {via}`"),
        ))
    }

    fn check_ipv6(&self, limits: Option<&AddressLimits>, peer: &Node) -> Verdict {
        let other = &peer.name;
        match (self.is_ipv6, limits.and_then(|it| lists(&it.ipv4_only, peer))) {
            _ if peer.ipv6.is_none() => Verdict::Admits,
            (Some(false), _) | (_, Some(false)) => Verdict::Admits,
            (Some(true), Some(true)) => Verdict::Refuses(format!("admits {other} only over IPv4")),
            (None, Some(true)) => Verdict::MayRefuse(format!("admits {other} only over IPv4")),
            (_, None) => Verdict::MayRefuse(format!(
                "its agent does not report whether it admits {other} over IPv6"
            )),
        }
    }

    fn admits(&self, report: &LockReport, peer: &Node) -> Option<bool> {
        let id = peer.id.text();
        if report.admitted.contains(&id) {
            return Some(true);
        }
        if report.refused.contains(&id) {
            return Some(false);
        }
        // A peer that neither list names is in the truncated one.
        let omits_admitted = report.admitted.len() < report.admitted_count as usize;
        let omits_refused = report.refused.len() < report.refused_count as usize;
        (self.are_peers && omits_admitted != omits_refused).then_some(omits_admitted)
    }

    /// A request without an address family also needs the exit node's IPv6 route.
    fn may_omit_ipv6_exit(&self, limits: Option<&AddressLimits>, exit: &Node) -> bool {
        let default = IpNet::V6(Default::default());
        let mut routes = self.tenant.routes_via(exit.id);
        self.is_ipv6.is_none()
            && exit.ipv6.is_some()
            && routes.any(|(route, is_active)| is_active && route.prefix == default)
            && limits.and_then(|it| lists(&it.ipv6_exits, exit)) != Some(true)
    }

    /// The addresses behind an admitted subnet router or exit node.
    fn check_network(
        &self,
        limits: Option<&AddressLimits>,
        router: &Node,
        far: &End<'_>,
    ) -> Verdict {
        let is_listed = limits.and_then(|limits| match far.prefix {
            Some(route) => lists_subnet(limits, route, &far.asked),
            None if self.is_ipv6 == Some(true) => lists(&limits.ipv6_exits, router),
            None => lists(&limits.ipv4_exits, router),
        });
        let other = &router.name;
        match is_listed {
            Some(true) if far.prefix.is_none() && self.may_omit_ipv6_exit(limits, router) => {
                Verdict::MayRefuse(format!("its lock file must also list ::/0 for {other}"))
            }
            // The file may lack the machine's own IPv6 address.
            Some(true) => self.check_ipv6(limits, router),
            Some(false) => {
                Verdict::Refuses(format!("its lock file omits the addresses behind {other}"))
            }
            None => Verdict::MayRefuse(format!(
                "its lock file must also list the addresses behind {other}"
            )),
        }
    }
}

/// Returns `None` if the node may be in the truncated part.
fn lists(ids: &[String], node: &Node) -> Option<bool> {
    let is_listed = ids.contains(&node.id.text());
    (is_listed || ids.len() < LIST_MAX).then_some(is_listed)
}

/// Returns `None` if the report confirms only a part of the requested addresses in the route.
fn lists_subnet(limits: &AddressLimits, route: IpNet, asked: &[IpNet]) -> Option<bool> {
    let intersect =
        |a: IpNet, b: IpNet| a.contains(&b).then_some(b).or(b.contains(&a).then_some(a));
    let asked = Vec::from_iter(asked.iter().filter_map(|it| intersect(*it, route)));
    // A wider prefix belongs to another route.
    let routed = IpNet::aggregate(&parse(&limits.routed).filter(|it| route.contains(it)).collect());
    if asked.iter().all(|part| routed.iter().any(|it| it.contains(part))) {
        return Some(true);
    }
    let has_part = asked.iter().any(|part| routed.iter().any(|it| intersect(*it, *part).is_some()));
    (!has_part && limits.routed.len() == limits.routed_count as usize).then_some(false)
}

fn parse(prefixes: &[String]) -> impl Iterator<Item = IpNet> {
    prefixes.iter().filter_map(|it| it.parse().ok())
}

/// The prefix around an address that a provider usually assigns to one site, at most.
fn largest_site(address: &IpNet) -> Option<IpNet> {
    IpNet::new(address.addr(), if address.addr().is_ipv4() { 16 } else { 48 }).ok()
}
