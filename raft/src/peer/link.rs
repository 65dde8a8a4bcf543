//! The link to one other member: a single shared connection, opened on first use and reopened after
//! a loss with exponential backoff.
//!
//! ```text
//! call(request) ─► connection: open? connecting? backing off? ─► frame with an id ─► pipe
//!      ▲                                                                              │
//!      └── reply or loss ◄─── waiting: id → caller ◄── reader (one per connection) ◄──┘
//! ```
//! Invariants: every waiting caller is notified when its connection is lost. A cancelled call
//! leaves no state behind. An unresponsive connection is closed even if no caller is waiting.

use crate::clock::{Clock, ago_ms};
use crate::peer::acknowledged::Acknowledged;
use crate::peer::codec::{self, FRAME_MAX, FrameError, Hello, Message, Refusal, Request, Response};
use crate::peer::limits::{
    BACKOFF_MAX, BACKOFF_MIN, CLUSTER, Capabilities, DIAL_TIMEOUT, OPEN_BYTES, SILENCE_TIMEOUT,
    transfer_time,
};
use crate::status::LostEvents;
use crate::sync::lock;
use crate::transport::{Pipe, Transport};
use crate::types::{Cfg, Oneshot, Tx};
use bytes::{Bytes, BytesMut};
use cvlan_base::id::Epoch;
use openraft::AsyncRuntime;
use openraft::async_runtime::{MpscReceiver, MpscSender, OneshotSender, Select2};
use openraft::base::BoxFuture;
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A type-erased [`Transport`].
pub(crate) trait Dial<RT: AsyncRuntime>: Send + Sync {
    fn dial<'a>(&'a self, to: u64, address: &'a str) -> BoxFuture<'a, io::Result<Pipe<RT>>>;
}

impl<RT: AsyncRuntime, T: Transport<RT>> Dial<RT> for T {
    fn dial<'a>(&'a self, to: u64, address: &'a str) -> BoxFuture<'a, io::Result<Pipe<RT>>> {
        Box::pin(self.connect(to, address))
    }
}

/// Why a call got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallError {
    /// There is no connection; the request was not sent.
    #[error("{0}")]
    Unreachable(String),
    /// The connection was lost; the request may have been received.
    #[error("the connection was lost")]
    Lost,
    /// The call timed out; the request may have been received.
    #[error("timed out")]
    TimedOut,
}

/// A waiting caller, and the parts of its response received so far.
struct Caller<RT: AsyncRuntime> {
    tx: Oneshot<RT, (Response, Bytes)>,
    /// Expected maximum size of its response.
    expected_bytes: usize,
    parts: BytesMut,
}

/// The outstanding calls of a connection, by request id.
struct Outstanding<RT: AsyncRuntime> {
    open: bool,
    next: u64,
    callers: BTreeMap<u64, Caller<RT>>,
    /// Ids and sizes of the requests that may still be in flight, in order, and their total size.
    in_flight: VecDeque<(u64, usize)>,
    bytes: usize,
    /// Total expected size of all outstanding responses, and the bytes received so far.
    expected_bytes: usize,
    buffered_bytes: usize,
    /// Local monotonic deadline for the first request sent since the last response on this
    /// connection.
    until_us: Option<u64>,
}

pub(crate) struct Conn<RT: AsyncRuntime> {
    tx: Tx<RT, Bytes>,
    waiting: Arc<Mutex<Outstanding<RT>>>,
    clock: Arc<dyn Clock>,
    to: u64,
    /// Both sides support the first protocol extension: parts and the `Promotable` query.
    parts: bool,
    /// Local monotonic time at which it was opened.
    opened_us: u64,
    /// Dropping this stops the connection's reader.
    _end: Mutex<Oneshot<RT, ()>>,
}

/// A request that was sent.
pub(crate) struct Pending<RT: AsyncRuntime> {
    conn: Arc<Conn<RT>>,
    id: u64,
    /// Extra time allowed for its response.
    extra_time: Duration,
    response: OneshotReceiverOf<Cfg<RT>, (Response, Bytes)>,
}

impl<RT: AsyncRuntime> Drop for Pending<RT> {
    fn drop(&mut self) {
        lock(&self.conn.waiting).remove_caller(self.id);
    }
}

impl<RT: AsyncRuntime> Conn<RT> {
    /// A number that is unique on this connection.
    pub(crate) fn number(&self) -> u64 {
        let mut waiting = lock(&self.waiting);
        waiting.next += 1;
        waiting.next
    }

    /// Returns true if both sides support parts and the `Promotable` query.
    pub(crate) fn parts(&self) -> bool {
        self.parts
    }

    /// The local monotonic time.
    pub(crate) fn now_us(&self) -> u64 {
        self.clock.monotonic_us()
    }

    /// Sends a request and waits for its response. Each step gets `limit`, plus the transfer time
    /// of the data in flight.
    pub(crate) async fn call(
        self: &Arc<Self>,
        request: Request,
        body: &[u8],
        limit: Duration,
    ) -> Result<(Response, Bytes), CallError> {
        self.send_within(request, body, limit).await?.wait_response(limit).await
    }

    /// Like [`Conn::send`], with a timeout of `limit` plus the transfer time of the data in flight.
    pub(crate) async fn send_within(
        self: &Arc<Self>,
        request: Request,
        body: &[u8],
        limit: Duration,
    ) -> Result<Pending<RT>, CallError> {
        let limit = limit + transfer_time(lock(&self.waiting).bytes + body.len());
        Cfg::<RT>::timeout(limit, self.send(request, body))
            .await
            .map_err(|_| CallError::TimedOut)?
    }

    /// Sends a request; waits while the pipe is full.
    async fn send(
        self: &Arc<Self>,
        request: Request,
        body: &[u8],
    ) -> Result<Pending<RT>, CallError> {
        let (tx, response) = Cfg::<RT>::oneshot();
        let (id, extra_time) = {
            let mut waiting = lock(&self.waiting);
            if waiting.open && self.is_silent(&mut waiting, body.len()) {
                tracing::info!(
                    member = self.to,
                    "the cluster member is not responding; reconnecting"
                );
                waiting.end();
            }
            if !waiting.open {
                return Err(CallError::Unreachable("the connection was lost".into()));
            }
            waiting.next += 1;
            let id = waiting.next;
            let expected_bytes = request.response_bytes_max();
            waiting.callers.insert(id, Caller { tx, expected_bytes, parts: BytesMut::new() });
            waiting.expected_bytes += expected_bytes;
            (id, transfer_time(waiting.bytes + body.len() + waiting.expected_bytes))
        };
        let pending = Pending { conn: self.clone(), id, extra_time, response };
        let frame = codec::frame(&Message::Request(id, request), body);
        self.tx.send(frame).await.map_err(|_| CallError::Lost)?;
        // Only now, because a request that never entered the pipe is not in flight.
        let mut waiting = lock(&self.waiting);
        waiting.in_flight.push_back((id, body.len()));
        waiting.bytes += body.len();
        drop(waiting);
        Ok(pending)
    }

    /// Returns true if nothing has arrived on this connection for too long after a request. Pings
    /// and heartbeats are frequent, so checking on each send is enough. The first unanswered
    /// request fixes the deadline; later ones do not extend it.
    fn is_silent(&self, waiting: &mut Outstanding<RT>, bytes: usize) -> bool {
        let now_us = self.clock.monotonic_us();
        let limit = SILENCE_TIMEOUT + transfer_time(waiting.bytes + bytes);
        now_us > *waiting.until_us.get_or_insert(now_us + limit.as_micros() as u64)
    }
}

impl<RT: AsyncRuntime> Default for Outstanding<RT> {
    fn default() -> Self {
        let (callers, in_flight) = (BTreeMap::new(), VecDeque::new());
        Self {
            open: true,
            next: 0,
            callers,
            in_flight,
            bytes: 0,
            expected_bytes: 0,
            buffered_bytes: 0,
            until_us: None,
        }
    }
}

impl<RT: AsyncRuntime> Outstanding<RT> {
    /// Notifies every waiting caller of the loss.
    fn end(&mut self) {
        self.open = false;
        self.callers.clear();
        (self.expected_bytes, self.buffered_bytes) = (0, 0);
    }

    /// Removes and returns the caller waiting for this response, if any.
    fn remove_caller(&mut self, id: u64) -> Option<Caller<RT>> {
        let caller = self.callers.remove(&id)?;
        self.expected_bytes -= caller.expected_bytes;
        self.buffered_bytes -= caller.parts.len();
        Some(caller)
    }

    /// Appends a part to a response body. A body is limited to the frame size, and all bodies
    /// together to one peer's limit.
    fn append_part(&mut self, id: u64, part: &[u8]) -> Result<(), FrameError> {
        let Some(caller) = self.callers.get_mut(&id) else { return Ok(()) };
        let length = caller.parts.len() + part.len();
        self.buffered_bytes += part.len();
        if length > FRAME_MAX || self.buffered_bytes > OPEN_BYTES {
            return Err(FrameError::TooLong(length));
        }
        caller.parts.extend_from_slice(part);
        Ok(())
    }

    /// Records a response to this request, which implies that all earlier requests have arrived.
    fn record_response(&mut self, id: u64) -> Result<(), FrameError> {
        self.until_us = None;
        if id > self.next {
            return Err(FrameError::Unexpected("an unsolicited response"));
        }
        while let Some((_, bytes)) = self.in_flight.pop_front_if(|(sent, _)| *sent <= id) {
            self.bytes -= bytes;
        }
        Ok(())
    }
}

impl<RT: AsyncRuntime> Pending<RT> {
    /// Waits for the response for `limit`, plus the transfer time of the data sent before it.
    pub(crate) async fn wait_response(
        mut self,
        limit: Duration,
    ) -> Result<(Response, Bytes), CallError> {
        match Cfg::<RT>::timeout(limit + self.extra_time, &mut self.response).await {
            Ok(wait_response) => wait_response.map_err(|_| CallError::Lost),
            Err(_) => Err(CallError::TimedOut),
        }
    }
}

/// When a member was last seen, and its clock skew.
#[derive(Default)]
pub(crate) struct PeerActivity {
    /// Local monotonic time of the last message on either connection; 0 = never.
    last_seen_us: AtomicU64,
    /// The same, for the outgoing connection only.
    last_response_us: AtomicU64,
    skew_ms: Mutex<Option<i64>>,
    level: AtomicU32,
}

impl PeerActivity {
    /// Records a message from the member.
    pub(crate) fn record_message(&self, clock: &dyn Clock) {
        self.last_seen_us.store(clock.monotonic_us().max(1), Relaxed);
    }

    /// Records a response from the member.
    pub(crate) fn record_response(&self, clock: &dyn Clock) {
        self.record_message(clock);
        self.last_response_us.store(clock.monotonic_us().max(1), Relaxed);
    }

    /// Milliseconds since the last message.
    pub(crate) fn ago_ms(&self, clock: &dyn Clock) -> Option<u64> {
        ago_ms(&self.last_seen_us, clock)
    }

    /// Milliseconds since the last response. A member that sends requests but cannot be reached is
    /// useless to a leader.
    pub(crate) fn response_age_ms(&self, clock: &dyn Clock) -> Option<u64> {
        ago_ms(&self.last_response_us, clock)
    }

    pub(crate) fn set_skew(&self, ms: i64) {
        *lock(&self.skew_ms) = Some(ms);
    }

    /// The member's supported feature level, from its hello; 0 = unknown.
    pub(crate) fn level(&self) -> u32 {
        self.level.load(Relaxed)
    }

    pub(crate) fn set_level(&self, level: u32) {
        self.level.store(level, Relaxed);
    }

    /// Its wall clock minus the local one, in ms.
    pub(crate) fn skew_ms(&self) -> Option<i64> {
        *lock(&self.skew_ms)
    }
}

enum State<RT: AsyncRuntime> {
    /// Disconnected. No attempt is made before `until_us`, when the backoff ends.
    Down { until_us: u64, pause: Duration, why: String },
    Dialing {
        pause: Duration,
        why: String,
        waiting: Vec<Oneshot<RT, ()>>,
        /// Discard the result, because the next connection may present a better certificate.
        stale: bool,
    },
    /// `pause` is the backoff to use if this connection is lost immediately.
    Up { conn: Arc<Conn<RT>>, pause: Duration },
}

/// The link to one other member.
pub(crate) struct Link<RT: AsyncRuntime> {
    me: u64,
    pub(crate) to: u64,
    capabilities: Capabilities,
    address: Mutex<String>,
    dial: Arc<dyn Dial<RT>>,
    clock: Arc<dyn Clock>,
    epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
    state: Mutex<State<RT>>,
    pub(crate) activity: Arc<PeerActivity>,
    pub(crate) acknowledged: Acknowledged,
    /// From the member's last ping response.
    pub(crate) lost_events: Mutex<Option<LostEvents>>,
}

impl<RT: AsyncRuntime> Link<RT> {
    pub(crate) fn new(
        (me, to, capabilities): (u64, u64, Capabilities),
        dial: Arc<dyn Dial<RT>>,
        clock: Arc<dyn Clock>,
        epoch: Arc<dyn Fn() -> Epoch + Send + Sync>,
    ) -> Arc<Self> {
        let state = Mutex::new(State::Down { until_us: 0, pause: BACKOFF_MIN, why: String::new() });
        Arc::new(Self {
            me,
            to,
            capabilities,
            address: Mutex::default(),
            dial,
            clock,
            epoch,
            state,
            activity: Arc::default(),
            acknowledged: Acknowledged::default(),
            lost_events: Mutex::new(None),
        })
    }

    /// Sets the member's address, closing any connection to the old one.
    pub(crate) fn set_address(&self, address: &str) {
        let mut now = lock(&self.address);
        if *now == address || address.is_empty() {
            return;
        }
        let first = now.is_empty();
        *now = address.to_owned();
        drop(now);
        if !first {
            self.disconnect();
        }
    }

    /// Closes the connection; the next call opens a new one.
    pub(crate) fn disconnect(&self) {
        let mut state = lock(&self.state);
        if let State::Up { conn, .. } = &*state {
            lock(&conn.waiting).end();
        }
        if !matches!(*state, State::Dialing { .. }) {
            *state = State::Down { until_us: 0, pause: BACKOFF_MIN, why: String::new() };
        }
    }

    /// Makes the next call open a new connection. Calls in flight finish on the old one.
    pub(crate) fn renew(&self) {
        let mut state = lock(&self.state);
        match &mut *state {
            State::Dialing { stale, .. } => *stale = true,
            State::Up { .. } | State::Down { .. } => {
                *state = State::Down { until_us: 0, pause: BACKOFF_MIN, why: String::new() };
            }
        }
    }

    /// Like [`Conn::call`]. Time spent connecting counts against the send timeout.
    pub(crate) async fn call(
        self: &Arc<Self>,
        request: Request,
        body: &[u8],
        limit: Duration,
    ) -> Result<(Response, Bytes), CallError> {
        let from_us = self.clock.monotonic_us();
        let conn = self.connected(limit).await?;
        let elapsed = Duration::from_micros(self.clock.monotonic_us().saturating_sub(from_us));
        conn.send_within(request, body, limit.saturating_sub(elapsed))
            .await?
            .wait_response(limit)
            .await
    }

    /// Returns the connection, waiting at most `limit`.
    pub(crate) async fn connected(
        self: &Arc<Self>,
        limit: Duration,
    ) -> Result<Arc<Conn<RT>>, CallError> {
        Cfg::<RT>::timeout(limit, self.connection()).await.map_err(|_| CallError::TimedOut)?
    }

    /// Returns the connection. Waits for a dial in progress, and fails during the backoff.
    async fn connection(self: &Arc<Self>) -> Result<Arc<Conn<RT>>, CallError> {
        let made = {
            let mut state = lock(&self.state);
            if let State::Up { conn, pause } = &*state
                && !lock(&conn.waiting).open
            {
                *state = after_loss(conn.opened_us, *pause, self.clock.monotonic_us());
            }
            match &mut *state {
                State::Up { conn, .. } => return Ok(conn.clone()),
                State::Down { until_us, why, .. } if *until_us > self.clock.monotonic_us() => {
                    return Err(CallError::Unreachable(why.clone()));
                }
                State::Down { pause, why, .. } => {
                    let (pause, why) = (*pause, std::mem::take(why));
                    self.dial_now(&mut state, pause, why)
                }
                State::Dialing { waiting, .. } => {
                    let (tx, rx) = Cfg::<RT>::oneshot();
                    waiting.push(tx);
                    rx
                }
            }
        };
        let _ = made.await;
        match &*lock(&self.state) {
            State::Up { conn, .. } => Ok(conn.clone()),
            State::Down { why, .. } => Err(CallError::Unreachable(why.clone())),
            State::Dialing { .. } => Err(CallError::Unreachable("the connection was lost".into())),
        }
    }

    /// Dials in a separate task, so that a cancelled caller does not abort the attempt.
    fn dial_now(
        self: &Arc<Self>,
        state: &mut State<RT>,
        pause: Duration,
        why: String,
    ) -> OneshotReceiverOf<Cfg<RT>, ()> {
        let (tx, rx) = Cfg::<RT>::oneshot();
        *state = State::Dialing { pause, why, waiting: vec![tx], stale: false };
        let link = self.clone();
        let _task = Cfg::<RT>::spawn(async move {
            let address = lock(&link.address).clone();
            let made = match Cfg::<RT>::timeout(DIAL_TIMEOUT, link.handshake(&address)).await {
                Ok(made) => made,
                Err(_) => Err("timed out".into()),
            };
            link.dialed(made, &address);
        });
        rx
    }

    fn dialed(self: &Arc<Self>, made: Result<(Pipe<RT>, bool), String>, address: &str) {
        let has_moved = *lock(&self.address) != address;
        let up = made.map(|(pipe, parts)| self.start(pipe, parts));
        let mut state = lock(&self.state);
        let (pause, before, waiting, stale) = match &mut *state {
            State::Dialing { pause, why, waiting, stale } => {
                (*pause, std::mem::take(why), std::mem::take(waiting), *stale)
            }
            State::Down { .. } | State::Up { .. } => return,
        };
        *state = match up {
            Ok(_) if has_moved => State::Down {
                until_us: 0,
                pause: BACKOFF_MIN,
                why: "its address has changed".into(),
            },
            Ok(_) if stale => {
                State::Down { until_us: 0, pause: BACKOFF_MIN, why: "reconnecting".into() }
            }
            Ok(conn) => State::Up { conn, pause },
            Err(why) => {
                if why != before {
                    tracing::info!(member = self.to, address, why, "cluster member is unreachable");
                }
                let until_us = self.clock.monotonic_us() + pause.as_micros() as u64;
                State::Down { until_us, pause: (pause * 2).min(BACKOFF_MAX), why }
            }
        };
        drop(state);
        for tx in waiting {
            let _ = tx.send(());
        }
    }

    /// Connects and exchanges hellos. The flag is true if both sides support parts.
    async fn handshake(&self, address: &str) -> Result<(Pipe<RT>, bool), String> {
        if address.is_empty() {
            return Err("its address is unknown".into());
        }
        let mut pipe = self.dial.dial(self.to, address).await.map_err(|error| error.to_string())?;
        let epoch = (self.epoch)();
        let Capabilities { level, extensions: added } = self.capabilities;
        let hello =
            Hello { epoch: epoch.0, from: self.me, to: self.to, cluster: CLUSTER.into(), level };
        let lost = || "the connection was lost".to_owned();
        pipe.tx.send(codec::frame(&Message::Hello(hello), &[added])).await.map_err(|_| lost())?;
        let first = pipe.rx.recv().await.ok_or_else(lost)?;
        let (message, body) = codec::read(&first).map_err(|error| error.to_string())?;
        let theirs = match message {
            Message::Hello(theirs) => theirs,
            Message::Refused(refusal) => {
                return Err(format!("it rejected the connection: {refusal}"));
            }
            Message::Request(..) | Message::Response(..) | Message::Part(_) => {
                return Err("it did not send a hello".into());
            }
        };
        check(&theirs, self.me, Some(self.to), epoch)
            .map_err(|refusal| format!("unexpected peer: {refusal}"))?;
        self.activity.set_level(theirs.level);
        let added = body.first().copied().unwrap_or_default();
        Ok((pipe, self.capabilities.extensions.min(added) > 0))
    }

    fn start(self: &Arc<Self>, pipe: Pipe<RT>, parts: bool) -> Arc<Conn<RT>> {
        let Pipe { tx, mut rx } = pipe;
        let waiting = Arc::new(Mutex::new(Outstanding::default()));
        let (end, mut ended) = Cfg::<RT>::oneshot::<()>();
        self.activity.record_response(&*self.clock);
        let (theirs, activity, clock, to) =
            (waiting.clone(), self.activity.clone(), self.clock.clone(), self.to);
        let _task = Cfg::<RT>::spawn(async move {
            loop {
                let frame = match Cfg::<RT>::select2(&mut ended, rx.recv()).await {
                    Select2::First(_) | Select2::Second(None) => break,
                    Select2::Second(Some(frame)) => frame,
                };
                activity.record_response(&*clock);
                if let Err(error) = dispatch_response(&theirs, &frame) {
                    tracing::warn!(
                        member = to,
                        %error,
                        "closing the connection to a cluster member that sent an invalid \
                         response; the next request reconnects"
                    );
                    break;
                }
            }
            lock(&theirs).end();
        });
        let (clock, opened_us) = (self.clock.clone(), self.clock.monotonic_us());
        Arc::new(Conn { tx, waiting, clock, to, parts, opened_us, _end: Mutex::new(end) })
    }
}

/// The state after a lost connection. One that was closed right after opening counts as a failed
/// attempt and increases the backoff.
fn after_loss<RT: AsyncRuntime>(opened_us: u64, pause: Duration, now_us: u64) -> State<RT> {
    let why = "the connection was lost".to_owned();
    if now_us.saturating_sub(opened_us) > BACKOFF_MAX.as_micros() as u64 {
        return State::Down { until_us: 0, pause: BACKOFF_MIN, why };
    }
    State::Down {
        until_us: opened_us + pause.as_micros() as u64,
        pause: (pause * 2).min(BACKOFF_MAX),
        why,
    }
}

/// Delivers a response to its caller, or drops it if there is none.
fn dispatch_response<RT: AsyncRuntime>(
    waiting: &Mutex<Outstanding<RT>>,
    frame: &Bytes,
) -> Result<(), FrameError> {
    let (message, body) = codec::read(frame)?;
    let mut waiting = lock(waiting);
    match message {
        Message::Part(id) => {
            waiting.record_response(id)?;
            waiting.append_part(id, &body)
        }
        Message::Response(id, response) => {
            waiting.record_response(id)?;
            let in_parts = waiting.callers.get(&id).is_some_and(|caller| !caller.parts.is_empty());
            if in_parts {
                waiting.append_part(id, &body)?;
            }
            let caller = waiting.remove_caller(id);
            drop(waiting);
            if let Some(caller) = caller {
                let body = if in_parts { caller.parts.freeze() } else { body };
                let _ = caller.tx.send((response, body));
            }
            Ok(())
        }
        Message::Hello(_) | Message::Refused(_) | Message::Request(..) => {
            Err(FrameError::Unexpected("not a response"))
        }
    }
}

/// Validates a [`Hello`]. `from` is the expected sender.
pub(crate) fn check(
    hello: &Hello,
    me: u64,
    from: Option<u64>,
    epoch: Epoch,
) -> Result<(), Refusal> {
    let none = Epoch::default();
    if hello.cluster != CLUSTER {
        return Err(Refusal::Cluster);
    }
    if hello.to != me {
        return Err(Refusal::To(me));
    }
    if from.is_some_and(|from| from != hello.from) {
        return Err(Refusal::From);
    }
    // A member without a log accepts every epoch. A member with a log of another epoch does not
    // belong to this cluster.
    if hello.epoch != epoch.0 && Epoch(hello.epoch) != none && epoch != none {
        return Err(Refusal::Epoch(epoch.0));
    }
    Ok(())
}
