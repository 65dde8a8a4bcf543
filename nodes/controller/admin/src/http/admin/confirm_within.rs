//! `?confirmWithin=`: reads a write's rollback timer, and reports it in the response.

use axum::response::Response;
use cvlan_core::change::{check_confirm_within, rollback_impossible};
use cvlan_operations::query::CONFIRM_WITHIN;
use cvlan_runtime::base::clock::rfc3339;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::headers::{CONFIRM_BY, PENDING_CHANGE};
use cvlan_runtime::service::app::rollback_timer::{RollbackTimer, StartedTimer};
use http::HeaderValue;

/// `is_accepted` is false for a route that changes no tenant.
pub(super) fn read_timer(query: &str, is_accepted: bool) -> Result<RollbackTimer, Problem> {
    let mut given =
        form_urlencoded::parse(query.as_bytes()).filter(|it| it.0 == CONFIRM_WITHIN.name);
    let Some((_, text)) = given.next() else { return Ok(RollbackTimer::default()) };
    if !is_accepted {
        return Err(
            rollback_impossible("only a change of a tenant's settings can be rolled back").into()
        );
    }
    let seconds = text.parse().ok().filter(|_| given.next().is_none()).ok_or_else(|| {
        let detail = "give confirmWithin once, as a number of seconds such as 300";
        Problem::invalid("confirm_within_invalid", detail)
    })?;
    check_confirm_within(seconds)?;
    Ok(RollbackTimer::new(Some(seconds)))
}

pub(super) fn with_timer_headers(mut response: Response, timer: Option<StartedTimer>) -> Response {
    if let Some(StartedTimer { change_id, confirm_by_ms }) = timer
        && let Ok(confirm_by) = HeaderValue::try_from(rfc3339(confirm_by_ms))
    {
        response.headers_mut().insert(PENDING_CHANGE, change_id.into());
        response.headers_mut().insert(CONFIRM_BY, confirm_by);
    }
    response
}
