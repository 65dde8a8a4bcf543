//! Relays packets between machines connected to different controllers. A firewall, or having only
//! IPv4, may keep a machine from the controller that its peers use.
//!
//! ```text
//!  a ─► relay of this member ─► Forward ─► relay of another member ─► b
//!              ▲ PeerPresent, PeerGone        │
//!              └──────────────────────────────┘
//! ```
//! Each relay has one connection to every other. On it, it announces its own clients and forwards
//! packets for the other's. Knowledge of a member's clients is discarded when its connection
//! closes.

use crate::http::agent::relay::{Queue, Relay, RelayAddress};
use crate::service::App;
use bytes::{Bytes, BytesMut};
use cvlan_core::net::relay::{Key, MeshFrame};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Maximum bytes queued for another cluster member; further packets are dropped.
const PACKETS_MAX: usize = 1 << 20;
/// Queue limit for client announcements. On overflow, the connection is reestablished and starts
/// with the full client list.
const ANNOUNCEMENTS_MAX: usize = 8 << 20;
/// A member whose write blocks for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Initial and maximum reconnect delay. It doubles after each attempt.
const RECONNECT_MIN: Duration = Duration::from_millis(500);
const RECONNECT_MAX: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 64 << 10;

/// Links to the relays of the other cluster members.
#[derive(Default)]
pub struct Links {
    /// The member that each remote client is connected to.
    remote_clients: RwLock<HashMap<RelayAddress, Source>>,
    /// The outgoing queue of each connected member.
    queues: RwLock<BTreeMap<u64, Arc<Queue>>>,
    connections: AtomicU64,
}

/// The member and connection that announced a remote client.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Source {
    member: u64,
    connection: u64,
}

impl Links {
    /// Sends a frame to all other relays.
    pub fn broadcast(&self, frame: &MeshFrame) {
        for queue in self.queues.read().values() {
            // On overflow, the sending task closes the connection.
            queue.push(ANNOUNCEMENTS_MAX, |out| frame.encode(out));
        }
    }

    /// Forwards a packet to another relay. Returns whether it fitted, or `None` if no other relay
    /// is known to have the receiver.
    pub fn forward(&self, (cvlan, to): RelayAddress, from: Key, packet: &Bytes) -> Option<bool> {
        let remote_clients = self.remote_clients.read();
        let member = remote_clients.get(&(cvlan, to))?.member;
        drop(remote_clients);
        let queues = self.queues.read();
        let forward = MeshFrame::Forward { cvlan, from, to, packet: packet.clone() };
        Some(queues.get(&member)?.push(PACKETS_MAX, |out| forward.encode(out)))
    }

    fn has(&self, address: &RelayAddress, member: u64) -> bool {
        let remote_clients = self.remote_clients.read();
        remote_clients.get(address).is_some_and(|from| from.member == member)
    }
}

/// The tasks that maintain the connections to other members.
#[derive(Default)]
pub struct LinkTasks {
    tasks: JoinSet<()>,
    members: BTreeMap<u64, AbortHandle>,
}

impl LinkTasks {
    /// Connects to exactly the members in the log.
    pub fn reconcile(&mut self, app: &Arc<App>, relay: &Arc<Relay>) {
        let head = app.log.head();
        let addresses = &head.members.addresses;
        self.members.retain(|member, task| {
            let is_member = addresses.contains_key(member);
            if !is_member {
                task.abort();
            }
            is_member
        });
        for member in addresses.keys().filter(|member| **member != app.member.0) {
            self.members
                .entry(*member)
                .or_insert_with(|| self.tasks.spawn(connect(app.clone(), relay.clone(), *member)));
        }
    }
}

/// Maintains the connection to one member.
async fn connect(app: Arc<App>, relay: Arc<Relay>, member: u64) {
    let mut backoff = RECONNECT_MIN;
    loop {
        let address = app.log.head().members.addresses.get(&member).cloned().unwrap_or_default();
        match app.peers.transport.relay(member, &address).await {
            Ok(stream) => {
                tracing::debug!(member, "connected to the member's relay");
                backoff = RECONNECT_MIN;
                let result = run_outgoing(&relay, member, stream).await;
                tracing::debug!(member, ?result, "disconnected from the member's relay");
            }
            // Older members do not accept this kind of connection.
            Err(error) => tracing::debug!(member, %error, "cannot reach the member's relay"),
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(RECONNECT_MAX);
    }
}

/// Removes a member's queue when the connection to it closes.
struct Outgoing<'a> {
    links: &'a Links,
    member: u64,
    queue: Arc<Queue>,
}

impl Drop for Outgoing<'_> {
    fn drop(&mut self) {
        let mut queues = self.links.queues.write();
        queues.remove(&self.member);
    }
}

/// Announces this relay's clients to another member's relay, and forwards packets to it.
pub(super) async fn run_outgoing(
    relay: &Relay,
    member: u64,
    io: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let queue = Arc::<Queue>::default();
    let queues = || relay.links.queues.write();
    queues().insert(member, queue.clone());
    let outgoing = Outgoing { links: &relay.links, member, queue };
    // From here on, announcements go into the queue, so no client is missed.
    let mut out = BytesMut::new();
    for (cvlan, key) in relay.client_addresses() {
        MeshFrame::PeerPresent { cvlan, key, new: false }.encode(&mut out);
    }
    for address in
        relay.missed_addresses().iter().filter(|address| relay.links.has(address, member))
    {
        relay.announce(address.0, address.1);
    }
    let (mut reader, mut writer) = tokio::io::split(io);
    let write = async {
        loop {
            while !out.is_empty() {
                timeout(WRITE_TIMEOUT, writer.write_buf(&mut out)).await??;
            }
            timeout(WRITE_TIMEOUT, writer.flush()).await??;
            outgoing.queue.filled.notified().await;
            out = outgoing.queue.take_bytes();
            if out.len() > ANNOUNCEMENTS_MAX {
                return Err(io::Error::other(
                    "the member reads too slowly, and announcements were lost",
                ));
            }
        }
    };
    tokio::select! {
        result = write => result,
        // The other side sends nothing on this connection.
        result = reader.read_u8() => result.map(drop),
    }
}

/// Removes a member's clients when its connection closes.
struct Incoming<'a> {
    links: &'a Links,
    from: Source,
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        let mut remote_clients = self.links.remote_clients.write();
        remote_clients.retain(|_, from| *from != self.from);
    }
}

/// Processes the frames from another member's relay.
pub async fn run_incoming(
    relay: &Relay,
    member: u64,
    mut io: impl AsyncRead + Unpin,
) -> io::Result<()> {
    let from = Source { member, connection: relay.links.connections.fetch_add(1, Relaxed) };
    let _incoming = Incoming { links: &relay.links, from };
    let mut buffer = BytesMut::new();
    loop {
        while let Some(frame) = MeshFrame::decode(&mut buffer).map_err(io::Error::other)? {
            handle_frame(relay, from, frame);
        }
        buffer.reserve(READ_BYTES);
        if io.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
    }
}

fn handle_frame(relay: &Relay, from: Source, frame: MeshFrame) {
    let remote_clients = || relay.links.remote_clients.write();
    match frame {
        MeshFrame::PeerPresent { cvlan, key, new: true } => {
            remote_clients().insert((cvlan, key), from);
            // Any connection of the same machine to this relay is older, and may be dead.
            if let Some(mailbox) = relay.find(cvlan, key) {
                mailbox.disconnect.notify_one();
            }
            relay.announce(cvlan, key);
        }
        MeshFrame::PeerPresent { cvlan, key, new: false } => {
            remote_clients().entry((cvlan, key)).or_insert(from);
            relay.announce(cvlan, key);
        }
        MeshFrame::PeerGone { cvlan, key } => {
            let mut remote_clients = remote_clients();
            // It may be connected to a third member by now.
            if remote_clients.get(&(cvlan, key)) == Some(&from) {
                remote_clients.remove(&(cvlan, key));
            }
        }
        MeshFrame::Forward { cvlan, from, to, packet } => {
            if let Some(is_queued) = relay.deliver((cvlan, to), from, &packet) {
                relay.count_packet(is_queued, &packet);
            }
        }
        MeshFrame::ConnectionLost(node) => relay.streams.relay_lost(node),
    }
}

#[cfg(test)]
mod tests {
    use crate::base::counters::Metrics;
    use crate::http::agent::relay::{ClientGuard, forward};
    use crate::http::agent::relay_links::*;
    use cvlan_core::id::{CvlanId, NodeId};
    use cvlan_core::net::relay::Frame;
    use cvlan_testkit::TEST_TIMEOUT;
    use uuid::Uuid;

    const CVLAN: CvlanId = CvlanId(Uuid::from_u128(1));

    fn connect_client(relay: &Arc<Relay>, n: u8) -> ClientGuard {
        relay.register(NodeId(Uuid::from_u128(n.into())), CVLAN, [n; 32])
    }

    /// Returns the next frame for a client.
    async fn next(guard: &ClientGuard) -> Frame {
        let mut waiting = BytesMut::new();
        let read_frames = async {
            loop {
                if let Some(frame) = Frame::decode(&mut waiting).unwrap() {
                    return frame;
                }
                guard.mailbox.queue.filled.notified().await;
                waiting = guard.mailbox.queue.take_bytes();
            }
        };
        timeout(TEST_TIMEOUT, read_frames).await.expect("no frame")
    }

    /// Two members, each connected to the other.
    fn cluster() -> ([Arc<Relay>; 2], JoinSet<io::Result<()>>) {
        let relays = [(); 2].map(|()| Relay::new(Arc::new(Metrics::new(0)), Arc::default()));
        let mut tasks = JoinSet::new();
        for from in [0, 1] {
            let (near, far) = tokio::io::duplex(READ_BYTES);
            let (speaker, listener) = (relays[from].clone(), relays[1 - from].clone());
            tasks.spawn(async move { run_outgoing(&speaker, 1 - from as u64, near).await });
            tasks.spawn(async move { run_incoming(&listener, from as u64, far).await });
        }
        (relays, tasks)
    }

    #[tokio::test]
    async fn packets_are_relayed_across_controllers() {
        let ([one, two], mut tasks) = cluster();
        let packet = Bytes::from_static(b"packet");
        let got =
            |from: u8, packet: &Bytes| Frame::Recv { from: [from; 32], packet: packet.clone() };
        let a = connect_client(&one, 1);
        assert_eq!(next(&a).await, Frame::Welcome);
        forward(&a, [2; 32], &packet);
        assert_eq!(next(&a).await, Frame::PeerGone([2; 32]));
        let b = connect_client(&two, 2);
        assert_eq!(next(&b).await, Frame::Welcome);
        assert_eq!(next(&a).await, got(2, &Bytes::new()), "b is there now");
        forward(&a, [2; 32], &packet);
        assert_eq!(next(&b).await, got(1, &packet));
        forward(&b, [1; 32], &packet);
        assert_eq!(next(&a).await, got(2, &packet));

        // b moves to the other member, and its old connection is closed.
        let newer = connect_client(&one, 2);
        let out = timeout(TEST_TIMEOUT, b.mailbox.disconnect.notified());
        out.await.expect("the old connection stays");
        drop(b);
        assert_eq!(next(&newer).await, Frame::Welcome);
        forward(&a, [2; 32], &packet);
        assert_eq!(next(&newer).await, got(1, &packet));

        // Without a connection between the members, a member knows only its own clients.
        let c = connect_client(&two, 3);
        assert_eq!(next(&c).await, Frame::Welcome);
        forward(&c, [1; 32], &packet);
        assert_eq!(next(&a).await, got(3, &packet));
        tasks.shutdown().await;
        forward(&c, [1; 32], &packet);
        assert_eq!(next(&c).await, Frame::PeerGone([1; 32]));
    }
}
