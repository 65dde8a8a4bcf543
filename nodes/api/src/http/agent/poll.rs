//! Long-polling sync, for agents behind a proxy that strips the HTTP upgrade: one request, one JSON
//! response.
//!
//! ```text
//!  {checkpoint, endpoints, wait} ─► sync::Session, as the stream has it ─► its parts put together: map │ delta
//!                                        ▲ wake, deadline                └► nothing until `wait` is over: keepalive
//! ```
//! Between polls, a node counts as connected for [`LINGER`]. [`crate::base::quota::Polls`] bounds
//! the waiting polls and the responses being built. At most one large response per node is held
//! until it is read; the next poll aborts it. Polls are not acknowledged, so the controller does
//! not know when a polling machine has applied a change.

use crate::base::clock::now_ms;
use crate::base::counters::Sent;
use crate::base::problem::Problem;
use crate::cluster::agent_streams::Open;
use crate::http::agent::stream::{endpoints_told, proven, redirect};
use crate::http::agent::vrouter::{speaks, vrouter_of};
use crate::http::agent::{SUPERSEDED, about, json_body};
use crate::http::body::{BODY_MAX, PIECE, body_read, json_expected, json_read};
use crate::http::drained;
use crate::http::server::Client;
use crate::http::streamed::whole;
use crate::service::App;
use crate::service::duplicate_identity::{self, Admission, Newcomer};
use axum::Extension;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::Bytes;
use cvlan_core::network_map::Refusal;
use cvlan_core::policy::access::own_joined;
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
    let here = proven(&app, &client, request.uri(), request.headers()).await?;
    json_expected(request.headers())?;
    let (features, health) = (features(request.headers()), about::health_of(request.headers()));
    let asked: PollRequest = json_read(&body_read(request.into_body(), BODY_MAX).await?)?;
    if asked.wait > WAIT_MAX_S {
        return Err(invalid(format!("wait must be at most {WAIT_MAX_S} seconds")));
    }
    let busy = |_| {
        let detail = "too many machines are polling this controller; try again, or use another controller";
        Problem::later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1)
    };
    let _turn = app.quotas.polls.waiting.try_acquire().map_err(busy)?;
    let node = here.node.id;
    let speaks = speaks(&app.log.head().machine, vrouter_of(&client), node);
    if speaks && duplicate_identity::is_contested(&app, node) {
        let (vrouter, has_map) = (vrouter_of(&client), !asked.checkpoint.is_empty());
        let source = client.address;
        admit(&app, &Newcomer { node, vrouter, source, age: PROXY_DELAY, has_map }).await?;
    }
    let open = app.streams.open_as((here.node.tenant, here.cvlan.record.id), node, speaks);
    // That snapshot was only for the checks; the session reads the latest state.
    drop(here);
    let mut poll = Poll {
        session: Session::new(node, 0),
        started: Instant::now(),
        wait: Duration::from_secs(asked.wait.into()),
        checkpoint: asked.checkpoint.clone(),
        answer: None,
        relays: None,
    };
    // Endpoints that are not accepted now are sent again with the next poll.
    let turn = speaks && app.streams.endpoints_wait_ms(node, now_ms()) == 0;
    let endpoints = if turn { asked.endpoints } else { Vec::new() };
    app.streams.features_set(&open, &features);
    app.streams.health_set(&open, health);
    let hello = v1::Hello {
        checkpoint: asked.checkpoint,
        agent_version: String::new(),
        endpoints,
        features,
        ..v1::Hello::default()
    };
    let hello = SyncFrame { frame: Some(Frame::Hello(hello)) };
    poll.session.handle(0, hello).map_err(|error| invalid(error.to_string()))?;
    let endpoints = poll.session.endpoints_due(0, &app.log.head().machine);
    if let Some(endpoints) = endpoints {
        endpoints_told(&app, node, client.address, endpoints);
    }
    let mut answer = poll.run(&app, &open).await?;
    let offloads_off = app.site.offloads_off.clone();
    answer.relays = poll.relays.map(|relays| v1::Relays { offloads_off, ..relays });
    let answer = serde_json::to_vec(&answer).map_err(Problem::internal)?;
    Ok(json_body(send(open, answer.into(), app.lifecycle.draining.subscribe())))
}

/// Rejects the poll of a clone whose original has a stream.
async fn admit(app: &App, newcomer: &Newcomer) -> Result<(), Problem> {
    match Box::pin(duplicate_identity::decide(app, newcomer)).await {
        Admission::Admit => Ok(()),
        Admission::Retry => {
            let detail = "this node has another connection, which may be a clone's; try again";
            Err(Problem::later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 1))
        }
        Admission::Refuse => {
            // Agents of every version take their tunnel down for this code.
            let detail = duplicate_identity::refusal_detail(newcomer.vrouter.is_some());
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
    answer: Option<PollResponse>,
    relays: Option<v1::Relays>,
}

impl Poll {
    fn now(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    async fn run(&mut self, app: &App, open: &Open) -> Result<PollResponse, Problem> {
        let (mut draining, mut cut_offs) =
            (app.lifecycle.draining.subscribe(), app.lifecycle.cut_offs.subscribe());
        let mut building = None;
        loop {
            if open.is_superseded() {
                return Err(Problem::new(StatusCode::CONFLICT, "superseded", SUPERSEDED));
            }
            let head = app.log.head();
            let view = View { epoch: head.epoch, seq: head.seq, state: &head.machine };
            if building.is_none() && self.session.is_due(self.now()) {
                // The semaphore is never closed.
                building = app.quotas.polls.answers.acquire().await.ok();
                continue;
            }
            let over = self.started.elapsed() >= self.wait;
            let output = match self.session.poll(self.now(), view) {
                None if over => Some(Output::Send(self.session.keepalive(view))),
                output => output,
            };
            match output {
                Some(Output::Send(frame)) => {
                    if let Some(answer) = self.gather(app, frame, over) {
                        return Ok(answer);
                    }
                    continue;
                }
                Some(Output::Close(frame)) => return Err(refused(frame)),
                None => building = None,
            }
            let deadline = (self.started + Duration::from_millis(self.session.deadline()))
                .min(self.started + self.wait);
            tokio::select! {
                () = open.wake.notified() => self.session.wake(self.now(), open.streams()),
                () = tokio::time::sleep_until(deadline) => {}
                () = drained(&mut draining) => return Ok(self.elsewhere(app)),
                Ok(()) = cut_offs.changed() => return Ok(self.elsewhere(app)),
            }
        }
    }

    fn elsewhere(&self, app: &App) -> PollResponse {
        let checkpoint = self.checkpoint.clone();
        let redirect = match redirect(app).frame {
            Some(Frame::Redirect(redirect)) => Some(redirect),
            _ => None,
        };
        PollResponse { checkpoint, redirect, ..PollResponse::default() }
    }

    /// Adds a frame to the response. Returns the response once it is complete.
    fn gather(&mut self, app: &App, frame: SyncFrame, over: bool) -> Option<PollResponse> {
        match frame.frame? {
            Frame::Map(part) => {
                let (checkpoint, more) = (part.checkpoint.clone(), part.more);
                let answer = self.answer.get_or_insert_with(|| {
                    app.metrics.sent(Sent::Map);
                    PollResponse {
                        checkpoint,
                        map: Some(v1::Map::default()),
                        ..PollResponse::default()
                    }
                });
                let map = answer.map.get_or_insert_default();
                map.checkpoint = part.checkpoint;
                map.self_ = own_joined(map.self_.take(), part.self_);
                map.peers.extend(part.peers);
                if more { None } else { self.answer.take() }
            }
            Frame::Delta(part) => {
                let (checkpoint, more) = (part.checkpoint.clone(), part.more);
                let answer = self.answer.get_or_insert_with(|| {
                    app.metrics.sent(Sent::Delta);
                    PollResponse {
                        checkpoint,
                        delta: Some(v1::Delta::default()),
                        ..PollResponse::default()
                    }
                });
                let delta = answer.delta.get_or_insert_default();
                delta.checkpoint = part.checkpoint;
                delta.self_ = own_joined(delta.self_.take(), part.self_);
                delta.upserts.extend(part.upserts);
                delta.removed.extend(part.removed);
                if more { None } else { self.answer.take() }
            }
            Frame::Heartbeat(beat) => {
                // Absorb the session's heartbeat while there is still time to wait.
                self.checkpoint.clone_from(&beat.checkpoint);
                if !over {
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

/// Converts a stream's closing frame to the error with which the listener would reject a stream.
fn refused(frame: SyncFrame) -> Problem {
    let Some(Frame::Bye(bye)) = frame.frame else {
        return Problem::internal("a stream was closed without a reason");
    };
    let known = [Refusal::Deleted, Refusal::Disabled].into_iter().find(|r| r.code() == bye.code);
    known.map_or_else(|| Problem::internal(format!("{}: {}", bye.code, bye.detail)), Problem::from)
}

/// Builds the response body. The node's presence outlives it, until the next poll supersedes it.
fn send(open: Open, answer: Bytes, mut draining: watch::Receiver<bool>) -> Body {
    let (rest, body) = if answer.len() > PIECE {
        let (pieces, body) = whole(None);
        (Some((pieces, answer)), body)
    } else {
        (None, Body::from(answer))
    };
    tokio::spawn(async move {
        let sent = async {
            if let Some((pieces, answer)) = rest
                && pieces.send(answer).await.is_ok()
            {
                // A machine that stops reading will poll again.
                let _ = pieces.end().await;
            }
            tokio::select! {
                () = tokio::time::sleep(LINGER) => {}
                () = drained(&mut draining) => {}
            }
        };
        tokio::select! {
            () = sent => {}
            () = superseded(&open) => {}
        }
    });
    body
}

async fn superseded(open: &Open) {
    while !open.is_superseded() {
        open.wake.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use crate::cluster::agent_streams::Streams;
    use crate::http::agent::poll::*;
    use cvlan_core::id::{CvlanId, NodeId, TenantId};
    use futures_util::StreamExt;

    #[tokio::test]
    async fn a_long_answer_is_kept_until_it_is_read_or_the_next_poll_comes() {
        let streams = Arc::new(Streams::default());
        let open = || streams.open(TenantId::default(), CvlanId::default(), NodeId::default());
        let (_stop, draining) = watch::channel(false);
        let answer: Bytes = (0..100 * PIECE).map(|n| (n / 7) as u8).collect::<Vec<_>>().into();
        let whole =
            axum::body::to_bytes(send(open(), answer.clone(), draining.clone()), usize::MAX)
                .await
                .unwrap();
        assert!(whole == answer);

        let mut unread = send(open(), answer.clone(), draining.clone()).into_data_stream();
        assert_eq!(unread.next().await.unwrap().unwrap().len(), PIECE);
        let newer =
            axum::body::to_bytes(send(open(), answer.clone(), draining), usize::MAX).await.unwrap();
        assert!(newer == answer);
        let left: Vec<_> = unread.collect().await;
        assert!(left.len() == 1 && left[0].is_err(), "{} pieces", left.len());
    }
}
