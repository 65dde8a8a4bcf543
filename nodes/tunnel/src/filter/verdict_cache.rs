//! The verdict cache: flows whose packets passed within the current second. A hit takes no lock and allocates nothing.
//!
//! Each filter has its own cache, so a policy change invalidates it. A busy flow misses once a second, which refreshes its
//! entry in the connection table. Keys are compared in full: a hash collision costs time, and never passes a packet.
//!
//! A slot also sums its hits, which flow logs read. The thread is part of the key, so each sum has one writer and needs no
//! atomic addition.
//!
//! Each thread has its own lane of slots, so workers share no cache line. A lane starts small, and grows when its flows
//! displace each other.

use crate::bounds::InBounds;
use crate::packet::{Volume, flow};
// With some seeds, the fast variant puts consecutive ports into few slots.
use foldhash::quality::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, fence};

/// Threads share a lane only if there are more than this.
const LANES: usize = 32;
/// The sizes of a lane, in slots of 64 bytes. Each is allocated for its first flow.
const TIER_SLOTS: [usize; 3] = [128, 1_024, 8_192];
/// The distance between two tiers in the numbering of all slots.
const TIER_STRIDE: usize = 16_384;
/// Consecutive slots that may hold one flow. With a single slot, two busy flows could keep replacing each other.
const WAYS: usize = 4;
/// A thread takes the slot of another only at this age, because the owner could still be adding to its sum.
const FOREIGN_SLOT_AGE_S: u32 = 2;
/// Positions in [`CacheKey::header`].
const DIRECTION_SHIFT: u32 = 41;
const THREAD_SHIFT: u32 = 43;
/// A slot's sum has the packets above this bit, and the bytes below. That is enough for its one second at 500 Gbit/s.
const PACKETS_SHIFT: u32 = 36;

static THREADS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    /// This thread's bits of [`CacheKey::header`].
    static THREAD: u64 = THREADS.fetch_add(1, Relaxed) << THREAD_SHIFT;
}

/// The verdict cache of one filter.
#[derive(Default)]
pub(super) struct VerdictCache {
    lanes: [Lane; LANES],
    hasher: RandomState,
}

#[derive(Default)]
struct Lane {
    /// Smaller tiers stay, because flow logs still read their sums.
    tiers: [OnceLock<Box<[Slot]>>; TIER_SLOTS.len()],
    current_tier: AtomicUsize,
}

/// One direction of a flow, in one second.
pub(super) struct CacheKey {
    /// Never 0, which marks an empty slot.
    second: u32,
    /// Ports, protocol, IP version, direction and thread.
    header: u64,
    peer: u64,
    addresses: [u64; 4],
}

/// A [`CacheKey`] in one cache line, behind a sequence lock.
#[derive(Default)]
#[repr(align(64))]
struct Slot {
    /// Odd during a write.
    version: AtomicU32,
    second: AtomicU32,
    header: AtomicU64,
    peer: AtomicU64,
    addresses: [AtomicU64; 4],
    /// The hits of all keys that the slot has held. It wraps around.
    sum: AtomicU64,
}

/// The sum of a slot at one moment.
#[derive(Clone, Copy)]
pub(super) struct SlotReading(u64);

impl SlotReading {
    /// The hits between two readings. A sum steps back only if its former owner was suspended in the middle of a hit.
    pub fn since(self, earlier: Self) -> Volume {
        let difference = self.0.wrapping_sub(earlier.0).cast_signed().max(0).cast_unsigned();
        Volume { packets: difference >> PACKETS_SHIFT, bytes: difference % (1 << PACKETS_SHIFT) }
    }
}

impl CacheKey {
    /// Returns `None` for a packet that the connection table must see.
    #[inline(always)]
    pub fn of(packet: &[u8], direction: u8, peer: u64, now_ms: u64) -> Option<Self> {
        let (addresses, header) = flow(packet)?;
        let header = header | u64::from(direction) << DIRECTION_SHIFT | THREAD.with(|bits| *bits);
        Some(Self { second: (now_ms / 1_000 + 1) as u32, header, peer, addresses })
    }

    #[inline(always)]
    fn lane(&self) -> usize {
        (self.header >> THREAD_SHIFT) as usize % LANES
    }
}

impl VerdictCache {
    #[inline(always)]
    fn hash(&self, key: &CacheKey) -> usize {
        let [a, b, c, d] = key.addresses;
        let mut hasher = self.hasher.build_hasher();
        hasher.write_u64(a ^ b.rotate_left(16) ^ c.rotate_left(32) ^ d.rotate_left(48));
        hasher.write_u64(key.header);
        hasher.finish() as usize
    }

    /// The slots that may hold the key, and the position of the first.
    #[inline(always)]
    fn ways<'s>(&self, slots: &'s [Slot], key: &CacheKey) -> (usize, &'s [Slot]) {
        // Each tier has a power of two of positions.
        let first = self.hash(key) & slots.len().saturating_sub(WAYS);
        (first, slots.in_bounds(first..first + WAYS))
    }

    /// Returns true if the cache has the key, and then adds `volume` to its slot.
    #[inline(always)]
    pub fn hit(&self, key: &CacheKey, volume: Volume) -> bool {
        let Some(lane) = self.lanes.get(key.lane()) else { return false };
        let slots = lane.tiers.get(lane.current_tier.load(Relaxed)).and_then(OnceLock::get);
        let found = slots.and_then(|it| self.ways(it, key).1.iter().find(|slot| slot.holds(key)));
        let Some(slot) = found else { return false };
        let added = (volume.packets << PACKETS_SHIFT) + volume.bytes;
        slot.sum.store(slot.sum.load(Relaxed).wrapping_add(added), Relaxed);
        true
    }

    /// Replaces a flow of an earlier second. Otherwise the lane grows, or else another flow of this thread is replaced.
    /// Returns the number of the slot.
    pub fn insert(&self, key: &CacheKey) -> Option<usize> {
        let lane = self.lanes.get(key.lane())?;
        let tier = lane.current_tier.load(Relaxed);
        let size = TIER_SLOTS.get(tier)?;
        let allocate = || (1..size + WAYS).map(|_| Slot::default()).collect();
        let (first, slots) = self.ways(lane.tiers.get(tier)?.get_or_init(allocate), key);
        let ways = || (first..).zip(slots);
        let is_own = |slot: &Slot| (slot.header.load(Relaxed) ^ key.header) >> THREAD_SHIFT == 0;
        let stale = ways().find(|(_, slot)| match slot.second.load(Relaxed) {
            0 => true,
            second if is_own(slot) => second != key.second,
            second => key.second.saturating_sub(second) >= FOREIGN_SLOT_AGE_S,
        });
        if stale.is_none() && tier + 1 < TIER_SLOTS.len() {
            lane.current_tier.fetch_max(tier + 1, Relaxed);
            return self.insert(key);
        }
        let mut rotated = ways().skip(key.header as usize % WAYS).chain(ways());
        let (index, slot) = stale.or_else(|| rotated.find(|(_, slot)| is_own(slot)))?;
        slot.store(key);
        Some((key.lane() * TIER_SLOTS.len() + tier) * TIER_STRIDE + index)
    }

    pub fn read(&self, number: usize) -> SlotReading {
        let tier = self.lanes.iter().flat_map(|lane| &lane.tiers).nth(number / TIER_STRIDE);
        let slot = tier.and_then(|tier| tier.get()?.get(number % TIER_STRIDE));
        SlotReading(slot.map_or(0, |slot| slot.sum.load(Relaxed)))
    }
}

impl Slot {
    #[inline(always)]
    fn holds(&self, key: &CacheKey) -> bool {
        let version = self.version.load(Acquire);
        let differs = |stored: &AtomicU64, word: u64| stored.load(Relaxed) ^ word;
        let ([a, b, c, d], [w, x, y, z]) = (&self.addresses, key.addresses);
        let difference = u64::from(self.second.load(Relaxed) ^ key.second)
            | differs(&self.header, key.header)
            | differs(&self.peer, key.peer)
            | differs(a, w)
            | differs(b, x)
            | differs(c, y)
            | differs(d, z);
        fence(Acquire);
        (difference | u64::from((version & 1) | (self.version.load(Relaxed) ^ version))) == 0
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
        self.version.store(version.wrapping_add(2), Release);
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
        assert_eq!(cache.hash(&passed), cache.hash(&other));
        cache.insert(&passed);
        let contains = |key: &CacheKey| cache.hit(key, Volume::ZERO);
        assert!(contains(&passed) && !contains(&other));
        assert!(!contains(&CacheKey { peer: 11, ..passed }));
        assert!(!contains(&CacheKey { second: 2, ..passed }));
    }

    #[test]
    fn each_of_many_threads_keeps_its_flows_and_their_sums() {
        let cache = VerdictCache::default();
        let keys = (0..16).flat_map(|thread| {
            (0..500).map(move |port| CacheKey {
                second: 1,
                header: thread << THREAD_SHIFT | port,
                peer: 9,
                addresses: [1; 4],
            })
        });
        let packet = Volume { packets: 1, bytes: 100 };
        let mut numbers = std::collections::BTreeSet::new();
        let mut hits = Vec::new();
        for _ in 0..4 {
            let (hit, missed): (Vec<_>, Vec<_>) =
                keys.clone().partition(|it| cache.hit(it, packet));
            numbers.extend(missed.iter().filter_map(|key| cache.insert(key)));
            hits.push(hit.len() as u64);
        }
        assert!(hits.last() > Some(&7_900), "{hits:?}");
        let sums = numbers.iter().map(|number| cache.read(*number).since(SlotReading(0)).packets);
        assert_eq!(sums.sum::<u64>(), hits.iter().sum::<u64>());
    }
}
