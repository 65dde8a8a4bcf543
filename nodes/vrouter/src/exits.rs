//! The exits of plain devices. A device sends all its packets to the gateway, and those for the internet go
//! on to a machine of the CVLAN, the device's exit.
//!
//! ```text
//!  phone 10.9.0.3 ─► gateway: 10.9.0.3 uses the exit gw ─► gw ─► internet
//! ```

use cvlan_core::internet::beyond_internet;
use cvlan_link::networks::internet_behind;
use cvlan_proto::v1;
use cvlan_tunnel::PublicKey;
use ipnet::IpNet;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, LazyLock, PoisonError, RwLock};
use uuid::Uuid;

/// No exit forwards packets into these networks.
static BEYOND_INTERNET: LazyLock<Vec<IpNet>> = LazyLock::new(beyond_internet);

/// The exits of one CVLAN, and the devices that use them. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Exits(Arc<RwLock<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// For each address of a device: the device, and its exit.
    chosen: HashMap<IpAddr, (Uuid, Uuid)>,
    /// Machines that lead to the internet, by IPv4, IPv6 or both.
    exits: HashMap<Uuid, (PublicKey, Vec<IpNet>)>,
}

impl Exits {
    /// What these peers have, and nothing else.
    pub fn replace(&self, peers: &[v1::Peer]) {
        let mut table = Table::default();
        table.change(peers, &[]);
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = table;
    }

    /// Changes what is known, as a delta says it.
    pub fn change(&self, upserts: &[v1::Peer], removed: &[Uuid]) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).change(upserts, removed);
    }

    /// True if a device uses an exit.
    pub fn are_used(&self) -> bool {
        !self.0.read().unwrap_or_else(PoisonError::into_inner).chosen.is_empty()
    }

    /// The peer that takes a packet from this device to this address; `None` where no exit does.
    pub fn find(&self, from: IpAddr, to: IpAddr) -> Option<PublicKey> {
        let table = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let (_, exit) = table.chosen.get(&from)?;
        let (key, networks) = table.exits.get(exit)?;
        let has = |networks: &[IpNet]| networks.iter().any(|network| network.contains(&to));
        (has(networks) && !has(&BEYOND_INTERNET)).then_some(*key)
    }

    /// The exit node that this device uses.
    pub fn of_device(&self, device: IpAddr) -> Option<PublicKey> {
        let table = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let (_, exit) = table.chosen.get(&device)?;
        table.exits.get(exit).map(|(key, _)| *key)
    }
}

impl Table {
    fn change(&mut self, upserts: &[v1::Peer], removed: &[Uuid]) {
        let node = |peer: &v1::Peer| Uuid::parse_str(&peer.node_id).unwrap_or_default();
        let changed = removed.iter().copied().chain(upserts.iter().map(node));
        let changed: HashSet<Uuid> = changed.collect();
        self.chosen.retain(|_, (device, _)| !changed.contains(device));
        self.exits.retain(|exit, _| !changed.contains(exit));
        for peer in upserts {
            if let Some(exit) = peer.exit_id.as_ref().and_then(|exit| exit.parse::<Uuid>().ok()) {
                let own = [&peer.ipv4, &peer.ipv6].into_iter().filter_map(|ip| ip.parse().ok());
                self.chosen.extend(own.map(|address: IpAddr| (address, (node(peer), exit))));
            }
            let networks = internet_behind(peer);
            let key = PublicKey::try_from(peer.wg_public_key.as_slice());
            if let Some(key) = key.ok().filter(|_| !networks.is_empty()) {
                self.exits.insert(node(peer), (key, networks));
            }
        }
    }
}
