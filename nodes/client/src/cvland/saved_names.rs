//! The part of the network map that DNS needs. It is saved, so private names resolve before `cvlan-ctrl` starts.

use cvlan_link::local;
use cvlan_link::network_map::{MapDiff, MapName, MapPeer, NetworkMap, PeerKind, SharedMap};
use cvlan_proto::{Message as _, v1};
use ipnet::IpNet;

/// Returns true if this update has changed the node's own entry, or a saved field of a peer.
pub(super) fn is_changed(diff: &MapDiff) -> bool {
    diff.own.iter().any(|own| own.changes(|own| own))
        || diff.peers.iter().any(|peer| peer.changes(saved_peer))
}

/// Returns false for a map from the file of an older version.
pub(super) fn has_names(map: &NetworkMap) -> bool {
    map.own().is_some_and(|own| !own.cvlan.is_empty())
}

pub(super) fn encode(map: &NetworkMap) -> Vec<u8> {
    if !has_names(map) {
        return Vec::new();
    }
    let upserts = map.names().map(saved_row).collect();
    let saved = local::Config {
        own: map.own().cloned(),
        peers: map.peers().map(saved_peer).collect(),
        names: Some(v1::Names { upserts, removed: Vec::new() }),
        ..local::Config::default()
    };
    saved.encode_to_vec()
}

/// Replaces the map, unless the bytes are empty or damaged.
pub(super) fn restore(map: &SharedMap, bytes: &[u8]) {
    if let Ok(local::Config { own: Some(own), peers, names: Some(names), .. }) =
        local::Config::decode(bytes)
    {
        map.apply_full_with_names(Some(&own), &peers, &names);
    }
}

/// Applies a saved delta.
pub(super) fn replay(map: &SharedMap, delta: local::Config) -> MapDiff {
    let removed = Vec::from_iter(delta.removed.iter().filter_map(|id| id.parse().ok()));
    let names = delta.names.unwrap_or_default();
    map.apply_delta_with_names(delta.own.as_ref(), &delta.peers, &removed, &names)
}

/// The packet filter reads the same map, so this includes its fields. SSH needs the peer's kind.
fn saved_peer(peer: &MapPeer) -> v1::Peer {
    // A route that contains the peer's own address marks the gateway.
    let own = peer.addresses.first().filter(|_| peer.kind == PeerKind::Gateway);
    let mut routes = peer.subnets.clone();
    routes.extend(own.copied().map(IpNet::from));
    v1::Peer {
        name: peer.name.clone(),
        own_name: peer.own_name.clone(),
        routes: Some(texts(&routes).into()),
        behind_gateway: (peer.kind == PeerKind::Device).then_some(true),
        ..cvlan_tunnel_state::access::saved_peer(peer)
    }
}

fn saved_row(row: &MapName) -> v1::Name {
    v1::Name {
        id: row.id.to_string(),
        name: row.name.clone(),
        nodes: texts(&row.nodes),
        offline: texts(&row.offline),
        addresses: texts(&row.addresses),
        servers: texts(&row.servers),
    }
}

fn texts(values: &[impl ToString]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}
