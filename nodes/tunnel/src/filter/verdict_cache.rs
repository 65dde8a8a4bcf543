//! The verdict cache: flows whose packets passed within the current second. A hit takes no lock and allocates nothing.
//!
//! Each filter has its own cache, so a policy change invalidates it. A busy flow misses once a second, which refreshes its
//! entry in the connection table. Keys are compared in full: a hash collision costs time, and never passes a packet.

use crate::bounds::InBounds;
use crate::packet::flow;
use foldhash::fast::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, fence};

/// Number of slots: 128 KiB, allocated for the first flow.
const SLOTS: usize = 2_048;
/// Consecutive slots that may hold one flow. With a single slot, two busy flows could keep replacing each other.
const WAYS: usize = 4;

/// The verdict cache of one filter.
#[derive(Default)]
pub(super) struct VerdictCache {
    slots: OnceLock<Box<[Slot]>>,
    hasher: RandomState,
}

/// One direction of a flow, in one second.
pub(super) struct CacheKey {
    /// Never 0, which marks an empty slot.
    second: u64,
    /// Ports, protocol, IP version and direction.
    header: u64,
    peer: u64,
    addresses: [u64; 4],
}

/// A [`CacheKey`] in one cache line, behind a sequence lock.
#[derive(Default)]
#[repr(align(64))]
struct Slot {
    /// Odd during a write.
    version: AtomicU64,
    second: AtomicU64,
    header: AtomicU64,
    peer: AtomicU64,
    addresses: [AtomicU64; 4],
}

impl CacheKey {
    /// Returns `None` for a packet that the connection table must see.
    #[inline(always)]
    pub fn of(packet: &[u8], direction: u8, peer: u64, now_ms: u64) -> Option<Self> {
        let (addresses, header) = flow(packet)?;
        let header = header | u64::from(direction) << 56;
        Some(Self { second: now_ms / 1_000 + 1, header, peer, addresses })
    }
}

impl VerdictCache {
    #[inline(always)]
    fn index(&self, key: &CacheKey) -> usize {
        let [a, b, c, d] = key.addresses;
        let mut hasher = self.hasher.build_hasher();
        hasher.write_u64(a ^ b.rotate_left(16) ^ c.rotate_left(32) ^ d.rotate_left(48));
        hasher.write_u64(key.header);
        hasher.finish() as usize % SLOTS
    }

    #[inline(always)]
    pub fn contains(&self, key: &CacheKey) -> bool {
        let index = self.index(key);
        let ways = self.slots.get().and_then(|slots| slots.get(index..index + WAYS));
        ways.is_some_and(|ways| ways.iter().any(|slot| slot.holds(key)))
    }

    /// Replaces a flow of an earlier second, or else one of this second.
    pub fn insert(&self, key: &CacheKey) {
        let slots = self.slots.get_or_init(|| (1..SLOTS + WAYS).map(|_| Slot::default()).collect());
        let index = self.index(key);
        let ways = slots.in_bounds(index..index + WAYS);
        let stale = ways.iter().find(|slot| slot.second.load(Relaxed) != key.second);
        if let Some(slot) = stale.or_else(|| ways.get(key.header as usize % WAYS)) {
            slot.store(key);
        }
    }
}

impl Slot {
    #[inline(always)]
    fn holds(&self, key: &CacheKey) -> bool {
        let version = self.version.load(Acquire);
        let differs = |stored: &AtomicU64, word: u64| stored.load(Relaxed) ^ word;
        let ([a, b, c, d], [w, x, y, z]) = (&self.addresses, key.addresses);
        let difference = differs(&self.second, key.second)
            | differs(&self.header, key.header)
            | differs(&self.peer, key.peer)
            | differs(a, w)
            | differs(b, x)
            | differs(c, y)
            | differs(d, z);
        fence(Acquire);
        (difference | (version & 1) | differs(&self.version, version)) == 0
    }

    /// Does nothing while another thread writes the slot.
    fn store(&self, key: &CacheKey) {
        let version = self.version.load(Relaxed) & !1;
        if self.version.compare_exchange(version, version + 1, Acquire, Relaxed).is_err() {
            return;
        }
        fence(Release);
        self.second.store(key.second, Relaxed);
        self.header.store(key.header, Relaxed);
        self.peer.store(key.peer, Relaxed);
        for (stored, word) in self.addresses.iter().zip(key.addresses) {
            stored.store(word, Relaxed);
        }
        self.version.store(version + 2, Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_with_the_same_hash_stay_apart() {
        let key = |addresses| CacheKey { second: 1, header: 7, peer: 9, addresses };
        let (passed, other) = (key([1 << 16, 0, 0, 0]), key([0, 1, 0, 0]));
        let cache = VerdictCache::default();
        assert_eq!(cache.index(&passed), cache.index(&other));
        cache.insert(&passed);
        assert!(cache.contains(&passed) && !cache.contains(&other));
        assert!(!cache.contains(&CacheKey { peer: 11, ..passed }));
        assert!(!cache.contains(&CacheKey { second: 2, ..passed }));
    }
}
