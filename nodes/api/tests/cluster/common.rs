//! Controllers as processes that form a cluster, and requests to them.

pub use cvlan_testkit::{Member, free_ports};

use cvlan_testkit::{AgentListener as _, announced, http_client, until};
use reqwest::{Client, Method};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// Members by the order in which they came: founder, m2, m3.
pub struct Cluster {
    pub members: Vec<Member>,
    pub http: Client,
    pub token: String,
    /// The newest that was seen anywhere.
    pub seen: String,
    _dir: TempDir,
}

/// An answer, read whole.
#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    pub checkpoint: String,
    pub body: Value,
}

impl Answer {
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
    /// One member, and its superadmin's session.
    pub async fn founded(flags: &[&str]) -> Self {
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
        let answer =
            cluster.ask(0, Method::POST, "/auth/login", Some(body)).await.unwrap().expect(200);
        cluster.token = answer.body["accessToken"].as_str().unwrap().to_owned();
        cluster
    }

    pub fn folder(&self, name: &str) -> PathBuf {
        self._dir.path().join(name)
    }

    /// A join token from any member.
    pub async fn admit(&mut self, at: usize, name: &str) -> String {
        let made = self.post(at, "/cluster/members", json!({"name": name})).await.expect(201);
        made.body["joinToken"].as_str().unwrap().to_owned()
    }

    /// Three that vote.
    pub async fn three() -> Self {
        Self::three_with(&[]).await
    }

    /// The same, each with further flags.
    pub async fn three_with(flags: &[&str]) -> Self {
        let mut cluster = Self::founded(flags).await;
        for name in ["m2", "m3"] {
            let token = cluster.admit(0, name).await;
            let member =
                Member::start_with(cluster.folder(name), free_ports(), Some(&token), flags);
            cluster.members.push(member);
        }
        cluster.until("three vote", |c| voters(c) == 3).await;
        cluster
    }

    /// Waits until the list of members, as any that runs tells it, is as it is wanted.
    pub async fn until(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        self.until_at(0..self.members.len(), what, holds).await
    }

    /// The same, as one of these tells it.
    pub async fn until_at(
        &self,
        at: std::ops::Range<usize>,
        what: &str,
        holds: impl Fn(&Value) -> bool,
    ) -> Value {
        let look = async || {
            let mut last = Value::Null;
            for at in at.clone().filter(|at| self.members[*at].runs()) {
                let Ok(answer) = self.ask(at, Method::GET, "/cluster/members", None).await else {
                    continue;
                };
                if answer.status == 200 && holds(&answer.body) {
                    return Ok(answer.body);
                }
                last = answer.body;
            }
            Err(last.to_string())
        };
        until(what, look).await
    }

    /// Waits until every member that runs says that these nodes are online, and these are not.
    pub async fn until_online(&self, online: &[&str], offline: &[&str]) {
        for at in (0..self.members.len()).filter(|at| self.members[*at].runs()) {
            for (name, wanted) in
                online.iter().map(|n| (n, true)).chain(offline.iter().map(|n| (n, false)))
            {
                let path = format!("/tenants/acme/nodes/{name}");
                let look = async || {
                    let answer = self.ask(at, Method::GET, &path, None).await.unwrap().expect(200);
                    if answer.body["online"] == wanted {
                        Ok(())
                    } else {
                        Err(answer.body.to_string())
                    }
                };
                until(&format!("member {at} says online: {wanted}"), look).await;
            }
        }
    }

    /// The place of the one that leads.
    pub async fn leader(&self) -> usize {
        let found = self.until("one leads", |c| roles(c).iter().any(|(_, r)| r == "leader")).await;
        let name = roles(&found).into_iter().find(|(_, role)| role == "leader").unwrap().0;
        ["founder", "m2", "m3"].iter().position(|n| *n == name).unwrap()
    }

    /// One request to one member.
    pub async fn ask(
        &self,
        at: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> reqwest::Result<Answer> {
        self.ask_fresh(at, method, path, body, "").await
    }

    pub async fn ask_fresh(
        &self,
        at: usize,
        method: Method,
        path: &str,
        body: Option<Value>,
        checkpoint: &str,
    ) -> reqwest::Result<Answer> {
        let url = format!("https://127.0.0.1:{}/api/v1{path}", self.members[at].ports[0]);
        let mut request = self
            .http
            .request(method, url)
            .bearer_auth(&self.token)
            .header("accept", "application/json");
        if !checkpoint.is_empty() {
            request = request.header("cvlan-checkpoint", checkpoint);
        }
        if let Some(body) = body {
            request = request.json(&body);
        }
        let response = request.send().await?;
        let header =
            response.headers().get("cvlan-checkpoint").map(|v| v.to_str().unwrap().to_owned());
        let (status, text) = (response.status().as_u16(), response.text().await?);
        let body = serde_json::from_str(&text).unwrap_or(Value::Null);
        Ok(Answer { status, checkpoint: header.unwrap_or_default(), body })
    }

    /// POST under an `Idempotency-Key`; `true` = the answer was given before.
    pub async fn keyed(&self, at: usize, path: &str, key: &str, body: &Value) -> (bool, Answer) {
        let url = format!("https://127.0.0.1:{}/api/v1{path}", self.members[at].ports[0]);
        let request =
            self.http.post(url).bearer_auth(&self.token).header("idempotency-key", key).json(body);
        let response = request.send().await.unwrap();
        let header =
            |name: &str| response.headers().get(name).map(|v| v.to_str().unwrap().to_owned());
        let (replayed, checkpoint) =
            (header("idempotency-replayed"), header("cvlan-checkpoint").unwrap_or_default());
        let (status, text) = (response.status().as_u16(), response.text().await.unwrap());
        let body = serde_json::from_str(&text).unwrap_or(Value::Null);
        (replayed.as_deref() == Some("true"), Answer { status, checkpoint, body })
    }

    /// A write; its checkpoint is what later reads want to see.
    pub async fn post(&mut self, at: usize, path: &str, body: Value) -> Answer {
        let answer = self.ask(at, Method::POST, path, Some(body)).await.unwrap();
        if !answer.checkpoint.is_empty() {
            self.seen.clone_from(&answer.checkpoint);
        }
        answer
    }

    /// A read that sees what was seen.
    pub async fn get(&self, at: usize, path: &str) -> Answer {
        self.ask_fresh(at, Method::GET, path, None, &self.seen).await.unwrap()
    }
}

/// As an operator copies the keys of a member that runs, which may replace a file meanwhile: again,
/// where one is gone.
pub fn keys_copy(dir: &Path, to: &Path) {
    let copied =
        || Command::new("cp").arg("-rT").arg(dir.join("keys")).arg(to).status().unwrap().success();
    assert!((0..20).any(|_| copied()));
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

/// How many vote.
pub fn voters(list: &Value) -> usize {
    list["items"].as_array().into_iter().flatten().filter(|m| m["voter"] == true).count()
}
