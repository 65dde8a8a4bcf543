//! Decides which addresses are routed into the tunnel if a CVLAN overlaps the machine's local
//! networks. No I/O.
//!
//! ```text
//!  no overlap                      the range                 ─► tunnel
//!  a network inside the range      the range but the network ─► tunnel; peers in the network ─► tunnel
//!  a network around it, or equal   peers alone               ─► tunnel
//!  behind a peer                   the longer prefix wins, the subnet if they are equal; a pinned network always wins
//!  a rejected prefix               a local network wins; the tunnel returns the error, which also ends open connections
//! ```
//! - Every peer is reachable, unless its address is that of a router, name server or controller
//!   that the machine needs. Packets for a peer enter the tunnel or are dropped.
//! - The addresses of a tailnet stay outside the tunnel, unless a peer has one too.
//! - Routing to all other addresses of the machine's local networks is unchanged, unless a subnet overrides them.
//! - An exit node gets internet traffic, but none for ranges that are local to every machine.
//!
//! Cloud providers assign addresses with a full-length prefix, which does not reveal the size of
//! the network. Such a network is assumed to cover the whole range.

use crate::{HostNetwork, PrefixAction, PrefixTable};
use cvlan_base::fault::{ROUTE_SHADOWED, TAILSCALE_CONFLICT};
use cvlan_base::net::internet::{host_local_ranges, is_on_internet};
use cvlan_system::routing::{RouteTarget, RoutingPlan, ShadowedRoute};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

/// The routing of a machine, given its peers and local networks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AddressPlan {
    /// The addresses and routes to install in the OS.
    pub routing: RoutingPlan,
    /// Conflicts to report to the user.
    pub conflicts: Vec<Conflict>,
}

/// An address overlap between the CVLAN and the machine's local networks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Conflict {
    /// The CVLAN's range overlaps a local network.
    Range {
        /// The CVLAN's range.
        range: IpNet,
        /// The local network.
        network: IpNet,
    },
    /// A peer has an address that the machine needs outside the CVLAN.
    Peer(IpAddr),
    /// The machine's own CVLAN address is also needed outside the CVLAN.
    Own(IpAddr),
    /// A subnet behind a peer overlaps a local network.
    Network {
        /// The subnet behind the peer.
        network: IpNet,
        /// The local network.
        own: IpNet,
    },
    /// A subnet behind a peer contains an address that the machine needs outside the CVLAN.
    Needed {
        /// The subnet behind the peer.
        network: IpNet,
        /// The address of a router, name server or controller.
        address: IpAddr,
    },
    /// Another program routes a prefix of the CVLAN.
    Shadowed(ShadowedRoute),
    /// A peer has the address of a node in the machine's tailnet.
    Tailnet(IpAddr),
}

impl Conflict {
    /// Stable name of the kind of conflict.
    pub fn code(&self) -> &'static str {
        match self {
            Conflict::Range { .. } => "range_overlaps",
            Conflict::Peer(_) => "peer_address_needed",
            Conflict::Own(_) => "own_address_needed",
            Conflict::Network { .. } => "network_is_own",
            Conflict::Needed { .. } => "network_address_needed",
            Conflict::Shadowed(_) => ROUTE_SHADOWED,
            Conflict::Tailnet(_) => TAILSCALE_CONFLICT,
        }
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Conflict::Range { range, network } => write!(
                f,
                "the CVLAN's range {range} overlaps this machine's local network {network}: a \
                 local host with the same address as a CVLAN machine is unreachable; give the \
                 CVLAN another range"
            ),
            Conflict::Shadowed(ShadowedRoute { prefix, priority: None }) => write!(
                f,
                "a route of another program diverts the packets for {prefix} from the exit node; find it \
                 with `ip route` or `ip -6 route`, and stop that VPN or run `cvlancli exit off`"
            ),
            Conflict::Shadowed(ShadowedRoute { prefix, priority: Some(priority) }) => write!(
                f,
                "routing rule {priority} of another program diverts the packets for {prefix} from \
                 the tunnel; find it with `ip rule` or `ip -6 rule`, and give it a priority above 5183"
            ),
            Conflict::Tailnet(address) => write!(
                f,
                "a CVLAN node and a Tailscale node both have the address {address}, so this \
                 machine cannot tell them apart; change one node's address with `cvlanctl node \
                 update NODE --address ADDRESS`, or in Tailscale"
            ),
            Conflict::Peer(address) => write!(
                f,
                "{address} is the address of both a CVLAN machine and a router, name server or \
                 controller that this machine needs: the CVLAN machine is unreachable at that \
                 address; change it with `cvlanctl node update NODE --address ADDRESS`"
            ),
            Conflict::Own(address) => write!(
                f,
                "{address} is both this machine's CVLAN address and the address of a router, \
                 name server or controller that it needs: local programs cannot use it as their \
                 own address; change it with `cvlanctl node update NODE --address ADDRESS`"
            ),
            Conflict::Network { network, own } => write!(
                f,
                "the subnet {network} is routed through a CVLAN machine, but overlaps this \
                 machine's local network {own}: packets for {own} stay local and bypass the \
                 CVLAN; to reach both, give the subnet another prefix with `cvlanctl route update \
                 --as`"
            ),
            Conflict::Needed { network, address } => write!(
                f,
                "the subnet {network} is routed through a CVLAN machine, but contains {address}, \
                 a router, name server or controller that this machine needs: packets for that \
                 address bypass the CVLAN; to avoid that, give the subnet another prefix with \
                 `cvlanctl route update --as`"
            ),
        }
    }
}

impl AddressPlan {
    /// `own` are the addresses of the TUN device, `peers` those of the peers, and `networks` the
    /// subnets behind peers.
    pub fn new(
        own: &[IpNet],
        peers: &BTreeSet<IpAddr>,
        networks: &BTreeSet<IpNet>,
        prefixes: &PrefixTable,
        host: &HostNetwork,
    ) -> Self {
        let mut plan = Self::default();
        for own in own {
            plan.add_range(own, peers, host);
        }
        if !host.ignores_subnets {
            plan.add_subnets(own, networks, prefixes, host);
        }
        plan.block_local_networks(host);
        plan.add_local_networks(prefixes, host);
        if host.exit {
            plan.add_exit_routes(networks, host);
            let local = prefixes.with_action(PrefixAction::Local);
            plan.routing.internet.extend(local.map(|prefix| (prefix, RouteTarget::Outside)));
        }
        plan
    }

    /// Returns true if some peers have host routes, so that a new peer requires a new plan.
    pub fn has_per_peer_routes(&self) -> bool {
        self.conflicts
            .iter()
            .any(|conflict| matches!(conflict, Conflict::Range { .. } | Conflict::Tailnet(_)))
            || self.routing.routes.values().any(|target| *target == RouteTarget::Outside)
    }

    /// Networks that cannot contain a peer's endpoint, because packets for it would enter a tunnel.
    pub fn tunneled_networks(&self, host: &HostNetwork) -> Vec<IpNet> {
        let own = self.routing.addresses.iter().map(|own| IpNet::from(own.addr()));
        // A local network inside a tunnel's network takes precedence.
        let has_no_local_network =
            |tunnel: &IpNet| !host.networks.iter().any(|net| tunnel.contains(net));
        let tunnels = host.tunnels.iter().map(IpNet::trunc).filter(has_no_local_network);
        self.routing.ranges.iter().copied().chain(own).chain(tunnels).collect()
    }

    fn add_range(&mut self, own: &IpNet, peers: &BTreeSet<IpAddr>, host: &HostNetwork) {
        let range = own.trunc();
        // If Tailscale has a route for each IPv4 peer, its own address stands for no larger network.
        let tailnet = host.tailnet.addresses().filter(|it| it.is_ipv4() && range.contains(it));
        let tailnet = BTreeSet::from_iter(tailnet);
        let mut networks = overlapping(&range, host);
        if !host.tailnet.subnets.iter().any(|route| route.contains(&range)) {
            networks.retain(|network| !(is_host(network) && tailnet.contains(&network.addr())));
        }
        let covered = is_covered(&range, &networks);
        let needed = needed(&range, &networks, covered, peers, host);
        if networks.is_empty() && needed.is_empty() && tailnet.is_empty() {
            self.routing.addresses.push(*own);
            self.routing.ranges.push(range);
            self.routing.routes.insert(range, RouteTarget::Tunnel);
            return;
        }
        // An IPv6 address is a single address regardless of its prefix. An IPv4 prefix also adds a
        // broadcast address.
        let interface_address = if own.addr().is_ipv4() { IpNet::from(own.addr()) } else { *own };
        self.routing.addresses.push(interface_address);
        if !covered {
            self.routing.routes.insert(range, RouteTarget::Tunnel);
            let outside = networks.iter().copied().chain(needed.iter().map(|ip| IpNet::from(*ip)));
            self.routing.routes.extend(outside.map(|network| (network, RouteTarget::Outside)));
        }
        let widest = networks.iter().filter(|network| !is_in_wider(network, &networks));
        self.conflicts.extend(widest.map(|network| Conflict::Range { range, network: *network }));
        for peer in peers.iter().filter(|peer| range.contains(*peer)) {
            if needed.contains(peer) {
                self.conflicts.push(Conflict::Peer(*peer));
            } else if covered || networks.iter().any(|network| network.contains(peer)) {
                self.routing.routes.insert(IpNet::from(*peer), RouteTarget::Tunnel);
            }
        }
        for address in tailnet {
            let is_shared = peers.contains(&address);
            self.conflicts.extend(is_shared.then_some(Conflict::Tailnet(address)));
            let is_peer = is_shared && !needed.contains(&address);
            let target = if is_peer { RouteTarget::Tunnel } else { RouteTarget::Outside };
            self.routing.routes.insert(IpNet::from(address), target);
        }
        if needed.contains(&own.addr()) {
            self.routing.yielded.insert(own.addr());
            self.conflicts.push(Conflict::Own(own.addr()));
        }
    }

    fn add_subnets(
        &mut self,
        own: &[IpNet],
        networks: &BTreeSet<IpNet>,
        prefixes: &PrefixTable,
        host: &HostNetwork,
    ) {
        let routed = networks.iter().copied().chain(prefixes.with_action(PrefixAction::Route));
        let routed: BTreeSet<IpNet> = routed.filter(|network| network.prefix_len() > 0).collect();
        for network in &routed {
            self.add_routed_subnet(network, own, host);
        }
        // An overlap with a rejected prefix costs the machine nothing, so it is not a conflict.
        let conflicts = self.conflicts.len();
        for network in prefixes.with_action(PrefixAction::Reject) {
            self.add_subnet(&network, own, host);
        }
        self.conflicts.truncate(conflicts);
    }

    /// The hosts that the machine needs stay reachable, and neighbours still get replies.
    fn block_local_networks(&mut self, host: &HostNetwork) {
        let routing = &mut self.routing;
        for own in host.networks.iter().filter(|own| host.blocked.contains(&own.trunc())) {
            // After a failed IPv6 lookup, Linux chooses a source address and tries again, which looks like a reply.
            let block =
                if own.addr().is_ipv6() { RouteTarget::Tunnel } else { RouteTarget::Unreachable };
            let target = routing.routes.entry(own.trunc()).or_insert(block);
            if *target == RouteTarget::Outside {
                *target = block;
            }
            routing.overridden.insert(*own);
            routing.fallback.insert(own.trunc(), RouteTarget::Unreachable);

            let needed = host.required.iter().chain(&host.name_servers);
            for address in needed.filter(|address| own.contains(*address)) {
                routing.routes.entry(IpNet::from(*address)).or_insert(RouteTarget::Outside);
            }
        }
    }

    /// Routes the subnet as if the local networks that it overrides did not exist.
    fn add_routed_subnet(&mut self, subnet: &IpNet, ranges: &[IpNet], host: &HostNetwork) {
        let is_overridden = |local: &IpNet| {
            !host.pinned.contains(&local.trunc()) && local.contains(subnet) && !is_host(local)
        };
        let mut remaining = host.clone();
        remaining.networks.retain(|local| !is_overridden(local));
        let overridden = Vec::from_iter(host.networks.iter().copied().filter(is_overridden));
        // DHCPv6 assigns single addresses, which must not count as a network of unknown size.
        remaining.networks.retain(|local| overridden.is_empty() || !is_host(local));
        self.add_subnet(subnet, ranges, &remaining);

        if self.routing.routes.get(subnet) == Some(&RouteTarget::Tunnel) {
            for network in overridden {
                let own = host.networks.iter().map(IpNet::addr).filter(|own| network.contains(own));
                self.routing
                    .overridden
                    .extend(own.flat_map(|own| IpNet::new(own, network.prefix_len())));
            }
            // A shorter prefix could exhaust Docker's pools, and libvirt refuses to start its default network beside a route.
            if subnet.addr().is_ipv4()
                && subnet.prefix_len() >= 16
                && subnet.addr() != IpAddr::from([192, 168, 122, 0])
            {
                self.routing.reserved.insert(*subnet);
            }
        }
    }

    /// The subnet gets no ordinary route in the main table: the tunnel's own UDP packets use that table, and a
    /// peer's endpoint may be in the subnet.
    fn add_subnet(&mut self, network: &IpNet, ranges: &[IpNet], host: &HostNetwork) {
        let own = overlapping(network, host);
        let widest = own.iter().filter(|net| !is_in_wider(net, &own));
        self.conflicts.extend(widest.map(|own| Conflict::Network { network: *network, own: *own }));
        if is_covered(network, &own) {
            return;
        }
        let is_only_in_subnet = |address: &&IpAddr| {
            network.contains(*address)
                && !own.iter().chain(ranges).any(|known| known.contains(*address))
        };
        let needed: BTreeSet<IpAddr> = host
            .required
            .iter()
            .chain(&host.name_servers)
            .filter(is_only_in_subnet)
            .copied()
            .collect();
        self.conflicts
            .extend(needed.iter().map(|ip| Conflict::Needed { network: *network, address: *ip }));
        if needed.iter().any(|address| IpNet::from(*address) == *network) {
            return;
        }
        // This replaces the exception that a wider subnet has made for an overridden network.
        if !ranges.iter().any(|range| range.contains(network)) {
            self.routing.routes.remove(network);
        }
        self.routing.routes.entry(*network).or_insert(RouteTarget::Tunnel);
        self.routing.fallback.insert(*network, RouteTarget::Unreachable);
        for outside in own.into_iter().chain(needed.into_iter().map(IpNet::from)) {
            self.routing.routes.entry(outside).or_insert(RouteTarget::Outside);
        }
    }

    /// Keeps the machine's own networks out of the tunnel, including the subnets that it routes.
    fn add_local_networks(&mut self, prefixes: &PrefixTable, host: &HostNetwork) {
        let routing = &mut self.routing;
        let connected = || host.networks.iter().chain(&host.tunnels);
        routing.local.extend(connected().map(IpNet::trunc));
        for prefix in prefixes.with_action(PrefixAction::Local) {
            routing.local.insert(prefix);
            if routing.fallback.keys().any(|subnet| subnet.contains(&prefix)) {
                routing.routes.entry(prefix).or_insert(RouteTarget::Outside);
            }
        }
        if !routing.fallback.is_empty() {
            let outside =
                routing.routes.iter().filter(|(_, target)| **target == RouteTarget::Outside);
            routing.fallback.extend(outside);
        }
        // If another interface has the same address, the source address does not identify a packet
        // as tunnel traffic.
        let is_unique = |own: &IpAddr| {
            !routing.yielded.contains(own) && connected().all(|other| other.addr() != *own)
        };
        routing.sources = routing.addresses.iter().map(IpNet::addr).filter(is_unique).collect();
    }

    /// The two /1 routes lead into the tunnel, and the kernel removes them with the TUN device. The
    /// default route then applies and drops packets, so nothing leaks.
    fn add_exit_routes(&mut self, networks: &BTreeSet<IpNet>, host: &HostNetwork) {
        for default_route in [IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())] {
            self.routing.internet.insert(default_route, RouteTarget::Unreachable);
            let halves = default_route
                .subnets(1)
                .into_iter()
                .flatten()
                .filter(|_| networks.contains(&default_route));
            self.routing.internet.extend(halves.map(|half| (half, RouteTarget::Tunnel)));
        }
        // The route to the controllers also leads to a relay, and to a proxy in front of them. The
        // exit node cannot reach a name server at this machine's site.
        let site_servers = host.name_servers.iter().filter(|server| !is_on_internet(**server));
        let needed = host.required.iter().chain(site_servers).map(|address| IpNet::from(*address));
        let outside = needed.chain(host_local_ranges()).chain(host.tailnet.prefixes());
        self.routing.internet.extend(outside.map(|range| (range, RouteTarget::Outside)));
        // The CVLAN's prefixes inside the tailnet's must stay blocked while the device is gone.
        for (prefix, target) in &self.routing.routes {
            if *target != RouteTarget::Outside
                && host.tailnet.prefixes().any(|it| it.contains(prefix))
            {
                self.routing.internet.insert(*prefix, RouteTarget::Unreachable);
            }
        }
    }
}

/// Returns true if these networks cover the whole range, as far as is known.
fn is_covered(range: &IpNet, networks: &BTreeSet<IpNet>) -> bool {
    networks.iter().any(|network| {
        network.contains(range) || is_host(network) && !is_in_wider(network, networks)
    })
}

/// The machine's local networks that overlap this range.
fn overlapping(range: &IpNet, host: &HostNetwork) -> BTreeSet<IpNet> {
    let all = host.networks.iter().chain(&host.tunnels).map(IpNet::trunc);
    all.filter(|network| network.contains(range) || range.contains(network)).collect()
}

fn is_host(network: &IpNet) -> bool {
    network.prefix_len() == network.max_prefix_len()
}

fn is_in_wider(network: &IpNet, networks: &BTreeSet<IpNet>) -> bool {
    networks.iter().any(|wider| wider != network && wider.contains(network))
}

/// Addresses in the range that the machine needs outside the CVLAN. A name server with a peer's
/// address is that peer, unless a local network contains the address.
fn needed(
    range: &IpNet,
    networks: &BTreeSet<IpNet>,
    covered: bool,
    peers: &BTreeSet<IpAddr>,
    host: &HostNetwork,
) -> BTreeSet<IpAddr> {
    let outside = |server: &&IpAddr| {
        covered || !peers.contains(*server) || networks.iter().any(|net| net.contains(*server))
    };
    let servers = host.name_servers.iter().filter(outside);
    let all = host.required.iter().chain(servers);
    all.filter(|address| range.contains(*address)).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn list<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> Vec<T> {
        text.split_whitespace().map(|word| word.parse().unwrap()).collect()
    }

    /// The target of the longest matching prefix.
    fn target(routes: &BTreeMap<IpNet, RouteTarget>, address: &str) -> RouteTarget {
        let address: IpAddr = address.parse().unwrap();
        let found = routes.iter().filter(|(range, _)| range.contains(&address));
        let longest = found.max_by_key(|(range, _)| range.prefix_len());
        longest.map_or(RouteTarget::Outside, |(_, to)| *to)
    }

    struct Case<'a> {
        own: &'a str,
        peers: &'a str,
        networks: &'a str,
        required: &'a str,
        name_servers: &'a str,
        /// Addresses whose packets go into the tunnel, and those whose packets must not.
        tunneled_networks: &'a str,
        outside: &'a str,
        conflicts: &'a str,
    }

    const PLAIN: Case = Case {
        own: "10.20.0.2/24",
        peers: "10.20.0.3 10.20.0.4",
        networks: "192.168.1.7/24",
        required: "192.168.1.1 203.0.113.9",
        name_servers: "192.168.1.1",
        tunneled_networks: "10.20.0.3 10.20.0.4 10.20.0.99",
        outside: "192.168.1.1 10.20.1.3",
        conflicts: "",
    };

    #[test]
    fn peers_and_required_addresses_are_reachable() {
        let own_subnet = ("10.20.0.0/24", "10.20.0.2/24");
        for (what, case, main) in [
            ("apart", PLAIN, Some(own_subnet)),
            (
                "the machine's network is around the CVLAN",
                Case {
                    networks: "10.20.5.7/16",
                    required: "10.20.0.1",
                    tunneled_networks: "10.20.0.3 10.20.0.4",
                    outside: "10.20.0.1 10.20.0.99 10.20.5.1",
                    conflicts: "range_overlaps",
                    ..PLAIN
                },
                None,
            ),
            (
                "it is equal, and a peer has the router's address",
                Case {
                    networks: "10.20.0.77/24",
                    required: "10.20.0.3",
                    tunneled_networks: "10.20.0.4",
                    outside: "10.20.0.3 10.20.0.99",
                    conflicts: "range_overlaps peer_address_needed",
                    ..PLAIN
                },
                None,
            ),
            (
                "it is inside",
                Case {
                    own: "10.0.0.2/8",
                    peers: "10.0.0.3 10.1.2.3 10.1.2.1",
                    networks: "10.1.2.77/24",
                    required: "10.1.2.1",
                    tunneled_networks: "10.0.0.3 10.1.2.3 10.9.9.9",
                    outside: "10.1.2.1 10.1.2.99",
                    conflicts: "range_overlaps peer_address_needed",
                    ..PLAIN
                },
                None,
            ),
            (
                "a cloud's address says nothing about its network",
                Case {
                    networks: "10.20.0.77/32",
                    required: "10.20.0.1",
                    tunneled_networks: "10.20.0.3 10.20.0.4",
                    outside: "10.20.0.1 10.20.0.99",
                    conflicts: "range_overlaps",
                    ..PLAIN
                },
                None,
            ),
            (
                "only a name server behind the router has an address of the range",
                Case {
                    name_servers: "10.20.0.53",
                    tunneled_networks: "10.20.0.3 10.20.0.99",
                    outside: "10.20.0.53",
                    ..PLAIN
                },
                None,
            ),
            (
                "a peer is the name server",
                Case {
                    name_servers: "10.20.0.3",
                    tunneled_networks: "10.20.0.3",
                    outside: "",
                    ..PLAIN
                },
                Some(own_subnet),
            ),
            (
                "the name server has the machine's own address",
                Case {
                    networks: "10.20.5.7/16",
                    name_servers: "10.20.0.2",
                    tunneled_networks: "10.20.0.3",
                    outside: "10.20.0.2",
                    conflicts: "range_overlaps own_address_needed",
                    ..PLAIN
                },
                None,
            ),
            (
                "IPv6 of a network with single addresses in it",
                Case {
                    own: "fd10::2/64",
                    peers: "fd10::3 fd10::1",
                    networks: "fd10::77/128 fd10::5:1/64 fe80::1/64",
                    required: "fd10::1",
                    tunneled_networks: "fd10::3",
                    outside: "fd10::1 fd10::99",
                    conflicts: "range_overlaps peer_address_needed",
                    ..PLAIN
                },
                None,
            ),
        ] {
            let host = HostNetwork {
                networks: list(case.networks),
                required: list(case.required),
                name_servers: list(case.name_servers),
                ..HostNetwork::default()
            };
            let peers = list(case.peers).into_iter().collect();
            let plan = AddressPlan::new(
                &list(case.own),
                &peers,
                &BTreeSet::new(),
                &PrefixTable::default(),
                &host,
            );
            for (addresses, wanted) in [
                (case.tunneled_networks, RouteTarget::Tunnel),
                (case.outside, RouteTarget::Outside),
            ] {
                for address in addresses.split_whitespace() {
                    assert_eq!(target(&plan.routing.routes, address), wanted, "{what}: {address}");
                }
            }
            let conflicts: Vec<&str> = plan.conflicts.iter().map(Conflict::code).collect();
            assert_eq!(conflicts.join(" "), case.conflicts, "{what}");
            let (ranges, addresses) = main.map_or(("", ""), |main| main);
            assert_eq!(plan.routing.ranges, list(ranges), "{what}");
            assert_eq!(plan.has_per_peer_routes(), main.is_none(), "{what}");
            assert!(addresses.is_empty() || plan.routing.addresses == list(addresses), "{what}");
            let yields = case.conflicts.contains("own_address");
            assert_eq!(!plan.routing.yielded.is_empty(), yields, "{what}");
        }
    }

    #[test]
    fn internet_is_reached_through_exit_node_or_not_at_all() {
        for (exit, networks, expected) in [
            (false, "0.0.0.0/0", ""),
            (true, "", "0.0.0.0/0 Unreachable, 203.0.113.9/32 Outside, ::/0 Unreachable"),
            (
                true,
                "0.0.0.0/0 192.168.1.0/24",
                "0.0.0.0/0 Unreachable, 0.0.0.0/1 Tunnel, 128.0.0.0/1 Tunnel, 203.0.113.9/32 Outside, \
                 ::/0 Unreachable",
            ),
            (
                true,
                "::/0",
                "0.0.0.0/0 Unreachable, 203.0.113.9/32 Outside, ::/0 Unreachable, ::/1 Tunnel, 8000::/1 Tunnel",
            ),
        ] {
            let required = list("203.0.113.9");
            let host = HostNetwork { required, exit, ..HostNetwork::default() };
            let networks = list(networks).into_iter().collect();
            let own: Vec<IpNet> = list("10.20.0.2/24");
            let plan =
                AddressPlan::new(&own, &BTreeSet::new(), &networks, &PrefixTable::default(), &host);
            let internet = plan.routing.internet.iter();
            let shown = internet
                .filter(|(range, _)| host_local_ranges().all(|local_range| local_range != **range));
            let shown = shown.map(|(range, target)| format!("{range} {target:?}"));
            assert_eq!(shown.collect::<Vec<_>>().join(", "), expected);
            assert!(plan.routing.routes.keys().all(|range| range.prefix_len() > 0));
            assert!(plan.conflicts.is_empty());
        }
    }

    #[test]
    fn machine_local_ranges_bypass_exit_node() {
        let host = HostNetwork {
            name_servers: list("172.31.0.2 169.254.7.7 fd07::53 fe80::1 9.9.9.9 10.9.0.53"),
            exit: true,
            ..HostNetwork::default()
        };
        let networks = list("0.0.0.0/0 ::/0 10.9.0.0/24").into_iter().collect();
        let plan = AddressPlan::new(
            &list("10.20.0.2/24"),
            &BTreeSet::new(),
            &networks,
            &PrefixTable::default(),
            &host,
        );
        for (expected, addresses) in [
            (RouteTarget::Tunnel, "9.9.9.9 172.31.0.3 64:ff9b::909:909 2606:4700::1111"),
            (
                RouteTarget::Outside,
                "172.31.0.2 fd07::53 169.254.7.7 169.254.8.8 168.63.129.16 239.255.255.250 \
                 255.255.255.255 fe80::1 ff02::fb",
            ),
        ] {
            for address in addresses.split_whitespace() {
                assert_eq!(target(&plan.routing.internet, address), expected, "{address}");
            }
        }
    }

    #[test]
    fn subnet_is_routed_except_for_local_addresses() {
        for (network, own, needed, tunneled_networks, outside, conflicts) in [
            ("192.168.1.0/24", "10.1.0.7/24", "10.1.0.1", "192.168.1.1 192.168.1.9", "", ""),
            // The remote LAN has the same range.
            (
                "192.168.1.0/24",
                "192.168.1.7/24",
                "192.168.1.1",
                "192.168.1.9",
                "192.168.1.1",
                "network_address_needed",
            ),
            ("192.168.1.0/24", "192.168.0.7/16", "", "192.168.1.9", "192.168.2.9", ""),
            (
                "fd01::/80",
                "fd01::7/64 fd01::8/128",
                "fd01::1",
                "fd01::9",
                "fd01::1",
                "network_address_needed",
            ),
            (
                "192.168.1.1/32",
                "192.168.1.7/24",
                "192.168.1.1",
                "",
                "192.168.1.1",
                "network_address_needed",
            ),
            (
                "192.168.0.0/16",
                "192.168.1.7/24",
                "192.168.1.1",
                "192.168.2.9",
                "192.168.1.1 192.168.1.9",
                "network_is_own",
            ),
            (
                "192.168.1.0/24",
                "10.1.0.7/24",
                "192.168.1.53",
                "192.168.1.9",
                "192.168.1.53",
                "network_address_needed",
            ),
            // A name server that is a CVLAN machine is still reached through the tunnel.
            ("10.0.0.0/8", "192.168.1.7/24", "10.20.0.3", "10.20.0.3 10.1.1.1", "", ""),
            ("fd01::/64", "fd02::7/64", "", "fd01::9", "fd02::9", ""),
        ] {
            let host = HostNetwork {
                networks: list(own),
                name_servers: list(needed),
                ..HostNetwork::default()
            };
            let peers = list("10.20.0.3").into_iter().collect();
            let networks = list(network).into_iter().collect();
            let plan = AddressPlan::new(
                &list("10.20.0.2/24"),
                &peers,
                &networks,
                &PrefixTable::default(),
                &host,
            );
            for (addresses, wanted) in
                [(tunneled_networks, RouteTarget::Tunnel), (outside, RouteTarget::Outside)]
            {
                for address in addresses.split_whitespace() {
                    assert_eq!(
                        target(&plan.routing.routes, address),
                        wanted,
                        "{network}, {own}: {address}"
                    );
                }
            }
            let found: Vec<&str> = plan.conflicts.iter().map(Conflict::code).collect();
            assert_eq!(found.join(" "), conflicts, "{network}, {own}");
            // The tunnel's own packets to a peer in that network do not go into the tunnel.
            assert_eq!(plan.routing.ranges, list("10.20.0.0/24"), "{network}, {own}");
        }
    }

    #[test]
    fn a_subnet_overrides_an_equal_prefix_unless_that_is_pinned() {
        for (prefers_routes, expected) in
            [(false, RouteTarget::Outside), (true, RouteTarget::Tunnel)]
        {
            let host = HostNetwork {
                networks: list("192.168.1.7/24"),
                required: list("192.168.1.1"),
                pinned: list(if prefers_routes { "" } else { "192.168.1.0/24" }),
                ..HostNetwork::default()
            };
            let subnets = list("192.168.0.0/16 192.168.1.0/24").into_iter().collect();
            let plan =
                AddressPlan::new(&[], &BTreeSet::new(), &subnets, &PrefixTable::default(), &host);
            assert_eq!(target(&plan.routing.routes, "192.168.1.9"), expected);
            assert_eq!(target(&plan.routing.routes, "192.168.1.1"), RouteTarget::Outside);
            assert_eq!(plan.routing.overridden.len(), usize::from(prefers_routes));
        }
    }

    #[test]
    fn no_route_overrides_a_pinned_network() {
        for (own, subnet, address) in [
            ("172.17.0.1/16", "172.17.0.0/16", "172.17.0.9"),
            ("172.17.0.1/16", "172.17.0.9/32", "172.17.0.9"),
            ("fd17::1/64", "fd17::9/128", "fd17::9"),
        ] {
            let networks: Vec<IpNet> = list(own);
            let host = HostNetwork {
                pinned: vec![networks[0].trunc()],
                networks,
                ..HostNetwork::default()
            };
            assert_eq!(
                target(&plan_for(subnet, &host).routes, address),
                RouteTarget::Outside,
                "{subnet}"
            );
        }
    }

    #[test]
    fn a_blocked_network_keeps_its_gateway_and_its_replies() {
        let host = HostNetwork {
            networks: list("192.168.1.7/24"),
            required: list("192.168.1.1"),
            blocked: list("192.168.1.0/24"),
            ..HostNetwork::default()
        };
        let plan = plan_for("192.168.0.0/16 192.168.1.50/32", &host);
        for (address, expected) in [
            ("192.168.1.9", RouteTarget::Unreachable),
            ("192.168.1.1", RouteTarget::Outside),
            ("192.168.1.50", RouteTarget::Tunnel),
        ] {
            assert_eq!(target(&plan.routes, address), expected, "{address}");
        }
        assert_eq!(Vec::from_iter(plan.overridden), host.networks);
    }

    #[test]
    fn reservations_leave_pools_to_docker_and_libvirt() {
        let plan = plan_for(
            "172.16.0.0/12 172.18.0.0/16 192.168.122.0/24 fd07::/64",
            &HostNetwork::default(),
        );
        assert_eq!(Vec::from_iter(plan.reserved), list("172.18.0.0/16"));
    }

    fn plan_for(subnets: &str, host: &HostNetwork) -> RoutingPlan {
        let subnets = list(subnets).into_iter().collect();
        AddressPlan::new(&[], &BTreeSet::new(), &subnets, &PrefixTable::default(), host).routing
    }

    #[test]
    fn tailnet_keeps_its_addresses_unless_a_peer_shares_one() {
        use RouteTarget::{Outside, Tunnel};
        let routes = list::<IpNet>("100.64.0.4/32 100.64.0.5/32 100.64.0.6/32 100.99.0.1/32");
        let tailnet = crate::Tailnet::new(BTreeSet::from_iter(list("100.64.0.8")), routes);
        let host = HostNetwork {
            tunnels: list("100.64.0.8/32"),
            required: list("100.64.0.6"),
            tailnet: tailnet.into(),
            exit: true,
            ..HostNetwork::default()
        };
        let own: Vec<IpNet> = list("100.64.0.2/24");
        let peers = BTreeSet::from_iter(list("100.64.0.3 100.64.0.4 100.64.0.6"));
        let plan = AddressPlan::new(&own, &peers, &BTreeSet::new(), &PrefixTable::default(), &host);
        for (address, expected) in [
            ("100.64.0.3", Tunnel),
            ("100.64.0.4", Tunnel),
            ("100.64.0.5", Outside),
            ("100.64.0.6", Outside),
            ("100.64.0.99", Tunnel),
            ("100.99.0.1", Outside),
        ] {
            assert_eq!(plan.routing.target(address.parse().unwrap(), &[]), expected, "{address}");
        }
        let codes = Vec::from_iter(plan.conflicts.iter().map(Conflict::code));
        assert_eq!(codes, ["peer_address_needed", TAILSCALE_CONFLICT, TAILSCALE_CONFLICT]);

        // One route for the whole tailnet hides its addresses, so only the peers enter the tunnel.
        let tailnet = crate::Tailnet::new(host.tailnet.own.clone(), list::<IpNet>("100.64.0.0/10"));
        let host = HostNetwork { tailnet: tailnet.into(), ..host };
        let plan = AddressPlan::new(&own, &peers, &BTreeSet::new(), &PrefixTable::default(), &host);
        let targets = ["100.64.0.3", "100.64.0.99"].map(|it| target(&plan.routing.routes, it));
        assert_eq!(targets, [Tunnel, Outside]);
    }

    #[test]
    fn rejected_prefix_enters_tunnel_unless_it_is_local() {
        use PrefixAction::{Local, Reject};
        use RouteTarget::{Outside, Tunnel, Unreachable};
        let prefixes =
            [("192.168.0.0/16", Reject), ("192.168.5.0/24", Local), ("fd05::/64", Reject)];
        let prefixes = prefixes.iter().map(|(text, action)| (text.parse().unwrap(), *action));
        let host = HostNetwork {
            networks: list("192.168.1.7/24 fd20::2/64"),
            required: list("192.168.9.9"),
            ..HostNetwork::default()
        };
        let own: Vec<IpNet> = list("10.20.0.2/24 fd20::2/64");
        let plan =
            AddressPlan::new(&own, &BTreeSet::new(), &BTreeSet::new(), &prefixes.collect(), &host);
        for (address, with_device, without) in [
            ("192.168.2.9", Tunnel, Unreachable),
            ("fd05::9", Tunnel, Unreachable),
            ("192.168.1.9", Outside, Outside),
            ("192.168.5.9", Outside, Outside),
            ("192.168.9.9", Outside, Outside),
            ("203.0.113.9", Outside, Outside),
        ] {
            let found =
                [&plan.routing.routes, &plan.routing.fallback].map(|it| target(it, address));
            assert_eq!(found, [with_device, without], "{address}");
        }
        assert_eq!(Vec::from_iter(plan.conflicts.iter().map(Conflict::code)), ["range_overlaps"]);
        assert_eq!(
            Vec::from_iter(plan.routing.local),
            list("192.168.1.0/24 192.168.5.0/24 fd20::/64")
        );
        assert_eq!(plan.routing.sources, ["10.20.0.2".parse().unwrap()].into());
    }
}
