//! A document as a flat map of entries, so that two documents can be compared whatever their sections are.

use crate::document::path::Section;
use cvlan_core::net::address::prefix_parse;
use cvlan_core::settings::ResourceKind;
use cvlan_proto::v1;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The key is that of the entry's section. A route has [`route_key`], a part of the policy its name, and a test its JSON.
pub(super) type EntryId = (ResourceKind, String);
pub(super) type Entries = BTreeMap<EntryId, Value>;

/// The key of the entry that has the policy's own fields.
const POLICY: &str = "policy";

/// The key of each list in the policy, and whether the list is wrapped in `items`.
const POLICY_LISTS: [(ResourceKind, &str, bool); 7] = [
    (ResourceKind::Rule, "rules", false),
    (ResourceKind::Service, "services", false),
    (ResourceKind::Test, "tests", false),
    (ResourceKind::Subnet, "subnets", true),
    (ResourceKind::TagOwners, "tagOwners", true),
    (ResourceKind::AutoApprovers, "autoApprovers", true),
    (ResourceKind::SshRule, "ssh", true),
];

pub(super) fn route_key(subnet: &str, via: &str) -> String {
    let subnet = prefix_parse(subnet).map_or_else(|_| subnet.to_owned(), |it| it.to_string());
    format!("{subnet} via {via}")
}

fn list_key(kind: ResourceKind, entry: &Value) -> String {
    let text = |field: &str| entry.get(field).and_then(Value::as_str);
    match kind {
        ResourceKind::Test => entry.to_string(),
        ResourceKind::Route => {
            let subnet = text("localPrefix").or(text("prefix"));
            route_key(subnet.unwrap_or_default(), text("via").unwrap_or_default())
        }
        _ => text("name").unwrap_or_default().to_owned(),
    }
}

/// The JSON pointer of each map or list of entries.
fn pointers() -> impl Iterator<Item = (ResourceKind, String)> {
    let sections = Section::ALL.iter().map(|it| (it.kind(), format!("/{}", it.as_str())));
    sections.chain(POLICY_LISTS.iter().map(|(kind, key, is_wrapped)| {
        (*kind, format!("/policy/{key}{}", if *is_wrapped { "/items" } else { "" }))
    }))
}

pub(super) fn entries_of(settings: &v1::Settings) -> Entries {
    let mut document = json!(settings);
    let mut take = |pointer: String| document.pointer_mut(&pointer).map(Value::take);
    let mut entries = Entries::new();
    for (kind, pointer) in pointers() {
        match take(pointer) {
            Some(Value::Object(map)) => {
                entries.extend(map.into_iter().map(|(key, it)| ((kind, key), it)))
            }
            Some(Value::Array(list)) => {
                entries.extend(list.into_iter().map(|it| ((kind, list_key(kind, &it)), it)))
            }
            _ => {}
        }
    }
    if let Some(routers) = take("/policy/routers".to_owned()) {
        entries.insert((ResourceKind::Policy, POLICY.to_owned()), json!({"routers": routers}));
    }
    entries
}

/// Gives each entry its value in `entries`, or removes it. The document keeps its order and its empty sections.
pub(super) fn with_entries(
    settings: &v1::Settings,
    entries: &Entries,
) -> serde_json::Result<v1::Settings> {
    let mut document = json!(settings);
    for (kind, pointer) in pointers() {
        let replace = |key, entry: &mut Value| {
            entries.get(&(kind, key)).map(|it| entry.clone_from(it)).is_some()
        };
        match document.pointer_mut(&pointer) {
            Some(Value::Object(map)) => map.retain(|key, it| replace(key.clone(), it)),
            Some(Value::Array(list)) => list.retain_mut(|it| replace(list_key(kind, it), it)),
            _ => {}
        }
    }
    serde_json::from_value(document)
}

/// The inverse of [`entries_of`]. The document has only the sections that have an entry.
pub(super) fn document_of(entries: Entries) -> serde_json::Result<v1::Settings> {
    let mut by_kind = BTreeMap::<_, Map<_, _>>::new();
    for ((kind, key), entry) in entries {
        by_kind.entry(kind).or_default().insert(key, entry);
    }
    let list = |entries: Map<_, _>| Value::from_iter(entries.into_values());

    let mut document = Map::new();
    for section in Section::ALL {
        let Some(entries) = by_kind.remove(&section.kind()) else { continue };
        let value = if *section == Section::Routes { list(entries) } else { entries.into() };
        document.insert(section.as_str().to_owned(), value);
    }
    let own = by_kind.remove(&ResourceKind::Policy).and_then(|mut it| it.remove(POLICY));
    let mut policy = own.and_then(|it| it.as_object().cloned()).unwrap_or_default();
    for (kind, key, is_wrapped) in POLICY_LISTS {
        let Some(items) = by_kind.remove(&kind).map(list) else { continue };
        policy.insert(key.to_owned(), if is_wrapped { json!({"items": items}) } else { items });
    }
    document.extend((!policy.is_empty()).then(|| (POLICY.to_owned(), policy.into())));
    serde_json::from_value(document.into())
}
