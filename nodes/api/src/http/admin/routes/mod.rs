//! The table of all admin API routes, in one file for each area. The router, the metrics, the
//! access tests and the OpenAPI document are derived from it.

mod account;
mod auth;
mod changes;
mod cluster;
mod dns;
mod global_users;
mod log;
mod network;
mod nodes;
mod policy;
mod users;
mod webhooks;

pub use crate::http::admin::route::{Access, Area, PermissionScope, Route, Timeline};
use std::sync::LazyLock;

/// Every area, in the order of the API reference.
pub static AREAS: &[Area] = &[
    auth::AREA,
    account::AREA,
    network::AREA,
    nodes::AREA,
    dns::AREA,
    policy::AREA,
    changes::AREA,
    users::AREA,
    webhooks::AREA,
    global_users::AREA,
    cluster::AREA,
    log::AREA,
];

/// Every route.
pub static ROUTES: LazyLock<Vec<Route>> =
    LazyLock::new(|| AREAS.iter().flat_map(|area| area.routes).cloned().collect());
