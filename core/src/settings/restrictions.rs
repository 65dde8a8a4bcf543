//! Finds the restrictions that a change set would undo: the edits of commands that it overwrites in a way that gives access.

use crate::id::Seq;
use crate::settings::fields::{Action, ResourceKind};
use crate::settings::grants::{Grants, Outlook, Part};
use crate::settings::record_targets::{TARGETS, changed_name, target_edit};
use crate::settings::resource::Lookup;
use crate::settings::review::{Conflict, undone_revocations};
use crate::state::ledger::{Entry, EntryKind, Setting};
use cvlan_proto::v1::ResourceChange;
use std::sync::Arc;

/// The restrictions of each item.
pub fn undone_restrictions(lookup: Lookup<'_>, items: &[ResourceChange]) -> Vec<Vec<Arc<Entry>>> {
    let outlook = Outlook::new(lookup, items);
    items.iter().map(|item| restrictions_of(&outlook, item)).collect()
}

/// For each item of a revert to `moment`, the later changes whose undoing gives access.
///
/// The ledger forgets an edit once the files agree with it, and never has the files' own changes. An item that gives access
/// without an entry therefore gets one for its resource's last event, or for the first event after the moment.
pub fn later_restrictions(
    lookup: Lookup<'_>,
    items: &[ResourceChange],
    moment: Seq,
) -> Vec<Vec<Arc<Entry>>> {
    let outlook = Outlook::new(lookup, items);
    let of_item = |item: &ResourceChange| {
        let mut entries = restrictions_of(&outlook, item);
        entries.retain(|it| it.seq > moment);
        // The review has left only the revocations that the caller names.
        let is_named = !undone_revocations(lookup, item).is_empty();
        if entries.is_empty() && !is_named && !outlook.grants_of(item).parts.is_empty() {
            let key = ResourceKind::parse(&item.kind)
                .map(|kind| (kind.resource().key)(lookup.tenant.record.id, &item.id));
            let revision = key.and_then(|it| lookup.state.revision(&it));
            let event = revision.filter(|it| *it > moment).unwrap_or(Seq(moment.0 + 1));
            entries.push(Arc::new(Entry::new(EntryKind::Edited.key(&item.id, ""), event)));
        }
        entries
    };
    items.iter().map(of_item).collect()
}

fn restrictions_of(outlook: &Outlook<'_>, item: &ResourceChange) -> Vec<Arc<Entry>> {
    let is_restore = item.action == Action::Create.as_str();
    let own = outlook.lookup.tenant.ledger.of_subject(item.id.clone());
    let deletion = own.filter(|it| is_restore && it.key.kind == EntryKind::Deleted).cloned();
    conflicting_edits(outlook, item).into_iter().map(|it| it.entry).chain(deletion).collect()
}

fn conflicting_edits(outlook: &Outlook<'_>, item: &ResourceChange) -> Vec<Conflict> {
    let ledger = &outlook.lookup.tenant.ledger;
    let Grants { setting, parts } = outlook.grants_of(item);
    let mut conflicts = Vec::new();
    for part in parts {
        let edits: Vec<&Arc<Entry>> = match &part {
            Part::Whole => {
                let edits = ledger.edits_of(&setting).filter(|it| !it.is_acknowledged);
                edits.filter(|it| overwrites(item, it)).collect()
            }
            Part::Field(field) => Vec::from_iter(ledger.edit(&setting.field(field))),
            Part::Member { field, member } if field == TARGETS => {
                let (cvlan, name) = changed_name(outlook.lookup.tenant, item);
                Vec::from_iter(target_edit(outlook.lookup.tenant, cvlan, &name, member))
            }
            Part::Member { field, member } => {
                let node = if field == "tags" { &item.id } else { member };
                let recreation = || ledger.edit(&Setting::new("node", node).whole());
                Vec::from_iter(ledger.edit(&setting.member(member)).or_else(recreation))
            }
        };
        conflicts
            .extend(edits.into_iter().map(|it| Conflict { entry: it.clone(), part: part.clone() }));
    }
    conflicts
}

/// A file that has all that commands have appended, such as a new rule or a further port, was written after them.
fn overwrites(item: &ResourceChange, edit: &Entry) -> bool {
    let field = &edit.key.detail;
    let written = item.fields.iter().find(|it| it.field == *field).map(|it| it.after.as_slice());
    let lacks_edit = |values: &[String]| {
        edit.values.is_empty() || edit.values.iter().any(|it| !values.contains(it))
    };
    match Action::parse(&item.action) {
        Some(Action::Delete) | None => true,
        Some(_) if field.is_empty() => edit.values.is_empty(),
        // Each target of a DNS record is a part of its own.
        Some(_) if item.kind == ResourceKind::Name.as_str() => false,
        Some(Action::Create) => lacks_edit(written.unwrap_or_default()),
        Some(Action::Update) => written.is_some_and(lacks_edit),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generator::{Generator, KINDS};
    use crate::settings::diff;
    use crate::testing::given;
    use crate::{Command, State};
    use std::collections::BTreeSet;

    /// No file writes these.
    const UNWRITTEN: [&str; 4] = ["owner", "replacedByToken", "provider", "totp"];

    /// Checks the undoing of one command, and returns the kinds that would give access.
    fn check_recorded(before: &State, lookup: Lookup<'_>) -> BTreeSet<String> {
        let mut items = diff(lookup.state, before, lookup.tenant.record.id);
        // A file restores a deleted node's routes and memberships, or a gateway's, only together with it.
        let is_parent = |it: &ResourceChange| {
            it.action == "create"
                && ["cvlan", "gateway", "node", "user", "site"].contains(&&*it.kind)
        };
        if let Some(parent) = items.iter().find(|it| is_parent(it)).map(|it| it.kind.clone()) {
            items.retain(|it| {
                is_parent(it) && it.kind == parent && parent != ResourceKind::Cvlan.as_str()
            });
        }

        let outlook = Outlook::new(lookup, &items);
        let mut kinds = BTreeSet::new();
        for item in &items {
            let conflicts = conflicting_edits(&outlook, item);
            let conflicts = conflicts.into_iter().chain(undone_revocations(lookup, item));
            let mut recorded: BTreeSet<Part> = conflicts.map(|it| it.part).collect();
            let restrictions = restrictions_of(&outlook, item);
            let is_deleted = restrictions.iter().any(|it| it.key.kind == EntryKind::Deleted);
            recorded.extend(is_deleted.then_some(Part::Whole));
            let has_source =
                |id: &str| lookup.tenant.group_find(id).is_none_or(|group| group.source.is_some());
            for part in outlook.grants_of(item).parts {
                let is_exempt = match &part {
                    Part::Field(field) => {
                        UNWRITTEN.contains(&field.as_str()) || item.action == "create"
                    }
                    Part::Member { field, .. } if field == "users" => has_source(&item.id),
                    _ => {
                        item.kind == "node" && item.action == "update" && is_ephemeral(lookup, item)
                    }
                };
                assert!(is_exempt || recorded.contains(&part), "{part:?} of {item:?}");
                kinds.insert(item.kind.clone());
            }
        }
        kinds
    }

    fn is_ephemeral(lookup: Lookup<'_>, item: &ResourceChange) -> bool {
        lookup.tenant.nodes[&crate::id::NodeId::of(&item.id)].is_ephemeral()
    }

    /// A new field or event that takes access away fails here until `ledger_fold` records it.
    #[test]
    fn the_ledger_has_every_command_whose_undoing_gives_access_in_soak() {
        let mut kinds = BTreeSet::new();
        for seed in 0..12 {
            let mut w = given();
            let mut generator = Generator::new(seed);
            generator.weights[KINDS.len() - 1] = 120;
            generator.set_weight("dns", 20);
            for _ in 0..400 {
                let before = w.state.clone();
                let (_, envelope) = generator.next(&w.state);
                // A file owns what it writes, and a rollback returns to the earlier writer.
                let is_command = !matches!(envelope.command, Command::Change(_));
                let Ok(events) = w.when_meta(envelope.meta, envelope.command) else { continue };
                let is_rollback =
                    events.iter().any(|it| crate::rules::kind_of(it).1 == "rolled_back");
                let tenant = events.first().map(crate::rules::tenant_of);
                let tenant = tenant.filter(|it| before.tenants.contains_key(it));
                if let Some(Ok(lookup)) = tenant.map(|it| Lookup::new(&w.state, it))
                    && is_command
                    && !is_rollback
                {
                    kinds.extend(check_recorded(&before, lookup));
                }
            }
        }
        for kind in ["node", "group", "route", "rule", "name", "user"] {
            assert!(kinds.contains(kind), "only {kinds:?}");
        }
    }
}
