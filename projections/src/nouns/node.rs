//! Table `nodes`. It omits presence, routing through the gateway and the exit node: no list is
//! sorted or filtered by them, and they are looked up in the state by ID.

use crate::error::Error;
use crate::table::{Cell, ColumnType, Reader, Table, json, search};
use cvlan_core::State;
use cvlan_core::id::{NodeId, TenantId};
use cvlan_core::node::Node;
use cvlan_proto::v1;
use std::sync::{Arc, OnceLock};

pub(crate) static TABLE: Table = Table {
    name: "nodes",
    columns: &[
        ("id", ColumnType::Id),
        ("tenant", ColumnType::Id),
        ("cvlan", ColumnType::Id),
        ("name", ColumnType::Text),
        ("wg_public_key", ColumnType::Bytes),
        ("ipv4", ColumnType::Text),
        ("ipv6", ColumnType::Text),
        ("endpoints", ColumnType::Text),
        ("tags", ColumnType::Text),
        ("owner", ColumnType::IdOrNull),
        ("status", ColumnType::Text),
        ("hostname", ColumnType::Text),
        ("os", ColumnType::Text),
        ("agent_version", ColumnType::Text),
        ("token", ColumnType::IdOrNull),
        ("created_ms", ColumnType::Int),
        ("updated_ms", ColumnType::Int),
        ("revision", ColumnType::Int),
        ("description", ColumnType::Text),
        ("search", ColumnType::Text),
    ],
    indexes: &[("nodes_by_name", "(tenant, name, id)"), ("nodes_by_cvlan", "(cvlan, name, id)")],
    insert_only: false,
    tenant_column: "tenant",
    sorts: &[
        ("name", "name"),
        ("created", "created_ms"),
        ("updated", "updated_ms"),
        ("status", "status"),
    ],
    by_cvlan: true,
    status,
    statements: OnceLock::new(),
};

fn status(word: &str) -> Option<&'static str> {
    match word {
        "active" => Some("status = 'active'"),
        "disabled" => Some("status = 'disabled'"),
        "owner_disabled" => Some("status = 'owner_disabled'"),
        "pending_approval" => Some("status = 'pending_approval'"),
        "apps_off" => Some("status = 'apps_off'"),
        "expired" => Some("status = 'expired'"),
        _ => None,
    }
}

pub(crate) fn row(state: &State, tenant: TenantId, id: NodeId) -> Option<&Arc<Node>> {
    state.tenants.get(&tenant)?.nodes.get(&id)
}

pub(crate) fn rows(state: &State) -> impl Iterator<Item = &Arc<Node>> {
    state.tenants.values().flat_map(|t| t.nodes.values())
}

pub(crate) fn cells(n: &Node) -> [Cell<'_>; 20] {
    let (ipv4, ipv6) = (n.ipv4.to_string(), n.ipv6.map(|a| a.to_string()).unwrap_or_default());
    let [hostname, os, agent_version] = n.about();
    let search = search([&n.name, hostname, &ipv4, &ipv6, n.details.description()]);
    [
        n.id.0.into(),
        n.tenant.0.into(),
        n.cvlan.0.into(),
        (&*n.name).into(),
        Cell::Bytes(&n.wg_key),
        ipv4.into(),
        ipv6.into(),
        json(&n.endpoints).into(),
        json(&n.tags).into(),
        n.owner.map(|id| id.0).into(),
        n.status.as_str().into(),
        hostname.into(),
        os.into(),
        agent_version.into(),
        n.token().map(|id| id.0).into(),
        n.created_ms.into(),
        n.updated_ms.into(),
        n.revision.0.into(),
        n.details.description().into(),
        search.into(),
    ]
}

pub(crate) fn read(r: &mut Reader<'_>, _now_ms: u64) -> Result<v1::Node, Error> {
    Ok(v1::Node {
        id: r.id()?,
        tenant_id: r.id()?,
        cvlan_id: r.id()?,
        name: r.text()?,
        wg_public_key: r.key()?,
        ipv4: r.text()?,
        ipv6: r.text()?,
        endpoints: r.list()?,
        tags: r.list()?,
        owner_id: r.id_or_empty()?,
        status: r.text()?,
        hostname: r.text()?,
        os: r.text()?,
        agent_version: r.text()?,
        token_id: r.id_or_empty()?,
        created_at: r.time()?,
        updated_at: r.time()?,
        revision: r.number()?,
        online: false,
        last_seen_at: None,
        presence_known: false,
        config_state: String::new(),
        config_changes: Vec::new(),
        state: String::new(),
        attention: String::new(),
        description: r.text()?,
        health: None,
        faults: Vec::new(),
        through_gateway: false,
        gateway: false,
        exit_id: String::new(),
        upgrade_to: String::new(),
        exit: String::new(),
        owner: None,
        key_expires_at: None,
        ephemeral: None,
        app: None,
        logged_out: None,
        config_replaceable: None,
        locked: None,
        relay: None,
        ssh: None,
    })
}
