//! Counts the pairs between two sets by the rules that match them, without visiting each pair.
//!
//! Endpoints with equal rules are multiplied, as if no pair had a common owner or node. Two joins then correct that:
//! pairs with one owner move to their own rules, and pairs at one node are subtracted.

use crate::id::{NodeId, UserId};
use crate::policy::analysis::differences::Compared;
use crate::policy::analysis::graph::endpoints::{EndpointIndex, Location};
use crate::policy::analysis::graph::work::WorkBudget;
use crate::policy::analysis::matrix::{SAME_CVLAN, SAME_OWNER};
use crate::policy::classes::Bits;
use crate::policy::interrupt::yield_point;
use crate::policy::rule::Effect;
use crate::policy::selector::Term;
use cvlan_base::policy::port::Ports;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Maximum number of distinct rule sets in one tally.
const RULE_SETS_MAX: usize = 50_000;
/// An operation on a set of this many rules costs one more step.
const RULES_PER_STEP: usize = 1_024;
/// The cost of indexing one member of a set. It also bounds the memory of all indexes.
const MEMBER_STEPS: usize = 16;

/// The number of pairs that each set of rules matches.
pub(super) type Tally = BTreeMap<Bits, i64>;

/// All that distinguishes the endpoints at one end of an edge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Signature<'t> {
    location: Location,
    rules: &'t Bits,
    /// Its rules towards its owner's machines; `None` without an owner.
    owner_rules: Option<&'t Bits>,
}

impl Signature<'_> {
    fn matching(&self, to: &Self, is_same_owner: bool) -> Bits {
        let owned = self.owner_rules.zip(to.owner_rules).filter(|_| is_same_owner);
        owned.map_or_else(|| self.rules.and(to.rules), |(from, to)| from.and(to))
    }
}

/// Numbers of endpoints, sorted by a key and their signature.
type Counts<'t, K> = Vec<((K, Signature<'t>), i64)>;

fn count_equal<T: Ord>(items: impl Iterator<Item = (T, i64)>) -> Vec<(T, i64)> {
    let mut counts: BTreeMap<T, i64> = BTreeMap::new();
    for (item, count) in items {
        *counts.entry(item).or_default() += count;
    }
    counts.into_iter().collect()
}

/// The members of a set, as sources or as destinations.
struct SetSide<'t> {
    all: Vec<(Signature<'t>, i64)>,
    by_owner: Counts<'t, UserId>,
    by_node: Counts<'t, NodeId>,
    /// The rules that match at least one member.
    sometimes: Bits,
    /// The rules that match every member, whatever the other end is.
    always: Bits,
}

impl<'t> SetSide<'t> {
    fn new(index: &'t EndpointIndex, set: &Term, is_source: bool) -> Self {
        let endpoints = index.members(set).iter().filter_map(|at| index.all.get(*at));
        let endpoints =
            endpoints.filter(|it| if is_source { it.is_source } else { it.is_destination });
        let members = Vec::from_iter(endpoints.filter_map(|it| {
            yield_point();
            let rules_in = |case| index.matrix.entries_at(it.representative, case, is_source);
            let owner_rules = it.owner.and_then(|_| rules_in(SAME_CVLAN | SAME_OWNER));
            Some((
                it,
                Signature { location: it.location, rules: rules_in(SAME_CVLAN)?, owner_rules },
            ))
        }));
        let all = count_equal(members.iter().map(|(_, signature)| (*signature, 1)));
        let owned = members.iter().filter_map(|(it, signature)| Some(((it.owner?, *signature), 1)));
        let by_owner = count_equal(owned);
        let by_node = count_equal(members.iter().map(|(it, signature)| ((it.node, *signature), 1)));

        let mut sometimes = all.first().map(|(it, _)| it.rules.clone()).unwrap_or_default();
        let mut always = sometimes.clone();
        for rules in all.iter().flat_map(|(it, _)| it.owner_rules.into_iter().chain([it.rules])) {
            sometimes.add(rules);
            always = always.and(rules);
        }
        Self { all, by_owner, by_node, sometimes, always }
    }

    /// Merges the members that differ only in other rules than these.
    fn merge(&self, relevant: &Bits) -> Vec<((Location, Bits), i64)> {
        count_equal(
            self.all.iter().map(|(it, count)| ((it.location, it.rules.and(relevant)), *count)),
        )
    }
}

/// Its methods return `None` if the work exceeds a limit.
pub(super) struct PairTallier<'t> {
    index: &'t EndpointIndex,
    rules: &'t [Compared<'t>],
    budget: &'t WorkBudget,
    sides: BTreeMap<(Term, bool), Rc<SetSide<'t>>>,
}

impl<'t> PairTallier<'t> {
    pub(super) fn new(
        index: &'t EndpointIndex,
        rules: &'t [Compared<'t>],
        budget: &'t WorkBudget,
    ) -> Self {
        Self { index, rules, budget, sides: BTreeMap::new() }
    }

    /// The tally is exact for the ports of the rules in `causes`.
    pub(super) fn tally(&mut self, from: &Term, to: &Term, causes: &[usize]) -> Option<Tally> {
        let needs_same_owner = *from == Term::SameUser || *to == Term::SameUser;
        let from = self.side(from, true)?;
        let to = self.side(to, false)?;
        let relevant = self.relevant_rules(&from, &to, causes)?;
        let mut tally = Tally::new();
        let mut add = |rules: Bits, pairs: i64| {
            *tally.entry(rules).or_default() += pairs;
            (tally.len() <= RULE_SETS_MAX).then_some(())
        };

        if !needs_same_owner {
            self.spend(from.all.len() + to.all.len())?;
            let sources = from.merge(&relevant);
            let destinations = to.merge(&relevant);
            self.spend(sources.len().saturating_mul(destinations.len()))?;
            for ((source, source_rules), source_count) in &sources {
                yield_point();
                for ((destination, rules), count) in &destinations {
                    if source.has_path_to(*destination) {
                        add(source_rules.and(rules), source_count * count)?;
                    }
                }
            }
        }
        self.join(&from.by_owner, &to.by_owner, |source, destination, pairs| {
            if !needs_same_owner {
                add(source.matching(destination, false).and(&relevant), -pairs)?;
            }
            add(source.matching(destination, true).and(&relevant), pairs)
        })?;
        self.join(&from.by_node, &to.by_node, |source, destination, pairs| {
            if needs_same_owner && source.owner_rules.and(destination.owner_rules).is_none() {
                return Some(());
            }
            add(source.matching(destination, true).and(&relevant), -pairs)
        })?;

        tally.retain(|_, pairs| *pairs > 0);
        Some(tally)
    }

    fn spend(&self, operations: usize) -> Option<()> {
        self.budget.spend(operations.saturating_mul(1 + self.rules.len() / RULES_PER_STEP))
    }

    fn side(&mut self, set: &Term, is_source: bool) -> Option<Rc<SetSide<'t>>> {
        let key = (set.clone(), is_source);
        if let Some(side) = self.sides.get(&key) {
            return Some(side.clone());
        }
        self.budget.spend(MEMBER_STEPS * self.index.members(set).len())?;
        let side = Rc::new(SetSide::new(self.index, set, is_source));
        self.sides.insert(key, side.clone());
        Some(side)
    }

    /// The rules that can decide the ports of `causes`. An allow for some pairs cannot, if an allow for all pairs has its ports.
    fn relevant_rules(
        &self,
        from: &SetSide<'_>,
        to: &SetSide<'_>,
        causes: &[usize],
    ) -> Option<Bits> {
        let matching = from.sometimes.common(&to.sometimes);
        let matching = Vec::from_iter(matching.filter_map(|at| Some((at, self.rules.get(at)?))));
        self.budget.spend_on_ports(matching.iter().map(|(_, rule)| &rule.ports))?;

        let is_cause = |at: usize| causes.binary_search(&at).is_ok();
        let universal = from.always.and(&to.always);
        let mut ports = Ports::default();
        let mut allowed_for_all = Ports::default();
        for &(at, it) in &matching {
            if is_cause(at) {
                ports.add(&it.ports);
            }
            if universal.contains(at) && it.rule.effect == Effect::Allow && it.before && it.after {
                allowed_for_all.add(&it.ports);
            }
        }

        let undecided = ports.without(&allowed_for_all);
        let mut relevant = Bits::with_capacity(self.rules.len());
        for (at, it) in matching {
            let always_counts =
                is_cause(at) || universal.contains(at) || it.rule.effect == Effect::Deny;
            if it.ports.overlaps(if always_counts { &ports } else { &undecided }) {
                relevant.insert(at);
            }
        }
        Some(relevant)
    }

    /// Visits the sources and destinations that have the same key and a path, with their number of pairs.
    fn join<K: Ord + Copy>(
        &self,
        from: &Counts<'t, K>,
        to: &Counts<'t, K>,
        mut visit: impl FnMut(&Signature<'t>, &Signature<'t>, i64) -> Option<()>,
    ) -> Option<()> {
        let shorter = if from.len() < to.len() { from } else { to };
        self.budget.spend(shorter.len())?;
        let mut keys = Vec::from_iter(shorter.iter().map(|((key, _), _)| *key));
        keys.dedup();
        for key in keys {
            let [sources, destinations] = [from, to].map(|counts| {
                let start = counts.partition_point(|((it, _), _)| *it < key);
                let end = counts.partition_point(|((it, _), _)| *it <= key);
                counts.get(start..end).unwrap_or_default()
            });
            self.spend(sources.len().saturating_mul(destinations.len()))?;
            for ((_, source), source_count) in sources {
                yield_point();
                for ((_, destination), count) in destinations {
                    if source.location.has_path_to(destination.location) {
                        visit(source, destination, source_count * count)?;
                    }
                }
            }
        }
        Some(())
    }
}
