//! `?at=MOMENT`: serves a read from the state at a past moment.
//!
//! ```text
//!  present role: the route's permission, AuditRead ─► moment ─► past state ─► tenant ─► the route's handler
//! ```
//! The caller's rights are checked before the moment is parsed, so a refused caller causes no
//! replay and learns nothing about the log. A tenant's own user reaches its tenant by id, never by
//! a past name.

use crate::service::history::past::{head_at, resolve_moment};
use axum::response::Response;
use cvlan_core::State;
use cvlan_core::auth::access::{Permission, tenant_unknown};
use cvlan_core::id::{Checkpoint, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::state::TenantState;
use cvlan_operations::query::{AT, CONSISTENCY};
use cvlan_raft::Head;
use cvlan_runtime::base::clock::{now_ms, rfc3339};
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::headers::{CHECKPOINT, TIME};
use cvlan_runtime::security::auth::Session;
use cvlan_runtime::service::App;
use http::{HeaderValue, StatusCode, header};
use std::sync::Arc;

/// The rejection of `at` in a request that has no past.
pub(super) fn at_unsupported(detail: &'static str) -> Problem {
    Problem::invalid("at_unsupported", detail)
}

/// Returns the value of `at`, if the query has one.
pub(super) fn requested_moment(query: &str) -> Option<String> {
    let mut params = form_urlencoded::parse(query.as_bytes());
    params.find(|(name, _)| name == AT.name).map(|(_, value)| value.into_owned())
}

/// Rejects a query that asks for more than one point in time.
pub(super) fn check_single_moment(query: &str) -> Result<(), Problem> {
    let params = form_urlencoded::parse(query.as_bytes());
    if params.filter(|(name, _)| name == AT.name || name == CONSISTENCY.name).count() == 1 {
        return Ok(());
    }
    let detail = "the parameter `at` selects one past moment; send it once, and without \
         `consistency`";
    Err(Problem::invalid("query_invalid", detail))
}

/// The past shows deleted resources, so it needs the same permission as the events.
pub(super) fn permit_past(session: &Session) -> Result<(), Problem> {
    let (role, tenant) = (session.principal.role(), session.tenant());
    if session.principal.has_permission(Permission::AuditRead, tenant) {
        return Ok(());
    }
    let detail = format!(
        "the role {} may not read the past; that needs the role auditor, tenantadmin or \
         superadmin, and an API key with scopes needs the scope `network`",
        role.as_str()
    );
    Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", detail))
}

/// The position of a past response.
#[derive(Clone, Copy)]
pub(super) struct Moment {
    checkpoint: Checkpoint,
    /// The requested time, or else that of the event. Expiry is evaluated at this time.
    pub time_ms: u64,
}

impl Moment {
    /// Rebuilds the state at a moment. `EVENT@TIME` repeats the moment of an earlier response.
    pub async fn load(
        app: &App,
        reader: TenantId,
        text: &str,
    ) -> Result<(Self, Arc<Head<State>>), Problem> {
        let (position, time_ms) = split_moment(text, now_ms())?;
        let head =
            head_at(app, reader, resolve_moment(app, reader, AT.name, position).await?).await?;
        let latest_ms = present_ms(app.log.head().time_ms, now_ms());
        let time_ms = time_ms.unwrap_or_default().min(latest_ms).max(head.time_ms);
        Ok((Self { checkpoint: head.checkpoint(), time_ms }, head))
    }

    /// Names the moment in a response. It gets no ETag, which would pass for the present one.
    pub fn mark(self, mut response: Response) -> Result<Response, Problem> {
        let value = |text: String| HeaderValue::try_from(text).map_err(Problem::internal);
        let headers = response.headers_mut();
        headers.insert(CHECKPOINT, value(self.checkpoint.to_string())?);
        headers.insert(TIME, value(rfc3339(self.time_ms))?);
        headers.remove(header::ETAG);
        Ok(response)
    }
}

/// Returns the part of a moment that selects the event, and the time that the moment specifies.
fn split_moment(text: &str, now_ms: u64) -> Result<(&str, Option<u64>), Problem> {
    use cvlan_core::moment::Moment::{Age, Event, Now, Time};
    let Some((event, time)) = text.split_once('@') else {
        let time_ms = match text.parse() {
            Ok(Now) => Some(now_ms),
            Ok(Age(age_ms)) => Some(now_ms.saturating_sub(age_ms)),
            Ok(Time(time_ms)) => Some(time_ms),
            // An event has its own time, and `resolve_moment` explains a malformed moment.
            Ok(_) | Err(_) => None,
        };
        return Ok((text, time_ms));
    };
    match (event.parse(), time.parse()) {
        (Ok(Event(_)), Ok(Time(time_ms))) => Ok((event, Some(time_ms))),
        _ => Err(Problem::invalid(
            "moment_invalid",
            "the parameter `at` with an @ takes an event number and a time, such as \
             4711@2026-01-31T09:15:00Z",
        )),
    }
}

/// Finds the tenant that a request is about. `own` is the caller's tenant, nil for a global user.
/// `name` is the one in the path, which a tenant's own user has already matched in the present.
pub(super) fn past_tenant(
    (past, present): (&Head<State>, &State),
    own: TenantId,
    name: Option<&str>,
) -> Result<Option<Arc<TenantState>>, Problem> {
    let (then, today) = match name {
        _ if !own.is_nil() => (past.state.tenants.get(&own), present.tenants.get(&own)),
        Some(name) => (past.state.tenant_find(name), present.tenant_find(name)),
        None => return Ok(None),
    };
    match (then, today) {
        (Some(tenant), _) => Ok(name.map(|_| tenant.clone())),
        (None, Some(tenant)) => {
            let (slug, created) = (&tenant.record.slug, rfc3339(tenant.record.created_ms));
            let detail = format!(
                "tenant {slug} did not exist at that moment; choose one after its creation at {created}"
            );
            Err(Problem::not_found("moment_before_tenant", detail))
        }
        (None, None) => Err(tenant_unknown().into()),
    }
}
