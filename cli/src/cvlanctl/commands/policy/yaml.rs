//! Formats a policy as YAML with one line for each rule, service, subnet and test.
//!
//! Every string that a YAML 1.1 or 1.2 parser could read as another type, or as syntax, is quoted.

use serde_json::{Map, Value};
use std::borrow::Cow;

/// The order of keys, in the policy and in every entry of an export. Other keys follow alphabetically.
/// Users compare exports as text, so never add a key that a released export has.
const KEY_ORDER: [&str; 22] = [
    "revision",
    "routers",
    "services",
    "subnets",
    "tagOwners",
    "autoApprovers",
    "rules",
    "name",
    "disabled",
    "allow",
    "deny",
    "from",
    "except",
    "to",
    "toExcept",
    "ssh",
    "tests",
    "as",
    "check",
    "ports",
    "expect",
    "until",
];
/// Findings in a response. They are not part of the policy, and an older cvlanctl rejects a file
/// that has them.
const OMITTED: [&str; 2] = ["routersNamed", "failingTests"];
/// Words that some parsers read as a boolean, a number or null.
const RESERVED: [&str; 12] =
    ["y", "n", "yes", "no", "on", "off", "true", "false", "null", "inf", "infinity", "nan"];

/// The lines of a file that `policy apply` reads.
pub fn lines(policy: &Value) -> Vec<String> {
    commented_lines(policy, |_| None)
}

/// Like [`lines`]. `comment` returns the line above a rule.
pub fn commented_lines(policy: &Value, comment: impl Fn(&Value) -> Option<String>) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, value) in policy.as_object().map(ordered).unwrap_or_default() {
        if OMITTED.contains(&key) {
            continue;
        }
        let value = &*file_form(key, value);
        let list = match key {
            "subnets" => "prefixes",
            "tagOwners" => "owners",
            "autoApprovers" => "approvers",
            _ => "",
        };
        let section = value.get("items").and_then(Value::as_array);
        match (section.filter(|_| !list.is_empty()), value) {
            (Some(items), _) if items.is_empty() => lines.push(format!("{key}: {{}}")),
            (Some(items), _) => {
                lines.push(format!("{key}:"));
                lines.extend(items.iter().map(|item| {
                    let [name, values] =
                        ["name", list].map(|key| item.get(key).map(flow).unwrap_or_default());
                    format!("  {name}: {values}")
                }));
            }
            (None, Value::Array(items)) if !items.is_empty() => {
                lines.push(format!("{}:", scalar(key)));
                for item in items {
                    lines.extend(comment(item).filter(|_| key == "rules"));
                    lines.push(format!("- {}", flow(item)));
                }
            }
            (None, _) => lines.push(format!("{}: {}", scalar(key), flow(value))),
        }
    }
    lines
}

/// The section `ssh` is a plain list. Its rules and the SSH tests omit their empty lists.
fn file_form<'v>(key: &str, value: &'v Value) -> Cow<'v, Value> {
    let mut items = match key {
        "ssh" => value.get("items").unwrap_or(value).clone(),
        "tests" => value.clone(),
        _ => return Cow::Borrowed(value),
    };
    let all = items.as_array_mut().into_iter().flatten().filter_map(Value::as_object_mut);
    for item in all.filter(|item| key == "ssh" || item.contains_key("ssh")) {
        item.retain(|_, value| value.as_array().is_none_or(|list| !list.is_empty()));
    }
    Cow::Owned(items)
}

fn ordered(fields: &Map<String, Value>) -> Vec<(&str, &Value)> {
    let mut fields: Vec<_> = fields.iter().map(|(key, value)| (key.as_str(), value)).collect();
    fields.sort_by_key(|(key, _)| {
        KEY_ORDER.iter().position(|known| known == key).unwrap_or(KEY_ORDER.len())
    });
    fields
}

/// Formats a value on one line.
pub fn flow(value: &Value) -> String {
    match value {
        Value::String(text) => scalar(text),
        Value::Array(items) => {
            format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", "))
        }
        Value::Object(fields) => {
            let field = |(key, value): (&str, &Value)| format!("{}: {}", scalar(key), flow(value));
            format!("{{{}}}", ordered(fields).into_iter().map(field).collect::<Vec<_>>().join(", "))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

/// A colon needs quotes too: older parsers reject it in a plain scalar inside brackets.
pub fn scalar(text: &str) -> String {
    let is_plain = text.starts_with(|c: char| c.is_ascii_lowercase())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-/".contains(c))
        && !RESERVED.contains(&text.to_ascii_lowercase().as_str());
    if is_plain { text.to_owned() } else { Value::from(text).to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn findings_are_left_out() {
        let policy = json!({"rules": [], "routersNamed": ["a"], "failingTests": 1});
        assert_eq!(lines(&policy), ["rules: []"]);
    }

    #[test]
    fn a_description_keeps_its_released_position() {
        for line in [
            "{approved: true, description: a, inbound: false, prefix: b, via: c}",
            "{name: a, disabled: true, allow: [b], to: [c], until: d, description: e}",
        ] {
            assert_eq!(flow(&serde_saphyr::from_str(line).unwrap()), line);
        }
    }

    #[test]
    fn each_rule_has_one_line_and_reads_back() {
        let names = ["no", "007", "1e3", "null", "2027-01-31", "0x10", "nan", "web-1"];
        let rule = |name: &&str| json!({"to": ["fd00::/64", "tag:a+tag:b"], "name": name, "allow": [name], "deny": []});
        let policy = json!({
            "revision": "7", "enforced": true, "tests": [], "warnings": ["a: \"b\", #c"],
            "rules": names.iter().map(rule).collect::<Vec<_>>(),
        });
        let lines = lines(&policy);
        assert_eq!(lines[..2], ["revision: \"7\"", "rules:"]);
        let last = r#"- {name: web-1, allow: [web-1], deny: [], to: ["fd00::/64", "tag:a+tag:b"]}"#;
        assert_eq!(lines[1 + names.len()], last);
        assert_eq!(serde_saphyr::from_str::<Value>(&lines.join("\n")).unwrap(), policy);
    }
}
