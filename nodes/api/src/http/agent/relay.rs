//! The relay: forwards WireGuard packets between machines of a CVLAN that have no direct path. It
//! cannot decrypt them.
//!
//! ```text
//!  101 ─► Challenge, Proof against the log ─► Welcome ─► Send ─► mailbox of the receiver ─► its writer
//!                                                   ├─► the relay of the controller that has the receiver
//!                                                   └─► no such client anywhere: PeerGone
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
use crate::http::agent::relay_links::{LinkTasks, Links};
use crate::http::agent::stream::{require_upgrade, switching_protocols};
use crate::http::drained;
use crate::http::server::Client;
use crate::service::App;
use axum::Extension;
use axum::extract::{Request, State};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use cvlan_core::id::{CvlanId, NodeId};
use cvlan_core::net::relay::{
    BODY_MAX, Frame, IDLE_TIMEOUT_MS, Key, MeshFrame, PROTOCOL, verify_proof,
};
use cvlan_core::sync::network_map::node_view;
use hyper_util::rt::TokioIo;
use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::net::sockopt::set_tcp_user_timeout;
use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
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
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a client's machine to acknowledge sent data (`TCP_USER_TIMEOUT`).
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(5);
/// Rate limit per client: 100 Mbit/s.
const BYTES_PER_SECOND: f64 = 12_500_000.0;
/// Burst allowance for a client that has been idle.
const BURST: Duration = Duration::from_millis(100);
/// Maximum number of clients authenticating concurrently.
const AUTH_CONCURRENCY: usize = 256;
/// Timeout for authentication.
const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Log changes are batched for this long before the connected clients are rechecked.
const RECHECK_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of absent receivers whose arrival one client is notified of.
const MISSED_MAX: usize = 256;
/// Read buffer sizes for an idle client and a busy one.
const READ_QUIET: usize = 512;
const READ_BUSY: usize = 16 << 10;
/// When this controller stops, clients reconnect after this delay plus up to the same again as
/// jitter.
const RECONNECT_AFTER_MS: u32 = 500;

/// A machine's address in the relay: its CVLAN and WireGuard key.
pub(super) type RelayAddress = (CvlanId, Key);
type Missed = HashMap<RelayAddress, Vec<Key>>;

/// The relay and its connected clients.
pub struct Relay {
    clients: RwLock<HashMap<RelayAddress, Arc<Mailbox>>>,
    /// Links to the relays of the other cluster members.
    pub(super) links: Links,
    /// The senders of packets to each absent client. A client is in at most [`MISSED_MAX`] of these
    /// lists.
    missed: Mutex<Missed>,
    auth_permits: Semaphore,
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
    /// Appends a frame. Returns false if more than `limit` bytes are already queued.
    pub fn push(&self, limit: usize, encode: impl FnOnce(&mut BytesMut)) -> bool {
        let mut bytes = self.bytes.lock();
        if bytes.len() > limit {
            return false;
        }
        encode(&mut bytes);
        drop(bytes);
        self.filled.notify_one();
        true
    }

    pub fn take_bytes(&self) -> BytesMut {
        std::mem::take(&mut *self.bytes.lock())
    }
}

/// The outgoing queue of one client.
pub(super) struct Mailbox {
    node: NodeId,
    pub queue: Queue,
    /// Notified to disconnect the client, discarding its queue.
    pub disconnect: Notify,
}

impl Mailbox {
    /// Returns false if the mailbox is full.
    fn push(&self, frame: &Frame) -> bool {
        self.queue.push(QUEUE_MAX - BODY_MAX, |out| frame.encode(out))
    }
}

/// Registers a client while it is connected.
pub(super) struct ClientGuard {
    relay: Arc<Relay>,
    cvlan: CvlanId,
    key: Key,
    pub mailbox: Arc<Mailbox>,
    /// The absent receivers that it has sent to, oldest first.
    missed: Mutex<Vec<Key>>,
}

impl ClientGuard {
    /// Cancels this client's notification about the arrival of `to`.
    fn remove_miss(&self, missed: &mut Missed, to: Key) {
        if let Some(senders) = missed.get_mut(&(self.cvlan, to)) {
            senders.retain(|sender| *sender != self.key);
            if senders.is_empty() {
                missed.remove(&(self.cvlan, to));
            }
        }
    }
}

impl Drop for ClientGuard {
    fn drop(&mut self) {
        self.relay.metrics.relay_clients.fetch_sub(1, Relaxed);
        let own = std::mem::take(self.missed.get_mut());
        let mut missed = self.relay.missed();
        own.into_iter().for_each(|to| self.remove_miss(&mut missed, to));
        drop(missed);
        let mut clients = self.relay.clients.write();
        let address = (self.cvlan, self.key);
        // A newer connection of the same machine may have replaced this one.
        if clients.get(&address).is_some_and(|mailbox| Arc::ptr_eq(mailbox, &self.mailbox)) {
            clients.remove(&address);
            // Under the lock, so that the other members receive arrivals and departures in order.
            self.relay.links.broadcast(&MeshFrame::PeerGone { cvlan: self.cvlan, key: self.key });
        }
    }
}

impl Relay {
    pub fn new(metrics: Arc<Metrics>, streams: Arc<Streams>) -> Arc<Self> {
        let (clients, links, missed) = Default::default();
        let auth_permits = Semaphore::new(AUTH_CONCURRENCY);
        Arc::new(Self { clients, links, missed, auth_permits, metrics, streams })
    }

    /// Registers a client, disconnecting any older connection of the same machine.
    pub(super) fn register(
        self: &Arc<Self>,
        node: NodeId,
        cvlan: CvlanId,
        key: Key,
    ) -> ClientGuard {
        let (queue, disconnect) = Default::default();
        let mailbox = Arc::new(Mailbox { node, queue, disconnect });
        // Queue this before others can find the client, because it must be the first frame.
        mailbox.push(&Frame::Welcome);
        let mut clients = self.clients.write();
        let before = clients.insert((cvlan, key), mailbox.clone());
        self.links.broadcast(&MeshFrame::PeerPresent { cvlan, key, new: true });
        drop(clients);
        if let Some(before) = before {
            before.disconnect.notify_one();
        }
        self.metrics.relay_clients.fetch_add(1, Relaxed);
        self.streams.clear_relay_loss(node);
        self.announce(cvlan, key);
        ClientGuard { relay: self.clone(), cvlan, key, mailbox, missed: Mutex::default() }
    }

    /// Returns the addresses of all clients.
    pub(super) fn client_addresses(&self) -> Vec<RelayAddress> {
        let clients = self.clients.read();
        clients.keys().copied().collect()
    }

    /// Returns the absent receivers that clients have sent packets to.
    pub(super) fn missed_addresses(&self) -> Vec<RelayAddress> {
        self.missed().keys().copied().collect()
    }

    fn missed(&self) -> MutexGuard<'_, Missed> {
        self.missed.lock()
    }

    /// Notifies the clients that sent packets to this one that it has connected.
    pub(super) fn announce(&self, cvlan: CvlanId, key: Key) {
        let senders = self.missed().remove(&(cvlan, key)).unwrap_or_default();
        for mailbox in senders.into_iter().filter_map(|sender| self.find(cvlan, sender)) {
            mailbox.push(&Frame::Recv { from: key, packet: Bytes::new() });
        }
    }

    /// Records that a client sent a packet to an absent machine.
    fn record_miss(&self, guard: &ClientGuard, to: Key) {
        let mut own = guard.missed.lock();
        let mut missed = self.missed();
        if !own.contains(&to) {
            if own.len() >= MISSED_MAX {
                guard.remove_miss(&mut missed, own.remove(0));
            }
            own.push(to);
        }
        let senders = missed.entry((guard.cvlan, to)).or_default();
        if !senders.contains(&guard.key) {
            senders.push(guard.key);
        }
    }

    pub(super) fn find(&self, cvlan: CvlanId, key: Key) -> Option<Arc<Mailbox>> {
        let clients = self.clients.read();
        clients.get(&(cvlan, key)).cloned()
    }

    /// Queues a packet for a client of this relay. Returns whether it fitted, or `None` if the
    /// receiver is not connected here.
    pub(super) fn deliver(
        &self,
        (cvlan, to): RelayAddress,
        from: Key,
        packet: &Bytes,
    ) -> Option<bool> {
        let mailbox = self.find(cvlan, to)?;
        Some(mailbox.push(&Frame::Recv { from, packet: packet.clone() }))
    }

    /// Updates the metrics for a relayed or dropped packet.
    pub(super) fn count_packet(&self, is_queued: bool, packet: &Bytes) {
        let Metrics { relay_bytes, relay_dropped, .. } = &*self.metrics;
        let (counter, count) =
            if is_queued { (relay_bytes, packet.len() as u64) } else { (relay_dropped, 1) };
        counter.fetch_add(count, Relaxed);
    }

    /// Disconnects the clients that the log no longer authorises.
    fn evict_unauthorized(&self, app: &App) {
        let head = app.log.head();
        let clients = self.clients.read();
        for ((cvlan, key), mailbox) in clients.iter() {
            let is_authorized = node_view(&head.state, mailbox.node).is_ok_and(|view| {
                !view.is_cut_off() && view.cvlan.record.id == *cvlan && view.node.wg_key == *key
            });
            if !is_authorized {
                tracing::info!(node = %mailbox.node, "the node is no longer allowed to use the relay");
                mailbox.disconnect.notify_one();
            }
        }
    }
}

/// Rechecks the clients on every log change, and maintains links to the other members' relays,
/// until this controller stops.
pub async fn run_maintenance(app: Arc<App>, relay: Arc<Relay>) {
    let (mut applied, mut draining) = (app.applied.subscribe(), app.lifecycle.draining.subscribe());
    let mut links = LinkTasks::default();
    loop {
        links.reconcile(&app, &relay);
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            () = drained(&mut draining) => return,
        }
        sleep(RECHECK_DELAY).await;
        applied.mark_unchanged();
        relay.evict_unauthorized(&app);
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
    require_upgrade(request.headers(), PROTOCOL)?;
    let upgrading = hyper::upgrade::on(&mut request);
    tokio::spawn(async move {
        let Ok(upgraded) = upgrading.await else { return };
        let served = match upgraded.downcast::<TokioIo<TlsStream<TcpStream>>>() {
            Ok(parts) => {
                let io = parts.io.into_inner();
                let limit = TCP_USER_TIMEOUT.as_millis() as u32;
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
    Ok(switching_protocols(PROTOCOL))
}

async fn serve(
    app: &App,
    relay: &Arc<Relay>,
    mut io: impl AsyncRead + AsyncWrite + Unpin,
    mut buffer: BytesMut,
) -> io::Result<()> {
    let guard = {
        // The semaphore is never closed.
        let _permit = relay.auth_permits.acquire().await.map_err(io::Error::other)?;
        let (node, cvlan, key) =
            timeout(AUTH_TIMEOUT, authenticate(app, &mut io, &mut buffer)).await??;
        relay.register(node, cvlan, key)
    };
    let (reader, writer) = tokio::io::split(io);
    let result = tokio::select! {
        result = read(&guard, reader, buffer) => result,
        result = write(app, &guard.mailbox, writer) => result,
        () = guard.mailbox.disconnect.notified() => Ok(()),
    };
    if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::TimedOut) {
        let node = guard.mailbox.node;
        // Unregister it first, so that it is absent when it reconnects.
        drop(guard);
        relay.streams.relay_lost(node);
        relay.links.broadcast(&MeshFrame::ConnectionLost(node));
    }
    result
}

/// Authenticates the client by a proof that it holds the WireGuard key of the node that it claims
/// to be.
async fn authenticate(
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
    let view =
        node_view(&head.state, node).map_err(|refusal| io::Error::other(refusal.detail()))?;
    if view.is_cut_off() {
        return Err(io::Error::other(format!("node {node} is {}", view.node.status.as_str())));
    }
    let shared = secret.diffie_hellman(&PublicKey::from(view.node.wg_key));
    if !shared.was_contributory() || !verify_proof(&mac, shared.as_bytes(), node, &challenge) {
        return Err(io::Error::other(format!("invalid proof for node {node}")));
    }
    Ok((node, view.cvlan.record.id, view.node.wg_key))
}

/// Reads the client's packets and forwards them.
async fn read(
    guard: &ClientGuard,
    mut reader: impl AsyncRead + Unpin,
    mut buffer: BytesMut,
) -> io::Result<()> {
    // The time at which the bytes sent so far would have finished at the allowed rate.
    let mut paced_until = Instant::now();
    let mut read_size = READ_QUIET;
    loop {
        while let Some(frame) = Frame::decode(&mut buffer).map_err(io::Error::other)? {
            match frame {
                Frame::Send { to, packet } => forward(guard, to, &packet),
                Frame::KeepAlive => {}
                _ => return Err(io::Error::other("unexpected frame from a client")),
            }
        }
        if buffer.is_empty() && read_size == READ_QUIET {
            // Release the large buffer of a client that has become idle.
            buffer = BytesMut::new();
        }
        buffer.reserve(read_size);
        let idle_timeout = Duration::from_millis(IDLE_TIMEOUT_MS);
        let length = timeout(idle_timeout, reader.read_buf(&mut buffer)).await??;
        if length == 0 {
            return Ok(());
        }
        read_size = if length >= READ_QUIET { READ_BUSY } else { READ_QUIET };
        let now = Instant::now();
        paced_until =
            paced_until.max(now) + Duration::from_secs_f64(length as f64 / BYTES_PER_SECOND);
        if paced_until > now + BURST {
            sleep_until(paced_until - BURST).await;
        }
    }
}

pub(super) fn forward(guard: &ClientGuard, to: Key, packet: &Bytes) {
    let (relay, address) = (&guard.relay, (guard.cvlan, to));
    let try_deliver = || {
        let local = relay.deliver(address, guard.key, packet);
        local.or_else(|| relay.links.forward(address, guard.key, packet))
    };
    let is_queued = try_deliver().or_else(|| {
        relay.record_miss(guard, to);
        // The receiver may have connected before the miss was recorded.
        try_deliver()
    });
    match is_queued {
        Some(is_queued) => relay.count_packet(is_queued, packet),
        None => {
            guard.mailbox.push(&Frame::PeerGone(to));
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
        let mut waiting = mailbox.queue.take_bytes();
        let is_leaving = waiting.is_empty() && *draining.borrow();
        if is_leaving {
            let [jitter] = random::bytes::<1>();
            let after_ms = RECONNECT_AFTER_MS + RECONNECT_AFTER_MS * u32::from(jitter) / 255;
            Frame::ShuttingDown(after_ms).encode(&mut waiting);
        }
        while !waiting.is_empty() {
            if timeout(WRITE_TIMEOUT, writer.write_buf(&mut waiting)).await?? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        timeout(WRITE_TIMEOUT, writer.flush()).await??;
        if is_leaving {
            return timeout(WRITE_TIMEOUT, writer.shutdown()).await?;
        }
        tokio::select! {
            () = mailbox.queue.filled.notified() => {}
            () = drained(&mut draining) => {}
        }
    }
}
