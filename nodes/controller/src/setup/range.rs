//! Chooses an IPv4 range that can be widened later, away from the networks of this host.

use cvlan_core::node::app_range::IPV4_RANGE;
use ipnet::Ipv4Net;
use std::net::Ipv4Addr;

/// A new range has 1,020 addresses for nodes.
const RANGE_PREFIX_LEN: u8 = 22;
/// The range begins a free block of this size, and can be widened to all of it.
const BLOCK_PREFIX_LEN: u8 = 16;
/// A shorter prefix is a default route, or a part of one.
const NETWORK_PREFIX_LEN_MIN: u8 = 8;

/// Parts of RFC 1918 that few LANs use.
const PRIVATE_POOLS: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::new(10, 64, 0, 0), 10),
    Ipv4Net::new_assert(Ipv4Addr::new(10, 128, 0, 0), 9),
    Ipv4Net::new_assert(Ipv4Addr::new(172, 24, 0, 0), 13),
];
/// The lower half of the apps' range. The upper half has the addresses that apps reserve.
const APP_POOLS: [Ipv4Net; 1] = [Ipv4Net::new_assert(Ipv4Addr::new(100, 64, 0, 0), 11)];

/// Returns `None` if every range overlaps a network in `taken`. The scattered addresses of a tailnet may leave only
/// smaller blocks free.
pub fn choose(accepts_apps: bool, taken: &[Ipv4Net]) -> Option<Ipv4Net> {
    let pools: &[Ipv4Net] = if accepts_apps { &APP_POOLS } else { &PRIVATE_POOLS };
    let mut blocks = (BLOCK_PREFIX_LEN..=RANGE_PREFIX_LEN).flat_map(|length| {
        pools.iter().filter_map(move |pool| pool.subnets(length).ok()).flatten()
    });
    let block = blocks.find(|block| find_overlap(*block, taken).is_none())?;
    Ipv4Net::new(block.network(), RANGE_PREFIX_LEN).ok()
}

pub fn find_overlap(range: Ipv4Net, networks: &[Ipv4Net]) -> Option<Ipv4Net> {
    networks.iter().copied().find(|network| network.contains(&range) || range.contains(network))
}

pub fn suits_apps(range: Ipv4Net) -> bool {
    IPV4_RANGE.contains(&range)
}

/// The addresses of this host, and the networks in all its routing tables.
pub fn host_networks() -> Vec<Ipv4Net> {
    parse_fib_trie(&std::fs::read_to_string("/proc/net/fib_trie").unwrap_or_default())
}

/// A leaf is a line `|-- ADDRESS`, and then a line `/LENGTH SCOPE TYPE` for each of its routes.
fn parse_fib_trie(text: &str) -> Vec<Ipv4Net> {
    let mut networks: Vec<Ipv4Net> = Vec::new();
    let mut address = "";
    for line in text.lines().map(str::trim) {
        if let Some(leaf) = line.strip_prefix("|-- ") {
            address = leaf;
        } else if let Some((length, _)) = line.split_once(' ').filter(|_| line.starts_with('/')) {
            networks.extend(format!("{address}{length}").parse::<Ipv4Net>().ok());
        }
    }
    networks.retain(|network| network.prefix_len() >= NETWORK_PREFIX_LEN_MIN);
    networks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn networks(text: &str) -> Vec<Ipv4Net> {
        text.split_whitespace().map(|network| network.parse().unwrap()).collect()
    }

    #[test]
    fn a_range_begins_a_free_block() {
        for (accepts_apps, taken, wanted) in [
            (false, "192.168.1.0/24 10.0.0.0/16", "10.64.0.0/22"),
            (false, "10.64.200.0/24 10.65.0.1/32", "10.66.0.0/22"),
            (false, "10.0.0.0/8", "172.24.0.0/22"),
            (false, "10.0.0.0/8 172.16.0.0/12", ""),
            (true, "10.0.0.0/8", "100.64.0.0/22"),
            (true, "100.64.0.7/32", "100.65.0.0/22"),
            (true, "100.64.0.0/10", ""),
        ] {
            let chosen = choose(accepts_apps, &networks(taken));
            assert_eq!(chosen, networks(wanted).pop(), "{taken}");
        }
    }

    #[test]
    fn routes_and_addresses_are_networks_but_default_routes_are_not() {
        let trie = "Main:
  +-- 0.0.0.0/0 3 0 5
     |-- 0.0.0.0
        /1 universe UNICAST
        /0 universe UNICAST
     +-- 10.64.0.0/24 2 0 2
        |-- 10.64.0.0
           /24 link UNICAST
Local:
        |-- 10.64.0.9
           /32 host LOCAL
";
        assert_eq!(parse_fib_trie(trie), networks("10.64.0.0/24 10.64.0.9/32"));
    }
}
