//! Computes the steps from the actual state to the desired state.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use vpp_api_client::Prefix;

use crate::{Interface, NextHop, Number, Parts, Peer, PublicKey, Site, State};

/// One call to VPP. It identifies objects by CVLAN, because VPP's indexes of new objects are not
/// known yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    RemoveRoute {
        number: Number,
        prefix: Prefix,
    },
    RemovePeer {
        number: Number,
        public_key: PublicKey,
    },
    RemoveAddress {
        number: Number,
        prefix: Prefix,
    },
    DeleteInterface {
        number: Number,
    },
    DeleteTable {
        number: Number,
        is_ip6: bool,
    },
    CreateTable {
        number: Number,
        is_ip6: bool,
    },
    /// Creates the interface down, with only its identity.
    CreateInterface {
        number: Number,
        interface: Interface,
    },
    SetTable {
        number: Number,
        is_ip6: bool,
    },
    SetMtu {
        number: Number,
        mtu: u32,
    },
    /// 0 removes the clamp.
    SetMss {
        number: Number,
        mss: u16,
    },
    AddAddress {
        number: Number,
        prefix: Prefix,
    },
    AddPeer {
        number: Number,
        public_key: PublicKey,
        peer: Peer,
    },
    AddRoute {
        number: Number,
        prefix: Prefix,
        next_hop: NextHop,
    },
    /// Removes the main table's route of this prefix into the CVLAN's table.
    RemoveRange {
        number: Number,
        prefix: Prefix,
    },
    AddRange {
        number: Number,
        prefix: Prefix,
    },
    RemoveSite {
        number: Number,
        remote: Ipv4Addr,
    },
    AddSite {
        number: Number,
        remote: Ipv4Addr,
        site: Site,
    },
    SetUp {
        number: Number,
        is_up: bool,
        /// The hosts to which VPP initiates handshakes as soon as the interface is up.
        hosts: BTreeSet<IpAddr>,
    },
}

/// Returns the calls that turn `actual` into `desired`, or none if they match.
///
/// All removals come first, so that a key, address or port can move from one CVLAN to another.
pub fn plan(desired: &State, actual: &State) -> Vec<Step> {
    let (mut removing, mut building) = (Vec::new(), Vec::new());
    let empty = Parts::default();
    for number in desired.keys().chain(actual.keys()).copied().collect::<BTreeSet<_>>() {
        let wanted = desired.get(&number).unwrap_or(&empty);
        let found = actual.get(&number).unwrap_or(&empty);
        let kept = remove(number, wanted, found, &mut removing);
        build(number, wanted, kept, &mut building);
    }
    removing.extend(building);
    removing
}

/// Removes all objects that differ from the desired state, and returns the rest.
fn remove(number: Number, wanted: &Parts, found: &Parts, steps: &mut Vec<Step>) -> Parts {
    let mut kept = found.clone();
    let identity = |parts: &Parts| parts.interface.as_ref().map(|interface| interface.identity);
    let keeps_interface = identity(wanted) == identity(found);

    kept.peers.retain(|key, peer| {
        let is_unchanged = |wanted: &Peer| {
            wanted.allowed_ips == peer.allowed_ips && wanted.keepalive == peer.keepalive
        };
        keeps_interface && wanted.peers.get(key).is_some_and(is_unchanged)
    });
    // A tunnel borrows the address of the CVLAN's interface.
    kept.sites.retain(|remote, site| keeps_interface && wanted.sites.get(remote) == Some(site));
    // Remove a route together with its peer. Otherwise VPP would keep sending to the peer's old
    // index.
    let hosts = kept.peers.values().flat_map(|peer| &peer.allowed_ips);
    let hosts: BTreeSet<IpAddr> = hosts.map(|prefix| prefix.address).collect();
    kept.routes.retain(|prefix, next_hop| {
        let next_hop_exists = match next_hop {
            Some(NextHop::Peer(host)) => hosts.contains(host),
            Some(NextHop::Site(remote)) => kept.sites.contains_key(remote),
            Some(NextHop::Main) => true,
            None => false,
        };
        next_hop_exists && wanted.routes.get(prefix) == Some(next_hop)
    });
    for prefix in found.routes.keys().filter(|prefix| !kept.routes.contains_key(prefix)) {
        steps.push(Step::RemoveRoute { number, prefix: *prefix });
    }
    kept.ranges.retain(|prefix| wanted.ranges.contains(prefix));
    for prefix in found.ranges.difference(&kept.ranges) {
        steps.push(Step::RemoveRange { number, prefix: *prefix });
    }
    for public_key in found.peers.keys().filter(|key| !kept.peers.contains_key(*key)) {
        steps.push(Step::RemovePeer { number, public_key: *public_key });
    }
    for remote in found.sites.keys().filter(|remote| !kept.sites.contains_key(*remote)) {
        steps.push(Step::RemoveSite { number, remote: *remote });
    }

    if let Some(interface) = &mut kept.interface {
        let addresses = wanted.interface.as_ref().map(|wanted| &wanted.addresses);
        interface.addresses.retain(|prefix| {
            let stays = keeps_interface && addresses.is_some_and(|wanted| wanted.contains(prefix));
            if !stays {
                steps.push(Step::RemoveAddress { number, prefix: *prefix });
            }
            stays
        });
        if !keeps_interface {
            // VPP stores the clamp by interface index, and reuses that index for another interface.
            if interface.mss != 0 {
                steps.push(Step::SetMss { number, mss: 0 });
            }
            steps.push(Step::DeleteInterface { number });
            kept.interface = None;
        }
    }
    for (is_ip6, (found, wanted)) in families(&mut kept.tables, &wanted.tables) {
        if *found && !wanted {
            steps.push(Step::DeleteTable { number, is_ip6 });
            *found = false;
        }
    }
    kept
}

/// Adds the missing objects. The interface is brought up last.
fn build(number: Number, wanted: &Parts, mut kept: Parts, steps: &mut Vec<Step>) {
    for (is_ip6, (found, wanted)) in families(&mut kept.tables, &wanted.tables) {
        if wanted && !*found {
            steps.push(Step::CreateTable { number, is_ip6 });
        }
    }
    let Some(interface) = &wanted.interface else { return };
    let found = kept.interface.unwrap_or_else(|| {
        steps.push(Step::CreateInterface { number, interface: interface.clone() });
        steps.extend([false, true].map(|is_ip6| Step::SetTable { number, is_ip6 }));
        Interface { mtu: 0, mss: 0, addresses: BTreeSet::new(), is_up: false, ..interface.clone() }
    });
    if found.mtu != interface.mtu {
        steps.push(Step::SetMtu { number, mtu: interface.mtu });
    }
    if found.mss != interface.mss {
        steps.push(Step::SetMss { number, mss: interface.mss });
    }
    for prefix in interface.addresses.difference(&found.addresses) {
        steps.push(Step::AddAddress { number, prefix: *prefix });
    }
    for (public_key, peer) in wanted.peers.iter().filter(|(key, _)| !kept.peers.contains_key(*key))
    {
        steps.push(Step::AddPeer { number, public_key: *public_key, peer: peer.clone() });
    }
    for (remote, site) in wanted.sites.iter().filter(|(at, _)| !kept.sites.contains_key(*at)) {
        steps.push(Step::AddSite { number, remote: *remote, site: site.clone() });
    }
    for (prefix, next_hop) in wanted.routes.iter().filter(|(to, _)| !kept.routes.contains_key(to)) {
        steps.extend(next_hop.map(|next_hop| Step::AddRoute { number, prefix: *prefix, next_hop }));
    }
    for prefix in wanted.ranges.difference(&kept.ranges) {
        steps.push(Step::AddRange { number, prefix: *prefix });
    }
    if found.is_up != interface.is_up {
        let endpoints = wanted.peers.values().filter_map(|peer| peer.endpoint);
        let hosts = endpoints.filter(|_| interface.is_up).map(|endpoint| endpoint.ip()).collect();
        steps.push(Step::SetUp { number, is_up: interface.is_up, hosts });
    }
}

fn families<'a>(
    found: &'a mut [bool; 2],
    wanted: &'a [bool; 2],
) -> impl Iterator<Item = (bool, (&'a mut bool, bool))> {
    [false, true].into_iter().zip(found.iter_mut().zip(wanted.iter().copied()))
}
