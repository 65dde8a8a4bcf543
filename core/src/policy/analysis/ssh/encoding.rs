//! Encodes accounts as port numbers, and SSH rules as allow rules.

use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::{Pairs, Selector, Term};
use crate::policy::ssh_rule::SshRule;
use crate::state::{Reached, TenantState};
use cvlan_base::policy::ssh_account::NON_ROOT;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(super) const ROOT: &str = "root";

/// Numbers accounts from 1: root, then all unnamed accounts together, then each named account.
pub(super) struct Slots<'p> {
    /// Sorted, without root.
    named: Vec<&'p str>,
}

impl<'p> Slots<'p> {
    pub(super) const UNNAMED: usize = 2;

    pub(super) fn new(accounts: impl Iterator<Item = &'p str>) -> Self {
        let named = accounts.filter(|name| ![ROOT, NON_ROOT].contains(name));
        Self { named: BTreeSet::from_iter(named).into_iter().collect() }
    }

    pub(super) fn count(&self) -> usize {
        Self::UNNAMED + self.named.len()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &'p str)> {
        (1..).zip([ROOT, NON_ROOT].into_iter().chain(self.named.iter().copied()))
    }

    pub(super) fn contains(&self, account: &str) -> bool {
        self.find(account).is_some()
    }

    fn find(&self, account: &str) -> Option<RangeInclusive<usize>> {
        let slot = match account {
            NON_ROOT => return Some(Self::UNNAMED..=self.count()),
            ROOT => 1,
            _ => Self::UNNAMED + 1 + self.named.binary_search(&account).ok()?,
        };
        Some(slot..=slot)
    }

    /// The slots of these accounts as ports, shifted by `offset`.
    pub(super) fn ports(&self, accounts: &[String], protocol: &str, offset: usize) -> Vec<String> {
        let ranges = accounts.iter().filter_map(|account| self.find(account));
        ranges
            .map(|it| format!("{protocol}/{}-{}", offset + it.start(), offset + it.end()))
            .collect()
    }
}

/// The pairs that can have a login: two nodes of one CVLAN, whose source is not a gateway.
pub(super) struct Eligibility {
    gateways: BTreeSet<Selector>,
}

impl Eligibility {
    /// Two states that are compared share it, so that their equal rules and tests stay equal.
    pub(super) fn new(tenants: &[&TenantState]) -> Self {
        let nodes = tenants.iter().flat_map(|tenant| tenant.nodes.values());
        let gateways = nodes.filter(|node| node.reached == Reached::AsGateway);
        Self { gateways: gateways.map(|node| Selector(vec![Term::Node(node.id)])).collect() }
    }

    pub(super) fn narrow(&self, pairs: &Pairs) -> Pairs {
        let mut pairs = pairs.clone();
        pairs.from.except.extend(self.gateways.iter().cloned());
        // An empty selector must continue to match nothing.
        for selector in pairs.to.any_of.iter_mut().filter(|it| !it.0.is_empty()) {
            selector.0.push(Term::SameCvlan);
        }
        pairs
    }
}

/// A policy with an allow rule for each live SSH rule. `encode` returns its pairs and its ports.
pub(in crate::policy::analysis) fn as_access_rules(
    policy: &Policy,
    now_ms: u64,
    encode: impl Fn(&SshRule) -> (Pairs, Vec<String>),
) -> Policy {
    let rules = policy.live_ssh(now_ms).map(|rule| {
        let (pairs, ports) = encode(rule);
        Arc::new(Rule {
            name: rule.name.clone(),
            effect: Effect::Allow,
            ports,
            pairs,
            ..Default::default()
        })
    });
    Policy { rules: (1_u32..).zip(rules).collect(), ..Policy::empty() }
}
