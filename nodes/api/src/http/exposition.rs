//! Renders a snapshot of the metrics as Prometheus text (exposition format 0.0.4).

use crate::base::clock::now_ms;
use crate::base::counters::{CLASSES, Metrics, NON_API_ROUTES, OUTCOMES, Requests, SENT};
use crate::base::disk::DiskSpace;
use crate::http::gateway_metrics::{GatewayMetrics, SiteMetric, gateways, sites};
use crate::http::health_metrics::{expiring_keys, health, policy_tests};
use crate::http::metric_table::header;
use crate::security::ca::Validity;
use crate::service::sinks::webhook::tenants::{self, WebhookStatus};
use crate::service::{App, warnings};
use cvlan_core::State;
use cvlan_core::id::Checkpoint;
use cvlan_core::rules::timestamp_ms;
use cvlan_operations::routes;
use cvlan_projections::PostgresStatus;
use cvlan_raft::liveness;
use cvlan_raft::{Counts, Head, PeerStatus, Status};
use std::collections::BTreeSet;
use std::fmt::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The metrics of one sink.
struct SinkMetrics {
    /// Includes the sink's number, because two sinks may have the same name.
    labels: String,
    seq: u64,
    failing: bool,
    skipped: u64,
    messages: Option<crate::service::sinks::MessageCounts>,
}

/// A snapshot of all metrics.
pub struct Snapshot {
    metrics: Arc<Metrics>,
    app_streams: usize,
    head: Arc<Head<State>>,
    raft: Status,
    view: Checkpoint,
    nodes_online: usize,
    disk_full: bool,
    disk_free: Option<DiskSpace>,
    backup_fails: bool,
    history_export_fails: bool,
    last_backup_ms: Option<u64>,
    backup_interval_s: Option<u64>,
    backup_age_s: u64,
    uptime_s: u64,
    sinks: Vec<SinkMetrics>,
    webhooks: Vec<WebhookStatus>,
    gateways: Vec<GatewayMetrics>,
    sites: Vec<SiteMetric>,
    postgres: Option<Arc<PostgresStatus>>,
    log_ahead_s: u64,
    certificates: Vec<(&'static str, Validity)>,
    failing_tests: Vec<(Arc<str>, usize)>,
}

impl Snapshot {
    /// Takes a snapshot, with the latest results of the policy tests.
    pub fn capture(app: &App) -> Self {
        let sink = |sink: &Arc<crate::service::sinks::Sink>| {
            let name = sink.name().replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            SinkMetrics {
                labels: format!("number=\"{}\",sink=\"{name}\"", sink.number()),
                seq: sink.seq(),
                failing: sink.last_error().is_some(),
                skipped: sink.skipped(),
                messages: sink.messages(),
            }
        };
        Self {
            metrics: app.metrics.clone(),
            app_streams: app.app_maps.stream_count(),
            head: app.log.head(),
            raft: app.log.status(),
            view: app.views.checkpoint(),
            nodes_online: app.streams.online_count(),
            disk_full: app.disk_full(),
            disk_free: *app.lifecycle.disk_space.lock(),
            backup_fails: app.copies.backup_fails.load(Relaxed),
            history_export_fails: app.copies.history_export_fails.load(Relaxed),
            last_backup_ms: app
                .copies
                .backups
                .last()
                .and_then(|last| Some(timestamp_ms(&last.time?))),
            backup_interval_s: app.copies.backup_interval_s,
            backup_age_s: now_ms().saturating_sub(app.copies.backup_current_ms.load(Relaxed))
                / 1000,
            uptime_s: app.lifecycle.started.elapsed().as_secs(),
            sinks: app.copies.sinks.iter().map(sink).collect(),
            webhooks: tenants::statuses(app),
            gateways: GatewayMetrics::collect(app),
            sites: SiteMetric::collect(app),
            postgres: app.views.postgres().map(|(_, status)| status),
            log_ahead_s: warnings::log_ahead_ms(app) / 1000,
            certificates: warnings::certificates(app),
            failing_tests: app.policy_findings.failing_tests(&app.log.head()),
        }
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        let (raft, head) = (&self.raft, &self.head);
        let writable = liveness::is_effective_leader(raft, &head.members);
        let voters = head.members.voters.first().map_or(0, BTreeSet::len);
        let one = |value: bool| u64::from(value);
        vec![
            ("cvlan_applied_seq", head.seq.0),
            ("cvlan_view_lag_events", lag(self.view, head.checkpoint())),
            ("cvlan_nodes", head.state.node_count() as u64),
            ("cvlan_nodes_online", self.nodes_online as u64),
            ("cvlan_writable", one(writable)),
            ("cvlan_raft_term", raft.term),
            ("cvlan_raft_leader", raft.leader.unwrap_or_default()),
            ("cvlan_raft_committed_index", raft.committed_index),
            ("cvlan_raft_applied_index", raft.applied_index),
            ("cvlan_members", head.state.members.len() as u64),
            ("cvlan_voters", voters as u64),
            ("cvlan_voters_silent", liveness::unresponsive_voters(raft, &head.members) as u64),
            ("cvlan_write_queue", raft.queue as u64),
            ("cvlan_entries_in_flight", raft.in_flight as u64),
            ("cvlan_diverged", one(raft.diverged.is_some())),
            ("cvlan_log_ahead_seconds", self.log_ahead_s),
            ("cvlan_log_bytes", raft.log_bytes),
            ("cvlan_log_segments", raft.segments),
            ("cvlan_history_from_seq", raft.history_from),
            ("cvlan_feature_level", u64::from(raft.feature_level)),
            ("cvlan_snapshot_seq", raft.snapshot_seq.unwrap_or_default()),
            ("cvlan_past_states", raft.past_stretches as u64),
            ("cvlan_disk_full", one(self.disk_full)),
            ("cvlan_disk_stalled", one(raft.disk_stalled)),
            ("cvlan_backup_failing", one(self.backup_fails)),
            ("cvlan_history_export_failing", one(self.history_export_fails)),
            ("cvlan_relay_clients", self.metrics.relay.clients.load(Relaxed)),
            ("cvlan_app_streams", self.app_streams as u64),
            ("cvlan_uptime_seconds", self.uptime_s),
        ]
    }
}

/// Renders the snapshot as text.
pub fn render(snapshot: &Snapshot) -> String {
    let mut out = String::with_capacity(32 << 10);
    for (name, value) in snapshot.gauges() {
        gauge(&mut out, name, value);
    }
    if let Some(age_ms) = snapshot.raft.snapshot_age_ms {
        gauge(&mut out, "cvlan_snapshot_age_seconds", age_ms / 1000);
    }
    if let Some(space) = snapshot.disk_free {
        gauge(&mut out, "cvlan_disk_free_bytes", space.free);
        gauge(&mut out, "cvlan_disk_size_bytes", space.size);
    }
    if let Some(ms) = snapshot.last_backup_ms {
        gauge(&mut out, "cvlan_backup_timestamp_seconds", ms / 1000);
    }
    if let Some(interval_s) = snapshot.backup_interval_s {
        gauge(&mut out, "cvlan_backup_interval_seconds", interval_s);
        gauge(&mut out, "cvlan_backup_age_seconds", snapshot.backup_age_s);
    }
    clock(&mut out, snapshot.raft.clock_offset_ms);
    certificates(&mut out, &snapshot.certificates);
    peers(&mut out, &snapshot.raft.peers);
    sinks(&mut out, &snapshot.sinks);
    tenant_webhooks(&mut out, &snapshot.webhooks);
    health(&mut out, &snapshot.head.state);
    expiring_keys(&mut out, &snapshot.head.state, now_ms());
    policy_tests(&mut out, &snapshot.failing_tests);
    gateways(&mut out, &snapshot.gateways);
    sites(&mut out, &snapshot.sites);
    if let Some(status) = &snapshot.postgres {
        postgres(&mut out, status, snapshot.head.checkpoint());
    }
    totals(&mut out, &snapshot.metrics, &snapshot.raft);
    requests(&mut out, &snapshot.metrics);
    let raft = &snapshot.raft;
    for (name, counts, scale) in [
        ("cvlan_wal_sync_seconds", &raft.sync_us, MICROSECONDS),
        ("cvlan_commit_seconds", &raft.commit_us, MICROSECONDS),
        ("cvlan_wal_batch_bytes", &raft.sync_bytes, BYTES),
        ("cvlan_entry_events", &raft.entry_events, EVENTS),
    ] {
        header(&mut out, name);
        histogram(&mut out, name, "", counts, scale);
    }
    out
}

fn totals(out: &mut String, metrics: &Metrics, raft: &Status) {
    let labelled = |label: &'static str, names: &'static [&'static str], counts: &[AtomicU64]| {
        let each = names.iter().zip(counts);
        let each = each.map(|(name, count)| (format!("{label}=\"{name}\""), count.load(Relaxed)));
        each.collect::<Vec<_>>()
    };
    let one = |count: u64| vec![(String::new(), count)];
    let refused = metrics.registrations_refused().into_iter();
    let refused = refused.map(|(code, count)| (format!("code=\"{code}\""), count));
    for (name, values) in [
        ("cvlan_writes_total", labelled("outcome", &OUTCOMES, &metrics.writes)),
        ("cvlan_sync_frames_total", labelled("kind", &SENT, &metrics.sent)),
        ("cvlan_registrations_refused_total", refused.collect()),
        ("cvlan_members_not_allowed_total", one(raft.not_allowed)),
        ("cvlan_past_replayed_events_total", one(raft.past_events)),
        ("cvlan_tls_handshakes_failed_total", one(metrics.handshakes_failed.load(Relaxed))),
        ("cvlan_connections_refused_total", one(metrics.connections_over_limit.load(Relaxed))),
        ("cvlan_rate_limited_total", one(metrics.rate_limited.load(Relaxed))),
        ("cvlan_changes_rolled_back_total", one(metrics.changes_expired.load(Relaxed))),
        ("cvlan_relay_bytes_total", one(metrics.relay.bytes.load(Relaxed))),
        ("cvlan_relay_dropped_total", one(metrics.relay.dropped.load(Relaxed))),
    ] {
        counters(out, name, values);
    }
}

fn requests(out: &mut String, metrics: &Metrics) {
    let labels = |method: &str, path: &str| format!("method=\"{method}\",route=\"{path}\"");
    let routes = routes().zip(&metrics.routes);
    let routes = routes.map(|(r, counts)| (labels(r.method.as_str(), &r.full_path()), counts));
    let others = NON_API_ROUTES.iter().zip(&metrics.others);
    let others = others.map(|((_, method, path), counts)| (labels(method, path), counts));
    let all: Vec<(String, &Requests)> = routes.chain(others).collect();
    let by_class = all.iter().flat_map(|(labels, requests)| {
        CLASSES.iter().zip(&requests.by_class).filter_map(move |(class, count)| {
            let count = count.load(Relaxed);
            (count > 0).then(|| (format!("{labels},status=\"{class}\""), count))
        })
    });
    counters(out, "cvlan_http_requests_total", by_class.collect());
    let name = "cvlan_http_request_seconds";
    header(out, name);
    for (labels, requests) in all {
        let counts = requests.micros.counts();
        if counts.count() > 0 {
            histogram(out, name, &labels, &counts, MICROSECONDS);
        }
    }
}

// Writing into a String cannot fail.
fn gauge(out: &mut String, name: &str, value: u64) {
    header(out, name);
    let _ = writeln!(out, "{name} {value}");
}

fn counters(out: &mut String, name: &str, values: Vec<(String, u64)>) {
    header(out, name);
    for (labels, value) in values {
        let _ = match labels.is_empty() {
            true => writeln!(out, "{name} {value}"),
            false => writeln!(out, "{name}{{{labels}}} {value}"),
        };
    }
}

/// Writes this member's clock offset from the other voters.
fn clock(out: &mut String, offset_ms: i64) {
    let name = "cvlan_clock_offset_ms";
    header(out, name);
    let _ = writeln!(out, "{name} {offset_ms}");
}

/// Writes the validity of the certificates that this member presents.
fn certificates(out: &mut String, certificates: &[(&'static str, Validity)]) {
    let name = "cvlan_certificate_expiry_timestamp_seconds";
    header(out, name);
    for (purpose, validity) in certificates {
        let _ = writeln!(out, "{name}{{for=\"{purpose}\"}} {}", validity.to_ms / 1000);
    }
    let name = "cvlan_certificate_lifetime_seconds";
    header(out, name);
    for (purpose, validity) in certificates {
        let lifetime_s = validity.to_ms.saturating_sub(validity.from_ms) / 1000;
        let _ = writeln!(out, "{name}{{for=\"{purpose}\"}} {lifetime_s}");
    }
}

/// Writes the metrics of the sinks that stream the audit log from this member.
fn sinks(out: &mut String, sinks: &[SinkMetrics]) {
    if sinks.is_empty() {
        return;
    }
    let mut each = |name: &str, value: fn(&SinkMetrics) -> u64| {
        header(out, name);
        for sink in sinks {
            let _ = writeln!(out, "{name}{{{}}} {}", sink.labels, value(sink));
        }
    };
    each("cvlan_sink_seq", |sink| sink.seq);
    each("cvlan_sink_failing", |sink| u64::from(sink.failing));
    each("cvlan_sink_skipped_events_total", |sink| sink.skipped);
    let name = "cvlan_webhook_messages_total";
    header(out, name);
    for SinkMetrics { labels, messages, .. } in sinks {
        let Some(counts) = messages else { continue };
        for (outcome, count) in [("delivered", counts.delivered), ("refused", counts.refused)] {
            let _ = writeln!(out, "{name}{{{labels},outcome=\"{outcome}\"}} {count}");
        }
    }
}

/// Writes the metrics of the tenants' webhooks. Names need no escapes.
fn tenant_webhooks(out: &mut String, webhooks: &[WebhookStatus]) {
    if webhooks.is_empty() {
        return;
    }
    let labels = |it: &WebhookStatus| format!("tenant=\"{}\",webhook=\"{}\"", it.tenant, it.name);
    let mut each = |name: &str, value: fn(&WebhookStatus) -> bool| {
        header(out, name);
        for webhook in webhooks {
            let _ = writeln!(out, "{name}{{{}}} {}", labels(webhook), u8::from(value(webhook)));
        }
    };
    each("cvlan_tenant_webhook_failing", |it| it.is_failing);
    each("cvlan_tenant_webhook_paused", |it| it.is_paused);

    let counts = webhooks.iter().flat_map(|it| {
        [("delivered", it.messages.delivered), ("refused", it.messages.refused)]
            .map(|(outcome, count)| (format!("{},outcome=\"{outcome}\"", labels(it)), count))
    });
    counters(out, "cvlan_tenant_webhook_messages_total", counts.collect());
}

/// Writes the metrics of the optional PostgreSQL view.
fn postgres(out: &mut String, status: &PostgresStatus, head: Checkpoint) {
    for (name, value) in [
        ("cvlan_postgres_up", u64::from(status.is_up())),
        ("cvlan_postgres_writer", u64::from(status.is_writer())),
        ("cvlan_postgres_lag_events", lag(status.checkpoint(), head)),
    ] {
        gauge(out, name, value);
    }
    for (name, value) in [
        ("cvlan_postgres_rebuilds_total", status.rebuilds()),
        ("cvlan_postgres_failures_total", status.failures()),
    ] {
        counters(out, name, vec![(String::new(), value)]);
    }
}

/// Returns the number of events by which a view lags.
fn lag(view: Checkpoint, head: Checkpoint) -> u64 {
    if view.epoch == head.epoch { head.seq.0.saturating_sub(view.seq.0) } else { head.seq.0 }
}

/// Writes the metrics of the other members, as seen by this one. Unknown values are omitted.
fn peers(out: &mut String, peers: &[PeerStatus]) {
    let mut each = |name: &str, value: fn(&PeerStatus) -> Option<i64>| {
        header(out, name);
        for (peer, value) in peers.iter().filter_map(|p| Some((p.id, value(p)?))) {
            let _ = writeln!(out, "{name}{{member=\"{peer}\"}} {value}");
        }
    };
    each("cvlan_peer_behind_entries", |p| p.behind.map(|n| i64::try_from(n).unwrap_or(i64::MAX)));
    each("cvlan_peer_heard_ms", |p| {
        p.last_response_ms.map(|n| i64::try_from(n).unwrap_or(i64::MAX))
    });
    each("cvlan_peer_skew_ms", |p| p.skew_ms);
}

/// The unit and range of a histogram.
#[derive(Clone, Copy)]
struct Scale {
    /// Number of counted units per unit of the metric.
    unit: f64,
    /// Number of power-of-two buckets. All series of a metric must have the same buckets, because
    /// Prometheus sums them across routes and members.
    buckets: usize,
}

/// Up to 67 s.
const MICROSECONDS: Scale = Scale { unit: 1e6, buckets: 27 };
/// Up to 64 MiB.
const BYTES: Scale = Scale { unit: 1.0, buckets: 27 };
/// Up to 65,535.
const EVENTS: Scale = Scale { unit: 1.0, buckets: 17 };

/// Bucket `n` of the counts holds values below 2^n.
fn histogram(out: &mut String, name: &str, labels: &str, counts: &Counts, scale: Scale) {
    let comma = if labels.is_empty() { "" } else { "," };
    let (mut sum, total) = (0, counts.count());
    for (n, count) in counts.buckets.iter().enumerate().take(scale.buckets) {
        sum += count;
        let le = ((1u64 << n) - 1) as f64 / scale.unit;
        let _ = writeln!(out, "{name}_bucket{{{labels}{comma}le=\"{le}\"}} {sum}");
    }
    let _ = writeln!(out, "{name}_bucket{{{labels}{comma}le=\"+Inf\"}} {total}");
    let braces = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
    let _ = writeln!(out, "{name}_sum{braces} {}", counts.sum as f64 / scale.unit);
    let _ = writeln!(out, "{name}_count{braces} {total}");
}

#[cfg(test)]
mod tests {
    use crate::http::exposition::*;

    #[test]
    fn every_series_of_a_histogram_has_the_same_buckets() {
        let metrics = Metrics::new(routes().count());
        // Fast, slow, and longer than the last bucket.
        for (route, micros) in [(0, 3), (1, 900_000), (2, 1 << 40)] {
            metrics.route(route, 200, micros);
        }
        let mut text = String::new();
        requests(&mut text, &metrics);
        let buckets = |route: usize| {
            let path = format!("route=\"{}\"", routes().nth(route).unwrap().full_path());
            let lines =
                text.lines().filter(|line| line.contains("_bucket") && line.contains(&path));
            let le = lines.map(|line| line.split("le=").nth(1).unwrap().split('}').next().unwrap());
            le.map(str::to_owned).collect::<Vec<_>>()
        };
        assert_eq!(buckets(0).len(), MICROSECONDS.buckets + 1);
        assert!(buckets(0) == buckets(1) && buckets(1) == buckets(2));
    }
}
