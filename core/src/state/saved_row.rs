//! Helpers with which nouns write and read their snapshot rows. IDs are 16 bytes, and an absent
//! value is empty.

use crate::id::TenantId;
use crate::machine::Unreadable;
use crate::state::ledger::Ledger;
use crate::state::{State, TenantState};
use cvlan_proto::Message;
use cvlan_proto::v1::{SavedRow, saved_row::Row};
use std::sync::Arc;
use uuid::Uuid;

/// Encodes rows with a length prefix and passes on their bytes.
pub(crate) struct Rows<'r> {
    into: &'r mut dyn FnMut(&[u8]),
    bytes: Vec<u8>,
}

impl<'r> Rows<'r> {
    pub(crate) fn new(into: &'r mut dyn FnMut(&[u8])) -> Self {
        Self { into, bytes: Vec::new() }
    }

    pub(crate) fn put(&mut self, row: Row) {
        self.put_saved(&SavedRow { row: Some(row) });
    }

    /// For a caller that reuses one row buffer.
    pub(crate) fn put_saved(&mut self, row: &SavedRow) {
        self.bytes.clear();
        // A Vec grows as needed, so encoding into it cannot fail.
        let _ = row.encode_length_delimited(&mut self.bytes);
        (self.into)(&self.bytes);
    }
}

pub(crate) fn corrupt(detail: impl Into<String>) -> Unreadable {
    Unreadable { what: "saved state", detail: detail.into() }
}

pub(crate) fn raw(id: Uuid) -> Vec<u8> {
    id.as_bytes().to_vec()
}

/// Encodes the tenant of a row that is not stored under its tenant; nil is empty.
pub(crate) fn raw_tenant(id: TenantId) -> Vec<u8> {
    if id.is_nil() { Vec::new() } else { raw(id.0) }
}

pub(crate) fn id(bytes: &[u8]) -> Result<Uuid, Unreadable> {
    Uuid::from_slice(bytes).map_err(|e| corrupt(e.to_string()))
}

pub(crate) fn tenant_id(bytes: &[u8]) -> Result<TenantId, Unreadable> {
    if bytes.is_empty() { Ok(TenantId::default()) } else { id(bytes).map(TenantId) }
}

pub(crate) fn array<const N: usize>(bytes: &[u8]) -> Result<[u8; N], Unreadable> {
    bytes.try_into().map_err(|_| corrupt(format!("found {} bytes, expected {N}", bytes.len())))
}

/// The tenant that a row belongs to.
pub(crate) fn tenant(state: &mut State, id: TenantId) -> Result<&mut TenantState, Unreadable> {
    state.tenant_mut(id).ok_or_else(|| corrupt("a row precedes its tenant's row"))
}

pub(crate) fn ledger(state: &mut State, id: TenantId) -> Result<&mut Ledger, Unreadable> {
    Ok(Arc::make_mut(&mut tenant(state, id)?.ledger))
}
