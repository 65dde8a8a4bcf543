//! Gateway failover: moves gateways from silent or draining vrouters to connected ones. Runs only
//! on the leader.
//!
//! ```text
//!  POST /vrouter/alive ─► any voter ─► the leader's VRouterMemory ─► due ─► GatewayMoved ─► both vrouters' lists
//! ```
//! A partitioned leader rejects heartbeats, so a vrouter that reaches only that leader learns that
//! its standby may have taken over.

use crate::base::problem::Problem;
use crate::service::App;
use cvlan_core::gateway::{GatewayCommand, GatewayMove};
use cvlan_core::id::VRouterId;
use cvlan_core::rules::LEVEL_7;
use cvlan_core::{Command, Meta};
use cvlan_proto::v1::voter_question::Kind;
use cvlan_proto::v1::{VRouterAlive, VRouterAliveRequest};
use cvlan_raft::liveness;
use futures_util::{StreamExt, stream};
use http::StatusCode;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Interval for checking the vrouters.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval for checking the standby vrouters.
const STANDBY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay after a failed move.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of concurrent moves.
const CONCURRENT_MOVES_MAX: usize = 64;
/// A leader that takes longer to respond is down, or about to be.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// Forwards a vrouter's heartbeat to the leader. Returns the response as JSON.
pub async fn alive(
    app: &App,
    vrouter: VRouterId,
    request: VRouterAliveRequest,
) -> Result<Vec<u8>, Problem> {
    let head = app.log.head();
    if liveness::is_effective_leader(&app.log.status(), &head.members) {
        let response =
            app.streams.vrouters.handle_heartbeat(&head.state, vrouter, &request, Instant::now());
        return serde_json::to_vec(&response).map_err(Problem::internal);
    }
    drop(head);
    let alive = VRouterAlive { vrouter_id: vrouter.text(), request: Some(request) };
    let forwarded = app.peers.voters.request_leader(Kind::VrouterAlive(alive));
    let response = timeout(LEADER_TIMEOUT, forwarded).await.map_err(|_| {
        let detail = "the leader is not responding; try again";
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "voter_unreachable", detail, 1)
    })?;
    Ok(response?.body)
}

/// Fails gateways over while this member is the leader. Runs until dropped.
pub async fn run_failover(app: Arc<App>) {
    let mut last_standby_check = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let head = app.log.head();
        let is_leader = liveness::is_effective_leader(&app.log.status(), &head.members);
        let due = app.streams.vrouters.due_failovers(&head.state, is_leader, Instant::now());
        drop(head);
        let moves = due.into_iter().map(|(due, addresses)| move_gateway(&app, due, addresses));
        let done: Vec<bool> =
            stream::iter(moves).buffer_unordered(CONCURRENT_MOVES_MAX).collect().await;
        if done.contains(&false) {
            sleep(RETRY_DELAY).await;
        }
        if last_standby_check.elapsed() >= STANDBY_CHECK_INTERVAL {
            report_standbys(&app).await;
            last_standby_check = Instant::now();
        }
    }
}

/// Records in the log which standby vrouters are ready to take over.
async fn report_standbys(app: &App) {
    let head = app.log.head();
    if head.feature_level < LEVEL_7 {
        return;
    }
    let changes = app.streams.vrouters.standby_changes(&head.state, Instant::now());
    drop(head);
    let reports = changes.into_iter().map(|standby_change| {
        app.command(Meta::default(), Command::Gateway(GatewayCommand::Standby(standby_change)))
    });
    stream::iter(reports)
        .buffer_unordered(CONCURRENT_MOVES_MAX)
        .for_each(|done| async move {
            if let Err(problem) = done {
                tracing::debug!(
                    code = problem.code,
                    "failed to record a standby vrouter's state; will retry"
                );
            }
        })
        .await;
}

/// Returns true if the move was committed.
async fn move_gateway(app: &App, due: GatewayMove, addresses: Vec<IpAddr>) -> bool {
    let endpoints = app.log.head().state.gateway_endpoints(&due, &addresses);
    let command = Command::Gateway(GatewayCommand::Move { due, endpoints });
    let GatewayMove { cvlan, from, to, reason, .. } = due;
    match app.command(Meta::default(), command).await {
        Ok(_) => {
            tracing::info!(%cvlan, %from, %to, ?reason, "moved a gateway to another vrouter");
            true
        }
        Err(problem) => {
            let code = problem.code;
            tracing::warn!(
                %cvlan,
                %from,
                %to,
                code,
                detail = %problem.detail,
                "failed to move a gateway to another vrouter; retrying while the move is needed"
            );
            false
        }
    }
}
