//! A set of IP addresses, with union and difference.

use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// An inclusive range of one address family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressRange {
    is_ipv6: bool,
    first: u128,
    last: u128,
}

impl AddressRange {
    /// Returns `None` if the addresses are of different families, or in descending order.
    pub fn new(first: IpAddr, last: IpAddr) -> Option<Self> {
        let range = Self { is_ipv6: first.is_ipv6(), first: bits(first), last: bits(last) };
        (first.is_ipv6() == last.is_ipv6() && first <= last).then_some(range)
    }

    /// The fewest prefixes that cover exactly this range.
    fn prefixes(self) -> impl Iterator<Item = IpNet> {
        let width = if self.is_ipv6 { u128::BITS } else { u32::BITS };
        let mask = |host_bits: u32| u128::MAX.checked_shr(u128::BITS - host_bits).unwrap_or(0);
        let mut next = Some(self.first);
        std::iter::from_fn(move || {
            let first = next.filter(|first| *first <= self.last)?;
            let aligned = first.trailing_zeros().min(width);
            let host_bits = (0..=aligned).rev().find(|bits| first | mask(*bits) <= self.last)?;
            next = (first | mask(host_bits)).checked_add(1);
            let address = match self.is_ipv6 {
                true => IpAddr::V6(Ipv6Addr::from_bits(first)),
                false => IpAddr::V4(Ipv4Addr::from_bits(first.try_into().ok()?)),
            };
            IpNet::new(address, (width - host_bits).try_into().ok()?).ok()
        })
    }
}

impl From<IpNet> for AddressRange {
    fn from(prefix: IpNet) -> Self {
        let (first, last) = (prefix.network(), prefix.broadcast());
        Self { is_ipv6: first.is_ipv6(), first: bits(first), last: bits(last) }
    }
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Addresses of both families.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressSet {
    /// The last address of each range, by its family and first address. Ranges neither overlap nor touch.
    ranges: BTreeMap<(bool, u128), u128>,
}

impl AddressSet {
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub fn range_count(&self) -> usize {
        self.ranges.len()
    }

    pub fn add(&mut self, other: &Self) {
        other.iter().for_each(|range| self.add_range(range));
    }

    pub fn remove(&mut self, other: &Self) {
        other.iter().for_each(|range| self.remove_range(range));
    }

    pub fn without(&self, other: &Self) -> Self {
        let mut rest = self.clone();
        rest.remove(other);
        rest
    }

    /// The fewest prefixes that cover exactly this set, IPv4 first.
    pub fn prefixes(&self) -> Vec<IpNet> {
        self.iter().flat_map(AddressRange::prefixes).collect()
    }

    fn iter(&self) -> impl Iterator<Item = AddressRange> {
        self.ranges.iter().map(|(&(is_ipv6, first), &last)| AddressRange { is_ipv6, first, last })
    }

    /// Removes and returns the highest range that overlaps `range`.
    fn pop_overlap(&mut self, range: AddressRange) -> Option<(u128, u128)> {
        let mut below = self.ranges.range((range.is_ipv6, 0)..=(range.is_ipv6, range.last));
        let (&key, &last) = below.next_back().filter(|(_, last)| **last >= range.first)?;
        self.ranges.remove(&key);
        Some((key.1, last))
    }

    fn add_range(&mut self, mut range: AddressRange) {
        let (first, last) = (range.first.saturating_sub(1), range.last.saturating_add(1));
        let with_neighbours = AddressRange { first, last, ..range };
        while let Some((first, last)) = self.pop_overlap(with_neighbours) {
            (range.first, range.last) = (range.first.min(first), range.last.max(last));
        }
        self.ranges.insert((range.is_ipv6, range.first), range.last);
    }

    fn remove_range(&mut self, range: AddressRange) {
        while let Some((first, last)) = self.pop_overlap(range) {
            if first < range.first {
                self.ranges.insert((range.is_ipv6, first), range.first - 1);
            }
            if last > range.last {
                self.ranges.insert((range.is_ipv6, range.last + 1), last);
            }
        }
    }
}

impl<R: Into<AddressRange>> FromIterator<R> for AddressSet {
    fn from_iter<I: IntoIterator<Item = R>>(ranges: I) -> Self {
        let mut set = Self::default();
        ranges.into_iter().for_each(|range| set.add_range(range.into()));
        set
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(prefixes: &str) -> AddressSet {
        prefixes.split_whitespace().map(|text| text.parse::<IpNet>().unwrap()).collect()
    }

    #[test]
    fn a_difference_has_the_fewest_prefixes() {
        for (all, removed, rest) in [
            ("10.0.0.0/25 10.0.0.128/25 10.0.0.7/32", "", "10.0.0.0/24"),
            ("10.0.0.0/24", "10.0.0.64/26", "10.0.0.0/26 10.0.0.128/25"),
            ("10.0.0.0/24 10.0.2.0/24 10.1.0.0/16", "10.0.0.0/16", "10.1.0.0/16"),
            ("0.0.0.0/0 ::/0", "", "0.0.0.0/0 ::/0"),
            ("0.0.0.0/0 ::/0", "0.0.0.0/1 8000::/1", "128.0.0.0/1 ::/1"),
            (
                "255.255.255.254/31 ::/127",
                "255.255.255.254/32 ::1/128",
                "255.255.255.255/32 ::/128",
            ),
            ("0.0.0.0/8", "::/0", "0.0.0.0/8"),
        ] {
            let found = set(all).without(&set(removed)).prefixes();
            let found: Vec<String> = found.iter().map(IpNet::to_string).collect();
            assert_eq!(found.join(" "), rest, "{all} without {removed}");
        }
    }
}
