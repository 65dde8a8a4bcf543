//! The changes that administrators make while the fleet is connected. Every tenth is in the largest tenant.

use super::frames::Subject;
use super::generator::Arrival;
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

const CHANGE_INTERVAL: Duration = Duration::from_millis(100);
const DNS_RECORD: &str = "DNS record";
/// One change in this many is in the largest tenant.
const LARGEST_SHARE: usize = 10;

/// The number of a tenant's devices whose tags and endpoints change. Where rules hide them, none changes twice between two
/// heartbeats, so that a delta belongs to one change.
pub(super) fn device_count(tenant: usize) -> usize {
    if tenant == 0 { 64 } else { 1 }
}

pub(super) fn device(n: usize) -> Value {
    json!({"cvlan": "net", "name": format!("printer-{n}"), "wgPublicKey": wg_key(), "tags": tags(n)})
}

/// Three tags, like those of the largest tenant's machines.
fn tags(n: usize) -> Vec<String> {
    vec![format!("team{}", n % 499), format!("role{}", n % 19), format!("env{}", n % 3)]
}

/// A committed change.
pub(super) struct Change {
    kind: &'static str,
    pub(super) tenant: usize,
    /// Its event.
    pub(super) seq: u64,
    pub(super) subject: Subject,
    pub(super) sent: SystemTime,
    response_time: Duration,
}

impl Change {
    /// The time until its last machine had it; `None` if the rules hide it from all.
    pub(super) fn delay(&self, arrival: Arrival) -> Option<Duration> {
        arrival.last?.duration_since(self.sent).ok()
    }

    /// Only the rules of the largest tenant hide anything, and they hide no DNS record.
    pub(super) fn affects_all(&self) -> bool {
        self.tenant != 0 || self.kind == DNS_RECORD
    }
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
    fn nth(phase: &str, tenant: usize, n: usize) -> Self {
        let name = format!("{phase}-{n}");
        let round = n / LARGEST_SHARE;
        let device = format!("printer-{}", round % device_count(tenant));
        let create = |kind, resource: &str, body| Self {
            kind,
            method: "POST",
            resource: resource.to_owned(),
            body,
        };
        let update =
            |kind, body| Self { kind, method: "PATCH", resource: format!("nodes/{device}"), body };
        match (n + round) % 5 {
            0 => {
                // The machines of the other tenants have no tags.
                let from =
                    if tenant == 0 { format!("tag:team{}", n % 499) } else { "any".to_owned() };
                let to = format!("tag:role{}+tag:env{}", n % 19, n % 3);
                Self::rule(json!({"name": name, "allow": ["tcp/8080"], "from": [from], "to": [to]}))
            }
            1 => create(
                "node",
                "nodes",
                json!({"cvlan": "net", "name": name, "wgPublicKey": wg_key(), "tags": tags(round)}),
            ),
            2 => update("tag", json!({"tags": ([tags(round + 1), vec![name]].concat())})),
            3 => create(DNS_RECORD, "names", json!({"cvlan": "net", "name": name, "to": [device]})),
            _ => update(
                "endpoint",
                json!({"endpoints": [format!("192.0.2.{}:{}", phase.len(), 1 + n % 65_535)]}),
            ),
        }
    }
}

#[derive(serde::Deserialize)]
struct Written {
    /// A policy has none.
    #[serde(default)]
    id: String,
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
        let rule = edit.body.pointer("/setRules/0/name").and_then(Value::as_str);
        Ok(Change {
            subject: Subject::of(rule.unwrap_or(&written.id)),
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

    /// Revokes a device of the largest tenant.
    pub(super) async fn disable_device(self, n: usize) -> anyhow::Result<Change> {
        let resource = format!("nodes/printer-{n}");
        let body = json!({"status": "disabled"});
        self.write(0, Edit { kind: "revocation", method: "PATCH", resource, body }).await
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
                let tenant =
                    if n.is_multiple_of(LARGEST_SHARE) { 0 } else { 1 + n % (tenants - 1) };
                writes.spawn(self.clone().write(tenant, Edit::nth(phase, tenant, n)));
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
