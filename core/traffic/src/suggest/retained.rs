//! Keeps the access that recorded traffic cannot justify: where records are missing, where a role has passed on, and where a test requires it.

use crate::address_classes::FAMILIES;
use crate::evaluator::{Evaluator, LiveRule};
use crate::recording::{Host, Target};
use crate::suggest::evidence::Evidence;
use crate::suggest::generalize::Generalizer;
use crate::suggest::narrowing::{
    Derived, Grant, Purpose, intersect, ports_with, without_same_cvlan,
};
use crate::suggest::vocabulary::whole_route;
use crate::unobserved::{SilentEnd, SilentEndpoints};
use cvlan_core::id::CvlanId;
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::rule::{Effect, LIST_MAX, Rule, Test};
use cvlan_core::policy::selector::{End, Selector, Term};
use cvlan_core::policy::subnet::Routers;
use std::collections::{BTreeMap, BTreeSet};

/// Returns true for a permanent allow. All other rules stay as they are.
pub(super) fn is_parent(rule: &Rule) -> bool {
    rule.effect == Effect::Allow && rule.until_ms.is_none()
}

/// By index, the ports on which a parent has allowed nodes that it does not match today.
///
/// Such a rule names a role, such as a group on call. Its next holder needs the access before any record shows that.
pub(super) fn passed_on(
    evaluator: &Evaluator<'_>,
    evidence: &Evidence<'_>,
) -> BTreeMap<usize, Ports> {
    let mut found = BTreeMap::<_, Ports>::new();
    for exchange in evidence.all() {
        let pair_today = evaluator.recording.update(exchange.last_pair, |_| true);
        let today = evaluator.paths(pair_today);
        let former = exchange.pairs().filter(|pair| *pair != pair_today);
        let allowing = former
            .flat_map(|pair| evaluator.paths(pair))
            .flat_map(|path| path.allowing(exchange.target));
        for live in
            allowing.chain(evaluator.recorded_rules(exchange)).filter(|it| is_parent(it.rule))
        {
            if today.is_empty()
                || today.iter().flat_map(|path| &path.rules).any(|it| it.index == live.index)
            {
                continue;
            }
            let ports = match exchange.target {
                Target::Port(port) if live.ports.contains(port) => ports_with(port),
                Target::Port(_) => continue,
                Target::Ping | Target::Folded => live.ports.clone(),
            };
            found.entry(live.index).or_default().add(&ports);
        }
    }
    found
}

impl<'s> Generalizer<'_, 's> {
    pub(super) fn passed_on_rules(&self) -> Vec<Derived<'s>> {
        let rules = self.parents().filter_map(|&LiveRule { index, rule, .. }| {
            let ports = self.port_names.list(rule, self.passed_on.get(&index)?);
            let [from, to] =
                [&rule.pairs.from, &rule.pairs.to].map(|end| end.any_of.iter().cloned().collect());
            Some(Grant { from, to, ports }.into_rules(rule, Purpose::PassedOn))
        });
        rules.flatten().collect()
    }

    fn parents(&self) -> impl Iterator<Item = &LiveRule<'s>> {
        self.evaluator.rules.iter().filter(|live| is_parent(live.rule))
    }

    /// Each parent, for sources in the CVLANs without flow logs. That includes their future nodes.
    pub(super) fn unlogged_rules(&self) -> Vec<Derived<'s>> {
        let cvlans = &self.evaluator.recording.unlogged;
        let rules = self.parents().flat_map(|&LiveRule { rule, .. }| {
            yield_point();
            let sources = rule.pairs.from.any_of.iter();
            let from = sources.flat_map(|it| cvlans.iter().flat_map(|id| self.in_cvlan(it, *id)));
            let destinations = rule.pairs.to.any_of.iter();
            let to = destinations.filter(|it| cvlans.iter().any(|id| self.may_be_in(it, *id)));
            Grant { from: from.collect(), to: to.cloned().collect(), ports: rule.ports.clone() }
                .into_rules(rule, Purpose::Unlogged)
        });
        rules.collect()
    }

    fn may_be_in(&self, selector: &Selector, cvlan: CvlanId) -> bool {
        let nodes = &self.evaluator.tenant.nodes;
        selector.0.iter().all(|term| match term {
            Term::Cvlan(id) => *id == cvlan,
            Term::Node(id) => nodes.get(id).is_some_and(|node| node.cvlan == cvlan),
            _ => true,
        })
    }

    fn in_cvlan(&self, selector: &Selector, cvlan: CvlanId) -> Vec<Selector> {
        if !self.may_be_in(selector, cvlan) {
            return Vec::new();
        }
        let policy = self.evaluator.policy;
        let mut parts = vec![selector.0.clone()];
        // In this mode `any` matches external addresses, and `cvlan:` alone does not.
        if selector.is_any() && policy.routers == Routers::Separate {
            parts.extend(FAMILIES.map(|family| vec![Term::Prefix(family)]));
        }
        let limited = parts.into_iter().filter_map(|mut terms| {
            terms.retain(|term| *term != Term::Cvlan(cvlan));
            terms.push(Term::Cvlan(cvlan));
            intersect(policy, selector, &Selector(terms))
        });
        limited.collect()
    }

    /// Each parent, between the nodes of the other CVLANs that do not report, or have lost the records of the same time.
    pub(super) fn unobserved_rules(&self) -> Vec<Derived<'s>> {
        let recording = self.evaluator.recording;
        let tenant = self.evaluator.tenant;
        let nodes = recording
            .unobserved
            .iter()
            .chain(recording.losses.keys())
            .filter_map(|id| recording.node(tenant, *id));
        let nodes = nodes.filter(|node| self.vocabulary.exists(node) || !node.tags.is_empty());
        let nodes = nodes.filter(|node| !recording.unlogged.contains(&node.cvlan));
        let silent = SilentEndpoints::of(self.evaluator, &nodes.map(|node| node.id).collect());

        let mut rules = Vec::new();
        for live in self.parents() {
            let mut by_cvlan = BTreeMap::<_, Vec<_>>::new();
            for end in silent.ends(live, |a, b| recording.share_gap(a, b)) {
                by_cvlan.entry(end.endpoint.node.cvlan).or_default().push(end);
            }
            for ends in by_cvlan.into_values() {
                let [from, to] = [true, false].map(|is_source| {
                    let ends = ends.iter().filter(|end| end.role.is_source == is_source);
                    self.select_silent(live.rule, &Vec::from_iter(ends))
                });
                let grant = Grant { from, to, ports: live.rule.ports.clone() };
                rules.extend(grant.into_rules(live.rule, Purpose::Unobserved));
            }
        }
        rules
    }

    /// Names single nodes while they fit into one list, because a tag or an owner would include nodes that do report.
    fn select_silent(&self, parent: &'s Rule, ends: &[&SilentEnd<'s>]) -> BTreeSet<Selector> {
        let machines = ends.iter().map(|end| &end.endpoint).filter(|it| it.behind.is_none());
        let nodes = BTreeMap::from_iter(machines.map(|it| (Host::Node(it.node.id), it.node)));
        let chosen = match nodes.len() {
            ..=LIST_MAX => {
                nodes.iter().map(|(host, it)| (*host, self.vocabulary.node(*host, it))).collect()
            }
            _ => self.vocabulary.cover_nodes(&nodes),
        };
        let selectors = ends.iter().filter_map(|SilentEnd { endpoint, role }| {
            let wanted = match endpoint.behind {
                Some(behind) => whole_route(behind.route),
                None => chosen.get(&Host::Node(endpoint.node.id))?.clone(),
            };
            let within = self.evaluator.selector(parent, endpoint, *role)?;
            self.narrow(within, &wanted, endpoint.node.cvlan)
        });
        selectors.collect()
    }

    /// The part of each parent that an allow test asserts. A parent that covers the whole test makes the others unnecessary.
    pub(super) fn test_rules(&self, index: usize, test: &Test) -> Vec<Derived<'s>> {
        let tested = self.evaluator.policy.ports(&test.ports);
        let mut rules = Vec::new();
        for live in self.parents().filter(|live| live.ports.overlaps(&tested)) {
            yield_point();
            let parent = live.rule;
            let common = tested.without(&tested.without(&live.ports));
            let from = self.intersect_ends(&parent.pairs.from, &test.pairs.from);
            let to = self.intersect_ends(&parent.pairs.to, &test.pairs.to);
            let is_whole = common == tested
                && parent.pairs.from.except.is_empty()
                && parent.pairs.to.except.is_empty()
                && test.pairs.from.any_of.iter().all(|it| from.contains(it))
                && test.pairs.to.any_of.iter().all(|it| to.contains(it));

            let grant = Grant { from, to, ports: self.port_names.list(parent, &common) };
            let derived = grant.into_rules(parent, Purpose::Test(index));
            if is_whole {
                return derived;
            }
            rules.extend(derived);
        }
        rules
    }

    fn intersect_ends(&self, parent: &End, tested: &End) -> BTreeSet<Selector> {
        let has_one_cvlan = self.evaluator.tenant.cvlans.len() == 1;
        let mut all = BTreeSet::new();
        for wanted in &tested.any_of {
            let parts = parent.any_of.iter().filter_map(|it| {
                let part = intersect(self.evaluator.policy, it, wanted)?;
                Some(if has_one_cvlan { without_same_cvlan(part) } else { part })
            });
            let parts = Vec::from_iter(parts);
            all.extend(if parts.contains(wanted) { vec![wanted.clone()] } else { parts });
        }
        all
    }
}
