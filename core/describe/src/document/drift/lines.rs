//! Computes how a document has to change so that it keeps the edits.
//!
//! It exports the tenant twice: as the document wants it, and after the part of the plan that overwrites no edit. The entries that differ
//! are the ones to change. They keep the document's own changes, unless those depend on overwriting an edit.

use super::agreement::Scope;
use crate::document::entries::{Entries, EntryId, document_of, entries_of};
use crate::document::export::server_settings;
use crate::document::export::{export, node_name, owner_name};
use crate::document::path::invalid;
use crate::document::planner::Planner;
use crate::document::references::terms;
use cvlan_core::Meta;
use cvlan_core::id::NodeId;
use cvlan_core::machine::Context;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::{Lookup, OnConflict, ResourceKind, Scratch, execute};
use cvlan_core::state::State;
use cvlan_proto::v1::{self, ResourceChange};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use uuid::Uuid;

pub(super) struct Patch {
    pub put: v1::Settings,
    pub remove: v1::Settings,
}

/// `request` has the corrected form of the `submitted` document. `rest` is its plan without the parts that overwrite edits.
/// `needed` has the ids that those edits refer to.
pub(super) fn patch(
    planner: &Planner,
    (submitted, request): (&v1::Settings, &v1::ApplyRequest),
    (state, context): (&State, &Context),
    rest: &[ResourceChange],
    needed: &BTreeSet<Uuid>,
) -> Result<Patch, Rejection> {
    let exported = |state: &State| {
        let lookup = Lookup::new(state, planner.tenant_id);
        lookup.map(|Lookup { tenant, .. }| {
            // An export omits empty lists, which a document needs in order to keep a reset.
            let servers = Some(server_settings(tenant));
            let mut settings =
                v1::Settings { servers, ..export(state, tenant, planner.shows_users) };
            // The number of a planned revocation may go to another one.
            let nodes = settings.nodes.values_mut().map(|it| &mut it.seen);
            for seen in nodes.chain(settings.users.values_mut().map(|it| &mut it.seen)) {
                seen.take_if(|it| *it >= context.next_seq.0);
            }
            entries_of(&settings)
        })
    };
    let mut scratch = Scratch::new(state, context, &Meta::default());
    execute(&mut scratch, planner.tenant_id, rest, OnConflict::Skip)?;
    let wanted = exported(&planner.scratch.state)?;
    let merged = exported(&scratch.state)?;
    let settings = request.settings.clone().unwrap_or_default();
    let Scope { listed, complete, .. } = Scope::new(planner, request, &settings);
    let absent = planner.absent_terms();

    // A file may spell a test differently.
    let is_listed = |id: &(ResourceKind, String)| {
        listed.contains_key(id) || id.0 == ResourceKind::Test && complete.contains(&id.0)
    };
    let removed = wanted.iter().filter(|(id, _)| is_listed(id) && !merged.contains_key(id));
    let mut remove = Entries::from_iter(removed.map(|(id, entry)| (id.clone(), entry.clone())));
    // No export has the machines that are awaited in a removed CVLAN.
    let orphans = planner.absent_machines.iter().filter(|name| {
        let cvlan = name.split('/').next().unwrap_or_default();
        remove.contains_key(&(ResourceKind::Cvlan, cvlan.to_owned()))
    });
    let orphans =
        orphans.filter_map(|name| listed.get_key_value(&(ResourceKind::Node, name.clone())));
    remove.extend(Vec::from_iter(orphans.map(|(id, entry)| (id.clone(), entry.clone()))));
    // A renamed resource, or a route through one, has a new key.
    let renamed = BTreeSet::from_iter(remove.keys().map(|(kind, _)| kind));
    let put = merged.iter().filter_map(|(id, new)| {
        let entry = match wanted.get(id) {
            Some(old) if old == new => return None,
            Some(_) if id.0 == ResourceKind::Servers => new.clone(),
            Some(old) => with_changes(id, listed.get(id)?, [old, new], &absent),
            None if complete.contains(&id.0)
                || renamed.contains(&id.0)
                || listed.contains_key(id) =>
            {
                new.clone()
            }
            None => return None,
        };
        Some((id.clone(), entry))
    });
    let mut put = Entries::from_iter(put);
    // A new section `nodes` would make --prune delete every device.
    if !settings.nodes.is_empty() || complete.contains(&ResourceKind::Node) {
        put.extend(
            needed_entries(planner, needed)
                .filter(|(id, _)| !listed.contains_key(id) && !put.contains_key(id))
                .collect::<Vec<_>>(),
        );
    }

    let (submitted, corrected) = (entries_of(submitted), entries_of(&settings));
    for (id, entry) in corrected.iter().filter(|(id, it)| submitted.get(id) != Some(it)) {
        if !remove.contains_key(id) {
            put.entry(id.clone()).or_insert_with(|| entry.clone());
        }
    }
    remove.extend(
        submitted
            .into_iter()
            .filter(|(id, _)| !corrected.contains_key(id) && !put.contains_key(id)),
    );

    let document = |entries| document_of(entries).map_err(|error| invalid(error.to_string()));
    Ok(Patch { put: document(put)?, remove: document(remove)? })
}

/// A document refers to a user's node only if it lists that node with its owner. Another machine needs an entry too, or
/// its deletion would make the document invalid.
fn needed_entries(
    planner: &Planner,
    needed: &BTreeSet<Uuid>,
) -> impl Iterator<Item = (EntryId, Value)> {
    let nodes = needed.iter().filter_map(|id| planner.original.nodes.get(&NodeId(*id)));
    nodes.filter(|it| !it.is_ephemeral()).filter_map(|node| {
        let entry = match owner_name(&planner.scratch.state, node) {
            Some(owner) => json!({"owner": owner}),
            None => node.has_client().then(|| json!({}))?,
        };
        Some(((ResourceKind::Node, node_name(&planner.original, node)), entry))
    })
}

/// The document's own entry, with the fields in which `new` differs from `old`. Its lists keep their awaited members.
fn with_changes(
    id: &EntryId,
    entry: &Value,
    [old, new]: [&Value; 2],
    absent: &BTreeSet<String>,
) -> Value {
    let mut fields = entry.as_object().cloned().unwrap_or_default();
    let names = [old, new].into_iter().filter_map(Value::as_object).flat_map(|it| it.keys());
    // An omitted `disabled` would enable a rule that these changes turn into a deny rule.
    for name in names.filter(|name| old.get(name) != new.get(name) || *name == "disabled") {
        let Some(mut value) = new.get(name).cloned() else {
            fields.remove(name);
            continue;
        };
        let is_skipped = |item: &&Value| {
            terms(id, name, item).iter().any(|it| absent.contains(it))
                && !old.get(name).and_then(Value::as_array).is_some_and(|it| it.contains(item))
        };
        if let Some((list, own)) =
            value.as_array_mut().zip(entry.get(name).and_then(Value::as_array))
        {
            list.extend(own.iter().filter(is_skipped).cloned());
        }
        fields.insert(name.clone(), value);
    }
    fields.into()
}
