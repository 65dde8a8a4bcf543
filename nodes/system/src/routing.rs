//! Which packets of this machine go into a tunnel. The caller decides, and the system keeps to the plan.

use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

pub use crate::platform::{DeviceRouting, MARK, interface_to, release_rules, source_to};

/// Where packets for a range go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteTarget {
    /// Into the tunnel.
    Tunnel,
    /// Where they would go without the tunnel.
    Outside,
    /// Nowhere: programs are told at once.
    Nowhere,
}

/// What the system is to know of a tunnel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RoutingPlan {
    /// The device's addresses. A prefix of full length keeps the rest of the range out.
    pub addresses: Vec<IpNet>,
    /// Ranges that are the tunnel's alone.
    pub ranges: Vec<IpNet>,
    /// The longest prefix counts, before all other routes of the machine.
    pub routes: BTreeMap<IpNet, RouteTarget>,
    /// The same for the internet, after all other routes of the machine; empty = it uses no exit.
    pub internet: BTreeMap<IpNet, RouteTarget>,
    /// The subnets of the CVLAN while the device is gone, as during a restart. An exit makes this unnecessary.
    pub fallback: BTreeMap<IpNet, RouteTarget>,
    /// Addresses of the device whose packets enter the tunnel even without a route.
    pub sources: BTreeSet<IpAddr>,
    /// The machine's own networks, which those packets still reach.
    pub local: BTreeSet<IpNet>,
    /// The machine's own addresses that something else has that it needs: they count only for
    /// packets out of the tunnel.
    pub yielded: BTreeSet<IpAddr>,
}

impl RoutingPlan {
    /// Where packets for `address` go, on a machine that is on `networks` without the tunnel.
    pub fn target(&self, address: IpAddr, networks: &[IpNet]) -> RouteTarget {
        let longest = |routes: &BTreeMap<IpNet, RouteTarget>| {
            let found = routes.iter().filter(|(range, _)| range.contains(&address));
            found.max_by_key(|(range, _)| range.prefix_len()).map(|(_, target)| *target)
        };
        let is_near =
            || address.is_loopback() || networks.iter().any(|network| network.contains(&address));
        match longest(&self.routes) {
            Some(target) => target,
            None if is_near() => RouteTarget::Outside,
            None => longest(&self.internet).unwrap_or(RouteTarget::Outside),
        }
    }
}

/// The system does not let a device have an address. All other problems go to the log.
#[derive(Debug, thiserror::Error)]
#[error("cannot give {ifname} the address {address}: {source}")]
pub struct AddressRefused {
    /// The device's name.
    pub ifname: String,
    /// The address.
    pub address: IpNet,
    /// What the system said.
    pub source: io::Error,
}

/// Keeps the addresses and routes of one device in the system. They end with it, except for the rules that prevent
/// leaks: see [`release_rules`].
pub trait Routing: Sized {
    /// For a device with this name and number, and a tunnel on this UDP port.
    fn open(ifname: &str, device: u32, port: u16) -> io::Result<Self>;

    /// Goes to another plan, or puts back what is missing of the same.
    fn set(&mut self, plan: RoutingPlan) -> Result<(), AddressRefused>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_says_where_packets_go() {
        use RouteTarget::{Nowhere, Outside, Tunnel};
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
        // The machine uses an exit for IPv4.
        plan.internet = routes(&[("0.0.0.0/0", Nowhere), ("0.0.0.0/1", Tunnel), ("::/0", Nowhere)]);
        check(&plan, [Tunnel, Outside, Outside, Outside, Tunnel, Nowhere]);
    }
}
