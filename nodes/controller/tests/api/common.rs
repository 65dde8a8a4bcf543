//! Test fixtures: a controller, user sessions and machines.

use cvlan_admin::http::exposition::render;
use cvlan_controller::process::config::Settings;
use cvlan_controller::process::start::{Options, Running, start};
use cvlan_core::id::{NodeId, Seq};
use cvlan_core::machine::StateMachine as _;
use cvlan_core::presence::transitions;
use cvlan_core::tenant::TenantCommand;
use cvlan_core::{Command, CommandEnvelope, Meta, Rules};
use cvlan_raft::{Clock, FileDisk, NoTransport, SystemClock};
use cvlan_testkit::TEST_TIMEOUT;
use futures_util::FutureExt as _;
use reqwest::{Client, Method};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

pub use cvlan_testkit::{
    AgentListener, Machine, Sync, VRouter, http_client, random, tls_connect, wg_key,
};

pub const PASSWORD: &str = "a password of some length";

pub fn options(dir: &Path) -> Options {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let settings = Settings { data_dir: Some(dir.to_path_buf()), ..Settings::default() };
    let mut defaults = settings.options().unwrap();
    // Tests count events, and a periodic checkpoint or report of logins would add some.
    defaults.login_report_interval = None;
    defaults.log_limits.checkpoint_ms = 0;
    // A restart reads the unused rest of the last segment.
    defaults.log_limits.segment_bytes = 4 << 20;
    Options {
        listen: any,
        node_listen: any,
        metrics_listen: any,
        cluster_listen: any,
        advertise_cluster: Some("127.0.0.1:8445".into()),
        advertise_api: vec!["https://127.0.0.1:8443".into()],
        advertise_node: vec!["https://127.0.0.1:8444".into()],
        rate_limits: false,
        ..defaults
    }
}

/// A wall clock that runs ahead by a fixed offset.
struct OffsetClock(SystemClock, u64);

impl Clock for OffsetClock {
    fn wall_ms(&self) -> u64 {
        self.0.wall_ms() + self.1
    }

    fn monotonic_us(&self) -> u64 {
        self.0.monotonic_us()
    }
}

pub struct Controller {
    pub running: Running,
    pub dir: TempDir,
    pub password: String,
    http: Client,
}

/// A fully read response.
#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: reqwest::header::HeaderMap,
    pub text: String,
}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|e| panic!("{e}: {}", self.text))
    }

    pub fn code(&self) -> String {
        let kind = self
            .headers
            .get("content-type")
            .map(|v| v.to_str().unwrap().to_owned())
            .unwrap_or_default();
        assert_eq!(kind, "application/problem+json", "{} {}", self.status, self.text);
        let body = self.json();
        assert_eq!(body["status"], self.status, "{body}");
        assert!(
            body["detail"].as_str().is_some_and(|d| d.len() > 10),
            "the detail gives a remedy: {body}"
        );
        body["code"].as_str().unwrap().to_owned()
    }

    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map(|v| v.to_str().unwrap()).unwrap_or_default()
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.text);
        self
    }

    #[track_caller]
    pub fn problem(self, status: u16, code: &str) -> Self {
        assert_eq!((self.status, self.code().as_str()), (status, code), "{}", self.text);
        self
    }
}

impl AgentListener for Controller {
    fn node_address(&self) -> SocketAddr {
        self.running.node_address()
    }

    fn ca_pem(&self) -> String {
        self.running.ca_pem().to_owned()
    }
}

impl Controller {
    pub async fn new() -> Self {
        Self::with(options).await
    }

    pub async fn with(options: impl Fn(&Path) -> Options) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let running = start(options(dir.path())).await.unwrap();
        let password = running.password().unwrap().to_owned();
        let http = http_client(running.ca_pem());
        Self { running, dir, password, http }
    }

    /// Starts on an existing data directory.
    pub async fn start_on(data: &Path, password: &str) -> Self {
        let running = start(options(data)).await.unwrap();
        let http = http_client(running.ca_pem());
        Self { running, dir: tempfile::tempdir().unwrap(), password: password.to_owned(), http }
    }

    /// Stops the controller gracefully and restarts it on the same directory.
    pub async fn restart(self) -> Self {
        self.restart_with(options).await
    }

    /// Like `restart`, with different options.
    pub async fn restart_with(self, options: impl Fn(&Path) -> Options) -> Self {
        let Self { running, dir, password, http: _ } = self;
        running.stop().await;
        let running = start(options(dir.path())).await.unwrap();
        assert_eq!(running.password(), None, "shown once");
        let http = http_client(running.ca_pem());
        Self { running, dir, password, http }
    }

    /// Restarts the controller after writing to its log with a clock `later_ms` ahead. Log time
    /// never goes back, so everything that expires within that time has expired.
    pub async fn restart_later(self, later_ms: u64) -> Self {
        let Self { running, dir, password, http } = self;
        running.stop().await;
        let mut ahead = cvlan_raft::Options::single(FileDisk::open(dir.path()).unwrap());
        ahead.clock = Arc::new(OffsetClock(SystemClock::default(), later_ms));
        let log = cvlan_runtime::Log::open(ahead, NoTransport).await.unwrap();
        assert!(log.writable(TEST_TIMEOUT).await);
        let tenant = log.head().state.slugs["acme"];
        let command = TenantCommand::Update { id: tenant, name: Some("later".into()) };
        log.write(CommandEnvelope { meta: Meta::default(), command: Command::Tenant(command) })
            .await
            .unwrap();
        log.shutdown().await;
        drop(log);
        let running = start(options(dir.path())).await.unwrap();
        Self { running, dir, password, http }
    }

    /// The Prometheus metrics, as text.
    pub fn metrics(&self) -> String {
        render(self.running.app())
    }

    pub fn seq(&self) -> u64 {
        self.running.app().log.head().seq.0
    }

    /// Counts events, excluding presence events, which arrive asynchronously.
    pub async fn changes(&self) -> usize {
        let (mut from, mut found) = (Seq(1), 0);
        loop {
            let page = self.running.app().log.history(from, 512).await.unwrap();
            let Some((last, _)) = page.last() else { return found };
            from = Seq(last.0 + 1);
            let events = page.iter().map(|(_, bytes)| Rules::decode(bytes).unwrap());
            found += events.filter(|event| transitions(event).is_none()).count();
        }
    }

    /// Returns true if the log shows this node as connected.
    pub fn online(&self, node: &str) -> bool {
        let head = self.running.app().log.head();
        head.state.presence(NodeId::of(node)).is_some_and(|p| p.online)
    }

    pub fn url(&self, path: &str) -> String {
        format!("https://{}{path}", self.running.rest_address())
    }

    pub fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        self.http.request(method, self.url(path))
    }

    pub async fn login(&self, tenant: &str, name: &str, password: &str) -> Response {
        let body = json!({"name": name, "password": password, "tenant": tenant});
        send(self.request(Method::POST, "/api/v1/auth/login").json(&body)).await
    }

    pub async fn session(&self, tenant: &str, name: &str, password: &str) -> Session<'_> {
        let response = self.login(tenant, name, password).await.expect(200).json();
        let text = |key: &str| response[key].as_str().unwrap().to_owned();
        Session { controller: self, token: text("accessToken"), refresh: text("refreshToken") }
    }

    pub async fn admin(&self) -> Session<'_> {
        self.session("", "admin", &self.password).await
    }

    /// Sends bytes to the agent listener.
    pub async fn send_to_agent_listener(
        &self,
        method: Method,
        path: &str,
        body: impl Into<reqwest::Body>,
    ) -> Response {
        let url = format!("https://{}{path}", self.running.node_address());
        send(self.http.request(method, url).header("content-type", "application/json").body(body))
            .await
    }

    pub async fn register(&self, body: &Value) -> Response {
        self.send_to_agent_listener(Method::POST, "/client/register", body.to_string()).await
    }
}

pub async fn send(request: reqwest::RequestBuilder) -> Response {
    let response = request.send().await.unwrap();
    let (status, headers) = (response.status().as_u16(), response.headers().clone());
    Response { status, headers, text: response.text().await.unwrap() }
}

#[derive(Clone)]
pub struct Session<'a> {
    pub controller: &'a Controller,
    pub token: String,
    pub refresh: String,
}

impl Session<'_> {
    pub fn request(&self, method: Method, path: &str) -> reqwest::RequestBuilder {
        self.controller.request(method, &format!("/api/v1{path}")).bearer_auth(&self.token)
    }

    /// A read that sees at least the current contents of the log.
    pub async fn get(&self, path: &str) -> Response {
        let now = self.controller.running.app().log.head().checkpoint();
        send(self.request(Method::GET, path).header("cvlan-checkpoint", now.to_string())).await
    }

    pub async fn post(&self, path: &str, body: Value) -> Response {
        send(self.request(Method::POST, path).json(&body)).await
    }

    pub async fn patch(&self, path: &str, body: Value) -> Response {
        send(self.request(Method::PATCH, path).json(&body)).await
    }

    /// A policy replaces the edits that its test has made.
    pub async fn put(&self, path: &str, body: Value) -> Response {
        self.overwriting(Method::PUT, path, body).await
    }

    /// Repeats a request that fails on drift, with the reported events in `overwrite`.
    pub async fn overwriting(&self, method: Method, path: &str, mut body: Value) -> Response {
        let response = send(self.request(method.clone(), path).json(&body)).await;
        if response.status != 409 || response.code() != "drift" {
            return response;
        }
        let problem = response.json();
        let edits = problem["drift"]["edits"].as_array().unwrap().iter();
        body["overwrite"] = edits.map(|it| it["event"].clone()).collect();
        send(self.request(method, path).json(&body)).await
    }

    pub async fn delete(&self, path: &str) -> Response {
        send(self.request(Method::DELETE, path)).await
    }

    /// Creates tenant `acme` with CVLAN `prod`.
    pub async fn acme(&self) {
        self.post("/tenants", json!({"slug": "acme"})).await.expect(201);
        self.post("/tenants/acme/cvlans", json!({"name": "prod", "ipv6Cidr": "auto"}))
            .await
            .expect(201);
    }

    /// Creates a vrouter with this name and joins it.
    pub async fn vrouter(&self, name: &str) -> VRouter {
        let made = self.post("/vrouters", json!({"name": name})).await.expect(201).json();
        let token = made["joinToken"].as_str().unwrap();
        VRouter::join(self.controller, token, "192.0.2.7:51820").await
    }

    /// Creates an API key for this tenant (empty for a cluster-wide key) and returns a session that
    /// uses it.
    pub async fn api_key(&self, tenant: &str, name: &str, role: &str) -> Self {
        let tenant = if tenant.is_empty() { String::new() } else { format!("/tenants/{tenant}") };
        let body = json!({"name": name, "role": role});
        let made = self.post(&format!("{tenant}/api-keys"), body).await.expect(201).json();
        let token = made["secret"].as_str().unwrap().to_owned();
        Self { controller: self.controller, token, refresh: String::new() }
    }

    /// Creates a registration token for `acme/prod`.
    pub async fn token(&self, max_uses: u32) -> String {
        let body = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": max_uses});
        let response = self.post("/tenants/acme/tokens", body).await.expect(201).json();
        response["secret"].as_str().unwrap().to_owned()
    }
}

/// A sync stream in its own tenant, which receives only heartbeats. It distinguishes a result
/// caused by an event from one that only came with the next heartbeat or the end of a long poll.
pub struct IdleStream(Sync);

impl IdleStream {
    /// Open it before the streams and polls under test, so that its timer expires first.
    pub async fn open(admin: &Session<'_>) -> Self {
        admin.post("/tenants", json!({"slug": "idle"})).await.expect(201);
        admin.post("/tenants/idle/cvlans", json!({"name": "idle"})).await.expect(201);
        let token = json!({"cvlan": "idle", "expiresInSeconds": "3600"});
        let token = admin.post("/tenants/idle/tokens", token).await.expect(201).json();
        let machine = Machine::new("idle");
        let given = machine.register(admin.controller, token["secret"].as_str().unwrap()).await;
        let mut stream = machine.sync(admin.controller, &given.certificate).await.unwrap();
        stream.hello("").await;
        stream.map().await;
        Self(stream)
    }

    /// Returns the stream, because dropping it writes a presence event.
    #[track_caller]
    pub fn assert_no_heartbeat(mut self) -> Self {
        let frame = self.0.next().now_or_never();
        assert!(frame.is_none(), "the test had to wait for a timer: {frame:?}");
        self
    }
}
