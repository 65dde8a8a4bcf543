//! Concurrency limits per cluster member, node, address or tenant, so that none can starve the
//! others.

use cvlan_core::id::TenantId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Counts the slots in use per key.
pub struct PerKeyLimit<K: Ord + Copy>(Arc<Mutex<BTreeMap<K, usize>>>);

impl<K: Ord + Copy> Default for PerKeyLimit<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Copy> PerKeyLimit<K> {
    /// Acquires a slot for this key until it is dropped. Returns `None` if the key is at its limit.
    pub fn enter(&self, who: K, most: usize) -> Option<Slot<K>> {
        self.enter_many(who, 1, most)
    }

    fn enter_many(&self, who: K, places: usize, most: usize) -> Option<Slot<K>> {
        let mut open = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let count = open.get(&who).copied().unwrap_or_default() + places;
        (count <= most).then(|| {
            open.insert(who, count);
            Slot { each: self.0.clone(), who, places }
        })
    }
}

/// Releases its slots when dropped.
pub struct Slot<K: Ord + Copy> {
    each: Arc<Mutex<BTreeMap<K, usize>>>,
    who: K,
    places: usize,
}

impl<K: Ord + Copy> Drop for Slot<K> {
    fn drop(&mut self) {
        let mut open = self.each.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = open.get_mut(&self.who) {
            *count -= self.places;
            if *count == 0 {
                open.remove(&self.who);
            }
        }
    }
}

/// A global pool of permits, of which each tenant may use only its share.
pub struct Slots {
    all: Arc<Semaphore>,
    homes: PerKeyLimit<TenantId>,
    share: usize,
}

/// Releases the permit when dropped.
pub struct Turn {
    _all: OwnedSemaphorePermit,
    _home: Slot<TenantId>,
}

impl Slots {
    /// Creates a pool with a total limit and a per-tenant limit.
    pub fn new(most: usize, share: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(most)), homes: PerKeyLimit::default(), share }
    }

    /// Acquires a permit for this tenant (nil for global callers). Returns `None` if none is
    /// available to it.
    pub fn take(&self, home: TenantId) -> Option<Turn> {
        self.take_many(home, 1)
    }

    /// Acquires several permits as one, capped at the tenant's share.
    pub fn take_many(&self, home: TenantId, turns: usize) -> Option<Turn> {
        let turns = turns.clamp(1, self.share);
        let _home = self.homes.enter_many(home, turns, self.share)?;
        let all = self.all.clone().try_acquire_many_owned(u32::try_from(turns).ok()?);
        Some(Turn { _all: all.ok()?, _home })
    }
}

/// One queue per tenant. A tenant's requests wait only for each other, never for another tenant's.
pub struct FairQueue {
    homes: Mutex<BTreeMap<TenantId, Weak<Semaphore>>>,
    share: usize,
}

impl FairQueue {
    /// `share` is the number of concurrent requests per tenant.
    pub fn new(share: usize) -> Self {
        Self { homes: Mutex::default(), share }
    }

    /// Waits for a permit of this tenant, which is released when dropped.
    pub async fn turn(&self, home: TenantId) -> Option<OwnedSemaphorePermit> {
        let line = {
            let mut homes = self.homes.lock().unwrap_or_else(PoisonError::into_inner);
            homes.retain(|_, line| line.strong_count() > 0);
            let line = homes.get(&home).and_then(Weak::upgrade);
            let line = line.unwrap_or_else(|| Arc::new(Semaphore::new(self.share)));
            homes.insert(home, Arc::downgrade(&line));
            line
        };
        line.acquire_owned().await.ok()
    }
}

/// Maximum number of waiting long polls.
pub const POLLS_MAX: usize = 16_384;
/// Maximum number of full network maps and deltas built for polls concurrently.
pub const POLL_ANSWERS_MAX: usize = 8;

/// Concurrency limits for polling machines.
pub struct Polls {
    /// A poll holds one of these while it waits.
    pub waiting: Semaphore,
    /// A poll holds one of these while its response is built.
    pub answers: Semaphore,
}

impl Default for Polls {
    fn default() -> Self {
        Self { waiting: Semaphore::new(POLLS_MAX), answers: Semaphore::new(POLL_ANSWERS_MAX) }
    }
}

impl Polls {
    /// Returns the number of waiting polls.
    pub fn waiting(&self) -> usize {
        POLLS_MAX - self.waiting.available_permits()
    }
}

#[cfg(test)]
mod tests {
    use crate::base::quota::*;
    use std::time::Duration;
    use tokio::time::timeout;

    #[test]
    fn one_home_does_not_take_all_turns() {
        let turns = Slots::new(3, 2);
        let (a, b) = (TenantId::default(), TenantId::of("00000000-0000-4000-8000-000000000001"));
        let mut held = Vec::new();
        for (home, has) in [(a, true), (a, true), (a, false), (b, true), (b, false)] {
            let turn = turns.take(home);
            assert_eq!(turn.is_some(), has, "{home}, {} held", held.len());
            held.extend(turn);
        }
        held.clear();
        assert!(turns.take(a).is_some() && turns.take(b).is_some());
        // A request for more than the tenant's share succeeds only when the tenant holds nothing
        // else.
        let one = turns.take(a);
        assert!(turns.take_many(a, 9).is_none());
        drop(one);
        let all = turns.take_many(a, 9);
        assert!(all.is_some() && turns.take(a).is_none() && turns.take(b).is_some());
        drop(all);
        assert!(turns.take_many(a, 2).is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn one_home_waits_for_itself_alone() {
        let lines = FairQueue::new(2);
        let (a, b) = (TenantId::default(), TenantId::of("00000000-0000-4000-8000-000000000001"));
        let soon = Duration::from_millis(20);
        let (first, _second) = (lines.turn(a).await, lines.turn(a).await);
        assert!(timeout(soon, lines.turn(a)).await.is_err());
        assert!(timeout(soon, lines.turn(b)).await.is_ok());
        drop(first);
        assert!(timeout(soon, lines.turn(a)).await.is_ok());
        assert_eq!(lines.homes.lock().unwrap().len(), 1);
    }

    #[test]
    fn one_does_not_take_the_others_places() {
        let each = PerKeyLimit::default();
        let enter = |who| each.enter(who, 3);
        let mut held: Vec<_> = (0..3).map(|_| enter(7).unwrap()).collect();
        assert!(enter(7).is_none() && enter(8).is_some());
        held.pop();
        assert!(enter(7).is_some());
        drop(held);
        assert!(each.0.lock().unwrap().is_empty());
    }
}
