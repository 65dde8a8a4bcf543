//! Exports a tenant's settings as a document, and plans or applies such a document.

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::base::random::uuid_sorted;
use crate::service::change::commit::{Proposal, commit, planning_context, planning_head};
use crate::service::{App, Caller, Output};
use cvlan_core::State;
use cvlan_core::auth::access::{Permission, permit, tenant_unknown};
use cvlan_core::change::Origin;
use cvlan_core::id::TenantId;
use cvlan_core::machine::Context;
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_views::document;
use std::sync::Arc;
use tokio::task::spawn_blocking;

/// Judged by the caller's current role, also for a past state.
fn shows_users(app: &App, caller: &Caller, tenant: TenantId) -> bool {
    permit(&app.log.head().state, &caller.actor(), Permission::UsersRead, tenant).is_ok()
}

/// Returns the settings as JSON. A blocking thread encodes them, because they list every node.
pub async fn export(
    app: &App,
    caller: &Caller,
    head: &Arc<Head<State>>,
    tenant: TenantId,
) -> Result<Output<Vec<u8>>, Problem> {
    let (state, shows_users) = (head.state.clone(), shows_users(app, caller, tenant));
    let tenant = state.tenants.get(&tenant).ok_or_else(tenant_unknown)?.clone();
    let json =
        spawn_blocking(move || serde_json::to_vec(&document::export(&state, &tenant, shows_users)));
    Ok(Output::read(head, json.await.map_err(Problem::internal)?.map_err(Problem::internal)?))
}

/// Plans the request, and applies the plan unless `dry_run` is set.
pub async fn apply(
    app: &App,
    caller: &Caller,
    tenant: TenantId,
    request: v1::ApplyRequest,
    dry_run: bool,
) -> Result<Output<v1::ChangePlan>, Problem> {
    let base = planning_head(app, caller, &request.planned_at).await?;
    let (state, max_lost) = (base.state.clone(), request.max_lost);
    // The time is that of the base state, so that the end of a quarantine cannot change a planned address.
    let context = Context { time_ms: base.time_ms, ..planning_context(app, &base) };
    let (shows_users, first_id) = (shows_users(app, caller, tenant), uuid_sorted(now_ms()));
    let plan = spawn_blocking(move || {
        document::plan(&state, &context, tenant, &request, shows_users, first_id)
    });
    let plan = plan.await.map_err(Problem::internal)??;
    let origin = Origin::Apply;
    commit(app, caller, Proposal { tenant, base, plan, origin, dry_run, max_lost }).await
}
