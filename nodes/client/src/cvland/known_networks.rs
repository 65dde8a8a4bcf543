//! Recognises the networks that the machine is on, and keeps the list of known ones. No I/O.
//!
//! A prefix cannot show whether the machine is at the office, or at a home with the same range. The gateway's address
//! and MAC address can. A network becomes known if a subnet router replies on it, or if a user trusts it.

use crate::preferences::{HostPreferences, KnownNetwork, NetworkId};
use cvlan_system::interfaces::LocalNetwork;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Instant;
use uuid::Uuid;

/// Above this number, the oldest proof gives way.
const KNOWN_NETWORKS_MAX: usize = 64;
/// Maximum number of routers that are recorded for a network.
const ROUTERS_MAX: usize = 16;

/// A network that the machine is on.
pub(super) struct Attachment {
    pub network: LocalNetwork,
    /// The last MAC address of each gateway and witness, which stays while that host is down. `None` until it resolves.
    macs: BTreeMap<IpAddr, Option<String>>,
    /// An older packet may have arrived on another network.
    pub since: Instant,
    /// The subnet routers that have been contacted since then.
    pub contacted: BTreeSet<Uuid>,
}

impl Attachment {
    pub fn new(network: LocalNetwork, now: Instant) -> Self {
        Self { network, macs: BTreeMap::new(), since: now, contacted: BTreeSet::new() }
    }

    /// Follows a change of the interface's addresses or routes.
    pub fn update(&mut self, network: LocalNetwork, now: Instant) {
        if network.addresses != self.network.addresses
            || network.carrier_changes != self.network.carrier_changes
        {
            self.forget_gateways(now);
        }
        self.network = network;
    }

    /// The machine may have moved.
    pub fn forget_gateways(&mut self, now: Instant) {
        self.macs.clear();
        self.expire_evidence(now);
    }

    fn expire_evidence(&mut self, now: Instant) {
        self.since = now;
        self.contacted.clear();
    }

    /// The next hops that identify the network. IPv6 routers outlive a move, so they count only without IPv4.
    pub fn gateways(&self) -> Vec<IpAddr> {
        let mut gateways = self.network.next_hops.clone();
        if gateways.iter().any(IpAddr::is_ipv4) {
            gateways.retain(IpAddr::is_ipv4);
        }
        gateways
    }

    /// Records the result of ARP or NDP.
    pub fn record_mac(&mut self, host: IpAddr, mac: Option<String>, now: Instant) {
        match self.macs.get(&host) {
            Some(known) if mac.is_none() || *known == mac => return,
            // The other hosts may have changed too.
            Some(Some(_)) => self.forget_gateways(now),
            Some(None) => self.expire_evidence(now),
            None => {}
        }
        self.macs.insert(host, mac);
    }

    /// The first one is the best. There is none while the gateway has not resolved.
    pub fn ids(&self) -> Vec<NetworkId> {
        if self.network.next_hops.is_empty() {
            let own = self.network.addresses.iter();
            return own.map(|own| NetworkId { address: own.addr(), mac: None }).collect();
        }
        let id =
            |address| Some(NetworkId { address, mac: Some(self.macs.get(&address)?.clone()?) });
        self.gateways().into_iter().filter_map(id).collect()
    }

    fn is(&self, known: &KnownNetwork) -> bool {
        let is_present =
            |witness: &NetworkId| self.macs.get(&witness.address) == Some(&witness.mac);
        self.ids().contains(&known.id) || known.witness.as_ref().is_some_and(is_present)
    }

    /// Returns true if this subnet would override a part of the network.
    pub fn contains(&self, subnet: &IpNet) -> bool {
        self.network.addresses.iter().any(|own| own.contains(subnet))
    }
}

impl HostPreferences {
    pub(super) fn find_network(&self, attachment: &Attachment) -> Option<&KnownNetwork> {
        self.known_networks.iter().find(|known| attachment.is(known))
    }

    /// The hosts that could show that this network is a known one.
    pub(super) fn witnesses(&self, attachment: &Attachment) -> Vec<IpAddr> {
        let witnesses = self.known_networks.iter().filter_map(|known| known.witness.as_ref());
        witnesses
            .map(|it| it.address)
            .filter(|host| attachment.contains(&IpNet::from(*host)))
            .collect()
    }

    /// Records a router's host for a known network that has no witness yet.
    pub(super) fn add_witness(
        &mut self,
        attachment: &Attachment,
        resolve: impl FnOnce() -> Option<NetworkId>,
    ) {
        if let Some(known) = self.known_networks.iter_mut().find(|known| attachment.is(known)) {
            known.witness = known.witness.take().or_else(resolve);
        }
    }

    /// `router` has replied on the network. Without one, an older version has kept its packets local.
    pub(super) fn add_proof(&mut self, attachment: &Attachment, router: Option<Uuid>) {
        let ids = attachment.ids();
        if let Some(known) = self.known_networks.iter_mut().find(|known| attachment.is(known)) {
            if let Some(id) = ids.first().filter(|id| id.mac.is_some() && !ids.contains(&known.id))
            {
                known.id = id.clone();
            }
            known.routers.extend(router.filter(|router| !known.routers.contains(router)));
            known.routers.drain(..known.routers.len().saturating_sub(ROUTERS_MAX));
            return;
        }
        let Some(id) = ids.into_iter().next() else { return };
        // A proof may have come before the default route.
        let is_own = |known: &KnownNetwork| {
            !known.is_trusted
                && attachment.network.addresses.iter().any(|own| own.addr() == known.id.address)
        };
        self.known_networks.retain(|known| !is_own(known));
        // A full list of trusted networks stays as it is.
        let _ = self.add_network(KnownNetwork {
            id,
            is_trusted: false,
            routers: Vec::from_iter(router),
            witness: None,
        });
    }

    /// `router` is somewhere else. The network stays known only if another one of the `active` routers has proven it,
    /// because two sites can share a gateway's MAC address, as with VRRP.
    pub(super) fn remove_proof(&mut self, attachment: &Attachment, router: Uuid, active: &[Uuid]) {
        self.known_networks.retain_mut(|known| {
            if !attachment.is(known) {
                return true;
            }
            known.routers.retain(|prover| *prover != router);
            known.is_trusted || known.routers.iter().any(|prover| active.contains(prover))
        });
    }

    pub(super) fn trust_network(&mut self, id: NetworkId) -> Result<(), String> {
        self.add_network(KnownNetwork { id, is_trusted: true, routers: Vec::new(), witness: None })
    }

    /// `name` is the address or the MAC address that identifies it.
    pub(super) fn forget_network(&mut self, name: &str) -> Result<(), String> {
        let is_named = |known: &KnownNetwork| {
            name.parse() == Ok(known.id.address)
                || known.id.mac.as_ref().is_some_and(|mac| mac.eq_ignore_ascii_case(name))
        };
        if !self.known_networks.iter().any(is_named) {
            return Err(format!(
                "no known network has the address {name:?}; `cvlancli set` lists them"
            ));
        }
        self.known_networks.retain(|known| !is_named(known));
        Ok(())
    }

    fn add_network(&mut self, network: KnownNetwork) -> Result<(), String> {
        let all = &mut self.known_networks;
        all.retain(|known| known.id != network.id);
        if all.len() >= KNOWN_NETWORKS_MAX {
            let oldest = all.iter().position(|known| !known.is_trusted).ok_or_else(|| {
                format!("{KNOWN_NETWORKS_MAX} networks are trusted already; remove one with --forget-network")
            })?;
            all.remove(oldest);
        }
        all.push(network);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTER: Uuid = Uuid::from_u128(1);
    const GATEWAY: [u8; 4] = [192, 168, 1, 1];

    fn network(host: u8, has_gateway: bool) -> LocalNetwork {
        LocalNetwork {
            interface: "eth0".to_owned(),
            addresses: vec![format!("192.168.1.{host}/24").parse().unwrap()],
            next_hops: Vec::from_iter(has_gateway.then_some(GATEWAY.into())),
            carrier_changes: 0,
        }
    }

    fn attached(host: u8, mac: &str) -> Attachment {
        let mut attachment = Attachment::new(network(host, true), Instant::now());
        attachment.record_mac(GATEWAY.into(), Some(mac.to_owned()), Instant::now());
        attachment
    }

    #[test]
    fn a_proof_follows_the_gateway_and_not_the_address() {
        let mut preferences = HostPreferences::default();
        let mut attachment = attached(7, "office");
        preferences.add_proof(&attachment, Some(ROUTER));
        for (what, host, mac, is_known) in [
            ("the gateway is down", 7, None, true),
            ("at home, with the same address", 7, Some("home"), false),
            ("at the office, with another address", 8, Some("office"), true),
            ("a new network that has not resolved", 9, None, false),
        ] {
            attachment.update(network(host, true), Instant::now());
            attachment.record_mac(GATEWAY.into(), mac.map(str::to_owned), Instant::now());
            assert_eq!(preferences.find_network(&attachment).is_some(), is_known, "{what}");
        }
    }

    #[test]
    fn the_routers_host_identifies_a_network_with_a_new_gateway() {
        let mut preferences = HostPreferences::default();
        let router = IpAddr::from([192, 168, 1, 2]);
        preferences.add_proof(&attached(7, "office"), Some(ROUTER));
        preferences.add_witness(&attached(7, "office"), || {
            Some(NetworkId { address: router, mac: Some("nas".to_owned()) })
        });
        for (mac, is_known) in [(None, false), (Some("tv"), false), (Some("nas"), true)] {
            let mut attachment = attached(7, "other");
            assert_eq!(preferences.witnesses(&attachment), [router]);
            attachment.record_mac(router, mac.map(str::to_owned), Instant::now());
            assert_eq!(preferences.find_network(&attachment).is_some(), is_known, "{mac:?}");
        }
    }

    #[test]
    fn only_its_router_disproves_a_network_and_only_a_user_ends_trust() {
        let mut preferences = HostPreferences::default();
        let office = attached(7, "office");
        preferences.add_proof(&office, Some(ROUTER));
        preferences.remove_proof(&office, Uuid::from_u128(2), &[ROUTER]);
        assert!(preferences.find_network(&office).is_some());
        preferences.remove_proof(&office, ROUTER, &[ROUTER]);
        assert!(preferences.find_network(&office).is_none());

        preferences.trust_network(office.ids().remove(0)).unwrap();
        preferences.add_proof(&office, Some(ROUTER));
        preferences.remove_proof(&office, ROUTER, &[ROUTER]);
        for number in 0..KNOWN_NETWORKS_MAX {
            preferences.add_proof(&attached(7, &number.to_string()), Some(ROUTER));
        }
        assert_eq!(preferences.known_networks.len(), KNOWN_NETWORKS_MAX);
        assert!(preferences.find_network(&office).is_some());
        preferences.forget_network("OFFICE").unwrap();
        assert!(preferences.forget_network("office").is_err());
    }

    #[test]
    fn a_proof_from_before_the_default_route_does_not_apply_to_another_network() {
        let mut preferences = HostPreferences::default();
        let unrouted = Attachment::new(network(7, false), Instant::now());
        preferences.add_proof(&unrouted, Some(ROUTER));
        assert!(preferences.find_network(&unrouted).is_some());
        assert!(preferences.find_network(&attached(7, "home")).is_none());
        preferences.add_proof(&attached(7, "office"), Some(ROUTER));
        assert!(preferences.find_network(&unrouted).is_none());
    }
}
