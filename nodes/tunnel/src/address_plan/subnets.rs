//! Divides the routed subnets between the tunnel and the machine's own routes. No I/O.
//!
//! ```text
//!  the machine has a longer route     that part stays outside the tunnel
//!  an equal or a shorter one          the subnet wins, except over a pinned network or that of another VPN
//!  a rejected prefix                  a local network around it wins too; the tunnel returns the error
//! ```

use super::{AddressPlan, Conflict, LocalPart, is_host, is_in_wider};
use crate::{HostNetwork, PrefixAction, PrefixTable};
use cvlan_system::host_routes::{HostRoute, RouteOrigin, find_supernet};
use cvlan_system::routing::{RouteTarget, is_specific};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The routes to subnets that a machine accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AcceptedRoutes {
    /// Every route of the CVLAN.
    #[default]
    All,
    /// Only the addresses in these prefixes.
    Only(Vec<IpNet>),
}

impl AcceptedRoutes {
    /// The accepted parts of a subnet.
    pub fn parts(&self, subnet: IpNet) -> Vec<IpNet> {
        match self {
            Self::Only(listed) if !listed.iter().any(|it| it.contains(&subnet)) => {
                // A prefix inside another one must not win over more of the machine's routes.
                let parts =
                    BTreeSet::from_iter(listed.iter().copied().filter(|it| subnet.contains(it)));
                parts.iter().copied().filter(|it| !is_in_wider(it, &parts)).collect()
            }
            Self::All | Self::Only(_) => vec![subnet],
        }
    }
}

impl AddressPlan {
    /// `ranges` are the addresses of the TUN device. Returns the accepted subnets.
    pub(super) fn add_subnets(
        &mut self,
        ranges: &[IpNet],
        networks: &BTreeSet<IpNet>,
        prefixes: &PrefixTable,
        host: &HostNetwork,
    ) -> BTreeSet<IpNet> {
        let routed = networks.iter().copied().chain(prefixes.with_action(PrefixAction::Route));
        let routed = routed.filter(|network| network.prefix_len() > 0);
        let routed = BTreeSet::from_iter(routed.flat_map(|it| host.accepted.parts(it)));
        let rejected = prefixes.with_action(PrefixAction::Reject);
        let mut subnets = BTreeSet::from_iter(rejected.flat_map(|it| host.accepted.parts(it)));
        subnets.extend(&routed);

        let mut tunneled = BTreeSet::new();
        for subnet in subnets.iter().copied() {
            let is_routed = routed.contains(&subnet);
            // An overlap with a rejected prefix costs the machine nothing, so it is not reported.
            if let Some(own) = covering_network(subnet, is_routed, host) {
                self.conflicts
                    .extend(is_routed.then_some(Conflict::Network { network: subnet, own }));
            } else if let Some(route) = cloud_route(subnet, host) {
                self.local_parts.extend(is_routed.then(|| LocalPart::new(subnet, route)));
            } else {
                tunneled.insert(subnet);
            }
        }

        let mut outside = BTreeSet::new();
        let served = BTreeSet::from_iter(prefixes.with_action(PrefixAction::Local));
        let is_in_range = |prefix: IpNet| ranges.iter().any(|range| range.contains(&prefix));
        for route in host.routes.iter().filter(|route| can_take_part(route, host)) {
            let wider = find_supernet(&tunneled, route.prefix).filter(|it| *it != route.prefix);
            if let Some(subnet) = wider.filter(|_| !is_in_range(route.prefix)) {
                outside.insert(route.prefix);
                let is_served = find_supernet(&served, route.prefix).is_some();
                let is_reported = routed.contains(&subnet) && !is_served;
                self.local_parts.extend(is_reported.then(|| LocalPart::new(subnet, route)));
            }
        }
        for address in BTreeSet::from_iter(host.needed_hosts()) {
            let Some(subnet) = find_supernet(&tunneled, address.into()) else { continue };
            let is_outside =
                find_supernet(&outside, address.into()).is_some_and(|it| subnet.contains(&it));
            if !is_outside && !is_in_range(address.into()) {
                outside.insert(address.into());
                let conflict = Conflict::Needed { network: subnet, address };
                self.conflicts.extend(routed.contains(&subnet).then_some(conflict));
            }
        }
        tunneled.retain(|subnet| !outside.contains(subnet));

        // A subnet gets no ordinary route in the main table: the tunnel's own UDP packets use that table, and a peer's
        // endpoint may be in the subnet.
        let routing = &mut self.routing;
        for subnet in &tunneled {
            routing.routes.entry(*subnet).or_insert(RouteTarget::Tunnel);
            routing.fallback.insert(*subnet, RouteTarget::Unreachable);
        }
        for prefix in &outside {
            routing.routes.entry(*prefix).or_insert(RouteTarget::Outside);
        }
        routing.reserved.extend(tunneled.intersection(&routed).filter(|it| is_reservable(it)));
        for network in host.networks.iter().filter(|it| !is_host(it)).map(IpNet::trunc) {
            let is_inside =
                !outside.contains(&network) && find_supernet(&tunneled, network).is_some();
            if is_inside && !is_in_range(network) || tunneled.iter().any(|it| network.contains(it))
            {
                self.override_network(network, host);
            }
        }
        subnets
    }

    /// Lets the machine's neighbours on this network still get replies.
    pub(super) fn override_network(&mut self, network: IpNet, host: &HostNetwork) {
        let is_in_cvlan = |own: &IpAddr| self.routing.addresses.iter().any(|it| it.addr() == *own);
        let own = host.networks.iter().map(IpNet::addr);
        let own = own.filter(|own| network.contains(own) && !is_in_cvlan(own));
        let own = Vec::from_iter(own.flat_map(|own| IpNet::new(own, network.prefix_len())));
        self.routing.overridden.extend(own);
    }

    /// A packet from the machine's CVLAN address to a subnet belongs to a connection in the tunnel. It stays there even
    /// if a physical network has the destination's route. Containers and trusted interfaces may connect to that address.
    pub(super) fn add_source_routes(
        &mut self,
        subnets: &BTreeSet<IpNet>,
        prefixes: &PrefixTable,
        host: &HostNetwork,
    ) {
        let may_connect = |route: &&HostRoute| {
            let is_trusted = route.interface.as_ref().is_some_and(|it| host.trusted.contains(it));
            is_trusted || route.origin == RouteOrigin::Internal
        };
        let (open, closed): (Vec<_>, Vec<_>) = host.routes.iter().partition(may_connect);
        let served = BTreeSet::from_iter(prefixes.with_action(PrefixAction::Local));
        let is_in_subnet = |prefix: &IpNet| {
            let is_served = |subnet: IpNet| {
                find_supernet(&served, *prefix).is_some_and(|it| subnet.contains(&it))
            };
            find_supernet(subnets, *prefix).is_some_and(|subnet| !is_served(subnet))
        };
        let closed = BTreeSet::from_iter(closed.iter().map(|route| route.prefix));
        let open = BTreeSet::from_iter(open.iter().map(|route| route.prefix));
        let is_closed = |prefix: &IpNet| closed.contains(prefix) && !open.contains(prefix);

        let routing = &mut self.routing;
        let mut outside = routing.local.clone();
        let specific = host.routes.iter().filter(|it| it.is_in_main && is_specific(it.prefix));
        let specific = Vec::from_iter(specific.map(|route| route.prefix));
        let around =
            |subnet: &&IpNet| find_supernet(&closed, **subnet).is_some_and(|it| is_closed(&it));
        let enclosed = Vec::from_iter(subnets.iter().filter(around));
        routing.sources_follow_main = !host.exit
            && enclosed.is_empty()
            && !specific.iter().any(|it| is_closed(it) && is_in_subnet(it));
        if !routing.sources_follow_main {
            outside.extend(specific);
        }
        outside.retain(|it| !(is_closed(it) && is_in_subnet(it)));
        routing.source_routes.extend(enclosed.into_iter().map(|it| (*it, RouteTarget::Tunnel)));
        routing.source_routes.extend(outside.into_iter().map(|it| (it, RouteTarget::Outside)));
    }
}

/// The network around a subnet that keeps all of it out of the tunnel.
fn covering_network(subnet: IpNet, is_routed: bool, host: &HostNetwork) -> Option<IpNet> {
    let wins =
        |own: &IpNet| host.pinned.contains(own) || is_host(own) || !is_routed && !host.is_strict;
    let local = host.networks.iter().map(IpNet::trunc).filter(wins);
    let all = local.chain(host.tunnels.iter().map(IpNet::trunc));
    all.filter(|own| own.contains(&subnet)).min_by_key(IpNet::prefix_len)
}

/// A cloud assigns single addresses, and states their network in a route. That route wins over an equal subnet.
fn cloud_route(subnet: IpNet, host: &HostNetwork) -> Option<&HostRoute> {
    let mut own = host.networks.iter().filter(|own| subnet.contains(&own.addr())).peekable();
    let has_single_addresses = own.peek().is_some() && own.all(is_host);
    let mut routes = host.routes.iter().filter(|_| has_single_addresses);
    routes.find(|route| route.prefix == subnet && can_take_part(route, host))
}

fn can_take_part(route: &HostRoute, host: &HostNetwork) -> bool {
    route.origin <= host.origin_max || host.pinned.contains(&route.prefix)
}

/// A shorter prefix could exhaust Docker's pools, and libvirt refuses to start its default network beside a route.
fn is_reservable(subnet: &IpNet) -> bool {
    subnet.addr().is_ipv4()
        && subnet.prefix_len() >= 16
        && subnet.addr() != IpAddr::from([192, 168, 122, 0])
}
