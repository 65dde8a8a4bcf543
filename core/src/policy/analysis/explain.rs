//! Explains which ports are open from one endpoint to another, and by which rules. It evaluates two
//! endpoints against all rules, so its cost does not grow with the tenant. This is the reference
//! that classes and packet filters are tested against.

use crate::policy::rule::{Effect, Policy, Rule};
use crate::policy::selector::Selector;
use crate::policy::subject::Subject;
use cvlan_base::policy::port::Ports;
use std::sync::Arc;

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
