//! Reads the settings of each part of a policy.

use crate::policy::rule::{Policy, Rule, Test};
use crate::policy::selector::Term;
use crate::policy::ssh_rule::SshRule;
use crate::settings::fields::{Fields, ResourceKind};
use crate::settings::resource::time_text;
use cvlan_proto::v1;
use std::collections::BTreeMap;

/// The parts of a policy, by kind and id.
pub(super) type PolicyParts = BTreeMap<(ResourceKind, String), Fields>;

/// The id of the part that has the policy's own fields.
const POLICY_ID: &str = "policy";

/// Reads the policy's parts. `is_wanted` selects among the rules, of which there may be thousands.
pub(super) fn policy_parts(policy: &Policy, is_wanted: impl Fn(u32, &Rule) -> bool) -> PolicyParts {
    let mut parts = PolicyParts::new();
    let mut put = |kind, id: &str, fields| drop(parts.insert((kind, id.to_owned()), fields));
    let none = Fields::default;
    put(ResourceKind::Policy, POLICY_ID, none().with("routers", policy.routers.as_str()));
    for (name, ports) in &*policy.services {
        put(ResourceKind::Service, name, none().with_list("ports", ports));
    }
    for (name, prefixes) in &*policy.subnets {
        put(ResourceKind::Subnet, name, none().with_list("prefixes", prefixes));
    }
    for (tag, owners) in &*policy.tag_owners {
        put(ResourceKind::TagOwners, tag, none().with_list("owners", owners));
    }
    for (name, approvers) in &*policy.auto_approvers {
        put(ResourceKind::AutoApprovers, name, none().with_list("approvers", approvers));
    }
    for (_, rule) in policy.numbered_rules().filter(|(number, rule)| is_wanted(**number, rule)) {
        put(ResourceKind::Rule, &rule.name, rule_fields(rule));
    }
    for rule in policy.all_ssh() {
        put(ResourceKind::SshRule, &rule.name, ssh_rule_fields(rule));
    }
    for fields in policy.tests.iter().map(test_fields) {
        put(ResourceKind::Test, &test_text(&fields), fields);
    }
    parts
}

/// Omits the rules that `other` has too.
pub(super) fn differing_parts(policy: &Policy, other: Option<&Policy>) -> PolicyParts {
    policy_parts(policy, |number, rule| {
        other.and_then(|other| other.find_rule(number)).is_none_or(|other| **other != *rule)
    })
}

pub(super) fn rule_fields(rule: &Rule) -> Fields {
    let v1::PolicyRule {
        name: _,
        allow,
        deny,
        from,
        except,
        to,
        to_except,
        until: _,
        description,
        disabled,
    } = rule.to_proto(Term::to_string);
    Fields::default()
        .with_list("allow", allow)
        .with_list("deny", deny)
        .with_list("from", from)
        .with_list("except", except)
        .with_list("to", to)
        .with_list("toExcept", to_except)
        .with_list("until", rule.until_ms.map(time_text))
        .with_list("disabled", disabled)
        .with_list("description", description)
}

pub(super) fn ssh_rule_fields(rule: &SshRule) -> Fields {
    let v1::PolicySshRule {
        name: _,
        from,
        except,
        to,
        to_except,
        r#as,
        check,
        until: _,
        description,
        disabled,
    } = rule.to_proto(Term::to_string);
    Fields::default()
        .with_list("from", from)
        .with_list("except", except)
        .with_list("to", to)
        .with_list("toExcept", to_except)
        .with_list("as", r#as)
        .with_list("check", check)
        .with_list("until", rule.until_ms.map(time_text))
        .with_list("disabled", disabled)
        .with_list("description", description)
}

pub(super) fn test_fields(test: &Test) -> Fields {
    let v1::PolicyTest { from, to, ports, expect, ssh } = test.to_proto(Term::to_string);
    let fields = Fields::default().with("expect", expect).with_list("ports", ports);
    fields.with_list("ssh", ssh).with_list("from", from).with_list("to", to)
}

/// A test has no name, so its text identifies it.
pub(super) fn test_text(fields: &Fields) -> String {
    let [expect, ports, from, to] =
        ["expect", "ports", "from", "to"].map(|field| fields.list(field).join(","));
    match fields.text("ssh") {
        "" => format!("{expect} {ports} from {from} to {to}"),
        account => format!("{expect} ssh {account} from {from} to {to}"),
    }
}
