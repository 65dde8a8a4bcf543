//! Matches one endpoint against selectors. Explanations and the automatic approval of routes share it.

use crate::id::{CvlanId, GroupId, NodeId, UserId};
use crate::policy::rule::{Effect, Policy, is_restricting};
use crate::policy::selector::{End, Selector, Term};
use crate::policy::ssh_rule::SshRule;
use crate::policy::subnet::Routers;
use crate::policy::topology::Topology;
use crate::state::{Group, Node, Reached, TenantState};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// An endpoint, as selectors see it: a machine, or an external address.
pub struct Subject<'s> {
    cvlan: CvlanId,
    /// The machine, or the router or exit node that forwards to the external address.
    machine: Option<Machine<'s>>,
    external: Option<External<'s>>,
}

struct Machine<'s> {
    node: &'s Node,
    /// Sorted.
    groups: Vec<GroupId>,
    /// Sorted. Also has the groups in which the owner is unconfirmed.
    restricting_groups: Vec<GroupId>,
}

struct External<'s> {
    address: IpAddr,
    is_internet: bool,
    /// The other routers of its longest matching route.
    standbys: Vec<Machine<'s>>,
}

impl<'s> Machine<'s> {
    /// Includes the machine's groups and those of its owner.
    fn new(tenant: &TenantState, node: &'s Node) -> Self {
        let ids = |is_in: fn(&Group, &Node) -> bool| {
            tenant.groups.values().filter(|group| is_in(group, node)).map(|it| it.id).collect()
        };
        Self { node, groups: ids(Group::contains), restricting_groups: ids(Group::restricts) }
    }

    fn matches(
        &self,
        term: &Term,
        restricts: bool,
        other: &Subject<'_>,
        is_same_user: bool,
    ) -> bool {
        let groups = if restricts { &self.restricting_groups } else { &self.groups };
        let peer = Relation { is_same_cvlan: self.node.cvlan == other.cvlan, is_same_user };
        node_meets(self.node, term, peer, |id| groups.binary_search(&id).is_ok())
    }
}

/// What a node has in common with the other end of a pair.
#[derive(Clone, Copy)]
pub(crate) struct Relation {
    pub is_same_cvlan: bool,
    pub is_same_user: bool,
}

pub(crate) fn node_meets(
    node: &Node,
    term: &Term,
    peer: Relation,
    is_in_group: impl Fn(GroupId) -> bool,
) -> bool {
    match term {
        Term::Any => true,
        Term::SameCvlan => peer.is_same_cvlan,
        Term::SameUser => peer.is_same_user,
        Term::Cvlan(id) => node.cvlan == *id,
        Term::Group(id) => is_in_group(*id),
        Term::Tag(tag) => node.tags.iter().any(|it| **it == **tag),
        Term::User(id) => node.owner == Some(*id),
        Term::Personal => node.is_personal(),
        Term::Node(id) => node.id == *id,
        Term::Network(IpNet::V4(net)) => net.contains(&node.ipv4),
        Term::Network(IpNet::V6(net)) => node.ipv6.is_some_and(|it| net.contains(&it)),
        Term::Subnet(_) | Term::Prefix(_) | Term::Internet => false,
    }
}

impl<'s> Subject<'s> {
    /// A machine.
    pub fn new(tenant: &TenantState, node: &'s Node) -> Self {
        Self { cvlan: node.cvlan, machine: Some(Machine::new(tenant, node)), external: None }
    }

    /// A machine as it was at an earlier time, with its groups of that time.
    pub fn former(node: &'s Node, groups: &BTreeSet<GroupId>) -> Self {
        let groups = Vec::from_iter(groups.iter().copied());
        let machine = Machine { node, restricting_groups: groups.clone(), groups };
        Self { cvlan: node.cvlan, machine: Some(machine), external: None }
    }

    /// An external address that `carrier` forwards to. That is one of [`Topology::carriers`], or a standby router.
    pub fn external(
        tenant: &'s TenantState,
        topology: &Topology,
        address: IpAddr,
        carrier: Option<NodeId>,
    ) -> Self {
        let machine = |id: &NodeId| tenant.nodes.get(id).map(|node| Machine::new(tenant, node));
        let routers =
            topology.longest_match(address).into_iter().flat_map(|(_, routers)| &routers.all);
        let standbys = routers.filter(|id| Some(**id) != carrier).filter_map(machine).collect();
        let external = External { address, is_internet: topology.is_internet(address), standbys };
        Self {
            cvlan: topology.cvlan,
            machine: carrier.as_ref().and_then(machine),
            external: Some(external),
        }
    }

    /// An endpoint of which only the CVLAN is known.
    pub fn unknown(cvlan: CvlanId) -> Self {
        Self { cvlan, machine: None, external: None }
    }

    /// Whether the selector matches this machine, with another endpoint of its CVLAN at the other end.
    /// `restricts` is as in [`is_restricting`].
    pub(crate) fn is_selected(
        &self,
        policy: &Policy,
        selector: &Selector,
        restricts: bool,
    ) -> bool {
        self.matches(policy, selector, restricts, self.machine.as_ref(), &Self::unknown(self.cvlan))
    }

    /// The machine, or the carrier of the external address.
    pub fn node(&self) -> Option<&'s Node> {
        self.machine.as_ref().map(|machine| machine.node)
    }

    /// An external address has no owner, even if its router has one.
    fn owner(&self) -> Option<UserId> {
        self.machine.as_ref().filter(|_| self.external.is_none())?.node.owner
    }

    /// Returns true if the selector matches. An external address inherits the selectors of
    /// `machine`.
    fn matches(
        &self,
        policy: &Policy,
        selector: &Selector,
        restricts: bool,
        machine: Option<&Machine<'_>>,
        other: &Subject<'_>,
    ) -> bool {
        let terms = &selector.0;
        match &self.external {
            Some(external) if selector.is_external() || selector.is_any() => {
                terms.iter().all(|term| match term {
                    Term::Any => true,
                    Term::SameCvlan => self.cvlan == other.cvlan,
                    Term::Cvlan(id) => self.cvlan == *id,
                    Term::Internet => external.is_internet,
                    _ => policy.prefixes(term).iter().any(|net| net.contains(&external.address)),
                })
            }
            _ => machine.is_some_and(|machine| {
                let is_same_user = self.owner().is_some() && self.owner() == other.owner();
                !terms.is_empty()
                    && terms
                        .iter()
                        .all(|term| machine.matches(term, restricts, other, is_same_user))
            }),
        }
    }

    /// The first selector that matches, unless an exception does.
    pub fn matched<'e>(
        &self,
        (policy, effect): (&Policy, Effect),
        end: &'e End,
        other: &Subject<'_>,
    ) -> Option<&'e Selector> {
        let with = |machine: Option<&Machine<'_>>| {
            let matches = |selector: &Selector, is_exception| {
                self.matches(policy, selector, is_restricting(effect, is_exception), machine, other)
            };
            let found = end.any_of.iter().find(|selector| matches(selector, false))?;
            (!end.except.iter().any(|selector| matches(selector, true))).then_some(found)
        };
        match (&self.external, policy.routers, effect) {
            (Some(_), Routers::Separate, _) => with(None),
            // A deny applies whichever router is active.
            (Some(external), Routers::IncludeSubnets, Effect::Deny) => with(self.machine.as_ref())
                .or_else(|| external.standbys.iter().find_map(|standby| with(Some(standby)))),
            _ => with(self.machine.as_ref()),
        }
    }
}

impl Policy {
    /// The SSH rules that let `from` log in to `to`. The status of the nodes and the access rules are ignored.
    ///
    /// Both must be distinct nodes of one CVLAN. A gateway is never a source, because it forwards for others.
    pub fn ssh_rules_between(
        &self,
        from: &Subject<'_>,
        to: &Subject<'_>,
        now_ms: u64,
    ) -> impl Iterator<Item = &SshRule> {
        let nodes =
            from.node().zip(to.node()).filter(|_| from.external.is_none() && to.external.is_none());
        let is_eligible = nodes.is_some_and(|(source, server)| {
            source.id != server.id
                && source.cvlan == server.cvlan
                && source.reached != Reached::AsGateway
        });
        self.live_ssh(now_ms).filter(move |rule| {
            is_eligible
                && from.matched((self, Effect::Allow), &rule.pairs.from, to).is_some()
                && to.matched((self, Effect::Allow), &rule.pairs.to, from).is_some()
        })
    }
}
