//! The 1:1 mapping between the prefix of a translated route and the subnet's own addresses.

use ipnet::IpNet;
use std::net::IpAddr;

/// Replaces the network bits of an address, and keeps its host bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrefixMap {
    pub from: IpNet,
    /// Has the family and the length of `from`.
    pub to: IpNet,
}

impl PrefixMap {
    /// Returns `None` if the prefixes differ in family or length, or are equal.
    pub fn new(from: IpNet, to: IpNet) -> Option<Self> {
        (from.netmask() == to.netmask() && from.trunc() != to.trunc()).then_some(Self { from, to })
    }

    pub fn reversed(self) -> Self {
        Self { from: self.to, to: self.from }
    }

    /// Returns `None` for an address outside `from`.
    pub fn map_address(&self, address: IpAddr) -> Option<IpAddr> {
        match (address, self.to) {
            _ if !self.from.contains(&address) => None,
            (IpAddr::V4(host), IpNet::V4(to)) => {
                Some((to.network() | (host & to.hostmask())).into())
            }
            (IpAddr::V6(host), IpNet::V6(to)) => {
                Some((to.network() | (host & to.hostmask())).into())
            }
            _ => None,
        }
    }

    /// Returns `None` unless `from` contains the whole prefix.
    pub fn map_prefix(&self, prefix: &IpNet) -> Option<IpNet> {
        let first = self.map_address(prefix.network()).filter(|_| self.from.contains(prefix))?;
        IpNet::new(first, prefix.prefix_len()).ok()
    }
}
