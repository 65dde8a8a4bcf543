//! The policy of one CVLAN, compiled with its routes: the rules sent to each agent, and the
//! addresses behind each router.
//!
//! ```text
//!  Policy, Topology ─► exact rules, prefixes ─► AccessRules.subnets   agents with the feature `subnets`
//!                        └─ fallback.rs ──────► AccessRules.rules     all agents
//! ```
//! Every agent gets the fallback rules. They apply after a downgrade, and in a `cvland` that still runs an earlier version.

mod node_rules;
mod ssh;

pub(crate) use node_rules::{AccessLists, List, NodeRules};

use crate::id::{CvlanId, NodeId, UserId};
use crate::net::internet::non_internet_ranges;
use crate::policy::access::{
    Access, Class, Endpoints, Sides, has_both_ends, label, labels, owner_label, pack_labels,
};
use crate::policy::fallback::{Router, fallback_rules};
use crate::policy::owned_routers::OwnedRouters;
use crate::policy::rule::{Effect, Policy};
use crate::policy::same_user::{COMMON_OWNER, COMMON_OWNER_LABEL, compile_rules};
use crate::policy::selector_index::SelectorIndex;
use crate::policy::subnet::Routers;
use crate::policy::topology::Topology;
use crate::state::{CvlanState, Node, Reached, TenantState};
use cvlan_base::policy::external::{AddressTable, NO_ROUTER, Path, REMOTE_ROUTER};
use cvlan_proto::v1;
use ipnet::IpNet;
use node_rules::{PrefixForms, RuleDigests};
use ssh::SshRules;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

impl Policy {
    /// Whether the rules match external addresses differently from their router. An address has no owner to compare.
    pub(crate) fn matches_addresses(&self) -> bool {
        self.uses_addresses() || self.compares_owners()
    }

    /// Whether an external address can have different rules from its active router.
    fn distinguishes_subnets(&self, topology: &Topology) -> bool {
        let has_standby = topology.prefixes.values().any(|routers| routers.all.len() > 1);
        self.matches_addresses()
            || has_standby && self.rules.values().any(|rule| rule.effect == Effect::Deny)
    }
}

impl TenantState {
    /// Whether agents without the feature `subnets` may get less access in this CVLAN than the rules allow.
    pub(crate) fn needs_subnets(&self, cvlan: CvlanId) -> bool {
        self.rules().is_some_and(|policy| {
            let topology = Topology::of(self, cvlan);
            let has_routes = !topology.prefixes.is_empty() || !topology.exits.is_empty();
            has_routes && policy.distinguishes_subnets(&topology)
        })
    }
}

/// Rules as agents receive them, and as they evaluate them. Both have the same order.
#[derive(Debug)]
pub(crate) struct RuleSet {
    pub(super) rules: Vec<v1::AccessRule>,
    pub(crate) access: Access,
    selectors: OnceLock<SelectorIndex>,
    digests: OnceLock<RuleDigests>,
}

impl RuleSet {
    /// Rules apply until an event removes them, regardless of the clock.
    pub(super) fn new(rules: Vec<v1::AccessRule>) -> Self {
        let access = Access::read(&rules, 0);
        Self { access, rules, selectors: OnceLock::new(), digests: OnceLock::new() }
    }

    /// The rules that match the machines of a class.
    pub(crate) fn sides(&self, class: &Class) -> Sides {
        self.selectors.get_or_init(|| SelectorIndex::of(&self.rules)).sides(class)
    }

    pub(crate) fn class(&self, tenant: &TenantState, node: &Node) -> Class {
        self.class_with_labels(node, &labels(tenant, node))
    }

    pub(super) fn class_with_labels(&self, node: &Node, labels: &[u8]) -> Class {
        let addresses = [Some(IpAddr::V4(node.ipv4)), node.ipv6.map(IpAddr::V6)];
        let addresses: Vec<IpAddr> = addresses.into_iter().flatten().collect();
        self.access.class(node.id, &addresses, labels)
    }

    /// The class of an owned machine towards its owner's other machines.
    pub(crate) fn class_with_common_owner(class: &Class) -> Class {
        Class::of(class.labels().chain([*COMMON_OWNER_LABEL]))
    }

    /// The rules that match a machine, including those that match it only towards its owner's machines.
    fn widest_sides(&self, node: &Node, labels: &[u8]) -> Sides {
        let class = self.class_with_labels(node, labels);
        match node.owner {
            Some(_) => self.sides(&Self::class_with_common_owner(&class)),
            None => self.sides(&class),
        }
    }
}

/// The rules that distinguish external addresses from their routers.
#[derive(Debug)]
struct Exact {
    rules: RuleSet,
    /// Without rules, and with every route as a remote route.
    table: v1::AccessSubnets,
    /// The active router of each of the table's prefixes.
    active: Vec<Option<NodeId>>,
    /// The distinct endpoints behind each active router and exit node.
    carried: BTreeMap<NodeId, Arc<[Sides]>>,
    forms: OnceLock<Vec<PrefixForms>>,
}

/// One CVLAN's rules. They depend on the policy, the routes, and the labels of the routers.
#[derive(Debug)]
pub(crate) struct Compiled {
    /// For agents that treat an external address as its router.
    fallback: RuleSet,
    /// The same for routers; `None` if it equals `fallback`. A router of an earlier version also forwards to the
    /// addresses of a more specific route, so these limit its rules too.
    router_fallback: Option<RuleSet>,
    /// `None` if the fallback rules are exact.
    exact: Option<Exact>,
    /// `None` unless a rule has `same-user`.
    comparing: Option<Box<Comparing>>,
    pub(crate) ssh: SshRules,
}

/// The inputs of the rules that gateways and the owners of routers get on demand.
#[derive(Debug)]
struct Comparing {
    policy: Policy,
    /// The machine selectors of each exact rule.
    machine_rules: Vec<v1::AccessRule>,
    routers: OwnedRouters,
    /// The inputs of `router_fallback`, if there is one.
    nested_routers: Option<OwnedRouters>,
}

impl Compiled {
    /// In these rules `same-user` matches two machines that both have the label of [`COMMON_OWNER`].
    pub(crate) fn of(tenant: &TenantState, cvlan: &CvlanState, policy: &Policy) -> Self {
        Self::for_owners(tenant, cvlan, policy, &[COMMON_OWNER])
    }

    fn for_owners(
        tenant: &TenantState,
        cvlan: &CvlanState,
        policy: &Policy,
        owners: &[UserId],
    ) -> Self {
        let topology = Topology::of(tenant, cvlan.record.id);
        let ssh = SshRules::of(tenant, cvlan.record.id, policy);
        let compile =
            |endpoints| compile_rules(tenant, policy, cvlan, owners, endpoints).into_iter();
        if !policy.distinguishes_subnets(&topology) {
            let fallback =
                RuleSet::new(compile(Endpoints::Machines).filter(has_both_ends).collect());
            return Self { fallback, router_fallback: None, exact: None, comparing: None, ssh };
        }

        let both = compile(Endpoints::All).zip(compile(Endpoints::Machines));
        let (rules, machine_rules): (Vec<_>, Vec<_>) =
            both.filter(|(rule, _)| has_both_ends(rule)).unzip();
        let rules = RuleSet::new(rules);
        let source = Source { tenant, policy, topology: &topology, rules: &rules };
        let (table, active) = source.table(cvlan);
        let addresses = AddressTable::read(&table);
        let [behind, nested] = [false, true].map(|nested| source.behind(&addresses, nested));

        let is_comparing = owners == [COMMON_OWNER] && policy.compares_owners();
        let routers = source.routers(&addresses, &behind, is_comparing);
        // A standby router alone must not change what a less specific route's router allows.
        let nested_routers = (policy.matches_addresses() && nested != behind)
            .then(|| source.routers(&addresses, &nested, is_comparing));
        let fallback_for =
            |routers: &OwnedRouters| RuleSet::new(fallback_rules(&machine_rules, &routers.all));
        let carried = routers.all.iter().map(|it| (it.node, it.carried.clone())).collect();
        Self {
            ssh,
            fallback: fallback_for(&routers),
            router_fallback: nested_routers.as_ref().map(fallback_for),
            exact: Some(Exact { rules, table, active, carried, forms: OnceLock::new() }),
            comparing: is_comparing.then(|| {
                let policy = policy.clone();
                Box::new(Comparing { policy, machine_rules, routers, nested_routers })
            }),
        }
    }

    pub(crate) fn compares_owners(&self) -> bool {
        self.comparing.is_some()
    }

    /// Returns true if both give agents the same routes and `subnet:` prefixes.
    pub(crate) fn has_same_addresses(&self, other: &Self) -> bool {
        let [one, other] =
            [self, other].map(|it| it.exact.as_ref().map(|exact| (&exact.table, &exact.active)));
        one == other
    }

    /// Returns true if the node's rules may depend on addresses that another router serves.
    pub(crate) fn has_router_fallback(&self, node: NodeId) -> bool {
        self.router_fallback.is_some() && self.carried(node).is_some()
    }

    /// The rules that agree with `explain`.
    pub(crate) fn exact(&self) -> &RuleSet {
        self.exact.as_ref().map_or(&self.fallback, |exact| &exact.rules)
    }

    /// The endpoints behind a node, by [`Self::exact`]; `None` if they all have the node's rules.
    pub(crate) fn carried(&self, node: NodeId) -> Option<&Arc<[Sides]>> {
        self.exact.as_ref()?.carried.get(&node)
    }
}

/// What the exact rules are compiled from.
pub(super) struct Source<'s> {
    pub(super) tenant: &'s TenantState,
    pub(super) policy: &'s Policy,
    pub(super) topology: &'s Topology,
    pub(super) rules: &'s RuleSet,
}

/// The endpoints behind one router, as indexes of [`AddressTable::externals`]. `None` is an unreachable address.
#[derive(Default, PartialEq)]
struct Behind {
    carried: BTreeSet<usize>,
    targets: BTreeSet<Option<usize>>,
    sources: BTreeSet<Option<usize>>,
}

impl Source<'_> {
    pub(super) fn class(&self, node: NodeId) -> Class {
        let node = self.tenant.nodes.get(&node);
        node.map(|node| self.rules.class(self.tenant, node)).unwrap_or_default()
    }

    /// The labels that a router passes on to its subnets.
    fn inherited_labels(&self, router: NodeId) -> Vec<u8> {
        let owner = self.tenant.nodes.get(&router).and_then(|node| node.owner).map(owner_label);
        pack_labels(self.class(router).labels().filter(|label| Some(*label) != owner))
    }

    /// The prefixes of selectors and routes, and the active router of each.
    pub(super) fn table(&self, cvlan: &CvlanState) -> (v1::AccessSubnets, Vec<Option<NodeId>>) {
        let separate = self.policy.routers == Routers::Separate;
        let mut prefixes = BTreeMap::<IpNet, (v1::AccessPrefix, Option<NodeId>)>::new();
        let terms = self.policy.rules.values().flat_map(|rule| rule.pairs.terms());
        for term in terms.filter(|term| term.is_external()).collect::<BTreeSet<_>>() {
            let label = label(&term.to_string()).to_be_bytes();
            for net in self.policy.prefixes(term) {
                prefixes.entry(*net).or_default().0.labels.extend(label);
            }
        }
        // The CVLAN's own addresses are never external.
        let ranges = [Some(IpNet::V4(cvlan.record.ipv4)), cvlan.record.ipv6.map(IpNet::V6)];
        for net in ranges.into_iter().flatten() {
            prefixes.entry(net).or_default().0.route = NO_ROUTER.to_owned();
        }
        for (net, routers) in &self.topology.prefixes {
            let (prefix, active) = prefixes.entry(*net).or_default();
            *active = routers.active;
            prefix.route = if active.is_some() { REMOTE_ROUTER } else { NO_ROUTER }.to_owned();
            if let Some(active) = routers.active.filter(|_| !separate) {
                let standbys = routers.all.iter().copied().filter(|node| *node != active);
                let all = [active].into_iter().chain(standbys);
                prefix.routers = all.map(|node| self.inherited_labels(node)).collect();
            }
        }
        let named = prefixes.into_iter().map(|(net, (prefix, active))| {
            (v1::AccessPrefix { prefix: net.to_string(), ..prefix }, active)
        });
        let (prefixes, active) = named.unzip();
        let exits: BTreeSet<String> = self.topology.exits.iter().map(|(_, id)| id.text()).collect();
        let exits = exits.into_iter().collect();
        (v1::AccessSubnets { rules: Vec::new(), prefixes, exits, separate }, active)
    }

    /// Every active router and exit node, with the endpoints behind it.
    fn routers(
        &self,
        table: &AddressTable,
        behind: &BTreeMap<NodeId, Behind>,
        compares_owners: bool,
    ) -> OwnedRouters {
        let mut routers = OwnedRouters { all: Vec::new(), owned: BTreeMap::new() };
        for (node, behind) in behind {
            let class = self.class(*node);
            let owner = self.tenant.nodes.get(node).and_then(|node| node.owner);
            if let Some(owner) = owner.filter(|_| compares_owners) {
                let class = RuleSet::class_with_common_owner(&class);
                routers.owned.insert((owner, *node), self.router(table, *node, class, behind));
            }
            routers.all.push(self.router(table, *node, class, behind));
        }
        routers
    }

    fn router(&self, table: &AddressTable, node: NodeId, class: Class, behind: &Behind) -> Router {
        let own = self.rules.sides(&class);
        let inherited = table.inherited_class(class);
        let none = Class::default();
        let sides = |index: &Option<usize>| {
            let external = index.and_then(|index| table.externals.get(index));
            let exit = |path| if path == Path::Internet { &inherited } else { &none };
            let sides = external.map(|it| it.sides(&self.rules.access, exit(it.path)));
            (*index, sides.unwrap_or_default())
        };
        let all: BTreeMap<Option<usize>, Sides> = behind.targets.iter().map(sides).collect();
        let distinct = |indexes: &mut dyn Iterator<Item = Option<usize>>| -> Vec<Sides> {
            let sides: BTreeSet<&Sides> = indexes.filter_map(|index| all.get(&index)).collect();
            sides.into_iter().cloned().collect()
        };
        Router {
            node,
            own,
            carried: distinct(&mut behind.carried.iter().copied().map(Some)).into(),
            targets: distinct(&mut behind.targets.iter().copied()),
            sources: distinct(&mut behind.sources.iter().copied()),
        }
    }

    /// With `counts_nested`, the addresses of a more specific route are also behind the router of a
    /// less specific route.
    fn behind(&self, table: &AddressTable, counts_nested: bool) -> BTreeMap<NodeId, Behind> {
        let non_internet = non_internet_ranges();
        let routes = self.topology.prefixes.iter();
        let routes = routes.filter_map(|(net, routers)| Some((*net, routers.active?)));
        let mut all = BTreeMap::<NodeId, Behind>::new();
        for (net, node) in routes.chain(self.topology.exits.iter().copied()) {
            let (behind, is_inbound) = (all.entry(node).or_default(), self.is_inbound(net, node));
            let first = table.ranges.partition_point(|(first, _)| *first < net.network());
            let ranges = table.ranges.iter().skip(first);
            for (address, index) in ranges.take_while(|(address, _)| net.contains(address)) {
                if net.prefix_len() == 0 && non_internet.iter().any(|range| range.contains(address))
                {
                    continue;
                }
                let is_carried = match self.topology.longest_match(*address) {
                    Some((_, routers)) => routers.active == Some(node),
                    None if index.is_some() => true,
                    // An address of the CVLAN itself.
                    None => continue,
                };
                behind.carried.extend(index.filter(|_| is_carried));
                if is_carried || counts_nested {
                    behind.targets.insert(*index);
                    behind.sources.extend(is_inbound.then_some(*index));
                }
            }
        }
        all
    }

    /// Whether hosts behind the route may initiate connections.
    pub(super) fn is_inbound(&self, net: IpNet, node: NodeId) -> bool {
        self.tenant.nodes.get(&node).is_some_and(|node| node.reached == Reached::AsGateway)
            || self.tenant.routes_via(node).any(|(route, _)| route.prefix == net && route.inbound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::access::unpack_labels;
    use crate::policy::external_tests::{base, random_request, random_world, stored, tenant_state};
    use crate::rng::Rng;

    /// Sorts the labels and selectors, whose order has no meaning.
    fn normalized(mut rules: Vec<v1::AccessRule>) -> Vec<v1::AccessRule> {
        for end in rules.iter_mut().flat_map(|rule| rule.from.iter_mut().chain(&mut rule.to)) {
            for selectors in [&mut end.any_of, &mut end.except] {
                let sorted =
                    |labels: &Vec<u8>| pack_labels(Class::of(unpack_labels(labels)).labels());
                *selectors =
                    BTreeSet::from_iter(selectors.iter().map(sorted)).into_iter().collect();
            }
        }
        rules
    }

    #[test]
    fn the_owner_of_a_router_gets_the_rules_of_a_whole_compilation_in_soak() {
        let rounds_min = if std::env::var_os("CVLAN_SOAK").is_some() { 400 } else { 100 };
        let base = base();
        let mut rng = Rng(71);
        let mut differing = 0;
        for round in 0..400 {
            if round >= rounds_min && differing > 100 {
                break;
            }
            let w = random_world(&base, &mut rng);
            let tenant = tenant_state(&w);
            let policy = stored(&w, &random_request(&mut rng));
            for node in tenant.nodes.values() {
                let cvlan = &tenant.cvlans[&node.cvlan];
                let shared = Compiled::of(tenant, cvlan, &policy);
                let has_router = |owner: &UserId| {
                    shared.comparing.as_ref().is_some_and(|it| it.routers.has_owner(*owner))
                };
                let Some(owner) = node.owner.filter(has_router) else { continue };

                let whole = Compiled::for_owners(tenant, cvlan, &policy, &[owner]);
                let expected = whole.access_rules(tenant, node, true);
                let found = shared.access_rules(tenant, node, true);
                let exact =
                    [&expected, &found].map(|it| normalized(it.subnets.clone().unwrap().rules));
                assert!(
                    exact[0].iter().all(|rule| exact[1].contains(rule)),
                    "round {round}: {policy:?}"
                );

                let expected = normalized(expected.rules);
                assert_eq!(normalized(found.rules), expected, "round {round}: {policy:?}");
                let unowned =
                    Compiled { comparing: None, ..shared }.access_rules(tenant, node, true);
                differing += usize::from(normalized(unowned.rules) != expected);
            }
        }
        assert!(differing > 100, "{differing}: too few cases");
    }
}
