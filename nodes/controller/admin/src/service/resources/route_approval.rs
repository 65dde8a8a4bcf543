//! The leader's job that approves advertised routes by the policy's `autoApprovers`.

use cvlan_core::id::RouteId;
use cvlan_core::route::RouteCommand;
use cvlan_core::route::auto_approval::offers_to_approve;
use cvlan_core::state::TenantState;
use cvlan_core::{Command, Meta};
use cvlan_runtime::service::App;
use cvlan_runtime::service::app::write::write_as_system;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Pause of an offer after a failure. Each attempt runs the policy's tests.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Runs until it is dropped, and acts while this member is the leader.
pub async fn run_approvals(app: Arc<App>) {
    let mut failures = BTreeMap::<RouteId, Instant>::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        failures.retain(|_, failed| failed.elapsed() < RETRY_INTERVAL);
        if !app.log.is_leader() {
            continue;
        }

        let head = app.log.head();
        for tenant in head.state.tenants.values() {
            for id in offers_to_approve(&head.state, tenant) {
                if !failures.contains_key(&id) && !approve(&app, tenant, id).await {
                    failures.insert(id, Instant::now());
                }
            }
        }
    }
}

/// Returns false if the approval fails.
async fn approve(app: &App, tenant: &TenantState, id: RouteId) -> bool {
    let command = RouteCommand::AutoApprove { tenant: tenant.record.id, id };
    let meta = Meta { reason: "autoApprovers".to_owned(), ..Meta::default() };
    let result = write_as_system(app, tenant.record.id, meta, Command::Route(command)).await;
    if let Err(problem) = &result {
        let slug = &*tenant.record.slug;
        tracing::info!(tenant = slug, code = problem.code, detail = %problem.detail, "cannot approve a route automatically");
    }
    result.is_ok()
}
