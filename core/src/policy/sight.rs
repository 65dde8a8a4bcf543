//! Peer visibility: two machines of a CVLAN see each other if the rules allow any traffic between
//! them.
//!
//! ```text
//!  rules, routes, tags, groups ─► Sight: the machines of a CVLAN, by class ─► sees, difference
//!                                   └─ Sights caches the last ones: streams of one CVLAN share them
//! ```
//! A router also represents the addresses behind it, in both directions.

use crate::id::{CvlanId, Epoch, NodeId, Seq};
use crate::policy::access::{Access, Class, Sides};
use crate::policy::classes::Bits;
use crate::policy::compiled::Compiled;
use crate::policy::rule::Policy;
use crate::state::{CvlanState, TenantState};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Maximum number of cached entries. A policy change needs two for each CVLAN.
const KEPT_MAX: usize = 16;

/// The kind of agent for which a [`Sight`] selects peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Viewer {
    /// An agent with a packet filter.
    #[default]
    Filtering,
    /// An agent without one. It can reach everything behind a peer, so some traffic must be allowed
    /// with each of those endpoints.
    Unfiltered,
}

/// The machines of one class, or one router with the addresses behind it.
#[derive(Debug)]
struct Member {
    own: Sides,
    carried: Arc<[Sides]>,
    /// Indexes of the carried addresses that differ as sources, and of those that differ as destinations.
    sources: Vec<usize>,
    destinations: Vec<usize>,
}

impl Member {
    fn new(own: Sides, carried: Arc<[Sides]>) -> Self {
        let distinct = |side: fn(&Sides) -> &Bits| -> Vec<usize> {
            let indexes: BTreeMap<&Bits, usize> = carried.iter().map(side).zip(0..).collect();
            indexes.into_values().collect()
        };
        let (sources, destinations) = (distinct(|sides| &sides.from), distinct(|sides| &sides.to));
        Self { own, carried, sources, destinations }
    }

    fn endpoints(&self) -> impl Iterator<Item = &Sides> {
        [&self.own].into_iter().chain(self.carried.iter())
    }

    /// The machine and the given addresses behind it.
    fn subset(&self, carried: &[usize]) -> impl Iterator<Item = &Sides> {
        [&self.own].into_iter().chain(carried.iter().filter_map(|at| self.carried.get(*at)))
    }

    fn reaches(&self, other: &Self, access: &Access) -> bool {
        self.subset(&self.sources).any(|from| {
            other.subset(&other.destinations).any(|to| access.opens(from, to).is_some())
        })
    }

    fn sees(&self, other: &Self, sight: &Sight) -> bool {
        let access = &sight.compiled.exact().access;
        let is_open = |a, b| access.opens(a, b).is_some() || access.opens(b, a).is_some();
        match sight.viewer {
            Viewer::Filtering => self.reaches(other, access) || other.reaches(self, access),
            Viewer::Unfiltered => {
                self.endpoints().all(|a| other.endpoints().all(|b| is_open(a, b)))
            }
        }
    }
}

/// The peer visibility of one CVLAN at one point in time.
#[derive(Debug)]
pub struct Sight {
    pub(crate) compiled: Arc<Compiled>,
    viewer: Viewer,
    /// Each machine, by id, with its index in `members`.
    nodes: Vec<(NodeId, usize)>,
    members: Vec<Member>,
}

impl Sight {
    /// Computes the visibility of the CVLAN's current machines under these rules.
    pub(crate) fn of(
        (home, cvlan): (&TenantState, &CvlanState),
        compiled: Arc<Compiled>,
        viewer: Viewer,
    ) -> Self {
        let rules = compiled.exact();
        let mut known = BTreeMap::<(Class, Option<NodeId>), usize>::new();
        let mut members = Vec::new();
        let here = cvlan.scope.nodes().filter_map(|id| home.nodes.get(&id));
        let mut nodes: Vec<(NodeId, usize)> = here
            .map(|node| {
                let carried = compiled.carried(node.id);
                let key = (rules.class(home, node), carried.map(|_| node.id));
                let index = *known.entry(key).or_insert_with_key(|(class, _)| {
                    let own = rules.access.sides(class);
                    members.push(Member::new(own, carried.cloned().unwrap_or_default()));
                    members.len() - 1
                });
                (node.id, index)
            })
            .collect();
        nodes.sort_unstable();
        Self { compiled, viewer, nodes, members }
    }

    fn member(&self, node: NodeId) -> Option<&Member> {
        let at = self.nodes.binary_search_by_key(&node, |(id, _)| *id).ok()?;
        self.members.get(self.nodes.get(at)?.1)
    }

    /// Returns true if any traffic is allowed between the two.
    pub(crate) fn sees(&self, one: NodeId, other: NodeId) -> bool {
        let both = self.member(one).zip(self.member(other));
        both.is_some_and(|(one, other)| one.sees(other, self))
    }

    /// The machines that are visible to `node` in only one of the two; true if that is `self`.
    /// Skips machines that exist in only one.
    pub(crate) fn difference(&self, there: &Self, node: NodeId) -> Vec<(NodeId, bool)> {
        let seen = |sight: &Self| -> Vec<bool> {
            let own = sight.member(node);
            let sees = |other| own.is_some_and(|own| own.sees(other, sight));
            sight.members.iter().map(sees).collect()
        };
        let (seen_here, seen_there) = (seen(self), seen(there));
        let mut others = there.nodes.iter().peekable();
        let differs = self.nodes.iter().filter(|(id, _)| *id != node).filter_map(|(id, here)| {
            while others.next_if(|(other, _)| other < id).is_some() {}
            let (_, there) = others.next_if(|(other, _)| other == id)?;
            let is_here = seen_here.get(*here).copied().unwrap_or_default();
            let is_there = seen_there.get(*there).copied().unwrap_or_default();
            (is_here != is_there).then_some((*id, is_here))
        });
        differs.collect()
    }
}

/// The inputs of [`Compiled`]: the log, the CVLAN, and the revisions of its rules and routes.
type RulesKey = (Epoch, CvlanId, Seq, Seq);
/// The inputs of a [`Sight`]: its rules, the last edit of groups and tags, the set of machines, and the viewer.
type Key = (RulesKey, Seq, (usize, Seq), Viewer);

/// A cache of recent results, shared by all streams of a controller.
#[derive(Debug, Default)]
pub(crate) struct Sights(Mutex<Vec<(Key, Arc<Sight>)>>);

impl Sights {
    /// The visibility of the current machines and routes under `policy`, which may be an earlier
    /// one.
    pub(crate) fn get(
        &self,
        epoch: Epoch,
        (home, cvlan): (&TenantState, &CvlanState),
        policy: &Policy,
        viewer: Viewer,
    ) -> Arc<Sight> {
        let edited = home.policy.as_ref().map(|policy| policy.edited).unwrap_or_default();
        let rules_key = (epoch, cvlan.record.id, policy.revision, cvlan.routes_revision);
        let key = (rules_key, edited, cvlan.scope.members(), viewer);
        // The lock is held while computing, so that concurrent callers share the result.
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, sight)) = kept.iter().find(|(known, _)| *known == key) {
            return sight.clone();
        }
        let compiled = match kept.iter().find(|(known, _)| known.0 == rules_key) {
            Some((_, sight)) => sight.compiled.clone(),
            None => Arc::new(Compiled::of(home, cvlan, policy)),
        };
        let sight = Arc::new(Sight::of((home, cvlan), compiled, viewer));
        if kept.len() >= KEPT_MAX {
            kept.remove(0);
        }
        kept.push((key, sight.clone()));
        sight
    }
}
