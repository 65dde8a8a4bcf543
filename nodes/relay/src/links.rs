//! The clients of the other controllers' relays, and the queues that lead there. `mesh.rs` keeps
//! both current.

use crate::mailbox::Queue;
use bytes::Bytes;
use cvlan_base::id::CvlanId;
use cvlan_base::net::relay::{Key, MeshFrame};
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

/// Maximum bytes queued for another cluster member; further packets are dropped.
const PACKETS_MAX: usize = 1 << 20;
/// Queue limit for client announcements. On overflow, the connection is reestablished and starts
/// with the full client list.
pub(crate) const ANNOUNCEMENTS_MAX: usize = 8 << 20;

/// A client's address in the relay: its CVLAN and WireGuard key.
pub(crate) type RelayAddress = (CvlanId, Key);

/// Links to the relays of the other cluster members.
#[derive(Default)]
pub(crate) struct Links {
    /// The member that each remote client is connected to.
    pub remote_clients: RwLock<HashMap<RelayAddress, Source>>,
    /// The outgoing queue of each connected member.
    pub queues: RwLock<BTreeMap<u64, Arc<Queue>>>,
    pub connections: AtomicU64,
}

/// The member and connection that announced a remote client.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Source {
    pub member: u64,
    pub connection: u64,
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

    pub fn has(&self, address: &RelayAddress, member: u64) -> bool {
        let remote_clients = self.remote_clients.read();
        remote_clients.get(address).is_some_and(|from| from.member == member)
    }
}
