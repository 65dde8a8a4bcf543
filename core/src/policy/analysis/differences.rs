//! Groups pairs with equal gains or losses, and describes each group: all endpoints of one set towards all of another.

use crate::policy::analysis::class_set::SparseSet;
use crate::policy::analysis::explain::open_ports;
use crate::policy::analysis::pair_counter::PairCounter;
use crate::policy::classes::{Bits, Class, Classes};
use crate::policy::interrupt::yield_point;
use crate::policy::rule::Rule;
use crate::policy::segments::Space;
use crate::policy::selector::Term;
use crate::state::TenantState;
use cvlan_base::policy::port::Ports;
use foldhash::HashMap;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// Maximum number of gains, and of losses, that are reported.
pub(super) const REPORTED_MAX: usize = 100;
/// Maximum number of machines listed for a set.
const LISTED_MAX: usize = 5;
/// Maximum number of differences that are collected to find the largest. Later ones only count in the totals.
const COLLECTED_MAX: usize = 100_000;
/// Maximum number of sources and destination words in the collected differences.
const COLLECTED_SIZE_MAX: usize = 2_000_000;

/// A set of machines, or of external addresses.
#[derive(Debug, PartialEq)]
pub struct Machines {
    /// The number of machines, or of address ranges.
    pub count: usize,
    /// The terms used in rules that all of them match, and their CVLAN.
    pub terms: Vec<Term>,
    /// The names of some machines, or some of the address ranges.
    pub names: Vec<Arc<str>>,
    /// True for external addresses.
    pub is_external: bool,
}

/// The access that all machines of one set gain or lose to all machines of another.
#[derive(Debug, PartialEq)]
pub struct Difference {
    /// The initiators.
    pub from: Machines,
    /// The responders.
    pub to: Machines,
    pub ports: Ports,
    /// Number of endpoint pairs.
    pub pairs: u64,
}

/// A rule of either policy, or of both.
pub(super) struct Compared<'p> {
    pub(super) rule: &'p Rule,
    pub(super) ports: Ports,
    pub(super) before: bool,
    pub(super) after: bool,
}

impl Compared<'_> {
    pub(super) fn is_in_force(&self, is_after: bool) -> bool {
        if is_after { self.after } else { self.before }
    }
}

/// The ports that these matching rules leave open, after the change or before it.
pub(super) fn open_in(rules: &[Compared<'_>], matching: &Bits, is_after: bool) -> Ports {
    let rules =
        matching.iter().filter_map(|at| rules.get(at)).filter(|it| it.is_in_force(is_after));
    open_ports(rules.map(|compared| (compared.rule.effect, &compared.ports)))
}

/// The ports of a difference, and whether its source and its destination are external.
type Kind = (Rc<Ports>, (bool, bool));

/// The destination classes of one source, by their difference.
pub(super) type Destinations = BTreeMap<Kind, SparseSet>;

/// Gains or losses, collected one source class at a time.
#[derive(Default)]
pub(super) struct DifferenceCollector {
    /// The source classes that have the same difference towards the same destination classes.
    collected: BTreeMap<Kind, HashMap<SparseSet, Vec<usize>>>,
    /// The number of differences in `collected`.
    count: usize,
    /// The number of sources and destination words in `collected`.
    size: usize,
}

impl DifferenceCollector {
    pub(super) fn is_full(&self) -> bool {
        self.size >= COLLECTED_SIZE_MAX
    }

    /// Sources arrive sorted. A source's destinations include its own class if the rules match that pair.
    ///
    /// A single machine stays among many destinations. Otherwise a rule from `any` to `any` would have one difference for each machine.
    pub(super) fn add(&mut self, summary: &Summary<'_>, source: usize, destinations: Destinations) {
        for (kind, mut to) in destinations {
            if summary.is_single(source) && to.iter().nth(LISTED_MAX).is_none() {
                to.remove(source);
            }
            if self.is_full() || to.words().is_empty() {
                continue;
            }

            if let Some(sources) = self.collected.get_mut(&kind).and_then(|it| it.get_mut(&to)) {
                sources.push(source);
                self.size += 1;
            } else if self.count < COLLECTED_MAX {
                self.count += 1;
                self.size += 1 + to.words().len();
                self.collected.entry(kind).or_default().insert(to, vec![source]);
            }
        }
    }
}

/// Turns pairs of classes into differences.
pub(super) struct Summary<'s> {
    tenant: &'s TenantState,
    space: &'s Space,
    pub(super) classes: &'s Classes<'s>,
    pub(super) counter: PairCounter<'s>,
    /// Whether pairs with an external end count in the totals.
    pub(super) counts_external: bool,
}

impl<'s> Summary<'s> {
    pub(super) fn new(
        tenant: &'s TenantState,
        space: &'s Space,
        classes: &'s Classes<'s>,
        counts_external: bool,
    ) -> Self {
        Self { tenant, space, classes, counter: PairCounter::new(&classes.all), counts_external }
    }

    fn is_single(&self, class: usize) -> bool {
        self.classes.all.get(class).is_some_and(|class| class.members.len() == 1)
    }

    /// Removes a machine from its own destinations if no other source shares them. It may then join other sources.
    fn remove_lone_sources(&self, differences: &mut HashMap<SparseSet, Vec<usize>>) {
        let lone = differences.extract_if(
            |to, from| matches!(**from, [source] if self.is_single(source) && to.contains(source)),
        );
        for (mut to, from) in Vec::from_iter(lone) {
            from.iter().for_each(|source| to.remove(*source));
            differences.entry(to).or_default().extend(from);
        }
        differences.values_mut().for_each(|sources| sources.sort_unstable());
    }

    /// The differences with the most pairs.
    pub(super) fn largest(&self, mut found: DifferenceCollector) -> Vec<Difference> {
        let mut sets = Vec::with_capacity(found.count);
        for (kind, differences) in &mut found.collected {
            self.remove_lone_sources(differences);
            for (to, from) in &*differences {
                yield_point();
                sets.push((Reverse(self.counter.count_between(from, to)), kind, to, from));
            }
        }
        keep_first_sorted(&mut sets, REPORTED_MAX);

        let differences =
            sets.into_iter().map(|(Reverse(pairs), (ports, _), to, from)| Difference {
                from: self.describe(from.iter().copied()),
                to: self.describe(to.iter()),
                ports: Ports::clone(ports),
                pairs,
            });
        differences.collect()
    }

    fn describe(&self, set: impl Iterator<Item = usize>) -> Machines {
        let classes: Vec<&Class> = set.filter_map(|at| self.classes.all.get(at)).collect();
        let members = classes.iter().flat_map(|class| &class.members);
        let terms = self.classes.shared_terms(&classes);
        if classes.iter().any(|class| class.is_external()) {
            let ranges =
                self.space.describe_routed(&members.filter_map(|member| member.block).collect());
            let names = ranges.iter().take(LISTED_MAX).map(|range| range.to_string().into());
            return Machines {
                count: ranges.len(),
                terms,
                names: names.collect(),
                is_external: true,
            };
        }
        let nodes = members.filter_map(|member| self.tenant.nodes.get(&member.node));
        let mut names: Vec<Arc<str>> =
            nodes.take(LISTED_MAX).map(|node| node.name.clone()).collect();
        names.sort();
        let count = classes.iter().map(|class| class.members.len()).sum();
        Machines { count, terms, names, is_external: false }
    }
}

/// Equals sorting and then truncating, but does not sort the items that it drops.
fn keep_first_sorted<T: Ord>(items: &mut Vec<T>, count: usize) {
    if items.len() > count {
        items.select_nth_unstable(count);
        items.truncate(count);
    }
    items.sort_unstable();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn the_kept_items_are_the_first_of_a_full_sort() {
        let mut rng = Rng(3);
        for len in 0..3 * REPORTED_MAX {
            let mut items = Vec::from_iter((0..len).map(|_| rng.below(200)));
            let mut expected = items.clone();
            expected.sort_unstable();
            expected.truncate(REPORTED_MAX);

            keep_first_sorted(&mut items, REPORTED_MAX);
            assert_eq!(items, expected, "{len} items");
        }
    }
}
