//! Derives narrower rules from an allow rule, their *parent*.
//!
//! A derived rule has its parent's exceptions, a subset of its ports, and selectors that imply the parent's. It therefore
//! allows nothing that the parent does not, whichever nodes, tags and routes exist later.

use cvlan_core::policy::names::TERMS_MAX;
use cvlan_core::policy::port::{Port, Ports};
use cvlan_core::policy::rule::{LIST_MAX, Policy, Rule};
use cvlan_core::policy::selector::{Selector, Term};
use cvlan_core::policy::subnet::Routers;
use std::collections::BTreeSet;

/// Why a rule is suggested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Traffic,
    Ping,
    /// It has allowed nodes that it does not match today.
    PassedOn,
    /// Nothing replaces it, but the records do not show that it is unused.
    Unproven,
    /// It covers CVLANs without complete flow logs.
    Unlogged,
    /// It covers pairs of which neither end has its records.
    Unobserved,
    /// The test at this index needs it.
    Test(usize),
    /// It is a deny, or it expires.
    Unchanged,
    /// Its narrower rules would be rejected.
    Fallback,
}

#[derive(Clone)]
pub(super) struct Derived<'s> {
    pub(super) parent: &'s Rule,
    pub(super) purpose: Purpose,
    pub(super) rule: Rule,
}

/// The lists of a derived rule, of any length.
pub(super) struct Grant {
    pub(super) from: BTreeSet<Selector>,
    pub(super) to: BTreeSet<Selector>,
    pub(super) ports: Vec<String>,
}

impl Grant {
    /// Returns no rule if a list is empty, and several if one is too long.
    pub(super) fn into_rules(self, parent: &Rule, purpose: Purpose) -> Vec<Derived<'_>> {
        let [sources, destinations] = [self.from, self.to].map(Vec::from_iter);
        let mut rules = Vec::new();
        for from in sources.chunks(LIST_MAX) {
            for to in destinations.chunks(LIST_MAX) {
                for ports in self.ports.chunks(LIST_MAX) {
                    let mut rule = Rule { ports: ports.to_vec(), ..parent.clone() };
                    rule.pairs.from.any_of = from.to_vec();
                    rule.pairs.to.any_of = to.to_vec();
                    rules.push(Derived { parent, purpose, rule });
                }
            }
        }
        rules
    }
}

/// The part of `parent` that `wanted` matches, or all of it if no selector can express that. `None` if they are disjoint.
pub(super) fn intersect(policy: &Policy, parent: &Selector, wanted: &Selector) -> Option<Selector> {
    if parent.0.is_empty() || parent.is_external() && !wanted.is_external() {
        return None;
    }
    if wanted.is_external() && !parent.is_external() && !parent.is_any() {
        if policy.routers == Routers::Separate {
            return None;
        }
        // The parent matches the addresses through their router, and `subnet:` cannot be joined with a tag.
        if !parent.0.iter().all(|it| matches!(it, Term::Any | Term::SameCvlan | Term::Cvlan(_))) {
            return Some(parent.clone());
        }
    }

    let mut terms = wanted.0.clone();
    terms.extend(parent.0.iter().filter(|term| !implies(wanted, term)).cloned());
    terms.retain(|term| *term != Term::Any);
    Some(if (1..=TERMS_MAX).contains(&terms.len()) { Selector(terms) } else { parent.clone() })
}

fn implies(selector: &Selector, implied: &Term) -> bool {
    selector.0.iter().any(|term| match (term, implied) {
        (Term::Prefix(narrow), Term::Prefix(wide)) => wide.contains(narrow),
        _ => term == implied,
    })
}

/// For a rule whose ends are in one CVLAN anyway. No access follows later, because rules never connect CVLANs.
pub(super) fn without_same_cvlan(mut selector: Selector) -> Selector {
    if selector.0.iter().any(|term| !matches!(term, Term::Any | Term::SameCvlan)) {
        selector.0.retain(|term| *term != Term::SameCvlan);
    }
    selector
}

/// The smallest set with this port that a rule can name.
pub(super) fn ports_with(port: Port) -> Ports {
    match port {
        Port::Other => Ports::all(),
        Port::Tcp(_) | Port::Udp(_) => Ports::parse(&port.to_string()).unwrap_or_default(),
    }
}

/// Writes sets of ports as the lists of rules.
pub(super) struct PortNames<'s>(Vec<(&'s String, Ports)>);

impl<'s> PortNames<'s> {
    pub(super) fn of(policy: &'s Policy) -> Self {
        let names = policy.services.keys();
        Self(names.map(|name| (name, policy.ports(std::slice::from_ref(name)))).collect())
    }

    /// Names a service only if the set has all its ports. The parent's services come first.
    pub(super) fn list(&self, parent: &Rule, ports: &Ports) -> Vec<String> {
        if ports.contains(Port::Other) {
            return parent.ports.clone();
        }
        let mut services = Vec::from_iter(self.0.iter().filter(|(_, it)| ports.covers(it)));
        services.sort_by_key(|(name, _)| !parent.ports.contains(name));

        let mut rest = ports.clone();
        let mut list = Vec::new();
        for (name, service) in services {
            if rest.overlaps(service) {
                rest = rest.without(service);
                list.push(name.to_string());
            }
        }
        if !rest.is_empty() {
            list.extend(rest.to_string().split(", ").map(str::to_owned));
        }
        list
    }
}
