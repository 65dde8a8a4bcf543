//! The relay: forwards WireGuard packets between machines of a CVLAN that have no direct path. It
//! cannot decrypt them.
//!
//! ```text
//!  101 ─► Challenge, Proof against the log ─► Welcome ─► Send ─► mailbox of the receiver ─► its writer
//!                                                   ├─► the relay of the controller that has the receiver
//!                                                   └─► no such client anywhere: Gone
//! ```
//! When an absent client connects, those who sent to it get an empty packet from it.
//! `relay_links.rs` connects the relays of a cluster.
//!
//! A restarted NAT router loses its connection state, so packets to an idle client are lost without
//! the client noticing. A client that does not acknowledge them is therefore told to reconnect,
//! over its sync stream.
//!
//! Each connection has a reader, a writer and a mailbox of at most [`QUEUE_MAX`] bytes. A slow
//! client loses its own packets and blocks no other. Connected clients are rechecked on every log
//! change, so a deleted or disabled node is disconnected immediately.

use crate::base::counters::Metrics;
use crate::base::problem::Problem;
use crate::base::random;
use crate::cluster::agent_streams::Streams;
use crate::http::agent::relay_links::{Links, LinksKept};
use crate::http::agent::stream::{switching, upgrade_asked};
use crate::http::drained;
use crate::http::server::Client;
use crate::service::App;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::network_map::node_view;
use cvlan_core::relay::{BODY_MAX, Between, DEAD_MS, Frame, Key, PROTOCOL, proof_check};
use hyper_util::rt::TokioIo;
use rustix::net::sockopt::set_tcp_user_timeout;
use std::collections::HashMap;
use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::server::TlsStream;
use x25519_dalek::{PublicKey, StaticSecret};

/// Maximum bytes queued for one client; further packets are dropped.
const QUEUE_MAX: usize = 64 << 10;
/// A client whose write blocks for this long is disconnected.
const WRITE_TIME: Duration = Duration::from_secs(2);
/// Timeout for a client's machine to acknowledge sent data (`TCP_USER_TIMEOUT`).
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);
/// Rate limit per client: 100 Mbit/s.
const BYTES_PER_SECOND: f64 = 12_500_000.0;
/// Burst allowance for a client that has been idle.
const BURST: Duration = Duration::from_millis(100);
/// Maximum number of clients authenticating concurrently.
const PROVING_MAX: usize = 256;
/// Timeout for authentication.
const PROOF_TIME: Duration = Duration::from_secs(5);
/// Log changes are batched for this long before the connected clients are rechecked.
const COMPARE: Duration = Duration::from_millis(100);
/// Maximum number of absent receivers whose arrival one client is notified of.
const MISSED_MAX: usize = 256;
/// Read buffer sizes for an idle client and a busy one.
const READ_QUIET: usize = 512;
const READ_BUSY: usize = 16 << 10;
/// When this controller stops, clients reconnect after this delay plus up to the same again as
/// jitter.
const BACK_AFTER_MS: u32 = 500;

/// A machine's address in the relay: its CVLAN and WireGuard key.
pub(super) type Place = (CvlanId, Key);
type Missed = HashMap<Place, Vec<Key>>;

/// The relay and its connected clients.
pub struct Relay {
    clients: RwLock<HashMap<Place, Arc<Mailbox>>>,
    /// Links to the relays of the other cluster members.
    pub(super) links: Links,
    /// The senders of packets to each absent client. A client is in at most [`MISSED_MAX`] of these
    /// lists.
    missed: Mutex<Missed>,
    proving: Semaphore,
    metrics: Arc<Metrics>,
    pub(super) streams: Arc<Streams>,
}

/// Bytes waiting to be written.
#[derive(Default)]
pub(super) struct Queue {
    bytes: Mutex<BytesMut>,
    pub filled: Notify,
}

impl Queue {
    /// Appends a frame. Returns false if more than `most` bytes are already queued.
    pub fn put(&self, most: usize, encode: impl FnOnce(&mut BytesMut)) -> bool {
        let mut bytes = self.bytes.lock().unwrap_or_else(PoisonError::into_inner);
        if bytes.len() > most {
            return false;
        }
        encode(&mut bytes);
        drop(bytes);
        self.filled.notify_one();
        true
    }

    pub fn take(&self) -> BytesMut {
        std::mem::take(&mut *self.bytes.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// The outgoing queue of one client.
pub(super) struct Mailbox {
    node: NodeId,
    pub queue: Queue,
    /// Notified to disconnect the client, discarding its queue.
    pub out: Notify,
}

impl Mailbox {
    /// Returns false if the mailbox is full.
    fn put(&self, frame: &Frame) -> bool {
        self.queue.put(QUEUE_MAX - BODY_MAX, |out| frame.encode(out))
    }
}

/// Registers a client while it is connected.
pub(super) struct Seat {
    relay: Arc<Relay>,
    cvlan: CvlanId,
    key: Key,
    pub mailbox: Arc<Mailbox>,
    /// The absent receivers that it has sent to, oldest first.
    missed: Mutex<Vec<Key>>,
}

impl Seat {
    /// Cancels this client's notification about the arrival of `to`.
    fn forget(&self, missed: &mut Missed, to: Key) {
        if let Some(senders) = missed.get_mut(&(self.cvlan, to)) {
            senders.retain(|sender| *sender != self.key);
            if senders.is_empty() {
                missed.remove(&(self.cvlan, to));
            }
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.relay.metrics.relay_clients.fetch_sub(1, Relaxed);
        let own = std::mem::take(self.missed.get_mut().unwrap_or_else(PoisonError::into_inner));
        let mut missed = self.relay.missed();
        own.into_iter().for_each(|to| self.forget(&mut missed, to));
        drop(missed);
        let mut clients = self.relay.clients.write().unwrap_or_else(PoisonError::into_inner);
        let place = (self.cvlan, self.key);
        // A newer connection of the same machine may have replaced this one.
        if clients.get(&place).is_some_and(|mailbox| Arc::ptr_eq(mailbox, &self.mailbox)) {
            clients.remove(&place);
            // Under the lock, so that the other members receive arrivals and departures in order.
            self.relay.links.tell(&Between::Left { cvlan: self.cvlan, key: self.key });
        }
    }
}

impl Relay {
    pub fn new(metrics: Arc<Metrics>, streams: Arc<Streams>) -> Arc<Self> {
        let (clients, links, missed) = Default::default();
        let proving = Semaphore::new(PROVING_MAX);
        Arc::new(Self { clients, links, missed, proving, metrics, streams })
    }

    /// Registers a client, disconnecting any older connection of the same machine.
    pub(super) fn enter(self: &Arc<Self>, node: NodeId, cvlan: CvlanId, key: Key) -> Seat {
        let (queue, out) = Default::default();
        let mailbox = Arc::new(Mailbox { node, queue, out });
        // Queue this before others can find the client, because it must be the first frame.
        mailbox.put(&Frame::Welcome);
        let mut clients = self.clients.write().unwrap_or_else(PoisonError::into_inner);
        let before = clients.insert((cvlan, key), mailbox.clone());
        self.links.tell(&Between::Here { cvlan, key, new: true });
        drop(clients);
        if let Some(before) = before {
            before.out.notify_one();
        }
        self.metrics.relay_clients.fetch_add(1, Relaxed);
        self.streams.relay_found(node);
        self.announce(cvlan, key);
        Seat { relay: self.clone(), cvlan, key, mailbox, missed: Mutex::default() }
    }

    /// Returns the addresses of all clients.
    pub(super) fn places(&self) -> Vec<Place> {
        let clients = self.clients.read().unwrap_or_else(PoisonError::into_inner);
        clients.keys().copied().collect()
    }

    /// Returns the absent receivers that clients have sent packets to.
    pub(super) fn places_missed(&self) -> Vec<Place> {
        self.missed().keys().copied().collect()
    }

    fn missed(&self) -> MutexGuard<'_, Missed> {
        self.missed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notifies the clients that sent packets to this one that it has connected.
    pub(super) fn announce(&self, cvlan: CvlanId, key: Key) {
        let senders = self.missed().remove(&(cvlan, key)).unwrap_or_default();
        for mailbox in senders.into_iter().filter_map(|sender| self.find(cvlan, sender)) {
            mailbox.put(&Frame::Got { from: key, packet: Bytes::new() });
        }
    }

    /// Records that a client sent a packet to an absent machine.
    fn miss(&self, seat: &Seat, to: Key) {
        let mut own = seat.missed.lock().unwrap_or_else(PoisonError::into_inner);
        let mut missed = self.missed();
        if !own.contains(&to) {
            if own.len() >= MISSED_MAX {
                seat.forget(&mut missed, own.remove(0));
            }
            own.push(to);
        }
        let senders = missed.entry((seat.cvlan, to)).or_default();
        if !senders.contains(&seat.key) {
            senders.push(seat.key);
        }
    }

    pub(super) fn find(&self, cvlan: CvlanId, key: Key) -> Option<Arc<Mailbox>> {
        let clients = self.clients.read().unwrap_or_else(PoisonError::into_inner);
        clients.get(&(cvlan, key)).cloned()
    }

    /// Queues a packet for a client of this relay. Returns whether it fitted, or `None` if the
    /// receiver is not connected here.
    pub(super) fn deliver(&self, (cvlan, to): Place, from: Key, packet: &Bytes) -> Option<bool> {
        let mailbox = self.find(cvlan, to)?;
        Some(mailbox.put(&Frame::Got { from, packet: packet.clone() }))
    }

    /// Updates the metrics for a relayed or dropped packet.
    pub(super) fn carried(&self, taken: bool, packet: &Bytes) {
        let Metrics { relay_bytes, relay_dropped, .. } = &*self.metrics;
        let (counter, count) =
            if taken { (relay_bytes, packet.len() as u64) } else { (relay_dropped, 1) };
        counter.fetch_add(count, Relaxed);
    }

    /// Disconnects the clients that the log no longer authorises.
    fn compare(&self, app: &App) {
        let head = app.log.head();
        let clients = self.clients.read().unwrap_or_else(PoisonError::into_inner);
        for ((cvlan, key), mailbox) in clients.iter() {
            let stays = node_view(&head.machine, mailbox.node)
                .is_ok_and(|here| here.cvlan.record.id == *cvlan && here.node.wg_key == *key);
            if !stays {
                tracing::info!(node = %mailbox.node, "the node is no longer allowed to use the relay");
                mailbox.out.notify_one();
            }
        }
    }
}

/// Rechecks the clients on every log change, and maintains links to the other members' relays,
/// until this controller stops.
pub async fn follow(app: Arc<App>, relay: Arc<Relay>) {
    let (mut applied, mut draining) = (app.applied.subscribe(), app.lifecycle.draining.subscribe());
    let mut links = LinksKept::default();
    loop {
        links.follow(&app, &relay);
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            () = drained(&mut draining) => return,
        }
        sleep(COMPARE).await;
        applied.mark_unchanged();
        relay.compare(&app);
    }
}

/// Responds with 101. The client then authenticates in a separate task.
pub async fn upgrade(
    State(app): State<Arc<App>>,
    Extension(client): Extension<Arc<Client>>,
    Extension(relay): Extension<Arc<Relay>>,
    mut request: Request,
) -> Result<Response, Problem> {
    app.quotas.rate.poll.check(client.address, &app.metrics)?;
    upgrade_asked(request.headers(), PROTOCOL)?;
    let upgrading = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(upgraded) = upgrading.await else { return };
        let served = match upgraded.downcast::<TokioIo<TlsStream<TcpStream>>>() {
            Ok(parts) => {
                let io = parts.io.into_inner();
                let limit = UNACKNOWLEDGED_MAX.as_millis() as u32;
                // It fails only on a dead socket.
                let _ = set_tcp_user_timeout(io.get_ref().0, limit);
                serve(&app, &relay, io, BytesMut::from(parts.read_buf)).await
            }
            Err(upgraded) => serve(&app, &relay, TokioIo::new(upgraded), BytesMut::new()).await,
        };
        if let Err(error) = served {
            tracing::debug!(address = %client.address, %error, "relay connection ended");
        }
    });
    Ok(switching(PROTOCOL))
}

async fn serve(
    app: &App,
    relay: &Arc<Relay>,
    mut io: impl AsyncRead + AsyncWrite + Unpin,
    mut buffer: BytesMut,
) -> io::Result<()> {
    let seat = {
        // The semaphore is never closed.
        let _turn = relay.proving.acquire().await.map_err(io::Error::other)?;
        let (node, cvlan, key) = timeout(PROOF_TIME, prove(app, &mut io, &mut buffer)).await??;
        relay.enter(node, cvlan, key)
    };
    let (reader, writer) = tokio::io::split(io);
    let ended = tokio::select! {
        ended = read(&seat, reader, buffer) => ended,
        ended = write(app, &seat.mailbox, writer) => ended,
        () = seat.mailbox.out.notified() => Ok(()),
    };
    if ended.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
        let node = seat.mailbox.node;
        // Unregister it first, so that it is absent when it reconnects.
        drop(seat);
        relay.streams.relay_lost(node);
        relay.links.tell(&Between::Lost(node));
    }
    ended
}

/// Authenticates the client by a proof that it holds the WireGuard key of the node that it claims
/// to be.
async fn prove(
    app: &App,
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    buffer: &mut BytesMut,
) -> io::Result<(NodeId, CvlanId, Key)> {
    let secret = StaticSecret::from(random::bytes::<32>());
    let challenge = PublicKey::from(&secret).to_bytes();
    let mut out = BytesMut::new();
    Frame::Challenge(challenge).encode(&mut out);
    io.write_all(&out).await?;
    io.flush().await?;
    let frame = loop {
        match Frame::decode(buffer).map_err(io::Error::other)? {
            Some(frame) => break frame,
            None if io.read_buf(buffer).await? == 0 => {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            None => {}
        }
    };
    let Frame::Proof { node, mac } = frame else {
        return Err(io::Error::other("the first frame is not a proof"));
    };
    let head = app.log.head();
    let here =
        node_view(&head.machine, node).map_err(|refusal| io::Error::other(refusal.detail()))?;
    let shared = secret.diffie_hellman(&PublicKey::from(here.node.wg_key));
    if !shared.was_contributory() || !proof_check(&mac, shared.as_bytes(), node, &challenge) {
        return Err(io::Error::other(format!("invalid proof for node {node}")));
    }
    Ok((node, here.cvlan.record.id, here.node.wg_key))
}

/// Reads the client's packets and forwards them.
async fn read(
    seat: &Seat,
    mut reader: impl AsyncRead + Unpin,
    mut buffer: BytesMut,
) -> io::Result<()> {
    // The time at which the bytes sent so far would have finished at the allowed rate.
    let mut paid = Instant::now();
    let mut room = READ_QUIET;
    loop {
        while let Some(frame) = Frame::decode(&mut buffer).map_err(io::Error::other)? {
            match frame {
                Frame::Send { to, packet } => forward(seat, to, &packet),
                Frame::Alive => {}
                _ => return Err(io::Error::other("unexpected frame from a client")),
            }
        }
        if buffer.is_empty() && room == READ_QUIET {
            // Release the large buffer of a client that has become idle.
            buffer = BytesMut::new();
        }
        buffer.reserve(room);
        let dead = Duration::from_millis(DEAD_MS);
        let length = timeout(dead, reader.read_buf(&mut buffer)).await??;
        if length == 0 {
            return Ok(());
        }
        room = if length >= READ_QUIET { READ_BUSY } else { READ_QUIET };
        let now = Instant::now();
        paid = paid.max(now) + Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND);
        if paid > now + BURST {
            sleep_until(paid - BURST).await;
        }
    }
}

pub(super) fn forward(seat: &Seat, to: Key, packet: &Bytes) {
    let (relay, place) = (&seat.relay, (seat.cvlan, to));
    let carry = || {
        let here = relay.deliver(place, seat.key, packet);
        here.or_else(|| relay.links.pass(place, seat.key, packet))
    };
    let taken = carry().or_else(|| {
        relay.miss(seat, to);
        // The receiver may have connected before the miss was recorded.
        carry()
    });
    match taken {
        Some(taken) => relay.carried(taken, packet),
        None => {
            seat.mailbox.put(&Frame::Gone(to));
        }
    }
}

/// Writes the client's queued frames, and a final frame when this controller stops.
async fn write(
    app: &App,
    mailbox: &Mailbox,
    mut writer: impl AsyncWrite + Unpin,
) -> io::Result<()> {
    let mut draining = app.lifecycle.draining.subscribe();
    loop {
        let mut waiting = mailbox.queue.take();
        let last = waiting.is_empty() && *draining.borrow();
        if last {
            let [spread] = random::bytes::<1>();
            let after_ms = BACK_AFTER_MS + BACK_AFTER_MS * u32::from(spread) / 255;
            Frame::Leaving(after_ms).encode(&mut waiting);
        }
        while !waiting.is_empty() {
            if timeout(WRITE_TIME, writer.write_buf(&mut waiting)).await?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        timeout(WRITE_TIME, writer.flush()).await??;
        if last {
            return timeout(WRITE_TIME, writer.shutdown()).await?;
        }
        tokio::select! {
            () = mailbox.queue.filled.notified() => {}
            () = drained(&mut draining) => {}
        }
    }
}
