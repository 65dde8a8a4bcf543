//! Moves gateways from vrouters that are silent or drain to vrouters that are connected. Only the
//! member that leads does this.
//!
//! ```text
//!  POST /vrouter/alive ─► any voter ─► the leader's memory ─► due ─► GatewayMoved ─► both vrouters' lists
//! ```
//! A leader that is cut off takes no sign of life: a vrouter that reaches only that leader has to know that
//! the other vrouter may have taken over.

use crate::base::problem::Problem;
use crate::service::App;
use cvlan_core::gateway::{Due, GatewayCommand};
use cvlan_core::id::VRouterId;
use cvlan_core::rules::HEALTH_LEVEL;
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

/// Between two looks at the vrouters.
const LOOK: Duration = Duration::from_millis(100);
/// Between two looks at those that stand by.
const STANDBYS: Duration = Duration::from_secs(1);
/// After a move that failed.
const AGAIN: Duration = Duration::from_millis(500);
/// Moves on their way at once.
const MOVES: usize = 64;
/// A leader that takes longer is gone, or about to be.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Takes a vrouter's sign of life to the leader. Returns the answer, as JSON.
pub async fn alive(
    app: &App,
    vrouter: VRouterId,
    request: VRouterAliveRequest,
) -> Result<Vec<u8>, Problem> {
    let head = app.log.head();
    if liveness::decides(&app.log.status(), &head.members) {
        let answer = app.streams.vrouters.hear(&head.machine, vrouter, &request, Instant::now());
        return serde_json::to_vec(&answer).map_err(Problem::internal);
    }
    drop(head);
    let alive = VRouterAlive { vrouter_id: vrouter.text(), request: Some(request) };
    let asked = app.peers.voters.ask_leader(Kind::VrouterAlive(alive));
    let answer = timeout(ANSWER_MAX, asked).await.map_err(|_| {
        let detail = "the member that leads does not answer; try again";
        Problem::later(StatusCode::SERVICE_UNAVAILABLE, "voter_unreachable", detail, 1)
    })?;
    Ok(answer?.body)
}

/// Until it is dropped: moves gateways while this member leads.
pub async fn keep(app: Arc<App>) {
    let mut standbys = Instant::now();
    loop {
        sleep(LOOK).await;
        let head = app.log.head();
        let leads = liveness::decides(&app.log.status(), &head.members);
        let due = app.streams.vrouters.due(&head.machine, leads, Instant::now());
        drop(head);
        let moves = due.into_iter().map(|(due, addresses)| gateway_move(&app, due, addresses));
        let done: Vec<bool> = stream::iter(moves).buffer_unordered(MOVES).collect().await;
        if done.contains(&false) {
            sleep(AGAIN).await;
        }
        if standbys.elapsed() >= STANDBYS {
            standbys_told(&app).await;
            standbys = Instant::now();
        }
    }
}

/// Writes into the log which vrouters could take over.
async fn standbys_told(app: &App) {
    let head = app.log.head();
    if head.feature_level < HEALTH_LEVEL {
        return;
    }
    let news = app.streams.vrouters.standby_news(&head.machine, Instant::now());
    drop(head);
    let told = news
        .into_iter()
        .map(|news| app.command(Meta::default(), Command::Gateway(GatewayCommand::Standby(news))));
    stream::iter(told)
        .buffer_unordered(MOVES)
        .for_each(|done| async move {
            if let Err(problem) = done {
                tracing::debug!(code = problem.code, "a change of a standby vrouter is told later");
            }
        })
        .await;
}

/// Returns whether the log has it.
async fn gateway_move(app: &App, due: Due, addresses: Vec<IpAddr>) -> bool {
    let endpoints = app.log.head().machine.gateway_endpoints(&due, &addresses);
    let command = Command::Gateway(GatewayCommand::Move { due, endpoints });
    let Due { cvlan, from, to, reason, .. } = due;
    match app.command(Meta::default(), command).await {
        Ok(_) => {
            tracing::info!(%cvlan, %from, %to, ?reason, "a gateway moved");
            true
        }
        Err(problem) => {
            let code = problem.code;
            tracing::warn!(%cvlan, %from, %to, code, detail = %problem.detail, "a gateway did not move");
            false
        }
    }
}
