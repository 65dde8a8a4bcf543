//! The connected clients, and the forwarding of packets between them.
//!
//! One connection in the cluster receives a node's packets. For a machine, that is its newest. An app
//! keeps a connection to each region that it has used in the last minute, and reopens a closed one.
//! So an app's further connection only sends, until the app declares it as its home.

use crate::framing::{Framing, RelayMessage};
use crate::links::{Links, RelayAddress};
use crate::mailbox::{Mailbox, Queue};
use crate::rate_limit::{RateLimit, ThrottledNodes};
use crate::topology::{OwnMember, RelayLocations, RelayStatus};
use bytes::Bytes;
use cvlan_base::id::{CvlanId, NodeId};
use cvlan_base::net::relay::{Key, MeshFrame};
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use tokio::sync::Notify;

/// Maximum number of absent receivers whose arrival one client is notified of.
const MISSED_MAX: usize = 256;

type Missed = HashMap<RelayAddress, Vec<Key>>;

/// The node behind a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    pub node: NodeId,
    pub cvlan: CvlanId,
    pub key: Key,
}

/// What the relay needs from the controller that runs it.
pub trait Controller: Send + Sync {
    /// Returns the node that has this WireGuard key, if it may use the relay now.
    fn authorize(&self, key: &Key) -> Option<Identity>;

    /// The node has connected to this relay.
    fn record_connection(&self, node: NodeId);

    /// The node's connection to a relay of the cluster broke, and the node may not have noticed.
    fn record_connection_loss(&self, node: NodeId);
}

#[derive(Debug, Default)]
pub struct Counters {
    /// Clients that are connected to this relay.
    pub clients: AtomicU64,
    /// Bytes of packets relayed.
    pub bytes: AtomicU64,
    /// Packets dropped because their receiver was too slow.
    pub dropped: AtomicU64,
    /// Reads that were delayed by the rate limit.
    pub throttled: AtomicU64,
}

/// The relay and its connected clients.
pub struct Relay {
    clients: RwLock<HashMap<RelayAddress, Arc<Mailbox>>>,
    /// The connections that receive no packets, at most one for each app.
    send_only: Mutex<HashMap<RelayAddress, Arc<Mailbox>>>,
    /// Links to the relays of the other cluster members.
    pub(crate) links: Links,
    /// The senders of packets to each absent client. A client is in at most [`MISSED_MAX`] of these
    /// lists.
    missed: Mutex<Missed>,
    pub(crate) limit: RateLimit,
    pub(crate) throttled: ThrottledNodes,
    pub(crate) counters: Arc<Counters>,
    pub(crate) controller: Arc<dyn Controller>,
}

/// Registers a client while it is connected.
pub(crate) struct ClientGuard {
    pub relay: Arc<Relay>,
    cvlan: CvlanId,
    key: Key,
    pub mailbox: Arc<Mailbox>,
    is_receiver: AtomicBool,
    is_home: AtomicBool,
    /// The absent receivers that it has sent to, oldest first.
    missed: Mutex<Vec<Key>>,
}

impl ClientGuard {
    /// Directs the node's packets to this connection, and closes the one that has received them.
    pub fn declare_home(&self) {
        if !self.is_home.swap(true, Relaxed) {
            self.start_receiving();
        }
    }

    /// Only a home displaces a connection at another relay. Otherwise, two connections that an app
    /// opens at once would close each other.
    fn start_receiving(&self) {
        self.is_receiver.store(true, Relaxed);
        let relay = &self.relay;
        let address = (self.cvlan, self.key);
        self.leave_send_only();

        let mut clients = relay.clients.write();
        let before = clients.insert(address, self.mailbox.clone());
        relay.links.broadcast(&MeshFrame::PeerPresent {
            cvlan: self.cvlan,
            key: self.key,
            new: self.is_home.load(Relaxed),
        });
        drop(clients);
        self.finish_registration(before.filter(|it| !Arc::ptr_eq(it, &self.mailbox)));

        relay.controller.record_connection(self.mailbox.node);
        relay.announce(self.cvlan, self.key);
    }

    fn finish_registration(&self, replaced: Option<Arc<Mailbox>>) {
        if let Some(replaced) = replaced {
            replaced.disconnect.notify_one();
        }
        // The log may have changed since the handshake, and the last eviction did not see this client.
        self.relay.evict_if_unauthorized((self.cvlan, self.key), &self.mailbox);
    }

    fn leave_send_only(&self) {
        let address = (self.cvlan, self.key);
        let mut send_only = self.relay.send_only.lock();
        if send_only.get(&address).is_some_and(|mailbox| Arc::ptr_eq(mailbox, &self.mailbox)) {
            send_only.remove(&address);
        }
    }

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
        self.relay.counters.clients.fetch_sub(1, Relaxed);
        self.leave_send_only();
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
    pub fn new(
        own: OwnMember,
        controller: Arc<dyn Controller>,
        counters: Arc<Counters>,
        limit: RateLimit,
    ) -> Arc<Self> {
        Arc::new(Self {
            clients: RwLock::default(),
            send_only: Mutex::default(),
            links: Links::new(own),
            missed: Mutex::default(),
            limit,
            throttled: ThrottledNodes::default(),
            counters,
            controller,
        })
    }

    /// Returns the cluster member whose relay delivers this node's packets.
    pub fn member_of(&self, cvlan: CvlanId, key: Key) -> Option<u64> {
        let own = self.find(cvlan, key).map(|_| self.links.topology.read().own.id);
        own.or_else(|| self.links.member_of(&(cvlan, key)))
    }

    /// Returns the locations of the relays, or none if two relays may lack a path.
    pub fn locations(&self) -> RelayLocations {
        self.links.topology.read().locations(self.links.now_us())
    }

    pub fn status(&self) -> RelayStatus {
        self.links.topology.read().status
    }

    /// Returns true if this member's relay replies to probes on the direct link.
    pub fn responds(&self, member: u64) -> bool {
        self.links.topology.read().responds(member, self.links.now_us())
    }

    /// Returns the cluster members whose relays an app should try last.
    pub fn avoided_members(&self) -> Vec<u64> {
        self.links.topology.read().avoided_members(self.links.now_us())
    }

    /// Returns this cluster member, and those with which its relay can exchange packets.
    pub fn linked_members(&self) -> Vec<u64> {
        let mut members: Vec<u64> = self.links.queues.read().keys().copied().collect();
        let topology = self.links.topology.read();
        members.retain(|member| topology.is_confirmed(*member, self.links.now_us()));
        members.push(topology.own.id);
        members
    }

    /// Sends every client a notice, even if its mailbox is full.
    pub fn notify_clients(&self, notice: RelayMessage) {
        let mailboxes: Vec<_> = self.clients.read().values().cloned().collect();
        for mailbox in mailboxes {
            mailbox.push_notice(notice);
        }
    }

    /// Returns true if the node has run into the rate limit of a controller's TCP relay in the last minute.
    pub fn is_throttled(&self, node: NodeId) -> bool {
        self.throttled.contains(node)
    }

    /// Records that a client is being slowed down.
    pub(crate) fn record_throttling(&self, node: NodeId) {
        self.throttled.record(node);
        self.links.broadcast(&MeshFrame::Throttled(node));
    }

    /// Sets the cluster members from which this relay expects probes, and forgets removed ones.
    pub fn set_members(&self, members: &[u64]) {
        self.links.topology.write().set_members(members);
    }

    pub(crate) fn register(
        self: &Arc<Self>,
        identity: Identity,
        framing: Box<dyn Framing>,
    ) -> ClientGuard {
        let Identity { node, cvlan, key } = identity;
        let mailbox =
            Arc::new(Mailbox { node, framing, queue: Queue::default(), disconnect: Notify::new() });
        // Queue this before others can find the client, because it must be the first frame.
        mailbox.push(RelayMessage::Welcome);

        self.counters.clients.fetch_add(1, Relaxed);
        let guard = ClientGuard {
            relay: self.clone(),
            cvlan,
            key,
            mailbox,
            is_receiver: AtomicBool::new(false),
            is_home: AtomicBool::new(false),
            missed: Mutex::default(),
        };
        if !guard.mailbox.framing.declares_home() {
            guard.declare_home();
        } else if self.member_of(cvlan, key).is_some() {
            let before = self.send_only.lock().insert((cvlan, key), guard.mailbox.clone());
            guard.finish_registration(before);
        } else {
            guard.start_receiving();
        }
        guard.mailbox.push_notice(RelayMessage::UdpRelays);
        if self.status() == RelayStatus::Stalled {
            guard.mailbox.push_notice(RelayMessage::KeepAlive);
        }
        guard
    }

    /// Returns the addresses of all clients.
    pub(crate) fn client_addresses(&self) -> Vec<RelayAddress> {
        let clients = self.clients.read();
        clients.keys().copied().collect()
    }

    /// Returns the absent receivers that clients have sent packets to.
    pub(crate) fn missed_addresses(&self) -> Vec<RelayAddress> {
        self.missed().keys().copied().collect()
    }

    fn missed(&self) -> MutexGuard<'_, Missed> {
        self.missed.lock()
    }

    /// Notifies the clients that sent packets to this one that it has connected.
    pub(crate) fn announce(&self, cvlan: CvlanId, key: Key) {
        let senders = self.missed().remove(&(cvlan, key)).unwrap_or_default();
        for mailbox in senders.into_iter().filter_map(|sender| self.find(cvlan, sender)) {
            mailbox.push(RelayMessage::PeerPresent(key));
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

    pub(crate) fn find(&self, cvlan: CvlanId, key: Key) -> Option<Arc<Mailbox>> {
        let clients = self.clients.read();
        clients.get(&(cvlan, key)).cloned()
    }

    /// Queues a packet for a client of this relay. Returns whether it fitted, or `None` if the
    /// receiver is not connected here.
    pub(crate) fn deliver(
        &self,
        (cvlan, to): RelayAddress,
        from: Key,
        packet: &Bytes,
    ) -> Option<bool> {
        let mailbox = self.find(cvlan, to)?;
        Some(mailbox.push(RelayMessage::Packet { from, packet }))
    }

    /// Updates the metrics for a relayed or dropped packet.
    pub(crate) fn count_packet(&self, is_queued: bool, packet: &Bytes) {
        match is_queued {
            true => self.counters.bytes.fetch_add(packet.len() as u64, Relaxed),
            false => self.counters.dropped.fetch_add(1, Relaxed),
        };
    }

    /// Disconnects the clients that are no longer authorised. Call it after the log has changed.
    pub fn evict_unauthorized(&self) {
        for (address, mailbox) in self.send_only.lock().iter() {
            self.evict_if_unauthorized(*address, mailbox);
        }
        for (address, mailbox) in self.clients.read().iter() {
            self.evict_if_unauthorized(*address, mailbox);
        }
    }

    fn evict_if_unauthorized(&self, (cvlan, key): RelayAddress, mailbox: &Mailbox) {
        let node = mailbox.node;
        if self.controller.authorize(&key) != Some(Identity { node, cvlan, key }) {
            tracing::info!(%node, "the node is no longer allowed to use the relay");
            mailbox.disconnect.notify_one();
        }
    }
}

pub(crate) fn forward(guard: &ClientGuard, to: Key, packet: &Bytes) {
    let relay = &guard.relay;
    // An app that has lost its home connection still needs the replies.
    if !guard.is_receiver.load(Relaxed) && relay.member_of(guard.cvlan, guard.key).is_none() {
        guard.start_receiving();
    }

    let address = (guard.cvlan, to);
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
            guard.mailbox.push(RelayMessage::PeerGone(to));
        }
    }
}
