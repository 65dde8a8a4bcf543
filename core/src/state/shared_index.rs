//! A hash index for unordered keys, shared by all copies of a state: nodes by WireGuard key and by
//! name, and the tenant of a node.
//!
//! ```text
//! state after event 7 ─┐
//! state after event 8 ─┼─► one table: hash of the key ─► candidates
//! an uncommitted state ┘
//! ```
//! In a persistent map each such insert copies a leaf and its path, which cost as much as the rest
//! of creating a node. This table is instead shared by all copies and only grows, so it is a
//! superset of each copy's keys, except the newest. The caller verifies each candidate against its
//! own state. Results therefore depend neither on the table's other entries nor on their order.
//!
//! A state's newest keys are buffered in a short list and inserted in a batch. Their slots are
//! cache misses, which the CPU can overlap within a batch but not across lock acquisitions.
//!
//! A slot is 8 bytes, so that as many as possible fit in the CPU caches. The values are in a
//! separate list, in insertion order.
//!
//! Hashing uses foldhash, because each new node hashes three keys twice. Its seeds are secret, but
//! it does not resist timing attacks. Such an attack only causes an occasional rebuild, as
//! described below.
//!
//! Removed entries stay in the table. Once stale entries outnumber live ones, or many candidates
//! share a hash, the state builds a new table for itself and its successors. Other copies keep the
//! old one.

use foldhash::quality::RandomState;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::{RwLock, RwLockReadGuard};
use std::hash::{BuildHasher, Hash};
use std::sync::Arc;

/// Number of stale entries (24 KB) below which a rebuild is not worthwhile.
const STALE_MIN: usize = 1024;

/// Number of candidates with one hash that triggers a rebuild, because every lookup checks them
/// all. A name or key that is repeatedly reused adds a candidate each time.
const COLLISIONS_MAX: usize = 256;

/// Maximum number of buffered keys that are not in the table yet.
const BUFFERED_MAX: usize = 32;

/// See the module documentation.
#[derive(Clone)]
pub struct SharedIndex<V> {
    table: Arc<RwLock<Table<V>>>,
    /// Hash and value of this state's entries that may not be in the table yet.
    buffered: Vec<(u32, V)>,
    /// The table's hasher.
    hasher: RandomState,
    /// Number of keys in this state.
    len: usize,
    /// Number of keys removed in this state's history since the table was built.
    stale: usize,
}

struct Table<V> {
    /// Hash, and index into `values`.
    slots: HashTable<(u32, u32)>,
    values: Vec<V>,
}

impl<V: Copy + Eq> Table<V> {
    /// The values with this hash.
    fn of(&self, hash: u32) -> impl Iterator<Item = V> {
        let slots = self.slots.iter_hash(widen_hash(hash)).filter(move |slot| slot.0 == hash);
        slots.filter_map(|slot| self.values.get(slot.1 as usize).copied())
    }

    /// Inserts the value if it is absent. Returns the number of entries seen with the same hash.
    fn put(&mut self, hash: u32, value: V) -> usize {
        let Self { slots, values } = self;
        let mut collisions = 0;
        let same = |slot: &(u32, u32)| {
            let is_same_hash = slot.0 == hash;
            collisions += usize::from(is_same_hash);
            is_same_hash && values.get(slot.1 as usize) == Some(&value)
        };
        if let Entry::Vacant(vacant) =
            slots.entry(widen_hash(hash), same, |slot| widen_hash(slot.0))
        {
            vacant.insert((hash, values.len() as u32));
            values.push(value);
        }
        collisions
    }
}

/// Repeats the hash in both halves, because the table uses both its high and its low bits.
fn widen_hash(hash: u32) -> u64 {
    u64::from(hash) << 32 | u64::from(hash)
}

impl<V> Default for SharedIndex<V> {
    fn default() -> Self {
        let table = Table { slots: HashTable::new(), values: Vec::new() };
        let (table, hasher) = (Arc::new(RwLock::new(table)), RandomState::default());
        Self { table, buffered: Vec::new(), hasher, len: 0, stale: 0 }
    }
}

impl<V: Copy + Eq> SharedIndex<V> {
    /// Builds an index of exactly these items.
    pub(crate) fn of<K: Hash>(items: impl Iterator<Item = (K, V)>) -> Self {
        let mut index = Self::default();
        items.for_each(|(key, value)| index.insert(&key, value));
        index
    }

    /// Adds a key that this state did not have.
    pub(crate) fn insert(&mut self, key: &(impl Hash + ?Sized), value: V) {
        self.len += 1;
        self.buffered.push((self.hash(key), value));
        if self.buffered.len() >= BUFFERED_MAX {
            self.flush();
        }
    }

    /// Flushes the buffered keys into the table.
    fn flush(&mut self) {
        let mut table = self.table.write();
        let max_collisions =
            self.buffered.drain(..).map(|(hash, value)| table.put(hash, value)).max();
        if max_collisions >= Some(COLLISIONS_MAX) {
            self.stale = usize::MAX;
        }
    }

    /// Records the removal of a key that this state had.
    pub(crate) fn remove(&mut self) {
        self.len = self.len.saturating_sub(1);
        self.stale = self.stale.saturating_add(1);
    }

    /// Returns true if the table should be rebuilt.
    pub(crate) fn needs_rebuild(&self) -> bool {
        self.stale > self.len.max(STALE_MIN)
    }

    /// Returns the first candidate that `check` accepts.
    pub(crate) fn find<T>(
        &self,
        key: &(impl Hash + ?Sized),
        mut check: impl FnMut(V) -> Option<T>,
    ) -> Option<T> {
        let hash = self.hash(key);
        let buffered =
            self.buffered.iter().filter(|new| new.0 == hash).find_map(|new| check(new.1));
        buffered.or_else(|| self.read().of(hash).find_map(check))
    }

    /// Returns true if none of these keys has a candidate.
    pub(crate) fn has_none<K: Hash>(&self, keys: impl Iterator<Item = K>) -> bool {
        // Compute all hashes first, so that the lookups' memory accesses overlap.
        let hashes: Vec<u32> = keys.map(|key| self.hash(&key)).collect();
        let table = self.read();
        let is_in_table =
            |hash: &u32| table.slots.find(widen_hash(*hash), |slot| slot.0 == *hash).is_some();
        let new = |hash: &u32| self.buffered.iter().any(|(other, _)| other == hash);
        hashes.iter().filter(|hash| is_in_table(hash)).count() == 0 && !hashes.iter().any(new)
    }

    fn hash(&self, key: &(impl Hash + ?Sized)) -> u32 {
        self.hasher.hash_one(key) as u32
    }

    fn read(&self) -> RwLockReadGuard<'_, Table<V>> {
        self.table.read()
    }

    /// Number of keys in this state.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All candidates of a key.
    fn of(index: &SharedIndex<u32>, key: &str) -> Vec<u32> {
        let mut found = Vec::new();
        let none: Option<()> = index.find(key, |value| {
            found.push(value);
            None
        });
        assert_eq!(none, None);
        found.sort();
        // A copy's buffered keys may already be in the table.
        found.dedup();
        found
    }

    #[test]
    fn key_of_one_copy_is_a_candidate_in_all() {
        let mut now = SharedIndex::default();
        now.insert("a", 1);
        let mut lost = now.clone();
        lost.insert("a", 2);
        now.insert("b", 3);
        assert_eq!(
            (of(&now, "a"), of(&lost, "a"), of(&lost, "b"), of(&now, "c")),
            (vec![1], vec![1, 2], vec![], vec![])
        );
        now.flush();
        lost.flush();
        assert_eq!((of(&now, "a"), of(&lost, "b"), of(&now, "c")), (vec![1, 2], vec![3], vec![]));
        assert_eq!((now.len(), lost.len()), (2, 2));
        now.remove();
        now.insert("b", 3);
        assert_eq!((of(&now, "b"), now.len()), (vec![3], 2), "there and back is one candidate");
    }

    #[test]
    fn a_key_is_found_in_the_list_and_in_the_table() {
        let mut index = SharedIndex::default();
        for n in 0..3 * BUFFERED_MAX as u32 + 5 {
            let new: Vec<String> = (n..n + 3).map(|n| n.to_string()).collect();
            assert!(index.has_none(new.iter()), "{n}");
            index.insert(&new[0], n);
            let before = index.clone();
            for inserted_key in 0..=n {
                assert_eq!(
                    of(&before, &inserted_key.to_string()),
                    [inserted_key],
                    "{inserted_key} of {n}"
                );
                assert!(
                    !before.has_none([&new[1], &inserted_key.to_string()].into_iter()),
                    "{inserted_key} of {n}"
                );
            }
        }
        assert_eq!(index.buffered.len(), 5);
    }

    #[test]
    fn rebuild_is_due_when_one_key_churns() {
        let mut index = SharedIndex::of((0..100_000u32).map(|n| (n, n)));
        let rebuild_at = (0..2 * COLLISIONS_MAX as u32).position(|n| {
            index.insert("ci", n);
            index.remove();
            index.needs_rebuild()
        });
        // The number of keys in the table by then.
        assert_eq!(
            rebuild_at,
            Some(COLLISIONS_MAX.next_multiple_of(BUFFERED_MAX) + BUFFERED_MAX - 1)
        );
    }

    #[test]
    fn rebuild_is_due_once_stale_entries_outnumber_live_ones() {
        let mut index = SharedIndex::default();
        let all = STALE_MIN * 3;
        (0..all as u32).for_each(|n| index.insert(&n, n));
        let rebuild_at = (0..all).position(|_| {
            index.remove();
            index.needs_rebuild()
        });
        assert_eq!(rebuild_at, Some(all / 2), "half of them");
        let few = SharedIndex::of([("a", 1u32), ("b", 2)].into_iter());
        assert_eq!((of(&few, "a"), few.len(), few.needs_rebuild()), (vec![1], 2, false));
    }
}
