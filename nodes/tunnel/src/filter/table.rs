//! The connection table: exact keys, expiry and eviction. It allocates on demand.

use super::FastMap;
use super::flow::{Entry, Key, Kind, PeerTag};
use std::collections::{BTreeMap, BinaryHeap};

/// Maximum number of entries. A full table takes about 11 MB.
pub(super) const ENTRIES_MAX: usize = 65_536;
/// An eviction frees one part in this many, because it has to read the whole table.
const EVICTION_DIVISOR: usize = 16;
/// Minimum time between two passes that free expired entries.
const SWEEP_INTERVAL_MS: i64 = 10_000;
/// A full table keeps a fragmented datagram only this long. Its fragments usually follow each other at once.
const FRAGMENTS_WHEN_FULL_MS: i64 = 250;

/// The tracked flows of one machine or gateway.
pub(super) struct Table {
    entries: FastMap<Key, Entry>,
    capacity: usize,
    swept_ms: i64,
    /// Live entries that were removed to free capacity.
    pub evicted: u64,
}

/// The entries of one peer, each list with the most recently used first.
#[derive(Default)]
struct Share {
    established: Vec<(i64, Key)>,
    transient: Vec<(i64, Key)>,
}

impl Share {
    fn size(&self) -> usize {
        self.established.len() + self.transient.len()
    }

    /// Evicts from the longer list. A scan then spares the peer's connections, and abandoned connections spare its new flows.
    fn evict(&mut self) -> Option<Key> {
        let is_established = self.established.len() > self.transient.len();
        let list = if is_established { &mut self.established } else { &mut self.transient };
        list.pop().map(|(_, key)| key)
    }
}

impl Table {
    pub fn new(capacity: usize) -> Self {
        Self { entries: FastMap::default(), capacity, swept_ms: 0, evicted: 0 }
    }

    pub fn get(&self, key: &Key, now_ms: i64) -> Option<Entry> {
        self.entries.get(key).filter(|entry| !entry.is_expired(key.kind, now_ms)).copied()
    }

    /// Adds or replaces an entry. A full table never rejects one.
    pub fn insert(&mut self, key: Key, entry: Entry, now_ms: i64) {
        if let Some(known) = self.entries.get_mut(&key) {
            *known = entry;
            return;
        }
        self.sweep_if_due(now_ms);
        if self.entries.len() >= self.capacity {
            self.evict(now_ms);
        }
        self.entries.insert(key, entry);
    }

    /// The number of entries, including those that have expired since the last sweep.
    pub fn count(&mut self, now_ms: i64) -> usize {
        self.sweep_if_due(now_ms);
        self.entries.len()
    }

    /// The live entries, ordered by key.
    pub fn sorted(&self, now_ms: i64) -> Vec<(Key, Entry)> {
        let live = self.entries.iter().filter(|(key, entry)| !entry.is_expired(key.kind, now_ms));
        let mut live: Vec<(Key, Entry)> = live.map(|(key, entry)| (*key, *entry)).collect();
        live.sort_unstable_by_key(|(key, _)| *key);
        live
    }

    pub fn clear(&mut self) {
        self.entries = FastMap::default();
    }

    fn sweep_if_due(&mut self, now_ms: i64) {
        if now_ms.saturating_sub(self.swept_ms) >= SWEEP_INTERVAL_MS {
            self.sweep(now_ms);
        }
    }

    fn sweep(&mut self, now_ms: i64) {
        self.entries.retain(|key, entry| !entry.is_expired(key.kind, now_ms));
        self.entries.shrink_to((2 * self.entries.len()).min(self.capacity));
        self.swept_ms = now_ms;
    }

    /// Frees capacity, always at the cost of the peer that has the most entries.
    fn evict(&mut self, now_ms: i64) {
        self.entries.retain(|key, entry| {
            !matches!(key.kind, Kind::Fragments(_))
                || now_ms - entry.last_ms < FRAGMENTS_WHEN_FULL_MS
        });
        self.sweep(now_ms);
        let target = self.capacity.saturating_sub(self.capacity.div_ceil(EVICTION_DIVISOR));
        if self.entries.len() <= target {
            return;
        }
        let mut shares = BTreeMap::<PeerTag, Share>::new();
        for (key, entry) in &self.entries {
            let Share { established, transient } = shares.entry(entry.owner()).or_default();
            let list = if entry.is_established() { established } else { transient };
            list.push((entry.last_ms, *key));
        }
        for share in shares.values_mut() {
            share.established.sort_unstable_by(|a, b| b.cmp(a));
            share.transient.sort_unstable_by(|a, b| b.cmp(a));
        }
        let mut sizes: BinaryHeap<(usize, PeerTag)> =
            shares.iter().map(|(peer, share)| (share.size(), *peer)).collect();
        while self.entries.len() > target
            && let Some((size, peer)) = sizes.pop()
            && let Some(key) = shares.get_mut(&peer).and_then(Share::evict)
        {
            self.entries.remove(&key);
            self.evicted += 1;
            sizes.push((size - 1, peer));
        }
    }
}
