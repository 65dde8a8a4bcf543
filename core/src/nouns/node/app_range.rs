//! The address ranges that stock Tailscale clients expect, and the addresses that they use for themselves.

use crate::rejection::Rejection;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

pub const IPV4_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 10);
pub const IPV6_RANGE: Ipv6Net = ipv6_subnet(0, 48);

/// The client's DNS server.
const SERVICE_IPV4: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 100);
const SERVICE_IPV6: Ipv6Addr = Ipv6Addr::new(0xfd7a, 0x115c, 0xa1e0, 0, 0, 0, 0, 0x53);
/// ChromeOS uses it for virtual machines, so no client takes it for the address of a peer.
const CHROME_OS_RANGE: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(100, 115, 92, 0), 23);
/// The client translates addresses in this subnet to IPv4 (4via6). Its other special subnets are higher.
const VIA_SUBNET: u16 = 0xb1a;

const fn ipv6_subnet(subnet: u16, prefix_len: u8) -> Ipv6Net {
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd7a, 0x115c, 0xa1e0, subnet, 0, 0, 0, 0), prefix_len)
}

pub(crate) fn is_reserved(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address == SERVICE_IPV4 || CHROME_OS_RANGE.contains(&address),
        IpAddr::V6(address) => {
            address == SERVICE_IPV6 || ipv6_subnet(VIA_SUBNET, 64).contains(&address)
        }
    }
}

/// The reserved addresses that the pools of these ranges could assign.
pub(crate) fn reserved_in(ipv4: Ipv4Net, ipv6: Option<Ipv6Net>) -> impl Iterator<Item = IpAddr> {
    let chrome_os =
        ipnet::Ipv4AddrRange::new(CHROME_OS_RANGE.network(), CHROME_OS_RANGE.broadcast());
    let reserved = chrome_os.chain([SERVICE_IPV4]).filter(move |it| ipv4.contains(it));
    let service = ipv6.filter(|it| it.contains(&SERVICE_IPV6)).map(|_| IpAddr::V6(SERVICE_IPV6));
    reserved.map(IpAddr::V4).chain(service)
}

/// The automatic ranges of this size, lowest first. None has a reserved address.
pub(crate) fn ipv4_candidates(prefix_len: u8) -> impl Iterator<Item = Ipv4Net> {
    let all = IPV4_RANGE.subnets(prefix_len).into_iter().flatten();
    all.filter(|it| {
        !it.contains(&SERVICE_IPV4)
            && !CHROME_OS_RANGE.contains(it)
            && !it.contains(&CHROME_OS_RANGE)
    })
}

pub(crate) fn ipv6_candidates() -> impl Iterator<Item = Ipv6Net> {
    (1..VIA_SUBNET).map(|subnet| ipv6_subnet(subnet, 64))
}

/// The first of a CVLAN's ranges that lies outside the client's, with the client's range of that family.
pub fn unsupported_range(ipv4: Ipv4Net, ipv6: Option<Ipv6Net>) -> Option<(IpNet, IpNet)> {
    let ipv4 = (IpNet::V4(ipv4), IpNet::V4(IPV4_RANGE));
    let ipv6 = ipv6.map(|it| (IpNet::V6(it), IpNet::V6(IPV6_RANGE)));
    [ipv4].into_iter().chain(ipv6).find(|(range, supported)| !supported.contains(range))
}

/// Rejects ranges with which a CVLAN cannot accept apps.
pub(crate) fn check_ranges(
    ipv4: Ipv4Net,
    ipv6: Option<Ipv6Net>,
    allows_any: bool,
) -> Result<(), Rejection> {
    let mut ranges = [IpNet::V4(ipv4)].into_iter().chain(ipv6.map(IpNet::V6));
    let reserved = ranges.find(|it| is_reserved(it.network()));
    let detail = match (reserved, unsupported_range(ipv4, ipv6).filter(|_| !allows_any)) {
        (None, None) => return Ok(()),
        (Some(range), _) => {
            format!("Tailscale apps use {range} for themselves; choose another range")
        }
        (None, Some((range, supported))) => format!(
            "{range} is outside {supported}, the only range that Tailscale apps fully support; add --ipv4 auto to renumber the CVLAN, omit the range of a new one, or add --any-range (anyRange in a file)"
        ),
    };
    Err(Rejection::invalid("app_range_invalid", detail))
}
