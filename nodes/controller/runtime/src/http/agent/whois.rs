//! `POST /client/whois`: the tags and the owner of one of the caller's peers.

use super::{json, stream};
use crate::base::problem::Problem;
use crate::base::task::spawn_blocking;
use crate::http::body::{BODY_UNAUTHENTICATED_MAX, parse_json, read_body, require_json};
use crate::http::server::Client;
use crate::service::App;
use crate::service::agents::agent_connection::view_of;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use cvlan_core::id::NodeId;
use cvlan_proto::v1;
use std::sync::Arc;

pub(super) async fn identify(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<Response, Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    let caller = stream::authenticate_node(&app, &client, request.uri(), request.headers()).await?;
    require_json(request.headers())?;
    let body = read_body(request.into_body(), BODY_UNAUTHENTICATED_MAX).await?;
    let node = NodeId::of(&parse_json::<v1::WhoisRequest>(&body)?.node_id);

    let find = move || app.streams.peers.identity(view_of(&app.log.head()), caller.node.id, node);
    match spawn_blocking(find).await.map_err(Problem::internal)? {
        Some(identity) => json(&identity),
        None => Err(Problem::not_found("node_not_found", "this machine has no such peer")),
    }
}
