//! Decides between a local network and a routed subnet inside it: the local network wins if it is known.
//!
//! An authenticated path to the subnet router over a local network proves that the machine is on site.

use super::Daemon;
use super::known_networks::Attachment;
use crate::preferences::{NetworkId, OverlapMode};
use cvlan_base::fault::ROUTE_SHADOWED;
use cvlan_link::local::Warning;
use cvlan_system::host_routes::RouteOrigin;
use cvlan_system::interfaces::{LocalNetwork, resolve_neighbour};
use cvlan_tunnel::{Conflict, HostNetwork, PeerStats, Reach, Tunnel};
use ipnet::IpNet;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// Time for path discovery to find a router on the local network.
const DISCOVERY_TIME: Duration = Duration::from_secs(15);
/// Poll interval while a gateway resolves.
const RESOLVE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks of the paths to the routers whose subnets overlap a local network.
const LOCATE_INTERVAL: Duration = Duration::from_secs(1);
const RESOLVE_ATTEMPTS: u32 = 10;

/// The evidence of where this machine is.
#[derive(Default)]
pub(super) struct Location {
    attachments: Vec<Attachment>,
    /// Version 0.2 has kept the packets local. They stay so until a router proves to be elsewhere.
    pub is_inherited: bool,
    /// The prefixes of known networks, as the tunnel has them.
    applied: Vec<IpNet>,
}

fn resolve_gateways(attachment: &mut Attachment, now: Instant) {
    for gateway in attachment.gateways() {
        let mac = resolve_neighbour(&attachment.network.interface, gateway, Duration::MAX);
        attachment.record_mac(gateway, mac, now);
    }
}

/// Only traffic refreshes the kernel's cache, so an older entry may be from the previous network.
fn resolve_witnesses(attachment: &mut Attachment, witnesses: Vec<IpAddr>, now: Instant) {
    for witness in witnesses {
        let age = now.saturating_duration_since(attachment.since);
        let mac = resolve_neighbour(&attachment.network.interface, witness, age);
        attachment.record_mac(witness, mac, now);
    }
}

impl<T: Tunnel> Daemon<T> {
    /// Call this before [`Self::set_host_network`].
    pub fn set_local_networks(&mut self, networks: Vec<LocalNetwork>, now: Instant) {
        let mut before = std::mem::take(&mut self.location.attachments);
        for network in networks {
            let is_same = |known: &mut Attachment| known.network.interface == network.interface;
            let known = before.extract_if(.., is_same).next();
            let mut attachment = known.unwrap_or_else(|| Attachment::new(network.clone(), now));
            attachment.update(network, now);
            self.location.attachments.push(attachment);
        }
    }

    /// The machine may have moved during a suspend.
    pub(super) fn expire_location(&mut self, now: Instant) {
        self.location.attachments.iter_mut().for_each(|it| it.forget_gateways(now));
    }

    /// Sets which local networks win over the CVLAN's subnets, and which ones are blocked.
    pub(super) fn apply_preferences(&mut self, host: &mut HostNetwork) {
        self.location.applied = self.known_prefixes();
        let values = &self.preferences.values;
        host.accepted = self.accepted_routes();
        host.is_strict = values.strict_routes;
        host.origin_max = self.origin_max();
        let interfaces = host.routes.iter().filter_map(|route| route.interface.as_ref());
        let is_trusted =
            |name: &&String| values.trusted_interfaces.iter().any(|it| it.matches(name));
        host.trusted = interfaces.filter(is_trusted).cloned().collect();

        let local = host.networks.iter().map(IpNet::trunc);
        if self.blocks_lan() {
            host.pinned.extend(&host.downstream);
            let is_served =
                |network: &IpNet| self.routes.served_subnets().any(|it| it.contains(network));
            host.blocked = local.filter(|it| !host.pinned.contains(it) && !is_served(it)).collect();
            return;
        }
        match self.overlap_mode() {
            OverlapMode::Auto => {
                host.pinned.extend(&self.location.applied);
                // A route would also take the replies that this machine forwards to those hosts.
                host.pinned.extend(host.downstream.iter().chain(&self.routes.standby));
            }
            OverlapMode::Local => host.pinned.extend(local),
            OverlapMode::Cvlan => {}
        }
    }

    fn overlap_mode(&self) -> OverlapMode {
        let values = &self.preferences.values;
        if values.strict_routes { OverlapMode::Cvlan } else { values.overlap }
    }

    /// Only routes up to this origin can take a part of a subnet.
    pub(super) fn origin_max(&self) -> RouteOrigin {
        match self.overlap_mode() {
            _ if self.preferences.values.strict_routes || self.blocks_lan() => {
                RouteOrigin::Internal
            }
            OverlapMode::Cvlan => RouteOrigin::Connected,
            OverlapMode::Auto | OverlapMode::Local => RouteOrigin::Announced,
        }
    }

    pub(super) fn blocks_lan(&self) -> bool {
        self.routes.exit.is_some() && !self.preferences.values.exit_lan_access
    }

    /// Identifies the local networks while one contains a routed subnet, and changes the routes if their status has
    /// changed. Returns the time until the next call.
    pub(super) async fn update_location(&mut self, now: Instant) -> Duration {
        let attachments = &mut self.location.attachments;
        let mut subnets = self.routes.behind.clone();
        subnets.retain(|subnet| attachments.iter().any(|it| it.contains(&subnet.network)));
        let mut is_resolving = false;
        for attachment in attachments.iter_mut().filter(|_| !subnets.is_empty()) {
            resolve_gateways(attachment, now);
            let preferences = &self.preferences.values;
            if preferences.find_network(attachment).is_none()
                && now < attachment.since + DISCOVERY_TIME
            {
                let witnesses = preferences.witnesses(attachment);
                is_resolving |= attachment.ids().is_empty() || !witnesses.is_empty();
                resolve_witnesses(attachment, witnesses, now);
            }
            if self.location.is_inherited
                && subnets.iter().any(|it| attachment.contains(&it.network))
            {
                self.preferences.values.add_proof(attachment, None);
            }
        }
        self.location.is_inherited &= is_resolving;

        let until_next = if subnets.is_empty() { Duration::MAX } else { LOCATE_INTERVAL };
        for subnet in subnets {
            self.locate_router(subnet.router, subnet.network, now).await;
        }
        if self.known_prefixes() != self.location.applied {
            self.update_host_network();
        }
        if is_resolving { RESOLVE_INTERVAL } else { until_next }
    }

    /// Only a packet that has arrived since the machine joined a network is evidence about it.
    async fn locate_router(&mut self, router: Uuid, subnet: IpNet, now: Instant) {
        let peer = self.config.as_ref().and_then(|config| config.peers.get(&router));
        let Some(key) = peer.map(|peer| peer.public_key) else { return };
        let Some(stats) = self.tunnel.peer_stats(&key).await else { return };
        let is_elsewhere = is_elsewhere(&stats, &self.host_network.networks);
        let silence = match stats.reach {
            Reach::Direct => self.tunnel.direct_path_silence(&key).or(stats.last_handshake),
            _ => stats.last_handshake,
        };
        let attachments = &mut self.location.attachments;
        // A router in a container of this host shares the host's location.
        let endpoint = stats.endpoint.map(|at| IpNet::from(at.ip()));
        let site =
            endpoint.filter(|at| attachments.iter().any(|it| it.contains(at))).unwrap_or(subnet);
        let active = Vec::from_iter(self.routes.behind.iter().map(|route| route.router));

        for attachment in attachments.iter_mut() {
            // An idle router has no path.
            if attachment.contacted.insert(router) {
                self.tunnel.initiate(&key);
            }
            let age = now.saturating_duration_since(attachment.since);
            let preferences = &mut self.preferences.values;
            let is_concerned = attachment.contains(&subnet)
                || preferences
                    .find_network(attachment)
                    .is_some_and(|it| it.routers.contains(&router));
            match is_elsewhere.filter(|_| silence.is_some_and(|silence| silence < age)) {
                Some(false) if attachment.contains(&site) => {
                    // The gateway may be down.
                    if attachment.ids().is_empty() && preferences.find_network(attachment).is_none()
                    {
                        resolve_witnesses(attachment, preferences.witnesses(attachment), now);
                    }
                    preferences.add_proof(attachment, Some(router));
                    preferences.add_witness(attachment, || {
                        let address = endpoint.filter(|at| *at == site)?.addr();
                        let mac = resolve_neighbour(
                            &attachment.network.interface,
                            address,
                            Duration::MAX,
                        )?;
                        Some(NetworkId { address, mac: Some(mac) })
                    });
                }
                Some(true) if is_concerned && age >= DISCOVERY_TIME => {
                    preferences.remove_proof(attachment, router, &active);
                }
                _ => {}
            }
        }
    }

    /// The prefixes that occur only on known networks. A server's second network counts too, while the router of a
    /// subnet with its prefix has proven another one of its networks.
    pub(super) fn known_prefixes(&self) -> Vec<IpNet> {
        let attachments = &self.location.attachments;
        let find = |attachment| self.preferences.values.find_network(attachment);
        let on_site =
            Vec::from_iter(attachments.iter().filter_map(find).flat_map(|known| &known.routers));
        let (known, unknown): (Vec<_>, Vec<_>) = attachments.iter().partition(|attachment| {
            let is_equal = |subnet: &IpNet| {
                attachment.network.addresses.iter().any(|own| own.trunc() == *subnet)
            };
            let mut equal = self.routes.behind.iter().filter(|it| is_equal(&it.network));
            find(attachment).is_some() || equal.any(|subnet| on_site.contains(&&subnet.router))
        });
        let prefixes = |all: Vec<&Attachment>| {
            Vec::from_iter(all.iter().flat_map(|it| &it.network.addresses).map(IpNet::trunc))
        };
        let unknown = prefixes(unknown);
        prefixes(known).into_iter().filter(|prefix| !unknown.contains(prefix)).collect()
    }

    /// The gateways of the known networks that the machine is on, with their MAC addresses.
    pub(super) fn known_gateways(&self) -> BTreeMap<IpAddr, String> {
        let attachments = self.location.attachments.iter();
        let known = attachments.filter_map(|it| self.preferences.values.find_network(it));
        known.filter_map(|known| Some((known.id.address, known.id.mac.clone()?))).collect()
    }

    /// The error is a message for the user.
    pub(super) async fn identify_network(
        &mut self,
        interface: &str,
        now: Instant,
    ) -> Result<NetworkId, String> {
        let attachments = &mut self.location.attachments;
        let names =
            Vec::from_iter(attachments.iter().map(|it| it.network.interface.clone())).join(", ");
        let Some(attachment) = attachments.iter_mut().find(|it| it.network.interface == interface)
        else {
            return Err(format!(
                "{interface:?} is not connected to a local network; choose from: {names}"
            ));
        };
        for _ in 0..RESOLVE_ATTEMPTS {
            resolve_gateways(attachment, now);
            if let Some(id) = attachment.ids().into_iter().next() {
                return Ok(id);
            }
            tokio::time::sleep(RESOLVE_INTERVAL).await;
        }
        Err(format!(
            "cannot trust the network on {interface}: its default gateway, which identifies it, \
             does not reply; try again, or run `cvlancli set --overlap local` to prefer every \
             local network to the tunnel"
        ))
    }

    /// Reports a remote subnet that a local network hides, or else a local network that a subnet overrides.
    pub(super) fn overlap_warning(&self, conflicts: &[Conflict]) -> Option<Warning> {
        let preferences = &self.preferences.values;
        if self.overlap_mode() != OverlapMode::Auto || !self.up {
            return None;
        }
        let attachment_of =
            |subnet: &IpNet| self.location.attachments.iter().find(|it| it.contains(subnet));
        let is_remote = |subnet: &IpNet| {
            let routes = self.routes.behind.iter().filter(|route| route.network.contains(subnet));
            let route = routes.min_by_key(|route| Reverse(route.network.prefix_len()));
            let has_proven =
                |routers: &[Uuid]| route.is_some_and(|route| routers.contains(&route.router));
            match attachment_of(subnet).and_then(|it| preferences.find_network(it)) {
                Some(known) => {
                    !(known.is_trusted || known.routers.is_empty() || has_proven(&known.routers))
                }
                None => !self.routes.standby.iter().any(|standby| standby.contains(subnet)),
            }
        };
        let hidden = Vec::from_iter(conflicts.iter().filter_map(|conflict| match conflict {
            Conflict::Network { network, .. } => Some(*network),
            _ => None,
        }));
        if let Some(subnet) = hidden.iter().find(|subnet| is_remote(subnet)) {
            let detail = format!(
                "packets for the routed subnet {subnet} go unencrypted to a local network with \
                 the same addresses; give the subnet another prefix with `cvlanctl route update \
                 --as`, or run `cvlancli set --overlap cvlan` to use the tunnel (`--overlap \
                 local` keeps the local network)"
            );
            let shadowed_prefix = Some(subnet.to_string());
            return Some(Warning {
                code: ROUTE_SHADOWED.to_owned(),
                shadowed_prefix,
                detail,
                ..Warning::default()
            });
        }

        let accepted = self.accepted_routes();
        let subnets = self.routes.behind.iter().flat_map(|subnet| accepted.parts(subnet.network));
        let mut overriding =
            subnets.filter(|subnet| !hidden.contains(subnet) && !self.blocks_lan());
        let (subnet, attachment) = overriding.find_map(|it| Some((it, attachment_of(&it)?)))?;
        let interface = &attachment.network.interface;
        let detail = format!(
            "the network on {interface} contains the routed subnet {subnet}, but the subnet \
             router was not found on {interface}, so packets for the subnet use the tunnel. To \
             reach the local hosts instead, run `cvlancli set --trust-network {interface}`"
        );
        Some(Warning { code: "network_overridden".to_owned(), detail, ..Warning::default() })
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
    fn only_a_settled_path_shows_that_a_router_is_elsewhere() {
        let local = ["192.168.1.7/24".parse().unwrap()];
        for (reach, endpoint, seconds, expected) in [
            (Reach::Direct, "192.168.1.2:1", 1, Some(false)),
            (Reach::Absent, "", 20, None),
            (Reach::Relayed, "", 1, None),
            (Reach::Relayed, "", 20, Some(true)),
            (Reach::Direct, "203.0.113.2:1", 20, Some(true)),
        ] {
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
            assert_eq!(is_elsewhere(&router, &local), expected, "{reach:?} {seconds}");
        }
    }
}
