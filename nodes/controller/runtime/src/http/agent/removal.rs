//! The end of a node, as its agent sees it: the agent leaves, or asks why its node is gone.

use crate::base::problem::Problem;
use crate::http::agent::json;
use crate::http::agent::stream::authenticate_node;
use crate::http::server::Client;
use crate::security::ca::peer_read;
use crate::service::App;
use crate::service::agents::ephemeral;
use crate::service::maintenance::certificates::node::is_replaced;
use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use http::{HeaderMap, Uri};
use serde::Serialize;
use std::sync::Arc;

#[derive(Serialize)]
struct LeaveResponse {
    /// False for a permanent node, which only an administrator deletes.
    removed: bool,
}

/// Both are false after an administrator's deletion, and while the machine still has its node.
#[derive(Default, Serialize)]
struct RemovalResponse {
    /// Another machine has taken over the node.
    replaced: bool,
    /// The ephemeral node timed out or left, so its agent may enrol again with the same token.
    lapsed: bool,
}

pub async fn leave(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    let machine = authenticate_node(&app, &client, &uri, &headers).await?;
    json(&LeaveResponse { removed: ephemeral::leave(&app, &machine, client.address).await? })
}

/// Released agents know only `node_deleted`, so the cause has a route of its own.
pub async fn cause(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
) -> Result<Response, Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    let der = client.certificate.as_ref();
    let Some((der, peer)) = der.and_then(|der| Some((der, peer_read(der)?))) else {
        let detail = "this path requires a node's certificate; enrol with a token first";
        return Err(Problem::unauthorized("certificate_missing", detail));
    };
    // The agent stops for good if this member has not seen the removal yet.
    app.linearize().await?;
    let head = app.log.head();
    let none = RemovalResponse::default();
    json(&match head.state.node_find(peer.node) {
        Some((_, node)) => RemovalResponse { replaced: is_replaced(node, der), ..none },
        None => RemovalResponse { lapsed: head.state.node_lapsed(peer.node), ..none },
    })
}
