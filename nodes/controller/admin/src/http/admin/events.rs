//! Serves events, either as a page of NDJSON (or one JSON document) or live as server-sent events
//! (WHATWG HTML §9.2).
//!
//! ```text
//!  id: SEQ
//!  event: event        data: JSON                      from the log, in order, every event that the caller may see
//!  event: presence     data: {"nodeId","online","faults"}   from the log too, one per node; faults if they have changed
//!  event: state        data: NodeStateUpdate           with `display`: after the events that may have changed it
//!  id: SEQ             the reader's position, if the last event was filtered out
//!  :                   every 15 s, so that silence means a dead connection
//! ```
//! A reconnecting reader sends its last id in `Last-Event-ID`, as browsers do automatically, and
//! misses nothing. A stream ends when its access token or API key expires, and the next one resumes
//! from there.
//!
//! A follower has no queue in the log. It is woken by the last applied sequence number, and reads
//! on from its own position.

use crate::http::admin::at::at_unsupported;
use crate::http::admin::reply;
use crate::http::negotiation::preferred;
use crate::service::call::{Call, CallContext};
use crate::service::history::event::{ALL, EventQuery, may_audit, page, scan_log};
use crate::service::history::sentence::{Describer, ShownEvent};
use crate::service::resources::node::state;
use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use cvlan_core::State;
use cvlan_core::id::{NodeId, Seq, TenantId};
use cvlan_core::presence::{devices, fault_changes, transitions};
use cvlan_core::redact::prepare_for_output;
use cvlan_core::rules::timestamp_ms;
use cvlan_operations as op;
use cvlan_operations::success::{EVENT_STREAM, JSON, NDJSON};
use cvlan_proto::Timestamp;
use cvlan_proto::v1::{self, Event};
use cvlan_raft::HistoryError;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::base::task::spawn;
use cvlan_runtime::http::drained;
use cvlan_runtime::http::headers::{COMPLETE_FROM, NEXT};
use cvlan_runtime::http::streamed::{self, BodySender};
use cvlan_runtime::security::auth::Session;
use cvlan_runtime::service::App;
use http::{HeaderName, HeaderValue, StatusCode, header};
use serde::Serialize;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of concurrent page reads per tenant.
pub const AUDITS_SHARE: usize = 4;
/// Maximum number of concurrent followers.
pub const FOLLOWERS_MAX: usize = 512;
/// Maximum number of concurrent followers per tenant.
pub const FOLLOWERS_SHARE: usize = 64;
/// Idle time after which a keepalive comment is sent.
pub const KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Maximum number of events per write.
const BATCH: usize = 256;

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");

/// `v1::EventList`, whose events may have a sentence.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ShownList {
    items: Vec<ShownEvent>,
    next_seq: String,
}

async fn shown(app: &App, describer: Option<&mut Describer>, event: Event) -> ShownEvent {
    let sentence = match describer {
        Some(describer) => Some(describer.describe(app, &event).await),
        None => None,
    };
    ShownEvent { event, sentence }
}

/// GET /log/events.
pub async fn list(Call { cx, .. }: Call<op::EventList>) -> Result<Response, Problem> {
    let mut query = EventQuery::read(&cx.query)?;
    let media_type = preferred(&cx.headers, &[EVENT_STREAM, JSON, NDJSON]);
    let follow = match cx.query.get("follow") {
        None => media_type == Some(EVENT_STREAM),
        Some(_) => cx.query.flag("follow")?,
    };
    if let Some(last) = cx.past_seq() {
        if follow {
            return Err(at_unsupported(
                "a stream of events cannot end at a past moment; omit the parameter `at` or \
                 `follow`",
            ));
        }
        query.to = query.to.min(last);
    }
    let reader = cx.caller()?.session.tenant();
    let mut describer = cx.query.flag("display")?.then(|| Describer::new(reader));
    let since = cx.query.get("since").map(parse_since).transpose()?;
    if let Some(since_ms) = since {
        let before = cx.app.log.seq_at_time(since_ms).await;
        let before = before.or_else(|error| {
            if let HistoryError::Trimmed { .. } = error { Ok(Seq(0)) } else { Err(error) }
        })?;
        query.from = query.from.max(Seq((before.0 + 1).max(cx.app.log.status().history_from)));
    }
    let has_from = cx.query.get("from").is_some();
    if follow {
        let last = last_event_id(&cx)?;
        if let Some(last) = last {
            // If the history starts later, resume at its start.
            query.from = Seq((last.0 + 1).max(cx.app.log.status().history_from));
        }
        return stream_events(&cx, query, has_from || since.is_some() || last.is_some(), describer);
    }
    // Without an explicit `from`, start at the oldest retained event.
    let first_seq = if has_from { 1 } else { cx.app.log.status().history_from };
    query.from = query.from.max(Seq(first_seq));
    let mut found = page(&cx.app, cx.caller()?, &query).await?;
    let (next, complete_from) = (found.body.next, found.body.complete_from.max(first_seq));
    let mut items = Vec::with_capacity(found.body.items.len());
    for event in std::mem::take(&mut found.body.items) {
        items.push(shown(&cx.app, describer.as_mut(), event).await);
    }
    let mut response = if media_type == Some(JSON) {
        reply::ok(found.map(|_| ShownList { items, next_seq: next.to_string() }))?
    } else {
        let mut lines = Vec::with_capacity(items.len() * 512);
        for event in &items {
            serde_json::to_writer(&mut lines, event).map_err(Problem::internal)?;
            lines.push(b'\n');
        }
        let mut response = reply::bare(StatusCode::OK, &found, Body::from(lines))?;
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
        response
    };
    response.headers_mut().insert(header::VARY, HeaderValue::from_static("accept"));
    if next > 0 {
        response.headers_mut().insert(NEXT, next.into());
    }
    if complete_from > 1 {
        response.headers_mut().insert(COMPLETE_FROM, complete_from.into());
    }
    Ok(response)
}

/// Returns the last event that a reconnecting reader has seen. After a restore the log may be
/// shorter; such a reader gets only new events.
fn last_event_id(cx: &CallContext) -> Result<Option<Seq>, Problem> {
    let Some(given) = cx.headers.get(LAST_EVENT_ID) else { return Ok(None) };
    let text = given.to_str().unwrap_or_default().trim();
    if text.is_empty() {
        return Ok(None);
    }
    let invalid = |_| {
        let detail = format!("Last-Event-ID = {text:?} is not a valid event id, such as 1234");
        Problem::invalid("query_invalid", detail)
    };
    let last = Seq(text.parse().map_err(invalid)?);
    Ok(Some(last).filter(|last| *last <= cx.app.log.head().seq))
}

/// Parses a time into Unix milliseconds, minus one so that events at exactly that time are
/// included.
fn parse_since(text: &str) -> Result<u64, Problem> {
    let time: Result<Timestamp, _> = serde_json::from_value(text.into());
    let invalid = |_| {
        Problem::invalid(
            "query_invalid",
            format!("since = {text:?} is not a valid time, such as 2026-12-20T10:00:00Z"),
        )
    };
    Ok(timestamp_ms(&time.map_err(invalid)?).saturating_sub(1))
}

/// Starts a live stream at the query's start if the caller gave one, or else at the next event.
fn stream_events(
    cx: &CallContext,
    query: EventQuery,
    has_start: bool,
    describer: Option<Describer>,
) -> Result<Response, Problem> {
    let caller = cx.caller()?;
    let from = if has_start { query.from } else { Seq(cx.head.seq.0 + 1) };
    if query.id.is_some() || !query.noun.is_empty() {
        return Err(Problem::invalid(
            "query_invalid",
            "the parameters `noun` and `id` cannot be combined with `follow`",
        ));
    }
    let permit = cx.app.quotas.followers.try_acquire(caller.session.tenant()).ok_or_else(|| {
        let detail = format!(
            "too many event followers on this controller (at most {FOLLOWERS_SHARE} per \
                 tenant and {FOLLOWERS_MAX} in total); try again"
        );
        Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "busy", detail, 5)
    })?;
    let (sender, body) = streamed::stream(permit);
    let follower = Follower {
        app: cx.app.clone(),
        session: caller.session.clone(),
        next: from,
        last_sent: Seq(from.0.saturating_sub(1)),
        to: query.to,
        sender,
        describer,
    };
    spawn(async move {
        // A reader that misses the last events requests them again.
        let _ = follower.run().await.end().await;
    });
    let mut response = reply::bare(StatusCode::OK, &cx.read(()), body)?;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(EVENT_STREAM));
    headers.insert(header::VARY, HeaderValue::from_static("accept"));
    // Otherwise nginx would buffer the events.
    headers.insert(UNBUFFERED, HeaderValue::from_static("no"));
    Ok(response)
}

struct Follower {
    app: Arc<App>,
    session: Session,
    next: Seq,
    /// The last id sent to the reader.
    last_sent: Seq,
    to: Seq,
    sender: BodySender,
    /// Present if the reader asked for sentences and node states.
    describer: Option<Describer>,
}

impl Follower {
    async fn run(mut self) -> BodySender {
        self.follow().await;
        self.sender
    }

    /// Runs until the reader disconnects, its session expires, the last requested event is sent, or
    /// the controller stops.
    async fn follow(&mut self) {
        let mut applied = self.app.applied.subscribe();
        let mut draining = self.app.lifecycle.draining.subscribe();
        let remaining_s =
            self.session.expires_s.saturating_sub(cvlan_runtime::base::clock::now_ms() / 1000);
        let end = Instant::now() + Duration::from_secs(remaining_s);
        // Sent immediately, so that the reader knows it is connected.
        let mut chunk = String::from(":\n\n");
        loop {
            // A stalled reader must not hold its permit long after its session has expired.
            if !chunk.is_empty() {
                let sent = self.sender.send(Bytes::from(std::mem::take(&mut chunk))).await;
                if sent.is_err() {
                    return;
                }
            }
            applied.mark_unchanged();
            let seen = *applied.borrow_and_update();
            if !may_audit(&self.app, &self.session) || self.next > self.to || Instant::now() >= end
            {
                return;
            }
            if self.next.0 <= seen {
                match self.events().await {
                    Ok(events) => chunk = events,
                    Err(problem) => {
                        return tracing::warn!(
                            code = problem.code,
                            "closed an event stream after an error; its client must reconnect to \
                             receive further events"
                        );
                    }
                }
                continue;
            }
            tokio::select! {
                changed = applied.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(KEEP_ALIVE) => chunk.push_str(":\n\n"),
                () = tokio::time::sleep_until(end) => return,
                () = drained(&mut draining) => return,
                () = self.sender.disconnected() => return,
            }
        }
    }

    /// Returns the next events visible to the caller as one chunk; empty if none is visible.
    async fn events(&mut self) -> Result<String, Problem> {
        let (from, to) = (self.next, self.to);
        let query = EventQuery { from, to, limit: BATCH, noun: ALL.to_owned(), id: None };
        let state = self.app.log.head();
        let head = state.seq;
        let page = scan_log(&self.app, self.session.tenant(), &query, head).await?;
        let next = if page.next > 0 { page.next } else { to.min(head).0 + 1 };
        self.next = Seq(next.max(from.0));
        let mut chunk = String::with_capacity(page.items.len() * 512);
        let states = match self.describer {
            Some(_) => state::updates(&self.app, &state, &page.items),
            None => Vec::new(),
        };
        for mut event in page.items {
            if write_presence(&self.app.log.head().state, &event, &mut chunk)? {
                continue;
            }
            self.last_sent = Seq(event.seq);
            prepare_for_output(&mut event);
            let event = shown(&self.app, self.describer.as_mut(), event).await;
            let data = serde_json::to_string(&event).map_err(Problem::internal)?;
            // Writing into a String cannot fail.
            let _ = write!(chunk, "id: {}\nevent: event\ndata: {data}\n\n", self.last_sent);
        }
        for update in states {
            let data = serde_json::to_string(&update).map_err(Problem::internal)?;
            let _ = write!(chunk, "event: state\ndata: {data}\n\n");
        }
        if let Some(describer) = &mut self.describer {
            describer.next_page((self.next > head).then_some(state));
        }
        // An id without data is not an event, but the reader still records it. After a reconnect,
        // it then skips the events that it has seen or may not see.
        let seen = self.next.0.saturating_sub(1);
        let skipped = seen.saturating_sub(self.last_sent.0);
        if skipped > 0 && (!chunk.is_empty() || skipped >= BATCH as u64) {
            self.last_sent = Seq(seen);
            let _ = write!(chunk, "id: {seen}\n\n");
        }
        Ok(chunk)
    }
}

/// Writes presence events, one per node. Returns false if the event is of another kind. `state` is
/// at least as new as the event.
fn write_presence(state: &State, event: &Event, chunk: &mut String) -> Result<bool, Problem> {
    let Some(transitions) = transitions(event) else { return Ok(false) };
    for v1::PresenceTransition { node_id, online, .. } in transitions {
        let _ = write!(
            chunk,
            "event: presence\ndata: {{\"nodeId\":\"{node_id}\",\"online\":{online}}}\n\n"
        );
    }
    for v1::DeviceHeard { node_id, online, .. } in devices(event) {
        let _ = write!(
            chunk,
            "event: presence\ndata: {{\"nodeId\":\"{node_id}\",\"online\":{online}}}\n\n"
        );
    }
    // This makes the web UI reload the devices behind these gateways.
    for node_id in state.gateways_reporting(event) {
        let _ = write!(
            chunk,
            "event: presence\ndata: {{\"nodeId\":\"{node_id}\",\"online\":true}}\n\n"
        );
    }
    let tenant = state.tenants.get(&TenantId::of(&event.tenant_id));
    for v1::NodeFaults { node_id, .. } in fault_changes(event) {
        let faults =
            tenant.map(|tenant| tenant.visible_faults(NodeId::of(node_id))).unwrap_or_default();
        let faults = serde_json::to_string(&faults).map_err(Problem::internal)?;
        let online = state.presence(NodeId::of(node_id)).is_some_and(|last| last.online);
        let _ = write!(
            chunk,
            "event: presence\ndata: {{\"nodeId\":\"{node_id}\",\"online\":{online},\"faults\":{faults}}}\n\n"
        );
    }
    Ok(true)
}
