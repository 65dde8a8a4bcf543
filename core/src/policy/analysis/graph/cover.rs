//! Chooses the sets that stand for one end of a rule. Together they contain every endpoint that the end matches.

use crate::policy::analysis::class_set::{ClassSet, WORD_BITS};
use crate::policy::analysis::graph::endpoints::EndpointIndex;
use crate::policy::analysis::graph::work::WorkBudget;
use crate::policy::analysis::matrix::{Column, SAME_CVLAN, SAME_OWNER};
use crate::policy::interrupt::yield_point;
use crate::policy::selector::{End, Selector, Term};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// An end that would split into more sets keeps the terms of its rule. An example is a large group, shown by user.
const SETS_MAX: usize = 100;

#[derive(Clone)]
pub(super) struct Cover<'t> {
    index: &'t EndpointIndex,
    sets: BTreeSet<&'t Term>,
    uncovered: ClassSet,
}

impl<'t> Cover<'t> {
    /// `column` has the endpoints that `end` matches.
    pub(super) fn of(
        index: &'t EndpointIndex,
        end: &End,
        column: &Column,
        filter: Option<&'t Term>,
        budget: &WorkBudget,
    ) -> BTreeSet<&'t Term> {
        yield_point();
        let matched = column.in_case(SAME_CVLAN);
        let matched_by_owner = column.in_case(SAME_CVLAN | SAME_OWNER);
        // These two filters select their own edges. Every rule matches some of their members.
        if let Some(set) = filter.filter(|it| !matches!(it, Term::Any | Term::SameUser)) {
            let is_matched = |at: &usize| matched.contains(*at) || matched_by_owner.contains(*at);
            return BTreeSet::from_iter(index.members(set).iter().any(is_matched).then_some(set));
        }

        let mut cover = Self { index, sets: BTreeSet::new(), uncovered: ClassSet::clone(matched) };
        for set in BTreeSet::from_iter(end.any_of.iter().filter_map(ungrouped_set)) {
            cover.add(&set);
        }
        let terms = end.any_of.iter().flat_map(|selector| &selector.0);
        let named =
            BTreeSet::from_iter(terms.filter(|term| !is_broad(term) && **term != Term::SameUser));
        let grouped = cover.clone().complete_by_grouping(&named, budget);
        let mut sets = grouped.unwrap_or_else(|| cover.complete_by_terms(&named, budget));

        if !matched_by_owner.is_subset(matched) {
            sets.extend(index.sets.get_key_value(&Term::SameUser).map(|(set, _)| set));
        }
        sets.retain(|set| filter.is_none_or(|only| only == *set));
        sets
    }

    /// Adds a set, unless it has no uncovered endpoint.
    fn add(&mut self, set: &Term) {
        let Some((set, members)) = self.index.sets.get_key_value(set) else { return };
        if members.iter().any(|at| self.uncovered.contains(*at)) {
            self.sets.insert(set);
            members.iter().for_each(|at| self.uncovered.remove(*at));
        }
    }

    /// A machine may have several tags or groups. Those that the rule names come first, and then those that fit best.
    fn complete_by_grouping(
        mut self,
        named: &BTreeSet<&Term>,
        budget: &WorkBudget,
    ) -> Option<BTreeSet<&'t Term>> {
        let index = self.index;
        let mut counts: BTreeMap<&Term, usize> = BTreeMap::new();
        for endpoint in self.uncovered.iter().filter_map(|at| index.all.get(at)) {
            budget.spend(endpoint.grouped_in.len())?;
            for set in &endpoint.grouped_in {
                *counts.entry(set).or_default() += 1;
            }
        }

        let mut ranked = Vec::from_iter(counts);
        ranked.sort_by_cached_key(|&(set, count)| {
            let percent = 100 * count / index.members(set).len().max(1);
            Reverse((named.contains(set), percent, count))
        });
        for (set, _) in ranked {
            budget.spend(index.members(set).len().div_ceil(WORD_BITS))?;
            self.add(set);
        }
        (self.sets.len() <= SETS_MAX).then_some(self.sets)
    }

    /// Cannot fail: `any` takes the remaining machines, and each remaining address goes to its route.
    fn complete_by_terms(
        mut self,
        named: &BTreeSet<&Term>,
        budget: &WorkBudget,
    ) -> BTreeSet<&'t Term> {
        let index = self.index;
        for set in named {
            if named.len() == 1 || budget.spend(index.members(set).len() / WORD_BITS).is_some() {
                self.add(set);
            }
        }
        self.add(&Term::Any);
        let external = self.uncovered.iter().filter_map(|at| index.all.get(at));
        self.sets.extend(external.flat_map(|endpoint| &endpoint.grouped_in));
        self.sets
    }
}

/// Returns true for a term that spans tags, groups and users.
fn is_broad(term: &Term) -> bool {
    matches!(term, Term::Any | Term::SameCvlan | Term::Cvlan(_) | Term::Personal)
}

/// The set of a selector that no grouping splits: external addresses, or the narrowest of its broad terms.
fn ungrouped_set(selector: &Selector) -> Option<Term> {
    let terms = || selector.0.iter();
    if !terms().all(is_broad) {
        return terms().find(|term| term.is_external()).cloned();
    }
    let narrowest = terms().filter(|term| matches!(term, Term::Cvlan(_) | Term::Personal)).max();
    Some(narrowest.cloned().unwrap_or(Term::Any))
}
