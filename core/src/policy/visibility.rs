//! Peer visibility: two machines of a CVLAN see each other if the rules allow any traffic between
//! them.
//!
//! ```text
//!  rules, routes, tags, groups ─► PeerVisibility: the machines of a CVLAN, by class ─► sees, difference
//!                                   └─ VisibilityCache holds the most recent: streams of one CVLAN share them
//! ```
//! A router also represents the addresses behind it, in both directions.

mod classifier;
mod difference;

use crate::id::{CvlanId, Epoch, GroupId, NodeId, Seq, UserId};
use crate::policy::access::{Access, Class, Sides};
use crate::policy::classes::Bits;
use crate::policy::compiled::{Compiled, RuleSet};
use crate::policy::rule::Policy;
use crate::state::{CvlanState, Group, Node, TenantState};
use classifier::Classifier;
use difference::PartitionCache;
use imbl::OrdMap;
use parking_lot::Mutex;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of cached entries. A policy change needs two for each CVLAN.
const CACHE_ENTRIES_MAX: usize = 16;

/// The kind of agent for which a [`PeerVisibility`] selects peers.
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
    class: Arc<Class>,
    own: Sides,
    carried: Arc<[Sides]>,
    /// Indexes of the carried addresses that differ as sources, and of those that differ as destinations.
    sources: Vec<usize>,
    destinations: Vec<usize>,
}

impl Member {
    fn new(class: Arc<Class>, own: Sides, carried: Arc<[Sides]>) -> Self {
        let distinct = |side: fn(&Sides) -> &Bits| -> Vec<usize> {
            let indexes: BTreeMap<&Bits, usize> = carried.iter().map(side).zip(0..).collect();
            indexes.into_values().collect()
        };
        let (sources, destinations) = (distinct(|sides| &sides.from), distinct(|sides| &sides.to));
        Self { class, own, carried, sources, destinations }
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
            other.subset(&other.destinations).any(|to| access.allowing_rule(from, to).is_some())
        })
    }

    fn sees(&self, other: &Self, visibility: &PeerVisibility) -> bool {
        let access = &visibility.compiled.exact().access;
        let is_open =
            |a, b| access.allowing_rule(a, b).is_some() || access.allowing_rule(b, a).is_some();
        match visibility.viewer {
            Viewer::Filtering => self.reaches(other, access) || other.reaches(self, access),
            Viewer::Unfiltered => {
                self.endpoints().all(|a| other.endpoints().all(|b| is_open(a, b)))
            }
        }
    }
}

/// The peer visibility of one CVLAN at one point in time.
#[derive(Debug)]
pub struct PeerVisibility {
    pub(crate) compiled: Arc<Compiled>,
    viewer: Viewer,
    /// Each machine, by id, with its index in `members`.
    nodes: Vec<(NodeId, usize)>,
    members: Vec<Arc<Member>>,
    /// If the rules compare owners: each machine's owner, and the index that applies towards that owner's other machines.
    owned: BTreeMap<NodeId, (UserId, usize)>,
    partition: PartitionCache,
    /// The tenant's nodes and groups that it was computed from.
    classified: (OrdMap<NodeId, Arc<Node>>, OrdMap<GroupId, Arc<Group>>),
}

impl PeerVisibility {
    /// Computes the visibility of the CVLAN's current machines under these rules.
    pub(crate) fn of(
        scope: (&TenantState, &CvlanState),
        compiled: Arc<Compiled>,
        viewer: Viewer,
    ) -> Self {
        Self::updated(None, scope, compiled, viewer)
    }

    /// Like [`Self::of`]. If `earlier` has the same rules and groups, it classifies only the machines that differ.
    pub(super) fn updated(
        earlier: Option<&Self>,
        (tenant, cvlan): (&TenantState, &CvlanState),
        compiled: Arc<Compiled>,
        viewer: Viewer,
    ) -> Self {
        let earlier = earlier.filter(|it| {
            Arc::ptr_eq(&it.compiled, &compiled) && it.classified.1.ptr_eq(&tenant.groups)
        });
        let classifier = LazyCell::new(|| Classifier::new(tenant, compiled.exact()));
        let mut indexes = BTreeMap::<(Arc<Class>, Option<NodeId>), usize>::new();
        let mut members = Vec::new();
        let mut owned = BTreeMap::new();
        let mut nodes = Vec::new();

        for node in cvlan.scope.nodes().filter_map(|id| tenant.nodes.get(&id)) {
            let carried = compiled.carried(node.id);
            let mut index_of = |class: Arc<Class>, known: Option<&Arc<Member>>| {
                *indexes.entry((class, carried.map(|_| node.id))).or_insert_with_key(
                    |(class, _)| {
                        members.push(known.cloned().unwrap_or_else(|| {
                            let own = classifier.sides(class);
                            Arc::new(Member::new(
                                class.clone(),
                                own,
                                carried.cloned().unwrap_or_default(),
                            ))
                        }));
                        members.len() - 1
                    },
                )
            };

            let earlier = earlier
                .filter(|it| it.classified.0.get(&node.id).is_some_and(|it| Arc::ptr_eq(it, node)));
            let known = earlier.and_then(|it| it.member(node.id));
            let class =
                known.map_or_else(|| Arc::new(classifier.class(node)), |it| it.class.clone());
            if let Some(owner) = node.owner.filter(|_| compiled.compares_owners()) {
                let known = earlier.and_then(|it| it.members.get(it.owned.get(&node.id)?.1));
                let class = known.map_or_else(
                    || Arc::new(RuleSet::class_with_common_owner(&class)),
                    |it| it.class.clone(),
                );
                owned.insert(node.id, (owner, index_of(class, known)));
            }
            nodes.push((node.id, index_of(class, known)));
        }
        nodes.sort_unstable();

        let classified = (tenant.nodes.clone(), tenant.groups.clone());
        Self {
            compiled: compiled.clone(),
            viewer,
            nodes,
            members,
            owned,
            partition: PartitionCache::default(),
            classified,
        }
    }

    fn member(&self, node: NodeId) -> Option<&Arc<Member>> {
        let at = self.nodes.binary_search_by_key(&node, |(id, _)| *id).ok()?;
        self.members.get(self.nodes.get(at)?.1)
    }

    /// Whether two machines of one owner see each other; `None` for all other pairs.
    fn sees_own(&self, one: NodeId, other: NodeId) -> Option<bool> {
        let (owner, one) = self.owned.get(&one)?;
        let (_, other) = self.owned.get(&other).filter(|(other, _)| other == owner)?;
        Some(self.members.get(*one)?.sees(self.members.get(*other)?, self))
    }

    /// Returns true if any traffic is allowed between the two.
    pub(crate) fn sees(&self, one: NodeId, other: NodeId) -> bool {
        self.sees_own(one, other).unwrap_or_else(|| {
            let both = self.member(one).zip(self.member(other));
            both.is_some_and(|(one, other)| one.sees(other, self))
        })
    }
}

/// The inputs of [`Compiled`]: the log, the CVLAN, and the revisions of its rules and routes.
type RulesKey = (Epoch, CvlanId, Seq, Seq);
/// The inputs of a [`PeerVisibility`]: its rules, the last edit of groups, tags, owners and addresses, the set of machines,
/// and the viewer.
type Key = (RulesKey, Seq, (usize, Seq), Viewer);

/// A cache of recent results, shared by all streams of a controller.
#[derive(Debug, Default)]
pub(crate) struct VisibilityCache(Mutex<Vec<(Key, Arc<PeerVisibility>)>>);

impl VisibilityCache {
    /// The visibility of the current machines and routes under `policy`, which may be an earlier
    /// one.
    pub(crate) fn get(
        &self,
        epoch: Epoch,
        (tenant, cvlan): (&TenantState, &CvlanState),
        policy: &Policy,
        viewer: Viewer,
    ) -> Arc<PeerVisibility> {
        let edited = tenant.policy.as_ref().map(|policy| policy.edited).unwrap_or_default();
        let rules_key = (epoch, cvlan.record.id, policy.revision, cvlan.routes_revision);
        let key = (rules_key, edited, cvlan.scope.membership_version(), viewer);
        // The lock is held while computing, so that concurrent callers share the result.
        let mut cache = self.0.lock();
        if let Some((_, visibility)) = cache.iter().find(|(cached_key, _)| *cached_key == key) {
            return visibility.clone();
        }
        let earlier =
            cache.iter().rfind(|(cached_key, _)| cached_key.0 == rules_key).map(|(_, it)| &**it);
        let compiled = match earlier {
            Some(visibility) => visibility.compiled.clone(),
            None => Arc::new(Compiled::of(tenant, cvlan, policy)),
        };
        let visibility =
            Arc::new(PeerVisibility::updated(earlier, (tenant, cvlan), compiled, viewer));
        if cache.len() >= CACHE_ENTRIES_MAX {
            cache.remove(0);
        }
        cache.push((key, visibility.clone()));
        visibility
    }
}
