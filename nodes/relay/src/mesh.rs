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
//! closes. A relay also passes its neighbours' announcements on, once, so a detour needs no direct link.
//!
//! Each connection also carries probes, whose replies return on the opposite connection. From those,
//! `topology.rs` selects a detour where the direct link is slower or silent.

use crate::framing::RelayMessage;
use crate::links::{ANNOUNCEMENTS_MAX, Links, RelayAddress, Source};
use crate::mailbox::Queue;
use crate::router::Relay;
use crate::topology::{PROBE_INTERVAL_US, RelayStatus};
use bytes::BytesMut;
use cvlan_base::net::relay::MeshFrame;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};

/// A member whose write blocks for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
const READ_BYTES: usize = 64 << 10;

/// Removes a member's queue when the connection to it closes.
struct Outgoing<'a> {
    links: &'a Links,
    member: u64,
    queue: Arc<Queue>,
}

impl Drop for Outgoing<'_> {
    fn drop(&mut self) {
        self.links.queues.write().remove(&self.member);
        self.links.topology.write().record_disconnection(self.member, self.links.now_us());
    }
}

/// Announces this relay's clients to another member's relay, and forwards packets to it.
pub async fn run_outgoing(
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
    relay.links.new_probe().encode(&mut out);
    for (cvlan, key) in relay.client_addresses() {
        MeshFrame::PeerPresent { cvlan, key, new: false }.encode(&mut out);
    }
    relay.links.encode_neighbour_clients(&mut out);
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
                    "closed the relay connection to a controller that reads it too slowly",
                ));
            }
        }
    };
    tokio::select! {
        result = write => result,
        // The other side sends nothing on this connection.
        result = reader.read_u8() => result.map(drop),
        () = send_probes(&relay.links, member) => Ok(()),
    }
}

/// Publishes the status that the controller decides. Never returns.
///
/// A keepalive makes an agent ask for the status. A routing relay sends none, because its clients may stay.
pub async fn publish_status(relay: &Relay, decide: impl Fn() -> RelayStatus) {
    let mut known = (relay.status(), relay.linked_members());
    loop {
        sleep(STATUS_INTERVAL).await;
        let status = decide();
        relay.links.topology.write().status = status;
        relay.links.topology.write().check_split(relay.links.now_us());
        if status == RelayStatus::Stalled {
            relay.links.broadcast(&MeshFrame::Stalled);
        }
        let before = std::mem::replace(&mut known, (status, relay.linked_members()));
        if before != known && status != RelayStatus::Routing {
            relay.notify_clients(RelayMessage::KeepAlive);
        }
    }
}

/// Never returns.
async fn send_probes(links: &Links, member: u64) {
    loop {
        sleep(Duration::from_micros(PROBE_INTERVAL_US)).await;
        links.send_control(member, &links.new_probe());
    }
}

/// Removes a member's clients when its connection closes.
struct Incoming<'a> {
    links: &'a Links,
    from: Source,
}

impl Drop for Incoming<'_> {
    fn drop(&mut self) {
        self.links.remove_source(self.from);
    }
}

/// Processes the frames from another member's relay.
pub async fn run_incoming(
    relay: &Relay,
    member: u64,
    mut io: impl AsyncRead + Unpin,
) -> io::Result<()> {
    let connection = relay.links.connections.fetch_add(1, Relaxed);
    let from = Source { member, sender: member, connection };
    let _incoming = Incoming { links: &relay.links, from };
    let mut buffer = BytesMut::new();
    let mut is_first = true;
    loop {
        while let Some(frame) = MeshFrame::decode(&mut buffer).map_err(io::Error::other)? {
            if std::mem::take(&mut is_first) && !matches!(frame, MeshFrame::Probe { .. }) {
                relay.links.topology.write().record_older(member);
            }
            handle_frame(relay, from, frame);
        }
        buffer.reserve(READ_BYTES);
        if io.read_buf(&mut buffer).await? == 0 {
            return Ok(());
        }
    }
}

fn add_client(relay: &Relay, (cvlan, key): RelayAddress, from: Source, is_new: bool) {
    relay.links.add_client((cvlan, key), from, is_new);
    // Any connection of the same machine to this relay is older, and may be dead.
    if is_new && let Some(mailbox) = relay.find(cvlan, key) {
        mailbox.disconnect.notify_one();
    }
    relay.announce(cvlan, key);
}

fn handle_frame(relay: &Relay, from: Source, frame: MeshFrame) {
    match frame {
        MeshFrame::PeerPresent { cvlan, key, new } => add_client(relay, (cvlan, key), from, new),
        MeshFrame::NeighbourPeerPresent { member, cvlan, key, new } => {
            if member != relay.links.topology.read().own.id {
                // A late copy of a direct announcement must not displace a later connection.
                let is_copy = relay.links.topology.read().responds(member, relay.links.now_us());
                add_client(relay, (cvlan, key), Source { member, ..from }, new && !is_copy);
            }
        }
        MeshFrame::NeighbourPeerGone { member, cvlan, key } => {
            relay.links.remove_client((cvlan, key), Source { member, ..from });
        }
        MeshFrame::Stalled => {
            relay.links.topology.write().record_stall(from.member, relay.links.now_us());
        }
        MeshFrame::PeerGone { cvlan, key } => relay.links.remove_client((cvlan, key), from),
        MeshFrame::Forward { cvlan, from, to, packet } => {
            if let Some(is_queued) = relay.deliver((cvlan, to), from, &packet) {
                relay.count_packet(is_queued, &packet);
            }
        }
        MeshFrame::Detour { cvlan, from, to, packet } => {
            let local = relay.deliver((cvlan, to), from, &packet);
            let onward = || relay.links.forward_directly((cvlan, to), from, &packet);
            if let Some(is_queued) = local.or_else(onward) {
                relay.count_packet(is_queued, &packet);
            }
        }
        MeshFrame::Probe { sent_us, state } => {
            relay.links.send_control(from.member, &MeshFrame::ProbeReply { sent_us });
            relay.links.topology.write().record_state(from.member, state, relay.links.now_us());
        }
        MeshFrame::ProbeReply { sent_us } => {
            relay.links.topology.write().record_reply(from.member, sent_us, relay.links.now_us());
        }
        MeshFrame::ConnectionLost(node) => relay.controller.record_connection_loss(node),
        MeshFrame::Throttled(node) => relay.throttled.record(node),
    }
}
