//! Repeats a read at the other voters.

use crate::service::call::CallContext;
use cvlan_proto::v1::VoterAnswer;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::forward::Forward;
use cvlan_runtime::http::headers::{BASE, FORWARDED};
use cvlan_runtime::http::server::Client;
use http::{Method, Uri};

/// Sends a GET below [`BASE`] to all other voters as the same caller, and returns their
/// responses. A forwarded request is not fanned out again.
pub async fn query_other_voters(cx: &CallContext, path: &str) -> Result<Vec<VoterAnswer>, Problem> {
    if cx.headers.contains_key(FORWARDED) {
        return Ok(Vec::new());
    }
    let forward = Forward {
        is_agent_listener: false,
        method: &Method::GET,
        uri: &format!("{BASE}{path}").parse::<Uri>().map_err(Problem::internal)?,
        headers: &cx.headers,
        body: Vec::new(),
        client: &Client { address: cx.source, certificate: None, is_proxied: false },
        request_id: &cx.request_id,
        idempotent: true,
    };
    Ok(cx.app.peers.voters.request_all(forward.into_voter_request()).await)
}
