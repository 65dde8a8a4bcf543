//! Defers the edits for created devices, so that a tenant without files pays nothing for them.
//!
//! One edit, [`Slot::NEW_DEVICES`], stands for all devices that were created since its event. The first document that manages
//! nodes turns it into an edit for each device. Those edits have no author, because a node does not store one.

use super::{DriftEntry, Part, Slot};
use crate::id::TenantId;
use crate::state::ledger::{EDITS_MAX, Entry, EntryKind, Ledger};
use crate::state::{Node, State};
use cvlan_proto::v1::LedgerReference;
use std::sync::Arc;

/// The number of creations that the ledger can still record. The other half of its limit is kept for other edits.
pub(super) fn capacity(ledger: &Ledger) -> usize {
    (EDITS_MAX / 2).saturating_sub(ledger.drifted_count())
}

/// The edit that stands for the creation of this node, if the node has no edit of its own for that.
pub(super) fn deferred_creation(ledger: &Ledger, node: &Node) -> Option<DriftEntry> {
    Slot::NEW_DEVICES.edits(ledger).pop().filter(|it| is_deferred(ledger, &it.entry, node))
}

fn is_deferred(ledger: &Ledger, first: &Entry, node: &Node) -> bool {
    node.is_device()
        && node.owner.is_none()
        && node.created_ms >= first.time_ms
        && node.revision >= first.seq
        && Slot::node(node.cvlan, &node.name).stack(ledger, &Part::Existence).is_empty()
}

/// Does nothing if the ledger lacks the capacity. Otherwise it returns the reference that makes the log do the same.
pub fn adopt_new_devices(state: &mut State, id: TenantId) -> Option<LedgerReference> {
    let tenant = state.tenants.get(&id)?;
    let first = Slot::NEW_DEVICES.edits(&tenant.ledger).pop()?.entry;
    let devices = tenant.nodes.values().filter(|it| is_deferred(&tenant.ledger, &first, it));
    let creations = Vec::from_iter(devices.take(capacity(&tenant.ledger) + 1).map(|node| {
        let subject = Slot::node(node.cvlan, &node.name).subject(&Part::Existence);
        let key = EntryKind::Drifted.key(subject, node.revision);
        Entry { time_ms: node.updated_ms, ..Entry::new(key, node.revision) }
    }));
    if creations.len() > capacity(&tenant.ledger) {
        return None;
    }

    let ledger = Arc::make_mut(&mut state.tenant_mut(id)?.ledger);
    ledger.remove(&first.key);
    creations.into_iter().for_each(|entry| ledger.insert(entry));
    Some(first.key.to_reference(first.seq))
}
