//! The stages of handling a request, in order; see [`RoutedRequest::handle`].
//!
//! Rare steps are boxed. A future is as large as its largest step, and every request copies it several times.

use crate::http::admin::RESPONSE_BYTES;
use crate::http::admin::at::{self, Moment, at_unsupported};
use crate::http::admin::call::{Handler, PathParams, RawCall};
use crate::http::admin::confirm_within::{read_timer, with_timer_headers};
use crate::http::admin::handlers::handler_of;
use crate::http::admin::login;
use crate::http::admin::replay::{KeyedRequest, read_key};
use crate::http::admin::request::{
    Credential, credential, parse_query, read_freshness, read_reason, requests_freshness,
};
use crate::http::negotiation::{Condition, etag_of, precondition_failed};
use crate::service::call::CallContext;
use crate::service::resources::totp;
use axum::body::{Body, HttpBody as _, to_bytes};
use axum::response::Response;
use bytes::Bytes;
use cvlan_core::State;
use cvlan_core::api_key::api_key_parse;
use cvlan_core::auth::access::{Permission, api_key_invalid, permit, permit_event, tenant_unknown};
use cvlan_core::id::{ApiKeyId, TenantId};
use cvlan_core::machine::present_ms;
use cvlan_core::rules::LEVEL_8;
use cvlan_core::state::TenantState;
use cvlan_operations::{
    self as op, Access, BodyLimit, LoginPage, PermissionScope, Route, RunsOn, Timeline,
};
use cvlan_proto::v1;
use cvlan_raft::Head;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::body::{
    BODY_LARGE_MAX, BODY_MAX, BODY_UNAUTHENTICATED_MAX, CHUNK_BYTES, RESPONSE_READ_TIMEOUT,
    body_with_permit, check_object_count, parse_json, read_body, require_json,
};
use cvlan_runtime::http::forward::{Forward, validate_via_voter};
use cvlan_runtime::http::headers::{FORWARDED, IDEMPOTENCY_KEY};
use cvlan_runtime::http::server::Client;
use cvlan_runtime::security::auth::{PresentedCredential, Principal, Session, session_ended};
use cvlan_runtime::service::app::list::Params;
use cvlan_runtime::service::app::read_time::ReadTime;
use cvlan_runtime::service::app::write::LEVEL_RAISE_TIMEOUT;
use cvlan_runtime::service::{App, Caller};
use http::request::Parts;
use http::{StatusCode, header};
use std::sync::Arc;

/// A request that has matched a route.
pub(super) struct RoutedRequest<'a> {
    pub app: &'a Arc<App>,
    pub route: &'static Route,
    pub handler: &'static Handler,
    pub params: PathParams,
    pub client: &'a Client,
    pub request_id: &'a str,
    pub head: Parts,
}

type AuthResult = Result<PresentedCredential, Problem>;

/// Where a request is executed.
enum Routed {
    /// On this controller.
    Local(Body),
    /// On another cluster member, which has responded.
    Forwarded(Response),
}

/// An authorised caller, and the state that the decision is based on.
struct Granted {
    head: Arc<Head<State>>,
    session: Option<Session>,
    /// The tenant in the path. An error is deferred until the `Idempotency-Key` has been checked,
    /// because the original request's resource or tenant may have been deleted since.
    tenant: Result<Option<Arc<TenantState>>, Problem>,
    idempotency_key: Option<String>,
    /// Set by `?at=`. `head` and `tenant` are then those of that moment.
    moment: Option<Moment>,
}

fn session_missing() -> Problem {
    Problem::unauthorized(
        "session_missing",
        "log in first: POST /api/v1/auth/login, then Authorization: Bearer TOKEN; or send an API key as X-API-Key",
    )
}

impl RoutedRequest<'_> {
    /// Handles the request.
    pub async fn handle(self, body: Body) -> Result<Response, Problem> {
        let auth_result = self.authenticate().await;
        if let Some(moment) = at::requested_moment(self.query()) {
            let granted = Box::pin(self.authorise_past(auth_result, &moment)).await?;
            return self.execute(granted, body).await;
        }
        let body = match self.route_or_forward(body, &auth_result).await? {
            Routed::Local(body) => body,
            Routed::Forwarded(response) => return Ok(response),
        };
        let granted = self.authorise(auth_result).await?;
        self.execute(granted, body).await
    }

    /// Handles a step of a login that a browser navigates to. It needs the cluster key.
    pub async fn handle_login_page(mut self, body: Body) -> Result<Response, Problem> {
        // HTTP/2 has the host in the URI.
        if let Some(host) = self.head.uri.authority().and_then(|host| host.as_str().parse().ok()) {
            self.head.headers.insert(header::HOST, host);
        }
        let (app, headers) = (self.app, self.head.headers.clone());
        let result = async move {
            if app.is_keyed_voter() {
                return self.handle(body).await;
            }
            let forward = Forward {
                is_agent_listener: false,
                method: &self.head.method,
                uri: &self.head.uri,
                headers: &self.head.headers,
                body: self.body(body).await?.to_vec(),
                client: self.client,
                request_id: self.request_id,
                // A provider's code works only once.
                idempotent: !self.is_login_callback(),
            };
            forward.send(app, false).await
        };
        result.await.or_else(|problem| login::error_page(&headers, problem))
    }

    fn query(&self) -> &str {
        self.head.uri.query().unwrap_or_default()
    }

    fn is_login_callback(&self) -> bool {
        self.route.login_page == Some(LoginPage::Callback)
    }

    /// Returns true if the request writes to the replicated log.
    fn writes(&self) -> bool {
        !self.route.reads() && self.route.runs_on != RunsOn::Receiver
    }

    /// Only voters have all flows and logins.
    fn reads_observations(&self) -> bool {
        matches!(self.route.access, Access::Requires(Permission::FlowsRead, _))
            || self.route.is::<op::LoginList>()
    }

    /// Verifies the caller's access token or API key.
    async fn authenticate(&self) -> AuthResult {
        if self.route.access == Access::Public {
            // Credentials are ignored on public routes.
            return Err(session_missing());
        }
        let (app, headers) = (self.app, &self.head.headers);
        let token = match credential(headers).ok_or_else(session_missing)? {
            Credential::ApiKey(key) => {
                return self.api_key(key).await.map(PresentedCredential::ApiKey);
            }
            Credential::Token(token) => token,
        };
        let claims = match app.security.auth.claims(&app.log.head().state, token, now_ms())? {
            Some(claims) => claims,
            None => {
                Box::pin(validate_via_voter(app, self.client, headers, token, self.request_id))
                    .await?
            }
        };
        // A login on another controller has just created or changed the user.
        if claims.rev.is_some_and(|revision| revision > app.log.head().seq.0) {
            app.linearize().await?;
        }
        Ok(PresentedCredential::Token(claims))
    }

    /// Looks up an API key. If it is unknown, it may be newer than this member's state, so catch up
    /// with the leader, subject to the unauthenticated rate limit.
    async fn api_key(&self, text: &str) -> Result<ApiKeyId, Problem> {
        let (app, secret_hash) = (self.app, api_key_parse(text)?);
        let lookup = || app.log.head().state.api_keys.by_secret(&secret_hash).map(|key| key.id);
        if let Some(id) = lookup() {
            return Ok(id);
        }
        if !app.log.is_leader() {
            app.quotas.rate.unauthenticated.check(self.client.address, &app.metrics)?;
            app.linearize().await?;
        }
        Ok(lookup().ok_or_else(api_key_invalid)?)
    }

    /// A cluster member that is not a voter forwards every write to a voter.
    async fn route_or_forward(
        &self,
        body: Body,
        auth_result: &AuthResult,
    ) -> Result<Routed, Problem> {
        let is_self_removal = self.route.runs_on == RunsOn::OtherMember && self.is_own_removal();
        let is_forwarded = self.head.headers.contains_key(FORWARDED);
        let for_leader =
            self.route.runs_on == RunsOn::Leader && !is_forwarded && !self.app.log.is_leader();
        let needs_voter = self.writes() || self.reads_observations();
        if !needs_voter || !(is_self_removal || for_leader || !self.app.is_keyed_voter()) {
            return Ok(Routed::Local(body));
        }
        if self.route.access != Access::Public {
            auth_result.as_ref().map_err(Problem::clone)?;
        }
        let (auth, headers) = (&self.app.security.auth, &self.head.headers);
        let body = self.body(body).await?.to_vec();
        // An older voter would close the connection, leaving the outcome unknown.
        if body.len() > BODY_MAX && self.app.log.head().feature_level < LEVEL_8 {
            let detail = format!(
                "this controller is not a voter, and forwards only requests of up to {} KiB while \
                 the cluster is below feature level {LEVEL_8}; send the request to a voter",
                BODY_MAX >> 10
            );
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body_too_large", detail));
        }
        // A session logged out through this member stays invalid here, whichever voter handles the
        // request.
        let token =
            || parse_json::<v1::RefreshRequest>(&body).map(|r| r.refresh_token).unwrap_or_default();
        if self.route.is::<op::AuthRefresh>() && auth.is_logged_out(&token(), now_ms()) {
            return Err(session_ended());
        }
        let logout_token = self.route.is::<op::AuthLogout>().then(token);
        let changes = !self.route.event.is_empty();
        let forward = Forward {
            is_agent_listener: false,
            method: &self.head.method,
            uri: &self.head.uri,
            headers,
            body,
            client: self.client,
            request_id: self.request_id,
            idempotent: !changes || logout_token.is_some() || headers.contains_key(IDEMPOTENCY_KEY),
        };
        // A member that is being removed applies no further entries.
        let response = Box::pin(forward.send(self.app, changes && !is_self_removal)).await?;
        if let Some(token) = logout_token.filter(|_| response.status().is_success()) {
            auth.record_logout(&token, now_ms());
        }
        Ok(Routed::Forwarded(response))
    }

    /// A member must not execute its own removal, unless it is the only voter. Raft would drop it,
    /// and reject its commands, before the log recorded the removal.
    fn is_own_removal(&self) -> bool {
        let (app, head) = (self.app, self.app.log.head());
        let found = head.state.member_find(self.params.get("member").unwrap_or_default());
        found.is_some_and(|member| member.id == app.member)
            && head.members.voters.iter().flatten().any(|id| *id != app.member.0)
    }

    /// Resolves the caller and the target, and checks the permission.
    async fn authorise(&self, auth_result: AuthResult) -> Result<Granted, Problem> {
        let (app, headers) = (self.app, &self.head.headers);
        let head = match auth_result.is_ok() {
            // An unauthenticated request must not make a cluster member wait.
            false => app.log.head(),
            // Names and permissions are resolved here, before the log decides. A deposed leader
            // must not resolve a name against stale state.
            true if self.writes() => app.newest_head().await?,
            true if self.route.reads() && requests_freshness(headers, self.query()) => {
                app.head_at_least(read_freshness(headers, self.query())?).await?
            }
            true => app.log.head(),
        };
        let idempotency_key = if self.writes() { read_key(headers)? } else { None };
        let present_ms = present_ms(head.time_ms, now_ms());
        let session =
            |auth_result: AuthResult| self.session_of(&head.state, &auth_result?, present_ms);
        let (session, tenant) = match self.route.access {
            Access::Public => (None, Ok(None)),
            Access::Session => (Some(session(auth_result)?), Ok(None)),
            Access::Requires(permission, scope) => {
                let session = session(auth_result)?;
                let tenant = self.permitted(&head.state, &session, permission, scope);
                (Some(session), tenant)
            }
        };
        let tenant =
            if idempotency_key.is_some() && session.is_some() { tenant } else { Ok(tenant?) };
        // The log applies the same rule. Here it precedes the lookup of a user and the password hash.
        if let (Some(session), Ok(_)) = (&session, &tenant) {
            permit_event(&session.principal.actor(), self.route.event)?;
        }
        Ok(Granted { head, session, tenant, idempotency_key, moment: None })
    }

    /// Checks the caller's present permissions, and only then rebuilds the state at `moment`.
    async fn authorise_past(
        &self,
        auth_result: AuthResult,
        moment: &str,
    ) -> Result<Granted, Problem> {
        if !self.route.reads() {
            return Err(at_unsupported(
                "the parameter `at` applies only to GET, because the past cannot be changed; to \
                 restore earlier settings, use revert",
            ));
        }
        if self.route.access == Access::Public {
            return Err(at_unsupported(
                "an API route that needs no login cannot show past state; omit the parameter \
                 `at`",
            ));
        }
        let credential = auth_result?;
        let (Some(Timeline::Past), Access::Requires(permission, scope)) =
            (self.route.timeline, self.route.access)
        else {
            return Err(at_unsupported(
                "this route does not show past moments; omit the parameter `at`",
            ));
        };
        at::check_single_moment(self.query())?;
        let app = self.app;
        let present = app.head_at_least(read_freshness(&self.head.headers, self.query())?).await?;
        let present_ms = present_ms(present.time_ms, now_ms());
        let session = self.session_of(&present.state, &credential, present_ms)?;
        let own = session.tenant();
        // A global role applies to every tenant alike, including those that have been deleted.
        let present_scope = if own.is_nil() { PermissionScope::Cluster } else { scope };
        self.permitted(&present.state, &session, permission, present_scope)?;
        at::permit_past(&session)?;
        parse_query(self.query(), true, self.route.query)?;

        let (moment, head) = Moment::load(app, own, moment).await?;
        let name = self.params.get("t").filter(|_| scope == PermissionScope::Tenant);
        let tenant = Ok(at::past_tenant((&head, &present.state), own, name)?);
        Ok(Granted {
            head,
            session: Some(session),
            tenant,
            idempotency_key: None,
            moment: Some(moment),
        })
    }

    /// Resolves a credential. A user who lacks a required second factor can only enrol.
    fn session_of(
        &self,
        state: &State,
        credential: &PresentedCredential,
        now_ms: u64,
    ) -> Result<Session, Problem> {
        let session = self.app.security.auth.session_of(state, credential, now_ms)?;
        if let Principal::User(user) = &session.principal
            && !self.route.is_open_before_enrolment
        {
            totp::check_enrolled(state, user)?;
        }
        Ok(session)
    }

    fn permitted(
        &self,
        state: &State,
        session: &Session,
        permission: Permission,
        scope: PermissionScope,
    ) -> Result<Option<Arc<TenantState>>, Problem> {
        let principal = &session.principal;
        let (tenant_state, tenant) = match scope {
            PermissionScope::Cluster => (None, TenantId::default()),
            PermissionScope::Own => (None, principal.tenant()),
            PermissionScope::Tenant => {
                let tenant = self
                    .params
                    .get("t")
                    .and_then(|name| state.tenant_find(name))
                    .ok_or_else(tenant_unknown)?;
                (Some(tenant.clone()), tenant.record.id)
            }
        };
        if principal.has_permission(permission, tenant) {
            return Ok(tenant_state);
        }
        // Use the core rule's own error, so that another tenant's resource is reported as not
        // found.
        permit(state, &principal.actor(), permission, tenant)?;
        Ok(tenant_state)
    }

    /// Reads the rest of the request, and calls the service.
    async fn execute(mut self, granted: Granted, body: Body) -> Result<Response, Problem> {
        let conditions = Conditions::read(&self)?;
        let mut call = self.read_call(&granted, body).await?;
        let Granted { session, tenant, idempotency_key, moment, .. } = granted;

        let keyed = KeyedRequest::attach(&mut call, &self.head, idempotency_key)?;
        if let Some(keyed) = &keyed
            && let Some(original) = Box::pin(keyed.find_replay(self.app)).await?
        {
            return Ok(original);
        }

        let timer = call.cx.caller.as_ref().map(|caller| caller.timer.clone());
        let notices = call.cx.caller.as_ref().map(|caller| caller.notices.clone());
        let result = match tenant {
            Ok(tenant) => {
                call.cx.tenant = tenant;
                self.run_handler(call, &conditions).await
            }
            Err(problem) => Err(problem),
        };
        let mut response = match (result, keyed) {
            (Err(problem), Some(keyed)) => {
                return Box::pin(keyed.replay_or_reject(self.app, problem)).await;
            }
            (result, _) => result?,
        };

        // The response to a write is never limited, because a completed write must not be retried.
        if !self.route.reads() {
            if let Some(value) = notices.and_then(|it| it.to_header()?.try_into().ok()) {
                response.headers_mut().insert(cvlan_runtime::http::headers::NOTICE, value);
            }
            return Ok(with_timer_headers(response, timer.and_then(|timer| timer.started())));
        }

        if let Some(moment) = moment {
            response = moment.mark(response)?;
        }
        let reader = session.map(|session| session.tenant());
        limit_response_memory(self.app, reader, conditions.apply_to_response(response)?).await
    }

    /// Builds the handler's input, without its tenant. The headers move into it.
    async fn read_call(&mut self, granted: &Granted, body: Body) -> Result<RawCall, Problem> {
        let reason = read_reason(&self.head.headers)?;
        let query = self.read_query()?;
        let timer = read_timer(self.query(), self.route.accepts_rollback_timer)?;
        let body = self.body(body).await?;

        let mut cx = CallContext {
            app: self.app.clone(),
            head: granted.head.clone(),
            caller: None,
            tenant: None,
            query,
            source: self.client.address,
            request_id: self.request_id.to_owned(),
            reason,
            headers: std::mem::take(&mut self.head.headers),
        };
        if let Some(session) = granted.session.clone() {
            let read_time =
                granted.moment.map_or(ReadTime::Present, |at| ReadTime::Past(at.time_ms));
            cx.caller = Some(Caller { read_time, timer, ..cx.caller_of(session) });
        }
        Ok(RawCall { cx, route: self.route, params: self.params.clone(), body })
    }

    fn read_query(&self) -> Result<Params, Problem> {
        if self.is_login_callback() {
            // Providers add parameters of their own (RFC 6749, section 4.1.2).
            let pairs = form_urlencoded::parse(self.query().as_bytes());
            return Ok(Params(pairs.into_owned().collect()));
        }
        parse_query(self.query(), self.route.reads(), self.route.query)
    }

    async fn run_handler(
        &self,
        mut call: RawCall,
        conditions: &Conditions,
    ) -> Result<Response, Problem> {
        if !self.route.reads() {
            let if_revision = conditions.revision(&call).await?;
            if let Some(caller) = &mut call.cx.caller {
                caller.if_revision = if_revision;
            }
        }

        // After an upgrade, the log keeps its feature level until a request needs the new one.
        let log = &self.app.log;
        let retry = log.level_is_held().then(|| Box::new(call.clone()));
        let result = (self.handler.run)(call).await;
        let needs_level = result.as_ref().is_err_and(|problem| problem.code == "feature_level");
        if let Some(mut call) = retry
            && needs_level
            && Box::pin(log.level_raise(LEVEL_RAISE_TIMEOUT)).await
        {
            call.cx.head = log.head();
            return (self.handler.run)(*call).await;
        }
        result
    }

    /// Reads the body if the route accepts one. Unauthenticated requests are rate limited first,
    /// and have a smaller size limit.
    async fn body(&self, body: Body) -> Result<Bytes, Problem> {
        let limit = match self.route.access {
            Access::Public => {
                self.app
                    .quotas
                    .rate
                    .unauthenticated
                    .check(self.client.address, &self.app.metrics)?;
                BODY_UNAUTHENTICATED_MAX
            }
            Access::Requires(..) if self.route.body_limit == BodyLimit::Large => BODY_LARGE_MAX,
            Access::Session | Access::Requires(..) => BODY_MAX,
        };
        if self.route.request.is_empty() {
            return Ok(Bytes::new());
        }
        require_json(&self.head.headers)?;
        let body = read_body(body, limit).await?;
        check_object_count(&body)?;
        Ok(body)
    }
}

/// `If-Match` and `If-None-Match` (RFC 9110, section 13).
struct Conditions {
    if_match: Option<Condition>,
    if_none_match: Option<Condition>,
}

impl Conditions {
    fn read(request: &RoutedRequest<'_>) -> Result<Self, Problem> {
        let headers = &request.head.headers;
        let if_none_match = Condition::read(headers, header::IF_NONE_MATCH);
        Ok(Self {
            if_match: Condition::read(headers, header::IF_MATCH)?,
            // A read with a malformed condition gets the full response.
            if_none_match: if request.route.reads() {
                if_none_match.ok().flatten()
            } else {
                if_none_match?
            },
        })
    }

    /// Returns the revision that a write is conditional on. The log compares it when deciding.
    async fn revision(&self, call: &RawCall) -> Result<Option<u64>, Problem> {
        let single = self.if_match.as_ref().and_then(Condition::single);
        let any = self.if_match.as_ref().is_none_or(Condition::is_any);
        if self.if_none_match.is_none() && (single.is_some() || any) {
            return Ok(single);
        }
        // With several tags, or one that is not a revision, compare against the current ETag.
        let Some(current) = Box::pin(current_etag(call)).await? else { return Ok(single) };
        let differs = self.if_match.as_ref().is_some_and(|tags| !tags.matches_strongly(&current));
        if differs || self.if_none_match.as_ref().is_some_and(|tags| tags.matches_weakly(&current))
        {
            return Err(precondition_failed());
        }
        Ok(current.parse().ok().filter(|_| !any))
    }

    /// Applies the conditions to a read: 412 if the resource has changed, 304 if the reader's copy
    /// is current.
    fn apply_to_response(&self, response: Response) -> Result<Response, Problem> {
        let Some(etag) = etag_of(response.headers()) else { return Ok(response) };
        if self.if_match.as_ref().is_some_and(|tags| !tags.matches_strongly(etag)) {
            return Err(precondition_failed());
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
async fn current_etag(call: &RawCall) -> Result<Option<String>, Problem> {
    let route = call.route;
    if route.event.ends_with(".created") {
        return Ok(None);
    }
    let read_at = |path: &str| op::routes().find(|r| r.path == path && r.reads());
    // `…/nodes/{node}/tags` cannot be read itself, so use its parent `…/nodes/{node}`.
    let parent = || read_at(route.path.rsplit_once('/')?.0);
    let Some(read) = read_at(route.path).or_else(parent) else { return Ok(None) };
    match (handler_of(read)?.run)(call.as_read(read)).await {
        Ok(response) => Ok(etag_of(response.headers()).map(str::to_owned)),
        // The write reports that itself.
        Err(problem) if problem.status == StatusCode::NOT_FOUND => Ok(None),
        Err(problem) => Err(problem),
    }
}

/// Limits the memory held by large responses until they are read. Each tenant has its share.
async fn limit_response_memory(
    app: &App,
    reader: Option<TenantId>,
    response: Response,
) -> Result<Response, Problem> {
    let length = response.body().size_hint().exact().unwrap_or_default();
    let Some(tenant) = reader.filter(|_| length > CHUNK_BYTES as u64) else { return Ok(response) };
    let units = usize::try_from(length.div_ceil(RESPONSE_BYTES)).unwrap_or(usize::MAX);
    let permit = app.quotas.responses.try_acquire_many(tenant, units).ok_or_else(|| {
        let detail =
            "too many large responses are waiting to be read on this controller; try again";
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
    })?;
    let (mut parts, body) = response.into_parts();
    let body = to_bytes(body, usize::MAX).await.map_err(Problem::internal)?;
    parts.headers.insert(header::CONTENT_LENGTH, length.into());
    Ok(Response::from_parts(parts, body_with_permit(body, permit, RESPONSE_READ_TIMEOUT)))
}
