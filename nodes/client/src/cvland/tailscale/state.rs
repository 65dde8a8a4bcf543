//! The addresses that the CVLAN and a tailnet use on this machine.

use cvlan_system::tailscale::{IPV4_RANGE, Tailnet};
use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::Arc;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Networks {
    pub tailnet: Arc<Tailnet>,
    /// This machine's CVLAN addresses, with the prefix lengths of their ranges; empty while it is in no CVLAN.
    pub addresses: Vec<IpNet>,
    /// The subnets of other routers that overlap Tailscale's IPv4 range.
    pub remote_subnets: Vec<IpNet>,
    /// The subnets whose router this machine is.
    pub local_subnets: Vec<IpNet>,
    /// The addresses that both a CVLAN peer and a node of the tailnet have.
    pub collisions: Vec<IpAddr>,
    /// The value of `cvlancli set --tailscale-exemption`.
    pub wants_exemption: bool,
}

impl Networks {
    /// This machine's CVLAN address, if Tailscale's anti-spoofing rule matches its range.
    pub fn filtered_address(&self) -> Option<IpNet> {
        self.addresses.iter().copied().find(|own| overlaps(own, &IPV4_RANGE))
    }
}

pub(super) fn overlaps(one: &IpNet, other: &IpNet) -> bool {
    one.contains(other) || other.contains(one)
}
