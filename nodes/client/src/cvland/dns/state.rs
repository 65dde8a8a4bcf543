//! The part of the daemon's state that its DNS tasks follow.

use crate::cvland::config::Routes;
use cvlan_base::net::address::dns_ipv4;
use cvlan_link::network_map::NetworkMap;
use ipnet::IpNet;
use std::net::IpAddr;

/// Exists while the tunnel is up and `cvland` answers DNS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DnsState {
    pub ifname: String,
    /// This machine's addresses, with the prefix lengths of the CVLAN.
    pub addresses: Vec<IpNet>,
    /// See [`server_address`].
    pub address: Option<IpAddr>,
    pub routes: Routes,
    /// The host has no routes for the subnets.
    pub ignores_routes: bool,
    /// Containers on Docker's user-defined networks get short names too.
    pub docker_short_names: bool,
}

/// The address at which `cvland` answers. A widening does not move it. `None` if a node has it, as in a CVLAN that is older than the reservation.
pub(super) fn server_address(own: &[IpNet], map: &NetworkMap) -> Option<IpAddr> {
    let current = own.iter().find_map(|own| match own {
        IpNet::V4(range) => Some(IpAddr::V4(dns_ipv4(*range))),
        IpNet::V6(_) => None,
    })?;
    let address = map.former_dns_addresses().first().copied().unwrap_or(current);
    let is_taken = own.iter().any(|own| own.addr() == address) || map.peer_at(address).is_some();
    (!is_taken).then_some(address)
}
