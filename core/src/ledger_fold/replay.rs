//! Replaces a ledger's entries with those of a replay. `change/ledger_replay.rs` runs that replay.

use super::level_9::edit_of;
use crate::id::TenantId;
use crate::state::State;
use crate::state::ledger::{Entry, EntryKind, Ledger};
use cvlan_proto::Message as _;
use cvlan_proto::v1::{self, Event, event::Body, system_event::Kind};
use std::sync::Arc;

/// Converts the restrictions of level 9 in the state at which a replay starts.
pub(crate) fn convert_ledgers(state: &mut State) {
    for id in Vec::from_iter(state.tenants.keys().copied()) {
        let Some(tenant) = state.tenant_mut(id) else { continue };
        let earlier = tenant.ledger.clone();
        let ledger = Arc::make_mut(&mut tenant.ledger);
        for entry in earlier.iter().filter(|it| !it.is_acknowledged) {
            let Some(key) = edit_of(&entry.key) else { continue };
            let seq = ledger.get(&key).map_or(entry.seq, |it| it.seq.max(entry.seq));
            ledger.insert(Entry { key, seq, ..Entry::clone(entry) });
        }
        for entry in earlier.iter().filter(|it| it.key.kind == EntryKind::RouteDeleted) {
            let key = EntryKind::RouteRefused.key(&entry.key.subject, &entry.key.detail);
            ledger.insert(Entry { key, ..Entry::clone(entry) });
        }
    }
}

/// The revocations, deletions and edits in which a replayed ledger differs. Names were not withheld at that time, so they
/// are not withheld afterwards.
pub(crate) fn missing_entries<'r>(
    current: &Ledger,
    replayed: &'r Ledger,
) -> impl Iterator<Item = &'r Entry> {
    let is_missing = |entry: &&Entry| {
        (entry.is_revocation()
            || matches!(
                entry.key.kind,
                EntryKind::Deleted | EntryKind::Edited | EntryKind::RouteRefused
            ))
            && current.get(&entry.key).is_none_or(|it| **it != **entry)
    };
    replayed.iter().map(|it| &**it).filter(is_missing)
}

pub(crate) fn complete_ledger(ledger: &mut Ledger, entries: Vec<Entry>, is_last: bool) {
    for entry in ledger.clone().iter().filter(|it| edit_of(&it.key).is_some()) {
        ledger.remove(&entry.key);
    }
    for entry in entries {
        // A replay for versions passes the completion of level 10, which lacks the versions that it has found.
        let richer = ledger.get(&entry.key).filter(|it| {
            it.seq == entry.seq
                && entry.awaits_replay()
                && (entry.former.is_none()
                    || it.former_versions().count() > entry.former_versions().count())
        });
        let former = richer.map_or(&entry.former, |it| &it.former).clone();
        ledger.insert(Entry { former, ..entry });
    }
    ledger.complete_after.get_or_insert_default();
    ledger.is_complete = is_last;
}

pub(super) fn observe_completion(state: &mut State, event: &Event) {
    let Some(Body::System(v1::SystemEvent { kind: Some(Kind::LedgerCompleted(part)) })) =
        &event.body
    else {
        return;
    };
    let Some(tenant) = state.tenant_mut(TenantId::of(&part.tenant_id)) else { return };
    let decode = |row: &Vec<u8>| Entry::from_row(v1::SavedLedgerEntry::decode(&**row).ok()?);
    let entries = part.entries.iter().filter_map(decode).collect();
    complete_ledger(Arc::make_mut(&mut tenant.ledger), entries, part.last);
}
