//! Serves the list of changes.

use crate::base::problem::Problem;
use crate::http::admin::reply;
use crate::http::headers::COMPLETE_FROM;
use crate::service::app::call::Call;
use crate::service::history::changes;
use axum::response::Response;
use cvlan_operations as op;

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
