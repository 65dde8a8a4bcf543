//! Repeats a read at the other voters.

use crate::service::call::CallContext;
use cvlan_proto::v1::VoterAnswer;
use cvlan_proto::v1::voter_question::Kind;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::http::forward::Forward;
use cvlan_runtime::http::headers::{BASE, FORWARDED};
use cvlan_runtime::http::server::Client;
use http::{HeaderMap, Method, Uri};

/// Sends a GET below [`BASE`] to all other voters as the same caller, and returns their
/// responses. A forwarded request is not fanned out again.
pub async fn query_other_voters(cx: &CallContext, path: &str) -> Result<Vec<VoterAnswer>, Problem> {
    if cx.headers.contains_key(FORWARDED) {
        return Ok(Vec::new());
    }
    Ok(cx.app.peers.voters.request_all(repeated_get(cx, path, &cx.headers)?).await)
}

/// A GET below [`BASE`] as a question to a voter. `headers` has the caller's credentials.
pub(super) fn repeated_get(
    cx: &CallContext,
    path: &str,
    headers: &HeaderMap,
) -> Result<Kind, Problem> {
    let forward = Forward {
        is_agent_listener: false,
        method: &Method::GET,
        uri: &format!("{BASE}{path}").parse::<Uri>().map_err(Problem::internal)?,
        headers,
        body: Vec::new(),
        client: &Client { address: cx.source, certificate: None, is_proxied: false },
        request_id: &cx.request_id,
        idempotent: true,
    };
    Ok(forward.into_voter_request())
}
