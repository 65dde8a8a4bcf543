//! Warnings for `explain` and `why` about the disabled rules that would match a connection.

use crate::service::policy::View;
use crate::service::policy::ssh_query::Requested;
use cvlan_core::node::Node;
use cvlan_core::policy::Policy;
use cvlan_core::policy::analysis::explain::{Match, explain};
use cvlan_core::policy::analysis::reach::{Endpoint, explain_external};
use cvlan_core::policy::port::{Port, Ports};
use cvlan_core::policy::ssh_grant::SSH_PORT;
use cvlan_core::policy::subject::Subject;

/// Maximum number of access rules, and of SSH rules, that the warnings name.
const NAMED_MAX: usize = 5;

pub(super) fn between_nodes(view: &View, nodes: [&Node; 2], requested: &Requested) -> Vec<String> {
    let [from, to] = nodes;
    let Some(policy) = only_disabled(&view.policy).filter(|_| from.cvlan == to.cvlan) else {
        return Vec::new();
    };
    let [from, to] = nodes.map(|node| Subject::new(&view.tenant, node));
    let mut warnings = describe(&explain(&policy, &from, &to, view.now_ms).rules, &requested.ports);
    if requested.ports.contains(Port::Tcp(SSH_PORT)) {
        let rules = policy.ssh_rules_between(&from, &to, view.now_ms);
        for rule in rules.filter(|rule| requested.is_covered(view, rule, nodes)).take(NAMED_MAX) {
            warnings.push(format!("SSH rule {} would match, but it is disabled", rule.name));
        }
    }
    warnings
}

pub(super) fn between_endpoints(
    view: &View,
    ends: (Endpoint<'_>, Endpoint<'_>),
    requested: &Ports,
) -> Vec<String> {
    let Some(policy) = only_disabled(&view.policy) else { return Vec::new() };
    let found = explain_external(&view.tenant, &policy, ends, requested, view.now_ms);
    describe(&found.rules, requested)
}

/// A policy that evaluates the disabled rules instead of the enabled ones; `None` if there are none.
fn only_disabled(policy: &Policy) -> Option<Policy> {
    (!policy.disabled_rules.is_empty() || !policy.disabled_ssh.is_empty()).then(|| Policy {
        rules: policy.disabled_rules.clone(),
        ssh: policy.disabled_ssh.clone(),
        ..policy.clone()
    })
}

fn describe(matches: &[Match<'_>], requested: &Ports) -> Vec<String> {
    let relevant = matches.iter().filter(|it| it.ports.overlaps(requested)).take(NAMED_MAX);
    let warnings = relevant.map(|Match { rule, ports, .. }| {
        format!("rule {} would {} {ports}, but it is disabled", rule.name, rule.effect.as_str())
    });
    warnings.collect()
}
