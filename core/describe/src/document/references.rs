//! Finds the nodes and users that a document's entries name, whatever their sections are.
//!
//! A *term* is such a name in the spelling of a selector: `user:ann`, `node:web.office` or `node:web`.

use crate::document::entries::{Entries, EntryId};
use cvlan_core::settings::ResourceKind::{Group, Name, Node, Route};
use serde_json::Value;

/// Both terms for `CVLAN/NAME`.
pub(super) fn node_terms(text: &str) -> [String; 2] {
    let (cvlan, name) = text.split_once('/').unwrap_or_default();
    [format!("node:{name}.{cvlan}"), format!("node:{name}")]
}

/// The items of a list, or a single value.
pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), |it| it)
}

/// The terms in a field's value, or in one of its items.
pub(super) fn terms((kind, key): &EntryId, field: &str, value: &Value) -> Vec<String> {
    let cvlan = key.split('/').next().unwrap_or_default();
    let of_text = |text: &str| match (kind, field) {
        (Group, "users") => vec![format!("user:{text}")],
        (Group, "nodes") | (Route, "via") | (Name, "to") | (Node, "exit") => {
            let (cvlan, name) = text.split_once('/').unwrap_or((cvlan, text));
            vec![format!("node:{name}.{cvlan}")]
        }
        (_, "from" | "except" | "to" | "toExcept" | "owners" | "approvers") => {
            text.split('+').map(|it| it.trim().to_owned()).collect()
        }
        _ => Vec::new(),
    };
    items(value).iter().filter_map(Value::as_str).flat_map(of_text).collect()
}

/// Each term of these entries, with its entry and field.
pub(super) fn all_terms(entries: &Entries) -> impl Iterator<Item = (&EntryId, &String, String)> {
    entries.iter().flat_map(|(id, entry)| {
        let fields = entry.as_object().into_iter().flatten();
        fields.flat_map(move |(field, it)| {
            terms(id, field, it).into_iter().map(move |it| (id, field, it))
        })
    })
}
