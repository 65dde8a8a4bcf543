//! Shows `node:db (deleted)` in tables of rules and tests, where the policy has the id of a deleted
//! resource. JSON and YAML keep the id, so that `policy apply` accepts them.

use crate::api::client::Client;
use crate::output::print::{print_message, text};
use serde_json::Value;
use std::collections::BTreeMap;

/// Rewrites the selectors in `rows`. `policy` is the path of the tenant's policy.
pub async fn annotate(client: &mut Client, policy: &str, mut rows: Vec<Value>) -> Vec<Value> {
    let list = match client.get(&format!("{policy}/deleted")).await {
        // The controller predates this API endpoint.
        Err(failure) if failure.code == "route_not_found" => return rows,
        // The rules matter more than the names.
        Err(failure) => {
            print_message(&format!(
                "warning: deleted resources are shown by id: {}",
                failure.detail
            ));
            return rows;
        }
        Ok(list) => list,
    };
    let items = list.get("items").and_then(Value::as_array).into_iter().flatten();
    let names = items.map(|item| (text(item, "selector"), text(item, "lastSelector"))).collect();
    rows.iter_mut().for_each(|row| rewrite(row, &names));
    rows
}

fn rewrite(value: &mut Value, names: &BTreeMap<String, String>) {
    match value {
        Value::String(text) => {
            let separators = ['+', ',', ' '];
            let terms = text.split_inclusive(separators).map(|part| {
                let (term, separator) = part.split_at(part.trim_end_matches(separators).len());
                names
                    .get(term)
                    .map_or_else(|| part.to_owned(), |name| format!("{name} (deleted){separator}"))
            });
            *text = terms.collect();
        }
        Value::Array(items) => items.iter_mut().for_each(|item| rewrite(item, names)),
        Value::Object(fields) => fields.values_mut().for_each(|field| rewrite(field, names)),
        _ => {}
    }
}
