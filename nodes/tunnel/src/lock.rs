//! A second table of allowed IPs, which the machine's root writes. No configuration from a controller changes it. No I/O.
//!
//! The longest prefix in the table decides who may use an address: this machine, some keys, or both. A default route covers
//! only internet addresses. Otherwise an exit node could send as any unlisted peer, or forward to its own LAN.

use crate::PublicKey;
use crate::filter::FastMap;
use crate::packet::network;
use cvlan_base::net::internet::non_internet_ranges;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::LazyLock;

/// A dual-stack socket would take an IPv4-mapped source for that IPv4 address.
static NON_INTERNET: LazyLock<Vec<IpNet>> = LazyLock::new(|| {
    let reserved =
        ["127.0.0.0/8", "::1/128", "::ffff:0:0/96"].into_iter().flat_map(str::parse::<IpNet>);
    reserved.chain(non_internet_ranges()).collect()
});

/// The empty table admits nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lock {
    /// By prefix length, longest first.
    ipv4: Vec<(u8, FastMap<IpAddr, Holders>)>,
    ipv6: Vec<(u8, FastMap<IpAddr, Holders>)>,
    keys: BTreeSet<PublicKey>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Holders {
    is_local: bool,
    /// Standby routers share a prefix.
    keys: Vec<PublicKey>,
}

impl Lock {
    pub fn add_local(&mut self, prefix: IpNet) {
        self.entry(prefix).into_iter().for_each(|it| it.is_local = true);
    }

    pub fn add_peer(&mut self, key: PublicKey, prefix: IpNet) {
        self.entry(prefix).into_iter().for_each(|it| it.keys.push(key));
        self.keys.insert(key);
    }

    pub fn has_key(&self, key: &PublicKey) -> bool {
        self.keys.contains(key)
    }

    /// Returns true if this machine may have the address, or forward to it.
    pub fn is_local(&self, address: IpAddr) -> bool {
        self.longest_match(address, u8::MAX).is_some_and(|(_, it)| it.is_local)
    }

    /// Returns true if some key may use the address.
    pub fn is_remote(&self, address: IpAddr) -> bool {
        self.longest_match(address, u8::MAX).is_some_and(|(_, it)| !it.keys.is_empty())
    }

    /// The length and the keys of the longest entry that contains the whole prefix.
    pub fn routers_of(&self, prefix: IpNet) -> Option<(u8, &[PublicKey])> {
        let (length, holders) = self.longest_match(prefix.network(), prefix.prefix_len())?;
        Some((length, &holders.keys))
    }

    pub fn is_address_of(&self, key: &PublicKey, address: IpAddr) -> bool {
        self.longest_match(address, u8::MAX).is_some_and(|(_, it)| it.keys.contains(key))
    }

    /// Returns true if this machine may be a router of the prefix. Being an exit node allows no subnet route.
    pub fn allows_route(&self, prefix: IpNet) -> bool {
        let found = self.longest_match(prefix.network(), prefix.prefix_len());
        found.is_some_and(|(length, it)| it.is_local && (length > 0 || prefix.prefix_len() == 0))
    }

    fn longest_match(&self, address: IpAddr, length_max: u8) -> Option<(u8, &Holders)> {
        let lengths = if address.is_ipv4() { &self.ipv4 } else { &self.ipv6 };
        let mut lengths = lengths.iter().filter(|(length, _)| *length <= length_max);
        lengths
            .find_map(|(length, all)| Some((*length, all.get(&network(address, *length)?)?)))
            .filter(|(length, _)| {
                *length > 0 || !NON_INTERNET.iter().any(|it| it.contains(&address))
            })
    }

    fn entry(&mut self, prefix: IpNet) -> Option<&mut Holders> {
        let lengths = if prefix.addr().is_ipv4() { &mut self.ipv4 } else { &mut self.ipv6 };
        let at = lengths.partition_point(|(length, _)| *length > prefix.prefix_len());
        if lengths.get(at).is_none_or(|(length, _)| *length != prefix.prefix_len()) {
            lengths.insert(at, (prefix.prefix_len(), FastMap::default()));
        }
        Some(lengths.get_mut(at)?.1.entry(prefix.network()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The holder 0 is this machine.
    fn given() -> Lock {
        let mut lock = Lock::default();
        for (holder, prefixes) in [
            (0, "10.64.0.3/32 192.168.0.0/16 0.0.0.0/0"),
            (1, "10.64.0.2/32 192.168.1.0/24 fd00::2/128"),
            (2, "10.64.0.0/24 192.168.1.0/24"),
            (3, "0.0.0.0/0 ::/0"),
        ] {
            for prefix in prefixes.split(' ').map(|it| it.parse().unwrap()) {
                match holder {
                    0 => lock.add_local(prefix),
                    _ => lock.add_peer([holder; 32], prefix),
                }
            }
        }
        lock
    }

    #[test]
    fn the_longest_prefix_decides_who_may_use_an_address() {
        let lock = given();
        for (address, expected) in [
            ("10.64.0.2", &[1][..]),
            ("10.64.0.3", &[0]),
            ("10.64.0.9", &[2]),
            ("192.168.1.5", &[1, 2]),
            ("192.168.2.5", &[0]),
            ("198.51.100.1", &[0, 3]),
            ("10.65.0.1", &[]),
            ("fd00::2", &[1]),
            ("::ffff:10.64.0.2", &[]),
            ("fd00::3", &[]),
            ("2001:db8::1", &[3]),
        ] {
            let address = address.parse().unwrap();
            let holds = |n: &u8| match n {
                0 => lock.is_local(address),
                _ => lock.is_address_of(&[*n; 32], address),
            };
            assert_eq!(Vec::from_iter((0..5).filter(holds)), expected, "{address}");
        }
    }

    #[test]
    fn a_route_needs_a_local_prefix_that_contains_it() {
        for (route, expected) in [
            ("192.168.0.0/16", true),
            ("192.168.2.0/24", true),
            ("0.0.0.0/0", true),
            ("192.168.0.0/15", false),
            ("192.168.1.0/24", false),
            ("198.51.100.0/24", false),
            ("::/0", false),
        ] {
            assert_eq!(given().allows_route(route.parse().unwrap()), expected, "{route}");
        }
    }
}
