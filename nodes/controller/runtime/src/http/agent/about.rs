//! Handles what a machine reports about itself on its sync stream. Changes to its host name and
//! system become events, and the faults in its health report go to the log.

use crate::base::clock::now_ms;
use crate::base::task::spawn;
use crate::cluster::agent_streams::Stream;
use crate::service::App;
use crate::service::maintenance::certificates::node::enrolled_key;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::fault::{errno_strip, faults_read};
use cvlan_core::id::NodeId;
use cvlan_core::name::sanitize_text;
use cvlan_core::node::NodeCommand;
use cvlan_core::relay_report::normalize_report;
use cvlan_core::rules::DETAILS_LEVEL;
use cvlan_core::ssh_state::is_version_outdated;
use cvlan_core::state::Node;
use cvlan_core::sync::ROUTE_LIMITS_MAX;
use cvlan_core::sync::{ENDPOINTS_INTERVAL_MS, HEALTH_HEADER};
use cvlan_core::{Actor, Command, Meta};
use cvlan_proto::Message;
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use http::HeaderMap;
use http::header::USER_AGENT;
use ipnet::IpNet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Limits of a health report: unreachable peers, warnings, and characters in each.
const UNREACHED_MAX: usize = 16;
const WARNINGS_MAX: usize = 8;
const TEXT_MAX: usize = 512;
/// Maximum length of each list in a lock report.
const LOCK_NODES_MAX: usize = 64;

/// Extracts the machine's details and health from a frame.
pub fn handle_frame(app: &Arc<App>, stream: &Stream, source: IpAddr, frame: &SyncFrame) {
    match &frame.frame {
        Some(Frame::Hello(hello)) => {
            app.streams.set_features(stream, &hello.features);
            // Older agents send no host name here, nor does an agent whose update can still be rolled back.
            if !hello.hostname.is_empty() {
                let (hostname, os) = (hello.hostname.clone(), hello.os.clone());
                let agent_version = hello.agent_version.clone();
                let about = v1::NodeAbout { hostname, os, agent_version };
                spawn(record_details(app.clone(), stream.node(), source, about));
            }
        }
        Some(Frame::Heartbeat(v1::Heartbeat { health: Some(health), .. })) => {
            app.streams.set_health(stream, sanitize(health.clone()));
        }
        _ => {}
    }
}

/// A poll has no hello, so an agent that only polls keeps the version of its enrolment. Corrects that if SSH depends on it.
pub fn record_polled_version(app: &Arc<App>, node: &Node, source: IpAddr, headers: &HeaderMap) {
    let version = headers.get(USER_AGENT).and_then(|it| it.to_str().ok()?.strip_prefix("cvlan/"));
    let Some(version) = version.filter(|version| is_version_outdated(node, version)) else {
        return;
    };
    let [hostname, os, _] = node.about().map(str::to_owned);
    let about = v1::NodeAbout { hostname, os, agent_version: version.to_owned() };
    spawn(record_details(app.clone(), node.id, source, about));
}

/// Reads the health that a polling agent reports in a header. No header means nothing to report.
pub fn health_of(headers: &HeaderMap) -> v1::Health {
    let encoded = headers.get(HEALTH_HEADER).and_then(|encoded| BASE64.decode(encoded).ok());
    encoded
        .and_then(|encoded| v1::Health::decode(encoded.as_slice()).ok())
        .map(sanitize)
        .unwrap_or_default()
}

/// Sanitises and truncates a report. The log applies its own limits to faults.
fn sanitize(health: v1::Health) -> v1::Health {
    let texts = |all: &[String], limit: usize| {
        let sanitized_texts = all.iter().take(limit).map(|text| errno_strip(&sanitize_text(text)));
        sanitized_texts.map(|text| text.chars().take(TEXT_MAX).collect()).collect()
    };
    v1::Health {
        unreached: texts(&health.unreached, UNREACHED_MAX),
        warnings: texts(&health.warnings, WARNINGS_MAX),
        silent_dns_servers: texts(&health.silent_dns_servers, WARNINGS_MAX),
        faults: faults_read(&health.faults),
        lock: health.lock.as_ref().map(sanitize_lock),
        relays: health.relays.map(normalize_report),
        ..health
    }
}

/// A list that loses an entry here counts as truncated.
fn sanitize_lock(report: &v1::LockReport) -> v1::LockReport {
    let ids = |all: &[String]| -> Vec<String> {
        let valid = all.iter().take(LOCK_NODES_MAX).filter_map(|id| id.parse::<NodeId>().ok());
        valid.map(|id| id.text()).collect()
    };
    let prefixes = |all: &[String], limit: usize| -> Vec<String> {
        let valid = all.iter().take(limit).filter_map(|it| it.parse::<IpNet>().ok());
        valid.map(|prefix| prefix.to_string()).collect()
    };
    let limits = report.limits.as_ref().map(|limits| v1::AddressLimits {
        ipv4_only: ids(&limits.ipv4_only),
        ipv4_exits: ids(&limits.ipv4_exits),
        ipv6_exits: ids(&limits.ipv6_exits),
        routed: prefixes(&limits.routed, LOCK_NODES_MAX),
        routed_count: limits.routed_count.max(limits.routed.len() as u32),
        closed_networks: prefixes(&limits.closed_networks, LOCK_NODES_MAX),
        routes: limits.routes.as_ref().map(|routes| v1::RouteLimits {
            local: prefixes(&routes.local, ROUTE_LIMITS_MAX),
            local_count: routes.local_count.max(routes.local.len() as u32),
            accepts_all: routes.accepts_all,
            accepted: prefixes(&routes.accepted, ROUTE_LIMITS_MAX),
        }),
    });
    v1::LockReport {
        limits,
        locked: report.locked,
        admitted: ids(&report.admitted),
        refused: ids(&report.refused),
        admitted_count: report.admitted_count.max(report.admitted.len() as u32),
        refused_count: report.refused_count.max(report.refused.len() as u32),
    }
}

/// Writes an event if the details have changed, at most once per [`ENDPOINTS_INTERVAL_MS`] for each machine.
async fn record_details(app: Arc<App>, node: NodeId, source: IpAddr, about: v1::NodeAbout) {
    let current_key = || app.log.head().state.node_find(node).map(|(_, node)| enrolled_key(node));
    let key = current_key();
    loop {
        let head = app.log.head();
        let Some((tenant, record)) = head.state.node_find(node) else { return };
        if record.matches_about(&about) {
            return;
        }
        if head.feature_level < DETAILS_LEVEL {
            drop(head);
            // The feature level may rise while the machine stays connected, and it does not report
            // again.
            let session = || app.streams.session(node).map(|open| open.session);
            let now = session();
            tokio::time::sleep(Duration::from_millis(ENDPOINTS_INTERVAL_MS)).await;
            if now.is_none() || session() != now {
                return;
            }
            continue;
        }
        let wait_ms = (record.updated_ms + ENDPOINTS_INTERVAL_MS)
            .saturating_sub(now_ms())
            .min(ENDPOINTS_INTERVAL_MS);
        let (tenant, name) = (tenant.record.id, record.name.to_string());
        drop(head);
        if wait_ms > 0 {
            tokio::time::sleep(Duration::from_millis(wait_ms)).await;
            // The machine may have reported newer details on another stream in the meantime.
            if app.streams.session(node).is_none() {
                return;
            }
        }
        // Another machine has replaced this one in the meantime.
        if current_key() != key {
            return;
        }
        let actor = Actor::Node(node, name);
        let meta = Meta { actor, source: source.to_string(), ..Meta::default() };
        let command = NodeCommand::About { tenant, id: node, about: about.clone() };
        match app.command(meta, Command::Node(command)).await {
            // The cluster may have no leader.
            Err(problem) if problem.retry_after.is_some() => {
                tokio::time::sleep(Duration::from_millis(ENDPOINTS_INTERVAL_MS)).await;
            }
            Ok(_) | Err(_) => return,
        }
    }
}
