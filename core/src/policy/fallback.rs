//! Rules for agents without the feature `subnets`. Such an agent treats an external address as its router.
//!
//! A port is therefore open only if the policy opens it for the router and for every address behind
//! the router:
//! - A deny that matches any of these endpoints also matches the router.
//! - An allow that misses any of them excepts the router.
//! - Several allows can cover the endpoints together. Their intersection becomes an allow for the
//!   router.
//!
//! Every bound in this file drops allows, so reaching a bound never opens a port.

use crate::id::NodeId;
use crate::policy::access::{
    Label, Sides, has_both_ends, label, pack_labels, port_texts, unpack_labels,
};
use crate::policy::classes::Bits;
use crate::policy::rule::{LIST_MAX, RULES_MAX};
use crate::policy::selector::Term;
use cvlan_base::policy::port::Ports;
use cvlan_proto::v1::{AccessEnd, AccessRule};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of intersections that one allow yields for one router.
const INTERSECTIONS_MAX: usize = 16;
/// Maximum number of times that one allow's selectors are intersected with different selectors.
const DEPTH_MAX: usize = 4;

/// An active subnet router or an exit node. Its [`Sides`] refer to the exact rules.
#[derive(Debug)]
pub(crate) struct Router {
    pub(crate) node: NodeId,
    /// The machine itself.
    pub(crate) own: Sides,
    /// The addresses whose longest match it serves.
    pub(crate) carried: Arc<[Sides]>,
    /// The addresses that an agent of an earlier version may reach through it.
    pub(crate) targets: Vec<Sides>,
    /// Those of them that may initiate connections.
    pub(crate) sources: Vec<Sides>,
}

/// One end of a rule.
#[derive(Clone, Copy)]
enum Role {
    Source,
    Target,
}

impl Role {
    fn other(self) -> Self {
        match self {
            Self::Source => Self::Target,
            Self::Target => Self::Source,
        }
    }

    fn rules(self, sides: &Sides) -> &Bits {
        match self {
            Self::Source => &sides.from,
            Self::Target => &sides.to,
        }
    }

    fn end(self, rule: &AccessRule) -> AccessEnd {
        match self {
            Self::Source => rule.from.clone().unwrap_or_default(),
            Self::Target => rule.to.clone().unwrap_or_default(),
        }
    }
}

impl Router {
    fn behind(&self, role: Role) -> &[Sides] {
        match role {
            Role::Source => &self.sources,
            Role::Target => &self.targets,
        }
    }

    fn selector(&self) -> Vec<u8> {
        pack_labels([label(&Term::Node(self.node).to_string())].into_iter())
    }

    /// Returns true if the rule's match result is `own` for the machine, but the opposite for an
    /// address behind it.
    fn differs(&self, role: Role, rule: usize, own: bool) -> bool {
        role.rules(&self.own).contains(rule) == own
            && self.behind(role).iter().any(|sides| role.rules(sides).contains(rule) != own)
    }
}

/// `rules` has the machine selectors of each exact rule, in the same order.
pub(crate) fn fallback_rules(rules: &[AccessRule], routers: &[Router]) -> Vec<AccessRule> {
    fallback_rules_among(rules, &Vec::from_iter(routers), |_| true)
}

/// The fallback rules that derive only from the rules whose index `is_needed` accepts.
pub(super) fn fallback_rules_among(
    rules: &[AccessRule],
    routers: &[&Router],
    is_needed: impl Fn(usize) -> bool,
) -> Vec<AccessRule> {
    let differing = |role: Role, index: usize, own: bool| -> Vec<Vec<u8>> {
        let routers = routers.iter().filter(|router| router.differs(role, index, own));
        routers.map(|router| router.selector()).collect()
    };
    let (mut all, mut allows) = (Vec::new(), Vec::new());
    for (index, rule) in rules.iter().enumerate() {
        let with = |from, to| AccessRule { from: Some(from), to: Some(to), ..rule.clone() };
        if !is_needed(index) {
            allows.push(None);
        } else if rule.deny {
            // The rule's exceptions must not apply to the added routers, so they get rules of their own.
            let [from, to] = [Role::Source, Role::Target].map(|role| {
                let added = AccessEnd { any_of: differing(role, index, false), except: Vec::new() };
                [role.end(rule), added]
            });
            for from in &from {
                all.extend(to.iter().map(|to| with(from.clone(), to.clone())));
            }
            allows.push(None);
        } else {
            let [from, to] = [Role::Source, Role::Target].map(|role| {
                let mut end = role.end(rule);
                end.except.extend(differing(role, index, true));
                end
            });
            let narrowed = with(from, to);
            all.push(narrowed.clone());
            allows.push(Some(narrowed));
        }
    }
    all.retain(has_both_ends);
    for role in [Role::Source, Role::Target] {
        let allows = allows.iter().enumerate();
        let allows: Vec<_> =
            allows.map(|(index, rule)| Allow::new(index, rule.as_ref()?, role)).collect();
        let intersected = routers.iter().flat_map(|router| intersections(&allows, router, role));
        all.extend(intersected.take(RULES_MAX));
    }
    all
}

/// Restores the allows that the router has lost, to the extent that other allows open the same
/// ports for every address behind it.
fn intersections(allows: &[Option<Allow>], router: &Router, role: Role) -> Vec<AccessRule> {
    let of = |sides: &Sides| -> Vec<&Allow> {
        role.rules(sides).iter().filter_map(|index| allows.get(index)?.as_ref()).collect()
    };
    let mut rules = Vec::new();
    for first in of(&router.own) {
        if !first.parts.iter().any(|index| router.differs(role, *index, true)) {
            continue;
        }
        let mut found = vec![first.clone()];
        for sides in router.behind(role) {
            let is_covered =
                |allow: &Allow| allow.parts.iter().any(|at| role.rules(sides).contains(*at));
            let narrowed = found.into_iter().flat_map(|allow| match is_covered(&allow) {
                true => vec![allow],
                false => allow.narrow(&of(sides)),
            });
            found = narrowed.take(INTERSECTIONS_MAX).collect();
        }
        rules.extend(found.into_iter().map(|allow| allow.into_rule(router, role)));
    }
    rules
}

/// An allow, or the intersection of several, without the end that matches the router.
#[derive(Clone)]
struct Allow {
    /// The indexes of the intersected rules.
    parts: Vec<usize>,
    depth: usize,
    number: u32,
    name: String,
    peers: AccessEnd,
    ports: Ports,
    networks: BTreeSet<String>,
    until_ms: Option<u64>,
}

impl Allow {
    /// `role` is that of the router. Returns `None` if no machine matches the other end.
    fn new(index: usize, rule: &AccessRule, role: Role) -> Option<Self> {
        let mut ports = Ports::default();
        rule.ports.iter().for_each(|text| ports.add(&Ports::parse(text).unwrap_or_default()));
        let peers = role.other().end(rule);
        (!peers.any_of.is_empty()).then(|| Self {
            parts: vec![index],
            depth: 0,
            number: rule.number,
            name: rule.name.clone(),
            peers,
            ports,
            networks: rule.networks.iter().cloned().collect(),
            until_ms: Some(rule.until_ms).filter(|until_ms| *until_ms > 0),
        })
    }

    /// The parts of this allow that one of `others` opens too.
    fn narrow(&self, others: &[&Self]) -> Vec<Self> {
        let covers = |other: &&&Self| other.ports.covers(&self.ports) && self.is_within(other);
        match others.iter().find(covers) {
            Some(other) => self.intersect(other).into_iter().collect(),
            None => {
                // Allows for the same machines come first: they are the likeliest to match.
                let mut all: Vec<_> = others.iter().filter_map(|it| self.intersect(it)).collect();
                all.sort_by_key(|allow| allow.depth);
                all
            }
        }
    }

    /// Whether `other` matches every machine that this allow matches.
    fn is_within(&self, other: &Self) -> bool {
        let implies = |own: &[u8], wider: &[u8]| {
            unpack_labels(wider).all(|needed| unpack_labels(own).any(|label| label == needed))
        };
        let (own, wider) = (&self.peers, &other.peers);
        own.any_of.iter().all(|own| wider.any_of.iter().any(|wider| implies(own, wider)))
            && wider.except.iter().all(|selector| own.except.contains(selector))
    }

    fn intersect(&self, other: &Self) -> Option<Self> {
        let ports = self.ports.without(&self.ports.without(&other.ports));
        if ports.is_empty() {
            return None;
        }
        let (peers, depth) = match (self.is_within(other), other.is_within(self)) {
            (true, _) => (self.peers.clone(), self.depth),
            (false, true) => (other.peers.clone(), self.depth),
            (false, false) => (intersect_ends(&self.peers, &other.peers), self.depth + 1),
        };
        (depth <= DEPTH_MAX).then(|| Self {
            parts: [&self.parts[..], &other.parts[..]].concat(),
            depth,
            number: self.number,
            name: self.name.clone(),
            peers,
            ports,
            networks: &self.networks | &other.networks,
            until_ms: self.until_ms.into_iter().chain(other.until_ms).min(),
        })
    }

    fn into_rule(self, router: &Router, role: Role) -> AccessRule {
        let own = AccessEnd { any_of: vec![router.selector()], except: Vec::new() };
        let (from, to) = match role {
            Role::Source => (own, self.peers),
            Role::Target => (self.peers, own),
        };
        AccessRule {
            number: self.number,
            name: self.name,
            deny: false,
            ports: port_texts(&self.ports),
            from: Some(from),
            to: Some(to),
            networks: self.networks.into_iter().collect(),
            until_ms: self.until_ms.unwrap_or_default(),
        }
    }
}

/// The machines that match both ends.
fn intersect_ends(one: &AccessEnd, other: &AccessEnd) -> AccessEnd {
    let joined = |one: &[u8], other: &[u8]| {
        let labels: BTreeSet<Label> = unpack_labels(one).chain(unpack_labels(other)).collect();
        pack_labels(labels.into_iter())
    };
    let pairs = one.any_of.iter().flat_map(|a| other.any_of.iter().map(move |b| joined(a, b)));
    let except: BTreeSet<&Vec<u8>> = one.except.iter().chain(&other.except).collect();
    AccessEnd {
        any_of: pairs.take(LIST_MAX).collect(),
        except: except.into_iter().cloned().collect(),
    }
}
