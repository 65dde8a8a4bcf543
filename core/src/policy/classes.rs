//! Groups endpoints into equivalence classes. Endpoints that no rule distinguishes form one class,
//! so a query over all endpoints scales with the number of classes.
//!
//! ```text
//!  rules ─► conditions that they name ─► those that a machine meets ─► its class ─► rules matching it as source and as destination
//!  segment of the address space, and its router ─► rules matching it ─► its class as a source, and its class as a destination
//!
//!  rules matching a pair = those matching its source class ∩ those matching its destination class
//! ```

use crate::id::{CvlanId, NodeId, UserId};
use crate::policy::conditions::{
    Condition, ConditionId, Entry, Matched, Position, SelectorSlot, Selectors, TermIndex,
    conditions, number_of, with_relations,
};
use crate::policy::interrupt::yield_point;
use crate::policy::rule::Effect;
use crate::policy::segments::{Segment, Space};
use crate::policy::selector::Term;
use crate::policy::subnet::Routers;
use crate::state::{Node, TenantState};
use foldhash::HashMap;
use std::collections::BTreeMap;

pub(crate) use cvlan_base::policy::bits::Bits;

/// What distinguishes machines: the CVLAN, the owner if a rule compares owners, and the sorted
/// conditions that they meet.
type ClassKey = (CvlanId, Option<UserId>, Vec<ConditionId>);

/// Which routers of a prefix an analysis covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failover {
    /// The active router.
    Ignored,
    /// Every router, as if each became active in turn.
    Included,
}

/// The endpoints to classify.
#[derive(Clone, Copy)]
pub(crate) struct Scope<'s> {
    /// `None` means all machines of the tenant.
    pub(crate) machines: Option<&'s [&'s Node]>,
    pub(crate) space: &'s Space,
    pub(crate) segments: &'s [Segment],
    pub(crate) failover: Failover,
}

/// A machine, or a block of external addresses behind one router or exit node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Member {
    /// The machine or the carrier. Two members with the same node do not form a pair, because their
    /// packets use no tunnel.
    pub(crate) node: NodeId,
    pub(crate) block: Option<usize>,
}

/// The node shared by all these sorted members; `None` if there are several.
pub(crate) fn sole_node(members: &[Member]) -> Option<NodeId> {
    let node = members.first()?.node;
    (members.last()?.node == node).then_some(node)
}

/// A source and a destination with different nodes.
pub(crate) fn first_pair(from: &[Member], to: &[Member]) -> Option<(Member, Member)> {
    let other = |members: &[Member], member: &Member| {
        members.iter().find(|other| other.node != member.node).copied()
    };
    let (source, destination) = (from.first()?, to.first()?);
    let found = other(to, source).map(|destination| (*source, destination));
    found.or_else(|| Some((other(from, destination)?, *destination)))
}

/// Machines, external sources or external destinations that no rule distinguishes.
pub(crate) struct Class {
    /// Sorted, and never empty.
    pub(crate) members: Vec<Member>,
    key: ClassKey,
    /// The entries that match it as a source, in each of [`Relations::cases`]. Empty for external
    /// destinations.
    from: Vec<Bits>,
    /// The entries that match it as a destination. Empty for external sources.
    to: Vec<Bits>,
}

impl Class {
    pub(crate) fn cvlan(&self) -> CvlanId {
        self.key.0
    }

    pub(crate) fn is_external(&self) -> bool {
        self.members.first().is_some_and(|member| member.block.is_some())
    }

    /// Returns true if it can be a source (`is_source`) or a destination (otherwise).
    pub(crate) fn has_role(&self, is_source: bool) -> bool {
        !self.is_external() || !self.role(is_source).is_empty()
    }

    fn role(&self, is_source: bool) -> &[Bits] {
        if is_source { &self.from } else { &self.to }
    }

    /// Returns true if the entry can match it as a source (`is_source`) or a destination.
    pub(crate) fn is_matched(&self, entry: usize, is_source: bool) -> bool {
        self.role(is_source).iter().any(|bits| bits.contains(entry))
    }

    /// `None` unless an entry compares owners.
    pub(super) fn owner(&self) -> Option<UserId> {
        self.key.1
    }

    pub(super) fn met_conditions(&self) -> &[ConditionId] {
        &self.key.2
    }

    /// External addresses belong to the routes of one CVLAN.
    pub(crate) fn can_pair(&self, other: &Self) -> bool {
        self.cvlan() == other.cvlan() || !(self.is_external() || other.is_external())
    }
}

/// Which comparisons between the two machines of a pair the rules use.
#[derive(Clone, Copy, Default)]
struct Relations {
    cvlan: bool,
    owner: bool,
}

impl Relations {
    /// Every case that rules can distinguish: same CVLAN, same owner.
    fn cases(self) -> Vec<(bool, bool)> {
        let all = [(false, false), (true, false), (false, true), (true, true)].into_iter();
        all.filter(|(cvlan, owner)| (self.cvlan || !cvlan) && (self.owner || !owner)).collect()
    }

    /// The index of a pair of classes in [`Self::cases`].
    fn case(self, one: &Class, other: &Class) -> usize {
        let (one, other) = (&one.key, &other.key);
        let same_cvlan = self.cvlan && one.0 == other.0;
        let same_owner = self.owner && one.1.is_some() && one.1 == other.1;
        usize::from(same_cvlan) + usize::from(same_owner) * (1 + usize::from(self.cvlan))
    }
}

/// The endpoint classes of a tenant.
pub(crate) struct Classes<'p> {
    /// Machines first.
    pub(crate) all: Vec<Class>,
    /// The selectors that match no endpoint, in the order of their entries.
    pub(crate) unmatched: Vec<Position<'p>>,
    /// Indexed by condition number.
    pub(super) conditions: Vec<Condition<'p>>,
    relations: Relations,
}

impl<'p> Classes<'p> {
    /// The space of `scope` must be cut at the `subnet:` prefixes of the entries.
    pub(crate) fn of(tenant: &TenantState, entries: &[Entry<'p>], scope: Scope<'_>) -> Self {
        Self::build(tenant, entries, scope, true)
    }

    /// Like [`Self::of`], but leaves matching the entries with machines to a [`Matrix`](super::matrix::Matrix), which is
    /// faster for many classes. `unmatched` and the methods about entries then cover only external addresses.
    pub(super) fn for_matrix(
        tenant: &TenantState,
        entries: &[Entry<'p>],
        scope: Scope<'_>,
    ) -> Self {
        Self::build(tenant, entries, scope, false)
    }

    fn build(
        tenant: &TenantState,
        entries: &[Entry<'p>],
        scope: Scope<'_>,
        matches_machines: bool,
    ) -> Self {
        let with_prefixes = conditions(entries);
        let conditions: Vec<Condition<'p>> = with_prefixes.keys().copied().collect();
        let is_named = |term: &Term| number_of(&conditions, term) != ConditionId::MAX;
        let relations = Relations {
            cvlan: is_named(&Term::SameCvlan),
            owner: is_named(&Term::SameUser) && tenant.nodes.values().any(|n| n.owner.is_some()),
        };
        let index = TermIndex::of(tenant, &with_prefixes, scope.machines.is_some());
        let mut selectors = Selectors::of(entries, &conditions);
        let mut members_by_key: HashMap<ClassKey, Vec<Member>> = HashMap::default();
        let mut add = |node: &Node| {
            let owner = node.owner.filter(|_| relations.owner);
            let members =
                members_by_key.entry((node.cvlan, owner, index.numbers(node))).or_default();
            members.push(Member { node: node.id, block: None });
        };
        match scope.machines {
            Some(machines) => machines.iter().for_each(|node| add(node)),
            None => tenant.nodes.values().for_each(|node| add(node)),
        }
        let mut members_by_key = Vec::from_iter(members_by_key);
        members_by_key.sort_unstable_by(|one, other| one.0.cmp(&other.0));

        let cases = if matches_machines { relations.cases() } else { Vec::new() };
        let mut all = Vec::with_capacity(members_by_key.len());
        for (key, members) in members_by_key {
            let mut class = Class { members, key, from: Vec::new(), to: Vec::new() };
            for &case in &cases {
                yield_point();
                let met_conditions = with_relations(&conditions, class.key.2.clone(), case);
                let [from, to] = selectors.matched(&met_conditions).sides();
                class.from.push(from);
                class.to.push(to);
            }
            all.push(class);
        }
        let mut externals = Externals::new(entries, &conditions, &index, &mut selectors);
        scope.segments.iter().for_each(|segment| externals.add(tenant, scope, segment));
        for ((cvlan, is_source, bits), mut members) in externals.members_by_key {
            members.sort_unstable();
            let bits = vec![bits; relations.cases().len()];
            let (from, to) = if is_source { (bits, Vec::new()) } else { (Vec::new(), bits) };
            all.push(Class { members, key: (cvlan, None, Vec::new()), from, to });
        }
        let unmatched = selectors.slots.iter().filter(|slot| !slot.is_matched);
        let unmatched = unmatched.map(|slot| slot.position).collect();
        Self { all, unmatched, conditions, relations }
    }

    pub(super) fn compares_owners(&self) -> bool {
        self.relations.owner
    }

    /// Splits each class by a label of its members, and drops those without one. Also returns the label of
    /// each new class.
    pub(crate) fn split<L: Ord>(
        &self,
        label: impl Fn(usize, &Class, &Member) -> Option<L>,
    ) -> (Self, Vec<L>) {
        let (mut all, mut labels) = (Vec::new(), Vec::new());
        for (at, class) in self.all.iter().enumerate() {
            let mut parts: BTreeMap<L, Vec<Member>> = BTreeMap::new();
            for member in &class.members {
                if let Some(label) = label(at, class, member) {
                    parts.entry(label).or_default().push(*member);
                }
            }
            for (label, members) in parts {
                let (key, from, to) = (class.key.clone(), class.from.clone(), class.to.clone());
                all.push(Class { members, key, from, to });
                labels.push(label);
            }
        }
        let (conditions, relations) = (self.conditions.clone(), self.relations);
        (Self { all, unmatched: Vec::new(), conditions, relations }, labels)
    }

    /// The entries that match each of two classes; `None` if the first cannot connect to the
    /// second.
    fn sides<'c>(&self, from: &'c Class, to: &'c Class) -> Option<(&'c Bits, &'c Bits)> {
        if !from.can_pair(to) {
            return None;
        }
        let case = self.relations.case(from, to);
        from.from.get(case).zip(to.to.get(case))
    }

    /// The classes that match one end of an entry.
    pub(crate) fn matching(&self, at: usize, is_source: bool) -> impl Iterator<Item = &Class> {
        self.all.iter().filter(move |class| class.is_matched(at, is_source))
    }

    /// The entries that match connections from one class to another.
    pub(crate) fn matching_entries(&self, from: &Class, to: &Class) -> Bits {
        self.sides(from, to).map(|(from, to)| from.and(to)).unwrap_or_default()
    }

    /// Visits, by index, each pair of classes that matches any of `wanted`, with all its matching
    /// entries. Two classes form a pair only if they have a [`first_pair`].
    pub(crate) fn each_pair(&self, wanted: &Bits, mut visit: impl FnMut(usize, usize, Bits)) {
        let is_wanted = |bits: &[Bits]| bits.iter().any(|bits| bits.intersects(wanted, wanted));
        let all = || self.all.iter().enumerate();
        let destinations: Vec<_> = all().filter(|(_, class)| is_wanted(&class.to)).collect();
        for (from_at, from) in all().filter(|(_, class)| is_wanted(&class.from)) {
            yield_point();
            let node = sole_node(&from.members);
            for (to_at, to) in &destinations {
                let Some((first, second)) = self.sides(from, to) else { continue };
                let is_pair = || node.is_none() || node != sole_node(&to.members);
                if first.intersects(second, wanted) && is_pair() {
                    visit(from_at, *to_at, first.and(second));
                }
            }
        }
    }

    /// The terms used in rules that all machines of these classes match, plus their CVLAN if they
    /// share one.
    pub(crate) fn shared_terms(&self, classes: &[&Class]) -> Vec<Term> {
        let Some((first, others)) = classes.split_first() else { return Vec::new() };
        let has = |class: &&Class, number: &ConditionId| class.key.2.binary_search(number).is_ok();
        let numbers = first.key.2.iter();
        let shared = numbers.filter(|number| others.iter().all(|class| has(class, number)));
        let shared = shared.filter_map(|number| self.conditions.get(*number as usize));
        let mut terms: Vec<Term> = shared.map(|(term, _)| (*term).clone()).collect();
        let cvlan = Term::Cvlan(first.key.0);
        let is_same_cvlan = others.iter().all(|class| class.key.0 == first.key.0);
        if is_same_cvlan && !terms.contains(&cvlan) {
            terms.insert(0, cvlan);
        }
        terms
    }
}

/// Sorts address segments into classes. Owners are not compared, because an address has none.
struct Externals<'e, 'p> {
    conditions: &'e [Condition<'p>],
    index: &'e TermIndex<'e>,
    selectors: &'e mut Selectors<'p>,
    /// The rules and deny tests in which a router's selectors include its subnets.
    inheriting: Bits,
    denies: Bits,
    /// The rules and deny tests with the selector `any`.
    any: Matched,
    /// What the addresses behind a router inherit from it.
    routers: BTreeMap<NodeId, Matched>,
    /// Keyed by CVLAN, whether they are sources, and their matching entries.
    members_by_key: BTreeMap<(CvlanId, bool, Bits), Vec<Member>>,
}

impl<'e, 'p> Externals<'e, 'p> {
    fn new(
        entries: &[Entry<'p>],
        conditions: &'e [Condition<'p>],
        index: &'e TermIndex<'e>,
        selectors: &'e mut Selectors<'p>,
    ) -> Self {
        let mut inheriting = Bits::with_capacity(entries.len());
        let mut denies = inheriting.clone();
        for (at, entry) in entries.iter().enumerate() {
            if !entry.is_explicit && entry.policy.routers == Routers::IncludeSubnets {
                inheriting.insert(at);
            }
            if entry.effect == Some(Effect::Deny) {
                denies.insert(at);
            }
        }
        let mut any = Matched::none(entries.len());
        for SelectorSlot { position, .. } in &selectors.slots {
            let is_explicit = entries.get(position.at).is_none_or(|entry| entry.is_explicit);
            if !is_explicit && position.selector.is_any() {
                any.insert(position);
            }
        }
        let (routers, members_by_key) = Default::default();
        Self { conditions, index, selectors, inheriting, denies, any, routers, members_by_key }
    }

    /// The entries that match an address behind this node, as a source and as a destination.
    fn sides(&mut self, tenant: &TenantState, node: NodeId, address: &Matched) -> [Bits; 2] {
        let inherited = self.routers.entry(node).or_insert_with(|| {
            let numbers = tenant.nodes.get(&node).map(|node| self.index.numbers(node));
            let met_conditions =
                with_relations(self.conditions, numbers.unwrap_or_default(), (true, false));
            let matched = self.selectors.matched(&met_conditions);
            Matched(matched.0.map(|bits| bits.and(&self.inheriting)))
        });
        address.clone().with(inherited).sides()
    }

    fn add(&mut self, tenant: &TenantState, scope: Scope<'_>, segment: &Segment) {
        yield_point();
        let named =
            scope.space.enclosing(segment.block).filter_map(|net| self.index.subnets.get(net));
        let mut met_conditions: Vec<ConditionId> = named.flatten().copied().collect();
        met_conditions
            .extend(segment.route.is_none().then(|| number_of(self.conditions, &Term::Internet)));
        met_conditions.extend(self.index.cvlans.get(&segment.cvlan));
        let met_conditions = with_relations(self.conditions, met_conditions, (true, false));
        let is_source = segment.carriers.iter().any(|carrier| carrier.is_inbound);
        let address = self.selectors.matched_external(&met_conditions, is_source).with(&self.any);
        let sides: Vec<[Bits; 2]> =
            segment.carriers.iter().map(|via| self.sides(tenant, via.node, &address)).collect();
        // A deny applies if it applies with any router of the prefix. Exit nodes are not each other's standby.
        let mut denied =
            [Bits::with_capacity(self.selectors.len), Bits::with_capacity(self.selectors.len)];
        for sides in sides.iter().filter(|_| segment.route.is_some()) {
            denied.iter_mut().zip(sides).for_each(|(all, bits)| all.add(&bits.and(&self.denies)));
        }
        for (carrier, mut sides) in segment.carriers.iter().zip(sides) {
            if !carrier.is_active && scope.failover == Failover::Ignored {
                continue;
            }
            sides.iter_mut().zip(&denied).for_each(|(bits, denied)| bits.add(denied));
            let [from, to] = sides;
            let member = Member { node: carrier.node, block: Some(segment.block) };
            self.members_by_key.entry((segment.cvlan, false, to)).or_default().push(member);
            if carrier.is_inbound {
                self.members_by_key.entry((segment.cvlan, true, from)).or_default().push(member);
            }
        }
    }
}
