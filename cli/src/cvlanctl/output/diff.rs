//! Formats change sets as a diff.

use crate::output::print::sanitize;
use cvlan_core::settings::{Action, ResourceKind};
use cvlan_proto::v1::{FieldChange, ResourceChange};

/// A heading such as `~ node office/db`, then one indented line for each field.
pub fn diff_lines(change: &ResourceChange) -> Vec<String> {
    let action = Action::parse(&change.action).unwrap_or(Action::Update);
    let sign = match action {
        Action::Create => '+',
        Action::Update => '~',
        Action::Delete => '-',
    };
    let has_cvlan_in_heading = ResourceKind::parse(&change.kind)
        .is_some_and(|kind| kind == ResourceKind::Node || kind.is_dns());
    // The heading of a creation or deletion already shows the name.
    let is_in_heading = |field: &FieldChange| match field.field.as_str() {
        "name" => field.before.iter().chain(&field.after).eq([&change.name]),
        "cvlan" => has_cvlan_in_heading && !change.cvlan.is_empty(),
        _ => false,
    };
    let fields: Vec<_> =
        change.fields.iter().filter(|it| action == Action::Update || !is_in_heading(it)).collect();
    let width = fields.iter().map(|it| it.field.len() + 1).max().unwrap_or_default();
    let fields = fields
        .into_iter()
        .map(|it| format!("    {:<width$} {}", format!("{}:", it.field), field_values(action, it)));
    let heading = format!("{sign} {}", resource_title(change));
    [heading].into_iter().chain(fields).map(|line| sanitize(&line)).collect()
}

/// `node office/db`, `route 10.1.0.0/16 in office`, `policy`.
fn resource_title(change: &ResourceChange) -> String {
    let ResourceChange { kind, name, cvlan, .. } = change;
    match ResourceKind::parse(kind) {
        _ if name.is_empty() || (name == kind && kind == "policy") => kind.clone(),
        _ if cvlan.is_empty() => format!("{kind} {name}"),
        Some(ResourceKind::Node) => format!("{kind} {cvlan}/{name}"),
        _ => format!("{kind} {name} in {cvlan}"),
    }
}

fn field_values(action: Action, field: &FieldChange) -> String {
    let list = |values: &[String]| match values.join(", ") {
        text if text.is_empty() => "(none)".to_owned(),
        text => text,
    };
    match action {
        Action::Create => list(&field.after),
        Action::Delete => list(&field.before),
        Action::Update if field.is_set => {
            let added = field.after.iter().map(|member| format!("+{member}"));
            let removed = field.before.iter().map(|member| format!("-{member}"));
            added.chain(removed).collect::<Vec<_>>().join(" ")
        }
        Action::Update => format!("{} → {}", list(&field.before), list(&field.after)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{from_value, json};

    #[test]
    fn each_action_has_its_own_form() {
        let node = |action: &str, fields| json!({"kind": "node", "name": "db", "cvlan": "office", "action": action, "fields": fields});
        for (change, expected) in [
            (
                node(
                    "update",
                    json!([
                        {"field": "name", "before": ["pg"], "after": ["db"]},
                        {"field": "description", "after": ["rack\u{1b}[2J\n7"]},
                        {"field": "tags", "before": ["old"], "after": ["a", "b"], "isSet": true},
                    ]),
                ),
                &[
                    "~ node office/db",
                    "    name:        pg → db",
                    "    description: (none) → rack\u{fffd}[2J\u{fffd}7",
                    "    tags:        +a +b -old",
                ][..],
            ),
            (
                node(
                    "create",
                    json!([
                        {"field": "name", "after": ["db"]},
                        {"field": "cvlan", "after": ["office"]},
                        {"field": "tags", "after": ["a", "b"], "isSet": true},
                    ]),
                ),
                &["+ node office/db", "    tags: a, b"],
            ),
            (
                json!({"kind": "route", "name": "10.1.0.0/16", "cvlan": "office", "action": "delete",
                    "fields": [{"field": "via", "before": ["nas"]}]}),
                &["- route 10.1.0.0/16 in office", "    via: nas"],
            ),
        ] {
            assert_eq!(diff_lines(&from_value(change).unwrap()), expected);
        }
    }
}
