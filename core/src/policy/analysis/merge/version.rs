//! Matches pairs of endpoints against the rules of one version of a tenant.

use crate::id::CvlanId;
use crate::policy::analysis::merge::endpoints::Endpoint;
use crate::policy::interrupt::yield_point;
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::segments::{Carrier, Space};
use crate::policy::subject::Subject;
use crate::policy::topology::Topology;
use crate::state::TenantState;
use cvlan_base::policy::bits::Bits;
use cvlan_base::policy::port::Ports;
use std::cell::{Cell, OnceCell};
use std::collections::BTreeMap;

#[derive(Clone, Copy)]
pub(super) struct Pair {
    pub from: usize,
    pub to: usize,
    pub is_same_user: bool,
    /// One end is behind a router.
    pub is_routed: bool,
}

/// What the versions share.
pub(super) struct Frame<'f> {
    pub cvlan: CvlanId,
    pub space: &'f Space,
    pub endpoints: Vec<Endpoint<'f>>,
    /// The work so far, in matches of one endpoint against one rule.
    pub steps: &'f Cell<usize>,
}

/// A rule without its selectors.
#[derive(PartialEq)]
pub(super) struct Outcome {
    pub effect: Effect,
    pub ports: Ports,
    pub until_ms: u64,
}

pub(super) struct Version<'v> {
    frame: &'v Frame<'v>,
    tenant: &'v TenantState,
    policy: &'v Policy,
    rules: Vec<(&'v Rule, Outcome)>,
    topology: Topology,
    /// By block.
    carriers: BTreeMap<usize, Vec<Carrier>>,
    /// The rules that match each endpoint: in both roles, and with a peer of the same or of another user.
    matches: Vec<OnceCell<Bits>>,
}

impl<'v> Version<'v> {
    pub fn new(frame: &'v Frame<'v>, tenant: &'v TenantState, policy: &'v Policy) -> Self {
        let outcome = |rule: &Rule| Outcome {
            effect: rule.effect,
            ports: policy.ports(&rule.ports),
            until_ms: rule.until_ms.unwrap_or(u64::MAX),
        };
        let mut rules = Vec::from_iter(policy.rules.values().map(|it| (&**it, outcome(it))));
        rules.sort_by_key(|(rule, _)| &rule.name);
        let topology = Topology::of(tenant, frame.cvlan);
        let segments = frame.space.segments(tenant, std::slice::from_ref(&topology));
        let carriers = segments.into_iter().map(|it| (it.block, it.carriers)).collect();
        let matches = vec![OnceCell::new(); frame.endpoints.len() * 4];
        Self { frame, tenant, policy, rules, topology, carriers, matches }
    }

    pub fn outcomes(&self, pair: Pair) -> impl Iterator<Item = &Outcome> {
        self.frame.steps.update(|it| it + 1 + self.rules.len() / 512);
        let Pair { from, to, is_same_user, .. } = pair;
        let ends =
            self.rules_of(from, true, is_same_user).zip(self.rules_of(to, false, is_same_user));
        let common = ends.into_iter().flat_map(|(from, to)| from.common(to));
        common.filter_map(|at| Some(&self.rules.get(at)?.1))
    }

    /// The ports of the pair's allow rules, or of its deny rules.
    pub fn ports(&self, pair: Pair, effect: Effect, time_ms: u64) -> Ports {
        let mut ports = Ports::default();
        for outcome in self.outcomes(pair).filter(|it| it.effect == effect && it.until_ms > time_ms)
        {
            self.frame.steps.update(|it| it + 4);
            ports.add(&outcome.ports);
        }
        ports
    }

    pub fn open(&self, pair: Pair, time_ms: u64) -> Ports {
        self.ports(pair, Effect::Allow, time_ms).without(&self.ports(pair, Effect::Deny, time_ms))
    }

    /// The rules that match one end of a pair, sorted by name.
    pub fn rules_at(
        &self,
        at: usize,
        is_source: bool,
        is_same_user: bool,
    ) -> impl Iterator<Item = (&str, &Outcome)> {
        let indexes =
            self.rules_of(at, is_source, is_same_user).into_iter().flat_map(|it| it.iter());
        indexes.filter_map(|at| self.rules.get(at)).map(|(rule, outcome)| (&*rule.name, outcome))
    }

    fn rules_of(&self, at: usize, is_source: bool, is_same_user: bool) -> Option<&Bits> {
        let cell =
            self.matches.get(at * 4 + usize::from(is_source) * 2 + usize::from(is_same_user))?;
        let endpoint = self.frame.endpoints.get(at)?;
        Some(cell.get_or_init(|| self.match_rules(endpoint, is_source, is_same_user)))
    }

    fn match_rules(&self, endpoint: &Endpoint<'_>, is_source: bool, is_same_user: bool) -> Bits {
        yield_point();
        let subjects = self.subjects(endpoint, is_source);
        self.frame.steps.update(|it| it + self.rules.len() * subjects.len());
        let stranger = Subject::unknown(self.frame.cvlan);
        let mut matching = Bits::with_capacity(self.rules.len());
        for (at, (rule, _)) in self.rules.iter().enumerate() {
            let end = if is_source { &rule.pairs.from } else { &rule.pairs.to };
            let matches = |it: &Subject<'_>| {
                let peer = if is_same_user { it } else { &stranger };
                it.matched((self.policy, rule.effect), end, peer).is_some()
            };
            // Any router may become the active one.
            let is_matched = match rule.effect {
                Effect::Allow => subjects.iter().any(|(it, is_routed)| *is_routed && matches(it)),
                Effect::Deny => subjects.iter().all(|(it, _)| matches(it)),
            };
            if is_matched {
                matching.insert(at);
            }
        }
        matching
    }

    /// The endpoint behind each of its routers, and whether that router forwards in this direction.
    fn subjects<'s>(
        &'s self,
        endpoint: &'s Endpoint<'_>,
        is_source: bool,
    ) -> Vec<(Subject<'s>, bool)> {
        let external = |block: &usize, topology: &Topology, carrier, is_routed| {
            let address = self.frame.space.address(*block)?;
            Some((Subject::external(self.tenant, topology, address, carrier), is_routed))
        };
        match endpoint {
            Endpoint::Nodes { first, .. } => Vec::from_iter(
                self.tenant.nodes.get(first).map(|it| (Subject::new(self.tenant, it), true)),
            ),
            Endpoint::Later { node, groups, .. } => {
                vec![(Subject::joining(self.tenant, node, groups), true)]
            }
            Endpoint::Named(block) => {
                // Without routers, it inherits no selectors.
                let mut unrouted = Topology::default();
                unrouted.cvlan = self.frame.cvlan;
                Vec::from_iter(external(block, &unrouted, None, true))
            }
            Endpoint::Routed(block) => match self.carriers.get(block) {
                Some(all) => all
                    .iter()
                    .filter_map(|it| {
                        external(block, &self.topology, Some(it.node), it.is_inbound || !is_source)
                    })
                    .collect(),
                None => Vec::from_iter(external(block, &self.topology, None, false)),
            },
        }
    }
}
