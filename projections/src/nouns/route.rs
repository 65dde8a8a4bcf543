//! Table `routes`. The API handler adds names and the active router, because presence and node
//! names change without an event for the route. It also adds whether hosts in the subnet may open
//! connections, and the local prefix, which is only searchable here.

use crate::error::Error;
use crate::table::{Cell, ColumnType, Reader, Table, no_status, search};
use cvlan_core::State;
use cvlan_core::id::{RouteId, TenantId};
use cvlan_core::route::Route;
use cvlan_proto::v1;
use std::sync::{Arc, OnceLock};

pub(crate) static TABLE: Table = table("tenant");

/// The same table, swept by machine: deleting a node deletes its routes without events of their
/// own.
pub(crate) static BY_MACHINE: Table = table("via");

const fn table(tenant_column: &'static str) -> Table {
    Table {
        name: "routes",
        columns: &[
            ("id", ColumnType::Id),
            ("tenant", ColumnType::Id),
            ("cvlan", ColumnType::Id),
            ("prefix", ColumnType::Text),
            ("via", ColumnType::Id),
            ("masquerade", ColumnType::Int),
            ("description", ColumnType::Text),
            ("created_ms", ColumnType::Int),
            ("updated_ms", ColumnType::Int),
            ("revision", ColumnType::Int),
            ("search", ColumnType::Text),
        ],
        indexes: &[("routes_by_prefix", "(tenant, prefix, id)"), ("routes_by_via", "(via)")],
        insert_only: false,
        tenant_column,
        sorts: &[("prefix", "prefix"), ("created", "created_ms"), ("updated", "updated_ms")],
        by_cvlan: true,
        status: no_status,
        statements: OnceLock::new(),
    }
}

pub(crate) fn row(state: &State, tenant: TenantId, id: RouteId) -> Option<&Arc<Route>> {
    state.tenants.get(&tenant)?.routes.get(&id)
}

pub(crate) fn rows(state: &State) -> impl Iterator<Item = &Arc<Route>> {
    state.tenants.values().flat_map(|t| t.routes.values())
}

pub(crate) fn cells(route: &Route) -> [Cell<'_>; 11] {
    let prefix = route.prefix.to_string();
    let search = match route.local_prefix {
        Some(local) => search([&prefix, &route.description, &local.to_string()]),
        None => search([&prefix, &route.description]),
    };
    [
        route.id.0.into(),
        route.tenant.0.into(),
        route.cvlan.0.into(),
        prefix.into(),
        route.via.0.into(),
        u64::from(route.masquerade).into(),
        (&*route.description).into(),
        route.created_ms.into(),
        route.updated_ms.into(),
        route.revision.0.into(),
        search.into(),
    ]
}

pub(crate) fn read(r: &mut Reader<'_>, _now_ms: u64) -> Result<v1::Route, Error> {
    Ok(v1::Route {
        id: r.id()?,
        tenant_id: r.id()?,
        cvlan_id: r.id()?,
        cvlan: String::new(),
        prefix: r.text()?,
        via_id: r.id()?,
        via: String::new(),
        masquerade: r.number()? == 1,
        description: r.text()?,
        state: String::new(),
        created_at: r.time()?,
        updated_at: r.time()?,
        revision: r.number()?,
        fault: None,
        inbound: false,
        local_prefix: None,
        hint: None,
    })
}
