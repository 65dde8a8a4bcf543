//! Table `users`. It holds no password hashes. A nil tenant ID means a global user.

use crate::error::Error;
use crate::table::{Cell, ColumnType, Reader, Table, no_status, search};
use cvlan_core::State;
use cvlan_core::id::{TenantId, UserId};
use cvlan_core::user::User;
use cvlan_proto::v1;
use std::sync::{Arc, OnceLock};

pub(crate) static TABLE: Table = Table {
    name: "users",
    columns: &[
        ("id", ColumnType::Id),
        ("tenant", ColumnType::Id),
        ("name", ColumnType::Text),
        ("role", ColumnType::Text),
        ("created_ms", ColumnType::Int),
        ("updated_ms", ColumnType::Int),
        ("revision", ColumnType::Int),
        ("search", ColumnType::Text),
    ],
    indexes: &[("users_by_name", "(tenant, name, id)")],
    insert_only: false,
    tenant_column: "tenant",
    sorts: &[
        ("name", "name"),
        ("role", "role"),
        ("created", "created_ms"),
        ("updated", "updated_ms"),
    ],
    by_cvlan: false,
    status: no_status,
    statements: OnceLock::new(),
};

/// The row of a user, if the user exists in this tenant.
pub(crate) fn row(state: &State, tenant: TenantId, id: UserId) -> Option<&Arc<User>> {
    state.users.get(&id).filter(|u| u.tenant == tenant)
}

pub(crate) fn rows(state: &State) -> impl Iterator<Item = &Arc<User>> {
    state.users.values()
}

pub(crate) fn cells(u: &User) -> [Cell<'_>; 8] {
    let search = match u.profile.display_name.as_str() {
        "" => search([&u.name, u.role.as_str()]),
        display_name => search([&*u.name, u.role.as_str(), display_name]),
    };
    [
        u.id.0.into(),
        u.tenant.0.into(),
        (&*u.name).into(),
        u.role.as_str().into(),
        u.created_ms.into(),
        u.updated_ms.into(),
        u.revision.0.into(),
        search.into(),
    ]
}

pub(crate) fn read(r: &mut Reader<'_>, _now_ms: u64) -> Result<v1::User, Error> {
    Ok(v1::User {
        id: r.id()?,
        tenant_id: r.id_or_empty()?,
        name: r.text()?,
        role: r.text()?,
        created_at: r.time()?,
        updated_at: r.time()?,
        revision: r.number()?,
        ..v1::User::default()
    })
}
