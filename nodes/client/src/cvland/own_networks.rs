//! Keeps the networks of an exit node out of the internet that it offers, and other routers' subnets out of its routes.
//!
//! The tunnel refuses their packets. That needs no firewall rule, and the sender gets an error at once.

use super::Daemon;
use super::consent::local_table;
use cvlan_link::networks::is_internet;
use cvlan_tunnel::{ClosedNetworks, EXIT_RESOLVER, Tunnel};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};

impl<T: Tunnel> Daemon<T> {
    /// An upgrade keeps them open, unless root has limited the machine.
    pub(super) fn exit_opens_own_networks(&self) -> bool {
        !self.closes_own_networks
            && !self.preferences.values.offered_routes_only
            && self.lock().is_none()
    }

    /// `served` are the machine's CVLAN addresses and routes.
    pub(super) fn closed_table(&self, served: &[IpNet]) -> Option<ClosedNetworks> {
        // In userspace mode a machine forwards nothing.
        if self.stack.is_some() {
            return None;
        }
        let excluded = self.excluded_prefixes(served);
        // A lock may allow a default route that the map lacks, and the kernel may forward anyway.
        let defaults = [Ipv4Net::default().into(), Ipv6Net::default().into()];
        let is_needed = served.iter().any(is_internet)
            || self.lock().is_some_and(|lock| {
                !excluded.is_empty() || defaults.iter().any(|it| lock.allows_route(*it))
            });
        is_needed.then(|| {
            self.own_networks.refresh();
            let open = served.iter().copied().filter(|it| !is_internet(it));
            let open = local_table(open.chain([EXIT_RESOLVER.ip().into()]));
            let filtered = self.access.host_addresses().clone();
            let closed = ClosedNetworks::new(self.own_networks.clone(), open, &excluded, filtered);
            if self.exit_opens_own_networks() { closed.with_open_networks() } else { closed }
        })
    }

    /// The longer routes of other routers, as peers address them. A locked peer that ignores such a route sends its packets
    /// here. A standby router refuses none of its own, because a reset would end the connections that survive a failover.
    fn excluded_prefixes(&self, served: &[IpNet]) -> Vec<IpNet> {
        let served = local_table(served.iter().copied());
        let excluded = self.routes.excluded.iter().filter(|it| !self.routes.standby.contains(it));
        let published = excluded.map(|local| {
            let mut maps = self.routes.translation.maps();
            maps.find_map(|map| map.reversed().map_prefix(local)).unwrap_or(*local)
        });
        published.filter(|it| served.is_local(it.network())).collect()
    }

    /// The own networks inside one of the machine's default routes. It omits those of a subnet route. If the machine opens
    /// its networks, it also omits those of other tunnels, which every exit node excludes.
    pub(super) fn own_networks_in(&self, route: IpNet) -> impl Iterator<Item = IpNet> {
        let is_decided = |network: &IpNet| {
            let subnets =
                self.routes.local_subnets().map(|it| &it.network).filter(|it| !is_internet(it));
            let tunnels =
                self.host_network.tunnels.iter().filter(|_| self.exit_opens_own_networks());
            subnets.chain(tunnels).any(|it| it.contains(network))
        };
        let all = is_internet(&route).then(|| {
            self.own_networks.refresh();
            self.own_networks.prefixes()
        });
        all.into_iter().flatten().filter(move |it| route.contains(it) && !is_decided(it))
    }

    /// The own networks to which this exit node does not forward.
    pub(super) fn closed_networks(&self) -> impl Iterator<Item = IpNet> {
        let routes = self.routes.forwarded.iter().filter(|_| !self.exit_opens_own_networks());
        routes.flat_map(|route| self.own_networks_in(route.network))
    }
}
