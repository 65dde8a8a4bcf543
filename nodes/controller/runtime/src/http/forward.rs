//! Forwards requests that need the cluster's keys from a member without them to a voter.
//!
//! ```text
//!  listener ─► limits, body ─► forward (a voter executes it with the caller's credentials) ─► its response
//!                                                        └─ a write ─► wait until this member has applied it, too
//! ```

use crate::base::clock::now_ms;
use crate::base::problem::Problem;
use crate::http::headers::{
    API_KEY, BASE, CHECKPOINT, FORWARDED, IDEMPOTENCY_KEY, REASON, REQUEST_ID,
};
use crate::http::server::Client;
use crate::security::auth::jwt::{Claims, plausible_claims};
use crate::security::auth::session_ended;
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
const FORWARDED_HEADERS: [HeaderName; 13] = [
    header::HOST,
    header::COOKIE,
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
    pub is_agent_listener: bool,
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
    pub idempotent: bool,
}

impl Forward<'_> {
    /// Forwards the request. If `applied` is set and a successful response has a checkpoint, waits
    /// until this member has applied it.
    pub async fn send(self, app: &App, applied: bool) -> Result<Response, Problem> {
        let idempotent = self.idempotent;
        let response =
            response(app.peers.voters.request_any(self.into_voter_request(), idempotent).await?)?;
        let at: Option<Checkpoint> = response
            .headers()
            .get(CHECKPOINT)
            .and_then(|v| v.to_str().ok())
            .and_then(|v| v.parse().ok());
        if applied
            && response.status().is_success()
            && let Some(at) = at
        {
            app.wait_until_applied(at).await?;
        }
        Ok(response)
    }

    /// Builds the request to the voter.
    pub fn into_voter_request(self) -> Kind {
        let mut headers: Vec<ForwardedHeader> = Vec::new();
        for name in &FORWARDED_HEADERS {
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
            machines: self.is_agent_listener,
            method: self.method.to_string(),
            path: self.uri.path_and_query().map(|p| p.as_str()).unwrap_or_default().to_owned(),
            headers,
            body: self.body,
            source: self.client.address.to_string(),
        })
    }
}

fn response(reply: VoterAnswer) -> Result<Response, Problem> {
    let invalid = || Problem::internal("a voter sent an invalid response");
    let mut response = Response::new(Body::from(reply.body));
    let status = u16::try_from(reply.status).ok().and_then(|s| StatusCode::from_u16(s).ok());
    *response.status_mut() = status.ok_or_else(invalid)?;
    for ForwardedHeader { name, value } in &reply.headers {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
        response.headers_mut().append(name, HeaderValue::from_bytes(value).map_err(|_| invalid())?);
    }
    Ok(response)
}

/// Has a voter validate this token, and caches the claims until the token expires.
pub async fn validate_via_voter(
    app: &App,
    client: &Client,
    headers: &HeaderMap,
    token: &str,
    request_id: &str,
) -> Result<Arc<Claims>, Problem> {
    // Do the cheap local checks before contacting a voter.
    let head = app.log.head();
    let claims = plausible_claims(&head.state.system, token, now_ms() / 1000)?;
    app.quotas.rate.unauthenticated.check(client.address, &app.metrics)?;
    let uri: Uri = format!("{BASE}/me").parse().map_err(Problem::internal)?;
    let mut auth_headers = HeaderMap::new();
    if let Some(authorization) = headers.get(header::AUTHORIZATION) {
        auth_headers.insert(header::AUTHORIZATION, authorization.clone());
    }
    let me = Forward {
        is_agent_listener: false,
        method: &Method::GET,
        uri: &uri,
        headers: &auth_headers,
        body: Vec::new(),
        client,
        request_id,
        idempotent: true,
    };
    match response(app.peers.voters.validate_token(me.into_voter_request()).await?)?.status() {
        StatusCode::OK => Ok(app.security.auth.cache_verified(&head.state, token, claims)),
        StatusCode::UNAUTHORIZED => Err(session_ended()),
        status => {
            let detail = format!("a voter could not validate this session ({status}); try again");
            Err(Problem::retry_later(
                StatusCode::SERVICE_UNAVAILABLE,
                "voter_unreachable",
                detail,
                2,
            ))
        }
    }
}
