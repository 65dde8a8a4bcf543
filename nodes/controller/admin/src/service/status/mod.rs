//! Decides whether the network is all right, for `cvlanctl status` and the web UI.
//!
//! A report has only what the caller may read elsewhere in the API. A check that could not be made is an item too, so
//! that the verdict `ok` always rests on a confirmation.

mod access;
pub mod cluster;
mod network;
mod remote_warnings;
mod report;

use crate::service::call::CallContext;
use cvlan_core::auth::access::{Permission, tenant_unknown};
use cvlan_core::id::TenantId;
use cvlan_core::name::plural;
use cvlan_core::state::TenantState;
use cvlan_proto::v1::{StatusItem, StatusReport};
use cvlan_runtime::base::analysis_pool::Lane;
use cvlan_runtime::base::problem::Problem;
use remote_warnings::RemoteWarnings;
use report::{Coverage, Severity, item};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// After this time the checks of no further tenant begin.
const TENANTS_TIME_MAX: Duration = Duration::from_secs(5);

pub fn may_read_cluster(cx: &CallContext) -> Result<bool, Problem> {
    Ok(cx.caller()?.has_permission(Permission::ClusterRead, TenantId::default()))
}

/// Completes the problems of the controllers to a report. `controllers` is what [`cluster`] found for this caller.
pub async fn report(
    cx: &CallContext,
    controllers: Vec<StatusItem>,
) -> Result<StatusReport, Problem> {
    let state = &cx.head.state;
    let tenants = selected_tenants(cx)?;
    let has_several_tenants = cx.caller()?.session.tenant().is_nil() && state.tenants.len() > 1;
    let is_one_of_several = has_several_tenants && tenants.len() == 1;

    let mut items = controllers;
    if may_read_cluster(cx)? {
        items.extend(cluster::shared_items(cx));
        items.extend(access::expiring_keys(state, TenantId::default()));
        items.extend(access::failing_tests_elsewhere(cx, &tenants));
    }
    let remote_warnings = RemoteWarnings::collect(cx).await;
    items.extend(remote_warnings.unchecked());
    let started = Instant::now();
    for (index, tenant) in tenants.iter().enumerate() {
        if index > 0 && started.elapsed() > TENANTS_TIME_MAX {
            let rest = plural(tenants.len() - index, "tenant");
            let detail = format!("there was no time to check {rest}; select one at a time");
            let command = format!("cvlanctl -t {} status", tenant.record.slug);
            items.push(item(Severity::Unknown, "tenants_unchecked", detail, command));
            break;
        }
        let found =
            tenant_items(cx, tenant).await?.into_iter().chain(remote_warnings.of_tenant(tenant));
        items.extend(
            found.map(|it| report::of_tenant(it, &tenant.record.slug, has_several_tenants)),
        );
    }

    let coverage = match tenants.first().filter(|_| is_one_of_several) {
        _ if !may_read_cluster(cx)? => Coverage::Role,
        Some(tenant) => Coverage::Tenant(&tenant.record.slug),
        None => Coverage::All,
    };
    Ok(report::summarize(items, coverage))
}

/// The tenant in the query, or else all that the caller may read.
fn selected_tenants(cx: &CallContext) -> Result<Vec<Arc<TenantState>>, Problem> {
    let state = &cx.head.state;
    let caller = cx.caller()?;
    let may_read = |tenant: &&Arc<TenantState>| {
        caller.has_permission(Permission::NetworkRead, tenant.record.id)
    };
    Ok(match cx.query.get("tenant").filter(|name| !name.is_empty()) {
        Some(name) => {
            vec![state.tenant_find(name).filter(may_read).ok_or_else(tenant_unknown)?.clone()]
        }
        None => state.tenants.values().filter(may_read).cloned().collect(),
    })
}

async fn tenant_items(
    cx: &CallContext,
    tenant: &Arc<TenantState>,
) -> Result<Vec<StatusItem>, Problem> {
    let scan = {
        let app = cx.app.clone();
        let head = cx.head.clone();
        let tenant = tenant.clone();
        move || network::items(&app, &head.state, &tenant)
    };
    let mut items = cx.app.analyses.run(tenant.record.id, Lane::Status, scan).await?;
    items.extend(access::failing_tests(cx, tenant).await);
    if cx.caller()?.has_permission(Permission::UsersRead, tenant.record.id) {
        items.extend(access::expiring_keys(&cx.head.state, tenant.record.id));
        items.extend(access::warnings(cx, tenant).await);
    }
    Ok(items)
}
