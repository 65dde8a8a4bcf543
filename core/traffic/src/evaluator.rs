//! Evaluates conversations in one state of a tenant, with the matcher of `policy explain`.
//!
//! Each class of nodes or addresses meets the rules once. A conversation then costs the intersection of two bit sets.

use crate::address_classes::AddressClasses;
use crate::node_classes::{NodeClass, NodeClasses};
use crate::recording::{Exchange, Former, Host, Pair, Recording, Target};
use cvlan_base::policy::bits::Bits;
use cvlan_core::id::{CvlanId, NodeId, UserId};
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::check::PolicySnapshot;
use cvlan_core::policy::interrupt::yield_point;
use cvlan_core::policy::port::Ports;
use cvlan_core::policy::rule::{Effect, Rule};
use cvlan_core::policy::selector::{End, Selector};
use cvlan_core::policy::subject::Subject;
use cvlan_core::policy::subnet::Routers;
use cvlan_core::policy::topology::Topology;
use cvlan_core::state::{Node, Reached, TenantState};
use ipnet::IpNet;
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

/// The position of an endpoint in a pair. Within one CVLAN, a selector reads nothing else of the other end.
#[derive(Clone, Copy)]
pub(crate) struct Role {
    pub(crate) is_source: bool,
    pub(crate) is_same_user: bool,
}

/// The rules that match a class, for each [`Role`].
type MatchingRules = [[OnceCell<Bits>; 2]; 2];

/// A node, or a class of addresses behind one router or exit node.
pub(crate) struct Endpoint<'s> {
    /// The node itself, or the router or exit node.
    pub(crate) node: &'s Node,
    pub(crate) behind: Option<Behind>,
    subject: Subject<'s>,
    matching: Rc<MatchingRules>,
}

#[derive(Clone, Copy)]
pub(crate) struct Behind {
    /// The representative of the class.
    pub(crate) address: IpAddr,
    /// The longest matching route; `None` on the internet.
    pub(crate) route: Option<IpNet>,
    is_standby: bool,
    is_inbound: bool,
}

impl Endpoint<'_> {
    pub(crate) fn owner(&self) -> Option<UserId> {
        self.node.owner.filter(|_| self.behind.is_none())
    }

    pub(crate) fn can_initiate(&self) -> bool {
        self.behind.is_none_or(|behind| behind.is_inbound)
    }

    pub(crate) fn exit_node(&self) -> Option<NodeId> {
        self.behind.filter(|behind| behind.route.is_none()).map(|_| self.node.id)
    }

    pub(crate) fn is_allowed_by(&self, policy: &Policy, end: &End) -> bool {
        self.subject
            .matched((policy, Effect::Allow), end, &Subject::unknown(self.node.cvlan))
            .is_some()
    }

    pub(crate) fn has_owner_of(&self, other: &Self) -> bool {
        self.owner().is_some() && self.owner() == other.owner()
    }
}

pub(crate) struct LiveRule<'s> {
    /// In [`Evaluator::rules`].
    pub(crate) index: usize,
    pub(crate) rule: &'s Rule,
    pub(crate) ports: Ports,
}

/// One possibility for a conversation. Its record names no router or exit node, and may lack the internet address.
pub(crate) struct Path<'e, 's> {
    pub(crate) from: Rc<Endpoint<'s>>,
    pub(crate) to: Rc<Endpoint<'s>>,
    /// The rules that match the pair, on any port.
    pub(crate) rules: Vec<&'e LiveRule<'s>>,
}

impl<'e, 's> Path<'e, 's> {
    /// Returns false if the path is used only after a failover.
    pub(crate) fn is_active(&self) -> bool {
        [&self.from, &self.to].iter().all(|end| end.behind.is_none_or(|it| !it.is_standby))
    }

    fn with_effect(&self, effect: Effect) -> impl Iterator<Item = &'e LiveRule<'s>> {
        self.rules.iter().copied().filter(move |live| live.rule.effect == effect)
    }

    pub(crate) fn ports(&self, effect: Effect) -> Ports {
        let mut all = Ports::default();
        self.with_effect(effect).for_each(|live| all.add(&live.ports));
        all
    }

    pub(crate) fn open_ports(&self) -> Ports {
        self.ports(Effect::Allow).without(&self.ports(Effect::Deny))
    }

    /// The rules that each let the target pass. For a folded row, they open at least one port.
    pub(crate) fn allowing(&self, target: Target) -> Vec<&'e LiveRule<'s>> {
        let allows = self.with_effect(Effect::Allow);
        let Target::Port(port) = target else {
            let denied = self.ports(Effect::Deny);
            return allows.filter(|live| !denied.covers(&live.ports)).collect();
        };
        if self.with_effect(Effect::Deny).any(|live| live.ports.contains(port)) {
            return Vec::new();
        }
        allows.filter(|live| live.ports.contains(port)).collect()
    }

    pub(crate) fn passes(&self, target: Target) -> bool {
        !self.allowing(target).is_empty()
    }

    pub(crate) fn denying(&self, target: Target) -> Vec<&'e LiveRule<'s>> {
        let denies = self.with_effect(Effect::Deny);
        match target {
            Target::Port(port) => denies.filter(|live| live.ports.contains(port)).collect(),
            Target::Ping if self.passes(target) => Vec::new(),
            Target::Ping | Target::Folded => denies.collect(),
        }
    }
}

pub(crate) struct Evaluator<'s> {
    pub(crate) tenant: &'s TenantState,
    pub(crate) policy: &'s Policy,
    pub(crate) recording: &'s Recording,
    pub(crate) rules: Vec<LiveRule<'s>>,
    rule_indexes: BTreeMap<&'s str, usize>,
    addresses: Rc<AddressClasses>,
    nodes: NodeClasses,
    by_class: RefCell<BTreeMap<NodeClass, Rc<MatchingRules>>>,
    topologies: BTreeMap<CvlanId, Topology>,
    endpoints: RefCell<BTreeMap<Host, Rc<[Rc<Endpoint<'s>>]>>>,
}

impl<'s> Evaluator<'s> {
    pub(crate) fn new(snapshot: PolicySnapshot<'s>, recording: &'s Recording, now_ms: u64) -> Self {
        let [evaluator] = Self::comparable([snapshot], recording, now_ms);
        evaluator
    }

    /// The evaluators share their classes of addresses.
    pub(crate) fn comparable<const N: usize>(
        snapshots: [PolicySnapshot<'s>; N],
        recording: &'s Recording,
        now_ms: u64,
    ) -> [Self; N] {
        let addresses = Rc::new(AddressClasses::of(&snapshots));
        snapshots.map(|PolicySnapshot { tenant, policy }| {
            let rules = policy.live(now_ms).enumerate();
            let rules = rules.map(|(index, rule)| LiveRule {
                index,
                rule,
                ports: policy.ports(&rule.ports),
            });
            let topologies = tenant.cvlans.keys().map(|id| (*id, Topology::of(tenant, *id)));
            Self {
                tenant,
                policy,
                recording,
                rules: rules.collect(),
                rule_indexes: policy.live(now_ms).map(|rule| &*rule.name).zip(0..).collect(),
                addresses: addresses.clone(),
                nodes: NodeClasses::of(policy),
                by_class: RefCell::default(),
                topologies: topologies.collect(),
                endpoints: RefCell::default(),
            }
        })
    }

    /// Empty if an end is unknown, or if no route connects the two.
    pub(crate) fn paths(&self, [from, to]: Pair) -> Vec<Path<'_, 's>> {
        yield_point();
        let destinations = self.endpoints(to);
        let mut paths = Vec::new();
        for from in self.endpoints(from).iter().filter(|from| from.can_initiate()) {
            for to in destinations.iter().filter(|to| has_tunnel(from, to)) {
                let is_same_user = from.has_owner_of(to);
                let outbound = self.matching(from, Role { is_source: true, is_same_user });
                let inbound = self.matching(to, Role { is_source: false, is_same_user });
                let rules = outbound.common(inbound).filter_map(|index| self.rules.get(index));
                paths.push(Path { from: from.clone(), to: to.clone(), rules: rules.collect() });
            }
        }
        paths
    }

    /// The rules that have decided the conversation, whatever they match today. An edit keeps a rule's name, but not its number.
    pub(crate) fn recorded_rules(&self, exchange: &Exchange) -> Vec<&LiveRule<'s>> {
        let rules = exchange
            .rules
            .iter()
            .filter_map(|name| self.rules.get(*self.rule_indexes.get(name.as_str())?));
        rules.filter(|live| (live.rule.effect == Effect::Deny) == exchange.is_denied).collect()
    }

    /// The routers and exit nodes whose selectors also match the addresses behind them.
    pub(crate) fn routers(&self, is_source: bool) -> Vec<Rc<Endpoint<'s>>> {
        let routes =
            self.tenant.routes.values().filter(|_| self.policy.routers == Routers::IncludeSubnets);
        let routers = routes.filter_map(|route| {
            let router = self.endpoints(Host::Node(route.via)).first()?.clone();
            (!is_source || self.is_inbound(router.node, route.prefix))
                .then_some((route.via, router))
        });
        BTreeMap::from_iter(routers).into_values().collect()
    }

    /// The indexes of the rules that match the endpoint.
    pub(crate) fn matching<'e>(&self, endpoint: &'e Endpoint<'s>, role: Role) -> &'e Bits {
        let [as_source, as_destination] = &*endpoint.matching;
        let [same_user, other_user] = if role.is_source { as_source } else { as_destination };
        let cached = if role.is_same_user { same_user } else { other_user };
        cached.get_or_init(|| {
            yield_point();
            let mut bits = Bits::with_capacity(self.rules.len());
            for live in &self.rules {
                if self.selector(live.rule, endpoint, role).is_some() {
                    bits.insert(live.index);
                }
            }
            bits
        })
    }

    /// The selector by which the rule matches the endpoint.
    pub(crate) fn selector(
        &self,
        rule: &'s Rule,
        endpoint: &Endpoint<'s>,
        role: Role,
    ) -> Option<&'s Selector> {
        let end = if role.is_source { &rule.pairs.from } else { &rule.pairs.to };
        let stranger = Subject::unknown(endpoint.node.cvlan);
        let other = if role.is_same_user { &endpoint.subject } else { &stranger };
        endpoint.subject.matched((self.policy, rule.effect), end, other)
    }

    pub(crate) fn endpoints(&self, host: Host) -> Rc<[Rc<Endpoint<'s>>]> {
        let host = match host {
            Host::Address(cvlan, it) => Host::Address(cvlan, self.addresses.representative(it)),
            Host::Node(_) | Host::Former(_) | Host::Internet(_) => host,
        };
        if let Some(known) = self.endpoints.borrow().get(&host) {
            return known.clone();
        }

        yield_point();
        let found: Rc<[_]> = match host {
            Host::Node(id) => self.resolve_node(id).into_iter().collect(),
            Host::Former(_) => self.resolve_former(host).into_iter().collect(),
            Host::Address(cvlan, address) => self.resolve_address(cvlan, address).into(),
            Host::Internet(cvlan) => {
                self.externals(cvlan).filter(|it| it.exit_node().is_some()).collect()
            }
        };
        self.endpoints.borrow_mut().insert(host, found.clone());
        found
    }

    /// Everything behind the routers and exit nodes of a CVLAN.
    pub(crate) fn externals(&self, cvlan: CvlanId) -> impl Iterator<Item = Rc<Endpoint<'s>>> {
        let addresses = self.addresses.representatives.iter();
        addresses.flat_map(move |address| self.endpoints(Host::Address(cvlan, *address)).to_vec())
    }

    fn resolve_node(&self, id: NodeId) -> Option<Rc<Endpoint<'s>>> {
        let node = self.recording.node(self.tenant, id)?;
        self.tenant.cvlans.contains_key(&node.cvlan).then(|| {
            let subject = Subject::new(self.tenant, node);
            let class = self.nodes.class(self.tenant, node);
            let matching = self.by_class.borrow_mut().entry(class).or_default().clone();
            Rc::new(Endpoint { node, behind: None, subject, matching })
        })
    }

    fn resolve_former(&self, host: Host) -> Option<Rc<Endpoint<'s>>> {
        let Former { node, groups, .. } = self.recording.former(host)?;
        self.tenant.cvlans.contains_key(&node.cvlan).then(|| {
            let subject = Subject::former(node, groups);
            let class = self.nodes.former_class(self.tenant, node, groups);
            let matching = self.by_class.borrow_mut().entry(class).or_default().clone();
            Rc::new(Endpoint { node, behind: None, subject, matching })
        })
    }

    fn resolve_address(&self, cvlan: CvlanId, address: IpAddr) -> Vec<Rc<Endpoint<'s>>> {
        let Some(topology) = self.topologies.get(&cvlan) else { return Vec::new() };
        let longest = topology.longest_match(address);
        let route = longest.map(|(prefix, _)| *prefix);
        let carriers = longest.map_or_else(|| topology.carriers(address), |(_, it)| it.all.clone());

        let endpoint = |carrier: NodeId| {
            let node = self.tenant.nodes.get(&carrier)?;
            let behind = Some(Behind {
                address,
                route,
                is_standby: longest.is_some_and(|(_, routers)| routers.active != Some(carrier)),
                is_inbound: route.is_some_and(|prefix| self.is_inbound(node, prefix)),
            });
            let subject = Subject::external(self.tenant, topology, address, Some(carrier));
            Some(Rc::new(Endpoint { node, behind, subject, matching: Default::default() }))
        };
        carriers.into_iter().filter_map(endpoint).collect()
    }

    /// Sites and apps forward their subnets' connections without `--inbound`.
    fn is_inbound(&self, router: &Node, prefix: IpNet) -> bool {
        router.reached == Reached::AsGateway
            || router.is_app()
            || self.tenant.routes_via(router.id).any(|(it, _)| it.prefix == prefix && it.inbound)
    }
}

/// A device with an exit node uses no other.
pub(crate) fn has_tunnel(from: &Endpoint<'_>, to: &Endpoint<'_>) -> bool {
    from.node.cvlan == to.node.cvlan
        && from.node.id != to.node.id
        && to.exit_node().zip(from.node.details.exit()).is_none_or(|(exit, own)| exit == own)
}
