//! Remembers recent attempts, which the connection table does not hold, so that a repeat is not a new connection.

use crate::filter::FastMap;
use crate::filter::flow::{Key, Side};
use foldhash::quality::RandomState;
use std::hash::BuildHasher;

/// An attempt is remembered for at least this long after its last packet. Linux repeats a SYN after at most 120 s.
const LIFETIME_MS: u64 = 180_000;
/// Maximum number of attempts in each of the two sets.
const ATTEMPTS_MAX: usize = 32_768;

#[derive(Hash)]
pub(super) enum Attempt {
    Syn {
        key: Key,
        sequence: u32,
        is_denied: bool,
    },
    DeniedDatagram {
        key: Key,
        sender: Side,
    },
    /// The responder of a revoked flow keeps sending.
    DeniedReply {
        key: Key,
        sender: Side,
    },
}

/// The hashes of attempts. When the newer set is old or full, it replaces the older one.
#[derive(Default)]
pub(super) struct Recent {
    hasher: RandomState,
    newer: FastMap<u64, ()>,
    older: FastMap<u64, ()>,
    rotated_ms: u64,
}

impl Recent {
    pub fn contains(&mut self, attempt: &Attempt, now_ms: u64) -> bool {
        self.rotate_if_due(now_ms);
        let hash = self.hasher.hash_one(attempt);
        self.newer.contains_key(&hash) || self.older.contains_key(&hash)
    }

    /// Returns true if the attempt is new.
    pub fn insert(&mut self, attempt: &Attempt, now_ms: u64) -> bool {
        self.rotate_if_due(now_ms);
        let hash = self.hasher.hash_one(attempt);
        self.newer.insert(hash, ()).is_none() && !self.older.contains_key(&hash)
    }

    fn rotate_if_due(&mut self, now_ms: u64) {
        let age_ms = now_ms.saturating_sub(self.rotated_ms);
        if age_ms >= 2 * LIFETIME_MS {
            self.newer = FastMap::default();
        }
        if age_ms >= LIFETIME_MS || self.newer.len() >= ATTEMPTS_MAX {
            self.older = std::mem::take(&mut self.newer);
            self.rotated_ms = now_ms;
        }
    }
}
