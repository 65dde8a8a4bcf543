//! Routing of this machine's packets into a tunnel. The caller builds a plan, and the platform
//! applies it.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

pub use crate::platform::{
    DeviceRouting, MARK, allow_blocked_replies, block_routes, has_tunnel_routes, interface_to,
    purge_rules, release_rules, source_to,
};

/// Returns true for a route that leads to pods or virtual machines. A shorter prefix leads off the machine's network.
pub fn is_specific(prefix: IpNet) -> bool {
    prefix.prefix_len() > wide_prefix_len(prefix.addr().is_ipv6())
}

pub(crate) fn wide_prefix_len(ipv6: bool) -> u8 {
    if ipv6 { 48 } else { 16 }
}

/// Where packets for a range go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RouteTarget {
    /// Into the tunnel.
    Tunnel,
    /// Routed as they would be without the tunnel.
    Outside,
    /// Rejected, so that programs get an error immediately.
    Unreachable,
}

/// The desired addresses and routes of a tunnel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingPlan {
    /// The device's addresses. A full-length prefix excludes the rest of the range.
    pub addresses: Vec<IpNet>,
    /// Ranges that belong only to the tunnel.
    pub ranges: Vec<IpNet>,
    /// Longest-prefix routes that take precedence over all other routes of the machine.
    pub routes: BTreeMap<IpNet, RouteTarget>,
    /// Internet routes, with an exception for each route of the machine that may bypass the exit node. Empty if no
    /// exit node is used.
    pub internet: BTreeMap<IpNet, RouteTarget>,
    /// The prefixes for which the main table precedes `internet`, as long as it has their route.
    pub deferred: BTreeSet<IpNet>,
    /// The part of [`Self::blocked_routes`] that covers the CVLAN's subnets.
    pub fallback: BTreeMap<IpNet, RouteTarget>,
    /// Addresses of the device whose packets enter the tunnel even without a route.
    pub sources: BTreeSet<IpAddr>,
    /// The exceptions for those packets.
    pub source_routes: BTreeMap<IpNet, RouteTarget>,
    /// Those packets also follow the specific routes of the main table.
    pub sources_follow_main: bool,
    /// The machine's own networks.
    pub local: BTreeSet<IpNet>,
    /// Own addresses that conflict with a host that the machine needs. They are local only for
    /// packets received from the tunnel.
    pub yielded: BTreeSet<IpAddr>,
    /// The machine's addresses on the local networks that `routes` override. Packets from them stay there.
    pub overridden: BTreeSet<IpNet>,
    /// Routed subnets that other programs, such as Docker, must not choose for their own networks.
    pub reserved: BTreeSet<IpNet>,
}

impl RoutingPlan {
    /// The routes in force while the device is gone. They reject every packet that would have entered it.
    pub fn blocked_routes(&self) -> BTreeMap<IpNet, RouteTarget> {
        let mut blocked = self.internet.clone();
        blocked.retain(|_, target| *target != RouteTarget::Tunnel);
        if self.internet.is_empty() {
            blocked.extend(self.blocked_prefixes());
        }
        blocked
    }

    /// The part of [`Self::blocked_routes`] that replaces `routes`.
    pub fn blocked_prefixes(&self) -> impl Iterator<Item = (IpNet, RouteTarget)> {
        self.routes.iter().map(|(prefix, target)| match target {
            RouteTarget::Tunnel => (*prefix, RouteTarget::Unreachable),
            other => (*prefix, *other),
        })
    }

    /// Looks up `address`, for a machine whose non-tunnel networks are `networks`.
    pub fn target(&self, address: IpAddr, networks: &[IpNet]) -> RouteTarget {
        let longest = |routes: &BTreeMap<IpNet, RouteTarget>| {
            let found = routes.iter().filter(|(range, _)| range.contains(&address));
            found.max_by_key(|(range, _)| range.prefix_len()).map(|(_, target)| *target)
        };
        let is_local =
            || address.is_loopback() || networks.iter().any(|network| network.contains(&address));
        match longest(&self.routes) {
            Some(target) => target,
            None if is_local() => RouteTarget::Outside,
            None => longest(&self.internet).unwrap_or(RouteTarget::Outside),
        }
    }
}

/// A route of the plan that has no effect, because another program's rule comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ShadowedRoute {
    pub prefix: IpNet,
    /// The priority of that rule; `None` for a route in the main table.
    pub priority: Option<u32>,
}

/// The system rejected an address for the device. All other errors are only logged.
#[derive(Debug, thiserror::Error)]
#[error("cannot add address {address} to {ifname}: {source}")]
pub struct AddressRefused {
    pub ifname: String,
    pub address: IpNet,
    pub source: io::Error,
}

/// Maintains one device's addresses and routes. They are removed with it, except for the rules that
/// prevent leaks: see [`release_rules`].
pub trait Routing: Sized {
    /// Opens routing for the device with this name and index, and a tunnel on this UDP port.
    fn open(ifname: &str, device: u32, port: u16) -> io::Result<Self>;

    /// Takes over the addresses and routes that the previous daemon has left on the device. Call it before the first plan.
    fn inherit(&mut self) -> io::Result<()>;

    /// Applies a new plan, or restores missing parts of the current one.
    fn set(&mut self, plan: RoutingPlan) -> Result<(), AddressRefused>;

    /// Tests the plan's effect. Returns at most one route for each address family.
    fn find_shadowed(&self) -> Vec<ShadowedRoute>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_prefix_decides_the_target() {
        use RouteTarget::{Outside, Tunnel, Unreachable};
        let routes = |all: &[(&str, RouteTarget)]| {
            all.iter().map(|(range, target)| (range.parse().unwrap(), *target)).collect()
        };
        let mut plan = RoutingPlan {
            routes: routes(&[("10.0.0.0/24", Tunnel), ("10.0.0.1/32", Outside)]),
            ..RoutingPlan::default()
        };
        let networks = ["192.168.1.7/24".parse().unwrap()];
        let check = |plan: &RoutingPlan, expected: [RouteTarget; 6]| {
            let addresses = ["10.0.0.2", "10.0.0.1", "192.168.1.9", "127.0.0.1", "1.1.1.1", "2::1"];
            let found = addresses.map(|ip| plan.target(ip.parse().unwrap(), &networks));
            assert_eq!(found, expected);
        };
        check(&plan, [Tunnel, Outside, Outside, Outside, Outside, Outside]);
        // The machine uses an exit node for IPv4.
        plan.internet =
            routes(&[("0.0.0.0/0", Unreachable), ("0.0.0.0/1", Tunnel), ("::/0", Unreachable)]);
        check(&plan, [Tunnel, Outside, Outside, Outside, Tunnel, Unreachable]);
    }
}
