//! A plan fails if it would overwrite a setting that was changed outside the files since they last agreed with the tenant.
//! `cvlan_core::settings::drift` records those changes.

mod agreement;
mod lines;
mod outdated;
#[cfg(test)]
mod property_tests;
mod reused_names;
#[cfg(test)]
mod skip_tests;
#[cfg(test)]
mod tests;

pub(super) use agreement::acknowledge;
pub(super) use outdated::correct;

use crate::document::PlanError;
use crate::document::overwritable::parse_events;
use crate::document::planner::Planner;
use crate::document::renamed::ids_in;
use cvlan_core::id::{CvlanId, GroupId, NodeId, Seq, UserId};
use cvlan_core::machine::Context;
use cvlan_core::name::plural;
use cvlan_core::rejection::Rejection;
use cvlan_core::rules::timestamp;
use cvlan_core::settings::drift::{DriftEntry, Identity, Overwrite, Part, Slot, overwrites};
use cvlan_core::settings::{Action, Lookup, Plan, ResourceKind, SettingNames};
use cvlan_core::settings::{later_restrictions, undone_restrictions};
use cvlan_core::state::State;
use cvlan_core::state::ledger::Entry;
use cvlan_proto::StringList;
use cvlan_proto::v1::{self, FieldChange, ResourceChange};
use outdated::Correction;
use reused_names::ReusedNames;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of edits in a report.
const EDITS_MAX: usize = 1_000;
/// Maximum number of resources that a report shows for one edit.
const RESOURCES_MAX: usize = 20;
/// Maximum number of edits in the rejection's sentence.
const NAMED_MAX: usize = 3;

/// An item of the plan, with its parts that overwrite an edit which the caller has not named.
struct Conflict<'p> {
    item: &'p ResourceChange,
    overwrites: Vec<Overwrite>,
}

/// Fails if the reviewed plan overwrites an edit that is not overwritable, or if the submitted document had to be corrected.
pub(super) fn check(
    planner: &Planner,
    documents: (&v1::Settings, &v1::ApplyRequest),
    corrections: &[Correction],
    before: (&State, &Context),
    plan: &Plan,
) -> Result<(), PlanError> {
    let (state, context) = before;
    let lookup = Lookup::new(state, planner.tenant_id)?;
    // The plan undoes a revocation only if the caller has asked for that.
    let undone = BTreeSet::from_iter(&plan.basis.undone);
    let is_named =
        |it: &DriftEntry| planner.overwritable.covers(it) || undone.contains(&it.entry.seq.0);
    let reused = ReusedNames::of(lookup.tenant, &plan.items);
    let forgotten = Slot::FORGOTTEN.edits(&lookup.tenant.ledger);
    let mut restrictions = match planner.overwritable.has_seen_any() {
        true => undone_restrictions(lookup, &plan.items).into_iter(),
        false => Vec::new().into_iter(),
    };
    let conflicts = Vec::from_iter(plan.items.iter().map(|item| {
        let mut overwrites = overwrites(lookup, item);
        // An edit that returns to the files' value cancels the earlier ones, but an export may have the value in between.
        let is_cancellation = |entry: &Arc<Entry>| {
            let kind = ResourceKind::parse(&item.kind);
            kind.and_then(|it| planner.overwritable.has_seen(it, entry)) == Some(false)
                && overwrites.iter().flat_map(|it| &it.edits).all(|it| it.entry.seq != entry.seq)
        };
        let cancellations = restrictions.next().into_iter().flatten().filter(is_cancellation);
        let cancellations = as_overwrite(item, cancellations);
        overwrites.push(cancellations);
        overwrites.extend(reused.overwrites(item));
        overwrites.push(Overwrite { change: None, edits: forgotten.clone() });
        overwrites.iter_mut().for_each(|it| it.edits.retain(|edit| !is_named(edit)));
        overwrites.retain(|it| !it.edits.is_empty());
        Conflict { item, overwrites }
    }));
    if corrections.is_empty() && conflicts.iter().all(|it| it.overwrites.is_empty()) {
        return Ok(());
    }

    let states = [state, &planner.scratch.state];
    let names = SettingNames {
        states: &states,
        tenant: planner.tenant_id,
        shows_users: planner.shows_users,
    };
    let mut drift = list_edits(&conflicts, corrections, &names);
    let needed = needed_ids(&conflicts);
    let rest = harmless_part(&conflicts, &needed);
    let patch = lines::patch(planner, documents, (state, context), &rest, &needed)?;
    drift.put = Some(patch.put);
    drift.remove = Some(patch.remove);
    let mut rejection = rejection(&drift, "the files would overwrite", "made outside them");
    let events = BTreeSet::from_iter(corrections.iter().map(|it| it.event));
    let mut edits = DriftEntry::all(&lookup.tenant.ledger).filter(|_| planner.shows_users);
    let deletion = edits.find_map(|edit| match (edit.slot.identity, edit.part) {
        (Identity::DeletedUser(name), Part::Existence) if events.contains(&edit.event) => {
            Some((edit.event, name))
        }
        _ => None,
    });
    if let Some((event, name)) = deletion {
        rejection.detail += &format!(
            "; event {event} deleted user {name}, so overwriting it gives that user's entries to the next user with the name"
        );
        rejection.detail += &format!(
            ". To mean that next user from now on, add `seen: {event}` to the entry under `users`"
        );
    }
    if let Some(edit) = forgotten.iter().find(|it| !is_named(it)) {
        rejection.detail += &format!(
            "; the tenant has too many edits, and has forgotten those up to event {}, so any change may overwrite one",
            edit.event
        );
    }
    Err(PlanError { rejection, drift: Some(Box::new(drift)) })
}

/// Fails if a revert to `moment` gives back access that a later change took away, unless `overwrite` names that change.
pub fn check_revert(
    lookup: Lookup<'_>,
    items: &[ResourceChange],
    moment: Seq,
    overwrite: &Option<StringList>,
    shows_users: bool,
) -> Result<(), PlanError> {
    let named = parse_events(overwrite)?;
    let restrictions = items.iter().zip(later_restrictions(lookup, items, moment));
    let conflicts = Vec::from_iter(restrictions.map(|(item, entries)| {
        let unnamed = entries.into_iter().filter(|it| !named.contains(&it.seq.0));
        Conflict { item, overwrites: vec![as_overwrite(item, unnamed)] }
    }));
    let states = [lookup.state];
    let names = SettingNames { states: &states, tenant: lookup.tenant.record.id, shows_users };
    let drift = list_edits(&conflicts, &[], &names);
    if drift.edits.is_empty() {
        return Ok(());
    }
    let rejection = rejection(&drift, "this revert would undo", "that took access away");
    Err(PlanError { rejection, drift: Some(Box::new(drift)) })
}

/// Presents restrictions as edits of the whole item.
fn as_overwrite(item: &ResourceChange, entries: impl Iterator<Item = Arc<Entry>>) -> Overwrite {
    let edits = entries.filter_map(|entry| {
        let slot = Slot::named(ResourceKind::parse(&item.kind)?, &item.id);
        let part = Part::Field(entry.key.detail.clone());
        Some(DriftEntry { slot, part, event: entry.seq.0, entry })
    });
    Overwrite { change: None, edits: edits.collect() }
}

/// For an id in a selector or in a list of members.
fn exists(Lookup { state, tenant }: Lookup<'_>, id: Uuid) -> bool {
    tenant.nodes.contains_key(&NodeId(id))
        || state.users.contains_key(&UserId(id))
        || tenant.groups.contains_key(&GroupId(id))
        || tenant.cvlans.contains_key(&CvlanId(id))
}

/// The resources that the overwritten values refer to.
fn needed_ids(conflicts: &[Conflict<'_>]) -> BTreeSet<Uuid> {
    let withheld = conflicts.iter().flat_map(|conflict| {
        conflict.overwrites.iter().flat_map(|it| match &it.change {
            Some(change) => std::slice::from_ref(change),
            None => &conflict.item.fields,
        })
    });
    withheld.flat_map(|it| ids_in(&it.before)).collect()
}

/// The plan without its parts that overwrite edits, and without the changes that depend on those.
fn harmless_part(conflicts: &[Conflict<'_>], needed: &BTreeSet<Uuid>) -> Vec<ResourceChange> {
    let is_needed = |it: &ResourceChange| {
        it.action == Action::Delete.as_str() && it.id.parse().is_ok_and(|id| needed.contains(&id))
    };
    let absent = conflicts
        .iter()
        .filter(|it| it.item.action == Action::Create.as_str() && !it.overwrites.is_empty());
    let absent = BTreeSet::<Uuid>::from_iter(absent.filter_map(|it| it.item.id.parse().ok()));
    let is_dangling = |item: &ResourceChange| {
        item.fields.iter().any(|it| !it.is_set && !ids_in(&it.after).is_disjoint(&absent))
    };
    // A commit that drops an edited rule may have renamed or split it, and its new rules would undo the edit.
    let replaced = conflicts.iter().filter(|it| {
        let mut edits = it.overwrites.iter().flat_map(|it| &it.edits).peekable();
        it.item.action == Action::Delete.as_str()
            && edits.peek().is_some_and(|it| it.slot.kind.is_rule())
            && !edits.any(DriftEntry::is_creation)
    });
    let replaced = BTreeSet::from_iter(replaced.map(|it| &it.item.kind));
    let is_successor =
        |it: &ResourceChange| it.action == Action::Create.as_str() && replaced.contains(&it.kind);

    let rest = conflicts.iter().filter_map(Conflict::rest);
    rest.filter(|it| !is_needed(it) && !is_dangling(it) && !is_successor(it)).collect()
}

impl Conflict<'_> {
    /// The item without the parts that overwrite edits; `None` if nothing is left.
    fn rest(&self) -> Option<ResourceChange> {
        let mut withheld = BTreeMap::<&str, BTreeSet<&String>>::new();
        for overwrite in &self.overwrites {
            let FieldChange { field, before, after, .. } = overwrite.change.as_ref()?;
            withheld.entry(field).or_default().extend(before.iter().chain(after));
            // A rule has either list, never both.
            if ["allow", "deny"].contains(&field.as_str()) {
                withheld.extend(["allow", "deny"].map(|it| (it, BTreeSet::new())));
            }
        }
        let mut item = self.item.clone();
        item.fields.retain_mut(|it| {
            let Some(members) = withheld.get(it.field.as_str()) else { return true };
            it.before.retain(|member| !members.contains(member));
            it.after.retain(|member| !members.contains(member));
            it.is_set && !(it.before.is_empty() && it.after.is_empty())
        });
        (!item.fields.is_empty()).then_some(item)
    }

    /// The parts of the item that overwrite the command with this first event.
    fn against(&self, event: u64) -> ResourceChange {
        let own = self.overwrites.iter().filter(|it| it.edits.iter().any(|it| it.event == event));
        let mut values = BTreeMap::<&String, BTreeSet<&String>>::new();
        for overwrite in own {
            let Some(change) = &overwrite.change else { return self.item.clone() };
            values
                .entry(&change.field)
                .or_default()
                .extend(change.before.iter().chain(&change.after));
        }
        let mut item = self.item.clone();
        item.fields.retain_mut(|it| {
            let Some(values) = values.get(&it.field) else { return false };
            it.before.retain(|value| values.contains(value));
            it.after.retain(|value| values.contains(value));
            true
        });
        item
    }
}

fn list_edits(
    conflicts: &[Conflict<'_>],
    corrections: &[Correction],
    names: &SettingNames<'_>,
) -> v1::Drift {
    // The indexes continue from the conflicts into the corrections.
    let edits = conflicts.iter().enumerate().flat_map(|(index, conflict)| {
        conflict
            .overwrites
            .iter()
            .flat_map(|it| &it.edits)
            .map(move |it| (it.event, &it.entry, index))
    });
    let corrected =
        corrections.iter().zip(conflicts.len()..).map(|(it, index)| (it.event, &it.entry, index));
    let mut by_event = BTreeMap::<u64, (&Entry, BTreeSet<usize>)>::new();
    for (event, entry, index) in edits.chain(corrected) {
        by_event.entry(event).or_insert((entry, BTreeSet::new())).1.insert(index);
    }
    let visible = |text: &String| if names.shows_users { text.clone() } else { String::new() };
    let edits = by_event.iter().take(EDITS_MAX).map(|(event, (entry, indexes))| {
        let shown = indexes.iter().take(RESOURCES_MAX).filter_map(|at| match conflicts.get(*at) {
            Some(conflict) => Some(names.display(&conflict.against(*event))),
            None => Some(corrections.get(at - conflicts.len())?.change.clone()),
        });
        v1::DriftEdit {
            event: *event,
            time: (entry.time_ms > 0).then(|| timestamp(entry.time_ms)),
            author: visible(&entry.author),
            reason: visible(&entry.reason),
            changes: shown.collect(),
            omitted: indexes.len().saturating_sub(RESOURCES_MAX) as u32,
        }
    });
    v1::Drift {
        edits: edits.collect(),
        omitted: by_event.len().saturating_sub(EDITS_MAX) as u32,
        ..Default::default()
    }
}

fn rejection(drift: &v1::Drift, effect: &str, description: &str) -> Rejection {
    let count = drift.edits.len() + drift.omitted as usize;
    let events = drift.edits.iter().take(NAMED_MAX).map(|it| match it.author.as_str() {
        "" => format!("event {}", it.event),
        author => format!("event {} by {author}", it.event),
    });
    let events = Vec::from_iter(events.chain((count > NAMED_MAX).then(|| "…".to_owned())));
    let detail = format!(
        "{effect} {} {description} ({}), so nothing was applied",
        plural(count, "edit"),
        events.join(", ")
    );
    Rejection::conflict("drift", detail)
}
