//! The stages of handling a request, in order; see [`Asked::handle`].

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::http::admin::ANSWER_BYTES;
use crate::http::admin::call::{Call, PathParams};
use crate::http::admin::replay::{self, key_read};
use crate::http::admin::request::{
    Credential, asks_fresh, credential, freshness_read, query_read, reason_read,
};
use crate::http::admin::routes::{Access, LOGOUT, REFRESH, ROUTES, Route, Whose};
use crate::http::body::{
    BODY_LARGE_MAX, BODY_MAX, BODY_UNPROVEN_MAX, PIECE, READ_TIME, body_read, body_with_permit,
    check_object_count, json_expected, json_read,
};
use crate::http::forward::{Forward, vouched};
use crate::http::headers::{FORWARDED, IDEMPOTENCY_KEY};
use crate::http::negotiation::{Condition, changed, etag_of};
use crate::http::server::Client;
use crate::security::auth::{Proof, Session, session_over};
use crate::service::{App, Caller};
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::response::Response;
use bytes::Bytes;
use cvlan_core::State;
use cvlan_core::access::{Permission, allowed, api_key_gone, permit, permit_event, tenant_unknown};
use cvlan_core::api_key::api_key_parse;
use cvlan_core::id::{ApiKeyId, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::rules::LEVEL_8;
use cvlan_core::state::TenantState;
use cvlan_proto::v1;
use cvlan_raft::Head;
use http::request::Parts;
use http::{StatusCode, header};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for raising the log's feature level.
const LEVEL_TIME: Duration = Duration::from_secs(5);

/// A request that has matched a route.
pub(super) struct Asked<'a> {
    pub app: &'a Arc<App>,
    pub route: &'static Route,
    pub params: PathParams,
    pub client: &'a Client,
    pub request_id: &'a str,
    pub head: Parts,
}

type Proven = Result<Proof, Problem>;

/// Where a request is executed.
enum Routed {
    /// On this controller.
    Here(Body),
    /// On another cluster member, which has responded.
    Elsewhere(Response),
}

/// An authorised caller, and the state that the decision is based on.
struct Granted {
    head: Arc<Head<State>>,
    session: Option<Session>,
    /// The tenant in the path. An error is deferred until the `Idempotency-Key` has been checked,
    /// because the original request's resource or tenant may have been deleted since.
    home: Result<Option<Arc<TenantState>>, Problem>,
    idempotency_key: Option<String>,
}

fn session_missing() -> Problem {
    Problem::unproven(
        "session_missing",
        "log in first: POST /api/v1/auth/login, then Authorization: Bearer TOKEN; or send an API key as X-API-Key",
    )
}

impl Asked<'_> {
    /// Handles the request.
    pub async fn handle(self, body: Body) -> Result<Response, Problem> {
        let proven = self.authenticate().await;
        let body = match self.route_or_forward(body, &proven).await? {
            Routed::Here(body) => body,
            Routed::Elsewhere(response) => return Ok(response),
        };
        let granted = self.authorise(proven).await?;
        self.execute(granted, body).await
    }

    fn query(&self) -> &str {
        self.head.uri.query().unwrap_or_default()
    }

    /// Returns true if the request writes to the replicated log.
    fn writes(&self) -> bool {
        !self.route.reads() && !self.route.here()
    }

    /// Verifies the caller's access token or API key.
    async fn authenticate(&self) -> Proven {
        if self.route.access == Access::Public {
            // Credentials are ignored on public routes.
            return Err(session_missing());
        }
        let (app, headers) = (self.app, &self.head.headers);
        let token = match credential(headers).ok_or_else(session_missing)? {
            Credential::ApiKey(key) => return self.api_key(key).await.map(Proof::ApiKey),
            Credential::Token(token) => token,
        };
        let claims = match app.security.auth.claims(&app.log.head().machine, token, now_ms())? {
            Some(claims) => claims,
            None => vouched(app, self.client, headers, token, self.request_id).await?,
        };
        Ok(Proof::Token(claims))
    }

    /// Looks up an API key. If it is unknown, it may be newer than this member's state, so catch up
    /// with the leader, subject to the unauthenticated rate limit.
    async fn api_key(&self, text: &str) -> Result<ApiKeyId, Problem> {
        let (app, secret_hash) = (self.app, api_key_parse(text)?);
        let known = || app.log.head().machine.api_keys.by_secret(&secret_hash).map(|key| key.id);
        if let Some(id) = known() {
            return Ok(id);
        }
        if !app.log.leads() {
            app.quotas.rate.ask.check(self.client.address, &app.metrics)?;
            app.linearize().await?;
        }
        Ok(known().ok_or_else(api_key_gone)?)
    }

    /// A cluster member that is not a voter forwards every write to a voter.
    async fn route_or_forward(&self, body: Body, proven: &Proven) -> Result<Routed, Problem> {
        let leaves = self.route.removes_member() && self.is_own_removal();
        let passed_on = self.head.headers.contains_key(FORWARDED);
        let for_leader = self.route.needs_leader() && !passed_on && !self.app.log.leads();
        if !self.writes() || !(leaves || for_leader || !self.app.is_keyed_voter()) {
            return Ok(Routed::Here(body));
        }
        if self.route.access != Access::Public {
            proven.as_ref().map_err(Problem::clone)?;
        }
        let (auth, headers) = (&self.app.security.auth, &self.head.headers);
        let body = self.body(body).await?.to_vec();
        // An older voter would close the connection, leaving the outcome unknown.
        if body.len() > BODY_MAX && self.app.log.head().feature_level < LEVEL_8 {
            let detail = format!(
                "this controller is not a voter, and forwards at most {} KiB below feature level {LEVEL_8}; send the request to a voter",
                BODY_MAX >> 10
            );
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", detail));
        }
        // A session logged out through this member stays invalid here, whichever voter handles the
        // request.
        let token =
            || json_read::<v1::RefreshRequest>(&body).map(|r| r.refresh_token).unwrap_or_default();
        if self.route.path == REFRESH && auth.is_logged_out(&token(), now_ms()) {
            return Err(session_over());
        }
        let ends = (self.route.path == LOGOUT).then(token);
        let changes = !self.route.audit.is_empty();
        let forward = Forward {
            machines: false,
            method: &self.head.method,
            uri: &self.head.uri,
            headers,
            body,
            client: self.client,
            request_id: self.request_id,
            again: !changes || ends.is_some() || headers.contains_key(IDEMPOTENCY_KEY),
        };
        // A member that is being removed applies no further entries.
        let response = forward.send(self.app, changes && !leaves).await?;
        if let Some(token) = ends.filter(|_| response.status().is_success()) {
            auth.logged_out(&token, now_ms());
        }
        Ok(Routed::Elsewhere(response))
    }

    /// A member must not execute its own removal, unless it is the only voter. Raft would drop it,
    /// and reject its commands, before the log recorded the removal.
    fn is_own_removal(&self) -> bool {
        let (app, head) = (self.app, self.app.log.head());
        let found = head.machine.member_find(self.params.get("member"));
        found.is_some_and(|member| member.id == app.member)
            && head.members.voters.iter().flatten().any(|id| *id != app.member.0)
    }

    /// Resolves the caller and the target, and checks the permission.
    async fn authorise(&self, proven: Proven) -> Result<Granted, Problem> {
        let (app, headers) = (self.app, &self.head.headers);
        let head = match proven.is_ok() {
            // An unauthenticated request must not make a cluster member wait.
            false => app.log.head(),
            // Names and permissions are resolved here, before the log decides. A deposed leader
            // must not resolve a name against stale state.
            true if self.writes() => app.newest_head().await?,
            true if self.route.reads() && asks_fresh(headers, self.query()) => {
                app.head_at_least(freshness_read(headers, self.query())?).await?
            }
            true => app.log.head(),
        };
        let idempotency_key = if self.writes() { key_read(headers)? } else { None };
        let present_ms = present_ms(head.time_ms, now_ms());
        let session =
            |proven: Proven| app.security.auth.session_of(&head.machine, &proven?, present_ms);
        let (session, home) = match self.route.access {
            Access::Public => (None, Ok(None)),
            Access::Session => (Some(session(proven)?), Ok(None)),
            Access::May(permission, whose) => {
                let session = session(proven)?;
                let home = self.permitted(&head.machine, &session, permission, whose);
                (Some(session), home)
            }
        };
        let home = if idempotency_key.is_some() && session.is_some() { home } else { Ok(home?) };
        // The log applies the same rule. Here it precedes the lookup of a user and the password hash.
        if let (Some(session), Ok(_)) = (&session, &home) {
            permit_event(&session.principal.actor(), self.route.audit)?;
        }
        Ok(Granted { head, session, home, idempotency_key })
    }

    fn permitted(
        &self,
        state: &State,
        session: &Session,
        permission: Permission,
        whose: Whose,
    ) -> Result<Option<Arc<TenantState>>, Problem> {
        let principal = &session.principal;
        let (home, tenant) = match whose {
            Whose::Cluster => (None, TenantId::default()),
            Whose::Own => (None, principal.home()),
            Whose::Tenant => {
                let home = state.tenant_find(self.params.get("t")).ok_or_else(tenant_unknown)?;
                (Some(home.clone()), home.record.id)
            }
        };
        if allowed(principal.role(), principal.home(), permission, tenant) {
            return Ok(home);
        }
        // Use the core rule's own error, so that another tenant's resource is reported as not
        // found.
        permit(state, &principal.actor(), permission, tenant)?;
        Ok(home)
    }

    /// Reads the rest of the request, and calls the service.
    async fn execute(mut self, granted: Granted, body: Body) -> Result<Response, Problem> {
        let (app, route) = (self.app, self.route);
        let Granted { head, session, home, idempotency_key } = granted;
        let conditions = Conditions::read(&self)?;
        let mut caller = session.map(|session| self.caller_from(session)).transpose()?;
        let query = query_read(self.query(), route.reads(), route.query)?;
        let body = self.body(body).await?;
        let mut keyed = None;
        if let (Some(key), Some(caller)) = (idempotency_key, &mut caller) {
            let given = replay::idempotency(app, key, &self.head.method, &self.head.uri, &body)?;
            let actor = caller.actor();
            if let Some(answer) = replay::known(app, route, &actor, &given).await? {
                return Ok(answer);
            }
            caller.idempotency = Some(given.clone());
            keyed = Some((actor, given));
        }
        let reader = caller.as_ref().map(|caller| caller.session.home());
        let mut call = Call {
            app: app.clone(),
            head,
            caller,
            home: None,
            params: self.params.clone(),
            query,
            body,
            source: self.client.address,
            request_id: self.request_id.to_owned(),
            reason: reason_read(&self.head.headers)?,
            headers: std::mem::take(&mut self.head.headers),
        };
        let answer = match home {
            Ok(home) => {
                call.home = home;
                if !route.reads() {
                    let if_revision = conditions.revision(&call, route).await?;
                    call.caller.iter_mut().for_each(|caller| caller.if_revision = if_revision);
                }
                // After an upgrade, the log keeps its feature level until a request needs the new
                // one.
                let spare = app.log.level_is_held().then(|| call.clone());
                match ((route.run)(call).await, spare) {
                    (Err(problem), Some(call))
                        if problem.code == "feature_level"
                            && app.log.level_raise(LEVEL_TIME).await =>
                    {
                        (route.run)(Call { head: app.log.head(), ..call }).await
                    }
                    (answer, _) => answer,
                }
            }
            Err(refused) => Err(refused),
        };
        match (answer, keyed) {
            (Err(refused), Some((actor, given))) => {
                replay::or_known(app, route, &actor, &given, refused).await
            }
            // The response to a write is never limited, because a completed write must not be
            // retried.
            (Ok(response), _) if route.reads() => {
                limited(app, reader, conditions.answer(response)?).await
            }
            (answer, _) => answer,
        }
    }

    /// Reads the body if the route accepts one. Unauthenticated requests are rate limited first,
    /// and have a smaller size limit.
    async fn body(&self, body: Body) -> Result<Bytes, Problem> {
        let most = match self.route.access {
            Access::Public => {
                self.app.quotas.rate.ask.check(self.client.address, &self.app.metrics)?;
                BODY_UNPROVEN_MAX
            }
            Access::May(..) if self.route.takes_large_body() => BODY_LARGE_MAX,
            Access::Session | Access::May(..) => BODY_MAX,
        };
        if self.route.request.is_empty() {
            return Ok(Bytes::new());
        }
        json_expected(&self.head.headers)?;
        let body = body_read(body, most).await?;
        check_object_count(&body)?;
        Ok(body)
    }

    fn caller_from(&self, session: Session) -> Result<Caller, Problem> {
        Ok(Caller {
            session,
            request_id: self.request_id.to_owned(),
            reason: reason_read(&self.head.headers)?,
            source: self.client.address,
            if_revision: None,
            idempotency: None,
        })
    }
}

/// `If-Match` and `If-None-Match` (RFC 9110, section 13).
struct Conditions {
    if_match: Option<Condition>,
    if_none_match: Option<Condition>,
}

impl Conditions {
    fn read(asked: &Asked<'_>) -> Result<Self, Problem> {
        let headers = &asked.head.headers;
        let if_none_match = Condition::read(headers, header::IF_NONE_MATCH);
        Ok(Self {
            if_match: Condition::read(headers, header::IF_MATCH)?,
            // A read with a malformed condition gets the full response.
            if_none_match: if asked.route.reads() {
                if_none_match.ok().flatten()
            } else {
                if_none_match?
            },
        })
    }

    /// Returns the revision that a write is conditional on. The log compares it when deciding.
    async fn revision(&self, call: &Call, route: &Route) -> Result<Option<u64>, Problem> {
        let single = self.if_match.as_ref().and_then(Condition::single);
        let any = self.if_match.as_ref().is_none_or(Condition::is_any);
        if self.if_none_match.is_none() && (single.is_some() || any) {
            return Ok(single);
        }
        // With several tags, or one that is not a revision, compare against the current ETag.
        let Some(current) = current_etag(call, route).await? else { return Ok(single) };
        let differs = self.if_match.as_ref().is_some_and(|tags| !tags.matches_strongly(&current));
        if differs || self.if_none_match.as_ref().is_some_and(|tags| tags.matches_weakly(&current))
        {
            return Err(changed());
        }
        Ok(current.parse().ok().filter(|_| !any))
    }

    /// Applies the conditions to a read: 412 if the resource has changed, 304 if the reader's copy
    /// is current.
    fn answer(&self, response: Response) -> Result<Response, Problem> {
        let Some(etag) = etag_of(response.headers()) else { return Ok(response) };
        if self.if_match.as_ref().is_some_and(|tags| !tags.matches_strongly(etag)) {
            return Err(changed());
        }
        if !self.if_none_match.as_ref().is_some_and(|tags| tags.matches_weakly(etag)) {
            return Ok(response);
        }
        let (mut parts, _) = response.into_parts();
        parts.status = StatusCode::NOT_MODIFIED;
        parts.headers.remove(header::CONTENT_TYPE);
        Ok(Response::from_parts(parts, Body::empty()))
    }
}

/// Returns the ETag of a write's target, or `None` if the write creates it.
async fn current_etag(call: &Call, route: &Route) -> Result<Option<String>, Problem> {
    if route.audit.ends_with(".created") {
        return Ok(None);
    }
    let read_at = |path: &str| ROUTES.iter().find(|r| r.path == path && r.reads());
    // `…/nodes/{node}/tags` cannot be read itself, so use its parent `…/nodes/{node}`.
    let whole = || read_at(route.path.rsplit_once('/')?.0);
    let Some(read) = read_at(route.path).or_else(whole) else { return Ok(None) };
    match (read.run)(call.again()).await {
        Ok(response) => Ok(etag_of(response.headers()).map(str::to_owned)),
        // The write reports that itself.
        Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
        Err(problem) => Err(problem),
    }
}

/// Limits the memory held by large responses until they are read. Each tenant has its share.
async fn limited(
    app: &App,
    reader: Option<TenantId>,
    response: Response,
) -> Result<Response, Problem> {
    let length = response.body().size_hint().exact().unwrap_or_default();
    let Some(home) = reader.filter(|_| length > PIECE as u64) else { return Ok(response) };
    let places = usize::try_from(length.div_ceil(ANSWER_BYTES)).unwrap_or(usize::MAX);
    let turn = app.quotas.answers.take_many(home, places).ok_or_else(|| {
        let detail = "too many large responses are waiting to be read on this controller; try again";
        Problem::later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
    })?;
    let (mut parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(Problem::internal)?;
    parts.headers.insert(header::CONTENT_LENGTH, length.into());
    Ok(Response::from_parts(parts, body_with_permit(body, turn, READ_TIME)))
}
