//! Turns the edits that version 0.5 has recorded into drift. It knows only those that affect access, and not the values that
//! they replaced, so none of them is ever cancelled.

use super::{Part, Slot, Version};
use crate::id::{CvlanId, TenantId, UserId};
use crate::settings::fields::ResourceKind;
use crate::settings::resource::Lookup;
use crate::state::State;
use crate::state::ledger::{Entry, EntryKind, Setting};
use std::sync::Arc;

/// Stands for the replaced value. None of these settings can have it.
pub(super) const UNKNOWN: &str = "?";

/// It does nothing after its first effect, and waits until the ledger is complete.
pub fn adopt_older_edits(state: &mut State, id: TenantId) {
    let Ok(lookup) = Lookup::new(state, id) else { return };
    let ledger = &lookup.tenant.ledger;
    let is_done = ledger.drift.as_ref().is_some_and(|it| it.has_older_edits);
    if is_done || !lookup.tenant.has_complete_ledger() {
        return;
    }
    let adopted = ledger.iter().filter(|it| !it.is_acknowledged).filter_map(|edit| {
        let (slot, part) = setting_of(lookup, edit)?;
        let is_creation = edit.key.kind == EntryKind::Edited && edit.is_creation();
        slot.stack(ledger, &part).is_empty().then(|| Entry {
            time_ms: edit.time_ms,
            author: edit.author.clone(),
            reason: edit.reason.clone(),
            values: Vec::from_iter((!is_creation).then(|| UNKNOWN.to_owned())),
            ..Entry::new(EntryKind::Drifted.key(slot.subject(&part), edit.seq), edit.seq)
        })
    });
    let adopted = Vec::from_iter(adopted);

    let Some(tenant) = state.tenant_mut(id) else { return };
    let last_rule = tenant.policy().last_number;
    let ledger = Arc::make_mut(&mut tenant.ledger);
    adopted.into_iter().for_each(|entry| ledger.insert(entry));
    let record = ledger.drift.get_or_insert_default();
    record.has_older_edits = true;
    record.last_older_rule = last_rule;
}

fn setting_of(lookup: Lookup<'_>, edit: &Entry) -> Option<(Slot, Part)> {
    let key = &edit.key;
    // The name of a device that was deleted or renamed.
    if key.kind == EntryKind::NameHeld {
        return Some((Slot::node(CvlanId::of(&key.subject), &key.detail), Part::Existence));
    }
    let (kind, identity) = Setting::parts_of(key)?;
    let kind = ResourceKind::parse(kind)?;
    let slot = match kind {
        ResourceKind::Node | ResourceKind::Cvlan => Version::read(lookup, kind, identity)?.slot,
        _ => Slot::parse(kind, identity),
    };
    let is_user = |id| lookup.state.users.contains_key(&UserId::of(id));
    let part = match (kind, key.detail.strip_prefix('/')) {
        (_, None) => Part::of(&key.detail),
        (ResourceKind::Node, Some(tag)) => Part::member("tags", tag),
        (ResourceKind::Group, Some(id)) if is_user(id) => Part::member("users", id),
        (ResourceKind::Group, Some(id)) => Part::member("nodes", id),
        (_, Some(_)) => Part::of("to"),
    };
    Some((slot, part))
}
