//! Tables, warnings and documents that the `policy` commands share.

use crate::Global;
use crate::commands::policy::yaml;
use crate::failure::Failure;
use crate::output::print::{
    Column, Format, Noun, document, lines, number, print_message, text, time,
};
use cvlan_core::name::plural;
use serde_json::Value;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// Maximum number of rules that the advice on routers names.
const RULES_NAMED_MAX: usize = 5;

/// Table layout of rules.
pub const RULE: Noun = Noun {
    name: "rule",
    path: "rules",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "effect", wide: false, value: |i, _| effect(i).0.to_owned() },
        Column { name: "ports", wide: false, value: |i, _| effect(i).1 },
        Column { name: "from", wide: false, value: |i, _| describe_selectors(i, "from", "except") },
        Column { name: "to", wide: false, value: |i, _| describe_selectors(i, "to", "toExcept") },
        Column { name: "until", wide: false, value: |i, _| time(i, "until") },
    ],
};

/// Table layout of named subnets.
pub const SUBNET: Noun = Noun {
    name: "subnet",
    path: "subnets",
    key: "name",
    columns: &[
        Column { name: "subnet", wide: false, value: |i, _| text(i, "name") },
        Column { name: "prefixes", wide: false, value: |i, _| text(i, "prefixes") },
    ],
};

/// Table layout of `autoApprovers`.
pub const AUTO_APPROVERS: Noun = Noun {
    columns: &[
        Column { name: "route", wide: false, value: |i, _| text(i, "name") },
        Column { name: "approvers", wide: false, value: |i, _| text(i, "approvers") },
    ],
    ..SUBNET
};

/// Table layout of `tagOwners`.
pub const TAG_OWNERS: Noun = Noun {
    columns: &[
        Column { name: "tag", wide: false, value: |i, _| text(i, "name") },
        Column { name: "owners", wide: false, value: |i, _| text(i, "owners") },
    ],
    ..SUBNET
};

/// Table layout of the rules that decide a connection between two nodes.
pub const DECIDING_RULE: Noun = Noun {
    columns: &[
        Column { name: "rule", wide: false, value: |i, _| text(i, "name") },
        Column { name: "effect", wide: false, value: |i, _| text(i, "effect") },
        Column { name: "ports", wide: false, value: |i, _| text(i, "ports") },
        Column { name: "from", wide: false, value: |i, _| text(i, "from") },
        Column { name: "to", wide: false, value: |i, _| text(i, "to") },
    ],
    ..RULE
};

/// Table layout of the peers that `policy who` lists.
pub const PEER: Noun = Noun {
    name: "node",
    path: "nodes",
    key: "name",
    columns: &[
        Column { name: "name", wide: false, value: |i, _| text(i, "name") },
        Column { name: "cvlan", wide: false, value: |i, _| text(i, "cvlan") },
        Column { name: "open", wide: false, value: |i, _| text(i, "open") },
        Column { name: "id", wide: true, value: |i, _| text(i, "id") },
        Column { name: "via", wide: true, value: |i, _| text(i, "via") },
    ],
};

/// Table layout of the access that nodes gain or lose.
pub const DIFFERENCE: Noun = Noun {
    name: "difference",
    path: "differences",
    key: "change",
    columns: &[
        Column { name: "change", wide: false, value: |i, _| text(i, "change") },
        Column { name: "from", wide: false, value: |i, _| describe_nodes(i.get("from")) },
        Column { name: "to", wide: false, value: |i, _| describe_nodes(i.get("to")) },
        Column { name: "ports", wide: false, value: |i, _| text(i, "ports") },
    ],
};

/// Table layout of tests and their results.
pub const TEST: Noun = Noun {
    name: "test",
    path: "tests",
    key: "number",
    columns: &[
        Column { name: "test", wide: false, value: |i, _| text(i, "number") },
        Column { name: "from", wide: false, value: |i, _| text(field(i, "test"), "from") },
        Column { name: "to", wide: false, value: |i, _| text(field(i, "test"), "to") },
        Column { name: "ports", wide: false, value: |i, _| text(field(i, "test"), "ports") },
        Column { name: "expect", wide: false, value: |i, _| text(field(i, "test"), "expect") },
        Column { name: "result", wide: false, value: |i, _| result(i).to_owned() },
        Column { name: "why", wide: false, value: |i, _| text(i, "detail") },
    ],
};

/// A field of an object; null if it is absent.
pub fn field<'v>(item: &'v Value, name: &str) -> &'v Value {
    item.get(name).unwrap_or(&Value::Null)
}

/// The elements of an array field.
pub fn items(of: &Value, name: &str) -> Vec<Value> {
    field(of, name).as_array().cloned().unwrap_or_default()
}

/// Returns the effect and the ports of a rule.
fn effect(rule: &Value) -> (&'static str, String) {
    let denied = text(rule, "deny");
    if denied.is_empty() { ("allow", text(rule, "allow")) } else { ("deny", denied) }
}

fn describe_selectors(rule: &Value, name: &str, except: &str) -> String {
    match (text(rule, name), text(rule, except)) {
        (all, except) if except.is_empty() => all,
        (all, except) => format!("{all} except {except}"),
    }
}

/// Returns the label for a test's result.
pub fn result(test: &Value) -> &'static str {
    if field(test, "holds") == &Value::Bool(true) { "holds" } else { "fails" }
}

/// Describes a set of nodes: by name if there are few, otherwise by count and selectors.
fn describe_nodes(set: Option<&Value>) -> String {
    let set = set.unwrap_or(&Value::Null);
    let (count, names) = (number(set, "count"), items(set, "names"));
    // The nodes match all selectors, and a comma would mean any of them.
    match text(set, "selectors").replace(',', "+") {
        _ if count == names.len() as u64 => text(set, "names"),
        _ if field(set, "external") == &Value::Bool(true) => {
            format!("{} and {} more", text(set, "names"), count.saturating_sub(names.len() as u64))
        }
        selectors if selectors.is_empty() => plural(count as usize, "node"),
        selectors => format!("{} ({selectors})", plural(count as usize, "node")),
    }
}

/// Returns one warning for each reason why rules have no effect, and one for a pending rollback.
pub fn warnings(policy: &Value) -> Vec<Value> {
    let mut all = items(policy, "warnings");
    let confirm_by = time(policy, "confirmBy");
    if !confirm_by.is_empty() {
        let text = format!(
            "this change will be rolled back at {confirm_by} unless you run `cvlanctl policy confirm`; \
             `cvlanctl policy rollback` reverts it immediately"
        );
        all.push(text.into());
    }
    all
}

/// Prints warnings on stderr. Each appears once, although a preview and its change both return it.
pub fn warn(warnings: &[Value]) {
    thread_local! {
        static PRINTED: RefCell<BTreeSet<String>> = const { RefCell::new(BTreeSet::new()) };
    }

    for warning in warnings.iter().filter_map(Value::as_str) {
        if PRINTED.with_borrow_mut(|printed| printed.insert(warning.to_owned())) {
            print_message(&format!("warning: {warning}"));
        }
    }
}

/// Suggests `separate-routers` if an allow names a router, and so allows the addresses behind it.
pub fn advise_on_routers(policy: &Value) {
    let named = items(policy, "routersNamed");
    let names: Vec<&str> = named.iter().filter_map(Value::as_str).take(RULES_NAMED_MAX).collect();
    let names = names.join(", ");
    let rules = match named.len() {
        0 => return,
        1 => format!("rule {names} names"),
        2..=RULES_NAMED_MAX => format!("rules {names} name"),
        count => format!("rules {names} and {} more name", count - RULES_NAMED_MAX),
    };
    print_message(&format!(
        "hint: {rules} a router, which includes its subnets and, for an exit node, the internet. \
         `cvlanctl policy separate-routers --dry-run` shows separate rules for them."
    ));
}

/// Prints the policy if the output format is for scripts.
pub fn print_policy(global: &Global, policy: &Value) -> Result<(), Failure> {
    match global.output {
        Format::Json => document(global.output, policy),
        Format::Yaml => lines(yaml::lines(policy)),
        Format::Name => lines(items(policy, "rules").iter().map(|rule| RULE.name_of(rule))),
        Format::Table | Format::Wide => Ok(()),
    }
}

/// The named subnets of a policy.
pub fn subnets(policy: &Value) -> Vec<Value> {
    items(field(policy, "subnets"), "items")
}

/// The tags of a policy that have owners.
pub fn tag_owners(policy: &Value) -> Vec<Value> {
    items(field(policy, "tagOwners"), "items")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_few_nodes_are_named_and_many_are_described() {
        let set = |count: usize, selectors: &[&str]| {
            let names = ["a", "b"].iter().take(count).collect::<Vec<_>>();
            describe_nodes(Some(&json!({"count": count, "names": names, "selectors": selectors})))
        };
        assert_eq!(set(2, &["cvlan:lab"]), "a,b");
        assert_eq!(set(9, &["cvlan:lab", "tag:db"]), "9 nodes (cvlan:lab+tag:db)");
        assert_eq!(set(9, &[]), "9 nodes");
        let ranges = json!({"count": 7, "names": ["10.1.0.0/16", "internet"], "external": true});
        assert_eq!(describe_nodes(Some(&ranges)), "10.1.0.0/16,internet and 5 more");
    }
}
