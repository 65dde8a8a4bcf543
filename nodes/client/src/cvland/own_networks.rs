//! Keeps the networks of an exit node out of the internet that it offers.
//!
//! The forwarding rules exclude them. With a lock or `--offered-routes-only` the tunnel does too, because the kernel may
//! forward without those rules.

use super::Daemon;
use cvlan_link::networks::is_internet;
use cvlan_system::interfaces::Interfaces;
use cvlan_tunnel::{OwnNetworks, Tunnel};
use ipnet::IpNet;
use std::sync::Arc;

impl<T: Tunnel> Daemon<T> {
    /// A tick must follow.
    pub(super) fn set_own_networks(&mut self, interfaces: &Interfaces) {
        let addresses = [interfaces.networks(&self.ifname), interfaces.tunnels(&self.ifname)];
        let networks = OwnNetworks {
            prefixes: interfaces.own_public_networks(&self.ifname),
            host_addresses: addresses.iter().flatten().map(IpNet::addr).collect(),
        };
        if *self.own_networks != networks {
            self.own_networks = Arc::new(networks);
            self.share_consent();
        }
    }

    /// An upgrade keeps them open, unless root has limited the machine.
    pub(super) fn exit_opens_own_networks(&self) -> bool {
        self.preferences.exit_opens_own_networks == Some(true)
            && !self.preferences.values.offered_routes_only
            && self.lock().is_none()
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
