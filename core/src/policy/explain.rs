//! Explains which ports are open from one endpoint to another, and by which rules. It evaluates two
//! endpoints against all rules, so its cost does not grow with the tenant. This is the reference
//! that classes and packet filters are tested against.

use crate::id::{CvlanId, GroupId, NodeId, UserId};
use crate::policy::rule::{Effect, Policy, Rule, is_restricting};
use crate::policy::selector::{End, Selector, Term};
use crate::policy::subnet::Routers;
use crate::policy::topology::Topology;
use crate::state::{Group, Node, TenantState};
use cvlan_base::policy::port::Ports;
use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::Arc;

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
        let node = self.node;
        match term {
            Term::Any => true,
            Term::SameCvlan => node.cvlan == other.cvlan,
            Term::SameUser => is_same_user,
            Term::Cvlan(id) => node.cvlan == *id,
            Term::Group(id) if restricts => self.restricting_groups.binary_search(id).is_ok(),
            Term::Group(id) => self.groups.binary_search(id).is_ok(),
            Term::Tag(tag) => node.tags.iter().any(|matches| **matches == **tag),
            Term::User(id) => node.owner == Some(*id),
            Term::Personal => node.is_personal(),
            Term::Node(id) => node.id == *id,
            Term::Network(IpNet::V4(net)) => net.contains(&node.ipv4),
            Term::Network(IpNet::V6(net)) => {
                node.ipv6.is_some_and(|address| net.contains(&address))
            }
            Term::Subnet(_) | Term::Prefix(_) | Term::Internet => false,
        }
    }
}

impl<'s> Subject<'s> {
    /// A machine.
    pub fn new(tenant: &TenantState, node: &'s Node) -> Self {
        Self { cvlan: node.cvlan, machine: Some(Machine::new(tenant, node)), external: None }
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
    pub(crate) fn unknown(cvlan: CvlanId) -> Self {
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
    fn matched<'e>(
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

/// A rule that matches a pair of machines.
pub struct Match<'p> {
    pub rule: &'p Arc<Rule>,
    /// All of its ports.
    pub ports: Ports,
    /// The selector that matches the source.
    pub from: &'p Selector,
    /// The selector that matches the destination.
    pub to: &'p Selector,
}

/// The ports that are open from one machine to another, with the matching rules.
pub struct Explanation<'p> {
    /// The rules that match the pair.
    pub rules: Vec<Match<'p>>,
    /// The ports that they leave open.
    pub open: Ports,
}

/// Whether the requested ports are open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// All of them.
    Allow,
    /// None of them.
    Deny,
    /// Some of them.
    Partly,
}

impl Verdict {
    /// The verdict for the requested ports, given the open ones.
    pub fn of(requested: &Ports, open: &Ports) -> Self {
        match (open.covers(requested), open.overlaps(requested)) {
            (true, _) => Self::Allow,
            (false, true) => Self::Partly,
            (false, false) => Self::Deny,
        }
    }

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
            Self::Partly => "partly",
        }
    }
}

/// Evaluates the rules in effect at `now_ms` for connections between two machines.
pub fn explain<'p>(
    policy: &'p Policy,
    from: &Subject<'_>,
    to: &Subject<'_>,
    now_ms: u64,
) -> Explanation<'p> {
    let rules: Vec<_> =
        policy.live(now_ms).filter_map(|rule| match_rule(policy, rule, from, to)).collect();
    let open = open_ports(rules.iter().map(|found| (found.rule.effect, &found.ports)));
    Explanation { rules, open }
}

/// The selectors by which a rule matches two endpoints; `None` if it does not match.
pub(crate) fn match_rule<'p>(
    policy: &Policy,
    rule: &'p Arc<Rule>,
    from: &Subject<'_>,
    to: &Subject<'_>,
) -> Option<Match<'p>> {
    let first = from.matched((policy, rule.effect), &rule.pairs.from, to)?;
    let second = to.matched((policy, rule.effect), &rule.pairs.to, from)?;
    Some(Match { rule, ports: policy.ports(&rule.ports), from: first, to: second })
}

/// The ports that rules leave open: all allows minus all denies.
pub(crate) fn open_ports<'p>(rules: impl Iterator<Item = (Effect, &'p Ports)>) -> Ports {
    let (mut allowed, mut denied) = (Ports::default(), Ports::default());
    for (effect, ports) in rules {
        match effect {
            Effect::Allow => allowed.add(ports),
            Effect::Deny => denied.add(ports),
        }
    }
    allowed.without(&denied)
}

impl<'p> Explanation<'p> {
    /// The rules that decide these ports. If denies close all of them, allows are omitted.
    pub fn deciding(&self, requested: &Ports) -> Vec<&Match<'p>> {
        let mut relevant: Vec<_> =
            self.rules.iter().filter(|found| found.ports.overlaps(requested)).collect();
        let is_deny = |found: &&Match<'_>| found.rule.effect == Effect::Deny;
        if !self.open.overlaps(requested) && relevant.iter().any(is_deny) {
            relevant.retain(is_deny);
        }
        relevant
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::policy::{node_named, policy, tenant_state};

    /// ann-1 and ann-2 of the group dba, ci, and db, all in one CVLAN; far is in another one.
    #[test]
    fn deny_wins_and_default_is_deny() {
        let tenant = tenant_state();
        let rules = policy(&[
            "within-cvlan allow all from any to same-cvlan",
            "dba allow postgres from group:dba to tag:db",
            "ci-closed deny tcp/5432 from tag:ci to tag:db",
            "no-ssh deny tcp/22 from any except group:dba to any",
            "own deny udp/9 from any except same-cvlan to any",
        ]);
        for (from, to, requested, verdict, open, deciding) in [
            ("ann-1", "db", "postgres", "allow", "all", &["within-cvlan", "dba"][..]),
            ("ci", "db", "postgres", "deny", "all but tcp/22, tcp/5432", &["ci-closed"]),
            ("ci", "db", "tcp/5432", "deny", "all but tcp/22, tcp/5432", &["ci-closed"]),
            (
                "ci",
                "db",
                "tcp",
                "partly",
                "all but tcp/22, tcp/5432",
                &["within-cvlan", "ci-closed", "no-ssh"],
            ),
            ("db", "ci", "postgres", "allow", "all but tcp/22", &["within-cvlan"]),
            ("ann-1", "far", "tcp/22", "deny", "nothing", &[]),
            ("ci", "far", "tcp/22", "deny", "nothing", &["no-ssh"]),
            ("far", "db", "udp/9", "deny", "nothing", &["own"]),
        ] {
            let [a, b] = [from, to].map(|name| Subject::new(&tenant, node_named(&tenant, name)));
            let found = explain(&rules, &a, &b, 0);
            let requested = rules.ports(&[requested.to_owned()]);
            let names: Vec<&str> =
                found.deciding(&requested).iter().map(|m| &*m.rule.name).collect();
            let what = format!("{from} to {to}: {requested}");
            assert_eq!(Verdict::of(&requested, &found.open).as_str(), verdict, "{what}");
            assert_eq!((found.open.to_string().as_str(), &names[..]), (open, deciding), "{what}");
        }
    }

    #[test]
    fn expired_rule_no_longer_applies() {
        let tenant = tenant_state();
        let mut rules = policy(&["ssh allow tcp/22 from any to any"]);
        let mut rule = (*rules.rules[&1]).clone();
        rule.until_ms = Some(1000);
        rules.rules.insert(1, Arc::new(rule));
        let [a, b] = ["ci", "db"].map(|name| Subject::new(&tenant, node_named(&tenant, name)));
        for (now_ms, open) in [(999, "tcp/22"), (1000, "nothing")] {
            assert_eq!(explain(&rules, &a, &b, now_ms).open.to_string(), open);
        }
    }
}
