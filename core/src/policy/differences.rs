//! Groups pairs with equal gains or losses, and describes each group: all endpoints of one set towards all of another.

use crate::id::NodeId;
use crate::policy::classes::{Bits, Class, Classes};
use crate::policy::explain::open_ports;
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
const REPORTED_MAX: usize = 100;
/// Maximum number of machines listed for a set.
const LISTED_MAX: usize = 5;
/// Maximum number of differences that are collected to find the largest. Later ones only count in the totals.
const COLLECTED_MAX: usize = 100_000;
/// Maximum number of class indexes in the collected differences.
const COLLECTED_CLASSES_MAX: usize = 4_000_000;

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

/// The sorted destination classes of one source, by their difference.
pub(super) type Destinations = BTreeMap<Kind, Vec<usize>>;

/// Gains or losses, collected one source class at a time.
#[derive(Default)]
pub(super) struct DifferenceCollector {
    /// The source classes that have the same difference towards the same destination classes.
    collected: BTreeMap<Kind, HashMap<Vec<usize>, Vec<usize>>>,
    /// The number of differences in `collected`.
    count: usize,
    /// The number of class indexes in `collected`.
    size: usize,
}

impl DifferenceCollector {
    pub(super) fn is_full(&self) -> bool {
        self.size >= COLLECTED_CLASSES_MAX
    }

    /// Sources arrive sorted.
    pub(super) fn add(&mut self, source: usize, destinations: Destinations) {
        for (kind, to) in destinations {
            if self.is_full() {
                return;
            }
            if let Some(sources) = self.collected.get_mut(&kind).and_then(|it| it.get_mut(&to)) {
                sources.push(source);
                self.size += 1;
            } else if self.count < COLLECTED_MAX {
                self.count += 1;
                self.size += 1 + to.len();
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
    /// The class of each router and exit node.
    carriers: BTreeMap<NodeId, usize>,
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
        let mut carriers: BTreeMap<NodeId, usize> =
            tenant.routes.values().map(|route| (route.via, 0)).collect();
        for (at, class) in classes.all.iter().enumerate().filter(|(_, c)| !c.is_external()) {
            for member in &class.members {
                carriers.entry(member.node).and_modify(|class| *class = at);
            }
        }
        Self { tenant, space, classes, carriers, counts_external }
    }

    fn resolve(&self, indexes: &[usize]) -> Vec<&'s Class> {
        indexes.iter().filter_map(|at| self.classes.all.get(*at)).collect()
    }

    /// Counts the pairs between two sorted sets of classes. A node does not pair with itself or
    /// with addresses behind it.
    fn count_pairs(&self, from: &[usize], to: &[usize], is_external: (bool, bool)) -> u64 {
        let size =
            |set: &[usize]| -> usize { self.resolve(set).iter().map(|c| c.members.len()).sum() };
        let nodes = |set: &[usize]| -> Vec<NodeId> {
            let members = self.resolve(set).into_iter().flat_map(|class| &class.members);
            members.map(|member| member.node).collect()
        };
        let carried_by = |external: &[usize], machines: &[usize]| {
            let classes = nodes(external).into_iter().filter_map(|node| self.carriers.get(&node));
            classes.filter(|at| machines.binary_search(at).is_ok()).count()
        };
        let same_node: usize = match is_external {
            (false, false) => {
                let both = from.iter().copied().filter(|at| to.binary_search(at).is_ok());
                size(&both.collect::<Vec<_>>())
            }
            (true, false) => carried_by(from, to),
            (false, true) => carried_by(to, from),
            (true, true) => {
                let mut sources: BTreeMap<NodeId, usize> = BTreeMap::new();
                nodes(from).into_iter().for_each(|node| *sources.entry(node).or_default() += 1);
                nodes(to).iter().filter_map(|node| sources.get(node)).sum()
            }
        };
        size(from) as u64 * size(to) as u64 - same_node as u64
    }

    /// The differences with the most pairs.
    pub(super) fn largest(&self, found: DifferenceCollector) -> Vec<Difference> {
        let mut sets = Vec::with_capacity(found.count);
        for (kind, differences) in &found.collected {
            for (to, from) in differences {
                yield_point();
                sets.push((Reverse(self.count_pairs(from, to, kind.1)), kind, to, from));
            }
        }
        sets.sort_unstable();

        let differences =
            sets.into_iter().take(REPORTED_MAX).map(|(Reverse(pairs), (ports, _), to, from)| {
                Difference {
                    from: self.describe(from),
                    to: self.describe(to),
                    ports: Ports::clone(ports),
                    pairs,
                }
            });
        differences.collect()
    }

    fn describe(&self, set: &[usize]) -> Machines {
        let classes = self.resolve(set);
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
