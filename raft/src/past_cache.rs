//! Past states in memory: starting points for replays, and the results that callers hold.
//!
//! ```text
//! snapshot ─► copy ──────► copy ──────► copy ──► copy ─► result        one stretch
//! ```
//! The states of a *stretch* descend from one loaded snapshot and share most of their memory. The number of stretches
//! therefore bounds memory, and a stretch counts until the last caller has dropped its result.
//!
//! The cache belongs to one running member, whose applied history never changes. A restore or a forced epoch needs a
//! restart, so the cache cannot hold a state of another history.

use crate::head::Head;
use cvlan_base::id::Seq;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Maximum number of stretches in memory, whether cached or held by callers.
pub const PAST_STRETCHES_MAX: usize = 4;
/// Maximum number of stretches that stay cached without a caller. A diff needs two.
const STRETCHES_CACHED: usize = 2;
const STRETCH_COPIES_MAX: usize = 24;
/// No replay starts while callers hold this many different results.
const RESULTS_HELD_MAX: usize = 64;
const RESULTS_CACHED: usize = 16;
const RECENT_HEADS_MAX: usize = 8;
/// An unused stretch is dropped after ten minutes.
const IDLE_TIMEOUT_US: u64 = 600_000_000;

pub(crate) type StretchId = u64;

/// The stretch of states that are a short replay away from a state that is in memory anyway. It is not counted.
pub(crate) const RESIDENT: StretchId = 0;

/// A state between two entries, from which a replay can start.
#[derive(Clone)]
pub(crate) struct ReplayStart<S> {
    pub(crate) head: Arc<Head<S>>,
    pub(crate) next_index: u64,
    pub(crate) stretch: StretchId,
    /// The event of the state that it descends from, and shares memory with.
    pub(crate) origin: Seq,
}

impl<S> ReplayStart<S> {
    pub(crate) fn origin(head: Arc<Head<S>>, next_index: u64, stretch: StretchId) -> Self {
        Self { origin: head.seq, head, next_index, stretch }
    }
}

struct Stretch<S> {
    id: StretchId,
    used_us: u64,
    /// The first is the origin, which is never evicted. The others are ordered by their last use.
    copies: Vec<ReplayStart<S>>,
}

/// States that have left the cache. Freeing them is slow, so it happens outside the lock and the async threads.
pub(crate) type Evicted<S> = Vec<Arc<Head<S>>>;

pub(crate) struct PastCache<S> {
    /// Former heads of the member, oldest first.
    recent: VecDeque<ReplayStart<S>>,
    /// Ordered by their last use.
    stretches: Vec<Stretch<S>>,
    /// Ordered by their last use. A caller holds a result if it has a second reference.
    results: Vec<(StretchId, Arc<Head<S>>)>,
    last_stretch: StretchId,
    /// When a replay first had to wait for held results, if none has had capacity since.
    pub(crate) full_since_us: Option<u64>,
    evicted: Evicted<S>,
}

impl<S> Default for PastCache<S> {
    fn default() -> Self {
        Self {
            recent: VecDeque::new(),
            stretches: Vec::new(),
            results: Vec::new(),
            last_stretch: RESIDENT,
            full_since_us: None,
            evicted: Vec::new(),
        }
    }
}

fn is_held<S>(result: &Arc<Head<S>>) -> bool {
    Arc::strong_count(result) > 1
}

impl<S: Clone> PastCache<S> {
    /// Records the member's head, if it is at least `distance` events after the last recorded one.
    pub(crate) fn record_head(&mut self, start: ReplayStart<S>, distance: u64) {
        if self.recent.back().is_none_or(|last| last.head.seq.0 + distance <= start.head.seq.0) {
            if self.recent.len() == RECENT_HEADS_MAX {
                self.recent.pop_front();
            }
            self.recent.push_back(start);
        }
    }

    /// Evicts the resident copies whose origin has left memory, because they would keep it there.
    pub(crate) fn evict_orphans(&mut self, latest_snapshot: Option<Seq>) {
        let recent = &self.recent;
        let is_resident = |origin: Seq| {
            origin == Seq(0)
                || Some(origin) == latest_snapshot
                || recent.iter().any(|start| start.origin == origin)
        };
        let Some(stretch) = self.stretches.iter_mut().find(|stretch| stretch.id == RESIDENT) else {
            return;
        };
        let orphans = stretch.copies.extract_if(.., |copy| !is_resident(copy.origin));
        self.evicted.extend(orphans.map(|copy| copy.head));
        // Results do not record their origin, and are quick to rebuild.
        let results = self.results.extract_if(.., |(id, head)| *id == RESIDENT && !is_held(head));
        self.evicted.extend(results.map(|(_, head)| head));
    }

    /// Former heads share no memory with a state that a snapshot has replaced.
    pub(crate) fn clear_recent_heads(&mut self) {
        self.recent.clear();
    }

    pub(crate) fn result(&mut self, seq: Seq, now_us: u64) -> Option<Arc<Head<S>>> {
        let at = self.results.iter().position(|(_, head)| head.seq == seq)?;
        let (stretch, head) = self.results.remove(at);
        self.results.push((stretch, head.clone()));
        self.touch_stretch(stretch, now_us);
        Some(head)
    }

    pub(crate) fn add_result(&mut self, stretch: StretchId, head: Head<S>) -> Arc<Head<S>> {
        let head = Arc::new(head);
        self.results.push((stretch, head.clone()));
        head
    }

    /// The latest state at or before `seq` that the entries from `oldest` on continue.
    pub(crate) fn nearest(&self, seq: Seq, oldest: u64) -> Option<ReplayStart<S>> {
        let copies = self.stretches.iter().flat_map(|stretch| &stretch.copies);
        let usable =
            copies.chain(&self.recent).filter(|at| at.head.seq <= seq && at.next_index >= oldest);
        usable.max_by_key(|start| start.head.seq).cloned()
    }

    /// Adds a copy to its stretch, or marks it as used if it is there.
    pub(crate) fn add_copy(&mut self, copy: ReplayStart<S>, now_us: u64) {
        let id = copy.stretch;
        self.touch_stretch(id, now_us);
        let Some(stretch) = self.stretches.iter_mut().find(|stretch| stretch.id == id) else {
            self.stretches.push(Stretch { id, used_us: now_us, copies: vec![copy] });
            return;
        };
        let replaced = match stretch.copies.iter().position(|had| had.head.seq == copy.head.seq) {
            Some(0) => return,
            Some(at) => Some(at),
            None => (stretch.copies.len() >= STRETCH_COPIES_MAX).then_some(1),
        };
        self.evicted.extend(replaced.map(|at| stretch.copies.remove(at).head));
        stretch.copies.push(copy);
    }

    fn touch_stretch(&mut self, id: StretchId, now_us: u64) {
        if let Some(at) = self.stretches.iter().position(|stretch| stretch.id == id) {
            let stretch = self.stretches.remove(at);
            self.stretches.push(Stretch { used_us: now_us, ..stretch });
        }
    }

    fn held_stretches(&self) -> BTreeSet<StretchId> {
        let held = self.results.iter().filter(|(id, head)| *id != RESIDENT && is_held(head));
        held.map(|(id, _)| *id).collect()
    }

    /// Returns true if the results that callers hold leave capacity for another.
    pub(crate) fn has_capacity(&self, needs_stretch: bool) -> bool {
        self.results.iter().filter(|(_, head)| is_held(head)).count() < RESULTS_HELD_MAX
            && (!needs_stretch || self.held_stretches().len() < PAST_STRETCHES_MAX)
    }

    /// Evicts cached stretches in favour of a new one. The caller has checked [`Self::has_capacity`].
    pub(crate) fn begin_stretch(&mut self) -> StretchId {
        let mut remaining = self.held_stretches();
        let newest_first = self.stretches.iter().rev().map(|stretch| stretch.id);
        let mut kept = vec![RESIDENT];
        for id in newest_first.filter(|id| *id != RESIDENT).take(STRETCHES_CACHED - 1) {
            remaining.insert(id);
            if remaining.len() < PAST_STRETCHES_MAX {
                kept.push(id);
            }
        }
        self.evict_stretches(|stretch| !kept.contains(&stretch.id));
        self.last_stretch += 1;
        self.last_stretch
    }

    fn evict_stretches(&mut self, is_evicted: impl Fn(&Stretch<S>) -> bool) {
        let stretches = self.stretches.extract_if(.., |stretch| is_evicted(stretch));
        self.evicted.extend(stretches.flat_map(|stretch| stretch.copies).map(|copy| copy.head));
    }

    /// Evicts idle stretches and surplus results. Returns all states evicted since the last call.
    pub(crate) fn evict(&mut self, now_us: u64) -> Evicted<S> {
        self.evict_stretches(|stretch| now_us.saturating_sub(stretch.used_us) >= IDLE_TIMEOUT_US);
        let (stretches, mut newer) = (&self.stretches, self.results.len());
        let results = self.results.extract_if(.., |(id, head)| {
            newer -= 1;
            let is_cached = newer < RESULTS_CACHED && stretches.iter().any(|had| had.id == *id);
            !is_cached && !is_held(head)
        });
        self.evicted.extend(results.map(|(_, head)| head));
        std::mem::take(&mut self.evicted)
    }

    /// The number of stretches in memory, whether cached or held by callers.
    pub(crate) fn stretch_count(&self) -> usize {
        let cached = self.stretches.iter().map(|stretch| stretch.id);
        let all = cached.chain(self.results.iter().map(|(id, _)| *id));
        all.filter(|id| *id != RESIDENT).collect::<BTreeSet<_>>().len()
    }
}
