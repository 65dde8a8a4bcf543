//! A bounded cache of results, keyed by the set of rules that they depend on. Most pairs of classes
//! share a few such sets.

use crate::policy::classes::Bits;
use std::collections::BTreeMap;

/// Maximum number of cached results. With 10,000 rules their keys take 20 MiB.
const ENTRIES_MAX: usize = 16_384;

/// Cleared completely when it is full.
pub(super) struct Memo<V>(BTreeMap<Bits, V>);

impl<V> Memo<V> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn get(&mut self, rules: Bits, compute: impl FnOnce(&Bits) -> V) -> &V {
        if self.0.len() >= ENTRIES_MAX {
            self.0.clear();
        }
        self.0.entry(rules).or_insert_with_key(compute)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinct_keys_do_not_grow_it_beyond_its_bound() {
        let mut memo = Memo::new();
        for n in 0..2 * ENTRIES_MAX {
            let mut key = Bits::with_capacity(64);
            (0..32).filter(|bit| (n >> bit) & 1 == 1).for_each(|bit| key.insert(bit));
            assert_eq!(*memo.get(key, |_| n), n);
            assert!(memo.0.len() <= ENTRIES_MAX);
        }
    }
}
