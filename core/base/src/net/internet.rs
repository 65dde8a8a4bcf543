//! Defines the internet addresses that an exit node forwards to. A default route also covers
//! special-purpose ranges (RFC 6890), which are excluded.

use ipnet::{IpNet, Ipv6Net};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::LazyLock;

/// Link-scoped ranges. Clouds serve instance credentials there.
const LINK_SCOPED: [IpNet; 5] = [
    ipv4([169, 254, 0, 0], 16),        // link-local, RFC 3927
    ipv4([224, 0, 0, 0], 4),           // multicast, RFC 5771
    ipv4([255, 255, 255, 255], 32),    // broadcast, RFC 919
    ipv6([0xfe80, 0, 0, 0, 0, 0], 10), // link-local, RFC 4291
    ipv6([0xff00, 0, 0, 0, 0, 0], 8),  // multicast, RFC 4291
];
/// Other addresses of cloud platform services: DNS, time and credentials.
const CLOUD_SERVICES: [IpNet; 4] = [
    ipv4([168, 63, 129, 16], 32),              // Azure
    ipv4([100, 100, 100, 200], 32),            // Alibaba
    ipv6([0xfd00, 0xec2, 0, 0, 0, 0], 32),     // Amazon
    ipv6([0xfd20, 0xce, 0, 0, 0, 0x254], 128), // Google
];
/// Private and carrier-grade NAT ranges.
pub const PRIVATE: [IpNet; 5] = [
    ipv4([10, 0, 0, 0], 8),           // RFC 1918
    ipv4([172, 16, 0, 0], 12),        // RFC 1918
    ipv4([192, 168, 0, 0], 16),       // RFC 1918
    ipv4([100, 64, 0, 0], 10),        // RFC 6598
    ipv6([0xfc00, 0, 0, 0, 0, 0], 7), // RFC 4193
];
/// The well-known NAT64 prefix (RFC 6052).
const NAT64_PREFIX: Ipv6Addr = Ipv6Addr::new(0x64, 0xff9b, 0, 0, 0, 0, 0, 0);
/// Length of the NAT64 prefix.
const NAT64_PREFIX_LEN: u8 = 96;
/// No site has a shorter prefix.
const SITE_PREFIX_LEN_MIN: u8 = 8;

const fn ipv4([a, b, c, d]: [u8; 4], length: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(a, b, c, d)), length)
}

/// Builds a prefix from groups one to four, seven and eight.
const fn ipv6([a, b, c, d, g, h]: [u16; 6], length: u8) -> IpNet {
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, g, h)), length)
}

/// Ranges that are local to every machine and never routed through an exit node.
pub fn host_local_ranges() -> impl Iterator<Item = IpNet> {
    LINK_SCOPED.into_iter().chain(CLOUD_SERVICES)
}

/// All non-internet ranges, aggregated. An exit node does not forward to them.
pub fn non_internet_ranges() -> Vec<IpNet> {
    let ranges = || host_local_ranges().chain(PRIVATE);
    IpNet::aggregate(&ranges().chain(ranges().filter_map(to_nat64)).collect())
}

/// Returns true for a globally routable address.
pub fn is_on_internet(address: IpAddr) -> bool {
    !is_private(address.into())
}

/// Returns true if the prefix contains no globally routable address.
pub fn is_private(prefix: IpNet) -> bool {
    static RANGES: LazyLock<Vec<IpNet>> = LazyLock::new(non_internet_ranges);
    RANGES.iter().any(|range| range.contains(&prefix))
}

/// Returns true for a prefix that stands for the internet, such as 0.0.0.0/1 or 2000::/3.
pub fn is_internet_wide(prefix: IpNet) -> bool {
    prefix.prefix_len() < SITE_PREFIX_LEN_MIN && !is_private(prefix)
}

/// Maps an IPv4 range into the NAT64 prefix.
fn to_nat64(range: IpNet) -> Option<IpNet> {
    let IpNet::V4(range) = range else { return None };
    let address = u128::from(NAT64_PREFIX) | u128::from(u32::from(range.network()));
    Ipv6Net::new(address.into(), NAT64_PREFIX_LEN + range.prefix_len()).ok().map(IpNet::V6)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_node_forwards_only_to_public_and_nat64_public_addresses() {
        for (on_internet, addresses) in [
            (
                true,
                "1.1.1.1 9.255.255.255 172.32.0.1 100.128.0.1 203.0.113.9 168.63.129.17 2606:4700::1111 \
                 64:ff9b::1.1.1.1 64:ff9b::203.0.113.9 64:ff9b:1::1.1.1.1",
            ),
            (
                false,
                "10.1.2.3 172.31.0.2 192.168.1.1 100.64.0.1 169.254.7.7 224.0.0.251 255.255.255.255 \
                 168.63.129.16 fd00::1 fc01::1 fe80::1 ff02::fb 64:ff9b::10.1.2.3 64:ff9b::169.254.7.7 \
                 64:ff9b::192.168.1.1 64:ff9b::168.63.129.16",
            ),
        ] {
            for address in addresses.split_whitespace() {
                assert_eq!(is_on_internet(address.parse().unwrap()), on_internet, "{address}");
            }
        }
        let near = |address: &str| {
            let address: IpAddr = address.parse().unwrap();
            host_local_ranges().any(|range| range.contains(&address))
        };
        assert!(near("169.254.7.7") && near("fd00:ec2::7") && near("fd20:ce::254"));
        assert!(!near("10.1.2.3") && !near("fd00::1"), "a route may open them");
    }
}
