//! Per-peer state shared by the data plane's threads. A change touches only one peer's entries, and
//! sessions survive it.

use super::barrier::Generation;
use super::gso_support::GsoSupport;
use crate::datagram::Destination;
use crate::noise::{Channel, Demand, PeerId, REKEY_ATTEMPT_TIME};
use crate::packet::network;
use crate::{Consent, ExitDns, Filter, PrefixAction, PrefixTable, PublicKey};
use foldhash::fast::RandomState;
use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Maximum number of frames, and of bytes, queued while waiting for a session with a peer.
const STAGED_MAX: usize = 128;
const STAGED_BYTES_MAX: usize = 256 << 10;

/// Maximum number of removed peers' addresses that the table keeps.
const REMOVED_ADDRESSES_MAX: usize = 4_096;

#[derive(Default)]
pub(crate) struct PeerState {
    pub id: PeerId,
    pub key: PublicKey,
    pub channel: Arc<Channel>,
    destination: RwLock<Destination>,
    /// Frames of the TUN device that wait for a session, and when each arrived.
    staged: Mutex<Vec<Staged>>,
    pub received_bytes: AtomicU64,
    pub sent_bytes: AtomicU64,
    /// Handshake initiations sent, including retransmissions.
    pub initiations: AtomicU64,
    /// When the oldest initiation without a reply was sent; 0 if there is none.
    initiated_ms: AtomicU64,
    pub keepalive_ms: AtomicU64,
    pub is_searched: AtomicBool,
    pub gso: GsoSupport,
    /// The path is an MTU black hole.
    pub is_black_hole: AtomicBool,
    /// Its AllowedIPs include a default route.
    pub is_exit_node: AtomicBool,
}

/// A frame that waits for a session.
pub(crate) struct Staged {
    pub frame: Vec<u8>,
    pub checked: Generation,
    at_ms: u64,
}

impl PeerState {
    pub fn destination(&self) -> Destination {
        *self.destination.read()
    }

    pub fn destination_set(&self, destination: Destination) {
        if self.destination() != destination {
            *self.destination.write() = destination;
            self.is_black_hole.store(false, Relaxed);
        }
    }

    fn staged(&self) -> MutexGuard<'_, Vec<Staged>> {
        self.staged.lock()
    }

    /// Keeps a frame until there is a session. Returns the number of staged frames, or `None` if the queue is full.
    pub fn stage(&self, frame: &[u8], checked: Generation, now_ms: u64) -> Option<usize> {
        let mut staged = self.staged();
        let bytes: usize = staged.iter().map(|it| it.frame.len()).sum();
        (staged.len() < STAGED_MAX && bytes + frame.len() <= STAGED_BYTES_MAX).then(|| {
            staged.push(Staged { frame: frame.to_vec(), checked, at_ms: now_ms });
            staged.len()
        })
    }

    pub fn has_staged(&self) -> bool {
        !self.staged().is_empty()
    }

    pub fn take_staged(&self) -> Vec<Staged> {
        std::mem::take(&mut *self.staged())
    }

    /// Drops frames that have waited as long as a handshake attempt lasts, and returns their
    /// number.
    pub fn expire_staged(&self, now_ms: u64) -> usize {
        self.staged().extract_if(.., |it| now_ms >= it.at_ms + REKEY_ATTEMPT_TIME).count()
    }

    /// Records transport messages.
    pub fn record_sent(&self, bytes: usize, is_data: bool, now_ms: u64) {
        self.sent_bytes.fetch_add(bytes as u64, Relaxed);
        self.channel.record_sent(is_data, now_ms);
    }

    pub fn record_initiation(&self, now_ms: u64) {
        self.initiations.fetch_add(1, Relaxed);
        let _ = self.initiated_ms.compare_exchange(0, now_ms, Relaxed, Relaxed);
    }

    /// No initiation awaits a reply any more: the peer took part in a handshake, or the attempt timed out.
    pub fn clear_initiation(&self) {
        self.initiated_ms.store(0, Relaxed);
    }

    pub fn initiated_ms(&self) -> Option<u64> {
        Some(self.initiated_ms.load(Relaxed)).filter(|at| *at != 0)
    }

    pub fn demand(&self) -> Demand {
        Demand {
            has_staged_packets: self.has_staged(),
            persistent_keepalive_ms: self.keepalive_ms.load(Relaxed),
            is_searching: self.is_searched.load(Relaxed),
        }
    }
}

/// Looked up for every packet. Nothing depends on its order.
#[allow(clippy::disallowed_types)]
type FastMap<K, V> = std::collections::HashMap<K, V, RandomState>;

type ByAddress = FastMap<IpAddr, Arc<PeerState>>;

/// The cryptokey routing table: peers by address and by session index.
#[derive(Default)]
pub(crate) struct PeerTable {
    peers: BTreeMap<PeerId, Arc<PeerState>>,
    ids: BTreeMap<PublicKey, PeerId>,
    allowed: BTreeMap<PeerId, Vec<IpNet>>,
    /// By the receiver index of transport messages.
    indices: FastMap<u32, Arc<PeerState>>,
    hosts: ByAddress,
    /// By prefix length, longest first.
    networks: Vec<(u8, ByAddress)>,
    last_id: PeerId,
    /// Addresses of removed peers.
    removed_addresses: BTreeSet<IpAddr>,
    /// All prefixes of the CVLAN, including those without a peer.
    pub prefixes: PrefixTable,
    /// The packet filter; `None` allows everything.
    pub filter: Option<Arc<Filter>>,
    pub consent: Consent,
    pub exit_dns: Option<Arc<dyn ExitDns>>,
}

impl PeerTable {
    pub fn peers(&self) -> impl Iterator<Item = &Arc<PeerState>> {
        self.peers.values()
    }

    pub fn get(&self, id: PeerId) -> Option<&Arc<PeerState>> {
        self.peers.get(&id)
    }

    pub fn by_key(&self, key: &PublicKey) -> Option<&Arc<PeerState>> {
        self.peers.get(self.ids.get(key)?)
    }

    /// A peer's AllowedIPs.
    pub fn allowed(&self, key: &PublicKey) -> &[IpNet] {
        let existing = self.ids.get(key).and_then(|id| self.allowed.get(id));
        existing.map(Vec::as_slice).unwrap_or_default()
    }

    /// The peer that packets for this address go to.
    pub fn by_address(&self, ip: IpAddr) -> Option<&Arc<PeerState>> {
        self.hosts.get(&ip).or_else(|| {
            let mut networks = self.networks.iter();
            let (length, peer) = networks
                .find_map(|(length, nets)| Some((*length, nets.get(&network(ip, *length)?)?)))?;
            (!self.prefixes.has_longer_match(ip, length)).then_some(peer)
        })
    }

    /// Returns true if the peer may send packets with this source address. Any exit node may send
    /// from internet addresses.
    pub fn is_source_of(&self, ip: IpAddr, peer: &PeerState) -> bool {
        match self.by_address(ip) {
            Some(owner) if owner.id == peer.id => true,
            owner => {
                owner.is_none_or(|owner| self.is_exit(owner.id, ip))
                    && self.is_exit(peer.id, ip)
                    && !self.prefixes.has_longer_match(ip, 0)
            }
        }
    }

    /// Returns true if the address matches only this peer's 0.0.0.0/0 or ::/0.
    fn is_exit(&self, id: PeerId, ip: IpAddr) -> bool {
        let mut matching =
            self.allowed.get(&id).into_iter().flatten().filter(|net| net.contains(&ip));
        matching.next().is_some_and(|net| net.prefix_len() == 0) && matching.next().is_none()
    }

    pub fn by_index(&self, index: u32) -> Option<&Arc<PeerState>> {
        self.indices.get(&index)
    }

    pub fn add_index(&mut self, index: u32, id: PeerId) {
        self.indices.extend(self.peers.get(&id).map(|peer| (index, peer.clone())));
    }

    pub fn remove_index(&mut self, index: u32) {
        self.indices.remove(&index);
    }

    /// Adds a peer or updates its addresses. Returns the peer, and whether it is new.
    pub fn upsert(&mut self, key: PublicKey, allowed: Vec<IpNet>) -> (Arc<PeerState>, bool) {
        let existing = self.by_key(&key).cloned();
        let peer = existing.clone().unwrap_or_else(|| {
            self.last_id += 1;
            Arc::new(PeerState { id: self.last_id, key, ..PeerState::default() })
        });
        self.addresses_remove(peer.id);
        for net in &allowed {
            let (ip, prefix) = (net.network(), net.prefix_len());
            self.removed_addresses.remove(&ip);
            if prefix == net.max_prefix_len() {
                self.hosts.insert(ip, peer.clone());
                continue;
            }
            let at = self.networks.partition_point(|(existing, _)| *existing > prefix);
            if self.networks.get(at).is_none_or(|(existing, _)| *existing != prefix) {
                self.networks.insert(at, (prefix, ByAddress::default()));
            }
            if let Some((_, nets)) = self.networks.get_mut(at) {
                nets.insert(ip, peer.clone());
            }
        }
        peer.is_exit_node.store(allowed.iter().any(|net| net.prefix_len() == 0), Relaxed);
        self.allowed.insert(peer.id, allowed);
        self.ids.insert(key, peer.id);
        self.peers.insert(peer.id, peer.clone());
        (peer, existing.is_none())
    }

    /// Returns true for a removed peer's address, unless another peer has it now. Packets for it
    /// can be rejected at once.
    pub fn is_removed_address(&self, ip: IpAddr) -> bool {
        self.removed_addresses.contains(&ip) && self.by_address(ip).is_none()
    }

    /// Returns true if an address without a peer has no route either. A routed prefix lacks its peer only during a change.
    pub fn is_rejected(&self, ip: IpAddr) -> bool {
        !ip.is_multicast()
            && self
                .prefixes
                .longest_match(ip)
                .is_none_or(|(_, action)| action != PrefixAction::Route)
    }

    /// Removes a peer and its sessions.
    pub fn remove(&mut self, key: &PublicKey) -> Option<PeerId> {
        let id = self.ids.remove(key)?;
        self.addresses_remove(id);
        self.peers.remove(&id);
        self.indices.retain(|_, peer| peer.id != id);
        Some(id)
    }

    /// An address that has already moved to another peer stays with that peer.
    fn addresses_remove(&mut self, id: PeerId) {
        for net in self.allowed.remove(&id).unwrap_or_default() {
            if net.prefix_len() == net.max_prefix_len() {
                self.removed_addresses.insert(net.addr());
            }
            let (ip, prefix) = (net.network(), net.prefix_len());
            let of_net = self.networks.iter_mut().find(|(existing, _)| *existing == prefix);
            let by = match prefix == net.max_prefix_len() {
                true => Some(&mut self.hosts),
                false => of_net.map(|(_, nets)| nets),
            };
            if let Some(by) = by
                && by.get(&ip).is_some_and(|peer| peer.id == id)
            {
                by.remove(&ip);
            }
        }
        self.networks.retain(|(_, nets)| !nets.is_empty());
        while self.removed_addresses.len() > REMOVED_ADDRESSES_MAX {
            self.removed_addresses.pop_first();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn longest_prefix_wins_and_an_address_has_one_owner() {
        let mut table = PeerTable::default();
        table.upsert([1; 32], nets(&["10.0.0.1/32", "fd00::1/128", "192.168.0.0/16"]));
        table.upsert([2; 32], nets(&["10.0.0.2/32", "192.168.7.0/24", "0.0.0.0/0"]));
        let check = |table: &PeerTable, ip: &str, expected: Option<u8>| {
            let found = table.by_address(ip.parse().unwrap());
            assert_eq!(found.map(|peer| peer.key[0]), expected, "{ip}");
        };
        check(&table, "10.0.0.1", Some(1));
        check(&table, "fd00::1", Some(1));
        check(&table, "192.168.8.1", Some(1));
        check(&table, "192.168.7.1", Some(2));
        check(&table, "203.0.113.1", Some(2));
        check(&table, "2001:db8::1", None);
        // An address moves from one peer to another.
        table.upsert([3; 32], nets(&["10.0.0.1/32"]));
        let (_, is_new) = table.upsert([1; 32], nets(&["10.0.0.9/32"]));
        check(&table, "10.0.0.1", Some(3));
        check(&table, "192.168.8.1", Some(2));
        assert!(!is_new && table.remove(&[2; 32]).is_some() && table.remove(&[2; 32]).is_none());
        check(&table, "192.168.7.1", None);
        assert!(table.networks.is_empty());
    }

    #[test]
    fn addresses_of_removed_peers_are_gone_until_a_peer_has_them_again() {
        let mut table = PeerTable::default();
        let [known_ip, never] = ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse().unwrap());
        table.upsert([1; 32], nets(&["10.0.0.1/32"]));
        assert!(!table.is_removed_address(known_ip));
        table.remove(&[1; 32]);
        assert!(table.is_removed_address(known_ip) && !table.is_removed_address(never));
        table.upsert([2; 32], nets(&["10.0.0.1/32"]));
        assert!(!table.is_removed_address(known_ip), "another machine has it now");
    }

    #[test]
    fn a_prefix_without_a_peer_hides_wider_routes_in_both_directions() {
        use PrefixAction::{Local, Reject, Route};
        let mut table = PeerTable::default();
        let hub = table.upsert([1; 32], nets(&["192.168.0.0/16", "192.168.5.8/29", "0.0.0.0/0"])).0;
        let prefixes = [
            ("0.0.0.0/0", Route),
            ("192.168.0.0/16", Route),
            ("192.168.5.0/24", Reject),
            ("192.168.5.8/29", Route),
            ("192.168.6.0/24", Local),
            ("192.168.7.0/24", Route),
            ("203.0.113.9/32", Reject),
        ];
        table.prefixes =
            prefixes.iter().map(|(text, action)| (text.parse().unwrap(), *action)).collect();
        for (text, has_peer, is_rejected) in [
            ("192.168.1.9", true, false),
            ("192.168.5.9", true, false),
            ("203.0.113.8", true, false),
            ("192.168.5.1", false, true),
            ("192.168.6.1", false, true),
            ("203.0.113.9", false, true),
            // A route that was removed.
            ("fd05::9", false, true),
            // Its subnet router arrives with the next change, so its connections survive.
            ("192.168.7.1", false, false),
            ("ff02::2", false, false),
        ] {
            let ip = text.parse().unwrap();
            let found = (
                table.by_address(ip).is_some(),
                table.is_source_of(ip, &hub),
                table.is_rejected(ip),
            );
            assert_eq!(found, (has_peer, has_peer, is_rejected), "{text}");
        }
    }

    #[test]
    fn any_exit_node_may_send_from_internet_addresses() {
        let mut table = PeerTable::default();
        let [a, b, c] = [
            ([1; 32], nets(&["10.0.0.1/32", "0.0.0.0/0"])),
            ([2; 32], nets(&["10.0.0.2/32", "0.0.0.0/0"])),
            ([3; 32], nets(&["10.0.0.3/32", "192.168.7.0/24"])),
        ]
        .map(|(key, nets)| table.upsert(key, nets).0);
        let check = |peer: &PeerState, ip: &str, expected: bool| {
            let is = table.is_source_of(ip.parse().unwrap(), peer);
            assert_eq!(is, expected, "{ip} from {}", peer.id);
        };
        for (peer, own) in [(&a, "10.0.0.1"), (&b, "10.0.0.2")] {
            check(peer, own, true);
            check(peer, "203.0.113.1", true);
            check(peer, "10.0.0.3", false);
            check(peer, "192.168.7.1", false);
        }
        check(&a, "10.0.0.2", false);
        check(&c, "203.0.113.1", false);
        check(&c, "192.168.7.1", true);
        table.remove(&[2; 32]);
        assert!(table.is_source_of("203.0.113.1".parse().unwrap(), &a), "the other exit has gone");
    }
}
