//! Reachability queries: which ports are open to or from a machine or a set of external addresses.

use crate::id::{CvlanId, NodeId};
use crate::policy::analysis::explain::{Match, Verdict, match_rule, open_ports};
use crate::policy::analysis::memo::Memo;
use crate::policy::classes::{
    Bits, Class, Classes, Failover, Member, Scope, first_pair, sole_node,
};
use crate::policy::conditions::{Entry, named_prefixes};
use crate::policy::interrupt::yield_point;
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::segments::{Addresses, Space, routed, topologies};
use crate::policy::selector::{End, Pairs, Selector, Term};
use crate::policy::subject::Subject;
use crate::policy::topology::Topology;
use crate::state::{Node, TenantState};
use cvlan_base::policy::port::Ports;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of rules in an [`ExternalExplanation`].
const DECIDING_MAX: usize = 100;

/// Which end of a connection the subject of a query is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// It opens the connection.
    From,
    /// It accepts the connection.
    To,
}

/// The subject of a query.
#[derive(Clone, Copy)]
pub enum Endpoint<'e> {
    /// One machine.
    Machine(&'e Node),
    /// The addresses of a selector with `subnet:` or `internet`.
    External(&'e Selector),
}

impl<'e> Endpoint<'e> {
    /// The machine, if it is one.
    pub fn node(self) -> Option<&'e Node> {
        match self {
            Self::Machine(node) => Some(node),
            Self::External(_) => None,
        }
    }

    fn end(self) -> End {
        let selector = match self {
            Self::Machine(node) => Selector(vec![Term::Node(node.id)]),
            Self::External(selector) => selector.clone(),
        };
        End { any_of: vec![selector], except: Vec::new() }
    }
}

/// The open ports between an endpoint and several addresses, or through several exit nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct OpenPorts {
    /// For at least one of them.
    pub some: Ports,
    /// For all of them.
    pub all: Ports,
}

impl OpenPorts {
    /// `None` if there is no pair.
    fn of<'p>(mut pairs: impl Iterator<Item = &'p Ports>) -> Option<Self> {
        let mut open = Self::uniform(pairs.next()?);
        pairs.for_each(|ports| open.add(ports));
        Some(open)
    }

    fn uniform(ports: &Ports) -> Self {
        Self { some: ports.clone(), all: ports.clone() }
    }

    /// Adds a pair.
    fn add(&mut self, ports: &Ports) {
        self.some.add(ports);
        self.all = self.all.without(&self.all.without(ports));
    }

    /// `Allow` and `Deny` hold for all addresses.
    pub fn verdict(&self, requested: &Ports) -> Verdict {
        match (self.all.covers(requested), self.some.overlaps(requested)) {
            (true, _) => Verdict::Allow,
            (false, true) => Verdict::Partly,
            (false, false) => Verdict::Deny,
        }
    }
}

/// External addresses with the same access through the same nodes.
#[derive(Clone, Debug)]
pub struct External {
    /// The CVLAN whose routes cover them.
    pub cvlan: CvlanId,
    /// The address range.
    pub addresses: Addresses,
    /// The active router, or the exit nodes.
    pub via: Vec<NodeId>,
    /// The open ports.
    pub open: OpenPorts,
}

/// Joins external members into address ranges, sorted by prefix.
fn externals(space: &Space, members: Vec<(CvlanId, Member, &OpenPorts)>) -> Vec<External> {
    let mut carriers: BTreeMap<(CvlanId, &OpenPorts, usize), BTreeSet<NodeId>> = BTreeMap::new();
    for (cvlan, member, open) in members {
        if let Some(block) = member.block {
            carriers.entry((cvlan, open, block)).or_default().insert(member.node);
        }
    }
    let mut groups: BTreeMap<_, BTreeSet<usize>> = BTreeMap::new();
    for ((cvlan, open, block), via) in carriers {
        groups.entry((cvlan, open, via)).or_default().insert(block);
    }
    let mut found = Vec::new();
    for ((cvlan, open, via), blocks) in groups {
        found.extend(space.describe_routed(&blocks).into_iter().map(|addresses| External {
            cvlan,
            addresses,
            via: via.iter().copied().collect(),
            open: open.clone(),
        }));
    }
    found.sort_by_key(|item| (item.addresses.is_internet(), item.addresses.prefix, item.cvlan));
    found
}

/// Rules, followed by the entry of one query.
struct Query<'p> {
    rules: Vec<(&'p Arc<Rule>, Ports)>,
    entries: Vec<Entry<'p>>,
    /// The entry of the query.
    wanted: Bits,
}

impl<'p> Query<'p> {
    fn new(
        policy: &'p Policy,
        rules: impl Iterator<Item = &'p Arc<Rule>>,
        pairs: &'p Pairs,
    ) -> Self {
        let rules: Vec<_> = rules.map(|rule| (rule, policy.ports(&rule.ports))).collect();
        let entries = rules.iter().map(|&(rule, _)| Entry::rule(policy, rule));
        let entries: Vec<_> = entries.chain([Entry::query(policy, pairs)]).collect();
        let mut wanted = Bits::with_capacity(entries.len());
        wanted.insert(rules.len());
        Self { rules, entries, wanted }
    }

    fn open(&self, matching: &Bits) -> Ports {
        let rules = matching.iter().filter_map(|at| self.rules.get(at));
        open_ports(rules.map(|(rule, ports)| (rule.effect, ports)))
    }
}

/// The endpoints that the rules allow at the other end, with the active routers.
pub struct Reach<'s> {
    /// Sorted by name.
    pub machines: Vec<(&'s Arc<Node>, OpenPorts)>,
    /// As sources, only the addresses behind inbound routes.
    pub external: Vec<External>,
    /// The routes of an external subject.
    pub coverage: Coverage,
}

/// Finds every endpoint with open ports to or from `subject`.
pub fn reach<'s>(
    tenant: &'s TenantState,
    policy: &Policy,
    subject: Endpoint<'_>,
    direction: Direction,
    now_ms: u64,
) -> Reach<'s> {
    let pairs = Pairs { from: subject.end(), to: subject.end() };
    let query = Query::new(policy, policy.live(now_ms), &pairs);
    let topologies = topologies_between(tenant, subject, subject);
    let space = Space::cut(routed(&topologies).chain(named_prefixes(&query.entries)));
    let segments = space.segments(tenant, &topologies);
    let scope =
        Scope { machines: None, space: &space, segments: &segments, failover: Failover::Ignored };
    let is_source = direction == Direction::From;

    // Only the rules that match the subject distinguish the other end.
    let own_node = subject.node();
    let alone =
        Classes::of(tenant, &query.entries, Scope { machines: Some(own_node.as_slice()), ..scope });
    let own: Vec<&Class> = alone.matching(query.rules.len(), is_source).collect();
    let rules = query.rules.iter().enumerate();
    let rules = rules.filter(|(at, _)| own.iter().any(|class| class.is_matched(*at, is_source)));
    let query = Query::new(policy, rules.map(|(_, (rule, _))| *rule), &pairs);
    let classes = Classes::of(tenant, &query.entries, scope);
    let own: Vec<&Class> = classes.matching(query.rules.len(), is_source).collect();

    let mut cache: Memo<Ports> = Memo::new();
    let mut reached: Vec<(CvlanId, Member, OpenPorts)> = Vec::new();
    for class in classes.all.iter().filter(|class| class.has_role(!is_source)) {
        yield_point();
        let mut results: BTreeSet<(Option<NodeId>, Ports)> = BTreeSet::new();
        for own in own.iter().filter(|own| own.can_pair(class)) {
            let matching = if is_source {
                classes.matching_entries(own, class)
            } else {
                classes.matching_entries(class, own)
            };
            let open = cache.get(matching, |matching| query.open(matching));
            results.insert((sole_node(&own.members), open.clone()));
        }
        let without = |node: Option<NodeId>| {
            let others = results.iter().filter(|(sole, _)| node.is_none() || *sole != node);
            OpenPorts::of(others.map(|(_, open)| open)).filter(|open| !open.some.is_empty())
        };
        let Some(general) = without(None) else { continue };
        let sole: BTreeSet<NodeId> = results.iter().filter_map(|(sole, _)| *sole).collect();
        for member in &class.members {
            let is_own = sole.contains(&member.node);
            let open = if is_own { without(Some(member.node)) } else { Some(general.clone()) };
            reached.extend(open.map(|open| (class.cvlan(), *member, open)));
        }
    }
    let members = reached.iter().map(|(cvlan, member, open)| (*cvlan, *member, open));
    let external = externals(&space, members.collect());
    let machines = reached.into_iter().filter(|(_, member, _)| member.block.is_none());
    let machines =
        machines.filter_map(|(_, member, open)| Some((tenant.nodes.get(&member.node)?, open)));
    let mut machines: Vec<_> = machines.collect();
    machines.sort_by(|(one, _), (other, _)| (&one.name, one.id).cmp(&(&other.name, other.id)));
    Reach { machines, external, coverage: Coverage::of(policy, &space, subject, &own) }
}

/// How routes and exit nodes cover the external subject of a query. Empty for a machine.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// The active routers and the exit nodes. Empty if none of the addresses is routed.
    pub via: BTreeSet<NodeId>,
    /// The unrouted addresses, which results omit.
    pub gaps: Vec<Addresses>,
}

impl Coverage {
    fn of(policy: &Policy, space: &Space, subject: Endpoint<'_>, classes: &[&Class]) -> Self {
        let Endpoint::External(selector) = subject else { return Self::default() };
        let members = || classes.iter().flat_map(|class| &class.members);
        let carried: BTreeSet<usize> = members().filter_map(|member| member.block).collect();
        let mut gaps = BTreeSet::new();
        // An intersection of terms has no prefixes of its own.
        let mut terms = selector.0.iter().filter(|term| term.is_external());
        if let (Some(term), None) = (terms.next(), terms.next()) {
            let blocks = policy.prefixes(term).iter().flat_map(|prefix| space.within(prefix));
            gaps.extend(blocks.filter(|at| space.address(*at).is_some() && !carried.contains(at)));
        }
        Self { via: members().map(|member| member.node).collect(), gaps: space.describe(&gaps) }
    }
}

/// The open ports between two endpoints, of which at least one is external.
pub struct ExternalExplanation<'p> {
    /// `None` if they do not form a pair: the addresses are unrouted, or both ends are at the same
    /// node.
    pub open: Option<OpenPorts>,
    /// The rules that decide the requested ports for at least one address.
    pub rules: Vec<Match<'p>>,
    /// The destination, split by access; or the source if the destination is a machine.
    pub parts: Vec<External>,
    /// The routes of the source and of the destination.
    pub coverage: [Coverage; 2],
}

/// The routing tables that can matter between two endpoints. A device with an exit node uses no other one.
fn topologies_between(tenant: &TenantState, from: Endpoint<'_>, to: Endpoint<'_>) -> Vec<Topology> {
    let Some(node) = from.node().or(to.node()) else { return topologies(tenant) };
    let mut topology = Topology::of(tenant, node.cvlan);
    if let Some(chosen) = node.details.exit() {
        topology.exits.retain(|(_, exit)| *exit == chosen);
    }
    vec![topology]
}

/// The first and the last address of a query; `None` for the internet.
fn bounds(policy: &Policy, pairs: &Pairs) -> Option<(IpAddr, IpAddr)> {
    let requested = || pairs.terms().flat_map(|term| policy.prefixes(term));
    let bounds = requested().map(IpNet::network).min().zip(requested().map(IpNet::broadcast).max());
    bounds.filter(|_| !pairs.terms().any(|term| *term == Term::Internet))
}

/// Evaluates the rules for connections between two endpoints, with the active routers and every
/// exit node.
pub fn explain_external<'p>(
    tenant: &TenantState,
    policy: &'p Policy,
    (from, to): (Endpoint<'_>, Endpoint<'_>),
    requested: &Ports,
    now_ms: u64,
) -> ExternalExplanation<'p> {
    let pairs = Pairs { from: from.end(), to: to.end() };
    let [source, destination] = [from, to].map(|end| end.node().map(|n| Subject::new(tenant, n)));
    // Only the prefixes and rules near the requested addresses count, so that a query about one
    // host stays cheap.
    let bounds = bounds(policy, &pairs);
    let is_near = |prefix: &IpNet| {
        bounds.is_none_or(|(first, last)| prefix.network() <= last && first <= prefix.broadcast())
    };
    let is_far = |term: &Term| {
        let prefixes = policy.prefixes(term);
        !prefixes.is_empty() && !prefixes.iter().any(is_near)
    };
    let may_match = |machine: &Option<Subject<'_>>, end: &End| {
        end.any_of.iter().any(|selector| match machine {
            // A deny matches more machines than an allow with the same selector.
            Some(machine) => machine.is_selected(policy, selector, true),
            None => !selector.0.iter().any(is_far),
        })
    };
    let is_candidate = |rule: &&Arc<Rule>| {
        may_match(&source, &rule.pairs.from) && may_match(&destination, &rule.pairs.to)
    };
    let candidates: Vec<&'p Arc<Rule>> = policy.live(now_ms).filter(is_candidate).collect();
    let query = Query::new(policy, candidates.iter().copied(), &pairs);
    let topologies = topologies_between(tenant, from, to);
    let prefixes = routed(&topologies).chain(named_prefixes(&query.entries));
    let space = Space::cut(prefixes.filter(is_near));
    let segments = space.segments(tenant, &topologies);
    let machines: Vec<&Node> = from.node().into_iter().chain(to.node()).collect();
    let (machines, failover) = (Some(machines.as_slice()), Failover::Ignored);
    let scope = Scope { machines, space: &space, segments: &segments, failover };
    let classes = Classes::of(tenant, &query.entries, scope);

    let mut cache: Memo<Ports> = Memo::new();
    let mut deciding: BTreeMap<usize, (CvlanId, Member, Member)> = BTreeMap::new();
    let mut by_class: BTreeMap<usize, OpenPorts> = BTreeMap::new();
    classes.each_pair(&query.wanted, |from_at, to_at, matching| {
        let open = cache.get(matching, |matching| {
            let open = query.open(matching);
            let pair = classes.all.get(from_at).zip(classes.all.get(to_at)).and_then(|(a, b)| {
                let (source, destination) = first_pair(&a.members, &b.members)?;
                Some((a.cvlan(), source, destination))
            });
            if let Some(pair) = pair {
                let rules = deciding_rules(&query, matching, &open, requested);
                deciding.extend(rules.into_iter().map(|at| (at, pair)));
            }
            open
        });
        let described = if to.node().is_some() { from_at } else { to_at };
        by_class.entry(described).or_insert_with(|| OpenPorts::uniform(open)).add(open);
    });

    let subject = |cvlan: CvlanId, member: Member| match member.block {
        None => Some(Subject::new(tenant, tenant.nodes.get(&member.node)?)),
        Some(block) => {
            let topology = topologies.iter().find(|topology| topology.cvlan == cvlan)?;
            Some(Subject::external(tenant, topology, space.address(block)?, Some(member.node)))
        }
    };
    let rules = deciding.into_iter().take(DECIDING_MAX).filter_map(|(at, (cvlan, a, b))| {
        match_rule(policy, candidates.get(at).copied()?, &subject(cvlan, a)?, &subject(cvlan, b)?)
    });
    let opens = by_class.iter().filter_map(|(at, open)| classes.all.get(*at).zip(Some(open)));
    let opens: Vec<(&Class, &OpenPorts)> = opens.collect();
    let machine = from.node().or(to.node()).map(|node| node.id);
    let members = opens.iter().flat_map(|(class, open)| {
        let members = class.members.iter().filter(move |member| Some(member.node) != machine);
        members.map(move |member| (class.cvlan(), *member, *open))
    });
    let coverage = [(from, true), (to, false)].map(|(end, is_source)| {
        let own: Vec<&Class> = classes.matching(query.rules.len(), is_source).collect();
        Coverage::of(policy, &space, end, &own)
    });
    ExternalExplanation {
        open: OpenPorts::of(by_class.values().flat_map(|open| [&open.some, &open.all])),
        rules: rules.collect(),
        parts: externals(&space, members.collect()),
        coverage,
    }
}

/// The indexes of the rules that decide the requested ports. If denies close all of them, allows
/// are omitted.
fn deciding_rules(
    query: &Query<'_>,
    matching: &Bits,
    open: &Ports,
    requested: &Ports,
) -> Vec<usize> {
    let overlaps =
        |at: &usize| query.rules.get(*at).is_some_and(|(_, ports)| ports.overlaps(requested));
    let is_deny = |at: &usize| query.rules.get(*at).is_some_and(|(r, _)| r.effect == Effect::Deny);
    let mut rules: Vec<usize> = matching.iter().filter(overlaps).collect();
    if !open.overlaps(requested) && rules.iter().any(is_deny) {
        rules.retain(is_deny);
    }
    rules
}
