//! Which peer an address belongs to. A connection ends when the owner of its remote address changes.

use cvlan_proto::v1;
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::IpAddr;
use uuid::Uuid;

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// A machine or device, with its WireGuard key.
    Node(Uuid, Vec<u8>),
    /// A host behind a subnet router. Connections survive the failover to another router.
    Subnet,
    /// A host behind the exit node.
    Internet,
}

/// A configuration of the tunnel, or a change of it.
pub(crate) struct PeerChange<'a> {
    /// All peers that `upserts` does not name are gone.
    pub is_whole: bool,
    pub upserts: &'a [v1::Peer],
    pub removed: &'a [Uuid],
    /// All networks that peers forward into.
    pub networks: Vec<IpNet>,
}

#[derive(Default)]
pub(super) struct Owners {
    /// False while the tunnel runs its saved configuration.
    is_known: bool,
    nodes: BTreeMap<Uuid, (Vec<u8>, Vec<IpAddr>)>,
    addresses: BTreeMap<IpAddr, Uuid>,
    networks: Vec<IpNet>,
}

impl Owners {
    /// Applies a change. Returns the addresses of `in_use` that have lost their owner.
    pub fn update(&mut self, change: PeerChange<'_>, in_use: &[IpAddr]) -> Vec<IpAddr> {
        let before: Vec<_> =
            in_use.iter().map(|address| (*address, self.owner(*address))).collect();
        let was_known = self.is_known;
        if change.is_whole {
            *self = Self { is_known: true, ..Self::default() };
        }
        change.removed.iter().for_each(|id| self.remove(*id));
        for peer in change.upserts {
            let Ok(id) = peer.node_id.parse() else { continue };
            self.remove(id);
            let addresses = [&peer.ipv4, &peer.ipv6].into_iter().filter_map(|ip| ip.parse().ok());
            let addresses: Vec<IpAddr> = addresses.collect();
            self.addresses.extend(addresses.iter().map(|address| (*address, id)));
            self.nodes.insert(id, (peer.wg_public_key.clone(), addresses));
        }
        self.networks = change.networks;
        let is_lost = |(address, before): &(IpAddr, Option<Owner>)| match before {
            Some(_) => self.owner(*address) != *before,
            // A connection may be waiting for a peer that is about to join.
            None => !was_known && self.owner(*address).is_none(),
        };
        before.into_iter().filter(is_lost).map(|(address, _)| address).collect()
    }

    fn remove(&mut self, id: Uuid) {
        for address in self.nodes.remove(&id).map(|(_, addresses)| addresses).unwrap_or_default() {
            // Another node may have taken it over.
            if self.addresses.get(&address) == Some(&id) {
                self.addresses.remove(&address);
            }
        }
    }

    fn owner(&self, address: IpAddr) -> Option<Owner> {
        if let Some(id) = self.addresses.get(&address) {
            return Some(Owner::Node(*id, self.nodes.get(id)?.0.clone()));
        }
        let routes = self.networks.iter().filter(|network| network.contains(&address));
        let longest = routes.map(IpNet::prefix_len).max()?;
        Some(if longest == 0 { Owner::Internet } else { Owner::Subnet })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peer(id: u128, key: u8, host: u8) -> v1::Peer {
        let (node_id, ipv4) = (Uuid::from_u128(id).to_string(), format!("10.0.0.{host}"));
        v1::Peer { node_id, wg_public_key: vec![key; 32], ipv4, ..v1::Peer::default() }
    }

    #[test]
    fn an_address_is_lost_with_its_peer_or_its_route() {
        let in_use =
            ["10.0.0.1", "10.0.0.2", "10.0.0.9", "192.168.1.5"].map(|ip| ip.parse().unwrap());
        let (mut owners, lan) = (Owners::default(), "192.168.1.0/24");
        for (is_whole, upserts, removed, networks, lost) in [
            // 10.0.0.9 was deleted while the tunnel ran its saved configuration.
            (true, vec![peer(1, 1, 1), peer(2, 2, 2)], vec![], lan, "10.0.0.9"),
            (false, vec![peer(1, 1, 1)], vec![], "192.168.0.0/16", ""),
            // Another node gets the address of a deleted one.
            (false, vec![peer(3, 3, 1)], vec![1], lan, "10.0.0.1"),
            (false, vec![peer(3, 4, 1)], vec![], lan, "10.0.0.1"),
            (true, vec![peer(3, 4, 1)], vec![], lan, "10.0.0.2"),
            // An exit node replaces neither a peer nor a subnet router.
            (false, vec![], vec![3], "0.0.0.0/0", "10.0.0.1 192.168.1.5"),
        ] {
            let removed: Vec<Uuid> = removed.into_iter().map(Uuid::from_u128).collect();
            let networks = vec![networks.parse().unwrap()];
            let change = PeerChange { is_whole, upserts: &upserts, removed: &removed, networks };
            let found: Vec<_> =
                owners.update(change, &in_use).iter().map(IpAddr::to_string).collect();
            assert_eq!(found.join(" "), lost);
        }
    }
}
