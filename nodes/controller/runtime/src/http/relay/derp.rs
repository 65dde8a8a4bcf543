//! The relay's listener for apps, on the agent listener and beside the web UI.
//!
//! ```text
//!  GET /derp                            anyone, 50/s per address, Upgrade: DERP ─► 101 ─► proves an app's node key
//!  GET /derp/probe, /derp/latency-check anyone, 50/s per address: an app without UDP measures the round trip
//! ```
//! All three get 404 unless a CVLAN accepts apps.

use crate::base::agent_runtime;
use crate::base::problem::Problem;
use crate::http::agent::stream::{require_upgrade, switching_protocols};
use crate::http::relay::authorize_node;
use crate::http::relay::socket::take_stream;
use crate::http::server::Client;
use crate::service::App;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::get;
use axum::{Extension, Router};
use cvlan_core::net::relay::Key;
use cvlan_relay::derp::{Derp, PROTOCOL};
use cvlan_relay::{Identity, Relay};
use hyper::upgrade::OnUpgrade;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// Timeout for an app to acknowledge sent data. It allows for a phone's radio to wake up.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(15);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of concurrent handshakes; further connections are closed. The rate limit keeps
/// one address below it.
const HANDSHAKES_MAX: usize = 1_024;

static HANDSHAKE_PERMITS: Semaphore = Semaphore::const_new(HANDSHAKES_MAX);

/// Without `relay`, the router has no routes.
pub fn router(app: Arc<App>, relay: Option<Arc<Relay>>) -> Router {
    let Some(relay) = relay else { return Router::new() };
    Router::new()
        .route("/derp", get(upgrade).layer(Extension(relay)))
        .route("/derp/probe", get(probe))
        .route("/derp/latency-check", get(probe))
        .with_state(app)
}

fn check_request(app: &App, client: &Client) -> Result<(), Problem> {
    if !app.log.head().state.has_apps() {
        return Err(Problem::not_found("route_not_found", "no CVLAN accepts apps"));
    }
    app.quotas.rate.poll.check(client.address, &app.metrics)
}

async fn probe(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
) -> Result<(), Problem> {
    check_request(&app, &client)
}

/// Responds with 101. The client then authenticates in a separate task.
async fn upgrade(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Extension(relay): Extension<Arc<Relay>>,
    mut request: Request,
) -> Result<Response, Problem> {
    check_request(&app, &client)?;
    require_upgrade(request.headers(), PROTOCOL)?;

    let upgrading = hyper::upgrade::on(&mut request);
    agent_runtime::spawn(async move {
        if let Err(error) = serve(&app, &relay, upgrading).await {
            tracing::debug!(address = %client.address, %error, "DERP connection ended");
        }
    });
    Ok(switching_protocols(PROTOCOL))
}

async fn serve(app: &App, relay: &Arc<Relay>, upgrading: OnUpgrade) -> io::Result<()> {
    let (mut io, mut buffer) = take_stream(upgrading, TCP_USER_TIMEOUT).await?;
    let derp = {
        let too_many = |_| io::Error::other(format!("{HANDSHAKES_MAX} handshakes are in progress"));
        let _permit = HANDSHAKE_PERMITS.try_acquire().map_err(too_many)?;
        timeout(HANDSHAKE_TIMEOUT, Derp::accept(&mut io, &mut buffer)).await??
    };
    let identity = authorize_app(app, &derp.node_key)?;

    let draining = app.lifecycle.draining.subscribe();
    cvlan_relay::serve(relay, identity, Box::new(derp), io, buffer, draining).await
}

fn authorize_app(app: &App, node_key: &Key) -> io::Result<Identity> {
    let head = app.log.head();
    match head.state.node_by_key(node_key) {
        Some((_, node)) if node.is_app() => authorize_node(&head.state, node.id),
        _ => Err(io::Error::other("no app has this node key")),
    }
}
