//! Decides whether machines should use this relay, and reports that to them.

use crate::service::App;
use crate::service::agents::partition::may_have_quorum;
use crate::service::agents::probe::stall_reason;
use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use cvlan_core::net::relay::{STATUS_HEADER, STATUS_ROUTING, STATUS_STALLED};
use cvlan_core::rules::LEVEL_12;
use cvlan_relay::{Relay, RelayStatus};
use std::sync::Arc;

/// Returns true if the log is stalled, and the silent voters could be a majority. An election therefore moves no client.
///
/// This precedes the redirects, because relayed packets are already being lost, and a needless move loses none.
fn is_cut_off(app: &App, relay: &Relay) -> bool {
    let head = app.log.head();
    let responding = head.state.members.keys().copied().filter(|id| relay.responds(id.0));
    stall_reason(app).is_some() && may_have_quorum(&head.members, app.member, &responding.collect())
}

pub(super) fn decide(app: &App, relay: &Relay) -> RelayStatus {
    if app.log.head().feature_level < LEVEL_12 {
        return RelayStatus::Direct;
    }
    if is_cut_off(app, relay) || app.lifecycle.redirects.borrow().is_some() {
        return RelayStatus::Stalled;
    }
    match app.log.status().leader {
        Some(leader) if relay.linked_members().contains(&leader) => RelayStatus::Routing,
        None if relay.status() == RelayStatus::Routing => RelayStatus::Routing,
        _ => RelayStatus::Direct,
    }
}

/// `cvlan-unlinked` lists the URLs of the members to which this relay promises no path, except those that another
/// member shares. An agent of 0.5 reads only that header.
pub async fn options(
    State(app): State<Arc<App>>,
    Extension(relay): Extension<Arc<Relay>>,
) -> Response {
    let head = app.log.head();
    let members = &head.state.members;
    let (status, linked) = match relay.status() {
        RelayStatus::Routing => (Some(STATUS_ROUTING), members.keys().map(|id| id.0).collect()),
        RelayStatus::Stalled => (Some(STATUS_STALLED), vec![app.member.0]),
        RelayStatus::Direct => (None, relay.linked_members()),
    };
    let mut urls = head.state.node_urls();
    for (_, member) in members.iter().filter(|(id, _)| linked.contains(&id.0)) {
        urls.retain(|url| !member.node_urls.contains(url));
    }
    let headers = [("allow", "GET, HEAD, OPTIONS".to_owned()), ("cvlan-unlinked", urls.join(" "))];
    (StatusCode::NO_CONTENT, status.map(|it| [(STATUS_HEADER, it)]), headers).into_response()
}
