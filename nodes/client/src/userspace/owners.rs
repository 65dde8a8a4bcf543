//! Tracks which peer owns each address. A connection is aborted when the owner of its remote
//! address changes.

use cvlan_link::network_map::{MapDiff, MapPeer, NetworkMap};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use uuid::Uuid;

/// The other end of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Owner {
    /// A machine or device, with its WireGuard key.
    Node(Uuid, [u8; 32]),
    /// A host behind a subnet router. Connections survive the failover to another router.
    Subnet,
    /// A host behind the exit node.
    Internet,
}

#[derive(Default)]
pub(super) struct Owners {
    /// False while the tunnel runs its saved configuration.
    is_synced: bool,
    /// All subnets routed through peers.
    networks: Vec<IpNet>,
}

impl Owners {
    /// Follows the update `diff`, which has led to `map`. Returns the addresses of `in_use` that have lost their owner.
    pub fn update(
        &mut self,
        map: &NetworkMap,
        diff: &MapDiff,
        networks: Vec<IpNet>,
        in_use: &[IpAddr],
    ) -> Vec<IpAddr> {
        let was_synced = std::mem::replace(&mut self.is_synced, true);
        let old_networks = std::mem::replace(&mut self.networks, networks);
        let upserted: BTreeSet<Uuid> = diff.upserts().map(|peer| peer.id).collect();
        let mut old_peers = BTreeMap::new();
        for peer in diff.peers.iter().filter_map(|peer| peer.before.as_deref()) {
            old_peers.extend(peer.addresses.iter().map(|address| (*address, peer)));
        }
        let is_lost = |address: &IpAddr| {
            let peer = map.peer_at(*address);
            let after = owner(*address, peer, &self.networks);
            if !was_synced {
                return after.is_none();
            }
            let untouched = peer.filter(|peer| !upserted.contains(&peer.id));
            let before =
                owner(*address, old_peers.get(address).copied().or(untouched), &old_networks);
            // A connection may be waiting for a peer that is about to join.
            before.is_some() && before != after
        };
        in_use.iter().copied().filter(is_lost).collect()
    }
}

/// `peer` is the node that has `address`, if any.
fn owner(address: IpAddr, peer: Option<&MapPeer>, networks: &[IpNet]) -> Option<Owner> {
    if let Some(peer) = peer {
        return Some(Owner::Node(peer.id, peer.public_key));
    }
    let routes = networks.iter().filter(|network| network.contains(&address));
    let longest = routes.map(IpNet::prefix_len).max()?;
    Some(if longest == 0 { Owner::Internet } else { Owner::Subnet })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_link::network_map::SharedMap;
    use cvlan_proto::v1;

    fn peer(id: u128, key: u8, host: u8) -> v1::Peer {
        let (node_id, ipv4) = (Uuid::from_u128(id).to_string(), format!("10.0.0.{host}"));
        v1::Peer { node_id, wg_public_key: vec![key; 32], ipv4, ..v1::Peer::default() }
    }

    #[test]
    fn an_address_is_lost_with_its_peer_or_its_route() {
        let in_use =
            ["10.0.0.1", "10.0.0.2", "10.0.0.9", "192.168.1.5"].map(|ip| ip.parse().unwrap());
        let (mut owners, lan) = (Owners::default(), "192.168.1.0/24");
        let map = SharedMap::default();
        for (is_full, upserts, removed, networks, lost) in [
            // 10.0.0.9 was deleted while the tunnel ran its saved configuration.
            (true, vec![peer(1, 1, 1), peer(2, 2, 2)], vec![], lan, "10.0.0.9"),
            (false, vec![peer(1, 1, 1)], vec![], "192.168.0.0/16", ""),
            // Another node gets the address of a deleted one.
            (false, vec![peer(3, 3, 1)], vec![1], lan, "10.0.0.1"),
            (false, vec![peer(3, 4, 1)], vec![], lan, "10.0.0.1"),
            (true, vec![peer(3, 4, 1)], vec![], lan, "10.0.0.2"),
            // An exit node does not take over the addresses of a removed peer or subnet router.
            (false, vec![], vec![3], "0.0.0.0/0", "10.0.0.1 192.168.1.5"),
        ] {
            let removed: Vec<Uuid> = removed.into_iter().map(Uuid::from_u128).collect();
            let networks = vec![networks.parse().unwrap()];
            let diff = match is_full {
                true => map.apply_full(None, &upserts),
                false => map.apply_delta(None, &upserts, &removed),
            };
            let found: Vec<_> = owners
                .update(&map.read(), &diff, networks, &in_use)
                .iter()
                .map(IpAddr::to_string)
                .collect();
            assert_eq!(found.join(" "), lost);
        }
    }
}
