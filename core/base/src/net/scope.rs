//! Classifies IP addresses by scope, following IANA's special-purpose address registries (RFC
//! 6890). `ui/src/lib/address.ts` has the same list for the web UI.

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The scope within which an address is reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressScope {
    /// Host or link scope: loopback, link-local, multicast.
    Link,
    /// Within one site or provider.
    Site,
    /// Globally routable.
    Internet,
}

/// IPv4 ranges that are not globally routable, each with its RFC.
const SPECIAL_IPV4: [(Ipv4Addr, u8, AddressScope); 14] = [
    (Ipv4Addr::new(0, 0, 0, 0), 8, AddressScope::Link), // this network, 791
    (Ipv4Addr::new(10, 0, 0, 0), 8, AddressScope::Site), // private, 1918
    (Ipv4Addr::new(100, 64, 0, 0), 10, AddressScope::Site), // carrier-grade NAT, 6598
    (Ipv4Addr::new(127, 0, 0, 0), 8, AddressScope::Link), // loopback, 1122
    (Ipv4Addr::new(169, 254, 0, 0), 16, AddressScope::Link), // link-local, 3927
    (Ipv4Addr::new(172, 16, 0, 0), 12, AddressScope::Site), // private, 1918
    (Ipv4Addr::new(192, 0, 0, 0), 24, AddressScope::Site), // protocol assignments, 6890
    (Ipv4Addr::new(192, 0, 2, 0), 24, AddressScope::Site), // documentation, 5737
    (Ipv4Addr::new(192, 168, 0, 0), 16, AddressScope::Site), // private, 1918
    (Ipv4Addr::new(198, 18, 0, 0), 15, AddressScope::Site), // benchmarks, 2544
    (Ipv4Addr::new(198, 51, 100, 0), 24, AddressScope::Site), // documentation, 5737
    (Ipv4Addr::new(203, 0, 113, 0), 24, AddressScope::Site), // documentation, 5737
    (Ipv4Addr::new(224, 0, 0, 0), 4, AddressScope::Link), // multicast, 5771
    (Ipv4Addr::new(240, 0, 0, 0), 4, AddressScope::Site), // reserved, 1112
];

/// IPv6 ranges. If two contain an address, the longer prefix comes first.
const IPV6: [(Ipv6Addr, u8, AddressScope); 8] = [
    (Ipv6Addr::UNSPECIFIED, 127, AddressScope::Link), // unspecified and loopback, 4291
    (Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10, AddressScope::Link), // link-local, 4291
    (Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8, AddressScope::Link), // multicast, 4291
    (Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0), 48, AddressScope::Site), // benchmarks, 5180
    (Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0), 32, AddressScope::Site), // documentation, 3849
    (Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 0), 20, AddressScope::Site), // documentation, 9637
    (Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0), 3, AddressScope::Internet), // global unicast, 4291
    (Ipv6Addr::UNSPECIFIED, 0, AddressScope::Site), // everything else, including unique local, 4193
];

impl AddressScope {
    /// The scope of an address.
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => SPECIAL_IPV4
                .iter()
                .find(|(range, length, _)| {
                    Ipv4Net::new(*range, *length).is_ok_and(|range| range.contains(&address))
                })
                .map_or(Self::Internet, |(_, _, scope)| *scope),
            IpAddr::V6(address) => IPV6
                .iter()
                .find(|(range, length, _)| {
                    Ipv6Net::new(*range, *length).is_ok_and(|range| range.contains(&address))
                })
                .map_or(Self::Site, |(_, _, scope)| *scope),
        }
    }

    /// The wider scope of a range's first and last address.
    pub fn of_range(range: &IpNet) -> Self {
        Self::of(range.network()).max(Self::of(range.broadcast()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_scope_matches_the_registry() {
        for (scope, addresses) in [
            (
                AddressScope::Internet,
                "1.1.1.1 100.63.255.255 100.128.0.1 172.32.0.1 2606:4700::1111 2001:4860::8",
            ),
            (
                AddressScope::Site,
                "10.1.2.3 100.64.0.1 100.127.255.255 172.31.0.1 192.168.0.9 192.0.2.7 198.18.0.1 \
                 198.51.100.7 203.0.113.9 192.0.0.8 240.0.0.1 fd00::1 2001:db8::1 2001:2::1 3fff::1 \
                 ::ffff:10.0.0.1 64:ff9b::1",
            ),
            (
                AddressScope::Link,
                "0.0.0.0 127.0.0.1 127.9.9.9 169.254.1.1 224.0.0.1 239.1.1.1 :: ::1 fe80::1 ff02::1 \
                 ::ffff:127.0.0.1",
            ),
        ] {
            for address in addresses.split_whitespace() {
                assert_eq!(AddressScope::of(address.parse().unwrap()), scope, "{address}");
            }
        }
        for (range, scope) in [
            ("8.8.8.0/24", AddressScope::Internet),
            ("10.0.0.0/7", AddressScope::Internet),
            ("10.0.0.0/8", AddressScope::Site),
            ("fd00::/64", AddressScope::Site),
        ] {
            assert_eq!(AddressScope::of_range(&range.parse().unwrap()), scope, "{range}");
        }
    }
}
