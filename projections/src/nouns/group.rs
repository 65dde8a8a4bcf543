//! The `groups` table. The listener adds member counts, because a deleted node leaves its groups
//! without an event that touches them.

use crate::error::Error;
use crate::table::{Cell, ColumnType, Reader, Table, no_status, search};
use cvlan_core::State;
use cvlan_core::group::Group;
use cvlan_core::id::{GroupId, TenantId};
use cvlan_proto::v1;
use std::sync::{Arc, OnceLock};

pub(crate) static TABLE: Table = Table {
    name: "groups",
    columns: &[
        ("id", ColumnType::Id),
        ("tenant", ColumnType::Id),
        ("name", ColumnType::Text),
        ("description", ColumnType::Text),
        ("created_ms", ColumnType::Int),
        ("updated_ms", ColumnType::Int),
        ("revision", ColumnType::Int),
        ("search", ColumnType::Text),
    ],
    indexes: &[("groups_by_name", "(tenant, name, id)")],
    insert_only: false,
    tenant_column: "tenant",
    sorts: &[("name", "name"), ("created", "created_ms"), ("updated", "updated_ms")],
    by_cvlan: false,
    status: no_status,
    statements: OnceLock::new(),
};

pub(crate) fn row(state: &State, tenant: TenantId, id: GroupId) -> Option<&Arc<Group>> {
    state.tenants.get(&tenant)?.groups.get(&id)
}

pub(crate) fn rows(state: &State) -> impl Iterator<Item = &Arc<Group>> {
    state.tenants.values().flat_map(|t| t.groups.values())
}

pub(crate) fn cells(group: &Group) -> [Cell<'_>; 8] {
    let search = search([&group.name, &group.description]);
    [
        group.id.0.into(),
        group.tenant.0.into(),
        (&*group.name).into(),
        (&*group.description).into(),
        group.created_ms.into(),
        group.updated_ms.into(),
        group.revision.0.into(),
        search.into(),
    ]
}

pub(crate) fn read(r: &mut Reader<'_>, _now_ms: u64) -> Result<v1::Group, Error> {
    Ok(v1::Group {
        id: r.id()?,
        tenant_id: r.id()?,
        name: r.text()?,
        description: r.text()?,
        nodes: 0,
        users: 0,
        created_at: r.time()?,
        updated_at: r.time()?,
        revision: r.number()?,
        source: None,
        member_names: None,
    })
}
