//! Keeps new endpoints of peers, and the checkpoint, in memory for a while. They are frequent, and each transaction writes
//! tens of kilobytes.
//!
//! Every other change stores them too, so the database is always the state at its own checkpoint. After a crash, a controller
//! sends the endpoints again.

use crate::sync::Effect;
use cvlan_base::id::Checkpoint;
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use uuid::Uuid;

/// Maximum time for which changed endpoints are only in memory, while further updates arrive. Stale endpoints mostly still work.
pub const ENDPOINTS_AGE_MAX: Duration = Duration::from_secs(10 * 60);

/// The updates that the database lacks.
pub(super) struct Unsaved {
    since: Instant,
    pub(super) checkpoint: Checkpoint,
    pub(super) deltas: u64,
    pub(super) peers: BTreeMap<Uuid, v1::Peer>,
}

impl Unsaved {
    /// Returns `None` if the effect has to be durable. `known` looks a peer up.
    pub(super) fn of<E>(
        effect: &Effect,
        known: impl Fn(&Uuid) -> Result<Option<v1::Peer>, E>,
    ) -> Result<Option<Self>, E> {
        let (checkpoint, upserts) = match effect {
            Effect::Advance(checkpoint) => (*checkpoint, None),
            Effect::Patch {
                checkpoint,
                own: None,
                upserts,
                removed,
                names,
                revoked_through: None,
            } if removed.is_empty() && *names == v1::Names::default() => {
                (*checkpoint, Some(upserts))
            }
            _ => return Ok(None),
        };

        let mut peers = BTreeMap::new();
        for peer in upserts.into_iter().flatten() {
            let id = Uuid::parse_str(&peer.node_id).unwrap_or_default();
            let endpoints = peer.endpoints.clone();
            match known(&id)?.map(|known| v1::Peer { endpoints, ..known }) {
                Some(moved) if moved == *peer => peers.insert(id, moved),
                _ => return Ok(None),
            };
        }
        let deltas = u64::from(upserts.is_some());
        Ok(Some(Self { since: Instant::now(), checkpoint, deltas, peers }))
    }

    pub(super) fn is_due(&self) -> bool {
        self.since.elapsed() >= ENDPOINTS_AGE_MAX
    }

    pub(super) fn extend(&mut self, later: Self) {
        self.checkpoint = later.checkpoint;
        self.deltas += later.deltas;
        self.peers.extend(later.peers);
    }
}

#[cfg(test)]
mod tests {
    use super::super::Store;
    use super::super::tests::{cp, own, peer};
    use super::*;
    use cvlan_base::rng::Rng;

    type State = (Option<Checkpoint>, Option<v1::Self_>, u64, Vec<v1::Peer>);

    fn state(store: &Store) -> State {
        let position = store.position().unwrap();
        (position.checkpoint, position.own, position.deltas, store.peers().unwrap())
    }

    /// What a crash would leave.
    fn on_disk(dir: &tempfile::TempDir) -> State {
        state(&Store::open_read_only(dir.path()).unwrap().unwrap())
    }

    fn patch(seq: u64, own: Option<v1::Self_>, upserts: Vec<v1::Peer>, removed: &[u8]) -> Effect {
        let removed = removed.iter().map(|n| Uuid::from_bytes([*n; 16])).collect();
        Effect::Patch {
            checkpoint: cp(seq),
            own,
            upserts,
            removed,
            names: v1::Names::default(),
            revoked_through: None,
        }
    }

    #[test]
    fn a_crash_loses_only_endpoints_and_leaves_the_state_of_its_checkpoint() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::open(dir.path()).unwrap();
        let mut peers = BTreeMap::from([1, 2, 3].map(|n| (n, peer(n, "p"))));
        store.apply_effect(&patch(1, None, peers.values().cloned().collect(), &[])).unwrap();
        let mut durable = state(&store);
        let mut rng = Rng(85);
        let mut lazy = 0;
        for seq in 2..120 {
            let n = 1 + rng.below(3) as u8;
            let known = peers.get(&n).cloned();
            let changed = known.clone().unwrap_or_else(|| peer(n, "new"));
            let mut upsert = |changed: v1::Peer| {
                peers.insert(n, changed.clone());
                patch(seq, None, vec![changed], &[])
            };
            let (effect, is_durable) = match rng.below(8) {
                0 => (Effect::Advance(cp(seq)), false),
                1 => (patch(seq, own(&format!("me{seq}")), Vec::new(), &[]), true),
                2 => (upsert(v1::Peer { labels: Some(vec![seq as u8; 8]), ..changed }), true),
                3 => {
                    peers.remove(&n);
                    (patch(seq, None, Vec::new(), &[n]), true)
                }
                _ => {
                    let endpoints = vec![format!("192.0.2.1:{seq}")];
                    (upsert(v1::Peer { endpoints, ..changed }), known.is_none())
                }
            };
            store.apply_effect(&effect).unwrap();

            let current = state(&store);
            assert_eq!(current.0, Some(cp(seq)));
            assert!(current.3.iter().eq(peers.values()), "event {seq}");
            assert_eq!(store.peer(&Uuid::from_bytes([n; 16])).unwrap().as_ref(), peers.get(&n));
            durable = if is_durable { current } else { durable };
            lazy += usize::from(!is_durable);
            assert_eq!(on_disk(&dir), durable, "event {seq}");
        }
        assert!(lazy > 30, "{lazy}: too few cases");
    }

    #[test]
    fn endpoints_are_stored_when_old_and_at_a_stop_but_never_after_a_wipe() {
        let age = |store: &mut Store| {
            let since = &mut store.unsaved.as_mut().unwrap().since;
            let Some(earlier) = since.checked_sub(ENDPOINTS_AGE_MAX) else {
                eprintln!("SKIPPED: old endpoints: this host has just started");
                return store.save_unsaved().unwrap();
            };
            *since = earlier;
            store.apply_effect(&Effect::Advance(cp(2))).unwrap();
        };
        let ends: [(fn(&mut Store), _); 4] = [
            (age, Some(cp(2))),
            (|store| store.set_urls(&[]).unwrap(), Some(cp(2))),
            (|store| store.wipe().unwrap(), None),
            (|store| store.leave().unwrap(), None),
        ];
        let moved = v1::Peer { endpoints: vec!["192.0.2.1:1".into()], ..peer(1, "p") };
        let start = |dir: &tempfile::TempDir| {
            let mut store = Store::open(dir.path()).unwrap();
            store.apply_effect(&patch(1, None, vec![peer(1, "p")], &[])).unwrap();
            store.apply_effect(&patch(2, None, vec![moved.clone()], &[])).unwrap();
            store
        };
        for (end, checkpoint) in ends {
            let dir = tempfile::tempdir().unwrap();
            let mut store = start(&dir);
            end(&mut store);
            let expected = (checkpoint, None, 2, Vec::from_iter(checkpoint.map(|_| moved.clone())));
            assert_eq!((state(&store), on_disk(&dir)), (expected.clone(), expected));
        }

        let dir = tempfile::tempdir().unwrap();
        drop(start(&dir));
        assert_eq!(on_disk(&dir).3, [moved]);
        assert!(!Store::open(dir.path()).unwrap().needs_resync());
    }
}
