//! Serves the list of changes.

use crate::http::admin::reply;
use crate::service::call::Call;
use crate::service::history::changes;
use axum::response::Response;
use cvlan_operations as op;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::headers::COMPLETE_FROM;

/// GET /log/changes.
pub async fn list(Call { cx, .. }: Call<op::ChangeList>) -> Result<Response, Problem> {
    let page = changes::list(&cx.app, cx.caller()?, &cx.head, &cx.query).await?;
    let complete_from = page.body.complete_from;
    let mut response = reply::ok(page.map(|page| page.list))?;
    if complete_from > 1 {
        response.headers_mut().insert(COMPLETE_FROM, complete_from.into());
    }
    Ok(response)
}
