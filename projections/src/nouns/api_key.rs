//! The `api_keys` table. It contains no secret hashes, and the nil tenant marks a cluster-wide key.
//! Expiry is evaluated at the time given in the query.

use crate::error::Error;
use crate::table::{Cell, ColumnType, Reader, Table, search};
use cvlan_core::State;
use cvlan_core::api_key::ApiKey;
use cvlan_core::id::{ApiKeyId, TenantId};
use cvlan_core::rules::timestamp;
use cvlan_proto::v1;
use std::sync::{Arc, OnceLock};

pub(crate) static TABLE: Table = Table {
    name: "api_keys",
    columns: &[
        ("id", ColumnType::Id),
        ("tenant", ColumnType::Id),
        ("name", ColumnType::Text),
        ("role", ColumnType::Text),
        ("expires_ms", ColumnType::Int),
        // 0 if never used.
        ("used_ms", ColumnType::Int),
        ("created_ms", ColumnType::Int),
        ("revision", ColumnType::Int),
        ("search", ColumnType::Text),
    ],
    indexes: &[("api_keys_by_name", "(tenant, name, id)")],
    insert_only: false,
    tenant_column: "tenant",
    sorts: &[
        ("name", "name"),
        ("role", "role"),
        ("expires", "expires_ms"),
        ("used", "used_ms"),
        ("created", "created_ms"),
    ],
    by_cvlan: false,
    status,
    statements: OnceLock::new(),
};

/// The same two statuses as in [`ApiKey::to_proto`].
fn status(word: &str) -> Option<&'static str> {
    match word {
        "active" => Some("expires_ms > {now}"),
        "expired" => Some("expires_ms <= {now}"),
        _ => None,
    }
}

/// Returns the row of a key, if it exists and belongs to this tenant.
pub(crate) fn row(state: &State, tenant: TenantId, id: ApiKeyId) -> Option<&Arc<ApiKey>> {
    state.api_keys.get(id).filter(|key| key.tenant == tenant)
}

pub(crate) fn rows(state: &State) -> impl Iterator<Item = &Arc<ApiKey>> {
    state.api_keys.values()
}

pub(crate) fn cells(key: &ApiKey) -> [Cell<'_>; 9] {
    let search = search([&key.name, key.role.as_str()]);
    [
        key.id.0.into(),
        key.tenant.0.into(),
        (&*key.name).into(),
        key.role.as_str().into(),
        key.expires_ms.into(),
        key.used_ms.into(),
        key.created_ms.into(),
        key.revision.0.into(),
        search.into(),
    ]
}

pub(crate) fn read(r: &mut Reader<'_>, now_ms: u64) -> Result<v1::ApiKey, Error> {
    let (id, tenant_id, name, role) = (r.id()?, r.id_or_empty()?, r.text()?, r.text()?);
    let (expires_ms, used_ms) = (r.number()?, r.number()?);
    Ok(v1::ApiKey {
        id,
        tenant_id,
        name,
        role,
        status: if expires_ms <= now_ms { "expired" } else { "active" }.to_owned(),
        expires_at: Some(timestamp(expires_ms)),
        last_used_at: (used_ms > 0).then(|| timestamp(used_ms)),
        created_at: r.time()?,
        created_by: None,
        trust: None,
        scopes: None,
        creator_offboarded: None,
        revision: r.number()?,
    })
}
