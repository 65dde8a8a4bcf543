//! Finds all peers of one machine at once, for a full map or a large change of the rules.
//!
//! Evaluating the rules for each pair would take minutes for the maps of 10,000 distinct machines. An index from each rule to the
//! members at its ends reduces most pairs to one bit of a union.

use super::{Member, Membership, PeerVisibility, Viewer};
use crate::id::NodeId;
use crate::policy::access::Sides;
use crate::policy::classes::Bits;
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1::AccessRule;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

#[derive(Debug)]
struct IndexedAllow {
    sources: Bits,
    destinations: Bits,
    /// It opens a port that no rule denies, so its sources and destinations see each other.
    is_decisive: bool,
}

/// The members that share an allow rule with one member. It sees no others.
#[derive(Clone, Debug)]
pub(super) struct Candidates {
    visible: Bits,
    /// The denies may close every port that the shared rules open.
    undecided: Bits,
}

impl Candidates {
    /// Whether the member at `index` is visible; `None` if the rules have to be evaluated for that pair.
    pub(super) fn is_visible(&self, index: usize) -> Option<bool> {
        let is_visible = self.visible.contains(index);
        (is_visible || !self.undecided.contains(index)).then_some(is_visible)
    }
}

#[derive(Debug)]
pub(super) struct RuleIndex {
    /// By the rule's index; `None` for a deny.
    allows: Vec<Option<IndexedAllow>>,
    /// The rules that match every member. They are most of a typical member's rules.
    universal: Sides,
    universal_candidates: Candidates,
}

/// Fails closed, as `Access` does.
fn ports_of<'r>(rules: impl IntoIterator<Item = &'r AccessRule>) -> Ports {
    let mut ports = Ports::default();
    for rule in rules {
        let unknown = |_| if rule.deny { Ports::all() } else { Ports::default() };
        rule.ports.iter().for_each(|text| ports.add(&Ports::parse(text).unwrap_or_else(unknown)));
    }
    ports
}

impl RuleIndex {
    fn of(visibility: &PeerVisibility) -> Self {
        let rules = &visibility.compiled.exact().rules;
        let denied = ports_of(rules.iter().filter(|rule| rule.deny));
        let mut allows = Vec::from_iter(rules.iter().map(|rule| {
            (!rule.deny).then(|| IndexedAllow {
                sources: Bits::with_capacity(visibility.members.len()),
                destinations: Bits::with_capacity(visibility.members.len()),
                is_decisive: visibility.viewer == Viewer::Filtering
                    && !denied.covers(&ports_of([rule])),
            })
        }));

        for (index, member) in visibility.members.iter().enumerate() {
            for sides in member.endpoints() {
                for rule in sides.from.iter() {
                    if let Some(Some(allow)) = allows.get_mut(rule) {
                        allow.sources.insert(index);
                    }
                }
                for rule in sides.to.iter() {
                    if let Some(Some(allow)) = allows.get_mut(rule) {
                        allow.destinations.insert(index);
                    }
                }
            }
        }

        let none = Bits::with_capacity(visibility.members.len());
        let mut candidates = Candidates { visible: none.clone(), undecided: none };
        let universal = universal_rules(&visibility.members);
        add_candidates(&allows, &universal, &mut candidates);
        Self { allows, universal, universal_candidates: candidates }
    }
}

fn universal_rules(members: &[Arc<Member>]) -> Sides {
    let all = members.iter().map(|member| member.own.clone());
    all.reduce(|a, b| Sides { from: a.from.and(&b.from), to: a.to.and(&b.to) }).unwrap_or_default()
}

/// Adds the members at the other ends of these rules.
fn add_candidates(allows: &[Option<IndexedAllow>], rules: &Sides, candidates: &mut Candidates) {
    let allow = |rule: usize| allows.get(rule)?.as_ref();
    let outbound = rules.from.iter().filter_map(allow).map(|it| (it, &it.destinations));
    let inbound = rules.to.iter().filter_map(allow).map(|it| (it, &it.sources));
    for (allow, others) in outbound.chain(inbound) {
        match allow.is_decisive {
            true => candidates.visible.add(others),
            false => candidates.undecided.add(others),
        }
    }
}

impl PeerVisibility {
    /// Does the work that all peer sets and large differences share.
    pub(crate) fn prepare_peer_sets(&self) {
        self.rule_index();
    }

    fn rule_index(&self) -> &RuleIndex {
        self.rule_index.get_or_init(|| RuleIndex::of(self))
    }

    /// `own` must be one of the members.
    pub(super) fn candidates(&self, own: &Member) -> Candidates {
        let index = self.rule_index();
        let mut rules = own.own.clone();
        for sides in own.carried.iter() {
            rules.from.add(&sides.from);
            rules.to.add(&sides.to);
        }
        rules.from.remove(&index.universal.from);
        rules.to.remove(&index.universal.to);

        let mut candidates = index.universal_candidates.clone();
        add_candidates(&index.allows, &rules, &mut candidates);
        candidates
    }

    /// The indexes of the members that `own` sees.
    fn visible_members(&self, own: &Member) -> Bits {
        let Candidates { mut visible, mut undecided } = self.candidates(own);
        undecided.remove(&visible);
        for other in undecided.iter() {
            if self.members.get(other).is_some_and(|other| own.sees(other, self)) {
                visible.insert(other);
            }
        }
        visible
    }

    pub(crate) fn peer_set(self: &Arc<Self>, node: NodeId) -> PeerSet {
        PeerSet {
            visibility: self.clone(),
            own: self.nodes.get(&node).copied(),
            members: self.member(node).map(|own| self.visible_members(own)).unwrap_or_default(),
        }
    }
}

/// The machines that one machine sees. It may include that machine.
pub(crate) struct PeerSet {
    visibility: Arc<PeerVisibility>,
    own: Option<Membership>,
    members: Bits,
}

/// `None` for a machine that the visibility lacks.
type Memberships = Arc<[Option<Membership>]>;

/// A list of machines that many [`PeerSet`]s are asked about. It saves each of them a random memory access for every machine.
#[derive(Debug, Default)]
pub(crate) struct MachineList {
    nodes: Vec<NodeId>,
    /// Their memberships in the visibility that was last asked.
    memberships: Mutex<(Weak<PeerVisibility>, Memberships)>,
}

impl MachineList {
    pub(crate) fn push(&mut self, node: NodeId) {
        self.nodes.push(node);
        self.memberships.get_mut().0 = Weak::new();
    }

    fn memberships(&self, visibility: &Arc<PeerVisibility>) -> Memberships {
        let mut cached = self.memberships.lock();
        if cached.0.as_ptr() != Arc::as_ptr(visibility) {
            let memberships = self.nodes.iter().map(|node| visibility.nodes.get(node).copied());
            *cached = (Arc::downgrade(visibility), memberships.collect());
        }
        cached.1.clone()
    }
}

impl PeerSet {
    /// For each machine of the list, the result of [`PeerVisibility::sees`].
    pub(crate) fn contains_each(&self, list: &MachineList) -> Vec<bool> {
        let memberships = list.memberships(&self.visibility);
        memberships.iter().map(|it| it.as_ref().is_some_and(|it| self.includes(it))).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.visibility.nodes.values().filter(|other| self.includes(other)).count()
    }

    fn includes(&self, other: &Membership) -> bool {
        match self.own.and_then(|own| own.with_common_owner(other)) {
            Some(pair) => self.visibility.members_see(pair),
            None => self.members.contains(other.index),
        }
    }
}
