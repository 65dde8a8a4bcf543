//! POST /client/flows. It has a connection of its own, so that no batch delays a revocation on the sync stream.

use crate::base::problem::Problem;
use crate::http::agent::stream::authenticate_node;
use crate::http::body::read_body;
use crate::http::server::Client;
use crate::service::App;
use crate::service::observations::shared_store::BATCH_UNIT_BYTES;
use crate::service::observations::{ingest, replication};
use axum::Extension;
use axum::body::HttpBody as _;
use axum::extract::{Request, State};
use cvlan_core::flows::{BATCH_BYTES_MAX, parse_batch};
use http::StatusCode;
use std::sync::Arc;

/// Maximum number of one node's requests in progress.
const NODE_REQUESTS_MAX: usize = 4;

pub(super) async fn receive(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<StatusCode, Problem> {
    let view = authenticate_node(&app, &client, request.uri(), request.headers()).await?;
    let slot = app.observations.reporters.try_acquire(view.node.id, NODE_REQUESTS_MAX);
    let _slot = slot.ok_or_else(busy)?;
    let view = ingest::require_flow_logs(&app, view).await?;

    let body = request.into_body();
    let bytes = body.size_hint().upper().unwrap_or(u64::MAX).min(BATCH_BYTES_MAX as u64);
    let units = bytes as usize / BATCH_UNIT_BYTES + 1;
    let memory = app.observations.batches.try_acquire_many(view.node.tenant, units);
    let memory = memory.ok_or_else(busy)?;
    let batch = read_body(body, BATCH_BYTES_MAX).await.and_then(|body| {
        parse_batch(&body).map_err(|fault| Problem::invalid("flow_batch_invalid", fault))
    });

    let (position, response) = match batch {
        Ok(batch) => (ingest::store(&app, view, batch).await?, Ok(StatusCode::NO_CONTENT)),
        // The agent sends it again.
        Err(problem) if matches!(problem.code, "body_slow" | "body_invalid") => return Err(busy()),
        Err(problem) => (ingest::store_refusal(&app, &view).await?, Err(problem)),
    };
    drop(memory);
    replication::await_majority(&app, position).await?;
    response
}

fn busy() -> Problem {
    let detail = "the controller could not read this batch of flow logs; try again";
    Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 10)
}
