//! Long-polling sync, for agents behind a proxy that strips the HTTP upgrade: one request, one JSON
//! response.
//!
//! ```text
//!  {checkpoint, endpoints, wait} ─► sync::Session, as used for a stream ─► its parts concatenated: map │ delta
//!                                        ▲ wake, deadline                └► nothing until `wait` is over: keepalive
//! ```
//! Between polls, a node counts as connected for [`LINGER`]. [`crate::base::quota::Polls`] bounds
//! the waiting polls and the responses being built. At most one large response per node is held
//! until it is read; the next poll aborts it. Polls are not acknowledged, so the controller does
//! not know when a polling machine has applied a change.

use crate::base::clock::now_ms;
use crate::base::counters::Sent;
use crate::base::problem::Problem;
use crate::base::task::spawn;
use crate::cluster::agent_streams::StreamGuard;
use crate::http::agent::stream::{authenticate_node, bye_replaced, commit_endpoints, redirect};
use crate::http::agent::vrouter::vrouter_of;
use crate::http::agent::{SUPERSEDED, about, json_body};
use crate::http::body::{BODY_MAX, CHUNK_BYTES, parse_json, read_body, require_json};
use crate::http::drained;
use crate::http::server::Client;
use crate::http::streamed::finite;
use crate::service::App;
use crate::service::agents::agent_connection::{AgentConnection, Signal, view_of};
use crate::service::agents::duplicate_identity::{self, Admission};
use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use cvlan_core::id::NodeId;
use cvlan_core::policy::access::merge_self_entries;
use cvlan_core::sync::network_map::Refusal;
use cvlan_core::sync::{FEATURES, Output, Session, View};
use cvlan_proto::v1::{self, PollRequest, PollResponse, SyncFrame, sync_frame::Frame};
use http::{HeaderMap, StatusCode};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum wait of a poll, in seconds.
pub const WAIT_MAX_S: u32 = 55;
/// Maximum number of features read from an agent.
const FEATURES_MAX: usize = 64;
/// A node counts as connected for this long after a poll's response.
pub const LINGER: Duration = Duration::from_secs(15);
/// The proxy of a polling agent may deliver a request this late.
const PROXY_DELAY: Duration = Duration::from_secs(10);

fn invalid(detail: impl Into<std::borrow::Cow<'static, str>>) -> Problem {
    Problem::invalid("poll_invalid", detail)
}

/// Handles a poll from a node, authenticated by its certificate.
pub async fn poll(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    request: Request,
) -> Result<Response, Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    let view = authenticate_node(&app, &client, request.uri(), request.headers()).await?;
    require_json(request.headers())?;
    let (features, health) = (features(request.headers()), about::health_of(request.headers()));
    about::record_polled_version(&app, &view.node, client.address, request.headers());
    let poll_request: PollRequest = parse_json(&read_body(request.into_body(), BODY_MAX).await?)?;
    if poll_request.wait > WAIT_MAX_S {
        return Err(invalid(format!("wait must be at most {WAIT_MAX_S} seconds")));
    }
    let busy = |_| {
        let detail =
            "too many machines are polling this controller; try again, or use another controller";
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
    };
    let _permit = app.quotas.polls.waiting.try_acquire().map_err(busy)?;
    let node = view.node.id;
    let mut connection =
        AgentConnection::open(&app, &view.node, vrouter_of(&client), client.address);
    if connection.is_contested() {
        admit(&connection, !poll_request.checkpoint.is_empty()).await?;
        connection.update_role();
    }
    // That snapshot was only for the checks; the session reads the latest state.
    drop(view);
    let mut poll = Poll {
        session: Session::new(node, 0),
        started: Instant::now(),
        wait: Duration::from_secs(poll_request.wait.into()),
        checkpoint: poll_request.checkpoint.clone(),
        response: None,
        relays: None,
    };
    // Endpoints that are not accepted now are sent again with the next poll.
    let accepts_endpoints =
        connection.is_primary() && app.streams.endpoints_wait_ms(node, now_ms()) == 0;
    let endpoints = if accepts_endpoints { poll_request.endpoints } else { Vec::new() };
    app.streams.set_features(&connection.stream, &features);
    app.streams.set_health(&connection.stream, health);
    let hello = v1::Hello {
        checkpoint: poll_request.checkpoint,
        agent_version: String::new(),
        endpoints,
        features,
        ..v1::Hello::default()
    };
    let hello = SyncFrame { frame: Some(Frame::Hello(hello)) };
    poll.session.handle(0, hello).map_err(|error| invalid(error.to_string()))?;
    let endpoints = poll.session.endpoints_due(0, &app.log.head().state);
    if let Some(endpoints) = endpoints {
        commit_endpoints(&app, &connection, endpoints);
    }
    let mut response = poll.run(&app, &mut connection).await?;
    let offloads_off = app.site.offloads_off.clone();
    response.relays = poll.relays.map(|relays| v1::Relays { offloads_off, ..relays });
    let response = serde_json::to_vec(&response).map_err(Problem::internal)?;
    Ok(json_body(send(connection.stream, response.into(), app.lifecycle.draining.subscribe())))
}

/// Rejects the poll of a clone whose original has a stream.
async fn admit(connection: &AgentConnection, has_map: bool) -> Result<(), Problem> {
    match connection.admit(PROXY_DELAY, has_map).await {
        Admission::Admit => Ok(()),
        Admission::Retry => {
            let detail =
                "this node has another connection, possibly from a cloned machine; try again";
            Err(Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1))
        }
        Admission::Refuse => {
            // Agents of every version take their tunnel down for this code.
            let detail = duplicate_identity::refusal_detail(connection.vrouter.is_some());
            Err(Problem::new(StatusCode::FORBIDDEN, Refusal::Disabled.code(), detail))
        }
    }
}

/// Returns the features that the agent supports beyond the first version. Agents reject unknown
/// fields.
pub(super) fn features(headers: &HeaderMap) -> Vec<String> {
    let named = headers.get(FEATURES).and_then(|v| v.to_str().ok()).unwrap_or_default();
    named.split(',').take(FEATURES_MAX).map(|feature| feature.trim().to_owned()).collect()
}

struct Poll {
    session: Session,
    started: Instant,
    wait: Duration,
    /// The agent's checkpoint.
    checkpoint: String,
    /// The response assembled so far.
    response: Option<PollResponse>,
    relays: Option<v1::Relays>,
}

impl Poll {
    fn now(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    async fn run(
        &mut self,
        app: &App,
        connection: &mut AgentConnection,
    ) -> Result<PollResponse, Problem> {
        let mut building = None;
        loop {
            if connection.stream.is_superseded() {
                return Err(Problem::new(StatusCode::CONFLICT, "superseded", SUPERSEDED));
            }
            if building.is_none() && self.session.is_due() {
                let mut turn = connection.stream.queue(Duration::ZERO);
                let preparation = |view: View<'_>, peers: &_| self.session.preparation(view, peers);
                while self.session.needs_turn(view_of(&app.log.head()))
                    && !connection.wait_turn(&mut turn, preparation).await
                {}
                drop(turn);
                // The semaphore is never closed.
                building = app.quotas.polls.responses.acquire().await.ok();
                continue;
            }

            let head = app.log.head();
            let view = view_of(&head);
            let is_expired = self.started.elapsed() >= self.wait;
            let bye = connection.is_replaced(&head.state).then(bye_replaced);
            let output = match bye
                .or_else(|| self.session.poll_frame(self.now(), view, &app.streams.peers))
            {
                None if is_expired => Some(Output::Send(self.session.keepalive(view))),
                output => output,
            };
            match output {
                Some(Output::Send(frame)) => {
                    if let Some(response) = self.accumulate(app, frame, is_expired) {
                        return Ok(response);
                    }
                    continue;
                }
                Some(Output::Close(frame)) => return Err(bye_to_problem(frame)),
                None => building = None,
            }
            // Each waiting poll would otherwise keep another old state in memory.
            drop(head);

            let deadline = (self.started + Duration::from_millis(self.session.deadline()))
                .min(self.started + self.wait);
            tokio::select! {
                () = tokio::time::sleep_until(deadline) => {}
                signal = connection.next_signal() => match signal {
                    Signal::Changed => self.session.wake(),
                    // A poll acknowledges nothing.
                    Signal::Probed => {}
                    Signal::Redirect => return Ok(self.redirect_response(app, connection.node())),
                },
            }
        }
    }

    fn redirect_response(&self, app: &App, node: NodeId) -> PollResponse {
        let checkpoint = self.checkpoint.clone();
        let redirect = match redirect(app, node).frame {
            Some(Frame::Redirect(redirect)) => Some(redirect),
            _ => None,
        };
        PollResponse { checkpoint, redirect, ..PollResponse::default() }
    }

    /// Adds a frame to the response. Returns the response once it is complete.
    fn accumulate(
        &mut self,
        app: &App,
        frame: SyncFrame,
        is_expired: bool,
    ) -> Option<PollResponse> {
        match frame.frame? {
            Frame::Map(part) => {
                let (checkpoint, more) = (part.checkpoint.clone(), part.more);
                let response = self.response.get_or_insert_with(|| {
                    app.metrics.sent(Sent::Map);
                    PollResponse {
                        checkpoint,
                        map: Some(v1::Map::default()),
                        ..PollResponse::default()
                    }
                });
                let map = response.map.get_or_insert_default();
                map.checkpoint = part.checkpoint;
                map.self_ = merge_self_entries(map.self_.take(), part.self_);
                map.peers.extend(part.peers);
                append_names(&mut map.names, part.names);
                if more { None } else { self.response.take() }
            }
            Frame::Delta(part) => {
                let (checkpoint, more) = (part.checkpoint.clone(), part.more);
                let response = self.response.get_or_insert_with(|| {
                    app.metrics.sent(Sent::Delta);
                    PollResponse {
                        checkpoint,
                        delta: Some(v1::Delta::default()),
                        ..PollResponse::default()
                    }
                });
                let delta = response.delta.get_or_insert_default();
                delta.checkpoint = part.checkpoint;
                delta.self_ = merge_self_entries(delta.self_.take(), part.self_);
                delta.upserts.extend(part.upserts);
                delta.removed.extend(part.removed);
                delta.self_delta = delta.self_delta.take().or(part.self_delta);
                if let Some(relabelled) = part.relabelled {
                    delta.relabelled.get_or_insert_default().peers.extend(relabelled.peers);
                }
                append_names(&mut delta.names, part.names);
                if more { None } else { self.response.take() }
            }
            Frame::Heartbeat(beat) => {
                // Absorb the session's heartbeat while there is still time to wait.
                self.checkpoint.clone_from(&beat.checkpoint);
                if !is_expired {
                    return None;
                }
                app.metrics.sent(Sent::Heartbeat);
                let (checkpoint, upgrade) = (self.checkpoint.clone(), beat.upgrade);
                let keepalive = true;
                Some(PollResponse { checkpoint, keepalive, upgrade, ..PollResponse::default() })
            }
            Frame::Relays(relays) => {
                self.relays = Some(relays);
                None
            }
            Frame::Redirect(_)
            | Frame::Bye(_)
            | Frame::Hello(_)
            | Frame::Ack(_)
            | Frame::Endpoints(_) => None,
        }
    }
}

fn append_names(all: &mut Option<v1::Names>, part: Option<v1::Names>) {
    if let Some(part) = part {
        let all = all.get_or_insert_default();
        all.upserts.extend(part.upserts);
        all.removed.extend(part.removed);
    }
}

/// Converts a stream's closing frame to the error with which the listener would reject a stream.
fn bye_to_problem(frame: SyncFrame) -> Problem {
    let Some(Frame::Bye(bye)) = frame.frame else {
        return Problem::internal("a stream was closed without a reason");
    };
    let refusal = [Refusal::Deleted, Refusal::Disabled].into_iter().find(|r| r.code() == bye.code);
    match refusal {
        // A replaced machine gets the code of a deleted one, with another detail.
        Some(refusal) => Problem { detail: bye.detail.into(), ..refusal.into() },
        None => Problem::internal(format!("{}: {}", bye.code, bye.detail)),
    }
}

/// Builds the response body. The node's presence outlives it, until the next poll supersedes it.
fn send(stream: StreamGuard, response: Bytes, mut draining: watch::Receiver<bool>) -> Body {
    let (rest, body) = if response.len() > CHUNK_BYTES {
        let (sender, body) = finite(None);
        (Some((sender, response)), body)
    } else {
        (None, Body::from(response))
    };
    spawn(async move {
        let sent = async {
            if let Some((sender, response)) = rest
                && sender.send(response).await.is_ok()
            {
                // A machine that stops reading will poll again.
                let _ = sender.end().await;
            }
            tokio::select! {
                () = tokio::time::sleep(LINGER) => {}
                () = drained(&mut draining) => {}
            }
        };
        tokio::select! {
            () = sent => {}
            () = superseded(&stream) => {}
        }
    });
    body
}

async fn superseded(stream: &StreamGuard) {
    while !stream.is_superseded() {
        stream.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::agent_streams::Streams;
    use crate::http::agent::poll::*;
    use cvlan_core::id::{CvlanId, NodeId, TenantId};
    use futures_util::StreamExt;

    #[tokio::test]
    async fn large_response_is_held_until_read_or_superseded() {
        let streams = Arc::new(Streams::default());
        let stream = || streams.open(TenantId::default(), CvlanId::default(), NodeId::default());
        let (_stop, draining) = watch::channel(false);
        let response: Bytes =
            (0..100 * CHUNK_BYTES).map(|n| (n / 7) as u8).collect::<Vec<_>>().into();
        let whole =
            axum::body::to_bytes(send(stream(), response.clone(), draining.clone()), usize::MAX)
                .await
                .unwrap();
        assert!(whole == response);

        let mut unread = send(stream(), response.clone(), draining.clone()).into_data_stream();
        assert_eq!(unread.next().await.unwrap().unwrap().len(), CHUNK_BYTES);
        let newer = axum::body::to_bytes(send(stream(), response.clone(), draining), usize::MAX)
            .await
            .unwrap();
        assert!(newer == response);
        let left: Vec<_> = unread.collect().await;
        assert!(left.len() == 1 && left[0].is_err(), "{} pieces", left.len());
    }
}
