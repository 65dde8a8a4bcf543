//! Decides between a local network and a routed subnet with the same prefix.
//!
//! The prefix cannot show whether the machine is at the office or at a home with the same range. An authenticated path
//! to the subnet router over a local network shows it. Without that proof the packets use the tunnel.

use super::Daemon;
use cvlan_base::fault::ROUTE_SHADOWED;
use cvlan_link::local::Warning;
use cvlan_system::interfaces::hardware_addresses;
use cvlan_tunnel::{Conflict, HostNetwork, PeerStats, Reach, Tunnel};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// Time for path discovery to find a router on the local network.
const DISCOVERY_TIME: Duration = Duration::from_secs(15);

/// Whether a local network or a routed subnet with the same prefix gets the packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OverlapMode {
    /// The routed subnet, unless its router is on a local network
    #[default]
    Auto,
    /// The local network, even if the routed subnet has a longer prefix
    Local,
    /// The routed subnet
    Cvlan,
}

/// The evidence of where this machine is.
#[derive(Default)]
pub(super) struct Location {
    /// When each local address appeared.
    joined: BTreeMap<IpNet, Instant>,
    /// The local addresses that are proven to be in the routed subnet. They are saved, because the router may be down
    /// at the next boot.
    pub on_site: BTreeSet<IpNet>,
    /// The hardware addresses of the next hops while a proof holds. Another network may assign the same address.
    pub gateways: BTreeMap<IpAddr, String>,
    /// An older version has kept the packets local. They stay so until the router proves to be elsewhere.
    pub is_inherited: bool,
    /// The subnets whose router replies on another local network. A server with two networks may or may not be on them.
    unproven: BTreeSet<IpNet>,
}

impl Location {
    /// A proof ends with its address. A saved one waits for the address, which appears later in the boot.
    fn set_addresses(&mut self, addresses: &[IpNet], now: Instant) {
        self.on_site.retain(|own| addresses.contains(own) || !self.joined.contains_key(own));
        self.joined.retain(|own, _| addresses.contains(own));
        self.unproven.retain(|subnet| addresses.iter().any(|own| own.trunc() == *subnet));
        for own in addresses {
            self.joined.entry(*own).or_insert(now);
        }
    }

    fn check_gateways(&mut self, current: BTreeMap<IpAddr, String>) {
        if current
            .iter()
            .any(|(host, mac)| self.gateways.get(host).is_some_and(|known| known != mac))
        {
            *self = Self::default();
        } else if !current.is_empty() {
            self.gateways = current;
        }
    }

    fn is_on_site(&self, subnet: &IpNet, addresses: &[IpNet]) -> bool {
        addresses.iter().any(|own| own.trunc() == *subnet && self.on_site.contains(own))
    }

    /// `silence` is the time since the router's path last delivered a packet.
    fn record_path(&mut self, subnet: &IpNet, router: &PeerStats, silence: Duration, now: Instant) {
        let addresses = Vec::from_iter(self.joined.keys().copied());
        let inside = || self.joined.iter().filter(|(own, _)| own.trunc() == *subnet);
        // An older packet may have come over the previous network.
        let is_current = inside().any(|(_, since)| silence < now.saturating_duration_since(*since));
        let is_on_site = match is_elsewhere(router, &addresses) {
            Some(true) => false,
            Some(false) if is_current => true,
            _ => self.is_on_site(subnet, &addresses),
        };

        match router.endpoint.map(|at| at.ip()).filter(|ip| ip.is_ipv6() == subnet.addr().is_ipv6())
        {
            Some(ip) if subnet.contains(&ip) => _ = self.unproven.remove(subnet),
            Some(_) => _ = self.unproven.insert(*subnet),
            None => {}
        }
        self.on_site.retain(|own| own.trunc() != *subnet);
        self.on_site.extend(inside().map(|(own, _)| *own).filter(|_| is_on_site));
    }
}

impl<T: Tunnel> Daemon<T> {
    /// Call this before the first tick.
    pub fn set_overlap_mode(&mut self, mode: OverlapMode) {
        self.overlap_mode = mode;
    }

    pub(super) fn apply_overlap_mode(&self, host: &mut HostNetwork) {
        host.preferred_subnets = self.preferred_subnets();
        match self.overlap_mode {
            // A route would also take the replies that this machine forwards to those hosts.
            OverlapMode::Auto => host.pinned.extend(&host.downstream),
            OverlapMode::Local => host.pinned.extend(host.networks.iter().map(IpNet::trunc)),
            OverlapMode::Cvlan => {}
        }
    }

    /// Evaluates the paths to the routers, and changes the routes if the machine's location has changed.
    pub(super) async fn update_location(&mut self, now: Instant) {
        let before = self.preferred_subnets();
        if std::mem::take(&mut self.location.is_inherited) {
            let inside =
                self.host_network.networks.iter().filter(|own| before.contains(&own.trunc()));
            self.location.on_site.extend(inside);
        }
        if !self.location.on_site.is_empty() {
            self.location.check_gateways(
                hardware_addresses(&self.host_network.required).into_iter().collect(),
            );
        }
        self.location.set_addresses(&self.host_network.networks, now);
        for subnet in self.equal_subnets() {
            if let Some(router) = self.router_stats(&subnet).await {
                let silence =
                    self.tunnel.direct_path_silence(&router.public_key).or(router.last_handshake);
                self.location.record_path(&subnet, &router, silence.unwrap_or(Duration::MAX), now);
            }
        }
        if self.preferred_subnets() != before {
            self.update_host_network();
        }
    }

    /// Reports a subnet that a local network hides, or else a local network that a subnet hides.
    pub(super) fn overlap_warning(&self, conflicts: &[Conflict]) -> Option<Warning> {
        if self.overlap_mode != OverlapMode::Auto {
            return None;
        }
        let is_unproven = |subnet: &IpNet| {
            self.location.unproven.contains(subnet) && !self.routes.standby.contains(subnet)
        };
        let hidden = conflicts.iter().find_map(|conflict| match conflict {
            Conflict::Network { network, own }
                if own.contains(network) && (self.is_remote(network) || is_unproven(network)) =>
            {
                Some(network)
            }
            _ => None,
        });
        if let Some(subnet) = hidden {
            let detail = format!(
                "a local network hides the routed subnet {subnet}, and gets its packets unencrypted; \
                 publish it under another prefix with `cvlanctl route update --as`, or set \
                 CVLAN_OVERLAP on the machine to cvlan or local"
            );
            let shadowed_prefix = Some(subnet.to_string());
            return Some(Warning {
                code: ROUTE_SHADOWED.to_owned(),
                shadowed_prefix,
                detail,
                ..Warning::default()
            });
        }

        let subnet = self.preferred_subnets().pop()?;
        let detail = format!(
            "a local network has the prefix of the routed subnet {subnet}, whose router was not found \
             there: packets for it use the tunnel. To reach the local hosts instead, set CVLAN_OVERLAP=local"
        );
        Some(Warning { code: "network_overridden".to_owned(), detail, ..Warning::default() })
    }

    /// The routed subnets that have the prefix of a local network.
    fn equal_subnets(&self) -> Vec<IpNet> {
        let networks = &self.host_network.networks;
        let subnets = self.routes.behind.iter().map(|route| route.network);
        subnets.filter(|subnet| networks.iter().any(|own| own.trunc() == *subnet)).collect()
    }

    fn is_remote(&self, subnet: &IpNet) -> bool {
        !self.routes.standby.contains(subnet)
            && !self.location.is_on_site(subnet, &self.host_network.networks)
    }

    fn preferred_subnets(&self) -> Vec<IpNet> {
        let mut subnets = self.equal_subnets();
        subnets.retain(|subnet| match self.overlap_mode {
            OverlapMode::Auto => self.is_remote(subnet),
            OverlapMode::Local => false,
            OverlapMode::Cvlan => true,
        });
        subnets
    }

    async fn router_stats(&self, subnet: &IpNet) -> Option<PeerStats> {
        let route = self.routes.behind.iter().find(|route| route.network == *subnet)?;
        let router = self.config.as_ref()?.peers.get(&route.router)?;
        self.tunnel.peer_stats(&router.public_key).await
    }
}

/// Returns `None` if the path does not show where the router is.
fn is_elsewhere(router: &PeerStats, local: &[IpNet]) -> Option<bool> {
    let is_on_link =
        router.endpoint.is_some_and(|at| local.iter().any(|net| net.contains(&at.ip())));
    let is_remote = match router.reach {
        Reach::Direct if is_on_link => return Some(false),
        Reach::Direct => true,
        // An idle peer counts as relayed, wherever it is.
        Reach::Relayed => router.last_handshake.is_some(),
        Reach::Unanswered | Reach::Absent => false,
    };
    (is_remote && router.reach_for >= DISCOVERY_TIME).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_proof_ends_at_another_gateway() {
        let mut location = Location::default();
        location.on_site.insert("192.168.1.7/24".parse().unwrap());
        for (mac, proofs) in [("office", 1), ("office", 1), ("home", 0)] {
            location.check_gateways([(IpAddr::from([192, 168, 1, 1]), mac.to_owned())].into());
            assert_eq!(location.on_site.len(), proofs, "{mac}");
        }
    }

    #[test]
    fn only_a_current_path_on_the_link_keeps_packets_local() {
        let subnet = "192.168.1.0/24".parse().unwrap();
        let mut location = Location::default();
        let mut now = Instant::now();
        for (what, host, reach, endpoint, seconds, expected) in [
            ("no evidence", 7, Reach::Absent, "", 20, false),
            ("at the office", 7, Reach::Direct, "192.168.1.2:1", 1, true),
            ("the router is down", 7, Reach::Absent, "", 20, true),
            ("a path is being searched", 7, Reach::Relayed, "", 1, true),
            ("at home, with the old path", 8, Reach::Direct, "192.168.1.2:1", 90, false),
            ("at the office again", 7, Reach::Direct, "192.168.1.2:1", 1, true),
            ("at home, with the same address", 7, Reach::Direct, "203.0.113.2:1", 20, false),
        ] {
            let addresses = [format!("192.168.1.{host}/24").parse().unwrap()];
            let age = Duration::from_secs(seconds);
            let router = PeerStats {
                public_key: [0; 32],
                endpoint: endpoint.parse().ok(),
                last_handshake: Some(age),
                rx_bytes: 0,
                tx_bytes: 0,
                reach,
                reach_for: age,
            };
            location.set_addresses(&addresses, now);
            now += Duration::from_secs(30);
            location.record_path(&subnet, &router, age, now);
            assert_eq!(location.is_on_site(&subnet, &addresses), expected, "{what}");
        }
    }
}
