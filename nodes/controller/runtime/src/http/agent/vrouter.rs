//! The vrouter endpoints of the agent listener.
//!
//! ```text
//!  POST /vrouter/join                           anyone with a vrouter's join token, 10/s per address
//!  POST /vrouter/renew                          anyone with a vrouter's certificate and a CSR for the same key, 10/s per address
//!  POST /vrouter/about                          a vrouter's certificate: its endpoints and version
//!  POST /vrouter/alive                          a vrouter's certificate: a heartbeat, every second
//!  GET  /vrouter/gateways?after=…&wait=…        a vrouter's certificate: long poll for the gateways that it hosts
//!  POST /vrouter/gateways/{cvlan}/key           a vrouter's certificate: the gateway has this key
//!  POST /vrouter/gateways/{cvlan}/sealed-key    a vrouter's certificate: the private key, sealed for the standby
//!  POST /vrouter/gateways/{cvlan}/backup-dns    a vrouter's certificate: the backup DNS server's key and endpoint
//!  POST /vrouter/gateways/{cvlan}/devices       a vrouter's certificate: devices that went online or offline
//!  POST /vrouter/gateways/{cvlan}/sites         a vrouter's certificate: the sites that are connected
//! ```
//! For each gateway that has a key, the vrouter syncs as that node, using its own certificate and
//! the `Cvlan-Node` header.

use crate::base::problem::Problem;
use crate::http::agent::{KeyedRequest, allow_only, json, json_body, read_or_forward};
use crate::http::body::{BODY_MAX, parse_json, read_body, require_json};
use crate::http::drained;
use crate::http::headers::NODE;
use crate::http::server::Client;
use crate::security::ca::vrouter_read;
use crate::security::cluster_keys::keys_missing;
use crate::service::App;
use crate::service::agents::failover;
use crate::service::agents::gateway::{self, ListRevision, gateway_list};
use crate::service::agents::vrouter;
use crate::service::app::read_time::ReadTime;
use axum::extract::{Path, Request, State};
use axum::response::Response;
use axum::{Extension, Router};
use cvlan_core::gateway::gateway_of;
use cvlan_core::id::{NodeId, VRouterId};
use cvlan_core::sync::network_map::{NodeView, Refusal, node_view};
use cvlan_core::vrouter::{VRouter, VRouterCommand};
use cvlan_core::{Command, State as Machine};
use http::{HeaderMap, StatusCode, Uri};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// Maximum long-poll duration, in seconds.
const WAIT_MAX_S: u64 = 55;
/// Changes are batched for this long, because one command may set many gateways.
const BATCH_DELAY: Duration = Duration::from_millis(50);

pub fn routes() -> Router<Arc<App>> {
    Router::new()
        .route("/vrouter/join", allow_only("POST, OPTIONS").post(join))
        .route("/vrouter/renew", allow_only("POST, OPTIONS").post(renew))
        .route("/vrouter/about", allow_only("POST, OPTIONS").post(about))
        .route("/vrouter/alive", allow_only("POST, OPTIONS").post(alive))
        .route("/vrouter/gateways", allow_only("GET, HEAD, OPTIONS").get(gateways))
        .route("/vrouter/gateways/{cvlan}/key", allow_only("POST, OPTIONS").post(key))
        .route("/vrouter/gateways/{cvlan}/sealed-key", allow_only("POST, OPTIONS").post(sealed_key))
        .route("/vrouter/gateways/{cvlan}/backup-dns", allow_only("POST, OPTIONS").post(backup_dns))
        .route("/vrouter/gateways/{cvlan}/devices", allow_only("POST, OPTIONS").post(devices))
        .route("/vrouter/gateways/{cvlan}/sites", allow_only("POST, OPTIONS").post(sites))
}

async fn join(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<Response, Problem> {
    match read_or_forward(&app, &client, request).await? {
        KeyedRequest::Local(body, request_id) => {
            json(&vrouter::join(&app, parse_json(&body)?, client.address, request_id).await?)
        }
        KeyedRequest::Forwarded(response) => Ok(response),
    }
}

async fn renew(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<Response, Problem> {
    match read_or_forward(&app, &client, request).await? {
        KeyedRequest::Local(body, _) => json(&vrouter::renew(&app, &parse_json(&body)?).await?),
        KeyedRequest::Forwarded(response) => Ok(response),
    }
}

/// Authenticates a vrouter by its TLS client certificate.
async fn authenticate_vrouter(app: &App, client: &Client) -> Result<Arc<VRouter>, Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    let der = client.certificate.as_ref().ok_or_else(|| {
        let detail = "this request requires the vrouter's certificate; join with a token first";
        Problem::unauthorized("certificate_missing", detail)
    })?;
    vrouter::authenticate_vrouter(app, der).await
}

/// Authenticates a vrouter and parses its JSON body. Fails unless this member can write.
async fn read_request<T: DeserializeOwned>(
    app: &App,
    client: &Client,
    request: Request,
) -> Result<(VRouterId, T), Problem> {
    let id = authenticate_vrouter(app, client).await?.id;
    require_json(request.headers())?;
    let body = parse_json(&read_body(request.into_body(), BODY_MAX).await?)?;
    if app.is_keyed_voter() { Ok((id, body)) } else { Err(keys_missing()) }
}

/// Returns the vrouter that presented this certificate, if it is a vrouter's.
pub(super) fn vrouter_of(client: &Client) -> Option<VRouterId> {
    client.certificate.as_ref().and_then(|der| vrouter_read(der)).map(|peer| peer.vrouter)
}

/// Returns the node of the gateway that a vrouter names in the header.
pub(super) async fn gateway_node(
    app: &App,
    der: &[u8],
    headers: &HeaderMap,
) -> Result<NodeView, Problem> {
    let vrouter = vrouter::authenticate_vrouter(app, der).await?.id;
    let named = headers.get(NODE).and_then(|value| value.to_str().ok());
    let node: NodeId = named.and_then(|text| text.parse().ok()).ok_or_else(|| {
        let detail = "a vrouter must name the gateway that it acts for: Cvlan-Node: NODE_ID";
        Problem::invalid("node_missing", detail)
    })?;
    let view = |state: &Machine| match gateway_of(state, vrouter, node) {
        Some(_) => node_view(state, node),
        None => Err(Refusal::Deleted),
    };
    match view(&app.log.head().state) {
        Ok(found) => Ok(found),
        // This error makes the vrouter stop the gateway, so confirm it with a linearizable read.
        Err(_) => {
            app.linearize().await?;
            Ok(view(&app.log.head().state)?)
        }
    }
}

async fn about(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, request) = read_request(&app, &client, request).await?;
    let command = Command::Vrouter(VRouterCommand::About { id, request });
    vrouter::command(&app, id, client.address, app.request_ids.next(), command).await?;
    json(&vrouter::read(&app, &app.log.head(), ReadTime::Present, &id.text()).await?.body)
}

async fn key(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Path(cvlan): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, body) = read_request(&app, &client, request).await?;
    let from = (client.address, app.request_ids.next());
    json(&gateway::key(&app, id, &cvlan, from, body).await?)
}

async fn sealed_key(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Path(cvlan): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, body) = read_request(&app, &client, request).await?;
    let from = (client.address, app.request_ids.next());
    json(&gateway::sealed_key(&app, id, &cvlan, from, body).await?)
}

async fn backup_dns(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Path(cvlan): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, body) = read_request(&app, &client, request).await?;
    let from = (client.address, app.request_ids.next());
    json(&gateway::backup_dns(&app, id, &cvlan, from, body).await?)
}

async fn devices(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Path(cvlan): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, body) = read_request(&app, &client, request).await?;
    let from = (client.address, app.request_ids.next());
    json(&gateway::devices(&app, id, &cvlan, from, body).await?)
}

async fn sites(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Path(cvlan): Path<String>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, body) = read_request(&app, &client, request).await?;
    let from = (client.address, app.request_ids.next());
    json(&gateway::connected_sites(&app, id, &cvlan, from, body).await?)
}

async fn alive(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<Response, Problem> {
    let (id, body) = read_request(&app, &client, request).await?;
    Ok(json_body(failover::alive(&app, id, body).await?.into()))
}

/// Parses the query: the vrouter's current revision, and the long-poll duration.
fn parse_poll_query(uri: &Uri) -> Result<(Option<ListRevision>, Duration), Problem> {
    let (mut after, mut wait) = (String::new(), 0);
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        match &*name {
            "after" => after = value.into_owned(),
            "wait" => {
                wait = value.parse().ok().filter(|wait| *wait <= WAIT_MAX_S).ok_or_else(|| {
                    let detail = format!("wait must be a number of seconds, at most {WAIT_MAX_S}");
                    Problem::invalid("query_invalid", detail)
                })?;
            }
            _ => {}
        }
    }
    Ok((ListRevision::read(&after)?, Duration::from_secs(wait)))
}

async fn gateways(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    uri: Uri,
) -> Result<Response, Problem> {
    let id = authenticate_vrouter(&app, &client).await?.id;
    let (before, wait) = parse_poll_query(&uri)?;
    if wait.is_zero() {
        // A vrouter that has just started must not activate a gateway that has failed over
        // meanwhile.
        app.linearize().await?;
    }
    let busy = |_| {
        let detail =
            "too many machines are polling this controller; try again, or use another controller";
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
    };
    let _permit = app.quotas.polls.waiting.try_acquire().map_err(busy)?;
    let deadline = Instant::now() + wait;
    let (mut applied, mut draining) = (app.applied.subscribe(), app.lifecycle.draining.subscribe());
    let mut is_draining = false;
    loop {
        let head = app.log.head();
        if !head.state.vrouters.contains_key(&id) {
            // The vrouter may have been removed: the latest state confirms that, or the vrouter
            // polls again.
            authenticate_vrouter(&app, &client).await?;
        }
        let behind = before.as_ref().is_some_and(|revision| revision.is_ahead(&head));
        if !behind {
            let list = gateway_list(&app, &head, id, before.as_ref())?;
            let is_new = before.as_ref().is_none_or(|revision| !revision.matches(&list));
            if is_new || is_draining || Instant::now() >= deadline {
                return json(&list);
            }
        } else if is_draining || Instant::now() >= deadline {
            let detail = "this controller's list of gateways is older than the vrouter's; use \
                          another controller";
            return Err(Problem::retry_later(
                StatusCode::SERVICE_UNAVAILABLE,
                "view_behind",
                detail,
                1,
            ));
        }
        drop(head);
        tokio::select! {
            _ = applied.changed() => sleep(BATCH_DELAY).await,
            () = sleep_until(deadline) => {}
            () = drained(&mut draining) => is_draining = true,
        }
    }
}
