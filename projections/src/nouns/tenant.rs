//! Table `tenants`.

use crate::error::Error;
use crate::table::{Cell, ColumnType, Reader, Table, json, no_status, search};
use cvlan_core::State;
use cvlan_core::id::TenantId;
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use std::sync::{Arc, OnceLock};

pub(crate) static TABLE: Table = Table {
    name: "tenants",
    columns: &[
        ("id", ColumnType::Id),
        ("slug", ColumnType::Text),
        ("name", ColumnType::Text),
        ("signing_keys", ColumnType::Text),
        ("created_ms", ColumnType::Int),
        ("updated_ms", ColumnType::Int),
        ("revision", ColumnType::Int),
        ("cvlan_count", ColumnType::Int),
        ("node_count", ColumnType::Int),
        ("search", ColumnType::Text),
    ],
    indexes: &[("tenants_by_slug", "(slug, id)")],
    insert_only: false,
    tenant_column: "id",
    sorts: &[
        ("slug", "slug"),
        ("name", "name"),
        ("created", "created_ms"),
        ("updated", "updated_ms"),
    ],
    by_cvlan: false,
    status: no_status,
    statements: OnceLock::new(),
};

pub(crate) fn row(state: &State, id: TenantId) -> Option<&Arc<TenantState>> {
    state.tenants.get(&id)
}

pub(crate) fn rows(state: &State) -> impl Iterator<Item = &Arc<TenantState>> {
    state.tenants.values()
}

pub(crate) fn cells(tenant: &TenantState) -> [Cell<'_>; 10] {
    let t = &tenant.record;
    let search = search([&t.slug, &t.name]);
    [
        t.id.0.into(),
        (&*t.slug).into(),
        (&*t.name).into(),
        json(&tenant.to_proto().signing_keys).into(),
        t.created_ms.into(),
        t.updated_ms.into(),
        t.revision.0.into(),
        tenant.cvlans.len().into(),
        tenant.nodes.len().into(),
        search.into(),
    ]
}

pub(crate) fn read(r: &mut Reader<'_>, _now_ms: u64) -> Result<v1::Tenant, Error> {
    Ok(v1::Tenant {
        id: r.id()?,
        slug: r.text()?,
        name: r.text()?,
        signing_keys: r.list()?,
        created_at: r.time()?,
        updated_at: r.time()?,
        revision: r.number()?,
        cvlan_count: r.count()?,
        node_count: r.count()?,
    })
}
