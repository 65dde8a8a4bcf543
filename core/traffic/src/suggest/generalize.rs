//! Turns conversations into few rules.
//!
//! ```text
//!  the conversations of one parent, CVLAN and port
//!    ─► for each kind of destination, selectors for its sources
//!    ─► for each of those, selectors for its destinations
//!    ─► merged: the ports of a pair, then equal destinations, then equal sources
//! ```
//! Destinations are generalized last, so that a user of one server does not inherit the reach of a tool that uses all.

use crate::address_classes::FAMILIES;
use crate::evaluator::{Endpoint, Evaluator, LiveRule, Path, Role};
use crate::recording::{Exchange, Host, Pair, Target};
use crate::suggest::narrowing::{
    Derived, Grant, PortNames, Purpose, intersect, ports_with, without_same_cvlan,
};
use crate::suggest::vocabulary::{Holder, Vocabulary, whole_route};
use cvlan_core::id::CvlanId;
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::names::TERMS_MAX;
use cvlan_core::policy::port::{Port, Ports};
use cvlan_core::policy::rule::Effect;
use cvlan_core::policy::selector::{End, Selector, Term};
use cvlan_core::state::Node;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// A ping needs an open port. This is echo (RFC 862), on which hosts rarely listen.
const PING_PORT: Port = Port::Tcp(7);

/// One end of a [`Need`].
struct Party<'s> {
    /// The recorded identity, which decides its name.
    host: Host,
    /// That identity, or the node that continues it.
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

/// A selector, and whether it stands for nodes or for the addresses behind them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Choice {
    selector: Selector,
    is_for_nodes: bool,
}

/// The ports from one selector to another.
type Edges = BTreeMap<(Selector, Selector), Ports>;

#[derive(Clone, Copy)]
pub(super) struct Generalizer<'e, 's> {
    pub(super) evaluator: &'e Evaluator<'s>,
    pub(super) vocabulary: &'e Vocabulary<'s>,
    pub(super) port_names: &'e PortNames<'s>,
    /// These ports of these parents stay open anyway.
    pub(super) passed_on: &'e BTreeMap<usize, Ports>,
    /// False if the policy would have too many rules with `same-user`.
    pub(super) uses_same_user: bool,
}

impl<'s> Generalizer<'_, 's> {
    /// Rules for those of the conversations that a permanent rule allows.
    pub(super) fn rules(&self, exchanges: &[&Exchange], purpose: Purpose) -> Vec<Derived<'s>> {
        let mut rules = Vec::new();
        let [sources, destinations] =
            [true, false].map(|is_source| self.evaluator.routers(is_source));
        for ((parent, _), by_port) in self.needs(exchanges) {
            let Some(parent) = self.evaluator.rules.get(parent).map(|it| it.rule) else { continue };
            let mut by_routers = BTreeMap::<_, Edges>::new();
            for (port, needs) in by_port {
                let ports = ports_with(port);
                for (from, to) in self.selector_pairs(&needs) {
                    let routers =
                        [self.has_router(&from, &sources), self.has_router(&to, &destinations)];
                    let edges = by_routers.entry(routers).or_default();
                    edges.entry((from.selector, to.selector)).or_default().add(&ports);
                }
            }
            for (routers, edges) in by_routers {
                for ((to, ports), from) in merge(edges) {
                    yield_point();
                    let ports = self.port_names.list(parent, &ports);
                    let granted = Grant { from, to, ports }.into_rules(parent, purpose).into_iter();
                    rules.extend(granted.map(|derived| without_subnets(derived, routers)));
                }
            }
        }
        rules
    }

    fn has_router(&self, choice: &Choice, routers: &[Rc<Endpoint<'s>>]) -> bool {
        let end = End { any_of: vec![choice.selector.clone()], except: Vec::new() };
        choice.is_for_nodes
            && routers.iter().any(|it| it.is_allowed_by(self.evaluator.policy, &end))
    }

    /// By the parent's index and the CVLAN.
    fn needs(
        &self,
        exchanges: &[&Exchange],
    ) -> BTreeMap<(usize, CvlanId), BTreeMap<Port, Vec<Need<'s>>>> {
        let mut needs = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (pair, target) in self.distinct_pairs(exchanges) {
            let views = self.evaluator.recording.with_continuation(pair);
            for path in views.flat_map(|view| self.evaluator.paths(view)) {
                for (parent, port) in self.choose_parents(&path, target) {
                    let by_port = needs.entry((parent.index, path.from.node.cvlan)).or_default();
                    by_port.entry(port).or_default().extend(self.need(pair, &path, parent));
                }
            }
        }
        needs
    }

    /// A conversation from before a node got its tags needs no rule of its own, if the node has repeated it since.
    fn distinct_pairs(&self, exchanges: &[&Exchange]) -> Vec<(Pair, Target)> {
        let all = exchanges.iter().flat_map(|it| it.pairs().map(|pair| (pair, it.target)));
        let all = BTreeSet::from_iter(
            all.filter(|(pair, _)| pair.iter().all(|it| self.vocabulary.can_name(*it))),
        );
        let distinct = all.iter().copied().filter(|(pair, target)| {
            let later = self.evaluator.recording.update(*pair, |former| !former.has_lost);
            later == *pair || !all.contains(&(later, *target))
        });
        distinct.collect()
    }

    /// The most specific parent gets the conversation. All do if its ports are unknown.
    fn choose_parents<'p>(
        &self,
        path: &Path<'p, 's>,
        target: Target,
    ) -> Vec<(&'p LiveRule<'s>, Port)> {
        let parents = path.allowing(target).into_iter().filter(|live| live.rule.until_ms.is_none());
        if target == Target::Folded {
            return parents.map(|live| (live, Port::Other)).collect();
        }
        let stays = |live: &LiveRule, port| {
            self.passed_on.get(&live.index).is_some_and(|it| it.contains(port))
        };
        let choices = parents.map(|live| (live, needed_port(path, live, target)));
        let best = choices
            .min_by_key(|(live, port)| (!stays(live, *port), *port != PING_PORT, breadth(live)));
        best.filter(|(live, port)| !stays(live, *port)).into_iter().collect()
    }

    fn need(
        &self,
        [from, to]: Pair,
        path: &Path<'_, 's>,
        parent: &LiveRule<'s>,
    ) -> Option<Need<'s>> {
        let is_same_user = path.from.has_owner_of(&path.to);
        let party = |host, endpoint: &Rc<Endpoint<'s>>, is_source| {
            let role = Role { is_source, is_same_user };
            let within = self.evaluator.selector(parent.rule, endpoint, role)?;
            Some(Party { host, endpoint: endpoint.clone(), within })
        };
        Some(Need { from: party(from, &path.from, true)?, to: party(to, &path.to, false)? })
    }

    fn selector_pairs(&self, needs: &[Need<'s>]) -> BTreeSet<(Choice, Choice)> {
        let destinations = needs.iter().map(|need| &need.to);
        let externals = self.cover(destinations.filter(|to| to.endpoint.behind.is_some()));
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for need in needs {
            let kind = match self.node_of(need.to.host) {
                Some(_) if self.is_same_user(need) => DestinationKind::SameUser,
                Some(node) if !node.tags.is_empty() => DestinationKind::Tagged(&node.tags),
                Some(node) => DestinationKind::Untagged(self.vocabulary.holder(node)),
                None => DestinationKind::External(externals.get(&need.to.host)),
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

    fn node_of(&self, host: Host) -> Option<&'s Node> {
        self.evaluator.recording.node_of(self.evaluator.tenant, host)
    }

    fn is_same_user(&self, Need { from, to }: &Need<'s>) -> bool {
        self.uses_same_user
            && from.endpoint.has_owner_of(&to.endpoint)
            && to.endpoint.node.is_personal()
            && [from, to].iter().all(|end| {
                self.node_of(end.host).is_some_and(|it| it.owner == end.endpoint.owner())
            })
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
                Host::Node(_) | Host::Former(_) => {
                    nodes.extend(self.node_of(*host).map(|it| (*host, it)))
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

        chosen.extend(self.vocabulary.cover_nodes(&nodes));
        for ((cvlan, route), addresses) in by_route {
            let addresses = self.vocabulary.cover_addresses(route, addresses);
            chosen.extend(addresses.map(|(it, selector)| (Host::Address(cvlan, it), selector)));
        }
        chosen
    }

    fn select(&self, party: &Party<'s>, wanted: Option<&Selector>) -> Option<Choice> {
        let selector = self.narrow(party.within, wanted?, party.endpoint.node.cvlan)?;
        Some(Choice { selector, is_for_nodes: party.endpoint.behind.is_none() })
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

/// Limits the sources, the destinations or both to nodes, so that a router does not stand for the addresses behind it.
fn without_subnets(mut derived: Derived<'_>, has_routers: [bool; 2]) -> Derived<'_> {
    let ends = [&mut derived.rule.pairs.from, &mut derived.rule.pairs.to];
    let externals = FAMILIES.map(|family| Selector(vec![Term::Prefix(family)]));
    for (end, _) in ends.into_iter().zip(has_routers).filter(|(_, has_router)| *has_router) {
        end.except.retain(|selector| !externals.contains(selector));
        end.except.extend(externals.clone());
    }
    derived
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
