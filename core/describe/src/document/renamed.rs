//! Recognises the names in a document that a command has changed since.
//!
//! A plan skips a machine that it cannot find. If that machine only has another name, the plan must not take its routes, rules
//! and groups away.

use crate::document::export::{node_name, node_name_by_id};
use crate::document::nodes::names_owner;
use crate::document::path::Section;
use crate::document::planner::Planner;
use cvlan_core::id::{CvlanId, GroupId, NodeId};
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{DriftEntry, NAME, Slot};
use cvlan_core::state::ledger::{Entry, EntryKind};
use cvlan_core::state::{Node, TenantState};
use cvlan_proto::v1::{self, ResourceChange};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The key in a document of the resource that a command has renamed out of this slot. `original` has the ledger.
pub(super) fn current_name(
    tenant: &TenantState,
    original: &TenantState,
    slot: &Slot,
) -> Option<String> {
    let id = slot.former_id(&original.ledger)?;
    match slot.kind {
        ResourceKind::Cvlan => Some(tenant.cvlans.get(&CvlanId::of(&id))?.record.name.to_string()),
        ResourceKind::Group => Some(tenant.groups.get(&GroupId::of(&id))?.name.to_string()),
        ResourceKind::Node => node_name_by_id(tenant, NodeId::of(&id)),
        _ => None,
    }
}

/// The same for a key of the document.
pub(super) fn renamed_to(planner: &Planner, section: Section, key: &str) -> Option<String> {
    let slot = match key.split_once('/').filter(|_| section == Section::Nodes) {
        Some((cvlan, name)) => Slot::node(planner.cvlan_named(cvlan)?.record.id, name),
        None => Slot::new(section.kind(), key),
    };
    current_name(planner.tenant(), &planner.original, &slot)
}

/// Adds the rename to a rejection that mentions a former name.
pub(super) fn mention_rename(
    tenant: &TenantState,
    shows_author: bool,
    mut rejection: Rejection,
) -> Rejection {
    let words = rejection.detail.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let words = BTreeSet::from_iter(words);
    let rename = DriftEntry::all(&tenant.ledger).filter(|it| it.part == NAME).find_map(|edit| {
        let old = edit.entry.values.first().filter(|it| words.contains(it.as_str()))?;
        let new = edit
            .slot
            .identity
            .rsplit('/')
            .next()
            .filter(|new| new != old && !words.contains(new))?;
        let origin = edit.entry.origin(shows_author);
        Some(format!("; {} {old} was renamed to {new} ({origin})", edit.slot.kind.resource().title))
    });
    let Some(rename) = rename else { return rejection };
    rejection.detail += &rename;
    rejection.location.iter_mut().for_each(|it| it.message += &rename);
    rejection
}

/// Rejects a plan that takes something from a node which may be one of the skipped machines.
pub(super) fn check_skipped_machines(
    planner: &Planner,
    settings: &v1::Settings,
    items: &[ResourceChange],
) -> Result<(), Rejection> {
    if planner.absent_machines.is_empty() {
        return Ok(());
    }
    let tenant = planner.tenant();
    let is_unmatched = |node: &&Arc<Node>| {
        let name = node_name(tenant, node);
        !settings.nodes.contains_key(&name) || planner.absent_machines.contains(&name)
    };
    let dropped = BTreeSet::from_iter(items.iter().flat_map(dropped_nodes));
    let dropped =
        Vec::from_iter(dropped.iter().filter_map(|id| tenant.nodes.get(id)).filter(is_unmatched));
    if dropped.is_empty() {
        return Ok(());
    }

    let deletions = planner.original.ledger.iter();
    let deletions =
        deletions.filter(|it| matches!(it.key.kind, EntryKind::Deleted | EntryKind::Lost));
    let deletions = BTreeSet::from_iter(deletions.map(|it| it.seq));
    let skipped = settings.nodes.iter().filter(|(name, _)| planner.absent_machines.contains(*name));
    for (name, entry) in skipped {
        let label = name.split_once('/').map_or("", |(_, label)| label);
        for node in &dropped {
            let held = planner.original.ledger.get(&EntryKind::NameHeld.key(node.cvlan, label));
            let rename = held.filter(|it| it.seq <= node.revision && !deletions.contains(&it.seq));
            if rename.is_some() || may_be_meant(planner, name, entry, node) {
                return Err(refusal(planner, name, node, rename.map(Arc::as_ref)));
            }
        }
    }
    Ok(())
}

/// The nodes that a change removes from a group, a rule, a route or a DNS record.
fn dropped_nodes(item: &ResourceChange) -> BTreeSet<NodeId> {
    item.fields.iter().flat_map(|it| &node_ids(&it.before) - &node_ids(&it.after)).collect()
}

/// The ids among a field's values or selectors. Those of other kinds match no node.
pub(super) fn node_ids(values: &[String]) -> BTreeSet<NodeId> {
    let terms = values.iter().flat_map(|it| it.split('+'));
    terms.filter_map(|it| it.trim_start_matches("node:").parse().ok()).collect()
}

/// The cases in which the ledger holds no name: a user's machine, a name that another machine has taken, and a renamed CVLAN.
fn may_be_meant(planner: &Planner, name: &str, entry: &v1::NodeSettings, node: &Node) -> bool {
    let (cvlan, label) = name.split_once('/').unwrap_or_default();
    match planner.original.cvlan_names.get(cvlan) {
        Some(id) if *id == node.cvlan => {
            planner.any_node_named(name).is_some() || names_owner(planner, node, entry.owner())
        }
        Some(_) => false,
        None => *node.name == *label || names_owner(planner, node, entry.owner()),
    }
}

fn refusal(planner: &Planner, name: &str, node: &Node, rename: Option<&Entry>) -> Rejection {
    let current = node_name(planner.tenant(), node);
    let detail = match (planner.mismatch_of(name).filter(|_| current == name), rename) {
        (Some(mismatch), _) => {
            format!(
                "skipping this entry would take routes, rules or groups from its node: {mismatch}"
            )
        }
        (None, rename) => {
            let origin = rename.map(|it| format!(" ({})", it.origin(planner.shows_users)));
            format!(
                "this machine seems to have been renamed to {current}{}, which would lose routes, \
                 rules or groups. Use the new name in the files. If {current} is another machine, \
                 list it under `nodes` too",
                origin.unwrap_or_default()
            )
        }
    };
    Section::Nodes.entry(name).locate(Rejection::conflict("change_conflict", detail))
}
