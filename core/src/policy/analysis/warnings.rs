//! Turns a policy's report into one warning for each rule or test, and selects those that a change causes.

use crate::id::NodeId;
use crate::policy::analysis::check::{PolicySnapshot, Report, check};
use crate::policy::analysis::unmatched::{Owner, Unmatched};
use crate::policy::names::Names;
use crate::policy::rule::Policy;
use crate::released_text::NO_EFFECT_YET;
use cvlan_proto::v1;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of warnings in a response.
const WARNINGS_MAX: usize = 1_000;
/// Maximum number of selectors that one warning names.
const SELECTORS_MAX: usize = 10;

/// A warning that concerns no single rule, test or node.
pub fn general_warning(detail: String) -> v1::PolicyWarning {
    v1::PolicyWarning { detail, ..v1::PolicyWarning::default() }
}

pub(super) fn node_warning(node: NodeId, detail: String) -> v1::PolicyWarning {
    v1::PolicyWarning { node_id: Some(node.text()), ..general_warning(detail) }
}

pub fn sentences(warnings: &[v1::PolicyWarning]) -> Vec<String> {
    warnings.iter().map(|warning| warning.detail.clone()).collect()
}

/// The state before a change.
#[derive(Clone, Copy)]
pub struct Baseline<'b> {
    pub snapshot: PolicySnapshot<'b>,
    /// The time at which its rules are evaluated.
    pub now_ms: u64,
}

/// Everything that a report has about one rule or test.
#[derive(Default)]
struct Finding<'r> {
    is_idle: bool,
    unmatched: Vec<&'r Unmatched>,
    /// The deny whose expiry will break the test.
    expiring: Option<&'r Arc<str>>,
    /// A pair of the SSH rule that cannot connect to port 22.
    closed: Option<&'r str>,
}

type Findings<'r> = BTreeMap<Owner, Finding<'r>>;

impl Finding<'_> {
    fn adds_to(&self, earlier: &Finding<'_>) -> bool {
        let is_known = |new: &&Unmatched| {
            let mut known = earlier.unmatched.iter();
            known.any(|old| {
                old.field == new.field && old.selector == new.selector && old.prefix == new.prefix
            })
        };
        (self.is_idle && !earlier.is_idle)
            || (self.closed.is_some() && earlier.closed.is_none())
            || (self.expiring.is_some() && self.expiring != earlier.expiring)
            || !self.unmatched.iter().all(is_known)
    }

    fn to_proto(&self, owner: &Owner, names: &Names<'_>) -> v1::PolicyWarning {
        let mut subject = general_warning(self.text(owner, names));
        match owner {
            Owner::Rule(name) => subject.rule = Some(name.to_string()),
            Owner::SshRule(name) => subject.ssh_rule = Some(name.to_string()),
            Owner::Test(index) => subject.test = Some(*index as u32),
        }
        let convert = |it: &&Unmatched| {
            let unmatched = it.to_proto(|term| names.text(term));
            match unknown_network(it, names) {
                Some(_) => v1::PolicyUnmatched { cause: "no_cvlan".to_owned(), ..unmatched },
                None => unmatched,
            }
        };
        v1::PolicyWarning {
            idle: self.is_idle,
            unmatched: self.unmatched.iter().take(SELECTORS_MAX).map(convert).collect(),
            expiring_rule: self.expiring.map(|rule| rule.to_string()),
            ..subject
        }
    }

    fn text(&self, owner: &Owner, names: &Names<'_>) -> String {
        let describe = |it: &&Unmatched| match unknown_network(it, names) {
            Some(cause) => format!("{}: {cause}", it.field),
            None => it.text(|term| names.text(term)),
        };
        let mut causes = Vec::from_iter(self.unmatched.iter().take(SELECTORS_MAX).map(describe));
        if let Some(more @ 1..) = self.unmatched.len().checked_sub(SELECTORS_MAX) {
            causes.push(format!("and {more} more"));
        }

        if let Some(pair) = self.closed {
            causes.insert(0, pair.to_owned());
            return format!("{owner} needs an open port: {}", causes.join("; "));
        }
        if let Some(rule) = self.expiring {
            causes
                .insert(0, "add a deny rule without `until`, or narrow the allow rule".to_owned());
            return format!(
                "{owner} passes only until deny rule {rule} expires; {}",
                causes.join("; ")
            );
        }
        if causes.is_empty() {
            causes.push("at least one of `from` and `to` matches no machine".to_owned());
        }
        match self.is_idle {
            true => format!("{owner} {NO_EFFECT_YET}: {}", causes.join("; ")),
            false => format!("{owner}: {}", causes.join("; ")),
        }
    }
}

fn unknown_network(unmatched: &Unmatched, names: &Names<'_>) -> Option<String> {
    unmatched.selector.0.iter().find_map(|term| names.explain_unknown_network(term))
}

/// The warnings of `report`, which is about the policy of `names`. With a baseline, only those that the change causes.
pub fn report_warnings(
    names: &Names<'_>,
    report: &Report,
    baseline: Option<Baseline<'_>>,
) -> Vec<v1::PolicyWarning> {
    let mut findings = group_findings(report);
    if let Some(baseline) = baseline {
        retain_caused(&mut findings, names, baseline);
    }

    let shown = findings.iter().take(WARNINGS_MAX);
    let mut warnings = Vec::from_iter(shown.map(|(owner, finding)| finding.to_proto(owner, names)));
    if findings.len() > WARNINGS_MAX {
        let count = findings.len();
        warnings.push(general_warning(format!(
            "{WARNINGS_MAX} of {count} warnings are listed; fix these to see the others"
        )));
    }
    warnings
}

fn group_findings(report: &Report) -> Findings<'_> {
    let mut findings = Findings::new();
    let idle_rules = report.idle_rules.iter().map(|rule| Owner::Rule(rule.name.clone()));
    let idle_rules = idle_rules.chain(report.ssh.idle.iter().cloned().map(Owner::SshRule));
    for owner in idle_rules.chain(report.idle_tests.iter().copied().map(Owner::Test)) {
        findings.entry(owner).or_default().is_idle = true;
    }
    for unmatched in &report.unmatched {
        findings.entry(unmatched.owner.clone()).or_default().unmatched.push(unmatched);
    }
    for (name, pair) in &report.ssh.closed {
        findings.entry(Owner::SshRule(name.clone())).or_default().closed = Some(pair);
    }
    for (index, rule) in &report.expiring {
        findings.entry(Owner::Test(*index)).or_default().expiring = Some(rule);
    }
    findings
}

/// Drops the findings that an untouched rule or test already had.
fn retain_caused(findings: &mut Findings<'_>, after: &Names<'_>, baseline: Baseline<'_>) {
    let before = baseline.snapshot;
    let untouched = find_untouched(findings, after.policy, baseline);
    if untouched.is_empty() {
        return;
    }

    // What a selector matches does not depend on other rules, so an edit of rules needs no second analysis.
    let depends_on_rules = findings.values().any(|it| it.expiring.is_some() || it.closed.is_some());
    let has_same_endpoints = std::ptr::eq(before.tenant, after.tenant)
        && before.policy.subnets == after.policy.subnets
        && before.policy.routers == after.policy.routers;
    if has_same_endpoints && !depends_on_rules {
        findings.retain(|owner, _| !untouched.contains_key(owner));
        return;
    }

    let mut policy = before.policy.clone();
    if untouched.keys().all(|owner| matches!(owner, Owner::Rule(_))) {
        let rules = before.policy.rules.iter();
        let rules =
            rules.filter(|(_, rule)| untouched.contains_key(&Owner::Rule(rule.name.clone())));
        policy.rules = rules.map(|(number, rule)| (*number, rule.clone())).collect();
        policy.tests = Arc::default();
        policy.ssh = Arc::default();
    }
    let report = check(before.tenant, &policy, baseline.now_ms);
    let earlier = group_findings(&report);
    findings.retain(|owner, finding| {
        untouched.get(owner).and_then(|it| earlier.get(it)).is_none_or(|it| finding.adds_to(it))
    });
}

/// Maps each unchanged rule or test with a finding to its form in the baseline, where a test may have another index.
fn find_untouched(
    findings: &Findings<'_>,
    after: &Policy,
    baseline: Baseline<'_>,
) -> BTreeMap<Owner, Owner> {
    let before = baseline.snapshot.policy;
    let old_rules =
        BTreeMap::from_iter(before.live(baseline.now_ms).map(|rule| (&rule.name, rule)));
    let new_rules = BTreeMap::from_iter(after.rules.values().map(|rule| (&rule.name, rule)));

    let find_earlier = |owner: &Owner| match owner {
        Owner::Rule(name) => (old_rules.get(name) == new_rules.get(name)).then(|| owner.clone()),
        Owner::SshRule(name) => {
            let rule = after.ssh.iter().find(|rule| rule.name == *name)?;
            before.ssh.contains(rule).then(|| owner.clone())
        }
        Owner::Test(index) => {
            let test = after.tests.get(*index)?;
            before.tests.iter().position(|it| it == test).map(Owner::Test)
        }
    };
    findings.keys().filter_map(|owner| Some((owner.clone(), find_earlier(owner)?))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::policy::{names, policy, world};

    #[test]
    fn a_warning_has_its_rule_and_its_causes_as_data() {
        for (ends, is_idle, expected) in [
            ("from tag:ci to tag:db,tag:bd", false, ["to", "tag:bd", "no_machine"]),
            ("from tag:ic to tag:db", true, ["from", "tag:ic", "no_machine"]),
            ("from tag:ci to 192.168.9.0/24", true, ["to", "192.168.9.0/24", "no_cvlan"]),
        ] {
            let world = world();
            let policy = policy(&[&format!("app allow tcp/1 {ends}")]);
            let report = check(world.first_tenant(), &policy, 0);
            let warnings = report_warnings(&names(&world, &policy), &report, None);

            let [warning] = &warnings[..] else { panic!("{ends}: {warnings:?}") };
            assert_eq!((warning.rule(), warning.test, warning.idle), ("app", None, is_idle));
            let causes = warning.unmatched.iter().map(|it| [&*it.field, &it.selector, &it.cause]);
            assert_eq!(Vec::from_iter(causes), [expected]);
        }
    }
}
