//! Recognises the names in a document that a command has changed since.
//!
//! A plan skips a machine that it cannot find. If that machine only has another name, the plan must not take its routes, rules
//! and groups away.

use crate::document::entries::entries_of;
use crate::document::export::{cvlan_name, node_name, node_name_by_id};
use crate::document::nodes::names_owner;
use crate::document::path::Section;
use crate::document::planner::Planner;
use crate::document::references::{all_terms, node_terms};
use cvlan_core::id::{CvlanId, GroupId, NodeId};
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::ResourceKind;
use cvlan_core::settings::drift::{DriftEntry, Identity, Part, Slot};
use cvlan_core::state::ledger::{Entry, EntryKind};
use cvlan_core::state::{Node, TenantState};
use cvlan_proto::v1::{self, ResourceChange};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

/// The key in a document of the resource that a command has renamed out of this slot. `original` has the ledger.
pub(super) fn current_name(
    tenant: &TenantState,
    original: &TenantState,
    slot: &Slot,
) -> Option<String> {
    key_by_id(tenant, slot.kind, &slot.former_id(&original.ledger)?)
}

pub(super) fn key_by_id(tenant: &TenantState, kind: ResourceKind, id: &str) -> Option<String> {
    match kind {
        ResourceKind::Cvlan => Some(tenant.cvlans.get(&CvlanId::of(id))?.record.name.to_string()),
        ResourceKind::Group => Some(tenant.groups.get(&GroupId::of(id))?.name.to_string()),
        ResourceKind::Node => node_name_by_id(tenant, NodeId::of(id)),
        _ => None,
    }
}

/// The same for a key of the document.
pub(super) fn renamed_to(planner: &Planner, section: Section, key: &str) -> Option<String> {
    let slot = match key.split_once('/').filter(|_| section == Section::Nodes) {
        Some((cvlan, name)) => Slot::node(planner.cvlan_named(cvlan)?.record.id, name),
        None => Slot::named(section.kind(), key),
    };
    current_name(planner.tenant(), &planner.original, &slot)
}

/// Adds the rename or the deletion to a rejection that mentions a former name.
pub(super) fn mention_edit(
    tenant: &TenantState,
    shows_author: bool,
    mut rejection: Rejection,
) -> Rejection {
    let words = rejection.detail.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let words = BTreeSet::from_iter(words);
    let rename =
        DriftEntry::all(&tenant.ledger).filter(|it| it.part == Part::Name).find_map(|edit| {
            let old = edit.entry.values.first().filter(|it| words.contains(it.as_str()))?;
            let (Identity::Name(new) | Identity::InCvlan(_, new)) = &edit.slot.identity else {
                return None;
            };
            let new = Some(new).filter(|new| *new != old && !words.contains(new.as_str()))?;
            let origin = edit.entry.origin(shows_author);
            Some(format!(
                "; {} {old} was renamed to {new} ({origin})",
                edit.slot.kind.resource().title
            ))
        });
    let deletion = || {
        let mut held = tenant.ledger.iter().filter(|it| it.key.kind == EntryKind::NameHeld);
        let entry = held.find(|it| words.contains(it.key.detail.as_str()))?;
        Some(format!(
            "; node {} was deleted or renamed ({})",
            entry.key.detail,
            entry.origin(shows_author)
        ))
    };
    let is_missing = ["node_not_found", "reference_missing"].contains(&rejection.code);
    let Some(edit) = rename.or_else(|| is_missing.then(deletion).flatten()) else {
        return rejection;
    };
    rejection.detail += &edit;
    rejection.location.iter_mut().for_each(|it| it.message += &edit);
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

    let held = held_names(planner);
    let named = BTreeSet::from_iter(all_terms(&entries_of(settings)).map(|(.., term)| term));
    let mut skipped = BTreeMap::<String, Vec<Skipped<'_>>>::new();
    for (name, entry) in settings.nodes.iter().filter(|it| planner.absent_machines.contains(it.0)) {
        let is_named = node_terms(name).iter().any(|it| named.contains(it));
        let (cvlan, label) = name.split_once('/').unwrap_or_default();
        for label in entry.was.iter().filter_map(|it| it.rsplit('/').next()).chain([label]) {
            skipped.entry(format!("{cvlan}/{label}")).or_default().push(Skipped {
                name,
                entry,
                is_named,
            });
        }
    }
    for node in dropped {
        let by_hold = || {
            let (name, entry) = held
                .iter()
                .find(|(_, it)| it.key.subject == node.cvlan.text() && it.seq <= node.revision)?;
            Some(((*name).clone(), Some((*entry).clone())))
        };
        if let Some((name, rename)) =
            skipped_name(planner, settings, &skipped, node).or_else(by_hold)
        {
            return Err(refusal(planner, &name, node, rename.as_deref()));
        }
    }
    Ok(())
}

/// The skipped machines whose name a server has left by a rename. Those entries do not say which server it was.
fn held_names(planner: &Planner) -> Vec<(&String, &Arc<Entry>)> {
    let ledger = &planner.original.ledger;
    let deletions =
        ledger.iter().filter(|it| matches!(it.key.kind, EntryKind::Deleted | EntryKind::Lost));
    let deletions = BTreeSet::from_iter(deletions.map(|it| it.seq));
    let held = planner.absent_machines.iter().filter_map(|name| {
        let (cvlan, label) = name.split_once('/')?;
        let entry =
            ledger.get(&EntryKind::NameHeld.key(planner.cvlan_named(cvlan)?.record.id, label))?;
        (!deletions.contains(&entry.seq)).then_some((name, entry))
    });
    held.collect()
}

/// The nodes that a change removes from a group, a rule, a route or a DNS record.
fn dropped_nodes(item: &ResourceChange) -> BTreeSet<NodeId> {
    let dropped = item.fields.iter().flat_map(|it| &ids_in(&it.before) - &ids_in(&it.after));
    dropped.map(NodeId).collect()
}

/// The ids among a field's values or selectors.
pub(super) fn ids_in(values: &[String]) -> BTreeSet<Uuid> {
    values.iter().flat_map(|it| it.split(['+', ':'])).filter_map(|it| it.parse().ok()).collect()
}

/// An entry of `nodes` that the plan skips.
struct Skipped<'d> {
    name: &'d String,
    entry: &'d v1::NodeSettings,
    /// Another entry refers to it.
    is_named: bool,
}

/// The skipped entry that has a present or former name of the node, and the rename if it is known. `skipped` has each entry
/// under its name and its `was`.
fn skipped_name(
    planner: &Planner,
    settings: &v1::Settings,
    skipped: &BTreeMap<String, Vec<Skipped<'_>>>,
    node: &Node,
) -> Option<(String, Option<Arc<Entry>>)> {
    let original = &planner.original;
    let renames = Slot::node(node.cvlan, &node.name).edits_of(&original.ledger, &Part::Name);
    let renames = renames.into_iter().filter(|it| it.part == Part::Name);
    let mut labels = Vec::from_iter(renames.map(|it| (it.entry.values.concat(), Some(it.entry))));
    labels.push((node.name.to_string(), None));
    let known = labels.len();
    // Below feature level 12, nothing has recorded the rename of a user's machine. Its first name was its host name.
    let [hostname, ..] = node.about();
    labels.extend(node.owner.map(|_| (hostname.to_lowercase(), None)));

    // A document that has the former name of a CVLAN creates another one.
    let created =
        settings.cvlans.keys().filter(|name| !original.cvlan_names.contains_key(name.as_str()));
    let cvlans = created.map(String::as_str).chain([cvlan_name(planner.tenant(), node.cvlan)]);
    let mut names = cvlans.flat_map(|cvlan| labels.iter().enumerate().map(move |it| (cvlan, it)));
    names.find_map(|(cvlan, (index, (label, rename)))| {
        let found = skipped.get(&format!("{cvlan}/{label}"))?.iter().find(|it| {
            // Another user's machine may have the same host name.
            it.is_named && index < known
                || it.entry.owner.as_ref().is_none_or(|it| names_owner(planner, node, it))
        })?;
        Some((found.name.clone(), rename.clone()))
    })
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
