//! Peer visibility: two machines of a CVLAN see each other if the rules allow any traffic between
//! them.
//!
//! ```text
//!  rules, routes, tags, groups ─► PeerVisibility: the machines of a CVLAN, by class ─► sees, difference
//!                                   └─ VisibilityCache: the streams of one CVLAN share it
//! ```
//! A router also represents the addresses behind it, in both directions.

mod cache;
mod classifier;
mod difference;
mod peer_set;
mod update;

pub(crate) use cache::{Inputs, Key, VisibilityCache};
pub(crate) use difference::PeerChanges;
pub(crate) use peer_set::{MachineList, PeerSet};

use crate::id::{GroupId, NodeId, UserId};
use crate::policy::access::{Access, Class, Sides};
use crate::policy::classes::Bits;
use crate::policy::compiled::{Compiled, RuleSet};
use crate::state::{CvlanState, Group, Node, TenantState};
use classifier::{Classifier, KnownLabels};
use difference::PartitionCache;
use foldhash::{HashMap, HashMapExt};
use imbl::OrdMap;
use peer_set::RuleIndex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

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
    class: Class,
    /// Set if the member has addresses behind it.
    router: Option<NodeId>,
    /// See [`fingerprint`].
    fingerprint: u64,
    own: Sides,
    carried: Arc<[Sides]>,
    /// Indexes of the carried addresses that differ as sources, and of those that differ as destinations.
    sources: Vec<usize>,
    destinations: Vec<usize>,
}

impl Member {
    fn new(class: Class, router: Option<NodeId>, own: Sides, carried: Arc<[Sides]>) -> Self {
        let distinct = |side: fn(&Sides) -> &Bits| -> Vec<usize> {
            let indexes: BTreeMap<&Bits, usize> = carried.iter().map(side).zip(0..).collect();
            indexes.into_values().collect()
        };
        let (sources, destinations) = (distinct(|sides| &sides.from), distinct(|sides| &sides.to));
        Self {
            fingerprint: fingerprint(&class, router),
            class,
            router,
            own,
            carried,
            sources,
            destinations,
        }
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

/// A hash of what identifies a member. Labels are hashes already.
fn fingerprint(class: &Class, router: Option<NodeId>) -> u64 {
    class.labels().fold(router.map_or(0, |id| id.0.as_u64_pair().1), u64::wrapping_add)
}

/// Collects distinct members. A collision of fingerprints only causes a duplicate.
#[derive(Default)]
struct Members {
    list: Vec<Arc<Member>>,
    by_fingerprint: HashMap<u64, usize>,
}

impl Members {
    fn find(&self, fingerprint: u64, class: &Class, router: Option<NodeId>) -> Option<usize> {
        let index = *self.by_fingerprint.get(&fingerprint)?;
        self.list.get(index).filter(|it| it.class == *class && it.router == router).map(|_| index)
    }

    fn push(&mut self, member: Arc<Member>) -> usize {
        self.by_fingerprint.insert(member.fingerprint, self.list.len());
        self.list.push(member);
        self.list.len() - 1
    }

    /// Adds the members of a machine of this class.
    fn add_machine(&mut self, node: &Node, class: Class, compiled: &Compiled) -> Membership {
        let carried = compiled.carried(node.id);
        let router = carried.map(|_| node.id);
        let mut index_of = |class: Class| {
            self.find(fingerprint(&class, router), &class, router).unwrap_or_else(|| {
                let own = compiled.exact().sides(&class);
                self.push(Arc::new(Member::new(
                    class,
                    router,
                    own,
                    carried.cloned().unwrap_or_default(),
                )))
            })
        };

        let owner = node.owner.filter(|_| compiled.compares_owners());
        let owned = owner.map(|owner| (owner, index_of(RuleSet::class_with_common_owner(&class))));
        Membership { index: index_of(class), owned }
    }
}

/// A machine's indexes in [`PeerVisibility::members`].
#[derive(Clone, Copy, Debug)]
struct Membership {
    index: usize,
    /// If the rules compare owners: the owner, and the index that applies towards that owner's other machines.
    owned: Option<(UserId, usize)>,
}

impl Membership {
    /// The indexes that apply between two machines of one owner; `None` for all other pairs.
    fn with_common_owner(&self, other: &Self) -> Option<(usize, usize)> {
        let ((owner, one), (other_owner, other)) = self.owned.zip(other.owned)?;
        (owner == other_owner).then_some((one, other))
    }
}

/// The peer visibility of one CVLAN at one point in time.
#[derive(Debug)]
pub struct PeerVisibility {
    pub(crate) compiled: Arc<Compiled>,
    pub(crate) labels: Arc<KnownLabels>,
    viewer: Viewer,
    nodes: HashMap<NodeId, Membership>,
    /// After an update, some may have no machine.
    members: Vec<Arc<Member>>,
    by_fingerprint: HashMap<u64, usize>,
    /// Built for the first [`PeerSet`].
    rule_index: OnceLock<RuleIndex>,
    partition: PartitionCache,
    /// The tenant's nodes and groups that it was computed from.
    classified: (OrdMap<NodeId, Arc<Node>>, OrdMap<GroupId, Arc<Group>>),
}

impl PeerVisibility {
    /// Computes the visibility of the CVLAN's current machines under these rules.
    pub(crate) fn of(
        (tenant, cvlan): (&TenantState, &CvlanState),
        compiled: Arc<Compiled>,
        viewer: Viewer,
    ) -> Self {
        let mut classifier = Classifier::new(tenant, compiled.exact());
        let mut members = Members::default();
        let mut nodes = HashMap::with_capacity(cvlan.names.len());
        for node in cvlan.scope.nodes().filter_map(|id| tenant.nodes.get(&id)) {
            nodes.insert(node.id, members.add_machine(node, classifier.class(node), &compiled));
        }

        Self::from_members(
            tenant,
            compiled.clone(),
            viewer,
            nodes,
            members,
            Arc::new(classifier.known),
        )
    }

    fn from_members(
        tenant: &TenantState,
        compiled: Arc<Compiled>,
        viewer: Viewer,
        nodes: HashMap<NodeId, Membership>,
        members: Members,
        labels: Arc<KnownLabels>,
    ) -> Self {
        Self {
            compiled,
            labels,
            viewer,
            nodes,
            members: members.list,
            by_fingerprint: members.by_fingerprint,
            rule_index: OnceLock::new(),
            partition: PartitionCache::default(),
            classified: (tenant.nodes.clone(), tenant.groups.clone()),
        }
    }

    /// The number of machines and rules.
    pub(crate) fn size(&self) -> usize {
        self.nodes.len() + self.compiled.exact().rules.len()
    }

    fn member(&self, node: NodeId) -> Option<&Arc<Member>> {
        self.members.get(self.nodes.get(&node)?.index)
    }

    fn members_see(&self, (one, other): (usize, usize)) -> bool {
        let both = self.members.get(one).zip(self.members.get(other));
        both.is_some_and(|(one, other)| one.sees(other, self))
    }

    /// Returns true if any traffic is allowed between the two.
    pub(crate) fn sees(&self, one: NodeId, other: NodeId) -> bool {
        self.nodes.get(&one).zip(self.nodes.get(&other)).is_some_and(|(one, other)| {
            self.members_see(one.with_common_owner(other).unwrap_or((one.index, other.index)))
        })
    }
}
