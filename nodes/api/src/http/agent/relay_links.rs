//! Relays packets between machines connected to different controllers. A firewall, or having only
//! IPv4, may keep a machine from the controller that its peers use.
//!
//! ```text
//!  a ─► relay of this member ─► Pass ─► relay of another member ─► b
//!              ▲ Here, Left                    │
//!              └───────────────────────────────┘
//! ```
//! Each relay has one connection to every other. On it, it announces its own clients and forwards
//! packets for the other's. Knowledge of a member's clients is discarded when its connection
//! closes.

use crate::http::agent::relay::{Place, Queue, Relay};
use crate::service::App;
use bytes::{Bytes, BytesMut};
use cvlan_core::relay::{Between, Key};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};

/// Maximum bytes queued for another cluster member; further packets are dropped.
const PACKETS_MAX: usize = 1 << 20;
/// Queue limit for client announcements. On overflow, the connection is reestablished and starts
/// with the full client list.
const NEWS_MAX: usize = 8 << 20;
/// A member whose write blocks for this long is disconnected.
const WRITE_TIME: Duration = Duration::from_secs(10);
/// Initial and maximum reconnect delay. It doubles after each attempt.
const AGAIN: Duration = Duration::from_millis(500);
const AGAIN_MOST: Duration = Duration::from_secs(30);
const READ: usize = 64 << 10;

/// Links to the relays of the other cluster members.
#[derive(Default)]
pub struct Links {
    /// The member that each remote client is connected to.
    elsewhere: RwLock<HashMap<Place, Source>>,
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
    pub fn tell(&self, news: &Between) {
        for queue in self.queues.read().unwrap_or_else(PoisonError::into_inner).values() {
            // On overflow, the sending task closes the connection.
            queue.put(NEWS_MAX, |out| news.encode(out));
        }
    }

    /// Forwards a packet to another relay. Returns whether it fitted, or `None` if no other relay
    /// is known to have the receiver.
    pub fn pass(&self, (cvlan, to): Place, from: Key, packet: &Bytes) -> Option<bool> {
        let elsewhere = self.elsewhere.read().unwrap_or_else(PoisonError::into_inner);
        let member = elsewhere.get(&(cvlan, to))?.member;
        drop(elsewhere);
        let queues = self.queues.read().unwrap_or_else(PoisonError::into_inner);
        let pass = Between::Pass { cvlan, from, to, packet: packet.clone() };
        Some(queues.get(&member)?.put(PACKETS_MAX, |out| pass.encode(out)))
    }

    fn has(&self, place: &Place, member: u64) -> bool {
        let elsewhere = self.elsewhere.read().unwrap_or_else(PoisonError::into_inner);
        elsewhere.get(place).is_some_and(|from| from.member == member)
    }
}

/// The tasks that maintain the connections to other members.
#[derive(Default)]
pub struct LinksKept {
    tasks: JoinSet<()>,
    members: BTreeMap<u64, AbortHandle>,
}

impl LinksKept {
    /// Connects to exactly the members in the log.
    pub fn follow(&mut self, app: &Arc<App>, relay: &Arc<Relay>) {
        let head = app.log.head();
        let addresses = &head.members.addresses;
        self.members.retain(|member, task| {
            let stays = addresses.contains_key(member);
            if !stays {
                task.abort();
            }
            stays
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
    let mut again = AGAIN;
    loop {
        let address = app.log.head().members.addresses.get(&member).cloned().unwrap_or_default();
        match app.peers.transport.relay(member, &address).await {
            Ok(stream) => {
                tracing::debug!(member, "connected to the member's relay");
                again = AGAIN;
                let ended = speak(&relay, member, stream).await;
                tracing::debug!(member, ?ended, "disconnected from the member's relay");
            }
            // Older members do not accept this kind of connection.
            Err(error) => tracing::debug!(member, %error, "cannot reach the member's relay"),
        }
        sleep(again).await;
        again = (again * 2).min(AGAIN_MOST);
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
        let mut queues = self.links.queues.write().unwrap_or_else(PoisonError::into_inner);
        queues.remove(&self.member);
    }
}

/// Announces this relay's clients to another member's relay, and forwards packets to it.
pub(super) async fn speak(
    relay: &Relay,
    member: u64,
    io: impl AsyncRead + AsyncWrite,
) -> io::Result<()> {
    let queue = Arc::<Queue>::default();
    let queues = || relay.links.queues.write().unwrap_or_else(PoisonError::into_inner);
    queues().insert(member, queue.clone());
    let outgoing = Outgoing { links: &relay.links, member, queue };
    // From here on, announcements go into the queue, so no client is missed.
    let mut out = BytesMut::new();
    for (cvlan, key) in relay.places() {
        Between::Here { cvlan, key, new: false }.encode(&mut out);
    }
    for place in relay.places_missed().iter().filter(|place| relay.links.has(place, member)) {
        relay.announce(place.0, place.1);
    }
    let (mut reader, mut writer) = tokio::io::split(io);
    let write = async {
        loop {
            while !out.is_empty() {
                timeout(WRITE_TIME, writer.write_buf(&mut out)).await??;
            }
            timeout(WRITE_TIME, writer.flush()).await??;
            outgoing.queue.filled.notified().await;
            out = outgoing.queue.take();
            if out.len() > NEWS_MAX {
                return Err(io::Error::other("the member reads too slowly, and announcements were lost"));
            }
        }
    };
    tokio::select! {
        ended = write => ended,
        // The other side sends nothing on this connection.
        ended = reader.read_u8() => ended.map(drop),
    }
}

/// Removes a member's clients when its connection closes.
struct Incoming<'a> {
    links: &'a Links,
    from: Source,
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        let mut elsewhere = self.links.elsewhere.write().unwrap_or_else(PoisonError::into_inner);
        elsewhere.retain(|_, from| *from != self.from);
    }
}

/// Processes the frames from another member's relay.
pub async fn listen(relay: &Relay, member: u64, mut io: impl AsyncRead + Unpin) -> io::Result<()> {
    let from = Source { member, connection: relay.links.connections.fetch_add(1, Relaxed) };
    let _incoming = Incoming { links: &relay.links, from };
    let mut buffer = BytesMut::new();
    loop {
        while let Some(frame) = Between::decode(&mut buffer).map_err(io::Error::other)? {
            take(relay, from, frame);
        }
        buffer.reserve(READ);
        if io.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
    }
}

fn take(relay: &Relay, from: Source, frame: Between) {
    let elsewhere = || relay.links.elsewhere.write().unwrap_or_else(PoisonError::into_inner);
    match frame {
        Between::Here { cvlan, key, new: true } => {
            elsewhere().insert((cvlan, key), from);
            // Any connection of the same machine to this relay is older, and may be dead.
            if let Some(mailbox) = relay.find(cvlan, key) {
                mailbox.out.notify_one();
            }
            relay.announce(cvlan, key);
        }
        Between::Here { cvlan, key, new: false } => {
            elsewhere().entry((cvlan, key)).or_insert(from);
            relay.announce(cvlan, key);
        }
        Between::Left { cvlan, key } => {
            let mut elsewhere = elsewhere();
            // It may be connected to a third member by now.
            if elsewhere.get(&(cvlan, key)) == Some(&from) {
                elsewhere.remove(&(cvlan, key));
            }
        }
        Between::Pass { cvlan, from, to, packet } => {
            if let Some(taken) = relay.deliver((cvlan, to), from, &packet) {
                relay.carried(taken, &packet);
            }
        }
        Between::Lost(node) => relay.streams.relay_lost(node),
    }
}

#[cfg(test)]
mod tests {
    use crate::base::counters::Metrics;
    use crate::http::agent::relay::{Seat, forward};
    use crate::http::agent::relay_links::*;
    use cvlan_core::id::{CvlanId, NodeId};
    use cvlan_core::relay::Frame;
    use cvlan_testkit::PATIENCE;
    use uuid::Uuid;

    const CVLAN: CvlanId = CvlanId(Uuid::from_u128(1));

    fn enter(relay: &Arc<Relay>, n: u8) -> Seat {
        relay.enter(NodeId(Uuid::from_u128(n.into())), CVLAN, [n; 32])
    }

    /// Returns the next frame for a client.
    async fn next(seat: &Seat) -> Frame {
        let mut waiting = BytesMut::new();
        let frame = async {
            loop {
                if let Some(frame) = Frame::decode(&mut waiting).unwrap() {
                    return frame;
                }
                seat.mailbox.queue.filled.notified().await;
                waiting = seat.mailbox.queue.take();
            }
        };
        timeout(PATIENCE, frame).await.expect("no frame")
    }

    /// Two members, each connected to the other.
    fn cluster() -> ([Arc<Relay>; 2], JoinSet<io::Result<()>>) {
        let relays = [(); 2].map(|()| Relay::new(Arc::new(Metrics::new(0)), Arc::default()));
        let mut tasks = JoinSet::new();
        for from in [0, 1] {
            let (near, far) = tokio::io::duplex(READ);
            let (speaker, listener) = (relays[from].clone(), relays[1 - from].clone());
            tasks.spawn(async move { speak(&speaker, 1 - from as u64, near).await });
            tasks.spawn(async move { listen(&listener, from as u64, far).await });
        }
        (relays, tasks)
    }

    #[tokio::test]
    async fn machines_meet_whichever_controllers_they_are_connected_to() {
        let ([one, two], mut tasks) = cluster();
        let packet = Bytes::from_static(b"packet");
        let got =
            |from: u8, packet: &Bytes| Frame::Got { from: [from; 32], packet: packet.clone() };
        let a = enter(&one, 1);
        assert_eq!(next(&a).await, Frame::Welcome);
        forward(&a, [2; 32], &packet);
        assert_eq!(next(&a).await, Frame::Gone([2; 32]));
        let b = enter(&two, 2);
        assert_eq!(next(&b).await, Frame::Welcome);
        assert_eq!(next(&a).await, got(2, &Bytes::new()), "b is there now");
        forward(&a, [2; 32], &packet);
        assert_eq!(next(&b).await, got(1, &packet));
        forward(&b, [1; 32], &packet);
        assert_eq!(next(&a).await, got(2, &packet));

        // b moves to the other member, and its old connection is closed.
        let newer = enter(&one, 2);
        let out = timeout(PATIENCE, b.mailbox.out.notified());
        out.await.expect("the old connection stays");
        drop(b);
        assert_eq!(next(&newer).await, Frame::Welcome);
        forward(&a, [2; 32], &packet);
        assert_eq!(next(&newer).await, got(1, &packet));

        // Without a connection between the members, a member knows only its own clients.
        let c = enter(&two, 3);
        assert_eq!(next(&c).await, Frame::Welcome);
        forward(&c, [1; 32], &packet);
        assert_eq!(next(&a).await, got(3, &packet));
        tasks.shutdown().await;
        forward(&c, [1; 32], &packet);
        assert_eq!(next(&c).await, Frame::Gone([1; 32]));
    }
}
