//! A Tailscale client on this machine, as the kernel shows it. Its daemon is never asked.

use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub use crate::platform::{InputChain, read_tailnet};

/// The ranges of all tailnets.
pub const IPV4_RANGE: IpNet = IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(100, 64, 0, 0)), 10);
pub const IPV6_RANGE: IpNet =
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfd7a, 0x115c, 0xa1e0, 0, 0, 0, 0, 0)), 48);

/// The client's addresses and routes. All are empty unless it is connected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tailnet {
    /// This machine's addresses in the tailnet.
    pub own: BTreeSet<IpAddr>,
    /// The destinations of host routes in Tailscale's ranges: the visible peers, and MagicDNS.
    pub peers: BTreeSet<IpAddr>,
    /// The other routes, except default routes. One route usually covers all IPv6 peers.
    pub subnets: BTreeSet<IpNet>,
    pub uses_exit_node: bool,
}

impl Tailnet {
    pub fn new(own: BTreeSet<IpAddr>, routes: impl IntoIterator<Item = IpNet>) -> Self {
        let mut tailnet = Self { own, ..Self::default() };
        for route in routes {
            if route.prefix_len() == 0 {
                tailnet.uses_exit_node = true;
            } else if route == IpNet::from(route.addr()) && is_in_ranges(route.addr()) {
                tailnet.peers.insert(route.addr());
            } else {
                tailnet.subnets.insert(route);
            }
        }
        tailnet
    }

    pub fn is_connected(&self) -> bool {
        !self.own.is_empty()
    }

    /// The addresses of this machine and of its peers.
    pub fn addresses(&self) -> impl Iterator<Item = IpAddr> {
        self.own.union(&self.peers).copied()
    }

    /// The addresses, and the routes inside Tailscale's ranges.
    pub fn prefixes(&self) -> impl Iterator<Item = IpNet> {
        let inside = self.subnets.iter().copied().filter(|subnet| is_in_ranges(subnet.addr()));
        self.addresses().map(IpNet::from).chain(inside)
    }
}

pub(crate) fn is_in_ranges(address: IpAddr) -> bool {
    IPV4_RANGE.contains(&address) || IPV6_RANGE.contains(&address)
}
