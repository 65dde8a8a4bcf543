//! `cvlanctl status`: shows the current context and the state of the cluster or tenant.

use crate::Global;
use crate::api::client::Client;
pub use crate::clock::duration;
use crate::commands::access_warning;
use crate::commands::pending_change::status_fields;
use crate::failure::Failure;
use crate::output::print::{Format, document, lines, number, print_details, text};
use cvlan_core::name::plural;
use serde_json::Value;

/// Shows the cluster to a global user, and the tenant to a tenant's user.
pub async fn run(global: &Global) -> Result<(), Failure> {
    let mut client = Client::open(global)?;
    let me = client.get("/me").await?;
    if !text(&me, "tenantId").is_empty() {
        return tenant(client, global, &me).await;
    }
    let cluster = client.get("/cluster").await?;
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &cluster),
        Format::Name => lines([text(&cluster, "checkpoint")]),
        Format::Table | Format::Wide => {
            let count = |name: &str| number(&cluster, name);
            let behind = seq(&text(&cluster, "checkpoint"))
                .saturating_sub(seq(&text(&cluster, "viewCheckpoint")));
            let mut fields = context_fields(&client, &me);
            fields.extend([
                ("version", text(&cluster, "version")),
                (
                    "member",
                    format!(
                        "{} ({}, term {})",
                        count("memberId"),
                        text(&cluster, "role"),
                        count("term")
                    ),
                ),
                ("cluster", cluster_line(&cluster)),
                ("up", duration(count("uptimeSeconds"))),
                ("nodes", format!("{} of {} online", count("nodesOnline"), count("nodes"))),
                (
                    "cvlans",
                    format!(
                        "{} in {}",
                        count("cvlans"),
                        plural(count("tenants") as usize, "tenant")
                    ),
                ),
                ("tokens", count("tokens").to_string()),
                ("users", count("users").to_string()),
                (
                    "log",
                    format!(
                        "event {} of epoch {}",
                        seq(&text(&cluster, "checkpoint")),
                        text(&cluster, "epoch")
                    ),
                ),
                ("root", text(&cluster, "root")),
                ("digest", digest(&cluster)),
                ("state", describe_divergence(&cluster)),
                (
                    "views",
                    if behind == 0 {
                        "up to date".to_owned()
                    } else {
                        format!("{} behind", plural(behind as usize, "event"))
                    },
                ),
                ("machines", text(&cluster, "nodeUrls").replace(',', ", ")),
                ("ca", text(&cluster, "caFingerprint")),
            ]);
            let warnings = cluster.get("warnings").and_then(Value::as_array);
            for warning in warnings.into_iter().flatten().filter_map(Value::as_str) {
                fields.push(("WARNING", warning.to_owned()));
            }
            if let Some(view) = cluster.get("postgres").filter(|view| !view.is_null()) {
                fields.push(("postgres", postgres(view, seq(&text(&cluster, "checkpoint")))));
            }
            fields.extend(status_fields(&mut client, global).await);
            fields.extend(access_warning::status_fields(&mut client, global).await);
            print_details(&fields)
        }
    }
}

/// Formats the state of the PostgreSQL projection: its lag, its writer and its URL.
fn postgres(view: &Value, head: u64) -> String {
    let is = |name: &str| view.get(name).and_then(Value::as_bool).unwrap_or_default();
    let (url, error) = (text(view, "url"), text(view, "error"));
    let behind = match head.saturating_sub(seq(&text(view, "checkpoint"))) {
        0 => "up to date".to_owned(),
        n => format!("{} behind", plural(n as usize, "event")),
    };
    match (is("up"), is("writer")) {
        (true, true) => format!("{behind}, written by this member: {url}"),
        (true, false) => format!("{behind}, not written by this member ({error}): {url}"),
        (false, _) => format!("UNAVAILABLE: {error}: {url}"),
    }
}

/// Reports whether this member's state matches the leader's.
fn describe_divergence(cluster: &Value) -> String {
    match number(cluster, "divergedSeq") {
        0 => "matches the leader's".to_owned(),
        seq => format!(
            "DIFFERS from the leader's at event {seq}: stop this member, then run `cvlan-api \
             rebuild` on it"
        ),
    }
}

/// Summarises the voters and the leader.
fn cluster_line(cluster: &Value) -> String {
    let members =
        cluster.get("members").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    let voters = members
        .iter()
        .filter(|m| m.get("voter").and_then(Value::as_bool).unwrap_or_default())
        .count();
    let leader = members.iter().find(|m| text(m, "role") == "leader").map(|m| text(m, "name"));
    let leader_text =
        leader.map_or_else(|| "NO LEADER".to_owned(), |name| format!("{name} is the leader"));
    let predicate = if voters == 1 { "is a voter" } else { "are voters" };
    format!("{voters} of {} {predicate}; {leader_text}", plural(members.len(), "member"))
}

fn context_fields(client: &Client, me: &Value) -> Vec<(&'static str, String)> {
    let tenant = &client.context.tenant;
    let who = if me["apiKey"] == true { "API key" } else { "user" };
    vec![
        ("controller", client.context.url.clone()),
        (who, format!("{} ({})", text(me, "name"), text(me, "role"))),
        (
            "tenant",
            if tenant.is_empty() {
                "no default; select one with -t".to_owned()
            } else {
                tenant.clone()
            },
        ),
    ]
}

async fn tenant(mut client: Client, global: &Global, me: &Value) -> Result<(), Failure> {
    let tenant = client.get(&format!("/tenants/{}", text(me, "tenantId"))).await?;
    match global.output {
        Format::Json | Format::Yaml => document(global.output, &tenant),
        Format::Name => lines([text(&tenant, "slug")]),
        Format::Table | Format::Wide => {
            let mut fields = context_fields(&client, me);
            fields.push(("nodes", number(&tenant, "nodeCount").to_string()));
            fields.push(("cvlans", number(&tenant, "cvlanCount").to_string()));
            fields.push(("log", format!("event {}", seq(&client.context.checkpoint))));
            // Earlier controllers have no policy.
            let path = format!("/tenants/{}/policy", text(me, "tenantId"));
            let failing = number(&client.get(&path).await.unwrap_or_default(), "failingTests");
            if failing > 0 {
                let tests = plural(failing as usize, "failing policy test");
                fields.push(("WARNING", format!("{tests}; run `cvlanctl policy check`")));
            }
            fields.extend(status_fields(&mut client, global).await);
            fields.extend(access_warning::status_fields(&mut client, global).await);
            print_details(&fields)
        }
    }
}

/// Returns the sequence number of a checkpoint (`EPOCH.SEQ`).
fn seq(checkpoint: &str) -> u64 {
    checkpoint.rsplit_once('.').and_then(|(_, seq)| seq.parse().ok()).unwrap_or_default()
}

fn digest(cluster: &Value) -> String {
    match number(cluster, "digestSeq") {
        0 => "none yet; create one with `cvlanctl log checkpoint`".to_owned(),
        seq => format!("{} at event {seq}", text(cluster, "digest")),
    }
}
