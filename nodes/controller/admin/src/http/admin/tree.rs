//! Serves the log's Merkle tree: signed heads, proofs, tiles and exports.

use crate::http::admin::{export, reply};
use crate::service::call::{Call, Reply};
use crate::service::history::proof;
use axum::response::Response;
use cvlan_operations as op;
use cvlan_proto::v1;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn;
use cvlan_runtime::cluster::tree_head_signer;

/// Runs the work to completion even if the caller disconnects. Dropping a reader of the log's tree
/// would lose the tree, which would then have to be reloaded.
async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = Result<T, Problem>> + Send + 'static,
) -> Result<T, Problem> {
    spawn(work).await.map_err(Problem::internal)?
}

pub async fn head(Call { cx, .. }: Call<op::TreeHeadGet>) -> Result<Response, Problem> {
    let signed_head = async move {
        let peers = &cx.app.peers;
        let _permit = peers.tree_head_signer.acquire_slot(cx.caller()?.session.tenant())?;
        let signed = peers.tree_head_signer.collect(&peers.voters, cx.head.seq).await?;
        let note = cx.read(signed.note.to_string().into_bytes());
        let response = reply::bytes("text/plain; charset=utf-8", note)?;
        Ok(if signed.valid { response } else { export::mark_unsigned(response) })
    };
    run_to_completion(signed_head).await
}

pub async fn keys(Call { cx, .. }: Call<op::LogKeyList>) -> Reply<v1::LogKeyList> {
    Ok(cx.read(tree_head_signer::keys(&cx.head, cx.caller()?.session.tenant().is_nil())))
}

pub async fn proof(call: Call<op::LogProofGet>) -> Reply<v1::LogProof> {
    run_to_completion(proof::proof(call)).await
}

pub async fn tile(call: Call<op::LogTileGet>) -> Result<Response, Problem> {
    reply::bytes("application/octet-stream", run_to_completion(proof::tile(call)).await?)
}

pub async fn export(call: Call<op::LogExport>) -> Result<Response, Problem> {
    run_to_completion(export::handle_export(call.cx)).await
}
