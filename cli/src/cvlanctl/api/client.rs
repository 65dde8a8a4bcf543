//! HTTPS client for a cluster's controllers. It pins the CA and authenticates as the context's user
//! or with the API key from the environment.
//!
//! ```text
//!  command ─► access token (refreshed near expiry) ─► request, reads with Cvlan-Checkpoint ─► response or problem
//!                       ▲                                        │
//!                       └──────────── context ◄── the response's checkpoint, new tokens
//! ```
//! Invariants: nothing is sent to a server whose chain does not lead to a trusted CA. Each write
//! has its own `Idempotency-Key`, so retries take effect only once. A request is retried after
//! `Retry-After`, and after a refused or broken connection. A context's reads reflect everything it
//! has read or written before.

use crate::Global;
use crate::api::context_store::Context;
use crate::api::environment::{Origin, api_key_from_env, select_context, tenant_from_env};
use crate::api::older_controller::{self, is_unknown_request};
use crate::api::past::{Moment, at_refused, explain_unresolved};
use crate::api::rollback_timer::{path_with_timer, record_timer};
use crate::api::session::Session;
use crate::api::tls::{pinned_config, system_config};
use crate::clock::now_s;
use crate::failure::Failure;
use crate::output::print::print_message;
use cvlan_link::https::{HttpsClient, HttpsOptions, RequestError, read_body};
use cvlan_link::proxy::Proxy;
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::{Method, RequestBuilder, Response, StatusCode, header};
use serde_json::{Value, json};
use std::time::Duration;

const BASE: &str = "/api/v1";
const CHECKPOINT: &str = "cvlan-checkpoint";
const IDEMPOTENCY_KEY: &str = "idempotency-key";
/// Maximum size of a response body, in bytes.
const BODY_MAX: usize = 64 << 20;
/// Maximum number of items per page; also the controller's limit.
pub const PAGE_MAX: usize = 1000;
/// Maximum number of items that one command lists. Larger sets need a filter.
pub const LIST_MAX: usize = 100_000;
/// Response timeout. It does not apply to `log verify`.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Connect timeout. The shorter one applies if there are other controllers to try.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const FAILOVER_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A stream that is idle for this long is dead. A controller may have to read its log before it
/// sends the first byte.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum number of retries after `Retry-After` or a failed connection.
const RETRIES_MAX: u32 = 3;
/// Errors for a retried write that do not reveal whether its first attempt succeeded.
const UNREPLAYABLE: [&str; 3] =
    ["session_invalid", "idempotency_key_reused", "idempotency_answer_gone"];
/// Maximum delay between retries.
const RETRY_DELAY_MAX_S: u64 = 5;
/// An access token that expires within this margin is refreshed.
const ACCESS_MARGIN_S: u64 = 30;

/// Characters to escape in a path segment or query value: all except letters, digits and - . _ ~ @
const SEGMENT: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'@');
/// Characters to escape in a header value. Non-ASCII is always encoded.
const TEXT: &AsciiSet = &CONTROLS.add(b'%');

/// Percent-encodes a value for a path or query.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, SEGMENT).to_string()
}

/// A response body and the relevant headers.
pub struct ApiResponse {
    /// Null if the body was empty.
    pub body: Value,
    /// `Cvlan-Complete-From`: the first event that a filtered page covers.
    pub complete_from: u64,
    /// `Cvlan-Checkpoint` and `Cvlan-Time`; empty if absent.
    position: (String, String),
}

/// An authenticated client for a controller.
pub struct Client {
    https: HttpsClient,
    origin: Origin,
    /// Whether the next request has to fetch a checkpoint first.
    needs_checkpoint: bool,
    pub context: Context,
    /// Takes precedence over the context's session; empty if unset.
    api_key: String,
    /// `--at`.
    at: Option<String>,
    reason: String,
    if_revision: Option<u64>,
    /// The rollback timer of the next write, in seconds.
    pub confirm_within: Option<u64>,
    no_timeout: bool,
    /// Whether the warning that the context cannot be saved has been printed.
    save_warning_shown: bool,
}

impl Client {
    /// Opens a client for the controller that flags, variables or the current context select.
    pub fn open(global: &Global) -> Result<Self, Failure> {
        let (mut context, origin) = select_context(global)?;
        context.tenant = tenant_from_env().unwrap_or(context.tenant);
        Self::open_context(context, origin, global)
    }

    /// Like `open`, for a command that changes the saved context.
    pub fn open_saved(global: &Global) -> Result<Self, Failure> {
        match select_context(global)? {
            (_, Origin::Variables) => {
                Err(Failure::usage("this command changes a saved context, but CVLAN_URL is set")
                    .hint("unset CVLAN_URL, or name the context with --context"))
            }
            (context, origin) => Self::open_context(context, origin, global),
        }
    }

    fn open_context(context: Context, origin: Origin, global: &Global) -> Result<Self, Failure> {
        let (reason, if_revision) = (global.reason.clone().unwrap_or_default(), global.if_revision);
        let client = Self::new(context, origin, global)?.with_api_key(api_key_from_env()?);
        Ok(Self { reason, if_revision, ..client })
    }

    /// Authenticates requests with this API key, unless it is empty.
    pub fn with_api_key(self, api_key: String) -> Self {
        Self { api_key, ..self }
    }

    /// Creates a client for a context that is not saved yet.
    pub fn for_context(context: Context, global: &Global) -> Result<Self, Failure> {
        Self::new(context, Origin::Arguments, global)
    }

    fn new(context: Context, origin: Origin, global: &Global) -> Result<Self, Failure> {
        let is_from_variables = matches!(origin, Origin::Variables);
        let tls = match context.ca_pin.as_str() {
            "" if is_from_variables => system_config()?,
            pin => pinned_config(pin)?,
        };
        let connect_timeout =
            if context.urls.is_empty() { CONNECT_TIMEOUT } else { FAILOVER_CONNECT_TIMEOUT };
        let options = HttpsOptions {
            user_agent: concat!("cvlanctl/", env!("CARGO_PKG_VERSION")),
            connect_timeout,
            idle_connections_max: 1,
        };
        // HTTPS_PROXY is ignored here: controllers are often reached without that proxy.
        let proxy = Proxy::from_setting(global.proxy.as_deref().unwrap_or_default());
        let proxy = proxy.map_err(|error| Failure::usage(error.to_string()))?;
        let https = HttpsClient::new(&tls, options, proxy)
            .map_err(|e| Failure::from_request_error(&context.url, &e))?;
        Ok(Self {
            https,
            origin,
            needs_checkpoint: is_from_variables,
            context,
            api_key: String::new(),
            at: global.at.clone(),
            reason: String::new(),
            if_revision: None,
            confirm_within: global.confirm_within,
            no_timeout: false,
            save_warning_shown: false,
        })
    }

    /// Makes subsequent writes conditional on this revision, unless the command specifies another.
    pub fn expect_revision(&mut self, revision: u64) {
        self.if_revision.get_or_insert(revision);
    }

    pub fn expects_revision(&self) -> bool {
        self.if_revision.is_some()
    }

    /// Clears the revision precondition, because subsequent writes target other resources.
    pub fn expect_any_revision(&mut self) {
        self.if_revision = None;
    }

    /// Disables the response timeout.
    pub fn without_timeout(self) -> Self {
        Self { no_timeout: true, ..self }
    }

    pub async fn get(&mut self, path: &str) -> Result<Value, Failure> {
        Ok(self.read(path).await?.body)
    }

    /// Reads a route that needs no session.
    pub async fn get_public(&mut self, path: &str) -> Result<Value, Failure> {
        match self.send_once(&Method::GET, path, None, "").await {
            Ok(response) => Ok(response.body),
            Err(failure) => Err(self.explain_failure(failure).await),
        }
    }

    /// Posts to a route that needs no session.
    pub async fn post_public(&mut self, path: &str, body: &Value) -> Result<Value, Failure> {
        match self.send_once(&Method::POST, path, Some(body), "").await {
            Ok(response) => Ok(response.body),
            Err(failure) => Err(self.explain_failure(failure).await),
        }
    }

    /// Like `get`, but also returns the relevant headers.
    pub async fn read(&mut self, path: &str) -> Result<ApiResponse, Failure> {
        // The caller's own account has no past.
        let moment = if path == "/me" { None } else { self.resolve_moment().await? };
        let Some(moment) = moment else { return self.send(Method::GET, path, None).await };
        let separator = if path.contains('?') { '&' } else { '?' };
        let path = format!("{path}{separator}at={}", encoded(&moment.parameter()));
        self.send(Method::GET, &path, None).await
    }

    /// Returns the moment of `--at`. Only the first call of a command asks the controller.
    pub async fn resolve_moment(&mut self) -> Result<Option<&'static Moment>, Failure> {
        let (Some(at), None) = (&self.at, Moment::pinned()) else { return Ok(Moment::pinned()) };
        let path = format!("/tenants?limit=1&at={}", encoded(at));
        let response = self.send(Method::GET, &path, None).await;
        let (checkpoint, time) =
            response.map_err(|e| explain_unresolved(e, &self.context.url))?.position;
        Moment::pin(&checkpoint, &time).map(Some)
    }

    pub async fn post(&mut self, path: &str, body: Option<Value>) -> Result<Value, Failure> {
        Ok(self.send(Method::POST, path, body).await?.body)
    }

    pub async fn patch(&mut self, path: &str, body: Value) -> Result<Value, Failure> {
        Ok(self.send(Method::PATCH, path, Some(body)).await?.body)
    }

    pub async fn put(&mut self, path: &str, body: Value) -> Result<Value, Failure> {
        Ok(self.send(Method::PUT, path, Some(body)).await?.body)
    }

    pub async fn delete(&mut self, path: &str) -> Result<(), Failure> {
        self.send(Method::DELETE, path, None).await.map(|_| ())
    }

    /// Fetches a paginated list of at most `limit` items. `path` may already have a query.
    pub async fn list(&mut self, path: &str, limit: usize) -> Result<Vec<Value>, Failure> {
        let (mut items, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = (limit - items.len()).min(PAGE_MAX);
            let sep = if path.contains('?') { '&' } else { '?' };
            let mut url = format!("{path}{sep}limit={page}");
            if !cursor.is_empty() {
                url.push_str(&format!("&cursor={}", encoded(&cursor)));
            }
            let mut body = self.get(&url).await?;
            if let Some(Value::Array(page)) = body.get_mut("items").map(Value::take) {
                items.extend(page);
            }
            cursor = body.get("nextCursor").and_then(Value::as_str).unwrap_or_default().to_owned();
            if cursor.is_empty() || items.len() >= limit {
                if !cursor.is_empty() && limit == LIST_MAX {
                    print_message(&format!(
                        "warning: showing only the first {LIST_MAX} results; narrow the list \
                         with -q"
                    ));
                }
                return Ok(items);
            }
        }
    }

    async fn send(
        &mut self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<ApiResponse, Failure> {
        if method != Method::GET && self.at.is_some() {
            return Err(at_refused());
        }
        self.ensure_access_token().await?;
        self.ensure_checkpoint().await;
        let mut key =
            if method == Method::GET { String::new() } else { generate_idempotency_key()? };
        let path = &path_with_timer(self.confirm_within, &method, path)?;
        let (mut retries, mut renewed) = (0, false);
        let mut first_failure = None;
        loop {
            let failure = match self.send_once(&method, path, body.as_ref(), &key).await {
                Err(failure) => failure,
                result => return result,
            };
            // The lost attempt may have caused this error, for example by rotating the cluster key.
            if let Some(first) =
                first_failure.take_if(|_| UNREPLAYABLE.contains(&failure.code.as_str()))
            {
                return Err(first);
            }
            match failure.code.as_str() {
                // Logged out elsewhere, or clock skew. The request had no effect.
                "session_invalid" if !renewed && self.api_key.is_empty() => self.refresh().await?,
                // The controller started a new epoch, so the saved checkpoint is meaningless.
                "epoch_other" if !renewed => self.update_context(|c| c.checkpoint.clear())?,
                // The request had no effect. Send it once more, without a key.
                "idempotency_keys_full" if !key.is_empty() => {
                    key.clear();
                    continue;
                }
                // Safe to retry: a read, or a write with an idempotency key.
                _ if (method == Method::GET || !key.is_empty())
                    && wait_for_retry(&failure, &mut retries).await =>
                {
                    if !key.is_empty() && failure.code == "unreachable" {
                        first_failure = Some(failure);
                    }
                    continue;
                }
                _ => return Err(self.explain_failure(failure).await),
            }
            renewed = true;
        }
    }

    /// Without a saved checkpoint, one linearizable read makes this command see the writes of
    /// earlier commands, also at a follower. Reads still work without a leader.
    async fn ensure_checkpoint(&mut self) {
        if !std::mem::take(&mut self.needs_checkpoint) {
            return;
        }
        let result = self.send_once(&Method::GET, "/me?consistency=linearizable", None, "").await;
        // The command's own request reports every other error.
        if result.is_err_and(|failure| failure.code == "no_leader") {
            print_message("warning: the cluster has no leader, so results may be out of date");
        }
    }

    /// Adds to the error which cluster member is too old for the request.
    async fn explain_failure(&mut self, failure: Failure) -> Failure {
        if !is_unknown_request(&failure) {
            return failure;
        }
        let status = self.send_once(&Method::GET, "/cluster", None, "").await;
        // Every version has this route, so its absence means another listener.
        if status.as_ref().is_err_and(is_unknown_request) {
            return failure.hint("use the URL of the controller's API, by default on port 8443");
        }
        // Not every user may read the cluster status.
        let status = status.map_or(Value::Null, |status_response| status_response.body);
        older_controller::explain_failure(failure, &self.context, &status)
    }

    /// Sends one request and reads the response. A non-empty `key` is sent as the idempotency key.
    async fn send_once(
        &mut self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
        key: &str,
    ) -> Result<ApiResponse, Failure> {
        let build_request = |client: &Self| {
            let mut request = client.request(method.clone(), path);
            if !key.is_empty() {
                request = request.header(IDEMPOTENCY_KEY, key);
            }
            if !client.no_timeout {
                request = request.timeout(RESPONSE_TIMEOUT);
            }
            match body {
                Some(body) => request.json(body),
                None => request,
            }
        };
        let response = self
            .send_with_failover(build_request, *method == Method::GET || !key.is_empty(), None)
            .await?;
        self.read_response(response).await
    }

    /// Tries each controller in turn until one responds. A request that may have arrived is resent
    /// only if `retryable`. `header_timeout` bounds the wait for the response headers.
    async fn send_with_failover(
        &mut self,
        build_request: impl Fn(&Self) -> RequestBuilder,
        retryable: bool,
        header_timeout: Option<Duration>,
    ) -> Result<Response, Failure> {
        let mut others = self.context.urls.len();
        loop {
            let error = match self
                .https
                .send(build_request(self), header_timeout.unwrap_or(Duration::MAX))
                .await
            {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let next = match error {
                RequestError::Unreachable(_) | RequestError::Timeout { sent: false } => true,
                RequestError::Broken(_) | RequestError::Timeout { sent: true } => retryable,
                _ => false,
            };
            if others == 0 || !next {
                let failure = Failure::from_request_error(&self.context.url, &error);
                return Err(self.origin.explain_connection_failure(&self.context, failure));
            }
            others -= 1;
            let failed_url = self.context.url.clone();
            // Another command may have chosen another controller meanwhile. Known limit: this saves
            // the next controller as the current one before it has responded.
            self.update_context(|c| {
                if c.url == failed_url {
                    c.next_controller();
                }
            })?;
            print_message(&format!("{failed_url} is not responding; trying {}", self.context.url));
        }
    }

    /// Saves the API URLs of all cluster members.
    pub fn save_member_urls(&mut self, members: &[Value]) -> Result<(), Failure> {
        let urls = members.iter().filter_map(|m| m.get("apiUrls")?.as_array());
        let urls: Vec<String> =
            urls.flatten().filter_map(Value::as_str).map(str::to_owned).collect();
        self.update_context(|c| c.set_controller_urls(&urls))
    }

    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let read = method == Method::GET;
        let mut request = self
            .https
            .request(method, format!("{}{BASE}{path}", self.context.url))
            .header(header::ACCEPT, "application/json")
            // Without it the controller omits the fields of a policy that an earlier cvlanctl
            // rejects in a file.
            .header(cvlan_core::sync::FEATURES, "subnets,approvers");
        if !self.credential().is_empty() {
            request = request.bearer_auth(self.credential());
        }
        if read && !self.context.checkpoint.is_empty() {
            request = request.header(CHECKPOINT, &self.context.checkpoint);
        }
        if !read && !self.reason.is_empty() {
            request =
                request.header("cvlan-reason", utf8_percent_encode(&self.reason, TEXT).to_string());
        }
        if let Some(revision) = self.if_revision.filter(|_| !read) {
            request = request.header(header::IF_MATCH, format!("\"{revision}\""));
        }
        request
    }

    async fn read_response(&mut self, response: Response) -> Result<ApiResponse, Failure> {
        record_timer(&response);
        let status = response.status();
        let text = |r: &Response, name: &str| {
            r.headers().get(name).and_then(|v| v.to_str().ok()).map(str::to_owned)
        };
        let (retry_after, checkpoint) =
            (text(&response, "retry-after"), text(&response, CHECKPOINT));
        let time = text(&response, "cvlan-time").unwrap_or_default();
        let position = (checkpoint.clone().unwrap_or_default(), time);
        let complete_from =
            text(&response, "cvlan-complete-from").and_then(|v| v.parse().ok()).unwrap_or(1);
        let body = read_body(response, BODY_MAX)
            .await
            .map_err(|e| Failure::from_request_error(&self.context.url, &e))?;
        if !status.is_success() {
            let retry_after = retry_after.and_then(|v| v.parse().ok());
            return Err(Failure::from_response(&self.context.url, status, &body, retry_after));
        }
        if let Some(checkpoint) = checkpoint {
            self.try_update_context(|c| c.advance_checkpoint(&checkpoint));
        }
        let body = match body.as_slice() {
            [] => Value::Null,
            body => serde_json::from_slice(body)
                .map_err(|_| Failure::from_response(&self.context.url, status, b"", None))?,
        };
        Ok(ApiResponse { body, complete_from, position })
    }

    /// Logs in and saves the session.
    pub async fn login(
        &mut self,
        name: &str,
        password: &str,
        tenant: &str,
    ) -> Result<Value, Failure> {
        let body = json!({"name": name, "password": password, "tenant": tenant});
        self.start_session("/auth/login", body).await
    }

    /// Posts credentials to a route that returns a LoginResponse, and saves the session.
    pub async fn start_session(&mut self, path: &str, body: Value) -> Result<Value, Failure> {
        self.context.clear_session();
        let body = self.send_once(&Method::POST, path, Some(&body), "").await?.body;
        let session = Session::parse(&self.context.url, &body)?;
        self.update_context(|c| session.save_to(c))?;
        Ok(body)
    }

    /// Returns the bearer token for requests; empty if there is none yet.
    fn credential(&self) -> &str {
        if self.api_key.is_empty() { &self.context.access_token } else { &self.api_key }
    }

    async fn ensure_access_token(&mut self) -> Result<(), Failure> {
        if !self.api_key.is_empty() {
            return Ok(());
        }
        if self.context.refresh_token.is_empty() {
            // A trust's session has only an access token.
            if !self.context.access_token.is_empty() && self.context.access_expires_s > now_s() {
                return Ok(());
            }
            return Err(self.origin.credentials_missing());
        }
        if self.context.access_expires_s > now_s() + ACCESS_MARGIN_S {
            return Ok(());
        }
        self.refresh().await
    }

    /// Connects before the password prompt, so that a closed port or a wrong CA is reported early.
    pub async fn check_connection(&mut self) -> Result<(), Failure> {
        match self.send_once(&Method::GET, "/me", None, "").await {
            Err(failure) if !failure.is_rejection() => Err(failure),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Exchanges the refresh token for a new access token.
    pub async fn refresh(&mut self) -> Result<(), Failure> {
        self.context.access_token.clear();
        let body = json!({"refreshToken": self.context.refresh_token});
        let mut retries = 0;
        // A refresh changes nothing at the controller, so it needs no idempotency key.
        let body = loop {
            match self.send_once(&Method::POST, "/auth/refresh", Some(&body), "").await {
                Err(failure) if wait_for_retry(&failure, &mut retries).await => {}
                result => break result?.body,
            }
        };
        let (before, session) =
            (self.context.refresh_token.clone(), Session::parse(&self.context.url, &body)?);
        // Another command may have logged in to this context meanwhile.
        self.try_update_context(|c| {
            if c.refresh_token == before {
                session.save_to(c);
            }
        });
        Ok(())
    }

    /// Ends the session on the controller and locally.
    pub async fn logout(&mut self) -> Result<(), Failure> {
        if !self.context.refresh_token.is_empty() {
            let body = json!({"refreshToken": self.context.refresh_token});
            match self.send_once(&Method::POST, "/auth/logout", Some(&body), "").await {
                Ok(_) => {}
                Err(failure) if failure.code == "session_invalid" => {}
                Err(failure) if failure.code == "no_leader" => {
                    print_message(
                        "warning: the cluster has no leader, so controllers may accept this session until it expires",
                    );
                }
                Err(failure) => return Err(failure),
            }
        }
        self.update_context(Context::clear_session)
    }

    /// Pins the active CA for subsequent commands, unless a controller still presents the previous
    /// one.
    pub fn pin_active_ca(&mut self, ca_status: &Value) {
        let waiting = ca_status.get("waiting").and_then(Value::as_array);
        let is_presented = waiting.is_none_or(|all| all.iter().all(|one| one["kind"] != "member"));
        if let Some(pin) =
            ca_status.get("fingerprint").and_then(Value::as_str).filter(|_| is_presented)
        {
            self.try_update_context(|c| pin.clone_into(&mut c.ca_pin));
        }
    }

    /// Like `update_context`, but only warns if the file cannot be written, for example on a full
    /// disk.
    fn try_update_context(&mut self, change: impl Fn(&mut Context)) {
        if let Err(failure) = self.update_context(change) {
            if !self.save_warning_shown {
                print_message(&format!("warning: {failure}"));
            }
            self.save_warning_shown = true;
        }
    }

    /// Applies a change to the context, and saves it if anything changed.
    pub fn update_context(&mut self, change: impl Fn(&mut Context)) -> Result<(), Failure> {
        let before = self.context.clone();
        change(&mut self.context);
        let (Origin::Saved(store, name), true) = (&self.origin, before != self.context) else {
            return Ok(());
        };
        store.change(|contexts| {
            // A context that was deleted meanwhile stays deleted.
            if let Some(saved) = contexts.contexts.get_mut(name) {
                change(saved);
            }
            Ok(())
        })
    }

    /// Opens a stream of server-sent events.
    pub async fn follow(&mut self, path: &str) -> Result<Response, Failure> {
        self.stream(path, "text/event-stream").await
    }

    /// Fetches a small public file outside the API. Returns `None` if it does not exist.
    pub async fn file(&mut self, path: &str) -> Result<Option<String>, Failure> {
        let build_request = |client: &Self| {
            let url = format!("{}{path}", client.context.url);
            client.https.request(Method::GET, url).timeout(RESPONSE_TIMEOUT)
        };
        let response = self.send_with_failover(build_request, true, None).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        if !response.status().is_success() {
            return self.read_response(response).await.map(|_| None);
        }
        let body = response.text().await;
        body.map(Some).map_err(|e| Failure::new("answer_broken", format!("{path}: {e}")))
    }

    /// Sends a GET whose response is read in chunks.
    pub async fn stream(&mut self, path: &str, accept: &str) -> Result<Response, Failure> {
        if self.at.is_some() {
            return Err(at_refused());
        }
        self.ensure_access_token().await?;
        self.ensure_checkpoint().await;
        let build_request = |client: &Self| {
            let request =
                client.https.request(Method::GET, format!("{}{BASE}{path}", client.context.url));
            request.header(header::ACCEPT, accept).bearer_auth(client.credential())
        };
        let mut response =
            self.send_with_failover(build_request, true, Some(STREAM_IDLE_TIMEOUT)).await?;
        if response.status() == StatusCode::UNAUTHORIZED && self.api_key.is_empty() {
            self.refresh().await?;
            response =
                self.send_with_failover(build_request, true, Some(STREAM_IDLE_TIMEOUT)).await?;
        }
        if response.status().is_success() {
            return Ok(response);
        }
        match self.read_response(response).await {
            Err(failure) => Err(self.explain_failure(failure).await),
            Ok(_) => Err(Failure::from_response(&self.context.url, StatusCode::OK, b"", None)),
        }
    }
}

/// Pauses before the next attempt. Returns false if the failure is final or no retry is left.
async fn wait_for_retry(failure: &Failure, retries: &mut u32) -> bool {
    // Behind a load balancer one URL leads to several controllers. While one of them restarts, a
    // connection may be refused or reset, and the next connection reaches another controller.
    let reconnect = (failure.code == "unreachable").then_some(1);
    let Some(wait_s) = failure.retry_after.or(reconnect).filter(|_| *retries < RETRIES_MAX) else {
        return false;
    };
    *retries += 1;
    tokio::time::sleep(Duration::from_secs(wait_s.clamp(1, RETRY_DELAY_MAX_S))).await;
    true
}

/// Returns the next chunk of a stream, or `None` at its end.
pub async fn next_chunk(stream: &mut Response) -> Result<Option<impl AsRef<[u8]> + use<>>, String> {
    match tokio::time::timeout(STREAM_IDLE_TIMEOUT, stream.chunk()).await {
        Ok(chunk_result) => chunk_result.map_err(|e| e.to_string()),
        Err(_) => Err(format!("no data received for {} s", STREAM_IDLE_TIMEOUT.as_secs())),
    }
}

/// A random `Idempotency-Key`.
fn generate_idempotency_key() -> Result<String, Failure> {
    let mut key = [0; 16];
    getrandom::fill(&mut key).map_err(|e| {
        Failure::new("random", format!("cannot get random bytes from the system: {e}"))
    })?;
    Ok(hex::encode(key))
}

/// Encodes a name as a path segment. Rejects `.` and `..`, which would change the path.
pub fn segment(name: &str) -> Result<String, Failure> {
    match name {
        "" | "." | ".." => Err(Failure::usage(format!("{name:?} is not a valid name"))),
        name => Ok(encoded(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_segments_are_not_valid_names() {
        for (name, wanted) in [
            ("web-1", Some("web-1")),
            ("a b/c", Some("a%20b%2Fc")),
            ("..", None),
            (".", None),
            ("", None),
            ("?x", Some("%3Fx")),
        ] {
            assert_eq!(segment(name).ok().as_deref(), wanted, "{name}");
        }
    }
}
