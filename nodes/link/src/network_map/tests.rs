//! The cost of a delta, and its diff. The tests of `cvland` compare random deltas with full maps.

use super::*;
use std::net::Ipv4Addr;

fn peer(id: u32, key: u8) -> v1::Peer {
    v1::Peer {
        node_id: Uuid::from_u128(id.into()).to_string(),
        name: format!("n{id}"),
        wg_public_key: vec![key; 32],
        ipv4: Ipv4Addr::from_bits(0x0a00_0000 + id).to_string(),
        ..v1::Peer::default()
    }
}

#[test]
fn a_delta_touches_only_its_own_peers() {
    let map = SharedMap::default();
    map.apply_full(None, &(1..=10_000).map(|id| peer(id, 1)).collect::<Vec<_>>());
    let before = map.read().peers.clone();
    let removed = [3, 20_000].map(Uuid::from_u128);
    let diff = map.apply_delta(None, &[peer(1, 1), peer(2, 2), peer(10_001, 1)], &removed);
    assert_eq!((diff.peers.len(), diff.upserts().count()), (4, 3));
    let map = map.read();
    let is_kept = |(id, old): &(&Uuid, &Arc<MapPeer>)| {
        map.peers.get(id).is_some_and(|new| Arc::ptr_eq(old, new))
    };
    assert_eq!(before.iter().filter(is_kept).count(), 9_997);
}

#[test]
fn a_key_is_revoked_with_its_peer_or_by_a_new_key() {
    for is_full in [false, true] {
        let map = SharedMap::default();
        map.apply_full(None, &[peer(1, 1), peer(2, 2), peer(3, 3)]);
        let next = [peer(1, 1), peer(2, 22), peer(4, 4)];
        let diff = match is_full {
            true => map.apply_full(None, &next),
            false => map.apply_delta(None, &next, &[Uuid::from_u128(3)]),
        };
        assert_eq!(diff.revoked_keys().collect::<Vec<_>>(), [[3; 32], [2; 32]], "{is_full}");
    }
}
