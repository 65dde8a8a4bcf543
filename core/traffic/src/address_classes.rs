//! Groups the external addresses that no route and no rule distinguishes, so that each group is evaluated once.

use cvlan_core::net::internet::non_internet_ranges;
use cvlan_core::policy::analysis::check::PolicySnapshot;
use cvlan_core::policy::interrupt::yield_point;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// All addresses of each family.
pub(crate) const FAMILIES: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::UNSPECIFIED), 0),
];

#[derive(Default)]
pub(crate) struct AddressClasses {
    /// The first address of each range, with the representative of its class.
    ranges: BTreeMap<IpAddr, IpAddr>,
    /// One address of each class.
    pub(crate) representatives: BTreeSet<IpAddr>,
}

impl AddressClasses {
    /// The classes hold in all of these states.
    pub(crate) fn of(snapshots: &[PolicySnapshot<'_>]) -> Self {
        let mut sets_by_prefix = BTreeMap::<IpNet, Vec<usize>>::new();
        for (index, set) in prefix_sets(snapshots).into_iter().enumerate() {
            set.into_iter().for_each(|it| sets_by_prefix.entry(it).or_default().push(index));
        }
        let lengths = BTreeSet::from_iter(sets_by_prefix.keys().map(IpNet::prefix_len));
        let edges = sets_by_prefix.keys().flat_map(|it| [Some(it.network()), address_after(it)]);

        let mut classes = Self::default();
        let mut by_sets = BTreeMap::new();
        for first in edges.flatten() {
            yield_point();
            let enclosing = lengths.iter().filter_map(|length| IpNet::new(first, *length).ok());
            let sets = enclosing.filter_map(|it| sets_by_prefix.get(&it.trunc())).flatten();
            let representative = *by_sets.entry(BTreeSet::from_iter(sets)).or_insert(first);
            classes.ranges.insert(first, representative);
            classes.representatives.insert(representative);
        }
        classes
    }

    pub(crate) fn representative(&self, address: IpAddr) -> IpAddr {
        self.ranges.range(..=address).next_back().map_or(address, |(_, found)| *found)
    }
}

/// Two addresses are in one class if they are in the same of these sets.
fn prefix_sets(snapshots: &[PolicySnapshot<'_>]) -> BTreeSet<Vec<IpNet>> {
    let mut sets = BTreeSet::from(FAMILIES.map(|family| vec![family]));
    sets.insert(non_internet_ranges());
    for PolicySnapshot { tenant, policy } in snapshots {
        let terms = BTreeSet::from_iter(policy.terms().filter(|term| term.is_external()));
        sets.extend(terms.into_iter().map(|term| policy.prefixes(term).to_vec()));
        sets.extend(tenant.routes.values().map(|route| vec![route.prefix]));
    }
    sets
}

fn address_after(prefix: &IpNet) -> Option<IpAddr> {
    Some(match prefix.broadcast() {
        IpAddr::V4(last) => IpAddr::V4(u32::from(last).checked_add(1)?.into()),
        IpAddr::V6(last) => IpAddr::V6(u128::from(last).checked_add(1)?.into()),
    })
}
