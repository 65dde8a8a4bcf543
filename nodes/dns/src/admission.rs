//! Bounds the number of pending upstream queries, each of which holds a socket.
//!
//! A client's queries to one server may hold only as many slots as are still free. The first busy
//! pair thus gets half of the slots, the second a quarter, and a flood or a silent server leaves
//! slots for all others.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Counts pending work by key. Clones share the counts.
#[derive(Clone, Default)]
pub(crate) struct Admission<K>(Arc<Mutex<Counts<K>>>);

#[derive(Default)]
struct Counts<K> {
    total: usize,
    by_key: BTreeMap<K, usize>,
}

/// Holds a slot until it is dropped.
pub(crate) struct Permit<K: Ord> {
    counts: Arc<Mutex<Counts<K>>>,
    key: K,
}

impl<K: Ord + Clone> Admission<K> {
    /// Grants one of `slots` slots, unless the key holds as many as are free.
    pub fn admit_fairly(&self, key: K, slots: usize) -> Option<Permit<K>> {
        self.admit_if(key, |count, total| count + total < slots)
    }

    /// Grants a slot unless the key holds `count_max` already.
    pub fn admit_up_to(&self, key: K, count_max: usize) -> Option<Permit<K>> {
        self.admit_if(key, |count, _| count < count_max)
    }

    /// The number of slots in use.
    pub fn total(&self) -> usize {
        self.0.lock().total
    }

    fn admit_if(&self, key: K, fits: impl FnOnce(usize, usize) -> bool) -> Option<Permit<K>> {
        let mut counts = self.0.lock();
        if !fits(counts.by_key.get(&key).copied().unwrap_or_default(), counts.total) {
            return None;
        }
        counts.total += 1;
        *counts.by_key.entry(key.clone()).or_default() += 1;
        Some(Permit { counts: self.0.clone(), key })
    }
}

impl<K: Ord> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        counts.total -= 1;
        match counts.by_key.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.by_key.remove(&self.key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_busy_key_gets_half_of_the_free_slots() {
        let admission = Admission::default();
        let flood = |key: u8| -> Vec<_> {
            (0..1_000).filter_map(|_| admission.admit_fairly(key, 64)).collect()
        };
        let held: Vec<_> = (0..9).map(flood).collect();
        assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [32, 16, 8, 4, 2, 1, 1, 0, 0]);
        drop(held);
        assert_eq!((admission.total(), admission.0.lock().by_key.len()), (0, 0));
    }
}
