//! Serves the list of changes.

use crate::base::problem::Problem;
use crate::http::admin::call::Call;
use crate::http::admin::reply;
use crate::http::headers::COMPLETE_FROM;
use crate::service::history::changes::list;
use axum::response::Response;

/// GET /log/changes.
pub async fn handle_changes(c: &Call) -> Result<Response, Problem> {
    let page = list(&c.app, c.caller()?, &c.head, &c.query).await?;
    let complete_from = page.body.complete_from;
    let mut response = reply::ok(page.map(|page| page.list))?;
    if complete_from > 1 {
        response.headers_mut().insert(COMPLETE_FROM, complete_from.into());
    }
    Ok(response)
}
