//! POST /client/ssh/check and POST /client/ssh/logins. The SSH server is always the caller's node.

use crate::base::problem::Problem;
use crate::http::agent::stream::authenticate_node;
use crate::http::body::{parse_json, read_body, require_json};
use crate::http::server::Client;
use crate::service::App;
use crate::service::agents::ssh_check;
use crate::service::observations::{logins, replication};
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use cvlan_core::id::NodeId;
use cvlan_core::rules::LEVEL_10;
use cvlan_core::state::Node;
use cvlan_proto::v1;
use http::{StatusCode, header};
use std::sync::Arc;

/// A full report has less than half of this.
const SSH_BODY_MAX: usize = 128 << 10;

pub(super) async fn check(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<Response, Problem> {
    let (server, body) = read(&app, &client, request).await?;
    let request: v1::SshCheckRequest = parse_json(&body)?;
    let checked = ssh_check::check(&app, server.id, NodeId::of(&request.source_id)).await?;
    let json = serde_json::to_vec(&checked).map_err(Problem::internal)?;
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

pub(super) async fn receive_logins(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<StatusCode, Problem> {
    let (server, body) = read(&app, &client, request).await?;
    let request: v1::SshLoginsRequest = parse_json(&body)?;
    let position = logins::ssh::store(&app, &server, request.attempts).await?;
    replication::await_majority(&app, position).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn read(app: &App, client: &Client, request: Request) -> Result<(Arc<Node>, Bytes), Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    let view = authenticate_node(app, client, request.uri(), request.headers()).await?;
    app.require_level(LEVEL_10)?;
    require_json(request.headers())?;
    Ok((view.node, read_body(request.into_body(), SSH_BODY_MAX).await?))
}
