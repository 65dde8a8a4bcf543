//! The data plane: WireGuard between a UDP socket and a TUN device, an in-process stack, or a hub's
//! switch.
//!
//! ```text
//!  TUN ─read─► outgoing: address → peer ─► Filter ─► cut, seal into one buffer ───sendmsg─► UDP, relay
//!      one packet of 64 KB                                         45 datagrams
//!  TUN ◄writev─ incoming: merge ◄─ Filter ◄─ is the source the peer's? ◄─ open in place ◄─recvmmsg─ UDP, relay
//!                             │ all that carries no data: a bounded queue
//!                             ▼
//!               control: handshakes, timers, messages about paths
//! ```
//! Each worker has a TUN queue, a UDP socket, and a thread for each direction. No packet passes between workers:
//! `workers.rs` gives each peer's datagrams to one socket, and the kernel gives each flow to one queue. One more thread
//! receives from the TCP relay. All share [`PeerTable`]. A peer change affects no other peer, and returns when no
//! packet that it forbids can pass any more (`barrier.rs`).

mod barrier;
mod batch;
mod consent;
mod control;
mod dns_hook;
mod exit_dns;
mod forwarding;
mod gso_support;
mod ident_hook;
mod incoming;
mod outgoing;
mod peers;
mod run;
mod socket;
mod steering;
mod switch;
#[cfg(test)]
mod tests;
mod tun_queues;
mod uapi;
mod user_stack;
mod wait;

pub use consent::LockDrop;
pub use dns_hook::{DevicePort, DnsHook};
pub use exit_dns::{EXIT_RESOLVER, ExitDns, ExitDnsPort};
pub use ident_hook::{IdentHook, IdentPort};
pub(crate) use peers::PeerState;
pub(crate) use socket::Socket;
pub use switch::{Outlet, Switch, Verdict};
pub(crate) use tun_queues::TunQueues;
pub use user_stack::{PacketPort, UserStack};

use crate::clock::{clock, epoch};
use crate::datagram::{DatagramKind, DatagramSource, Destination, SendVia};
use crate::drops::DropCounters;
use crate::noise::{HANDSHAKE_QUEUE_MAX, Handshakes, PeerId};
use crate::packet::{GroProtocols, Volume};
use crate::peer_transport::PeerTransport;
use crate::{
    DropReason, Filter, FilterReport, Offloads, PeerStats, PrefixTable, PublicKey, Reach,
    ReadMostly, TunnelError, Workers,
};
use barrier::{Barrier, Gate};
use bytes::Bytes;
use control::Command;
use crossbeam_utils::sync::{ShardedLockReadGuard, ShardedLockWriteGuard};
use ipnet::IpNet;
use parking_lot::Mutex;
use peers::PeerTable;
use socket::{Arrival, is_gso_error};
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use uapi::UapiListener;
use wait::StopSignal;

/// Maximum number of relayed packets queued for decryption; more are dropped.
const RELAYED_MAX: usize = 512;

/// Where decrypted packets go.
pub(crate) enum Output {
    Device(TunQueues),
    /// Userspace mode, without a TUN device.
    Stack(Arc<dyn UserStack>),
    /// A hub: back to the peers.
    Switch(Box<dyn Switch>),
}

/// The state shared by the threads.
pub(crate) struct Plane {
    started_at: Instant,
    /// The tunnel's MTU.
    mtu: usize,
    peers: ReadMostly<PeerTable>,
    barrier: Barrier,
    /// Shared by all callers of [`Self::inject`].
    inject_gate: Gate,
    /// The socket of the first worker, and of all threads that are no workers.
    pub socket: Socket,
    /// The sockets of the other workers, on the same port.
    further_sockets: Vec<Socket>,
    pub drops: DropCounters,
    lock_drops: Mutex<Vec<LockDrop>>,
    /// When the token bucket for the lock's ICMP errors is full again.
    icmp_bucket_full_ms: AtomicU64,
    output: Output,
    dns_hook: OnceLock<Arc<dyn DnsHook>>,
    ident_hook: OnceLock<Arc<dyn IdentHook>>,
    /// `None` for a hub, which follows its peers' source addresses.
    transport: Option<Arc<PeerTransport>>,
    commands: Sender<Command>,
    /// A packet has passed since the control thread's last tick, and that thread has postponed its next one.
    is_busy: AtomicBool,
    is_paused: AtomicBool,
    messages: AtomicUsize,
    relayed: Mutex<Option<SyncSender<(PublicKey, Bytes)>>>,
    stop: StopSignal,
    is_failed: watch::Sender<bool>,
    sends_segments: AtomicBool,
    merges_tcp: AtomicBool,
    merges_udp: AtomicBool,
}

/// A running data plane. Dropping it stops its threads.
pub(crate) struct RunningPlane {
    pub plane: Arc<Plane>,
    threads: Vec<JoinHandle<()>>,
}

/// A snapshot of a peer's state.
#[derive(Clone, Debug)]
pub(crate) struct PeerView {
    pub key: PublicKey,
    pub destination: Destination,
    /// When its session began; `None` if there is none.
    pub session_at: Option<Instant>,
    /// When the oldest unanswered data was sent.
    pub unanswered_at: Option<Instant>,
    /// When the oldest unanswered initiation was sent.
    pub initiated_at: Option<Instant>,
    pub initiations: u64,
    pub has_keepalive: bool,
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// The parameters of [`Plane::start`].
pub(crate) struct Start {
    pub private_key: [u8; 32],
    pub mtu: u16,
    pub socket: Socket,
    pub output: Output,
    pub transport: Option<Arc<PeerTransport>>,
    pub offloads: Offloads,
    pub workers: Workers,
    /// See [`Plane::use_common_epoch`]. Timestamps never go back, so the first one must have the right epoch.
    pub uses_common_epoch: bool,
    /// The interface name shown by `wg show`.
    pub name: String,
}

impl PeerView {
    /// The peer's statistics, without the kind of path.
    pub fn stats(&self, now: Instant) -> PeerStats {
        let endpoint = match self.destination {
            Destination::Address(at) => Some(at),
            Destination::Nowhere | Destination::Routed => None,
        };
        PeerStats {
            public_key: self.key,
            endpoint,
            last_handshake: self.session_at.map(|at| now.saturating_duration_since(at)),
            rx_bytes: self.received_bytes,
            tx_bytes: self.sent_bytes,
            reach: Reach::default(),
            reach_for: Duration::ZERO,
        }
    }
}

impl Plane {
    pub fn start(start: Start) -> Result<RunningPlane, TunnelError> {
        let Start {
            private_key,
            mtu,
            socket,
            output,
            transport,
            offloads,
            workers,
            uses_common_epoch,
            name,
        } = start;
        let failed = |error: io::Error| TunnelError::WireGuard(error.to_string());
        let further_sockets = socket.share_port(workers);
        let workers = Workers::new(1 + further_sockets.len());
        let handshakes = Handshakes::new(private_key).with_workers(workers);
        let (commands, received) = channel();
        let (relayed, from_relay) = sync_channel(RELAYED_MAX);
        let barrier = Barrier::default();
        let plane = Arc::new(Plane {
            started_at: epoch(),
            mtu: usize::from(mtu),
            peers: ReadMostly::default(),
            inject_gate: barrier.add_gate(),
            barrier,
            socket,
            further_sockets,
            drops: DropCounters::default(),
            lock_drops: Mutex::default(),
            icmp_bucket_full_ms: AtomicU64::new(0),
            output,
            dns_hook: OnceLock::new(),
            ident_hook: OnceLock::new(),
            transport: transport.clone(),
            commands,
            is_busy: AtomicBool::default(),
            is_paused: AtomicBool::default(),
            messages: AtomicUsize::new(0),
            relayed: Mutex::new(transport.is_some().then_some(relayed)),
            stop: StopSignal::new().map_err(failed)?,
            is_failed: watch::Sender::new(false),
            sends_segments: AtomicBool::default(),
            merges_tcp: AtomicBool::default(),
            merges_udp: AtomicBool::default(),
        });
        plane.offloads_set(offloads);
        if let Some(transport) = &transport {
            transport.plane_set(&plane);
        }
        let mut running = RunningPlane { plane: plane.clone(), threads: Vec::new() };
        let mut spawn = |name: &str, run: Box<dyn FnOnce(Arc<Plane>) + Send>| {
            let plane = plane.clone();
            let thread = Builder::new().name(name.to_owned()).spawn(move || {
                // The other workers would hide the loss of this one's share of the peers.
                if catch_unwind(AssertUnwindSafe(|| run(plane.clone()))).is_err() {
                    plane.fail("a thread of the tunnel has ended", &io::Error::other("panic"));
                }
            });
            thread.map(|thread| running.threads.push(thread)).map_err(failed)
        };
        spawn(
            "control",
            Box::new(move |plane| plane.control(handshakes, uses_common_epoch, &received)),
        )?;
        for worker in 0..workers.count() {
            spawn("incoming", Box::new(move |plane| plane.incoming(worker)))?;
        }
        for worker in 0..plane.tun_queues().map_or(0, TunQueues::count) {
            spawn("outgoing", Box::new(move |plane| plane.outgoing(worker)))?;
        }
        if transport.is_some() {
            spawn("relayed", Box::new(move |plane| plane.relayed(&from_relay)))?;
        }
        if let Some(tools) = UapiListener::listen(&name) {
            spawn("tools", Box::new(move |plane| plane.uapi(&tools)))?;
        }
        Ok(running)
    }

    /// The same as [`crate::uptime_ms`], so that the connection table outlives a data plane.
    fn now_ms(&self) -> u64 {
        clock().saturating_duration_since(self.started_at).as_millis() as u64 + 1
    }

    fn peers(&self) -> ShardedLockReadGuard<'_, PeerTable> {
        self.peers.read()
    }

    fn peers_write(&self) -> ShardedLockWriteGuard<'_, PeerTable> {
        self.peers.write()
    }

    /// Changes what may pass.
    fn change_table<T>(&self, change: impl FnOnce(&mut PeerTable) -> T) -> T {
        let result = change(&mut self.peers_write());
        self.wait_for_workers();
        result
    }

    /// Returns when the packets that were checked before this call have been passed on. A congested uplink must not
    /// delay a revocation, so packets that find no space in a send buffer are dropped meanwhile.
    pub fn wait_for_workers(&self) {
        self.sockets().for_each(|socket| socket.is_urgent.store(true, Relaxed));
        self.barrier.wait();
        self.sockets().for_each(|socket| socket.is_urgent.store(false, Relaxed));
    }

    fn sockets(&self) -> impl Iterator<Item = &Socket> {
        [&self.socket].into_iter().chain(&self.further_sockets)
    }

    /// Workers share the first socket if the kernel has refused more.
    fn socket_of(&self, worker: usize) -> &Socket {
        let further = worker.checked_sub(1).and_then(|index| self.further_sockets.get(index));
        further.unwrap_or(&self.socket)
    }

    fn tun_queues(&self) -> Option<&TunQueues> {
        match &self.output {
            Output::Device(queues) => Some(queues),
            Output::Stack(_) | Output::Switch(..) => None,
        }
    }

    /// Marks the data plane as permanently failed.
    fn fail(&self, what: &str, error: &io::Error) {
        tracing::error!("{what}: {error}");
        self.is_failed.send_replace(true);
    }

    pub fn is_failed(&self) -> bool {
        *self.is_failed.borrow()
    }

    /// Returns once the data plane has failed.
    pub async fn failed(&self) {
        let _ = self.is_failed.subscribe().wait_for(|is_failed| *is_failed).await;
    }

    /// Sets the active GSO and GRO offloads.
    pub fn offloads_set(&self, offloads: Offloads) {
        self.sockets().for_each(|socket| socket.set_gro(offloads.udp_receive));
        self.sends_segments.store(offloads.udp_send && self.socket.has_gso, Relaxed);
        let supports_udp_gso = self.tun_queues().is_some_and(|it| it.of_worker(0).udp_gso());
        self.merges_tcp.store(offloads.tun_tcp, Relaxed);
        self.merges_udp.store(offloads.tun_udp && supports_udp_gso, Relaxed);
    }

    /// Sets the packet filter.
    pub fn filter_set(&self, filter: Option<Arc<Filter>>) {
        // The old filter flushes its flow logs when it is dropped, which must not block the workers.
        drop(self.change_table(|table| std::mem::replace(&mut table.filter, filter)));
    }

    pub fn prefixes_set(&self, prefixes: PrefixTable) {
        self.change_table(|table| table.prefixes = prefixes);
    }

    pub fn filter_report(&self) -> FilterReport {
        let filter = self.peers().filter.clone();
        filter.map(|filter| filter.report(self.now_ms())).unwrap_or_default()
    }

    fn merges(&self) -> GroProtocols {
        GroProtocols { tcp: self.merges_tcp.load(Relaxed), udp: self.merges_udp.load(Relaxed) }
    }

    /// Removes peers with their sessions, and adds peers or updates their addresses. Returns the
    /// new peers.
    pub fn patch(
        &self,
        removed: &[PublicKey],
        upserts: impl Iterator<Item = (PublicKey, Vec<IpNet>)>,
    ) -> Vec<Arc<PeerState>> {
        self.change_table(|table| {
            for id in removed.iter().filter_map(|key| table.remove(key)) {
                let _ = self.commands.send(Command::Removed(id));
            }
            let mut new = Vec::new();
            for (key, allowed) in upserts {
                let (peer, is_new) = table.upsert(key, allowed);
                if is_new {
                    let _ = self.commands.send(Command::Added(peer.clone()));
                    new.push(peer);
                }
            }
            new
        })
    }

    pub fn peer(&self, key: &PublicKey) -> Option<Arc<PeerState>> {
        self.peers().by_key(key).cloned()
    }

    /// Initiates a handshake with each of these peers, even if it has a session.
    pub fn initiate(&self, keys: impl Iterator<Item = PublicKey>) {
        let table = self.peers();
        let ids = keys.filter_map(|key| Some(table.by_key(&key)?.id)).collect();
        let _ = self.commands.send(Command::Initiate(ids));
    }

    /// Sends each of these peers a keepalive, from which it learns this machine's endpoint.
    pub fn send_keepalives(&self, keys: impl Iterator<Item = PublicKey>) {
        let table = self.peers();
        let ids = keys.filter_map(|key| Some(table.by_key(&key)?.id)).collect();
        let _ = self.commands.send(Command::SendKeepalive(ids));
    }

    /// Wakes the control thread because a deadline of `peer_paths.rs` has moved earlier.
    pub fn wake(&self) {
        let _ = self.commands.send(Command::Wake);
    }

    /// Queues a packet received from the relay.
    pub fn relayed_add(&self, from: PublicKey, packet: Bytes) {
        let relayed = self.relayed.lock();
        if relayed.as_ref().is_some_and(|queue| queue.try_send((from, packet)).is_err()) {
            self.drops.add(DropReason::QueueFull, 1);
        }
    }

    /// Snapshots of all peers, ordered by key.
    pub fn views(&self) -> Vec<PeerView> {
        self.views_of(&self.peers())
    }

    /// A snapshot of this peer; `None` if it is unknown.
    pub fn view(&self, key: &PublicKey) -> Option<PeerView> {
        self.peers().by_key(key).map(|peer| self.view_of(peer, self.now_ms()))
    }

    fn views_of(&self, table: &PeerTable) -> Vec<PeerView> {
        let now_ms = self.now_ms();
        let mut views: Vec<PeerView> =
            table.peers().map(|peer| self.view_of(peer, now_ms)).collect();
        views.sort_unstable_by_key(|view| view.key);
        views
    }

    fn view_of(&self, peer: &PeerState, now_ms: u64) -> PeerView {
        let at = |ms| self.started_at + Duration::from_millis(ms);
        // The session of a peer that stays silent is kept, but proves no path.
        let session = peer.channel.current(now_ms).filter(|_| !peer.channel.has_timed_out());
        PeerView {
            key: peer.key,
            destination: peer.destination(),
            session_at: session.map(|session| at(session.created_ms)),
            unanswered_at: peer.channel.unanswered_ms().map(at),
            initiated_at: peer.initiated_ms().map(at),
            initiations: peer.initiations.load(Relaxed),
            has_keepalive: peer.keepalive_ms.load(Relaxed) != 0,
            received_bytes: peer.received_bytes.load(Relaxed),
            sent_bytes: peer.sent_bytes.load(Relaxed),
        }
    }

    /// Queues a message for the control thread.
    fn message_add(&self, message: &[u8], from: DatagramSource) {
        if self.messages.fetch_add(1, Relaxed) >= HANDSHAKE_QUEUE_MAX {
            self.messages.fetch_sub(1, Relaxed);
            return self.drops.add(DropReason::QueueFull, 1);
        }
        let _ = self.commands.send(Command::Message(message.to_vec(), from));
    }

    /// Sends equal-sized datagrams to a peer over its current path. The last may be shorter.
    fn send(
        &self,
        socket: &Socket,
        peer: &PeerState,
        datagrams: &[u8],
        segment_size: usize,
        kind: DatagramKind,
    ) {
        let via = match peer.destination() {
            Destination::Nowhere => SendVia::Nowhere,
            Destination::Address(at) => SendVia::Direct(at),
            Destination::Routed => {
                let routed = |transport: &Arc<PeerTransport>| {
                    transport.send_via(&peer.key, kind, segment_size)
                };
                let routed = self.transport.as_ref().map(routed);
                let (via, is_black_hole) = routed.unwrap_or((SendVia::Nowhere, false));
                peer.is_black_hole.store(is_black_hole, Relaxed);
                via
            }
        };
        if via == SendVia::Nowhere {
            self.drops.add(DropReason::NoEndpoint, datagrams.len().div_ceil(segment_size.max(1)));
        }
        let takes_tcp = matches!(via, SendVia::Relay | SendVia::Both(_) | SendVia::BothRelays(_));
        if let Some(transport) = self.transport.as_ref().filter(|_| takes_tcp) {
            for datagram in datagrams.chunks(segment_size.max(1)) {
                transport.send_to_relay(peer.key, datagram);
            }
        }
        match via {
            SendVia::Direct(at) | SendVia::Both(at) => {
                self.send_to(socket, peer, at, datagrams, segment_size)
            }
            SendVia::UdpRelay(to) | SendVia::BothRelays(to) => {
                let mut datagrams = datagrams.to_vec();
                datagrams.chunks_mut(segment_size.max(1)).for_each(|it| to.channel.insert_into(it));
                self.send_to(socket, peer, to.at, &datagrams, segment_size);
            }
            SendVia::Relay | SendVia::Nowhere => {}
        }
    }

    fn send_to(
        &self,
        socket: &Socket,
        peer: &PeerState,
        at: SocketAddr,
        datagrams: &[u8],
        segment_size: usize,
    ) {
        let is_one = datagrams.len() <= segment_size;
        if is_one || self.sends_segments.load(Relaxed) && peer.gso.is_usable(at, self.now_ms()) {
            match socket.send(at, datagrams, segment_size) {
                Err(error) if !is_one && is_gso_error(&error) => {
                    tracing::debug!(%at, "UDP GSO failed; sending single datagrams: {error}");
                    peer.gso.record_failure(at, self.now_ms());
                }
                Err(_) => {
                    return self.drops.add(
                        DropReason::SendFailed,
                        datagrams.len().div_ceil(segment_size.max(1)),
                    );
                }
                Ok(()) => return,
            }
        }
        for datagram in datagrams.chunks(segment_size.max(1)) {
            if socket.send(at, datagram, segment_size).is_err() {
                self.drops.add(DropReason::SendFailed, 1);
            }
        }
    }
}

impl RunningPlane {
    /// Returns once the threads have exited, so that the port and the device are free.
    pub async fn stop(mut self) {
        let threads = std::mem::take(&mut self.threads);
        self.plane.shut_down();
        let all = tokio::task::spawn_blocking(move || {
            threads.into_iter().for_each(|thread| _ = thread.join());
        });
        let _ = all.await;
    }
}

impl Drop for RunningPlane {
    fn drop(&mut self) {
        self.plane.shut_down();
    }
}

impl Plane {
    fn shut_down(&self) {
        self.stop.signal();
        *self.relayed.lock() = None;
        let _ = self.commands.send(Command::Stop);
    }
}
