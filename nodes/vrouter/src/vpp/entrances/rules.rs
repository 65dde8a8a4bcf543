//! Computes the entries of each input filter. No I/O.

use super::{Exposure, IKE_PORTS, Underlay};
use crate::vpp::rules::addresses::{matchable, subtract};
use crate::vpp::rules::entries::{ANY, FRAGMENTS, between, entry};
use cvlan_vpp_plan::Number;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use vpp_api_client::acl::AclAction::{Deny, Permit};
use vpp_api_client::acl::{AclRule, IpProto};

/// A site takes up to 64 entries. With more sites, IKE is open to the /16 of each.
const EXACT_SITES_MAX: usize = 1_000;
/// VPP cannot tell an IPv6 source in this prefix from the peer's IPv4 address.
const IPV4_COMPATIBLE: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 96);
const LINK_LOCAL: Ipv6Net = Ipv6Net::new_assert(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 64);

/// A network's packets enter a CVLAN only by an interface that leads to it, and IKE only from sites.
pub(super) fn for_operator_interface(
    interface: u32,
    underlay: &Underlay,
    exposure: &Exposure,
) -> Vec<AclRule> {
    let mut entries = Vec::new();
    for (range, sources) in &exposure.ranges {
        let mut forged = Vec::new();
        for source in sources.iter().filter(|it| it.addr().is_ipv4() == range.addr().is_ipv4()) {
            unreached_parts(interface, underlay, *source, &mut forged);
        }
        let ranges = matchable(&[*range]);
        for source in matchable(&forged) {
            let deny = entry(Deny, IpProto::ANY, ANY, ANY);
            entries.extend(ranges.iter().map(|range| between(deny, source, *range)));
        }
    }

    let is_routed =
        |address: &&IpAddr| exposure.ranges.keys().any(|range| range.contains(*address));
    let gateways = exposure.addresses.values().flatten().filter(is_routed);
    let own: BTreeSet<&IpAddr> = underlay.interfaces.values().flatten().chain(gateways).collect();
    for &address in own.into_iter().filter(|_| closes_ike(underlay, exposure)) {
        entries.extend(deny_ike(address.into(), &sites_of(address, exposure)));
    }
    entries
}

/// A peer sends only from its own addresses, and never uses IKE with VPP.
pub(super) fn for_wireguard(
    number: Number,
    underlay: &Underlay,
    exposure: &Exposure,
) -> Vec<AclRule> {
    let deny = entry(Deny, IpProto::ANY, ANY, ANY);
    let mut entries = vec![between(deny, IPV4_COMPATIBLE.into(), Ipv6Net::default().into())];
    if !closes_ike(underlay, exposure) {
        return entries;
    }

    // A route into one of VPP's networks also leads to VPP's address there.
    let is_routed = |address: &&IpAddr| {
        exposure.ranges.values().flatten().any(|network| network.contains(*address))
    };
    let in_networks = underlay.interfaces.values().flatten().filter(is_routed);
    let own = exposure.addresses.get(&number).into_iter().flatten().chain(in_networks);
    let own = own.copied().map(IpNet::from).chain([LINK_LOCAL.into()]);
    entries.extend(own.flat_map(|address| deny_ike(address, &[])));
    entries
}

fn closes_ike(underlay: &Underlay, exposure: &Exposure) -> bool {
    exposure.listens_for_ike && !underlay.uses_ike_ports
}

/// The routers that connect to this address of VPP.
fn sites_of(address: IpAddr, exposure: &Exposure) -> Vec<IpNet> {
    let length = if exposure.sites.len() > EXACT_SITES_MAX { 16 } else { 32 };
    let sites = exposure.sites.iter().filter(|(_, site)| site.source == address);
    sites.map(|((_, remote), _)| Ipv4Net::new_assert(*remote, length).trunc().into()).collect()
}

fn deny_ike(destination: IpNet, except: &[IpNet]) -> Vec<AclRule> {
    let everything = match destination {
        IpNet::V4(_) => Ipv4Net::default().into(),
        IpNet::V6(_) => Ipv6Net::default().into(),
    };
    let mut strangers = Vec::new();
    subtract(everything, except, &mut strangers);

    // A non-initial fragment of any UDP packet would match the denies. Alone it has no effect.
    let fragments = entry(Permit, IpProto::UDP, FRAGMENTS, FRAGMENTS);
    let mut entries = vec![between(fragments, everything, destination)];
    for port in IKE_PORTS {
        let deny = entry(Deny, IpProto::UDP, ANY, (port, port));
        entries.extend(strangers.iter().map(|source| between(deny, *source, destination)));
    }
    entries
}

/// Appends the parts of `prefix` to which the main table has no path through this interface.
fn unreached_parts(interface: u32, underlay: &Underlay, prefix: IpNet, parts: &mut Vec<IpNet>) {
    let is_reached = underlay.leads_to(interface, prefix);
    let later = underlay.routes.range(prefix..).map(|(route, _)| *route);
    let mut longer = later.take_while(|route| prefix.contains(route));
    if longer.all(|route| underlay.leads_to(interface, route) == is_reached) {
        parts.extend((!is_reached).then_some(prefix));
        return;
    }
    for half in prefix.subnets(prefix.prefix_len() + 1).into_iter().flatten() {
        unreached_parts(interface, underlay, half, parts);
    }
}
