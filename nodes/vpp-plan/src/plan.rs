//! Computes the steps from the actual state to the desired state.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use vpp_api_client::Prefix;

use crate::{
    Acls, Attachment, Interface, Loopback, NextHop, Number, Parts, Peer, PublicKey, Routes, Site,
    State, Table,
};

/// One call to VPP. It identifies objects by CVLAN, because VPP's indexes of new objects are not
/// known yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    RemoveRoute {
        number: Number,
        table: Table,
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
        table: Table,
        is_ip6: bool,
    },
    CreateTable {
        number: Number,
        table: Table,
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
        table: Table,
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
        /// The route leads through the LAN loopback.
        is_filtered: bool,
    },
    RemoveSite {
        number: Number,
        remote: Ipv4Addr,
    },
    AddSite {
        number: Number,
        remote: Ipv4Addr,
        site: Site,
        /// Bound before the site can connect.
        acls: Option<Acls>,
    },
    CreateLoopback {
        number: Number,
        loopback: Loopback,
        addresses: BTreeSet<Prefix>,
    },
    DeleteLoopback {
        number: Number,
        loopback: Loopback,
    },
    SetAcls {
        number: Number,
        attachment: Attachment,
        acls: Acls,
        keeps_sessions: bool,
    },
    RemoveAcls {
        number: Number,
        attachment: Attachment,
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
/// ACLs change next, so that neither owner of an address ever has the other's access.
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
        let is_unchanged =
            |wanted: &Peer| *peer == Peer { endpoint: peer.endpoint, ..wanted.clone() };
        keeps_interface && wanted.peers.get(key).is_some_and(is_unchanged)
    });
    // A tunnel borrows the address of the CVLAN's interface.
    kept.sites.retain(|remote, site| keeps_interface && wanted.sites.get(remote) == Some(site));

    kept.loopbacks.retain(|loopback, addresses| wanted.loopbacks.get(loopback) == Some(addresses));

    let moving = remove_routes(number, wanted, &mut kept, steps);
    for public_key in found.peers.keys().filter(|key| !kept.peers.contains_key(*key)) {
        steps.push(Step::RemovePeer { number, public_key: *public_key });
    }
    for remote in found.sites.keys().filter(|remote| !kept.sites.contains_key(*remote)) {
        steps.push(Step::RemoveSite { number, remote: *remote });
    }
    move_routes(number, wanted, &moving, &mut kept, steps);
    remove_filter(number, wanted, found, &mut kept, steps);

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
    let unwanted = extra_tables(found, wanted);
    steps.extend(unwanted.map(|(table, is_ip6)| Step::DeleteTable { number, table, is_ip6 }));
    kept
}

/// Removes unwanted routes, and those whose next hop is not kept. Otherwise VPP would keep sending
/// to a peer's old index. Returns the routes to peers that belong in the other table, which it leaves to [`move_routes`].
fn remove_routes(
    number: Number,
    wanted: &Parts,
    kept: &mut Parts,
    steps: &mut Vec<Step>,
) -> Vec<MovingRoute> {
    let hosts = kept.peers.values().flat_map(|peer| &peer.allowed_ips);
    let hosts: BTreeSet<IpAddr> = hosts.map(|prefix| prefix.address).collect();
    let exists = |next_hop| match next_hop {
        NextHop::Peer(host) => hosts.contains(&host),
        NextHop::Site(remote) => kept.sites.contains_key(&remote),
        NextHop::Policy => kept.loopbacks.contains_key(&Loopback::Policy),
        NextHop::Main => true,
    };
    let mut moving = Vec::new();
    let mut prune = |table, routes: &mut Routes, wanted: &Routes, other: &Routes| {
        routes.retain(|prefix, next_hop| {
            let stays = next_hop.is_some_and(exists) && wanted.get(prefix) == Some(next_hop);
            match *next_hop {
                _ if stays => {}
                Some(peer @ NextHop::Peer(_))
                    if exists(peer) && other.get(prefix) == Some(next_hop) =>
                {
                    moving.push(MovingRoute { from: table, prefix: *prefix, next_hop: peer });
                }
                _ => steps.push(Step::RemoveRoute { number, table, prefix: *prefix }),
            }
            stays
        });
    };
    prune(Table::Ingress, &mut kept.routes, &wanted.routes, &wanted.egress_routes);
    prune(Table::Egress, &mut kept.egress_routes, &wanted.egress_routes, &wanted.routes);

    kept.ranges.retain(|prefix, is_filtered| {
        let has_path = !*is_filtered || kept.loopbacks.contains_key(&Loopback::Lan);
        let stays = has_path && wanted.ranges.get(prefix) == Some(is_filtered);
        steps.extend((!stays).then_some(Step::RemoveRange { number, prefix: *prefix }));
        stays
    });
    moving
}

/// A route to a peer that changes its table, because the gateway starts or stops filtering.
struct MovingRoute {
    from: Table,
    prefix: Prefix,
    next_hop: NextHop,
}

/// Adds each route to its new table before it leaves the old one, which keeps its adjacency alive.
/// VPP's peer would keep the index of a freed adjacency, and later break the peer that reuses it.
fn move_routes(
    number: Number,
    wanted: &Parts,
    moving: &[MovingRoute],
    kept: &mut Parts,
    steps: &mut Vec<Step>,
) {
    if moving.is_empty() {
        return;
    }

    let missing = extra_tables(wanted, kept);
    steps.extend(missing.map(|(table, is_ip6)| Step::CreateTable { number, table, is_ip6 }));
    kept.tables = wanted.tables;
    kept.egress_tables = wanted.egress_tables;

    for &MovingRoute { from, prefix, next_hop } in moving {
        let (table, routes) = match from {
            Table::Ingress => (Table::Egress, &mut kept.egress_routes),
            Table::Egress => (Table::Ingress, &mut kept.routes),
        };
        if routes.insert(prefix, Some(next_hop)).is_none() {
            steps.push(Step::AddRoute { number, table, prefix, next_hop });
        }
        steps.push(Step::RemoveRoute { number, table: from, prefix });
    }
}

/// Removes ACLs and loopbacks, after the routes through them.
fn remove_filter(
    number: Number,
    wanted: &Parts,
    found: &Parts,
    kept: &mut Parts,
    steps: &mut Vec<Step>,
) {
    kept.acls.retain(|&attachment, _| {
        let has_interface = match attachment {
            Attachment::Site(remote) => kept.sites.contains_key(&remote),
            Attachment::Loopback(loopback) => kept.loopbacks.contains_key(&loopback),
        };
        let stays = has_interface && wanted.acls.contains_key(&attachment);
        steps.extend((!stays).then_some(Step::RemoveAcls { number, attachment }));
        stays
    });
    for &loopback in found.loopbacks.keys().filter(|each| !kept.loopbacks.contains_key(each)) {
        steps.push(Step::DeleteLoopback { number, loopback });
    }

    // Binding new lists ends all sessions, which the next owner of an address must not inherit.
    if kept.peers.len() < found.peers.len() {
        kept.acls.remove(&Attachment::POLICY);
    }
}

/// Adds the loopbacks, and sets the ACLs of all interfaces but new sites.
fn build_filter(number: Number, wanted: &Parts, kept: &Parts, steps: &mut Vec<Step>) {
    for (&loopback, addresses) in &wanted.loopbacks {
        let missing = addresses.clone().filter(|_| !kept.loopbacks.contains_key(&loopback));
        steps.extend(missing.map(|addresses| Step::CreateLoopback { number, loopback, addresses }));
    }

    for (&attachment, acls) in wanted.acls.iter().filter(|(_, acls)| acls.entry_count() > 0) {
        let found = kept.acls.get(&attachment);
        let is_new_site =
            matches!(attachment, Attachment::Site(remote) if !kept.sites.contains_key(&remote));
        if found != Some(acls) && !is_new_site {
            let keeps_sessions = found.is_some_and(|found| acls.keeps_sessions_of(found));
            steps.push(Step::SetAcls { number, attachment, acls: acls.clone(), keeps_sessions });
        }
    }
}

fn build_routes(number: Number, wanted: &Parts, kept: &Parts, steps: &mut Vec<Step>) {
    let mut add = |table, wanted: &Routes, kept: &Routes| {
        for (&prefix, next_hop) in wanted.iter().filter(|(to, _)| !kept.contains_key(to)) {
            steps.extend(next_hop.map(|next_hop| Step::AddRoute {
                number,
                table,
                prefix,
                next_hop,
            }));
        }
    };
    add(Table::Egress, &wanted.egress_routes, &kept.egress_routes);
    add(Table::Ingress, &wanted.routes, &kept.routes);

    for (&prefix, &is_filtered) in
        wanted.ranges.iter().filter(|(to, _)| !kept.ranges.contains_key(to))
    {
        steps.push(Step::AddRange { number, prefix, is_filtered });
    }
}

/// Adds the missing objects. The ACLs precede the interface, which is brought up last.
fn build(number: Number, wanted: &Parts, mut kept: Parts, steps: &mut Vec<Step>) {
    let missing = extra_tables(wanted, &kept);
    steps.extend(missing.map(|(table, is_ip6)| Step::CreateTable { number, table, is_ip6 }));
    build_filter(number, wanted, &kept, steps);

    let Some(interface) = &wanted.interface else { return };
    let found = kept.interface.take().unwrap_or_else(|| {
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
        let acls = wanted.acls.get(&Attachment::Site(*remote)).cloned();
        steps.push(Step::AddSite { number, remote: *remote, site: site.clone(), acls });
    }
    build_routes(number, wanted, &kept, steps);
    if found.is_up != interface.is_up {
        let endpoints = wanted.peers.values().filter_map(|peer| peer.endpoint);
        let hosts = endpoints.filter(|_| interface.is_up).map(|endpoint| endpoint.ip()).collect();
        steps.push(Step::SetUp { number, is_up: interface.is_up, hosts });
    }
}

/// Returns the tables that only `parts` has, each with `true` for IPv6.
fn extra_tables(parts: &Parts, other: &Parts) -> impl Iterator<Item = (Table, bool)> {
    let has = |parts: &Parts, (table, is_ip6)| {
        let [ip4, ip6] = if table == Table::Egress { parts.egress_tables } else { parts.tables };
        if is_ip6 { ip6 } else { ip4 }
    };
    let all = [Table::Ingress, Table::Egress].map(|table| [(table, false), (table, true)]);
    all.into_iter().flatten().filter(move |table| has(parts, *table) && !has(other, *table))
}
