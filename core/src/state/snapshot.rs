//! Serializes the state canonically, so that replicas with equal states have equal snapshots and
//! digests.
//!
//! Rows of `snapshot.proto`, each with a length prefix, in the order of [`save`]. Each noun writes
//! and reads its own. Indexes, address pools and live rows of the change index are derived from the
//! rows when they are read back.

use crate::id::{Seq, TenantId};
use crate::machine::Unreadable;
use crate::state::State;
use crate::state::saved_row::{Rows, corrupt, id};
use crate::{idempotency, nouns, system};
use cvlan_proto::Message;
use cvlan_proto::v1::{SavedRow, saved_row::Row};

/// Passes the canonical bytes to `into`, one row at a time.
pub(crate) fn save(state: &State, into: &mut dyn FnMut(&[u8])) {
    let mut rows = Rows::new(into);
    rows.put(Row::System(system::system_row(state)));
    state.tenants.values().for_each(|tenant| nouns::save_tenant(tenant, &mut rows));
    nouns::save_cluster(state, &mut rows);
    idempotency::save(&state.used_keys, &mut rows);
}

/// Reads what [`save`] wrote.
pub(crate) fn load(mut bytes: &[u8]) -> Result<State, Unreadable> {
    let (mut state, mut tenant) = (State::default(), TenantId::default());
    while !bytes.is_empty() {
        let saved =
            SavedRow::decode_length_delimited(&mut bytes).map_err(|e| corrupt(e.to_string()))?;
        let row = saved.row.ok_or_else(|| {
            corrupt(
                "a record is of an unknown kind; if a newer version wrote it, upgrade this program",
            )
        })?;
        if let Row::Tenant(row) = &row {
            tenant = TenantId(id(&row.id)?);
        }
        nouns::load(&mut state, tenant, row)?;
    }
    Ok(state)
}

/// A snapshot does not record when routes last changed, so its last event is used instead. Only
/// access rules need this.
pub(crate) fn set_loaded_at(state: &mut State, seq: Seq) {
    let with_rules = state.tenants.values().filter(|tenant| tenant.rules().is_some());
    let cvlans =
        with_rules.flat_map(|tenant| tenant.cvlans.keys().map(|id| (tenant.record.id, *id)));
    let cvlans: Vec<_> = cvlans.collect();
    for (tenant, id) in cvlans {
        if let Some(tenant) = state.tenant_mut(tenant) {
            nouns::route::choice::note_routes_changed(tenant, id, seq);
        }
    }
}
