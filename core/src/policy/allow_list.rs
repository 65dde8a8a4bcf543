//! Compiles the [`AllowList`] of a node: who may connect to it, and to the subnets and the internet behind it.
//!
//! ```text
//!  policy, nodes, routes ─► Compiler: one CVLAN's sources, by class ─► evaluated once for each class of destinations
//!                                                                       └─► corrected for the owner's other nodes
//! ```

use crate::id::{CvlanId, Epoch, NodeId, Seq, UserId};
use crate::policy::access::{Class, Endpoints, Sides, has_both_ends};
use crate::policy::classes::Bits;
use crate::policy::compiled::{RuleSet, Source};
use crate::policy::rule::Policy;
use crate::policy::same_user::{COMMON_OWNER, compile_rules};
use crate::policy::topology::Topology;
use crate::state::{CvlanState, Node, Status, TenantState};
use cvlan_base::policy::allow_list::{AddressClass, SourcesByPorts, sources_by_ports};
use cvlan_base::policy::external::AddressTable;
use ipnet::IpNet;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;

pub use cvlan_base::policy::allow_list::{ALLOW_ENTRIES_MAX, AllowList, AllowRule};

/// Maximum number of cached compilers for one CVLAN, whose streams may be at different states.
const COMPILERS_MAX: usize = 4;
/// A CVLAN leaves the cache after this time without a request, when another one enters.
const CACHE_IDLE_MS: u64 = 10 * 60_000;

/// Collects addresses by the rules that match them.
#[derive(Default)]
struct AddressClasses(BTreeMap<Sides, Vec<IpNet>>);

impl AddressClasses {
    fn add_source(&mut self, sides: &Sides, prefixes: &[IpNet]) {
        let sides = Sides { from: sides.from.clone(), ..Sides::default() };
        self.0.entry(sides).or_default().extend(prefixes);
    }

    fn add_destination(&mut self, sides: &Sides, prefixes: &[IpNet]) {
        let sides = Sides { to: sides.to.clone(), ..Sides::default() };
        self.0.entry(sides).or_default().extend(prefixes);
    }

    fn into_list(self) -> Vec<AddressClass> {
        self.0.into_iter().map(|(sides, prefixes)| AddressClass { sides, prefixes }).collect()
    }
}

fn host_prefixes(node: &Node) -> Vec<IpNet> {
    let addresses = [Some(IpAddr::V4(node.ipv4)), node.ipv6.map(IpAddr::V6)];
    addresses.into_iter().flatten().map(IpNet::from).collect()
}

/// An active node.
struct Host {
    /// One prefix for each address, in every class of sources. They are aggregated last, so they can be removed.
    prefixes: Vec<IpNet>,
    owner: Option<UserId>,
    sides: Sides,
    /// Towards its owner's other nodes; `None` if it has no owner, or no rule compares owners.
    same_user: Option<Sides>,
}

/// The part of the compilation that all nodes of a CVLAN share.
pub(crate) struct Compiler {
    rules: RuleSet,
    hosts: BTreeMap<NodeId, Host>,
    owned: BTreeMap<UserId, Vec<NodeId>>,
    sources: Vec<AddressClass>,
    /// The destinations behind each active router and exit node.
    routed: BTreeMap<NodeId, Vec<AddressClass>>,
    /// By the rules that match a destination.
    evaluated: Mutex<BTreeMap<Bits, SourcesByPorts>>,
    expires_ms: Option<u64>,
}

impl Compiler {
    pub(crate) fn new(
        tenant: &TenantState,
        cvlan: &CvlanState,
        policy: &Policy,
        now_ms: u64,
    ) -> Self {
        let mut live = compile_rules(tenant, policy, cvlan, &[COMMON_OWNER], Endpoints::All);
        live.retain(|rule| has_both_ends(rule) && (rule.until_ms == 0 || rule.until_ms > now_ms));
        let expires_ms = live.iter().map(|rule| rule.until_ms).filter(|ms| *ms != 0).min();
        let rules = RuleSet::new(live);

        let topology = Topology::of(tenant, cvlan.record.id);
        let source = Source { tenant, policy, topology: &topology, rules: &rules };
        let hosts = active_hosts(&source, cvlan);
        let mut sources = AddressClasses::default();
        hosts.values().for_each(|host| sources.add_source(&host.sides, &host.prefixes));
        // With the whole ranges, a new node changes no list.
        if let Some(host) = hosts.values().next().filter(|_| policy.is_default()) {
            let ranges =
                cvlan.record.ipv6.map(IpNet::V6).into_iter().chain([cvlan.record.ipv4.into()]);
            sources.add_source(&host.sides, &ranges.collect::<Vec<_>>());
        }
        let routed = add_external_addresses(&source, cvlan, &mut sources);

        let mut owned = BTreeMap::<UserId, Vec<NodeId>>::new();
        for (owner, id) in hosts.iter().filter_map(|(id, host)| Some((host.owner?, *id))) {
            owned.entry(owner).or_default().push(id);
        }
        let sources = sources.into_list();
        Self { rules, hosts, owned, sources, routed, evaluated: Mutex::default(), expires_ms }
    }

    /// A node that is not active accepts nothing.
    pub(crate) fn allow_list(&self, node: &Node) -> AllowList {
        let Some(host) = self.hosts.get(&node.id) else { return AllowList::default() };
        let own = (&host.prefixes, self.sources_of_host(node, host));
        let routed = self.routed.get(&node.id).into_iter().flatten();
        let routed = routed.map(|class| (&class.prefixes, self.shared_sources(&class.sides)));

        let rules = std::iter::once(own).chain(routed).flat_map(|(prefixes, sources)| {
            let destinations = IpNet::aggregate(prefixes);
            let rule = move |(ports, sources)| AllowRule {
                sources,
                destinations: destinations.clone(),
                ports,
            };
            sources.into_iter().map(rule)
        });
        AllowList::bounded(rules, self.expires_ms)
    }

    /// Treats every source as that of another owner.
    fn shared_sources(&self, destination: &Sides) -> SourcesByPorts {
        let evaluate = || sources_by_ports(&self.rules.access, &self.sources, destination);
        self.evaluated.lock().entry(destination.to.clone()).or_insert_with(evaluate).clone()
    }

    fn sources_of_host(&self, node: &Node, host: &Host) -> SourcesByPorts {
        let Some((owner, same_user)) = host.owner.zip(host.same_user.as_ref()) else {
            return self.shared_sources(&host.sides);
        };
        let access = &self.rules.access;
        let mut siblings = Vec::new();
        let mut restricted = BTreeSet::<IpNet>::new();
        let owned = self.owned.get(&owner).into_iter().flatten().filter(|id| **id != node.id);
        for sibling in owned.filter_map(|id| self.hosts.get(id)) {
            let sides = sibling.same_user.clone().unwrap_or_default();
            let shared = access.open_ports(&sibling.sides, &host.sides);
            if !access.open_ports(&sides, same_user).covers(&shared) {
                restricted.extend(&sibling.prefixes);
            }
            siblings.push(AddressClass { sides, prefixes: sibling.prefixes.clone() });
        }

        // A common owner usually only opens ports, so the shared sources still apply.
        let mut all = if restricted.is_empty() {
            self.shared_sources(&host.sides)
        } else {
            let mut others = self.sources.clone();
            for class in &mut others {
                class.prefixes.retain(|prefix| !restricted.contains(prefix));
            }
            sources_by_ports(access, &others, &host.sides)
        };
        all.extend(sources_by_ports(access, &siblings, same_user));
        all
    }
}

fn active_hosts(source: &Source<'_>, cvlan: &CvlanState) -> BTreeMap<NodeId, Host> {
    let compares_owners = source.policy.compares_owners();
    let mut known = BTreeMap::<Class, Sides>::new();
    let mut sides_of = |class| {
        known.entry(class).or_insert_with_key(|class| source.rules.access.sides(class)).clone()
    };

    let nodes = cvlan.scope.nodes().filter_map(|id| source.tenant.nodes.get(&id));
    let hosts = nodes.filter(|node| node.status == Status::Active).map(|node| {
        let class = source.rules.class(source.tenant, node);
        let same_user = (compares_owners && node.owner.is_some())
            .then(|| sides_of(RuleSet::class_with_common_owner(&class)));
        (
            node.id,
            Host {
                prefixes: host_prefixes(node),
                owner: node.owner,
                sides: sides_of(class),
                same_user,
            },
        )
    });
    hosts.collect()
}

/// Adds the subnets and sites that may initiate connections to `sources`. Returns the destinations behind each node.
fn add_external_addresses(
    source: &Source<'_>,
    cvlan: &CvlanState,
    sources: &mut AddressClasses,
) -> BTreeMap<NodeId, Vec<AddressClass>> {
    let access = &source.rules.access;
    let table = AddressTable::read(&source.table(cvlan).0);
    let mut routed = BTreeMap::<NodeId, AddressClasses>::new();
    for (first, prefixes, external) in table.forwarded_ranges() {
        let Some((route, routers)) = source.topology.longest_match(first) else {
            for (_, exit) in source.topology.exits.iter().filter(|(all, _)| all.contains(&first)) {
                let sides = external.sides(access, &table.inherited_class(source.class(*exit)));
                routed.entry(*exit).or_default().add_destination(&sides, &prefixes);
            }
            continue;
        };
        let Some(router) = routers.active else { continue };
        let sides = external.sides(access, &Class::default());
        routed.entry(router).or_default().add_destination(&sides, &prefixes);
        if source.is_inbound(*route, router) {
            sources.add_source(&sides, &prefixes);
        }
    }
    routed.into_iter().map(|(node, classes)| (node, classes.into_list())).collect()
}

/// The inputs of a [`Compiler`].
#[derive(PartialEq)]
struct Revisions {
    epoch: Epoch,
    /// Of the rules, and of the groups, tags and owners that they read.
    policy: Option<(Seq, Seq)>,
    routes: Seq,
    nodes: Seq,
}

/// The compilers of one CVLAN, newest first. They have their own lock, so no tenant waits for another's compilation.
type Compilers = Arc<Mutex<VecDeque<(Revisions, Arc<Compiler>)>>>;

#[derive(Default)]
struct CachedCvlan {
    compilers: Compilers,
    used_ms: u64,
}

/// Shares compilations among all streams of a controller.
#[derive(Default)]
pub struct AllowListCache(Mutex<BTreeMap<CvlanId, CachedCvlan>>);

impl AllowListCache {
    /// The connections that `node` accepts or forwards at `now_ms`.
    pub fn get(&self, epoch: Epoch, tenant: &TenantState, node: &Node, now_ms: u64) -> AllowList {
        let Some(cvlan) = tenant.cvlans.get(&node.cvlan) else { return AllowList::default() };
        self.compiler(epoch, tenant, cvlan, now_ms).allow_list(node)
    }

    fn compilers_of(&self, cvlan: CvlanId, now_ms: u64) -> Compilers {
        let mut cvlans = self.0.lock();
        if !cvlans.contains_key(&cvlan) {
            cvlans.retain(|_, cached| cached.used_ms.abs_diff(now_ms) < CACHE_IDLE_MS);
        }
        let cached = cvlans.entry(cvlan).or_default();
        cached.used_ms = now_ms;
        cached.compilers.clone()
    }

    fn compiler(
        &self,
        epoch: Epoch,
        tenant: &TenantState,
        cvlan: &CvlanState,
        now_ms: u64,
    ) -> Arc<Compiler> {
        let revisions = Revisions {
            epoch,
            policy: tenant.policy.as_ref().map(|policy| (policy.revision, policy.edited)),
            routes: cvlan.routes_revision,
            nodes: cvlan.scope.last_change(),
        };
        let compilers = self.compilers_of(cvlan.record.id, now_ms);
        // The lock is held while compiling, so that concurrent callers share the result.
        let mut cache = compilers.lock();
        cache.retain(|(_, compiler)| compiler.expires_ms.is_none_or(|end_ms| end_ms > now_ms));
        if let Some((_, compiler)) = cache.iter().find(|(cached, _)| *cached == revisions) {
            return compiler.clone();
        }

        let compiler = Arc::new(Compiler::new(tenant, cvlan, &tenant.policy(), now_ms));
        cache.push_front((revisions, compiler.clone()));
        cache.truncate(COMPILERS_MAX);
        compiler
    }
}
