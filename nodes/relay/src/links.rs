//! The clients of the other controllers' relays, and the queues that lead there. `mesh.rs` keeps
//! both current.

use crate::mailbox::Queue;
use crate::topology::{OwnMember, Topology};
use bytes::Bytes;
use cvlan_base::id::CvlanId;
use cvlan_base::net::relay::{Key, MeshFrame};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::time::Instant;

/// Maximum bytes queued for another cluster member; further packets are dropped.
const PACKETS_MAX: usize = 1 << 20;
/// Queue limit for client announcements. On overflow, the connection is reestablished and starts
/// with the full client list.
pub(crate) const ANNOUNCEMENTS_MAX: usize = 8 << 20;

/// A client's address in the relay: its CVLAN and WireGuard key.
pub(crate) type RelayAddress = (CvlanId, Key);

/// Links to the relays of the other cluster members.
pub(crate) struct Links {
    /// The open connections that have announced each remote client; the last one gets its packets.
    /// The frames of two members arrive in any order, so an earlier one may prove to be the right one.
    remote_clients: RwLock<HashMap<RelayAddress, Vec<Source>>>,
    /// The outgoing queue of each connected member.
    pub queues: RwLock<BTreeMap<u64, Arc<Queue>>>,
    pub connections: AtomicU64,
    pub topology: RwLock<Topology>,
    started: Instant,
}

/// The member and connection that announced a remote client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    pub member: u64,
    pub connection: u64,
}

impl Links {
    pub fn new(own: OwnMember) -> Self {
        Self {
            remote_clients: RwLock::default(),
            queues: RwLock::default(),
            connections: AtomicU64::default(),
            topology: RwLock::new(Topology::new(own)),
            started: Instant::now(),
        }
    }

    /// The clock of probes.
    pub fn now_us(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX)
    }

    pub fn new_probe(&self) -> MeshFrame {
        let sent_us = self.now_us();
        MeshFrame::Probe { sent_us, state: self.topology.read().own_state(sent_us) }
    }

    /// Sends a probe or a reply, which a queue that is full of packets still takes.
    pub fn send_control(&self, member: u64, frame: &MeshFrame) {
        self.send(member, ANNOUNCEMENTS_MAX, frame);
    }

    fn send(&self, member: u64, limit: usize, frame: &MeshFrame) -> Option<bool> {
        Some(self.queues.read().get(&member)?.push(limit, |out| frame.encode(out)))
    }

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
        let member = self.member_of(&(cvlan, to))?;
        let via = self.topology.read().detour(member);
        let detoured = via.and_then(|via| {
            self.send(
                via,
                PACKETS_MAX,
                &MeshFrame::Detour { cvlan, from, to, packet: packet.clone() },
            )
        });
        detoured.or_else(|| self.forward_directly((cvlan, to), from, packet))
    }

    /// Like [`Self::forward`], but never through a third relay.
    pub fn forward_directly(
        &self,
        (cvlan, to): RelayAddress,
        from: Key,
        packet: &Bytes,
    ) -> Option<bool> {
        let forward = MeshFrame::Forward { cvlan, from, to, packet: packet.clone() };
        self.send(self.member_of(&(cvlan, to))?, PACKETS_MAX, &forward)
    }

    /// A client that has just connected takes precedence over other announcements.
    pub fn add_client(&self, address: RelayAddress, from: Source, is_new: bool) {
        let mut clients = self.remote_clients.write();
        let sources = clients.entry(address).or_insert_with(|| Vec::with_capacity(1));
        sources.retain(|known| *known != from);
        let position = if is_new { sources.len() } else { 0 };
        sources.insert(position, from);
    }

    /// Also withdraws what the member has announced on its earlier connections.
    pub fn remove_client(&self, address: RelayAddress, from: Source) {
        let mut clients = self.remote_clients.write();
        let Some(sources) = clients.get_mut(&address) else { return };
        sources.retain(|known| known.member != from.member || known.connection > from.connection);
        if sources.is_empty() {
            clients.remove(&address);
        }
    }

    pub fn remove_source(&self, from: Source) {
        self.remote_clients.write().retain(|_, sources| {
            sources.retain(|known| *known != from);
            !sources.is_empty()
        });
    }

    pub fn member_of(&self, address: &RelayAddress) -> Option<u64> {
        self.remote_clients.read().get(address)?.last().map(|from| from.member)
    }

    pub fn has(&self, address: &RelayAddress, member: u64) -> bool {
        self.member_of(address) == Some(member)
    }
}
