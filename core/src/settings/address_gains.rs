//! Matches the selectors that name addresses against moves. `address_rules.rs` decides what follows from a gain.

use crate::net::address::overlap;
use crate::policy::rule::{Rule, is_restricting};
use crate::policy::selector::{Selector, Term};
use crate::settings::address_moves::{Addresses, Move};
use crate::settings::fields::ResourceKind;
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of times that a selector is matched. The leader decides no other command meanwhile.
const MATCHES_MAX: usize = 2_000_000;
/// Maximum number of nodes that an adapted list names. Beyond it, the list names their CVLANs.
const NAMED_NODES_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Version {
    Unchanged,
    /// The same change writes the rule.
    Edited,
    /// The rule is not in force, but a rollback would restore it.
    Restorable,
}

pub(super) struct AddressRule {
    pub kind: ResourceKind,
    pub rule: Rule,
    pub version: Version,
}

/// A selector by which its rule allows more.
pub(super) struct Gain<'m> {
    pub kind: ResourceKind,
    pub rule: Arc<str>,
    pub version: Version,
    /// The selector is in a deny or an exception.
    pub restricts: bool,
    pub moves: Vec<&'m Move<'m>>,
    first: &'m Move<'m>,
    networks: String,
}

impl Gain<'_> {
    /// An allow rule that the same change edits is meant for the new addresses.
    pub fn is_unintended(&self) -> bool {
        self.restricts || self.version != Version::Edited
    }

    /// The predicate of a sentence about the rule.
    pub fn effect(&self) -> String {
        let moment = match self.version {
            Version::Restorable => "a rollback of the pending rules",
            Version::Unchanged | Version::Edited => "this change",
        };
        let verb = if self.restricts { "stops matching" } else { "begins to match" };
        let subject = match self.first.node {
            Some(_) if self.first.is_vacancy => "the next node that gets the address of",
            Some(_) => "node",
            None => "nodes that join CVLAN",
        };
        let others =
            if self.first.node.is_some() && self.moves.len() > 1 { " and others" } else { "" };
        format!(
            "allows more access after {moment}, because {} {verb} {subject} {}{others}",
            self.networks, self.first.name
        )
    }

    pub fn remedy(&self) -> String {
        let kind = if self.first.node.is_some() { "node" } else { "cvlan" };
        match self.restricts {
            _ if self.version == Version::Restorable => {
                "confirm the pending rules with `cvlanctl policy confirm`".to_owned()
            }
            true => format!("replace the address with {kind}:{}", self.first.name),
            false => "remove the address from the rule, or replace it with node:NAME or cvlan:NAME"
                .to_owned(),
        }
    }
}

pub(super) struct Search<'m> {
    ranges: Vec<&'m Move<'m>>,
    nodes: Vec<&'m Move<'m>>,
    /// (an old or a new address, the index in `nodes`).
    by_address: BTreeSet<(IpAddr, usize)>,
    matches: usize,
}

impl<'m> Search<'m> {
    pub fn new(moves: &'m [Move<'m>]) -> Self {
        let (nodes, ranges): (Vec<_>, Vec<_>) = moves.iter().partition(|it| it.node.is_some());
        let addresses = nodes.iter().enumerate().flat_map(|(index, it)| {
            it.from.into_iter().chain(it.to).flatten().map(move |net| (net.network(), index))
        });
        Self { by_address: addresses.collect(), ranges, nodes, matches: 0 }
    }

    pub fn is_exhausted(&self) -> bool {
        self.matches > MATCHES_MAX
    }

    pub fn gains(&mut self, rules: &[AddressRule]) -> Vec<Gain<'m>> {
        let mut gains = Vec::new();
        for AddressRule { kind, rule, version } in rules {
            let ends = [&rule.pairs.from, &rule.pairs.to].into_iter();
            for (list, is_exception) in
                ends.flat_map(|end| [(&end.any_of, false), (&end.except, true)])
            {
                let restricts = is_restricting(rule.effect, is_exception);
                gains.extend(list.iter().filter_map(|selector| {
                    let moves = self.gainers(list, selector, restricts);
                    Some(Gain {
                        first: moves.first().copied()?,
                        kind: *kind,
                        rule: rule.name.clone(),
                        version: *version,
                        restricts,
                        moves,
                        networks: Vec::from_iter(networks(selector).map(IpNet::to_string))
                            .join("+"),
                    })
                }));
            }
        }
        gains
    }

    /// The list without its gains. A restricting selector gets a twin that names what it would miss, and any other is dropped.
    pub fn adapt(&mut self, list: &[Selector], restricts: bool) -> Vec<Selector> {
        let mut adapted = Vec::new();
        let mut twins = BTreeSet::new();
        for selector in list {
            let gainers = self.gainers(list, selector, restricts);
            if restricts || gainers.is_empty() {
                adapted.push(selector.clone());
            }
            let names_nodes = twins.len() + gainers.len() <= NAMED_NODES_MAX
                && gainers.iter().all(|it| it.node.is_some());
            twins.extend(gainers.iter().filter(|_| restricts).map(|moved| {
                let name =
                    moved.node.filter(|_| names_nodes).map_or(Term::Cvlan(moved.cvlan), Term::Node);
                Selector(conditions(selector).cloned().chain([name]).collect())
            }));
        }
        adapted.extend(twins.into_iter().filter(|it| !list.contains(it)));
        adapted
    }

    /// The moves that gain by this selector, unless a selector of the list with the same other terms cancels that. An
    /// exhausted search assumes that every range does.
    fn gainers(
        &mut self,
        list: &[Selector],
        selector: &Selector,
        restricts: bool,
    ) -> Vec<&'m Move<'m>> {
        let Some(network) = networks(selector).next() else { return Vec::new() };
        let twins = || list.iter().filter(|it| conditions(it).eq(conditions(selector)));
        let inside =
            self.by_address.range((network.network(), 0)..=(network.broadcast(), usize::MAX));
        let mut gainers = Vec::new();
        for moved in
            self.ranges.iter().chain(inside.filter_map(|(_, index)| self.nodes.get(*index)))
        {
            if self.is_exhausted() {
                return self.ranges.clone();
            }
            self.matches += 1;
            let [one, other] =
                if restricts { [moved.from, moved.to] } else { [moved.to, moved.from] };
            let gains_whole = covers(selector, one) && !covers(selector, other);
            // The selector names a part of the new range, where a later node would get its address.
            let gains_part = !restricts && touches(selector, one) && !touches(selector, other);
            if !(gains_whole || gains_part) || moved.is_restored && !restricts {
                continue;
            }

            self.matches += list.len();
            let is_counterpart = |twin: &Selector| {
                !gains_whole
                    && touches(twin, other)
                    && !touches(twin, one)
                    && networks(twin).all(|it| it.prefix_len() <= network.prefix_len())
            };
            if !twins().any(|twin| covers(twin, other) || is_counterpart(twin)) {
                gainers.push(*moved);
            }
        }
        gainers
    }
}

fn networks(selector: &Selector) -> impl Iterator<Item = &IpNet> {
    selector.0.iter().filter_map(|term| match term {
        Term::Network(network) => Some(network),
        _ => None,
    })
}

fn conditions(selector: &Selector) -> impl Iterator<Item = &Term> {
    selector.0.iter().filter(|term| !matches!(term, Term::Network(_)))
}

fn covers(selector: &Selector, addresses: Addresses) -> bool {
    networks(selector).all(|network| addresses.iter().flatten().any(|it| network.contains(it)))
}

fn touches(selector: &Selector, addresses: Addresses) -> bool {
    networks(selector).all(|network| addresses.iter().flatten().any(|it| overlap(network, it)))
}
