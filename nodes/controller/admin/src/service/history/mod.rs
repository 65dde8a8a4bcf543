//! The history of settings: the list of changes, the diff between two moments, and the activity over time.
//!
//! Every reader has `AuditRead`, and every role with that permission may also list users. Responses therefore name users.

pub mod activity;
pub mod change;
pub mod changes;
pub mod diff;
pub mod event;
mod origins;
pub mod past;
pub mod proof;
mod reader;
mod selection;
pub mod sentence;

use cvlan_core::id::TenantId;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::cluster::views::WAIT_TIMEOUT;
use cvlan_runtime::service::App;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;

/// Waits for one of the tenant's permits to read the log.
pub(super) async fn audit_permit(
    app: &App,
    reader: TenantId,
) -> Result<OwnedSemaphorePermit, Problem> {
    let permit = timeout(WAIT_TIMEOUT, app.quotas.audits.acquire(reader)).await;
    Ok(permit.ok().flatten().ok_or(cvlan_projections::Error::Busy)?)
}

fn query_invalid(detail: impl Into<String>) -> Problem {
    Problem::invalid("query_invalid", detail.into())
}
