//! Keeps the networks of an exit node out of the internet that it offers.
//!
//! The tunnel refuses their packets. That needs no firewall rule, and the sender gets an error at once.

use super::Daemon;
use super::consent::local_table;
use cvlan_link::networks::is_internet;
use cvlan_system::interfaces::Interfaces;
use cvlan_tunnel::{ClosedNetworks, EXIT_RESOLVER, Tunnel};
use ipnet::IpNet;

#[derive(Default, PartialEq)]
pub(super) struct OwnNetworks {
    /// Those with public addresses.
    prefixes: Vec<IpNet>,
    /// They reach the machine's own ports, for which it has access rules.
    host_addresses: Vec<IpNet>,
}

impl<T: Tunnel> Daemon<T> {
    pub(super) fn set_own_networks(&mut self, interfaces: &Interfaces) {
        let addresses = [interfaces.networks(&self.ifname), interfaces.tunnels(&self.ifname)];
        let networks = OwnNetworks {
            prefixes: interfaces.own_public_networks(&self.ifname),
            host_addresses: addresses.iter().flatten().map(|it| it.addr().into()).collect(),
        };
        if self.own_networks != networks {
            self.own_networks = networks;
            self.share_consent();
        }
    }

    /// An upgrade keeps them open, unless root has limited the machine.
    pub(super) fn exit_opens_own_networks(&self) -> bool {
        self.preferences.exit_opens_own_networks == Some(true)
            && !self.preferences.values.offered_routes_only
            && self.lock().is_none()
    }

    /// `served` are the machine's CVLAN addresses and routes. A lock may allow a default route that the map lacks, and the
    /// kernel may forward anyway.
    pub(super) fn closed_table(&self, served: &[IpNet]) -> Option<ClosedNetworks> {
        let OwnNetworks { prefixes, host_addresses } = &self.own_networks;
        let may_be_exit = served.iter().any(is_internet) || self.lock().is_some();
        let open = served.iter().filter(|it| !is_internet(it)).chain(host_addresses);
        let open = open.copied().chain([EXIT_RESOLVER.ip().into()]);
        (may_be_exit && !prefixes.is_empty() && !self.exit_opens_own_networks())
            .then(|| ClosedNetworks { prefixes: prefixes.clone(), exceptions: local_table(open) })
    }

    /// The own networks inside one of the machine's default routes. It omits those of a subnet route, and of other tunnels,
    /// which every exit node excludes.
    pub(super) fn own_networks_in(&self, route: IpNet) -> impl Iterator<Item = IpNet> {
        let is_decided = |network: &IpNet| {
            let subnets =
                self.routes.local_subnets().map(|it| &it.network).filter(|it| !is_internet(it));
            subnets.chain(&self.host_network.tunnels).any(|it| it.contains(network))
        };
        let all = self.own_networks.prefixes.iter().copied();
        all.filter(move |it| is_internet(&route) && route.contains(it) && !is_decided(it))
    }

    /// The own networks to which this exit node does not forward.
    pub(super) fn closed_networks(&self) -> impl Iterator<Item = IpNet> {
        let routes = self.routes.forwarded.iter().filter(|_| !self.exit_opens_own_networks());
        routes.flat_map(|route| self.own_networks_in(route.network))
    }
}
