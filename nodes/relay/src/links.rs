//! The clients of the other controllers' relays, and the queues that lead there. `mesh.rs` keeps
//! both current.

use crate::mailbox::Queue;
use crate::topology::{OwnMember, Topology};
use bytes::{Bytes, BytesMut};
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

/// An announcement of a remote client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    /// The member whose relay has the client.
    pub member: u64,
    /// The member that sent the announcement, on `connection`.
    pub sender: u64,
    pub connection: u64,
}

impl Source {
    fn is_direct(&self) -> bool {
        self.member == self.sender
    }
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
        let source = self.source_of(&(cvlan, to))?;
        let detour = |via| {
            let frame = MeshFrame::Detour { cvlan, from, to, packet: packet.clone() };
            self.send(via, PACKETS_MAX, &frame)
        };
        let via = self.topology.read().detour(source.member);
        // The last choice serves until the probes have measured a detour.
        via.and_then(detour)
            .or_else(|| self.forward_directly((cvlan, to), from, packet))
            .or_else(|| detour(source.sender))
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
        if from.is_direct() {
            let (cvlan, key) = address;
            let member = from.member;
            self.broadcast(&MeshFrame::NeighbourPeerPresent { member, cvlan, key, new: is_new });
        }
    }

    /// Also withdraws what the sender has announced on its earlier connections.
    pub fn remove_client(&self, address: RelayAddress, from: Source) {
        let mut clients = self.remote_clients.write();
        let Some(sources) = clients.get_mut(&address) else { return };
        self.withdraw(address, sources, from.sender, |known| {
            known.member == from.member && known.connection <= from.connection
        });
        if sources.is_empty() {
            clients.remove(&address);
        }
    }

    pub fn remove_source(&self, from: Source) {
        self.remote_clients.write().retain(|address, sources| {
            self.withdraw(*address, sources, from.sender, |known| {
                known.connection == from.connection
            });
            !sources.is_empty()
        });
    }

    /// Removes announcements of `sender`. The caller's lock keeps the frames that are passed on in order.
    fn withdraw(
        &self,
        (cvlan, key): RelayAddress,
        sources: &mut Vec<Source>,
        sender: u64,
        is_withdrawn: impl Fn(&Source) -> bool,
    ) {
        let is_at_sender = |known: &Source| known.sender == sender && known.is_direct();
        let was_at_sender = sources.iter().any(is_at_sender);
        sources.retain(|known| known.sender != sender || !is_withdrawn(known));
        if was_at_sender && !sources.iter().any(is_at_sender) {
            self.broadcast(&MeshFrame::NeighbourPeerGone { member: sender, cvlan, key });
        }
    }

    /// Lists the clients of the neighbours, for a new connection.
    pub fn encode_neighbour_clients(&self, out: &mut BytesMut) {
        for (&(cvlan, key), sources) in self.remote_clients.read().iter() {
            for &Source { member, .. } in sources.iter().rev().filter(|it| it.is_direct()) {
                MeshFrame::NeighbourPeerPresent { member, cvlan, key, new: false }.encode(out);
            }
        }
    }

    fn source_of(&self, address: &RelayAddress) -> Option<Source> {
        self.remote_clients.read().get(address)?.last().copied()
    }

    pub fn member_of(&self, address: &RelayAddress) -> Option<u64> {
        self.source_of(address).map(|from| from.member)
    }

    /// Returns true if the link to this member leads to the client.
    pub fn has(&self, address: &RelayAddress, member: u64) -> bool {
        self.source_of(address).is_some_and(|from| from.member == member || from.sender == member)
    }
}
