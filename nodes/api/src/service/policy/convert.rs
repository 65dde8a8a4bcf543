//! Converts a Tailscale or Headscale policy for a client that has no converter, such as the web UI.

use crate::base::analysis_pool::Lane;
use crate::base::problem::Problem;
use crate::service::policy::View;
use crate::service::{App, Caller, Output};
use cvlan_core::auth::access::Permission;
use cvlan_core::id::TenantId;
use cvlan_core::{Rejection, State};
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_views::import::conversion::convert_for_tenant;
use std::sync::Arc;

pub async fn convert(
    app: &App,
    caller: &Caller,
    head: &Arc<Head<State>>,
    tenant: TenantId,
    request: v1::PolicyConvertRequest,
) -> Result<Output<v1::PolicyConversion>, Problem> {
    if request.users && !caller.has_permission(Permission::UsersRead, tenant) {
        let detail = "your role cannot list users; convert the file without users";
        return Err(Rejection::forbidden("forbidden", detail).into());
    }

    let view = View::new(caller, head.clone(), tenant)?;
    view.compute(app, Lane::Query, move |view| {
        convert_for_tenant(&view.head.state, &view.tenant, &request)
    })
    .await
}
