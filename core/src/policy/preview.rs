//! Previews which connections a policy change would open and close.
//!
//! ```text
//!  rules before and after, each once ─► pairs of classes that a changed rule matches ─► allowed traffic before and after
//!  ─► pairs with equal gains or losses, together: all endpoints of one set towards all of another one
//! ```

use crate::id::NodeId;
use crate::policy::classes::{Bits, Class, Classes, Failover, Scope};
use crate::policy::conditions::{Entry, named_prefixes};
use crate::policy::explain::open_ports;
use crate::policy::memo::Memo;
use crate::policy::rule::{Policy, Rule};
use crate::policy::segments::{Space, routed, topologies};
use crate::policy::selector::Term;
use crate::state::TenantState;
use cvlan_base::policy::port::Ports;
use std::collections::BTreeMap;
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
#[derive(Debug)]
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
#[derive(Debug)]
pub struct Difference {
    /// The initiators.
    pub from: Machines,
    /// The responders.
    pub to: Machines,
    pub ports: Ports,
    /// Number of endpoint pairs.
    pub pairs: u64,
}

/// The effect of a policy change.
#[derive(Debug)]
pub struct Preview {
    /// Newly allowed connections, largest first, truncated if there are many.
    pub gains: Vec<Difference>,
    /// Newly blocked connections, likewise.
    pub losses: Vec<Difference>,
    /// Number of pairs that gain access. Pairs with external addresses count only if a policy has
    /// `subnet:`, `internet` or `routers: separate`; otherwise these addresses count as their
    /// router.
    pub pairs_gaining: u64,
    /// Number of pairs that lose access, counted likewise.
    pub pairs_losing: u64,
}

/// A rule of either policy, or of both.
pub(super) struct Compared<'p> {
    pub(super) rule: &'p Rule,
    pub(super) ports: Ports,
    pub(super) before: bool,
    pub(super) after: bool,
}

/// The rules of both policies. A rule is listed once if it has the same number and the same meaning in both.
fn compared<'p>(before: &'p Policy, after: &'p Policy, now_ms: u64) -> Vec<Compared<'p>> {
    let names = after.subnets.iter().filter(|(name, now)| before.subnets.get(*name) != Some(*now));
    let redefined: Vec<&str> = names.map(|(name, _)| name.as_str()).collect();
    let is_redefined = |term: &Term| matches!(term, Term::Subnet(name) if redefined.binary_search(&&**name).is_ok());
    let mut all: BTreeMap<(u32, bool), Compared<'p>> = BTreeMap::new();
    for (policy, is_after) in [(before, false), (after, true)] {
        for (number, rule) in policy.rules.iter().filter(|(_, rule)| rule.is_live(now_ms)) {
            let differs = before.routers != after.routers || rule.pairs.terms().any(is_redefined);
            let compared = all.entry((*number, is_after && differs)).or_insert_with(|| {
                let ports = policy.ports(&rule.ports);
                Compared { rule, ports, before: false, after: false }
            });
            compared.before |= !is_after;
            compared.after |= is_after;
        }
    }
    all.into_values().collect()
}

/// The ports of a difference, and whether its source and its destination are external.
type Kind = (Ports, (bool, bool));

/// Gains or losses, collected one source class at a time.
#[derive(Default)]
pub(super) struct DifferenceCollector {
    /// The current source class, and its destination classes.
    source: usize,
    destinations: BTreeMap<Kind, Vec<usize>>,
    /// The source classes that have the same difference towards the same destination classes.
    collected: BTreeMap<(Kind, Vec<usize>), Vec<usize>>,
    /// The number of class indexes in `collected`.
    size: usize,
    /// The pairs of the differences that did not fit.
    other_pairs: u64,
}

impl DifferenceCollector {
    /// Pairs arrive sorted.
    pub(super) fn add(&mut self, summary: &Summary<'_>, (from, to): (usize, usize), kind: Kind) {
        if from != self.source {
            self.finish_source(summary);
            self.source = from;
        }
        self.destinations.entry(kind).or_default().push(to);
    }

    fn finish_source(&mut self, summary: &Summary<'_>) {
        for key in std::mem::take(&mut self.destinations) {
            let has_capacity = self.size < COLLECTED_CLASSES_MAX;
            let ((_, is_external), to) = &key;
            if has_capacity && let Some(sources) = self.collected.get_mut(&key) {
                sources.push(self.source);
                self.size += 1;
            } else if has_capacity && self.collected.len() < COLLECTED_MAX {
                self.size += 1 + to.len();
                self.collected.insert(key, vec![self.source]);
            } else if summary.counts(*is_external) {
                self.other_pairs += summary.count_pairs(&[self.source], to, *is_external);
            }
        }
    }
}

/// What differs between two policies at `now_ms`, with the active routers. `after` comes from `before` by
/// [`Policy::with`].
pub fn preview(tenant: &TenantState, before: &Policy, after: &Policy, now_ms: u64) -> Preview {
    preview_with(tenant, (before, after), Failover::Ignored, now_ms)
}

/// Like [`preview`], with a choice of routers.
pub fn preview_with(
    tenant: &TenantState,
    (before, after): (&Policy, &Policy),
    failover: Failover,
    now_ms: u64,
) -> Preview {
    let rules = compared(before, after, now_ms);
    let mut changed = Bits::with_capacity(rules.len());
    let differs = rules.iter().enumerate().filter(|(_, rule)| rule.before != rule.after);
    differs.for_each(|(at, _)| changed.insert(at));
    let entries = rules.iter().map(|compared| match compared.before {
        true => Entry::rule(before, compared.rule),
        false => Entry { is_draft: true, ..Entry::rule(after, compared.rule) },
    });
    let (entries, topologies) = (entries.collect::<Vec<_>>(), topologies(tenant));
    let space = Space::cut(routed(&topologies).chain(named_prefixes(&entries)));
    let segments = space.segments(tenant, &topologies);
    let scope = Scope { machines: None, space: &space, segments: &segments, failover };
    let classes = Classes::of(tenant, &entries, scope);

    let counts_external = before.uses_addresses() || after.uses_addresses();
    let summary = Summary::new(tenant, &space, &classes, counts_external);
    let (mut gains, mut losses) = (DifferenceCollector::default(), DifferenceCollector::default());
    let mut cache: Memo<[Ports; 2]> = Memo::new();
    let is_external = |at: usize| classes.all.get(at).is_some_and(Class::is_external);
    classes.each_pair(&changed, |from, to, matching| {
        let [gained, lost] = cache.get(matching, |matching| {
            let left_open = |counts: fn(&Compared<'_>) -> bool| {
                let matching =
                    matching.iter().filter_map(|at| rules.get(at)).filter(|rule| counts(rule));
                open_ports(matching.map(|compared| (compared.rule.effect, &compared.ports)))
            };
            let (before, after) = (left_open(|rule| rule.before), left_open(|rule| rule.after));
            [after.without(&before), before.without(&after)]
        });
        for (found, ports) in [(&mut gains, gained), (&mut losses, lost)] {
            if !ports.is_empty() {
                let kind = (ports.clone(), (is_external(from), is_external(to)));
                found.add(&summary, (from, to), kind);
            }
        }
    });
    let (gains, pairs_gaining) = summary.differences(gains);
    let (losses, pairs_losing) = summary.differences(losses);
    Preview { gains, losses, pairs_gaining, pairs_losing }
}

/// Turns pairs of classes into differences.
pub(super) struct Summary<'s> {
    tenant: &'s TenantState,
    space: &'s Space,
    classes: &'s Classes<'s>,
    /// The class of each router and exit node.
    carriers: BTreeMap<NodeId, usize>,
    counts_external: bool,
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

    /// Whether such pairs count in the totals.
    fn counts(&self, is_external: (bool, bool)) -> bool {
        self.counts_external || is_external == (false, false)
    }

    /// The largest differences, and the number of all pairs.
    pub(super) fn differences(&self, mut found: DifferenceCollector) -> (Vec<Difference>, u64) {
        found.finish_source(self);
        let (mut sets, mut total) = (Vec::new(), found.other_pairs);
        for (((ports, is_external), to), from) in found.collected {
            let pairs = self.count_pairs(&from, &to, is_external);
            if self.counts(is_external) {
                total += pairs;
            }
            sets.push((pairs, ports, from, to));
        }
        sets.sort_by_key(|(pairs, ..)| std::cmp::Reverse(*pairs));
        let differences = sets.into_iter().take(REPORTED_MAX).map(|(pairs, ports, from, to)| {
            Difference { from: self.describe(&from), to: self.describe(&to), ports, pairs }
        });
        (differences.collect(), total)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::names::Names;
    use crate::testing::policy::{changed, names, policy, request, world};

    /// `2 [group:dba] to 1 [tag:db]: tcp/22`, for each difference.
    fn summarize(names: &Names<'_>, differences: &[Difference]) -> Vec<String> {
        let set = |set: &Machines| {
            let terms: Vec<_> = set.terms.iter().map(|term| names.text(term)).collect();
            format!("{} [{}]", set.count, terms.join(" "))
        };
        let text = |d: &Difference| format!("{} to {}: {}", set(&d.from), set(&d.to), d.ports);
        differences.iter().map(text).collect()
    }

    /// Rules after the change, gains, losses, and pairs of both.
    type Case<'a> = (&'a [&'a str], &'a [&'a str], &'a [&'a str], (u64, u64));

    #[test]
    fn machines_with_equal_differences_are_grouped() {
        let first = "within-cvlan allow all from any to same-cvlan";
        let udp = "udp allow udp/9 from any to any";
        let ssh = "ssh allow tcp/22 from group:dba to tag:db";
        let closed = "closed deny tcp from tag:ci to tag:db";
        let between =
            ["1 [cvlan:lab] to 4 [cvlan:net]: udp/9", "4 [cvlan:net] to 1 [cvlan:lab]: udp/9"];
        let all_but_ssh = [
            "3 [cvlan:net] to 3 [cvlan:net]: all",
            "1 [cvlan:net] to 3 [cvlan:net]: all",
            "2 [cvlan:net group:dba] to 1 [cvlan:net tag:db]: all but tcp/22",
        ];
        let cases: [Case<'_>; 5] = [
            (&[first], &[], &[], (0, 0)),
            (&[first, udp], &between, &[], (8, 0)),
            (&[], &[], &["4 [cvlan:net] to 4 [cvlan:net]: all"], (0, 12)),
            (&[ssh], &[], &all_but_ssh, (0, 12)),
            (&[first, closed], &[], &["1 [cvlan:net tag:ci] to 1 [cvlan:net tag:db]: tcp"], (0, 1)),
        ];
        let (w, before) = (world(), policy(&[first]));
        let names = names(&w, &before);
        for (rules, gains, losses, pairs) in cases {
            let after = changed(&w, &before, &request(rules)).unwrap();
            let found = preview(names.tenant, &before, &after, 0);
            assert_eq!(summarize(&names, &found.gains), gains, "{rules:?}");
            assert_eq!(summarize(&names, &found.losses), losses, "{rules:?}");
            assert_eq!((found.pairs_gaining, found.pairs_losing), pairs, "{rules:?}");
        }
    }

    #[test]
    fn only_a_few_machines_of_a_set_are_listed() {
        let (w, before) = (world(), policy(&["a allow all from any to same-cvlan"]));
        let after = changed(&w, &before, &request(&[])).unwrap();
        let found = preview(names(&w, &before).tenant, &before, &after, 0);
        let named: Vec<&str> = found.losses[0].to.names.iter().map(|name| &**name).collect();
        assert_eq!(named, ["ann-1", "ann-2", "ci", "db"]);
    }
}
