//! Rebuilds from the log the result of a request that already ran under the caller's
//! `Idempotency-Key`.
//!
//! ```text
//!  key ─► state: its first event ─► the command's events ─► their resource, as it was after the last of them:
//!                                    unchanged since? the state │ else folded again from its own events, by the audit
//! ```
//! Counts of other resources (a CVLAN's nodes) and values that are not changes of the resource
//! (presence, Raft roles) reflect the current state.

use cvlan_core::id::{Checkpoint, Seq};
use cvlan_core::idempotency::Idempotency;
use cvlan_core::machine::{StateMachine, SystemFact};
use cvlan_core::rules::{Key, tenant_of};
use cvlan_core::{Actor, Rules, State};
use cvlan_projections::AuditQuery;
use cvlan_proto::v1::{self, Event, event::Body, node_event};
use cvlan_raft::{Head, HistoryError};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::problem::Problem;
use cvlan_runtime::service::{App, Output};
use http::StatusCode;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Maximum number of one resource's events that are folded for one response.
const FOLD_MAX: usize = 4096;
/// Number of events per read.
const BATCH: usize = 128;
/// Maximum number of events that are searched for the attestation of a checkpoint.
const ATTESTATION_EVENTS_MAX: u64 = 100_000;
/// A checkpoint not attested within this time never gets one: its leader has given up or failed.
const ATTESTATION_TIMEOUT_MS: u64 = 70_000;

/// The outcome of an earlier request.
pub struct PastOutcome {
    /// The request's last event.
    pub at: Checkpoint,
    /// That event's time, milliseconds since 1970.
    pub time_ms: u64,
    /// The affected resource.
    pub key: Key,
    /// A state with the resource as it was after the request.
    pub state: State,
    /// The current state.
    pub head: Arc<Head<State>>,
}

impl PastOutcome {
    /// Builds the original response.
    pub fn output<T>(&self, body: T) -> Output<T> {
        Output::new(body, self.at, self.time_ms)
    }
}

/// The error for a request that succeeded but whose result can no longer be rebuilt.
pub fn response_unavailable(first: Seq) -> Problem {
    let detail = format!(
        "this request was already executed as event {first}, but this controller no longer has \
         its result; check the current state"
    );
    Problem::new(StatusCode::GONE, "idempotency_answer_gone", detail)
}

/// Returns the first event of an identical earlier request, if this cluster member knows of one.
/// Keys that have expired by `now_ms` are ignored.
pub fn find(
    head: &Head<State>,
    actor: &Actor,
    idempotency: &Idempotency,
    now_ms: u64,
) -> Result<Option<Seq>, Problem> {
    Ok(head.state.used_keys.find_earlier_use(actor, idempotency, now_ms)?)
}

/// Rebuilds the outcome of the request that starts at event `first`.
pub async fn past_outcome(app: &App, first: Seq) -> Result<PastOutcome, Problem> {
    let head = app.log.head();
    let events = command_events(app, first).await?;
    let (Some(event), Some(last)) = (events.first(), events.last()) else {
        return Err(response_unavailable(first));
    };
    let key = Rules::touched(event).first().copied().ok_or_else(|| response_unavailable(first))?;
    let seq = Seq(last.seq);
    let at = Checkpoint { epoch: head.epoch, seq };
    let unchanged = head.state.revision(&key).is_some_and(|revision| revision <= seq);
    let state = if unchanged {
        head.state.clone()
    } else {
        fold_state(app, event, &key, at, first).await?
    };
    Ok(PastOutcome { at, time_ms: Rules::time_ms(last), key, state, head })
}

/// Returns all events of the request that starts at event `first`.
pub async fn all(app: &App, first: Seq) -> Result<Output<Vec<Event>>, Problem> {
    let (epoch, events) = (app.log.head().epoch, command_events(app, first).await?);
    let last = events.last().ok_or_else(|| response_unavailable(first))?;
    let (at, time_ms) = (Checkpoint { epoch, seq: Seq(last.seq) }, Rules::time_ms(last));
    Ok(Output::new(events, at, time_ms))
}

/// The checkpoint that event `opened` began. The leader attests it in a later event.
pub async fn checkpoint(app: &App, opened: Seq) -> Result<Output<v1::CheckpointRecord>, Problem> {
    let (mut from, mut opened_ms) = (opened, None);
    while from.0 - opened.0 < ATTESTATION_EVENTS_MAX {
        let page = match app.log.history(from, BATCH).await {
            Err(HistoryError::Trimmed { .. }) => return Err(response_unavailable(opened)),
            page => page?,
        };
        if page.is_empty() {
            break;
        }
        for (at, bytes) in &page {
            let event = Rules::decode(bytes).map_err(Problem::internal)?;
            let time_ms = Rules::time_ms(&event);
            opened_ms.get_or_insert(time_ms);
            if let Some(SystemFact::Checkpointed { seq, root, digest }) = Rules::event_fact(&event)
                && seq == opened
            {
                let (root, digest) = (hex::encode(root), hex::encode(digest));
                let body = v1::CheckpointRecord { seq: seq.0, root, digest, note: String::new() };
                let at = Checkpoint { epoch: app.log.head().epoch, seq: *at };
                return Ok(Output::new(body, at, time_ms));
            }
            from = Seq(at.0 + 1);
        }
    }
    if opened_ms.is_some_and(|opened_ms| opened_ms + ATTESTATION_TIMEOUT_MS < now_ms()) {
        return Err(response_unavailable(opened));
    }
    let detail = "the controllers have not confirmed the checkpoint yet; repeat the request with the same Idempotency-Key";
    Err(Problem::retry_later(StatusCode::SERVICE_UNAVAILABLE, "outcome_unknown", detail, 1))
}

/// Reads the events of one command.
async fn command_events(app: &App, first: Seq) -> Result<Vec<Event>, Problem> {
    let (mut from, mut found): (Seq, Vec<Event>) = (first, Vec::new());
    loop {
        let page = match app.log.history(from, BATCH).await {
            Err(HistoryError::Trimmed { .. }) => return Err(response_unavailable(first)),
            page => page?,
        };
        for (seq, bytes) in &page {
            let event = Rules::decode(bytes).map_err(Problem::internal)?;
            if found.last().is_some_and(|before| !Rules::same_command(before, &event)) {
                return Ok(found);
            }
            found.push(event);
            from = Seq(seq.0 + 1);
        }
        if page.is_empty() {
            return Ok(found);
        }
    }
}

/// Rebuilds a state with the resource and its parents by folding their events up to `at`.
async fn fold_state(
    app: &App,
    event: &Event,
    key: &Key,
    at: Checkpoint,
    first: Seq,
) -> Result<State, Problem> {
    app.views.wait_for(at).await?;
    let mut events = resource_events(app, key, at.seq, first).await?;
    let tenant = tenant_of(event);
    if !tenant.is_nil() && !matches!(key, Key::Tenant(_) | Key::User(..) | Key::ApiKey(..)) {
        events.extend(resource_events(app, &Key::Tenant(tenant), at.seq, first).await?);
    }
    let cvlan = events.iter().find_map(|(_, event)| match &event.body {
        Some(Body::Node(n)) => match &n.kind {
            Some(node_event::Kind::Created(created)) => Some(created.cvlan_id.parse()),
            _ => None,
        },
        _ => None,
    });
    if let (Key::Node(..), Some(Ok(cvlan))) = (key, cvlan) {
        events.extend(resource_events(app, &Key::Cvlan(tenant, cvlan), at.seq, first).await?);
    }
    events.sort_by_key(|(seq, _)| *seq);
    let mut state = State::default();
    events.iter().for_each(|(_, event)| Rules::apply(&mut state, event));
    Ok(state)
}

/// Returns the events about one resource, up to `last`, oldest first.
async fn resource_events(
    app: &App,
    key: &Key,
    last: Seq,
    first: Seq,
) -> Result<Vec<(Seq, Event)>, Problem> {
    let mut seqs: BTreeSet<Seq> = BTreeSet::new();
    let mut from = Some(Seq(1));
    while let Some(start) = from.filter(|start| *start <= last) {
        let limit = cvlan_projections::LIMIT_MAX;
        let query = AuditQuery {
            noun: key.noun().to_owned(),
            id: Some(key.uuid()),
            from: start,
            oldest_first: true,
            limit,
            ..AuditQuery::default()
        };
        let page = app.views.read(key.tenant(), move |v| v.audit(&query)).await?;
        seqs.extend(page.seqs.iter().copied().filter(|seq| *seq <= last));
        if seqs.len() > FOLD_MAX {
            return Err(response_unavailable(first));
        }
        from = page.next;
    }
    let mut events = Vec::with_capacity(seqs.len());
    for seq in seqs {
        let page = match app.log.history(seq, 1).await {
            Err(HistoryError::Trimmed { .. }) => return Err(response_unavailable(first)),
            page => page?,
        };
        for (seq, bytes) in page {
            events.push((seq, Rules::decode(&bytes).map_err(Problem::internal)?));
        }
    }
    Ok(events)
}
