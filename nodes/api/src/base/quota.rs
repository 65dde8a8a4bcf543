//! Places by who has them, a member, a node, an address or a tenant: none takes the others'.

use cvlan_core::id::TenantId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// How many places each has taken.
pub struct PerKeyLimit<K: Ord + Copy>(Arc<Mutex<BTreeMap<K, usize>>>);

impl<K: Ord + Copy> Default for PerKeyLimit<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Copy> PerKeyLimit<K> {
    /// One more of this one, until it is dropped; `None` where it has `most`.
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

/// Gives its places back when it is dropped.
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

/// Turns of all, of which the people of one home have but their share.
pub struct Slots {
    all: Arc<Semaphore>,
    homes: PerKeyLimit<TenantId>,
    share: usize,
}

/// Gives the turn back when it is dropped.
pub struct Turn {
    _all: OwnedSemaphorePermit,
    _home: Slot<TenantId>,
}

impl Slots {
    /// So many, and so many of them for one home.
    pub fn new(most: usize, share: usize) -> Self {
        Self { all: Arc::new(Semaphore::new(most)), homes: PerKeyLimit::default(), share }
    }

    /// A turn for somebody of this home (nil: no tenant's); `None` where there is none left for it.
    pub fn take(&self, home: TenantId) -> Option<Turn> {
        self.take_many(home, 1)
    }

    /// So many turns as one; all of a home's where it is more than those.
    pub fn take_many(&self, home: TenantId, turns: usize) -> Option<Turn> {
        let turns = turns.clamp(1, self.share);
        let _home = self.homes.enter_many(home, turns, self.share)?;
        let all = self.all.clone().try_acquire_many_owned(u32::try_from(turns).ok()?);
        Some(Turn { _all: all.ok()?, _home })
    }
}

/// A line for each home: so many of its people are served at once, the others wait for them and not
/// for other homes'.
pub struct FairQueue {
    homes: Mutex<BTreeMap<TenantId, Weak<Semaphore>>>,
    share: usize,
}

impl FairQueue {
    /// With so many of each home at once.
    pub fn new(share: usize) -> Self {
        Self { homes: Mutex::default(), share }
    }

    /// Waits for the turn of somebody of this home; it ends when it is dropped.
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

/// Polls that wait at once.
pub const POLLS_MAX: usize = 16_384;
/// Whole maps and deltas that are made for polls at once.
pub const POLL_ANSWERS_MAX: usize = 8;

/// Limits of the machines that poll.
pub struct Polls {
    /// A poll has one of these while it waits.
    pub waiting: Semaphore,
    /// And one of these while its answer is made.
    pub answers: Semaphore,
}

impl Default for Polls {
    fn default() -> Self {
        Self { waiting: Semaphore::new(POLLS_MAX), answers: Semaphore::new(POLL_ANSWERS_MAX) }
    }
}

impl Polls {
    /// How many wait now.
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
        // What takes more than a home has waits until that home has nothing else.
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
