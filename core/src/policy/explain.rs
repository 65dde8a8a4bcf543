//! What is open from one machine to another, and by which rules. It looks at two machines and all rules, and
//! so takes no longer in a large tenant.

use crate::id::GroupId;
use crate::policy::port::Ports;
use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::{End, Selector, Term};
use crate::state::{Group, Node, TenantState};
use ipnet::IpNet;
use std::sync::Arc;

/// A machine, as selectors see it.
pub struct Subject<'s> {
    /// The machine.
    pub node: &'s Node,
    /// Sorted.
    groups: Vec<GroupId>,
}

impl<'s> Subject<'s> {
    /// With its groups, and those of its owner.
    pub fn new(home: &TenantState, node: &'s Node) -> Self {
        let is_in = |group: &&Arc<Group>| group.contains(node);
        Self { node, groups: home.groups.values().filter(is_in).map(|group| group.id).collect() }
    }

    fn has(&self, term: &Term, other: &Subject<'_>) -> bool {
        let node = self.node;
        match term {
            Term::Any => true,
            Term::SameCvlan => node.cvlan == other.node.cvlan,
            Term::SameUser => node.owner.is_some() && node.owner == other.node.owner,
            Term::Cvlan(id) => node.cvlan == *id,
            Term::Group(id) => self.groups.binary_search(id).is_ok(),
            Term::Tag(tag) => node.tags.iter().any(|has| **has == **tag),
            Term::User(id) => node.owner == Some(*id),
            Term::Node(id) => node.id == *id,
            Term::Network(IpNet::V4(net)) => net.contains(&node.ipv4),
            Term::Network(IpNet::V6(net)) => {
                node.ipv6.is_some_and(|address| net.contains(&address))
            }
        }
    }

    /// The first selector that the machine has, unless an exception has it.
    fn matched<'e>(&self, end: &'e End, other: &Subject<'_>) -> Option<&'e Selector> {
        let has = |selector: &&Selector| {
            !selector.0.is_empty() && selector.0.iter().all(|term| self.has(term, other))
        };
        let found = end.any_of.iter().find(has)?;
        let is_exception = end.except.iter().any(|selector| has(&selector));
        (!is_exception).then_some(found)
    }
}

/// A rule that is about a pair of machines.
pub struct Match<'p> {
    /// The rule.
    pub rule: &'p Arc<Rule>,
    /// All of its ports.
    pub ports: Ports,
    /// The selector that the first machine has.
    pub from: &'p Selector,
    /// The selector that the second machine has.
    pub to: &'p Selector,
}

/// What is open from one machine to another.
pub struct Explanation<'p> {
    /// The rules that are about the two.
    pub rules: Vec<Match<'p>>,
    /// What they leave open.
    pub open: Ports,
}

/// Whether ports are open.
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
    /// Of these ports, with this much open.
    pub fn of(asked: &Ports, open: &Ports) -> Self {
        match (open.covers(asked), open.overlaps(asked)) {
            (true, _) => Self::Allow,
            (false, true) => Self::Partly,
            (false, false) => Self::Deny,
        }
    }

    /// The word for it.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::Deny => "deny",
            Self::Partly => "partly",
        }
    }
}

/// What the rules that count at `now_ms` say about connections between two machines.
pub fn explain<'p>(
    policy: &'p Policy,
    from: &Subject<'_>,
    to: &Subject<'_>,
    now_ms: u64,
) -> Explanation<'p> {
    let about = policy.live(now_ms).filter_map(|rule| {
        let first = from.matched(&rule.pairs.from, to)?;
        let second = to.matched(&rule.pairs.to, from)?;
        Some(Match { rule, ports: policy.ports(&rule.ports), from: first, to: second })
    });
    let rules: Vec<_> = about.collect();
    let open = open(rules.iter().map(|found| (found.rule.effect, &found.ports)));
    Explanation { rules, open }
}

/// What rules leave open together: allows, without denies.
pub(crate) fn open<'p>(rules: impl Iterator<Item = (Effect, &'p Ports)>) -> Ports {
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
    /// The rules that decide about these ports. Where denies close all of them, allows do not matter.
    pub fn deciding(&self, asked: &Ports) -> Vec<&Match<'p>> {
        let mut about: Vec<_> =
            self.rules.iter().filter(|found| found.ports.overlaps(asked)).collect();
        let is_deny = |found: &&Match<'_>| found.rule.effect == Effect::Deny;
        if !self.open.overlaps(asked) && about.iter().any(is_deny) {
            about.retain(is_deny);
        }
        about
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::testing::{node_named, policy, tenant_state};

    /// ann-1 and ann-2 of the group dba, ci, and db, all in one CVLAN; far is in another one.
    #[test]
    fn a_deny_wins_and_all_else_is_closed() {
        let home = tenant_state();
        let rules = policy(&[
            "within-cvlan allow all from any to same-cvlan",
            "dba allow postgres from group:dba to tag:db",
            "ci-closed deny tcp/5432 from tag:ci to tag:db",
            "no-ssh deny tcp/22 from any except group:dba to any",
            "own deny udp/9 from any except same-cvlan to any",
        ]);
        for (from, to, asked, verdict, open, deciding) in [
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
            let [a, b] = [from, to].map(|name| Subject::new(&home, node_named(&home, name)));
            let found = explain(&rules, &a, &b, 0);
            let asked = rules.ports(&[asked.to_owned()]);
            let names: Vec<&str> = found.deciding(&asked).iter().map(|m| &*m.rule.name).collect();
            let what = format!("{from} to {to}: {asked}");
            assert_eq!(Verdict::of(&asked, &found.open).as_str(), verdict, "{what}");
            assert_eq!((found.open.to_string().as_str(), &names[..]), (open, deciding), "{what}");
        }
    }

    #[test]
    fn a_rule_ends_with_its_time() {
        let home = tenant_state();
        let mut rules = policy(&["ssh allow tcp/22 from any to any"]);
        let mut rule = (*rules.rules[&1]).clone();
        rule.until_ms = Some(1000);
        rules.rules.insert(1, Arc::new(rule));
        let [a, b] = ["ci", "db"].map(|name| Subject::new(&home, node_named(&home, name)));
        for (now_ms, open) in [(999, "tcp/22"), (1000, "nothing")] {
            assert_eq!(explain(&rules, &a, &b, now_ms).open.to_string(), open);
        }
    }
}
