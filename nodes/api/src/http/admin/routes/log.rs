//! The audit log: events, changes, proofs and exports.

use crate::base::problem::Problem;
use crate::cluster::tree_head_signer;
use crate::http::admin::call::Call;
use crate::http::admin::route::Access::Requires;
use crate::http::admin::route::PermissionScope::{Cluster, Own, Tenant};
use crate::http::admin::route::{Area, area};
use crate::http::admin::{changes, events, export, query, reply};
use crate::service;
use crate::service::Output;
use axum::response::Response;
use cvlan_core::auth::access::Permission as P;

#[rustfmt::skip]
pub(super) const AREA: Area = area! {
    "log"

    /// Returns a page of events, or streams them.
    eventList: GET(Past) "/log/events" Requires(P::AuditRead, Own), query::EVENTS, "" => EVENTS "EventList" ""
        c events::handle_events(c).await;
    /// Lists commands with the settings before and after, newest first.
    changeList: GET(Past) "/log/changes" Requires(P::AuditRead, Own), query::CHANGES, "" => OK "ChangeList" ""
        c changes::handle_changes(&c).await;
    /// Compares a tenant's settings at two moments.
    diffGet: GET(Live) "/tenants/{t}/diff" Requires(P::AuditRead, Tenant), query::DIFF, "" => OK "Diff" ""
        c reply::ok(service::history::diff::get(&c.app, c.caller()?, &c.head, c.tenant()?.record.id, &c.query).await?);
    /// Counts a tenant's events in equal intervals.
    activityGet: GET(Live) "/tenants/{t}/activity" Requires(P::AuditRead, Tenant), query::ACTIVITY, "" => OK "Activity" ""
        c reply::ok(service::history::activity::get(&c.app, c.caller()?, &c.head, c.tenant()?, &c.query).await?);
    /// Lists the checkpoints of the log.
    checkpointList: GET(Live) "/log/checkpoints" Requires(P::AuditRead, Own), &[], "" => OK "CheckpointList" ""
        c reply::ok(service::system::checkpoints(&c.app, &c.head).await);
    /// Opens a checkpoint of the log.
    checkpointCreate: POST "/log/checkpoint" Requires(P::ClusterWrite, Cluster), &[], "" => OK "CheckpointRecord" "system.checkpoint_opened"
        [replay: Replay::Checkpoint]
        c reply::ok(service::system::checkpoint(&c.app, c.caller()?).await?);
    /// Returns the latest tree head, signed by the voters.
    treeHeadGet: GET(Live) "/log/checkpoint" Requires(P::AuditRead, Own), &[], "" => TEXT "" ""
        c run_to_completion(checkpoint(c)).await;
    /// Returns the sizes of the log, and the state of its backups and sinks.
    logStatsGet: GET(Live) "/log/stats" Requires(P::ClusterRead, Cluster), &[], "" => OK "LogStats" ""
        c reply::ok(service::stats::stats(&c.app, &c.head).await?);
    /// Lists the public keys that sign tree heads.
    logKeyList: GET(Live) "/log/keys" Requires(P::AuditRead, Own), &[], "" => OK "LogKeyList" ""
        c reply::ok(Output::read(&c.head, tree_head_signer::keys(&c.head, c.caller()?.session.tenant().is_nil())));
    /// Returns an inclusion proof and a consistency proof.
    logProofGet: GET(Live) "/log/proof" Requires(P::AuditRead, Own), query::PROOF, "" => OK "LogProof" ""
        c run_to_completion(async move { reply::ok(service::proof::proof(&c.app, c.caller()?, &c.head, &c.query).await?) }).await;
    /// Streams a verifiable export of the log.
    logExport: GET(Live) "/log/export" Requires(P::AuditRead, Own), query::EXPORT, "" => EXPORT "ExportRecord" ""
        c run_to_completion(export::handle_export(c)).await;
    /// Returns a tile of the log's Merkle tree.
    logTileGet: GET(Live) "/log/tile/{level}/{*tile}" Requires(P::AuditRead, Own), &[], "" => BYTES "" ""
        c run_to_completion(tile(c)).await;
    /// Sets the log's time back after a clock has run ahead.
    logTimeRepair: POST "/log/repair-time" Requires(P::ClusterWrite, Cluster), &[], "" => NO_CONTENT "" "system.time_set_back"
        c reply::no_content(service::warnings::repair_log_time(&c.app, c.caller()?).await?);
    /// Replays this controller's log, and compares the result with its state.
    logVerify: POST "/log/verify" Requires(P::AuditRead, Cluster), &[], "" => OK "LogVerification" ""
        c reply::ok(service::system::verify(&c.app).await?);
};

/// Runs the work to completion even if the caller disconnects. Dropping a reader of the log's tree
/// would lose the tree, which would then have to be reloaded.
async fn run_to_completion(
    work: impl Future<Output = Result<Response, Problem>> + Send + 'static,
) -> Result<Response, Problem> {
    tokio::spawn(work).await.map_err(Problem::internal)?
}

async fn tile(c: Call) -> Result<Response, Problem> {
    let tile =
        service::proof::tile(&c.app, c.caller()?, &c.head, c.param("level"), c.param("tile"))
            .await?;
    reply::bytes("application/octet-stream", tile)
}

/// Returns the latest tree head, signed by the voters.
async fn checkpoint(c: Call) -> Result<Response, Problem> {
    let _permit = c.app.peers.tree_head_signer.acquire_slot(c.caller()?.session.tenant())?;
    let signed = c.app.peers.tree_head_signer.collect(&c.app.peers.voters, c.head.seq).await?;
    let note = Output::read(&c.head, signed.note.to_string().into_bytes());
    let response = reply::bytes("text/plain; charset=utf-8", note)?;
    Ok(if signed.valid { response } else { export::mark_unsigned(response) })
}
