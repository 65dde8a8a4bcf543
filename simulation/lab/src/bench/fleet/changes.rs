//! The changes that administrators make while the fleet is connected. Every tenth is in the largest tenant.

use super::slug;
use crate::bench::process::headers;
use crate::bench::wire::Target;
use anyhow::Context;
use cvlan_testkit::wg_key;
use serde_json::{Value, json};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, JoinSet};

/// Each tenant's device whose tags and endpoints change.
pub(super) const DEVICE: &str = "printer";
const CHANGE_INTERVAL: Duration = Duration::from_millis(100);

/// A committed change.
pub(super) struct Change {
    kind: &'static str,
    pub(super) tenant: usize,
    /// Its event.
    pub(super) seq: u64,
    pub(super) sent: SystemTime,
    response_time: Duration,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "a new {} in {} (event {}, response after {} ms)",
            self.kind,
            slug(self.tenant),
            self.seq,
            self.response_time.as_millis()
        )
    }
}

struct Edit {
    kind: &'static str,
    method: &'static str,
    resource: String,
    body: Value,
}

impl Edit {
    fn rule(rule: Value) -> Self {
        Self {
            kind: "rule",
            method: "PATCH",
            resource: "policy".to_owned(),
            body: json!({"setRules": [rule]}),
        }
    }

    /// The five kinds take turns, also within the largest tenant.
    fn nth(phase: &str, n: usize) -> Self {
        let name = format!("{phase}-{n}");
        let team = format!("team{}", n % 499);
        let create = |kind, resource: &str, body| Self {
            kind,
            method: "POST",
            resource: resource.to_owned(),
            body,
        };
        let update =
            |kind, body| Self { kind, method: "PATCH", resource: format!("nodes/{DEVICE}"), body };
        match (n + n / 10) % 5 {
            0 => Self::rule(
                json!({"name": name, "allow": ["tcp/8080"], "from": [format!("tag:{team}")], "to": [format!("tag:role{}+tag:env{}", n % 19, n % 3)]}),
            ),
            1 => create(
                "node",
                "nodes",
                json!({"cvlan": "net", "name": name, "wgPublicKey": wg_key(), "tags": [team]}),
            ),
            2 => update("tag", json!({"tags": [team, name]})),
            3 => {
                create("DNS record", "names", json!({"cvlan": "net", "name": name, "to": [DEVICE]}))
            }
            _ => update(
                "endpoint",
                json!({"endpoints": [format!("192.0.2.{}:{}", phase.len(), 1 + n % 65_535)]}),
            ),
        }
    }
}

#[derive(serde::Deserialize)]
struct Written {
    revision: String,
}

/// An administrator of all tenants.
#[derive(Clone)]
pub(super) struct Writer {
    target: Arc<Target>,
    bearer: String,
}

impl Writer {
    pub(super) fn new(target: Target, bearer: String) -> Self {
        Self { target: Arc::new(target), bearer }
    }

    async fn write(self, tenant: usize, edit: Edit) -> anyhow::Result<Change> {
        let path = format!("/api/v1/tenants/{}/{}", slug(tenant), edit.resource);
        let sent = SystemTime::now();
        let response = self
            .target
            .once(edit.method, &path, &headers(&self.bearer), edit.body.to_string().as_bytes())
            .await;
        let written: Written =
            serde_json::from_slice(&response.context(path)?).context(edit.kind)?;
        Ok(Change {
            kind: edit.kind,
            tenant,
            seq: written.revision.parse()?,
            sent,
            response_time: sent.elapsed()?,
        })
    }

    /// Adds a rule that matches every machine of the largest tenant.
    pub(super) async fn deny_all(self) -> anyhow::Result<Change> {
        let rule =
            json!({"name": "emergency", "deny": ["tcp/22"], "from": ["any"], "to": ["tag:role2"]});
        self.write(0, Edit::rule(rule)).await
    }

    /// Starts changes at a fixed rate, however long the earlier ones take. Their names begin with `phase`.
    pub(super) fn start_load(self, tenants: usize, phase: &'static str) -> Load {
        let (stop, mut stopped) = oneshot::channel();
        let task = tokio::spawn(async move {
            let mut writes = JoinSet::new();
            let mut interval = tokio::time::interval(CHANGE_INTERVAL);
            loop {
                tokio::select! {
                    _ = interval.tick() => {}
                    _ = &mut stopped => return writes.join_all().await,
                }
                let n = writes.len();
                let tenant = if n.is_multiple_of(10) { 0 } else { 1 + n % (tenants - 1) };
                writes.spawn(self.clone().write(tenant, Edit::nth(phase, n)));
            }
        });
        Load { stop, task }
    }
}

/// Changes in progress.
pub(super) struct Load {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Vec<anyhow::Result<Change>>>,
}

impl Load {
    /// Returns the committed changes, and the number of failed requests.
    pub(super) async fn finish(self) -> anyhow::Result<(Vec<Change>, usize)> {
        drop(self.stop);
        let (committed, failed): (Vec<_>, Vec<_>) =
            self.task.await?.into_iter().partition(Result::is_ok);
        if let Some(Err(error)) = failed.first() {
            eprintln!("fleet: the first failed change: {error:#}");
        }
        Ok((committed.into_iter().flatten().collect(), failed.len()))
    }
}
