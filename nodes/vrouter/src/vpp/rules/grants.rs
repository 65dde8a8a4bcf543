//! Evaluates the rules between all classes of addresses: allows minus denies.
//!
//! An ACL needs an entry for each pair of prefixes. Grouping by single services keeps the sets of
//! classes large, and a large set needs few prefixes.

use super::{ENTRIES_MAX, RulesError};
use cvlan_base::policy::access::{Access, Sides};
use cvlan_base::policy::allow_list::AddressClass;
use cvlan_base::policy::bits::Bits;
use cvlan_base::policy::port::{Port, Ports};
use std::collections::BTreeMap;

/// First and last port, or ICMP type.
pub(in crate::vpp) type PortRange = (u16, u16);

/// A part of the traffic that a set of ports allows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Service {
    Tcp(PortRange),
    Udp(PortRange),
    /// Non-initial fragments of UDP replies, which match no session.
    UdpFragments,
    /// Ping and ICMP errors.
    Icmp,
    OtherProtocols {
        is_ipv6: bool,
    },
}

/// Opens a service between two sets of classes.
pub(super) struct Grant {
    pub service: Service,
    pub sources: Bits,
    pub destinations: Bits,
}

fn services(ports: &Ports) -> impl Iterator<Item = Service> {
    let tcp = ports.tcp().iter().copied().map(Service::Tcp);
    let udp = ports.udp().iter().copied().map(Service::Udp);
    let has_others = ports.contains(Port::Other);
    let implied = [
        (!ports.udp().is_empty()).then_some(Service::UdpFragments),
        (!ports.is_empty()).then_some(Service::Icmp),
        has_others.then_some(Service::OtherProtocols { is_ipv6: false }),
        // VPP takes a fragmented chain of extension headers for another protocol, though it may lead to a closed port.
        (has_others && *ports == Ports::all()).then_some(Service::OtherProtocols { is_ipv6: true }),
    ];
    tcp.chain(udp).chain(implied.into_iter().flatten())
}

pub(super) fn evaluate(
    access: &Access,
    classes: &[AddressClass],
) -> Result<Vec<Grant>, RulesError> {
    let empty = || Bits::with_capacity(classes.len());
    let mut sources_by_rule = BTreeMap::<usize, Vec<usize>>::new();
    let mut targets = BTreeMap::<&Bits, (&Sides, Bits)>::new();
    for (index, AddressClass { sides, .. }) in classes.iter().enumerate() {
        sides.from.iter().for_each(|rule| sources_by_rule.entry(rule).or_default().push(index));
        targets.entry(&sides.to).or_insert_with(|| (sides, empty())).1.insert(index);
    }

    let mut grants = BTreeMap::<(Service, Bits), Bits>::new();
    for (target, destinations) in targets.into_values() {
        let mut open = BTreeMap::<Service, Bits>::new();
        let rules = target.to.iter().filter_map(|rule| sources_by_rule.get(&rule));
        for group in partition(classes.len(), rules) {
            let Some(source) = group.iter().find_map(|index| classes.get(index)) else { continue };
            for service in services(&access.open_ports(&source.sides, target)) {
                open.entry(service).or_insert_with(empty).add(&group);
            }
        }

        open.into_iter().for_each(|key| grants.entry(key).or_insert_with(empty).add(&destinations));
        if grants.len() > ENTRIES_MAX {
            return Err(RulesError::TooLarge);
        }
    }
    let grant = |((service, sources), destinations)| Grant { service, sources, destinations };
    Ok(grants.into_iter().map(grant).collect())
}

/// Groups the classes that are in exactly the same sets, and omits those in none.
fn partition<'s>(class_count: usize, sets: impl Iterator<Item = &'s Vec<usize>>) -> Vec<Bits> {
    let mut group_of = vec![0_usize; class_count];
    let mut members = Vec::new();
    let mut last_group = 0;
    for set in sets {
        let mut successors = BTreeMap::new();
        for &class in set {
            let Some(group) = group_of.get_mut(class) else { continue };
            if *group == 0 {
                members.push(class);
            }
            *group = *successors.entry(*group).or_insert_with(|| {
                last_group += 1;
                last_group
            });
        }
    }

    let mut groups = BTreeMap::new();
    for class in members {
        let group = groups.entry(group_of.get(class));
        group.or_insert_with(|| Bits::with_capacity(class_count)).insert(class);
    }
    groups.into_values().collect()
}

/// Omits the traffic between direct classes. This saves entries if most peers are machines.
pub(super) fn without_direct(grants: &[Grant], direct: &Bits) -> Vec<Grant> {
    let indirect = |classes: &Bits| {
        let mut rest = classes.clone();
        rest.remove(direct);
        rest
    };
    let halves = grants.iter().flat_map(|Grant { service, sources, destinations }| {
        [(indirect(sources), destinations.clone()), (sources.and(direct), indirect(destinations))]
            .map(|(sources, destinations)| Grant { service: *service, sources, destinations })
    });
    halves.collect()
}
