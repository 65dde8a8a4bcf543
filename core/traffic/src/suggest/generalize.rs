//! Turns conversations into few rules.
//!
//! ```text
//!  the conversations of one parent, CVLAN and port
//!    ─► for each kind of destination, selectors for its sources
//!    ─► for each of those, selectors for its destinations
//!    ─► merged: the ports of a pair, then equal destinations, then equal sources
//! ```
//! Destinations are generalized last, so that a user of one server does not inherit the reach of a tool that uses all.

use crate::evaluator::{Endpoint, Evaluator, LiveRule, Path, Role};
use crate::recording::{Exchange, Host, Target};
use crate::suggest::narrowing::{
    Derived, Grant, PortNames, Purpose, intersect, ports_with, without_same_cvlan,
};
use crate::suggest::vocabulary::{Holder, Vocabulary, whole_route};
use cvlan_core::id::CvlanId;
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::names::TERMS_MAX;
use cvlan_core::policy::port::{Port, Ports};
use cvlan_core::policy::rule::Effect;
use cvlan_core::policy::selector::{Selector, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// A ping needs an open port. This is echo (RFC 862), on which hosts rarely listen.
const PING_PORT: Port = Port::Tcp(7);

/// One end of a [`Need`].
struct Party<'s> {
    host: Host,
    endpoint: Rc<Endpoint<'s>>,
    /// The parent's selector that matches it.
    within: &'s Selector,
}

/// A pair that has to stay connected.
struct Need<'s> {
    from: Party<'s>,
    to: Party<'s>,
}

/// Destinations of one kind are assumed to have the same clients.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum DestinationKind<'s> {
    SameUser,
    Tagged(&'s [String]),
    Untagged(Holder),
    External(Option<&'s Selector>),
}

/// The ports from one selector to another.
type Edges = BTreeMap<(Selector, Selector), Ports>;

#[derive(Clone, Copy)]
pub(super) struct Generalizer<'e, 's> {
    pub(super) evaluator: &'e Evaluator<'s>,
    pub(super) vocabulary: &'e Vocabulary<'s>,
    pub(super) port_names: &'e PortNames<'s>,
    /// False if the policy would have too many rules with `same-user`.
    pub(super) uses_same_user: bool,
}

impl<'s> Generalizer<'_, 's> {
    /// Rules for those of the conversations that a permanent rule allows.
    pub(super) fn rules(&self, exchanges: &[&Exchange], purpose: Purpose) -> Vec<Derived<'s>> {
        let mut rules = Vec::new();
        for ((parent, _), by_port) in self.needs(exchanges) {
            let Some(parent) = self.evaluator.rules.get(parent).map(|it| it.rule) else { continue };
            let mut edges = Edges::new();
            for (port, needs) in by_port {
                let ports = ports_with(port);
                for pair in self.selector_pairs(&needs) {
                    edges.entry(pair).or_default().add(&ports);
                }
            }
            for ((to, ports), from) in merge(edges) {
                yield_point();
                let ports = self.port_names.list(parent, &ports);
                rules.extend(Grant { from, to, ports }.into_rules(parent, purpose));
            }
        }
        rules
    }

    /// By the parent's index and the CVLAN. Of several parents, the most specific gets the conversation.
    fn needs(
        &self,
        exchanges: &[&Exchange],
    ) -> BTreeMap<(usize, CvlanId), BTreeMap<Port, Vec<Need<'s>>>> {
        let mut needs = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for exchange in exchanges {
            for path in self.evaluator.paths(exchange) {
                let parents = path.allowing(exchange.target).into_iter();
                let parents = parents.filter(|live| live.rule.until_ms.is_none());
                let choices = parents.map(|live| (live, needed_port(&path, live, exchange.target)));
                let best = choices.min_by_key(|(live, port)| (*port != PING_PORT, breadth(live)));
                let Some((parent, port)) = best else { continue };
                let by_port = needs.entry((parent.index, path.from.node.cvlan)).or_default();
                by_port.entry(port).or_default().extend(self.need(exchange, &path, parent));
            }
        }
        needs
    }

    fn need(&self, it: &Exchange, path: &Path<'_, 's>, parent: &LiveRule<'s>) -> Option<Need<'s>> {
        let is_same_user = path.from.has_owner_of(&path.to);
        let party = |host, endpoint: &Rc<Endpoint<'s>>, is_source| {
            let role = Role { is_source, is_same_user };
            let within = self.evaluator.selector(parent.rule, endpoint, role)?;
            Some(Party { host, endpoint: endpoint.clone(), within })
        };
        Some(Need { from: party(it.from, &path.from, true)?, to: party(it.to, &path.to, false)? })
    }

    fn selector_pairs(&self, needs: &[Need<'s>]) -> BTreeSet<(Selector, Selector)> {
        let destinations = needs.iter().map(|need| &need.to);
        let externals = self.cover(destinations.filter(|to| to.endpoint.behind.is_some()));
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for need in needs {
            let node = need.to.endpoint.node;
            let kind = match need.to.host {
                Host::Node(_) if self.is_same_user(need) => DestinationKind::SameUser,
                Host::Node(_) if !node.tags.is_empty() => DestinationKind::Tagged(&node.tags),
                Host::Node(_) => DestinationKind::Untagged(self.vocabulary.holder(node)),
                external => DestinationKind::External(externals.get(&external)),
            };
            by_kind.entry(kind).or_default().push(need);
        }

        let mut by_source = BTreeMap::<_, Vec<_>>::new();
        for needs in by_kind.into_values() {
            let sources = self.cover(needs.iter().map(|need| &need.from));
            for need in needs {
                let from = self.select(&need.from, sources.get(&need.from.host));
                by_source.entry((from, self.is_same_user(need))).or_default().push(&need.to);
            }
        }

        let same_user = self.vocabulary.same_user();
        let mut pairs = BTreeSet::new();
        for ((from, is_same_user), mut parties) in by_source {
            parties.sort_by_key(|party| (party.host, party.within));
            parties.dedup_by_key(|party| (party.host, party.within));
            let destinations = self.cover(parties.iter().copied());
            for to in parties {
                let wanted =
                    if is_same_user { Some(&same_user) } else { destinations.get(&to.host) };
                pairs.extend(from.clone().zip(self.select(to, wanted)));
            }
        }
        pairs
    }

    fn is_same_user(&self, Need { from, to }: &Need<'s>) -> bool {
        self.uses_same_user
            && from.endpoint.has_owner_of(&to.endpoint)
            && to.endpoint.node.is_personal()
    }

    fn cover<'p>(&self, parties: impl Iterator<Item = &'p Party<'s>>) -> BTreeMap<Host, Selector>
    where
        's: 'p,
    {
        let mut chosen = BTreeMap::new();
        let mut nodes = BTreeMap::new();
        let mut by_route = BTreeMap::<_, BTreeSet<_>>::new();
        for Party { host, endpoint, .. } in parties {
            match *host {
                Host::Node(id) => {
                    nodes.insert(id, endpoint.node);
                }
                Host::Address(cvlan, address) => {
                    let route = endpoint.behind.and_then(|behind| behind.route);
                    by_route.entry((cvlan, route)).or_default().insert(address);
                }
                Host::Internet(_) => {
                    chosen.insert(*host, whole_route(None));
                }
            }
        }

        let nodes = self.vocabulary.cover_nodes(&nodes).into_iter();
        chosen.extend(nodes.map(|(id, selector)| (Host::Node(id), selector)));
        for ((cvlan, route), addresses) in by_route {
            let addresses = self.vocabulary.cover_addresses(route, addresses);
            chosen.extend(addresses.map(|(it, selector)| (Host::Address(cvlan, it), selector)));
        }
        chosen
    }

    fn select(&self, party: &Party<'s>, wanted: Option<&Selector>) -> Option<Selector> {
        self.narrow(party.within, wanted?, party.endpoint.node.cvlan)
    }

    /// Limits `wanted` to the parent's selector and to one CVLAN: traffic in a lab says nothing about production.
    pub(super) fn narrow(
        &self,
        parent: &Selector,
        wanted: &Selector,
        cvlan: CvlanId,
    ) -> Option<Selector> {
        let mut found = intersect(self.evaluator.policy, parent, wanted)?;
        let is_in_one_cvlan = self.evaluator.tenant.cvlans.len() == 1
            || found.0.iter().any(|term| matches!(term, Term::Node(_) | Term::Cvlan(_)));
        if !is_in_one_cvlan {
            found.0.push(Term::Cvlan(cvlan));
        }
        let found = without_same_cvlan(found);
        Some(if found.0.len() <= TERMS_MAX { found } else { parent.clone() })
    }
}

fn needed_port(path: &Path<'_, '_>, parent: &LiveRule<'_>, target: Target) -> Port {
    if let Target::Port(port) = target {
        return port;
    }
    let open = parent.ports.without(&path.ports(Effect::Deny));
    let tcp = open.tcp().first().map(|(first, _)| Port::Tcp(*first));
    let udp = open.udp().first().map(|(first, _)| Port::Udp(*first));
    open.contains(PING_PORT).then_some(PING_PORT).or(tcp).or(udp).unwrap_or(Port::Other)
}

/// The number of ports, and of selectors that match every node.
fn breadth(live: &LiveRule<'_>) -> (usize, usize) {
    let ranges = live.ports.tcp().iter().chain(live.ports.udp());
    let wildcards = live.rule.pairs.terms().filter(|it| matches!(it, Term::Any | Term::SameCvlan));
    (ranges.map(|(first, last)| usize::from(last - first) + 1).sum(), wildcards.count())
}

/// The sources of each list of destinations and ports. Merging adds no access.
fn merge(edges: Edges) -> BTreeMap<(BTreeSet<Selector>, Ports), BTreeSet<Selector>> {
    let mut destinations = BTreeMap::<_, BTreeSet<_>>::new();
    for ((from, to), ports) in edges {
        destinations.entry((from, ports)).or_default().insert(to);
    }
    let mut sources = BTreeMap::<_, BTreeSet<_>>::new();
    for ((from, ports), to) in destinations {
        sources.entry((to, ports)).or_default().insert(from);
    }
    sources
}
