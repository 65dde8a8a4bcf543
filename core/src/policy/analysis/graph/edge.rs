//! Turns the tally of an edge into its ports and rules.

use crate::policy::analysis::differences::{Compared, open_in};
use crate::policy::analysis::graph::tally::Tally;
use crate::policy::analysis::graph::work::WorkBudget;
use crate::policy::classes::Bits;
use crate::policy::rule::Effect;
use cvlan_base::policy::port::Ports;

/// What an edge states about its ports. Edges are evaluated in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EdgeVerdict {
    /// The draft closes them.
    Loss,
    /// The draft opens them.
    Gain,
    /// A deny matches them, and overrides an allow for at least one pair. They are closed with and without the draft.
    Deny,
    /// They are open with and without the draft.
    Allow,
}

impl EdgeVerdict {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Loss => "loss",
            Self::Gain => "gain",
            Self::Deny => "deny",
            Self::Allow => "allow",
        }
    }

    pub(super) fn is_change(self) -> bool {
        matches!(self, Self::Loss | Self::Gain)
    }

    pub(super) fn caused_by(rule: &Compared<'_>) -> impl Iterator<Item = Self> + use<> {
        let allows = rule.rule.effect == Effect::Allow;
        let change = if allows == rule.after { Self::Gain } else { Self::Loss };
        let lasting = if allows { Self::Allow } else { Self::Deny };
        [(rule.before != rule.after).then_some(change), rule.after.then_some(lasting)]
            .into_iter()
            .flatten()
    }
}

/// The extent to which a verdict holds between two sets.
#[derive(Debug, Default)]
pub struct EdgeAccess {
    /// The ports that have the verdict for at least one pair, because of the edge's own rules.
    pub ports: Ports,
    /// Those of `ports` that have it for every pair, because of any rule.
    pub common_ports: Ports,
    /// The number of pairs that have the verdict on at least one of `ports`.
    pub pairs: u64,
    pub possible_pairs: u64,
    /// Indexes of the graph's rules: the edge's own, then the denies and the allows that also decide their ports.
    pub rules: Vec<usize>,
}

pub(super) struct EdgeQuestion<'q> {
    pub(super) rules: &'q [Compared<'q>],
    /// The edge's own rules, sorted.
    pub(super) causes: &'q [usize],
    pub(super) verdict: EdgeVerdict,
    /// Other ports are ignored.
    pub(super) ports: &'q Ports,
}

pub(super) fn intersect(one: &Ports, other: &Ports) -> Ports {
    one.without(&one.without(other))
}

impl EdgeQuestion<'_> {
    /// `None` if the work exceeds the budget.
    pub(super) fn evaluate(&self, tally: &Tally, budget: &WorkBudget) -> Option<EdgeAccess> {
        let is_cause = |at: &usize| self.causes.binary_search(at).is_ok();
        let mut access = EdgeAccess::default();
        let mut matched = Bits::with_capacity(self.rules.len());
        let mut results = Vec::with_capacity(tally.len());
        for (matching, pairs) in tally {
            let operands = matching.iter().filter_map(|at| self.rules.get(at)).map(|it| &it.ports);
            budget.spend_on_ports(operands.chain([&access.ports, self.ports]))?;
            let ports = intersect(&self.ports_with_verdict(matching), self.ports);
            let mut caused = intersect(&ports, &self.ports_of(matching.iter().filter(is_cause)));
            if self.verdict == EdgeVerdict::Deny {
                caused = intersect(&caused, &self.ports_with_effect(matching, Effect::Allow));
            }
            access.ports.add(&caused);
            matched.add(matching);
            results.push((ports, pairs.unsigned_abs()));
        }

        access.common_ports = access.ports.clone();
        for (ports, pairs) in results {
            access.common_ports = intersect(&access.common_ports, &ports);
            access.pairs += if ports.overlaps(&access.ports) { pairs } else { 0 };
            access.possible_pairs += pairs;
        }

        let rule = |at: &usize| self.rules.get(*at);
        access.rules.extend(
            matched.iter().filter(|at| rule(at).is_some_and(|it| it.ports.overlaps(self.ports))),
        );
        access.rules.sort_by_key(|at| {
            (!is_cause(at), rule(at).is_some_and(|it| it.rule.effect == Effect::Allow))
        });
        Some(access)
    }

    fn ports_with_verdict(&self, matching: &Bits) -> Ports {
        let before = open_in(self.rules, matching, false);
        let after = open_in(self.rules, matching, true);
        match self.verdict {
            EdgeVerdict::Loss => before.without(&after),
            EdgeVerdict::Gain => after.without(&before),
            EdgeVerdict::Allow => intersect(&before, &after),
            EdgeVerdict::Deny => self.ports_with_effect(matching, Effect::Deny).without(&before),
        }
    }

    fn ports_with_effect(&self, matching: &Bits, effect: Effect) -> Ports {
        self.ports_of(matching.iter().filter(|at| {
            self.rules.get(*at).is_some_and(|it| it.after && it.rule.effect == effect)
        }))
    }

    fn ports_of(&self, rules: impl Iterator<Item = usize>) -> Ports {
        let mut ports = Ports::default();
        rules.filter_map(|at| self.rules.get(at)).for_each(|rule| ports.add(&rule.ports));
        ports
    }
}
