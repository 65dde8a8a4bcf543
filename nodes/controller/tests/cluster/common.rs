//! Fixtures: a cluster of controller processes, and requests to it.

pub use cvlan_testkit::{Member, free_ports};

use cvlan_testkit::{
    AgentListener as _, announced, http_client, is_transient, random, until, until_blocking,
};
use reqwest::{Client, Method, RequestBuilder};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The members in join order: founder, m2, m3.
pub struct Cluster {
    pub members: Vec<Member>,
    pub http: Client,
    pub token: String,
    /// The latest checkpoint seen on any member.
    pub seen: String,
    _dir: TempDir,
}

/// A fully read response.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: u16,
    pub checkpoint: String,
    pub location: String,
    /// The controller had already applied this request.
    pub replayed: bool,
    /// How many times the request was sent.
    pub attempts: usize,
    pub body: Value,
}

/// Sends a request exactly once, for tests that expect the cluster to be unavailable.
pub async fn send_once(request: RequestBuilder) -> reqwest::Result<Response> {
    let response = request.send().await?;
    let header = |name: &str| {
        response.headers().get(name).map_or("", |value| value.to_str().unwrap()).to_owned()
    };
    let (checkpoint, location) = (header("cvlan-checkpoint"), header("location"));
    let replayed = header("idempotency-replayed") == "true";
    let status = response.status().as_u16();
    let body = serde_json::from_str(&response.text().await?).unwrap_or_default();
    Ok(Response { status, checkpoint, location, replayed, attempts: 1, body })
}

/// Retries a request for as long as an election prevents its final response. A write must be
/// idempotent, or have an idempotency key.
pub async fn send(request: RequestBuilder) -> Response {
    let mut attempts = 0;
    let attempt = || {
        attempts += 1;
        Response::try_send(request.try_clone().unwrap())
    };
    let response = until(&format!("a final response to {request:?}"), attempt).await;
    Response { attempts, ..response }
}

pub fn with_idempotency_key(request: RequestBuilder) -> RequestBuilder {
    request.header("idempotency-key", hex::encode(random::<16>()))
}

/// The value of a metric without labels.
pub async fn metric(http: &Client, port: u16, name: &str) -> u64 {
    let response = http.get(format!("http://127.0.0.1:{port}/metrics")).send().await.unwrap();
    let text = response.text().await.unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.unwrap_or_else(|| panic!("no {name}: {text}")).parse().unwrap()
}

impl Response {
    /// One attempt. An `Err` means that the request has to be sent again.
    pub async fn try_send(request: RequestBuilder) -> Result<Self, String> {
        let response = send_once(request).await.map_err(|error| format!("{error:?}"))?;
        let is_final = !is_transient(response.status, &response.body);
        if is_final { Ok(response) } else { Err(response.body.to_string()) }
    }

    /// Returns true if no earlier request had this idempotency key.
    pub fn is_first(&self) -> bool {
        !self.replayed || self.attempts > 1
    }

    #[track_caller]
    pub fn expect(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.body);
        self
    }

    #[track_caller]
    pub fn problem(self, status: u16, code: &str) -> Self {
        assert_eq!(
            (self.status, self.body["code"].as_str().unwrap_or_default()),
            (status, code),
            "{}",
            self.body
        );
        self
    }
}

impl Cluster {
    /// Bootstraps a single-member cluster and logs in as its superadmin.
    pub async fn bootstrap(flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let founder = Member::start_with(dir.path().join("founder"), free_ports(), None, flags);
        let password = announced(&founder.lines, "superadmin     admin").unwrap();
        let http = http_client(&founder.ca_pem());
        let mut cluster = Self {
            members: vec![founder],
            http,
            token: String::new(),
            seen: String::new(),
            _dir: dir,
        };
        let body = json!({"name": "admin", "password": password});
        let response = cluster.login(0, &body).await.expect(200);
        cluster.token = response.body["accessToken"].as_str().unwrap().to_owned();
        cluster
    }

    pub fn dir(&self, name: &str) -> PathBuf {
        self._dir.path().join(name)
    }

    /// Gets a join token from the member at `at`.
    pub async fn admit(&mut self, at: usize, name: &str) -> String {
        let made = self.post(at, "/cluster/members", json!({"name": name})).await.expect(201);
        made.body["joinToken"].as_str().unwrap().to_owned()
    }

    /// Starts a cluster of three voters.
    pub async fn three() -> Self {
        Self::three_with(&[]).await
    }

    /// Like `three`, with extra flags for each controller.
    pub async fn three_with(flags: &[&str]) -> Self {
        let mut cluster = Self::bootstrap(flags).await;
        for name in ["m2", "m3"] {
            let token = cluster.admit(0, name).await;
            let member = Member::start_with(cluster.dir(name), free_ports(), Some(&token), flags);
            cluster.members.push(member);
        }
        cluster.until("there are three voters", |c| voters(c) == 3).await;
        cluster
    }

    /// Waits until the member list from any running member satisfies `holds`.
    pub async fn until(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.until_at(0..self.members.len(), what, holds).await
    }

    /// Like `until`, but queries only these members.
    pub async fn until_at(
        &self,
        at: std::ops::Range<usize>,
        what: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Value {
        let check = async || {
            let mut last = Value::Null;
            for at in at.clone().filter(|at| self.members[*at].is_running()) {
                let Ok(response) =
                    self.send_request(at, Method::GET, "/cluster/members", None).await
                else {
                    continue;
                };
                if response.status == 200 && holds(&response.body) {
                    return Ok(response.body);
                }
                last = response.body;
            }
            Err(last.to_string())
        };
        until(what, check).await
    }

    /// Waits until every running member reports these nodes as online and those as offline.
    pub async fn until_online(&self, online: &[&str], offline: &[&str]) {
        for at in (0..self.members.len()).filter(|at| self.members[*at].is_running()) {
            for (name, wanted) in
                online.iter().map(|n| (n, true)).chain(offline.iter().map(|n| (n, false)))
            {
                let path = format!("/tenants/acme/nodes/{name}");
                let check = async || {
                    let response = self.get(at, &path).await.expect(200);
                    if response.body["online"] == wanted {
                        Ok(())
                    } else {
                        Err(response.body.to_string())
                    }
                };
                until(&format!("member {at} reports online: {wanted}"), check).await;
            }
        }
    }

    /// The index of the leader.
    pub async fn leader(&self) -> usize {
        let found = self.until("one leads", |c| roles(c).iter().any(|(_, r)| r == "leader")).await;
        let name = roles(&found).into_iter().find(|(_, role)| role == "leader").unwrap().0;
        ["founder", "m2", "m3"].iter().position(|n| *n == name).unwrap()
    }

    /// Makes this cluster member the leader, by a request to the one at `at`.
    pub async fn transfer_leader(&mut self, at: usize, to: &str) {
        let transfer = async || {
            let response = self.post(at, "/cluster/transfer-leader", json!({ "to": to })).await;
            // An election can make the target seem behind, or overtake the transfer.
            if response.body["code"] == "member_behind" {
                return Err(response.body.to_string());
            }
            let leader = response.expect(200).body;
            assert_eq!(leader["role"], "leader");
            let list = self.get(at, "/cluster/members?consistency=linearizable").await.expect(200);
            let leads = roles(&list.body).contains(&(to.into(), "leader".into()));
            if leader["name"] == to && leads { Ok(()) } else { Err(list.body.to_string()) }
        };
        until(&format!("{to} leads"), transfer).await;
    }

    /// Removes a cluster member while all voters run. After a pause they briefly seem unresponsive.
    pub async fn remove(&mut self, at: usize, name: &str) {
        let remove = async || {
            let response = self.delete(at, &format!("/cluster/members/{name}")).await;
            match response.body["code"].as_str() {
                Some("quorum_would_be_lost" | "member_behind") => Err(response.body.to_string()),
                _ => Ok(response),
            }
        };
        until(&format!("{name} is removed"), remove).await.expect(204);
    }

    /// Waits until `/readyz` has this status and contains this text.
    pub async fn until_readiness(&self, at: usize, status: u16, text: &str) {
        let url = format!("http://127.0.0.1:{}/readyz", self.members[at].ports[2]);
        let check = async || {
            let response = self.http.get(&url).send().await.map_err(|e| e.to_string())?;
            let found = (response.status(), response.text().await.unwrap());
            if found.0 == status && found.1.contains(text) { Ok(()) } else { Err(found.1) }
        };
        until(&format!("member {at} reports: {text}"), check).await;
    }

    /// Verifies the logs of the first three cluster members, and waits until they are equal.
    pub async fn until_logs_are_equal(&mut self) {
        let compare = async || {
            let mut ends = Vec::new();
            for at in 0..3 {
                let report = self.post(at, "/log/verify", json!({})).await.expect(200).body;
                assert_eq!(report["ok"], true, "{report}");
                ends.push((report["events"].clone(), report["root"].clone()));
            }
            if ends.iter().all(|end| *end == ends[0]) { Ok(()) } else { Err(format!("{ends:?}")) }
        };
        until("all logs have the same root", compare).await;
    }

    pub fn url(&self, at: usize, path: &str) -> String {
        format!("https://127.0.0.1:{}/api/v1{path}", self.members[at].ports[0])
    }

    /// A request of the superadmin to one cluster member.
    pub fn request(&self, at: usize, method: Method, path: &str) -> RequestBuilder {
        let request = self.http.request(method, self.url(at, path));
        request.bearer_auth(&self.token).header("accept", "application/json")
    }

    /// Sends one request, exactly once.
    pub async fn send_request(
        &self,
        at: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> reqwest::Result<Response> {
        let request = self.request(at, method, path);
        send_once(if let Some(body) = body { request.json(&body) } else { request }).await
    }

    pub async fn login(&self, at: usize, body: &Value) -> Response {
        send(self.http.post(self.url(at, "/auth/login")).json(body)).await
    }

    /// POST with this idempotency key.
    pub async fn keyed(&self, at: usize, path: &str, key: &str, body: &Value) -> Response {
        send(self.request(at, Method::POST, path).header("idempotency-key", key).json(body)).await
    }

    /// A write that is retried across elections. Later reads wait for its checkpoint.
    pub async fn write(&mut self, at: usize, method: Method, path: &str, body: Value) -> Response {
        let mut request = self.request(at, method, path);
        // The response to a checkpoint cannot be replayed, and a second checkpoint is harmless.
        if path != "/log/checkpoint" {
            request = with_idempotency_key(request);
        }
        let response = send(if body.is_null() { request } else { request.json(&body) }).await;
        if !response.checkpoint.is_empty() {
            self.seen.clone_from(&response.checkpoint);
        }
        response
    }

    pub async fn post(&mut self, at: usize, path: &str, body: Value) -> Response {
        let create = async || {
            let response = self.write(at, Method::POST, path, body.clone()).await;
            if response.body["shownOnce"] != true {
                return Ok(response);
            }
            // Only the lost response had the secret, so the token or key is replaced.
            self.delete(at, response.location.strip_prefix("/api/v1").unwrap()).await.expect(204);
            Err("the secret was lost".to_owned())
        };
        until(path, create).await
    }

    pub async fn delete(&mut self, at: usize, path: &str) -> Response {
        self.write(at, Method::DELETE, path, Value::Null).await
    }

    /// A read that sees all earlier writes.
    pub async fn get(&self, at: usize, path: &str) -> Response {
        self.get_at_least(at, path, &self.seen).await
    }

    /// A read that sees this checkpoint, unless it is empty.
    pub async fn get_at_least(&self, at: usize, path: &str, checkpoint: &str) -> Response {
        let mut request = self.request(at, Method::GET, path);
        if !checkpoint.is_empty() {
            request = request.header("cvlan-checkpoint", checkpoint);
        }
        send(request).await
    }
}

/// Copies the keys of a running member as an operator would. Retries if a file is replaced during
/// the copy.
pub fn copy_keys(dir: &Path, to: &Path) {
    until_blocking("the keys are copied", || {
        let status = Command::new("cp").arg("-rT").arg(dir.join("keys")).arg(to).status().unwrap();
        if status.success() { Ok(()) } else { Err(status.to_string()) }
    });
}

/// Name and role of each member in the list.
pub fn roles(list: &Value) -> Vec<(String, String)> {
    let text = |m: &Value, key: &str| m[key].as_str().unwrap_or_default().to_owned();
    list["items"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|m| (text(m, "name"), text(m, "role")))
        .collect()
}

/// The number of voters.
pub fn voters(list: &Value) -> usize {
    list["items"].as_array().into_iter().flatten().filter(|m| m["voter"] == true).count()
}
