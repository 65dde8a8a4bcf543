//! External writers and readers that use all admin listeners, and the ledger of their results.
//!
//! ```text
//!  writers, each with its own tenant and member ───┐                    ┌─ acknowledged, with its seq
//!  rivals, one per member, all for the same names ─┼─► listener ─ TLS ──┼─ refused: nothing was done
//!  failover probes, a new one every few ms ────────┘                    └─ unknown
//!  readers, one per member: every write acknowledged before the read must be visible
//! ```
//! A write is identified in the log by its request id: `tw` + caller + `-` + number.

use super::net::{MEMBERS, Net};
use crate::https::{Connection, Response, Target};
use crate::lock;
use anyhow::{Context, bail};
use base64::Engine as _;
use cvlan_core::generator::Rng;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

/// Response timeout, after which the outcome is unknown.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Minimum and maximum delay between two writes of one caller, ms.
const PACE_MS: (u64, u64) = (4, 20);
/// Delay after a write that was not acknowledged.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Session renewal interval. An access token is valid for 15 minutes.
const RENEW_INTERVAL: Duration = Duration::from_secs(300);
/// Number of tags on a large node.
const TAGS: usize = 32;
/// The tenant in which callers compete for names.
const SHARED: &str = "shared";

/// The three admin listeners and a login session.
pub struct Listeners {
    targets: Vec<Target>,
    bearer: Mutex<String>,
    refresh: Mutex<String>,
}

impl Listeners {
    /// Logs in through the first listener.
    pub async fn open(ca: &Path, password: &str) -> anyhow::Result<Self> {
        let targets = (0..MEMBERS)
            .map(|at| Target::new(Net::address(at, 8443), ca))
            .collect::<anyhow::Result<_>>()?;
        let listeners = Self { targets, bearer: Mutex::default(), refresh: Mutex::default() };
        let body = json!({"name": "admin", "password": password}).to_string();
        listeners.session(&listeners.request(0, "POST", "/auth/login", &body).await?.success()?)?;
        Ok(listeners)
    }

    fn session(&self, response: &[u8]) -> anyhow::Result<()> {
        let response: Value = serde_json::from_slice(response)?;
        let text = |key: &str| response.get(key).and_then(Value::as_str).map(str::to_owned);
        *lock(&self.refresh) = text("refreshToken").context("no refreshToken")?;
        let token = text("accessToken").context("no accessToken")?;
        *lock(&self.bearer) = format!("Authorization: Bearer {token}\r\n");
        Ok(())
    }

    /// Sends one request on a new connection.
    pub async fn request(
        &self,
        at: usize,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<Response> {
        let (target, bearer) =
            (self.targets.get(at).context("no such listener")?, lock(&self.bearer).clone());
        let path = format!("/api/v1{path}");
        let pending = async {
            target.connect().await?.request(method, &path, &bearer, body.as_bytes()).await
        };
        timeout(RESPONSE_TIMEOUT, pending).await.context("timed out waiting for a response")?
    }

    /// Returns the member list as the leader sees it. Fails if there is no leader.
    pub async fn members(&self, at: usize) -> anyhow::Result<Value> {
        let pending = self.request(at, "GET", "/cluster/members?consistency=linearizable", "");
        let response = timeout(CONNECT_TIMEOUT, pending)
            .await
            .context("timed out waiting for a response")??;
        Ok(serde_json::from_slice(&response.success()?)?)
    }

    async fn renew(&self) -> anyhow::Result<()> {
        let body = json!({"refreshToken": *lock(&self.refresh)}).to_string();
        let mut last = None;
        for at in 0..MEMBERS {
            match self.request(at, "POST", "/auth/refresh", &body).await.and_then(Response::success)
            {
                Ok(response) => return self.session(&response),
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("no listener")?)
    }
}

/// The outcome that a response reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Committed as the event with this sequence number. A member that has not applied it yet
    /// reports none.
    Acked(Option<u64>),
    /// Not executed.
    Refused,
    /// Not executed, because the name is taken.
    Taken,
    /// It may have been executed.
    Unknown,
}

/// A write as its caller saw it; times in µs since the load started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    pub caller: u32,
    /// The caller's own sequence number.
    pub n: u32,
    /// The contested name, if other callers compete for it.
    pub rival: Option<u64>,
    /// Before its first byte was sent.
    pub sent_us: u64,
    /// After the response was read or timed out.
    pub done_us: u64,
    pub outcome: Outcome,
}

/// A caller: one connection, one write at a time.
pub struct Caller {
    id: u32,
    n: u32,
    listener: usize,
    connection: Option<Connection>,
}

/// A write request.
struct Command {
    method: &'static str,
    path: String,
    body: String,
    rival: Option<u64>,
}

/// The callers' writes and reads, and their responses.
pub struct Load {
    pub listeners: Arc<Listeners>,
    begin: Instant,
    callers: AtomicU32,
    ledger: Mutex<Vec<Write>>,
    violations: Mutex<Vec<String>>,
    /// The highest acknowledged sequence number.
    acked_seq: AtomicU64,
    acks: AtomicU64,
    /// Acknowledgements per listener.
    acks_by: [AtomicU64; MEMBERS],
    last_us: AtomicU64,
    longest_us: AtomicU64,
    /// Tenants and names of nodes that are never deleted.
    permanent_nodes: Mutex<Vec<(String, String)>>,
    rival: AtomicU64,
    /// One bit per listener that returned `disk_full`.
    full: AtomicU32,
    /// Number of successful linearizable reads.
    pub reads: AtomicU64,
    stop: AtomicBool,
}

fn name_of(caller: u32, n: u32) -> String {
    format!("n{caller}-{n}")
}

/// Returns the request body of a node. `large` adds about 2 KiB, so that the log needs new segments
/// during the run.
fn node(name: &str, caller: u32, n: u32, large: bool) -> String {
    let mut key = [0x5a; 32];
    let id = (u64::from(caller) << 32 | u64::from(n)).to_le_bytes();
    key.iter_mut().zip(id).for_each(|(to, from)| *to = from);
    let key = base64::engine::general_purpose::STANDARD.encode(key);
    let tags: Vec<String> =
        (0..if large { TAGS } else { 0 }).map(|tag| format!("{tag:0>60}")).collect();
    json!({"cvlan": "net", "name": name, "wgPublicKey": key, "tags": tags}).to_string()
}

impl Load {
    /// Creates a load without writers.
    pub fn new(listeners: Listeners) -> Arc<Self> {
        Arc::new(Self {
            listeners: Arc::new(listeners),
            begin: Instant::now(),
            callers: AtomicU32::new(1),
            ledger: Mutex::default(),
            violations: Mutex::default(),
            acked_seq: AtomicU64::new(0),
            acks: AtomicU64::new(0),
            acks_by: Default::default(),
            last_us: AtomicU64::new(0),
            longest_us: AtomicU64::new(0),
            permanent_nodes: Mutex::default(),
            rival: AtomicU64::new(1),
            full: AtomicU32::new(0),
            reads: AtomicU64::new(0),
            stop: AtomicBool::new(false),
        })
    }

    /// Creates a tenant with a CVLAN.
    pub async fn tenant(&self, name: &str) -> anyhow::Result<()> {
        self.listeners
            .request(0, "POST", "/tenants", &json!({"slug": name}).to_string())
            .await?
            .success()?;
        let net = json!({"name": "net", "ipv4Cidr": "10.0.0.0/8"}).to_string();
        self.listeners
            .request(0, "POST", &format!("/tenants/{name}/cvlans"), &net)
            .await?
            .success()?;
        Ok(())
    }

    /// Starts `writers` writers, and a rival and a reader for each listener.
    pub async fn start(
        self: &Arc<Self>,
        writers: usize,
        seed: u64,
    ) -> anyhow::Result<Vec<JoinHandle<()>>> {
        self.tenant(SHARED).await?;
        let mut tasks = Vec::new();
        for writer in 0..writers {
            let tenant = format!("tenant{writer}");
            self.tenant(&tenant).await?;
            tasks.push(tokio::spawn(self.clone().writer(
                tenant,
                writer % MEMBERS,
                Rng(seed ^ writer as u64),
            )));
        }
        for listener in 0..MEMBERS {
            tasks.push(tokio::spawn(
                self.clone().rival(listener, Rng(seed ^ (listener as u64) << 32)),
            ));
            tasks.push(tokio::spawn(
                self.clone().reader(listener, Rng(seed ^ (listener as u64) << 40)),
            ));
        }
        tasks.push(tokio::spawn(self.clone().renewer()));
        Ok(tasks)
    }

    /// Stops issuing writes.
    pub fn stop(&self) {
        self.stop.store(true, SeqCst);
    }

    fn stopped(&self) -> bool {
        self.stop.load(SeqCst)
    }

    /// Returns the µs since the load started.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.begin.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    /// All writes so far.
    pub fn writes(&self) -> Vec<Write> {
        lock(&self.ledger).clone()
    }

    /// Returns the responses that violated a guarantee.
    pub fn violations(&self) -> Vec<String> {
        lock(&self.violations).clone()
    }

    fn record_violation(&self, what: String) {
        eprintln!("VIOLATION: {what}");
        lock(&self.violations).push(what);
    }

    /// Writes acknowledged so far.
    pub fn acks(&self) -> u64 {
        self.acks.load(SeqCst)
    }

    /// Returns the number of writes acknowledged through one listener.
    pub fn acks_by(&self, listener: usize) -> u64 {
        self.acks_by.get(listener).map_or(0, |acks| acks.load(SeqCst))
    }

    /// Returns true if the listener returned `disk_full` since the previous call.
    pub fn full(&self, listener: usize) -> bool {
        self.full.fetch_and(!(1 << listener), SeqCst) & (1 << listener) != 0
    }

    /// Restarts the measurement of write pauses.
    pub fn reset_pause(&self) {
        self.last_us.store(self.now_us(), SeqCst);
        self.longest_us.store(0, SeqCst);
    }

    /// Returns the longest time without an acknowledged write since the measurement started.
    pub fn pause(&self) -> Duration {
        let open = self.now_us().saturating_sub(self.last_us.load(SeqCst));
        Duration::from_micros(self.longest_us.load(SeqCst).max(open))
    }

    fn acked(&self, listener: usize, seq: Option<u64>) {
        let now_us = self.now_us();
        let last_us = self.last_us.swap(now_us, SeqCst);
        self.longest_us.fetch_max(now_us.saturating_sub(last_us), SeqCst);
        self.acked_seq.fetch_max(seq.unwrap_or(0), SeqCst);
        self.acks.fetch_add(1, SeqCst);
        if let Some(acks) = self.acks_by.get(listener) {
            acks.fetch_add(1, SeqCst);
        }
    }

    /// Creates a caller for a listener.
    pub fn caller(&self, listener: usize) -> Caller {
        Caller { id: self.callers.fetch_add(1, SeqCst), n: 0, listener, connection: None }
    }

    /// Connects if not connected. Returns false if the connection fails.
    pub async fn ensure_connected(&self, caller: &mut Caller) -> bool {
        if caller.connection.is_none()
            && let Some(target) = self.listeners.targets.get(caller.listener)
            && let Ok(Ok(connection)) = timeout(CONNECT_TIMEOUT, target.connect()).await
        {
            caller.connection = Some(connection);
        }
        caller.connection.is_some()
    }

    /// Creates a node that is never deleted, named after the caller and its number.
    pub async fn create_permanent(&self, caller: &mut Caller, tenant: &str, large: bool) -> Write {
        let write = self.create(caller, tenant, large).await;
        if let Outcome::Acked(_) = write.outcome {
            self.permanent_nodes(tenant, name_of(write.caller, write.n));
        }
        write
    }

    /// Creates a node in a tenant.
    async fn create(&self, caller: &mut Caller, tenant: &str, large: bool) -> Write {
        let (id, n) = (caller.id, caller.n + 1);
        let body = node(&name_of(id, n), id, n, large);
        self.write(
            caller,
            Command { method: "POST", path: format!("/tenants/{tenant}/nodes"), body, rival: None },
        )
        .await
    }

    /// Sends a write and records its outcome. Without a connection, nothing is sent.
    async fn write(&self, caller: &mut Caller, command: Command) -> Write {
        caller.n += 1;
        let sent_us = self.now_us();
        let record = |outcome| Write {
            caller: caller.id,
            n: caller.n,
            rival: command.rival,
            sent_us,
            done_us: self.now_us(),
            outcome,
        };
        let Some(mut connection) = caller.connection.take() else {
            return record(Outcome::Refused);
        };
        let headers = format!(
            "{}X-Request-Id: tw{}-{}\r\n",
            lock(&self.listeners.bearer),
            caller.id,
            caller.n
        );
        let path = format!("/api/v1{}", command.path);
        let pending = timeout(
            RESPONSE_TIMEOUT,
            connection.request(command.method, &path, &headers, command.body.as_bytes()),
        )
        .await;
        let write = record(match &pending {
            Ok(Ok(response)) => self.classify(caller.listener, response, &command),
            Ok(Err(_)) | Err(_) => Outcome::Unknown,
        });
        if let Ok(Ok(response)) = pending
            && response
                .header("connection")
                .is_none_or(|value| !value.eq_ignore_ascii_case("close"))
        {
            caller.connection = Some(connection);
        }
        if let Outcome::Acked(seq) = write.outcome {
            self.acked(caller.listener, seq);
        }
        lock(&self.ledger).push(write);
        write
    }

    fn classify(&self, listener: usize, response: &Response, command: &Command) -> Outcome {
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        let code = body.get("code").and_then(Value::as_str).unwrap_or_default();
        match (response.status, code) {
            (200..300, _) => {
                let seq = response
                    .header("cvlan-checkpoint")
                    .and_then(|c| c.split_once('.')?.1.parse().ok());
                if seq.is_none() {
                    self.record_violation(format!(
                        "an acknowledgement has no checkpoint: {}",
                        response.head
                    ));
                }
                Outcome::Acked(seq)
            }
            // The write is committed, but not yet visible on this member.
            (503, "view_behind") => Outcome::Acked(None),
            (503, "outcome_unknown" | "stopping") => Outcome::Unknown,
            (503, "disk_full") => {
                self.full.fetch_or(1 << listener, SeqCst);
                Outcome::Refused
            }
            (
                503,
                "no_leader" | "busy" | "member_behind" | "member_removed" | "member_not_allowed",
            ) => Outcome::Refused,
            (409, _) if command.rival.is_some() => Outcome::Taken,
            // A lagging member does not know the node or the tenant yet.
            (404, _) => Outcome::Refused,
            (status, _) => {
                self.record_violation(format!(
                    "{} {} {}: {status} {body}",
                    command.method, command.path, command.body
                ));
                Outcome::Unknown
            }
        }
    }

    async fn pace(&self, rng: &mut Rng, write: Option<&Write>) {
        match write.map(|write| write.outcome) {
            Some(Outcome::Acked(_) | Outcome::Taken) => {
                sleep(Duration::from_millis(PACE_MS.0 + rng.below(PACE_MS.1 - PACE_MS.0))).await;
            }
            _ => sleep(RETRY_DELAY).await,
        }
    }

    /// Creates nodes; every fourth is deleted later.
    async fn writer(self: Arc<Self>, tenant: String, listener: usize, mut rng: Rng) {
        let mut caller = self.caller(listener);
        let mut to_delete: Option<String> = None;
        while !self.stopped() {
            if !self.ensure_connected(&mut caller).await {
                self.pace(&mut rng, None).await;
                continue;
            }
            let write = match (caller.n + 1) % 4 {
                0 => {
                    let write = self.create(&mut caller, &tenant, true).await;
                    if let Outcome::Acked(_) = write.outcome {
                        to_delete = Some(name_of(caller.id, write.n));
                    }
                    write
                }
                3 if to_delete.is_some() => {
                    let path =
                        format!("/tenants/{tenant}/nodes/{}", to_delete.take().unwrap_or_default());
                    self.write(
                        &mut caller,
                        Command { method: "DELETE", path, body: String::new(), rival: None },
                    )
                    .await
                }
                _ => self.create_permanent(&mut caller, &tenant, true).await,
            };
            self.pace(&mut rng, Some(&write)).await;
        }
    }

    /// Records a permanent node. Readers query only the newest few.
    fn permanent_nodes(&self, tenant: &str, name: String) {
        let mut permanent_nodes = lock(&self.permanent_nodes);
        if permanent_nodes.len() >= 64 {
            permanent_nodes.remove(0);
        }
        permanent_nodes.push((tenant.to_owned(), name));
    }

    /// Competes with the other rivals for the same names.
    async fn rival(self: Arc<Self>, listener: usize, mut rng: Rng) {
        let mut caller = self.caller(listener);
        while !self.stopped() {
            if !self.ensure_connected(&mut caller).await {
                self.pace(&mut rng, None).await;
                continue;
            }
            let k = self.rival.load(SeqCst);
            let body = node(&format!("rival-{k}"), caller.id, caller.n + 1, false);
            let path = format!("/tenants/{SHARED}/nodes");
            let write = self
                .write(&mut caller, Command { method: "POST", path, body, rival: Some(k) })
                .await;
            if let Outcome::Acked(_) | Outcome::Taken = write.outcome {
                self.rival.fetch_max(k + 1, SeqCst);
            }
            self.pace(&mut rng, Some(&write)).await;
        }
    }

    /// Checks that each read reflects every write acknowledged before it was sent.
    async fn reader(self: Arc<Self>, listener: usize, mut rng: Rng) {
        let mut connection: Option<Connection> = None;
        while !self.stopped() {
            sleep(Duration::from_millis(PACE_MS.0 + rng.below(PACE_MS.1))).await;
            // Pick first: then the picked node was acknowledged before `at_least`.
            let picked = rng.pick(lock(&self.permanent_nodes).iter()).cloned();
            let at_least = self.acked_seq.load(SeqCst);
            let (Some((tenant, name)), Some(target)) =
                (picked, self.listeners.targets.get(listener))
            else {
                continue;
            };
            let path = format!("/api/v1/tenants/{tenant}/nodes/{name}?consistency=linearizable");
            let pending = async {
                let mut open = match connection.take() {
                    Some(open) => open,
                    None => target.connect().await?,
                };
                let bearer = lock(&self.listeners.bearer).clone();
                let response = open.request("GET", &path, &bearer, b"").await?;
                connection = Some(open);
                anyhow::Ok(response)
            };
            let Ok(Ok(response)) = timeout(RESPONSE_TIMEOUT, pending).await else { continue };
            let seen = response
                .header("cvlan-checkpoint")
                .and_then(|c| c.split_once('.')?.1.parse::<u64>().ok());
            match response.status {
                200 if seen.is_some_and(|seen| seen >= at_least) => {
                    self.reads.fetch_add(1, SeqCst);
                }
                503 => sleep(RETRY_DELAY).await,
                status => self.record_violation(format!(
                    "a linearizable read of {tenant}/{name} through listener {} returned \
                     {status} at event {seen:?}, but event {at_least} was acknowledged before \
                     the request",
                    listener + 1
                )),
            }
        }
    }

    async fn renewer(self: Arc<Self>) {
        let mut renewed = Instant::now();
        while !self.stopped() {
            sleep(RETRY_DELAY * 10).await;
            if renewed.elapsed() > RENEW_INTERVAL && self.listeners.renew().await.is_ok() {
                renewed = Instant::now();
            }
        }
    }

    /// Waits until new writes have succeeded through every listener.
    pub async fn progress(&self, limit: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + limit;
        for listener in 0..MEMBERS {
            // Writes that were already in flight may be counted.
            let wanted = self.acks_by(listener) + 5;
            while self.acks_by(listener) < wanted {
                if Instant::now() > end {
                    bail!(
                        "no write was acknowledged through listener {} within {limit:?}",
                        listener + 1
                    );
                }
                sleep(Duration::from_millis(5)).await;
            }
        }
        Ok(())
    }
}
