//! Decides which addresses are routed into the tunnel if a CVLAN overlaps the machine's local
//! networks. No I/O.
//!
//! ```text
//!  no overlap                      the range                 ─► tunnel
//!  a network inside the range      the range but the network ─► tunnel; peers in the network ─► tunnel
//!  a network around it, or equal   peers alone               ─► tunnel
//! ```
//! - Every peer is reachable, unless its address is that of a static gateway, a name server or a controller
//!   that the machine needs. Packets for a peer enter the tunnel or are dropped.
//! - The addresses of a tailnet stay outside the tunnel, unless a peer has one too.
//! - `subnets.rs` and `exit.rs` add the routes behind peers.
//!
//! Cloud providers assign addresses with a full-length prefix, which does not reveal the size of
//! the network. Only the peers enter the tunnel if the CVLAN's range contains such an address.

mod exit;
mod subnets;

pub use subnets::AcceptedRoutes;

use crate::{HostNetwork, PrefixAction, PrefixTable};
use cvlan_base::fault::{NETWORK_IS_OWN, ROUTE_SHADOWED, TAILSCALE_CONFLICT};
use cvlan_system::host_routes::{HostRoute, RouteOrigin};
use cvlan_system::routing::{RouteTarget, RoutingPlan, ShadowedRoute};
use ipnet::IpNet;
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
    pub local_parts: Vec<LocalPart>,
}

/// A route of the machine that keeps a part of a routed subnet outside the tunnel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalPart {
    /// A default route stands for the exit node.
    pub subnet: IpNet,
    /// The machine's own route.
    pub route: HostRoute,
}

impl LocalPart {
    fn new(subnet: IpNet, route: &HostRoute) -> Self {
        Self { subnet, route: route.clone() }
    }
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
    /// A local network contains a subnet behind a peer, and keeps all of it.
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
            Conflict::Network { .. } => NETWORK_IS_OWN,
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
                "the subnet {network} is routed through a CVLAN machine, but lies in this \
                 machine's local network {own}: packets for {network} stay local and bypass the \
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
        let subnets = plan.add_subnets(own, networks, prefixes, host);
        plan.block_local_networks(host);
        plan.add_local_networks(prefixes, host);
        plan.add_source_routes(&subnets, prefixes, host);
        if host.exit {
            plan.add_exit_routes(networks, prefixes, host);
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
        // A strict reverse-path filter would drop the ARP requests of a gateway that has a peer's address.
        let is_peer = |it: &&IpAddr| it.is_ipv4() && peers.contains(*it) && !needed.contains(*it);
        for gateway in host.gateways.iter().filter(is_peer) {
            for network in networks.iter().filter(|network| network.contains(gateway)) {
                self.override_network(*network, host);
            }
        }
        if needed.contains(&own.addr()) {
            self.routing.yielded.insert(own.addr());
            self.conflicts.push(Conflict::Own(own.addr()));
        }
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

            for address in host.needed_hosts().filter(|address| own.contains(address)) {
                routing.routes.entry(IpNet::from(address)).or_insert(RouteTarget::Outside);
            }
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
/// address is that peer, unless a local network contains the address. An announced gateway never
/// displaces a peer: the kernel resolves a next hop without a route to it.
fn needed(
    range: &IpNet,
    networks: &BTreeSet<IpNet>,
    covered: bool,
    peers: &BTreeSet<IpAddr>,
    host: &HostNetwork,
) -> BTreeSet<IpAddr> {
    let is_local = |server: &IpAddr| covered || networks.iter().any(|net| net.contains(server));
    let outside =
        |server: &&IpAddr| !peers.contains(*server) || !host.is_strict && is_local(server);
    let servers = host.name_servers.iter().filter(outside);
    let gateways = host.gateways.iter().filter(|gateway| {
        let mut routes = host.routes.iter().filter(|route| route.next_hop == Some(**gateway));
        let origin_max = if host.is_strict { RouteOrigin::Internal } else { RouteOrigin::Static };
        !peers.contains(*gateway) || routes.any(|route| route.origin <= origin_max)
    });
    let all = host.controllers.iter().chain(gateways).chain(servers);
    all.filter(|address| range.contains(*address)).copied().collect()
}

#[cfg(test)]
mod tests;
