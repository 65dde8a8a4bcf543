//! The addresses that a CVLAN reserves, and the pools of the others.

use super::range_choice::Ranges;
use crate::net::address::{Pool, backup_dns_ipv4, reserved_addresses};
use crate::state::{Cvlan, CvlanState, Node};
use ipnet::{IpNet, Ipv4Net};
use std::net::{IpAddr, Ipv4Addr};

/// The share of its capacity from which a CVLAN counts as nearly full.
const NEARLY_FULL_PERCENT: u64 = 80;
/// Maximum number of earlier IPv4 ranges that a CVLAN remembers.
const FORMER_RANGES_MAX: usize = 32;

impl Cvlan {
    /// Its ranges, in CIDR notation.
    pub fn ranges(&self) -> Vec<String> {
        Ranges::of(self).networks().map(|range| range.to_string()).collect()
    }

    /// Returns true if this is one of its ranges.
    pub(crate) fn has_range(&self, range: IpNet) -> bool {
        Ranges::of(self).networks().any(|own| own == range)
    }

    /// The earlier IPv4 ranges inside the current one. Their reserved addresses stay in use.
    pub(crate) fn grown_from(&self) -> impl Iterator<Item = Ipv4Net> + '_ {
        self.former_ipv4.iter().copied().filter(|it| *it != self.ipv4 && self.ipv4.contains(it))
    }

    /// The IPv4 ranges that reserve addresses, oldest first.
    pub(crate) fn ipv4_ranges(&self) -> impl Iterator<Item = Ipv4Net> + '_ {
        self.grown_from().chain([self.ipv4])
    }

    /// A widening does not move it. `None` if the range is too small to spare it.
    pub(crate) fn backup_dns_address(&self) -> Option<Ipv4Addr> {
        self.ipv4_ranges().find_map(backup_dns_ipv4)
    }

    /// Returns true if the address belongs to a pool, whether or not a node has it.
    pub(crate) fn is_pooled(&self, address: IpAddr) -> bool {
        let reserving = self.ipv4_ranges().map(IpNet::V4).chain(self.ipv6.map(IpNet::V6));
        let mut reserved = reserving.flat_map(reserved_addresses);
        Ranges::of(self).has_address(address) && reserved.all(|it| it != address)
    }

    pub(crate) fn widening_advice(&self, range: IpNet) -> String {
        let option = if range.addr().is_ipv4() { "--ipv4" } else { "--ipv6" };
        let wider = range.supernet().unwrap_or(range);
        format!("widen it with `cvlanctl cvlan update {} {option} {wider}`", self.name)
    }

    /// The IPv4 and the IPv6 pool without any node.
    pub(super) fn empty_pools(&self) -> (Pool, Pool) {
        let mut pool4 = Pool::ipv4(self.ipv4);
        for address in self.grown_from().map(IpNet::V4).flat_map(reserved_addresses) {
            if let IpAddr::V4(address) = address {
                pool4.allocate(address.to_bits().into(), 0);
            }
        }
        (pool4, self.ipv6.map(Pool::ipv6).unwrap_or_default())
    }
}

impl CvlanState {
    /// Replaces the ranges. These nodes keep their addresses inside them, and quarantines continue.
    pub(super) fn set_ranges<'n>(&mut self, ranges: Ranges, nodes: impl Iterator<Item = &'n Node>) {
        let Cvlan { former_ipv4, ipv4, .. } = &mut self.record;
        if *ipv4 != ranges.ipv4 && !former_ipv4.contains(ipv4) {
            let forgotten = (former_ipv4.len() + 1).saturating_sub(FORMER_RANGES_MAX);
            *former_ipv4 = former_ipv4.iter().copied().skip(forgotten).chain([*ipv4]).collect();
        }
        self.record.ipv4 = ranges.ipv4;
        self.record.ipv6 = ranges.ipv6;

        let (mut pool4, mut pool6) = self.record.empty_pools();
        for node in nodes {
            pool4.allocate(node.ipv4.to_bits().into(), 0);
            if let Some(address) = node.ipv6 {
                pool6.allocate(address.to_bits(), 0);
            }
        }
        for (old, mut new) in [(&mut self.pool4, pool4), (&mut self.pool6, pool6)] {
            old.quarantined()
                .for_each(|(until_ms, address)| new.restore_quarantined(until_ms, address));
            *old = new;
        }
    }

    pub fn range_usage(&self) -> RangeUsage {
        let free4 = self.pool4.available();
        let free6 = self.record.ipv6.map_or(u128::MAX, |_| self.pool6.available());
        let range = match self.record.ipv6.filter(|_| free6 < free4) {
            Some(ipv6) => IpNet::V6(ipv6),
            None => IpNet::V4(self.record.ipv4),
        };
        let nodes = self.names.len() as u32;
        RangeUsage { range, nodes, capacity: nodes + free4.min(free6) as u32 }
    }

    /// Says how full the CVLAN is and how to widen it, if it is nearly full.
    pub fn range_warning(&self) -> Option<String> {
        let RangeUsage { range, nodes, capacity } = self.range_usage();
        let is_nearly_full = u64::from(nodes) * 100 >= u64::from(capacity) * NEARLY_FULL_PERCENT;
        is_nearly_full.then(|| {
            let advice = self.record.widening_advice(range);
            format!(
                "CVLAN {} uses {nodes} of the {capacity} addresses of {range}; {advice}",
                self.record.name
            )
        })
    }
}

/// How full a CVLAN is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RangeUsage {
    /// The range that runs out first.
    pub range: IpNet,
    pub nodes: u32,
    pub capacity: u32,
}
