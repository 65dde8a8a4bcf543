//! Computes how a document has to change so that it keeps the edits.
//!
//! It exports the tenant twice: as the document wants it, and after the part of the plan that overwrites no edit. The entries that differ
//! are the ones to change. They keep the document's own changes, unless those depend on overwriting an edit.

use super::agreement::Scope;
use crate::document::entries::{Entries, document_of, entries_of};
use crate::document::export::export;
use crate::document::path::invalid;
use crate::document::planner::Planner;
use cvlan_core::Meta;
use cvlan_core::machine::Context;
use cvlan_core::rejection::Rejection;
use cvlan_core::settings::{Lookup, OnConflict, ResourceKind, Scratch, execute};
use cvlan_core::state::State;
use cvlan_proto::v1::{self, ResourceChange};
use serde_json::Value;
use std::collections::BTreeSet;

pub(super) struct Patch {
    pub put: v1::Settings,
    pub remove: v1::Settings,
}

/// `rest` is the plan without the parts that overwrite edits.
pub(super) fn patch(
    planner: &Planner,
    request: &v1::ApplyRequest,
    (state, context): (&State, &Context),
    rest: &[ResourceChange],
) -> Result<Patch, Rejection> {
    let exported = |state: &State| {
        let lookup = Lookup::new(state, planner.tenant_id);
        lookup.map(|it| entries_of(&export(state, it.tenant, planner.shows_users)))
    };
    let mut scratch = Scratch::new(state, context, &Meta::default());
    execute(&mut scratch, planner.tenant_id, rest, OnConflict::Skip)?;
    let wanted = exported(&planner.scratch.state)?;
    let merged = exported(&scratch.state)?;
    let settings = request.settings.clone().unwrap_or_default();
    let Scope { listed, complete, .. } = Scope::new(planner, request, &settings);

    // A file may spell a test differently.
    let is_listed =
        |id: &(ResourceKind, String)| listed.contains_key(id) || id.0 == ResourceKind::Test;
    let removed = wanted.iter().filter(|(id, _)| is_listed(id) && !merged.contains_key(id));
    let remove = Entries::from_iter(removed.map(|(id, entry)| (id.clone(), entry.clone())));
    // A renamed resource, or a route through one, has a new key.
    let renamed = BTreeSet::from_iter(remove.keys().map(|(kind, _)| kind));
    let put = merged.iter().filter_map(|(id, new)| {
        let entry = match wanted.get(id) {
            Some(old) if old == new => return None,
            Some(old) => with_changes(listed.get(id)?, old, new),
            None if complete.contains(&id.0) || renamed.contains(&id.0) => new.clone(),
            None => return None,
        };
        Some((id.clone(), entry))
    });
    let put = Entries::from_iter(put);

    let document = |entries| document_of(entries).map_err(|error| invalid(error.to_string()));
    Ok(Patch { put: document(put)?, remove: document(remove)? })
}

/// The document's own entry, with the fields in which `new` differs from `old`.
fn with_changes(entry: &Value, old: &Value, new: &Value) -> Value {
    let mut fields = entry.as_object().cloned().unwrap_or_default();
    let names = [old, new].into_iter().filter_map(Value::as_object).flat_map(|it| it.keys());
    // An omitted `disabled` would enable a rule that these changes turn into a deny rule.
    for name in names.filter(|name| old.get(name) != new.get(name) || *name == "disabled") {
        match new.get(name) {
            Some(value) => fields.insert(name.clone(), value.clone()),
            None => fields.remove(name),
        };
    }
    fields.into()
}
