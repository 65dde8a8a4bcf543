//! One evaluation of a policy's tests.
//!
//! Single rules prove most tests. A sweep finds the failing pairs of the others, and only the first such pair is evaluated.

use crate::policy::analysis::explain::open_ports;
use crate::policy::analysis::layers::Layer;
use crate::policy::analysis::matrix::{Matrix, Partners};
use crate::policy::analysis::memo::Memo;
use crate::policy::analysis::sweep::{Shape, Sweep, relevant};
use crate::policy::classes::{Bits, Classes, Failover, Member, Scope, first_pair};
use crate::policy::conditions::Entry;
use crate::policy::interrupt::yield_point;
use crate::policy::rule::{Effect, Policy, Rule, Test};
use crate::policy::segments::{Segment, Space};
use crate::policy::topology::Topology;
use crate::state::TenantState;
use cvlan_base::policy::port::Ports;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// Maximum number of expiry times that are tried for one pair, besides the last.
pub(super) const EXPIRIES_MAX: usize = 8;

/// A tenant's policy and machines at one point in time.
#[derive(Clone, Copy)]
pub struct PolicySnapshot<'s> {
    /// Machines, groups and tags.
    pub tenant: &'s TenantState,
    pub policy: &'s Policy,
}

impl<'s> PolicySnapshot<'s> {
    /// The live rules, then the tests.
    pub(super) fn entries(self, now_ms: u64) -> Vec<Entry<'s>> {
        let policy = self.policy;
        let rules = policy.live(now_ms).map(|rule| Entry::rule(policy, rule));
        rules.chain(policy.tests.iter().map(|test| Entry::test(policy, test))).collect()
    }
}

/// The tests that fail for a pair, by ascending index, each with the ports that it fails on.
pub(super) type Failures = Rc<[(usize, Ports)]>;

/// One pair for which a test fails.
pub(super) struct Failure<'f> {
    pub(super) test: &'f Test,
    /// The rule that contradicts the test; `None` if an allow is missing.
    pub(super) rule: Option<&'f str>,
    pub(super) from: String,
    pub(super) to: String,
    pub(super) ports: &'f Ports,
}

fn describe_ports(Failure { test, rule, from, to, ports }: &Failure<'_>) -> String {
    match (test.expect, rule) {
        (Effect::Deny, Some(rule)) => format!("rule {rule} allows {from} to reach {to} on {ports}"),
        (Effect::Allow, Some(rule)) => {
            format!("rule {rule} blocks {from} from reaching {to} on {ports}")
        }
        (_, None) => format!("no rule allows {from} to reach {to} on {ports}"),
    }
}

pub(super) struct TestRun<'s> {
    pub(super) snapshot: PolicySnapshot<'s>,
    space: &'s Space,
    pub(super) segments: Vec<Segment>,
    pub(super) entries: Vec<Entry<'s>>,
    pub(super) classes: Classes<'s>,
    matrix: OnceCell<Matrix>,
    /// The live rules. The entries of the tests follow theirs.
    pub(super) rules: Vec<(&'s Arc<Rule>, Ports)>,
    pub(super) tests: Vec<(&'s Test, Ports)>,
    pub(super) describe: fn(&Failure<'_>) -> String,
}

impl<'s> TestRun<'s> {
    pub(super) fn new(
        snapshot: PolicySnapshot<'s>,
        space: &'s Space,
        topologies: &[Topology],
        now_ms: u64,
    ) -> Self {
        let PolicySnapshot { tenant, policy } = snapshot;
        let segments = space.segments(tenant, topologies);
        let scope =
            Scope { machines: None, space, segments: &segments, failover: Failover::Included };
        let entries = snapshot.entries(now_ms);
        let classes = Classes::for_matrix(tenant, &entries, scope);
        let rules = policy.live(now_ms).map(|rule| (rule, policy.ports(&rule.ports))).collect();
        let tests = policy.tests.iter().map(|test| (test, policy.ports(&test.ports))).collect();
        Self {
            snapshot,
            space,
            segments,
            entries,
            classes,
            matrix: OnceCell::new(),
            rules,
            tests,
            describe: describe_ports,
        }
    }

    pub(super) fn matrix(&self) -> &Matrix {
        self.matrix.get_or_init(|| Matrix::of(&self.classes, &self.entries))
    }

    pub(super) fn rule_shapes<'m>(&self, matrix: &'m Matrix) -> Vec<Shape<'m>> {
        let rules = self.rules.iter().zip(&matrix.areas).enumerate();
        rules.map(|(at, ((rule, ports), area))| Shape::rule(at, rule.effect, ports, area)).collect()
    }

    /// The probe that hits the pairs for which a test fails. An SSH test has no ports, and no probe.
    pub(super) fn probe<'m>(&self, matrix: &'m Matrix, at: usize) -> Option<Shape<'m>> {
        let (test, ports) = self.tests.get(at).filter(|(test, _)| !test.ports.is_empty())?;
        let layer = if test.expect == Effect::Deny { Layer::Open } else { Layer::Closed };
        Some(Shape::new(at, layer, ports, matrix.areas.get(self.rules.len() + at)?))
    }

    /// The probes of the tests that single rules do not prove.
    pub(super) fn unproven<'m>(&'m self, rules: &[Shape<'m>]) -> Vec<Shape<'m>> {
        let probes = self.tests.iter().enumerate().filter_map(|(at, (test, _))| {
            self.probe(self.matrix(), at).filter(|probe| !probe.is_proven(test.expect, rules))
        });
        probes.collect()
    }

    /// The tests that fail, each with a description of its first failing pair.
    pub(super) fn failing(&self) -> BTreeMap<usize, String> {
        let rules = self.rule_shapes(self.matrix());
        let mut cache = Memo::new();
        self.search(self.unproven(&rules), &rules, |from, to, failing| {
            let members = |at: usize| self.classes.all.get(at).map(|class| &class.members);
            let pair = members(from).zip(members(to)).and_then(|(a, b)| first_pair(a, b));
            for (test, ports) in
                &*self.failures(self.matrix().matching_entries(from, to), &mut cache)
            {
                failing.entry(*test).or_insert_with(|| {
                    pair.and_then(|pair| self.reason(*test, (from, to), pair, ports))
                        .unwrap_or_default()
                });
            }
        })
    }

    /// The passing deny tests that fail once a deny has expired, each with the name of such a deny.
    pub(super) fn expiring(&self, failing: &BTreeMap<usize, String>) -> BTreeMap<usize, Arc<str>> {
        let end_ms =
            |shape: &Shape<'_>| self.rules.get(shape.id).and_then(|(rule, _)| rule.until_ms);
        let shapes = self.rule_shapes(self.matrix()).into_iter();
        let (expiring, mut rules): (Vec<_>, Vec<_>) =
            shapes.partition(|it| it.layer == Layer::Deny && end_ms(it).is_some());
        if expiring.is_empty() {
            return BTreeMap::new();
        }
        // Only an allow that outlives a deny can open a port later.
        rules.retain(|rule| {
            yield_point();
            let mut outlived = expiring
                .iter()
                .filter(|deny| end_ms(rule).is_none() || end_ms(deny) < end_ms(rule));
            rule.layer == Layer::Deny || outlived.any(|deny| deny.may_intersect(rule))
        });
        let mut probes = self.unproven(&rules);
        probes.retain(|probe| probe.layer == Layer::Open && !failing.contains_key(&probe.id));

        let mut seen = Memo::new();
        let mut found = self.search(probes, &rules, |from, to, found| {
            seen.get(self.matrix().matching_entries(from, to), |matching| {
                self.add_expiring(matching, found)
            });
        });
        found.retain(|test, _| !failing.contains_key(test));
        found
    }

    /// Adds the deny tests that an expiry breaks for a pair that matches these entries.
    fn add_expiring(&self, matching: &Bits, found: &mut BTreeMap<usize, Arc<str>>) {
        let rules = || matching.iter().filter_map(|at| self.rules.get(at));
        let denies = || rules().filter(|(rule, _)| rule.effect == Effect::Deny);
        let ends: BTreeSet<u64> = denies().filter_map(|(rule, _)| rule.until_ms).collect();
        for end_ms in ends.iter().take(EXPIRIES_MAX).chain(ends.last()) {
            let live = rules().filter(|(rule, _)| rule.is_live(*end_ms));
            let open = open_ports(live.map(|(rule, ports)| (rule.effect, ports)));
            for at in matching.iter().filter_map(|at| at.checked_sub(self.rules.len())) {
                let test = self.tests.get(at).filter(|(test, _)| test.expect == Effect::Deny);
                let Some((_, tested_ports)) = test else { continue };
                let opened = tested_ports.without(&tested_ports.without(&open));
                let mut ended = denies().filter(|(rule, _)| !rule.is_live(*end_ms));
                if let Some((rule, _)) = ended.find(|(_, ports)| ports.overlaps(&opened)) {
                    found.entry(at).or_insert_with(|| rule.name.clone());
                }
            }
        }
    }

    /// Visits in order the pairs that a probe hits. A probe ends when `visit` adds a result for its test.
    fn search<'m, T>(
        &'m self,
        probes: Vec<Shape<'m>>,
        rules: &[Shape<'m>],
        mut visit: impl FnMut(usize, usize, &mut BTreeMap<usize, T>),
    ) -> BTreeMap<usize, T> {
        let mut sweep = Sweep::new(&[self.matrix()], [relevant(rules, &probes), probes].concat());
        let partners = Partners::new(&self.classes.all);
        let mut found = BTreeMap::new();
        for from in sweep.sources().iter() {
            let mut remaining = sweep.hits(from, &partners.of(from));
            for to in remaining.clone().iter() {
                let known = found.len();
                if remaining.contains(to) {
                    visit(from, to, &mut found);
                }
                if found.len() > known {
                    sweep.retain_probes(|test| !found.contains_key(&test));
                    remaining = sweep.hits(from, &remaining);
                }
            }
        }
        found
    }

    /// The failures of a pair that matches these entries. Cached, because many pairs match the same
    /// entries.
    pub(super) fn failures(&self, matching: Bits, cache: &mut Memo<Failures>) -> Failures {
        let failures = cache.get(matching, |matching| {
            let rules = matching.iter().filter_map(|at| self.rules.get(at));
            let open = open_ports(rules.map(|(rule, ports)| (rule.effect, ports)));
            let failure = |at: usize| {
                let (test, tested_ports) = self.tests.get(at)?;
                let closed = tested_ports.without(&open);
                let ports = match test.expect {
                    Effect::Allow => closed,
                    Effect::Deny => tested_ports.without(&closed),
                };
                (!ports.is_empty()).then_some((at, ports))
            };
            let tests = matching.iter().filter_map(|at| at.checked_sub(self.rules.len()));
            tests.filter_map(failure).collect()
        });
        failures.clone()
    }

    fn name(&self, member: Member) -> Option<String> {
        let node = &self.snapshot.tenant.nodes.get(&member.node)?.name;
        let Some(block) = member.block else { return Some(node.to_string()) };
        let addresses = self.space.describe(&BTreeSet::from([block])).pop()?;
        Some(format!("{addresses} (via {node})"))
    }

    /// Describes why a test fails for a pair, with the ports and the rule.
    pub(super) fn reason(
        &self,
        test: usize,
        (from, to): (usize, usize),
        (source, destination): (Member, Member),
        ports: &Ports,
    ) -> Option<String> {
        let test = self.tests.get(test)?.0;
        let matching = self.matrix().matching_entries(from, to);
        let mut rules = matching.iter().filter_map(|at| self.rules.get(at));
        let rule = rules
            .find(|(rule, rule_ports)| rule.effect != test.expect && rule_ports.overlaps(ports));
        let (from, to) = (self.name(source)?, self.name(destination)?);
        let rule = rule.map(|(rule, _)| &*rule.name);
        Some((self.describe)(&Failure { test, rule, from, to, ports }))
    }
}
