//! Forwards requests that need the cluster's keys from a member without them to a voter.
//!
//! ```text
//!  door ─► limits, body ─► ask (a voter's own door carries it out, on the caller's credentials) ─► its answer
//!                                                        └─ a write ─► this member has applied it, too
//! ```

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::http::headers::{
    API_KEY, BASE, CHECKPOINT, FORWARDED, IDEMPOTENCY_KEY, REASON, REQUEST_ID,
};
use crate::http::server::Client;
use crate::security::auth::jwt::{Claims, claims_likely};
use crate::security::auth::session_over;
use crate::service::App;
use axum::body::Body;
use axum::response::Response;
use cvlan_core::id::Checkpoint;
use cvlan_core::sync::FEATURES;
use cvlan_proto::v1::voter_question::Kind;
use cvlan_proto::v1::{ForwardedHeader, ForwardedRequest, VoterAnswer};
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, header};
use std::sync::Arc;

/// The headers that are forwarded.
const ALONG: [HeaderName; 11] = [
    header::AUTHORIZATION,
    API_KEY,
    header::CONTENT_TYPE,
    header::ACCEPT,
    header::IF_MATCH,
    header::IF_NONE_MATCH,
    header::USER_AGENT,
    IDEMPOTENCY_KEY,
    REASON,
    CHECKPOINT,
    HeaderName::from_static(FEATURES),
];

/// A request to be executed by a voter.
pub struct Forward<'a> {
    /// True if it arrived on the agent listener.
    pub machines: bool,
    pub method: &'a Method,
    /// Path and query.
    pub uri: &'a Uri,
    pub headers: &'a HeaderMap,
    pub body: Vec<u8>,
    /// The original client.
    pub client: &'a Client,
    /// The request id that the listener assigned.
    pub request_id: &'a str,
    /// True if executing it twice is harmless.
    pub again: bool,
}

impl Forward<'_> {
    /// Forwards the request. If `applied` is set and a successful response has a checkpoint, waits
    /// until this member has applied it.
    pub async fn send(self, app: &App, applied: bool) -> Result<Response, Problem> {
        let again = self.again;
        let response = response(app.peers.voters.ask(self.question(), again).await?)?;
        let at: Option<Checkpoint> = response
            .headers()
            .get(CHECKPOINT)
            .and_then(|v| v.to_str().ok())
            .and_then(|v| v.parse().ok());
        if applied
            && response.status().is_success()
            && let Some(at) = at
        {
            app.applied_here(at).await?;
        }
        Ok(response)
    }

    /// Builds the request to the voter.
    pub fn question(self) -> Kind {
        let mut headers: Vec<ForwardedHeader> = Vec::new();
        for name in &ALONG {
            let values = self.headers.get_all(name).iter();
            headers.extend(
                values.map(|v| ForwardedHeader {
                    name: name.to_string(),
                    value: v.as_bytes().to_vec(),
                }),
            );
        }
        for (name, value) in [(REQUEST_ID, self.request_id), (FORWARDED, "true")] {
            let value = value.as_bytes().to_vec();
            headers.push(ForwardedHeader { name: name.to_string(), value });
        }
        Kind::Request(ForwardedRequest {
            machines: self.machines,
            method: self.method.to_string(),
            path: self.uri.path_and_query().map(|p| p.as_str()).unwrap_or_default().to_owned(),
            headers,
            body: self.body,
            source: self.client.address.to_string(),
        })
    }
}

fn response(answer: VoterAnswer) -> Result<Response, Problem> {
    let unread = || Problem::internal("a voter sent an invalid response");
    let mut response = Response::new(Body::from(answer.body));
    let status = u16::try_from(answer.status).ok().and_then(|s| StatusCode::from_u16(s).ok());
    *response.status_mut() = status.ok_or_else(unread)?;
    for ForwardedHeader { name, value } in &answer.headers {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| unread())?;
        response.headers_mut().append(name, HeaderValue::from_bytes(value).map_err(|_| unread())?);
    }
    Ok(response)
}

/// Has a voter validate this token, and caches the claims until the token expires.
pub async fn vouched(
    app: &App,
    client: &Client,
    headers: &HeaderMap,
    token: &str,
    request_id: &str,
) -> Result<Arc<Claims>, Problem> {
    // Do the cheap local checks before contacting a voter.
    let head = app.log.head();
    let claims = claims_likely(&head.machine.system, token, now_ms() / 1000)?;
    app.quotas.rate.ask.check(client.address, &app.metrics)?;
    let uri: Uri = format!("{BASE}/me").parse().map_err(Problem::internal)?;
    let mut only = HeaderMap::new();
    if let Some(proof) = headers.get(header::AUTHORIZATION) {
        only.insert(header::AUTHORIZATION, proof.clone());
    }
    let me = Forward {
        machines: false,
        method: &Method::GET,
        uri: &uri,
        headers: &only,
        body: Vec::new(),
        client,
        request_id,
        again: true,
    };
    match response(app.peers.voters.vouch(me.question()).await?)?.status() {
        StatusCode::OK => Ok(app.security.auth.vouched(&head.machine, token, claims)),
        StatusCode::UNAUTHORIZED => Err(session_over()),
        status => {
            let detail = format!(
                "a voter could not validate this session ({status}); try again"
            );
            Err(Problem::later(StatusCode::SERVICE_UNAVAILABLE, "voter_unreachable", detail, 2))
        }
    }
}
