//! Classifies IP addresses by scope, following IANA's special-purpose address registries (RFC
//! 6890). `ui/src/lib/address.ts` has the same list for the web UI.

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The scope within which an address is reachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// Host or link scope: loopback, link-local, multicast.
    Link,
    /// Within one site or provider.
    Site,
    /// Globally routable.
    Internet,
}

/// IPv4 ranges that are not globally routable, each with its RFC.
const SPECIAL_IPV4: [(Ipv4Addr, u8, Reach); 14] = [
    (Ipv4Addr::new(0, 0, 0, 0), 8, Reach::Link), // this network, 791
    (Ipv4Addr::new(10, 0, 0, 0), 8, Reach::Site), // private, 1918
    (Ipv4Addr::new(100, 64, 0, 0), 10, Reach::Site), // carrier-grade NAT, 6598
    (Ipv4Addr::new(127, 0, 0, 0), 8, Reach::Link), // loopback, 1122
    (Ipv4Addr::new(169, 254, 0, 0), 16, Reach::Link), // link-local, 3927
    (Ipv4Addr::new(172, 16, 0, 0), 12, Reach::Site), // private, 1918
    (Ipv4Addr::new(192, 0, 0, 0), 24, Reach::Site), // protocol assignments, 6890
    (Ipv4Addr::new(192, 0, 2, 0), 24, Reach::Site), // documentation, 5737
    (Ipv4Addr::new(192, 168, 0, 0), 16, Reach::Site), // private, 1918
    (Ipv4Addr::new(198, 18, 0, 0), 15, Reach::Site), // benchmarks, 2544
    (Ipv4Addr::new(198, 51, 100, 0), 24, Reach::Site), // documentation, 5737
    (Ipv4Addr::new(203, 0, 113, 0), 24, Reach::Site), // documentation, 5737
    (Ipv4Addr::new(224, 0, 0, 0), 4, Reach::Link), // multicast, 5771
    (Ipv4Addr::new(240, 0, 0, 0), 4, Reach::Site), // reserved, 1112
];

/// IPv6 ranges. If two contain an address, the longer prefix comes first.
const IPV6: [(Ipv6Addr, u8, Reach); 8] = [
    (Ipv6Addr::UNSPECIFIED, 127, Reach::Link), // unspecified and loopback, 4291
    (Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0), 10, Reach::Link), // link-local, 4291
    (Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8, Reach::Link), // multicast, 4291
    (Ipv6Addr::new(0x2001, 2, 0, 0, 0, 0, 0, 0), 48, Reach::Site), // benchmarks, 5180
    (Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 0), 32, Reach::Site), // documentation, 3849
    (Ipv6Addr::new(0x3fff, 0, 0, 0, 0, 0, 0, 0), 20, Reach::Site), // documentation, 9637
    (Ipv6Addr::new(0x2000, 0, 0, 0, 0, 0, 0, 0), 3, Reach::Internet), // global unicast, 4291
    (Ipv6Addr::UNSPECIFIED, 0, Reach::Site),   // everything else, including unique local, 4193
];

impl Reach {
    /// The scope of an address.
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => SPECIAL_IPV4
                .iter()
                .find(|(range, length, _)| {
                    Ipv4Net::new(*range, *length).is_ok_and(|range| range.contains(&address))
                })
                .map_or(Self::Internet, |(_, _, reach)| *reach),
            IpAddr::V6(address) => IPV6
                .iter()
                .find(|(range, length, _)| {
                    Ipv6Net::new(*range, *length).is_ok_and(|range| range.contains(&address))
                })
                .map_or(Self::Site, |(_, _, reach)| *reach),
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
    fn addresses_reach_as_far_as_their_registry_says() {
        for (reach, addresses) in [
            (
                Reach::Internet,
                "1.1.1.1 100.63.255.255 100.128.0.1 172.32.0.1 2606:4700::1111 2001:4860::8",
            ),
            (
                Reach::Site,
                "10.1.2.3 100.64.0.1 100.127.255.255 172.31.0.1 192.168.0.9 192.0.2.7 198.18.0.1 \
                 198.51.100.7 203.0.113.9 192.0.0.8 240.0.0.1 fd00::1 2001:db8::1 2001:2::1 3fff::1 \
                 ::ffff:10.0.0.1 64:ff9b::1",
            ),
            (
                Reach::Link,
                "0.0.0.0 127.0.0.1 127.9.9.9 169.254.1.1 224.0.0.1 239.1.1.1 :: ::1 fe80::1 ff02::1 \
                 ::ffff:127.0.0.1",
            ),
        ] {
            for address in addresses.split_whitespace() {
                assert_eq!(Reach::of(address.parse().unwrap()), reach, "{address}");
            }
        }
        for (range, reach) in [
            ("8.8.8.0/24", Reach::Internet),
            ("10.0.0.0/7", Reach::Internet),
            ("10.0.0.0/8", Reach::Site),
            ("fd00::/64", Reach::Site),
        ] {
            assert_eq!(Reach::of_range(&range.parse().unwrap()), reach, "{range}");
        }
    }
}
