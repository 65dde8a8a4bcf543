//! Source address selection: replies leave from the local address that the peer sent to. NATs and
//! firewalls in front of the peer accept replies only from that address.
//!
//! A multihomed machine replies over its preferred network, whichever address was contacted, so
//! that its peers learn the better endpoint. Kernel WireGuard does the same.

use crate::clock::clock;
use cvlan_system::routing::{interface_to, source_to};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of tracked senders.
const CALLERS_MAX: usize = 1 << 16;
/// Maximum number of destinations with a cached source address.
const CHOSEN_MAX: usize = 4_096;
/// How long a route lookup is cached.
const ROUTE_AGE: Duration = Duration::from_secs(10);
/// The highest WireGuard message type (whitepaper, 5.4.6).
const WIREGUARD_LAST: u8 = 4;

/// The message type of a handshake initiation, and the length of a keepalive (5.4.2, 5.4.6).
const INITIATION: u8 = 1;
const EMPTY_BYTES: usize = 32;

/// A remote endpoint, and whether the packet is WireGuard's. Path discovery (`peer_path`) probes
/// all addresses, and must not change the source of WireGuard's replies.
type Caller = (SocketAddr, bool);

/// The local address that each peer last sent to. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct CalledAddresses(Arc<Mutex<Calls>>);

#[derive(Default)]
pub(crate) struct Calls {
    by: BTreeMap<Caller, Call>,
    /// Supplies the source address for peers that have not contacted this machine.
    place: HubPlace,
    /// This machine's IPv6 addresses that were announced to peers.
    announced: Vec<IpNet>,
    /// The announced address chosen as the source for each destination, with the time of the
    /// lookup.
    chosen: BTreeMap<IpAddr, (Option<IpAddr>, Instant)>,
}

/// The last packet received from a sender.
struct Call {
    to: IpAddr,
    /// The ingress interface.
    interface: u32,
    /// A packet has arrived since the hub's endpoints were last set.
    is_new: bool,
    is_answered: bool,
    /// Whether replies leave through the ingress interface, with the time of the lookup.
    way_back: Option<(bool, Instant)>,
}

/// The addresses and failover state of a hub.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HubPlace {
    /// Addresses at which peers reach the hub. It also initiates from them, if they are local: a
    /// peer's NAT or firewall accepts no other source.
    pub addresses: Vec<IpAddr>,
    /// Another hub may have taken over. WireGuard then sends nothing of its own to peers that may
    /// have failed over, or they would roam back.
    pub is_doubtful: bool,
}

impl CalledAddresses {
    pub fn calls(&self) -> MutexGuard<'_, Calls> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resets the state after this machine's addresses have changed.
    pub fn host_network_changed(&self, addresses: &[IpNet]) {
        let mut calls = self.calls();
        calls.by.clear();
        calls.chosen.clear();
        calls.announced = addresses.iter().filter(|own| own.addr().is_ipv6()).copied().collect();
    }

    /// Sets the hub's addresses and failover state.
    pub fn place_set(&self, place: &HubPlace) {
        let mut calls = self.calls();
        if calls.place != *place {
            calls.place = place.clone();
        }
        if place.is_doubtful {
            calls.by.values_mut().for_each(|call| call.is_new = false);
        }
    }
}

impl Calls {
    /// Records a packet from `from` to the local address `to`.
    pub fn add(&mut self, from: SocketAddr, packet: &[u8], to: IpAddr, interface: u32) {
        let caller = caller(packet, from);
        let known = self.by.get_mut(&caller);
        let is_known = known.is_some();
        if let Some(call) = known.filter(|call| (call.to, call.interface) == (to, interface)) {
            call.is_new = true;
            return;
        }
        if !is_known && self.by.len() >= CALLERS_MAX {
            // Evict unknown senders first: they never got a reply.
            self.by.retain(|_, call| call.is_answered);
            if self.by.len() >= CALLERS_MAX {
                self.by.clear();
            }
        }
        self.by.insert(
            caller,
            Call { to, interface, is_new: true, is_answered: false, way_back: None },
        );
    }

    /// The source address for this packet; `None` lets the kernel choose. Only the sockets of
    /// machines have a mark.
    pub fn source(&mut self, packet: &[u8], to: SocketAddr, mark: Option<u32>) -> Option<IpAddr> {
        let ip = to.ip();
        let Some(call) = self.by.get_mut(&caller(packet, to)) else {
            let same_family = |own: &&IpAddr| own.is_ipv4() == ip.is_ipv4();
            let own = self.place.addresses.iter().find(same_family).copied();
            return own.or_else(|| self.announced_to(ip, mark?));
        };
        call.is_answered = true;
        let Some(mark) = mark else { return Some(call.to) };
        let now = clock();
        let known = call.way_back.filter(|(_, at)| now.saturating_duration_since(*at) < ROUTE_AGE);
        let is_way_back = known.map_or_else(|| call.is_way_back(ip, mark), |(is, _)| is);
        call.way_back = known.or(Some((is_way_back, now)));
        if is_way_back { Some(call.to) } else { self.announced_to(ip, mark) }
    }

    /// The kernel prefers a temporary IPv6 source address (RFC 8981), but a peer's firewall accepts
    /// only the announced one. Returns the announced address in the same network.
    fn announced_to(&mut self, to: IpAddr, mark: u32) -> Option<IpAddr> {
        if self.announced.is_empty() || to.is_ipv4() {
            return None;
        }
        let now = clock();
        let known = self.chosen.get(&to).filter(|(_, at)| now.duration_since(*at) < ROUTE_AGE);
        if let Some((source, _)) = known {
            return *source;
        }
        let kernels = source_to(to, mark).ok().flatten();
        let same_network = |own: &&IpNet| kernels.is_some_and(|source| own.contains(&source));
        let source = self.announced.iter().find(same_network).map(IpNet::addr);
        if self.chosen.len() >= CHOSEN_MAX {
            self.chosen.clear();
        }
        self.chosen.insert(to, (source, now));
        source
    }

    /// Returns true for an initiation or keepalive to a peer that may have failed over to another
    /// hub. A peer that still sends packets has not.
    pub fn holds_back(&self, packet: &[u8], to: SocketAddr) -> bool {
        let is_own = packet.first() == Some(&INITIATION) || packet.len() == EMPTY_BYTES;
        let is_here = |call: &Call| call.is_new;
        self.place.is_doubtful && is_own && !self.by.get(&caller(packet, to)).is_some_and(is_here)
    }

    /// Forgets a contacted or announced address that turned out to be unusable as a source.
    pub fn forget_address(&mut self, packet: &[u8], to: SocketAddr) {
        self.by.remove(&caller(packet, to));
        self.chosen.remove(&to.ip());
    }
}

impl Call {
    fn is_way_back(&self, to: IpAddr, mark: u32) -> bool {
        interface_to(to, self.to, mark).is_ok_and(|interface| interface == Some(self.interface))
    }
}

fn caller(packet: &[u8], at: SocketAddr) -> Caller {
    (at, packet.first().is_some_and(|kind| *kind <= WIREGUARD_LAST))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: u32 = 1;

    #[test]
    fn a_machine_answers_from_the_address_that_was_called_if_that_is_the_way_back() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let peer: SocketAddr = "127.0.0.1:7".parse().unwrap();
        for (called, interface, mark, answers) in [
            ("127.0.0.2", LOOPBACK, Some(0), true),
            // The machine has moved to another network.
            ("127.0.0.2", LOOPBACK + 1, Some(0), false),
            ("192.0.2.1", LOOPBACK, Some(0), false),
            // A gateway does not roam.
            ("127.0.0.2", LOOPBACK + 1, None, true),
        ] {
            let mut calls = Calls::default();
            calls.add(peer, &[1], ip(called), interface);
            let source = answers.then(|| ip(called));
            // The third is a path discovery message, and none arrived at that address.
            for (kind, expected) in [(1, source), (4, source), (9, None)] {
                let found = calls.source(&[kind], peer, mark);
                assert_eq!(found, expected, "{called} {interface} {mark:?} {kind}");
            }
        }
    }

    #[test]
    fn a_peer_that_may_have_gone_is_left_alone() {
        let (called, here) = (CalledAddresses::default(), IpAddr::from([192, 0, 2, 1]));
        let peer = SocketAddr::from(([198, 51, 100, 1], 1));
        let held = |called: &CalledAddresses| {
            let packets = [vec![INITIATION; 148], vec![2; 92], vec![4; EMPTY_BYTES], vec![4; 48]];
            packets.map(|packet| called.calls().holds_back(&packet, peer))
        };
        called.calls().add(peer, &[4], here, 2);
        assert_eq!(held(&called), [false; 4]);
        let place = HubPlace { is_doubtful: true, ..HubPlace::default() };
        called.place_set(&place);
        assert_eq!(held(&called), [true, false, true, false]);
        called.calls().add(peer, &[4], here, 2);
        assert_eq!(held(&called), [false; 4], "it is still here");
        called.place_set(&place);
        assert_eq!(held(&called), [true, false, true, false]);
        called.place_set(&HubPlace::default());
        assert_eq!(held(&called), [false; 4]);
    }

    #[test]
    fn strangers_do_not_make_it_forget_peers() {
        let mut calls = Calls::default();
        let to = IpAddr::from([192, 0, 2, 1]);
        let peer = SocketAddr::from(([198, 51, 100, 1], 1));
        calls.add(peer, &[4], to, 2);
        assert_eq!(calls.source(&[4], peer, None), Some(to));
        for n in 0..2 * CALLERS_MAX as u32 {
            calls.add(SocketAddr::from((n.to_be_bytes(), 2)), &[1], to, 2);
        }
        assert!(calls.by.len() <= CALLERS_MAX);
        assert_eq!(calls.source(&[4], peer, None), Some(to));
    }
}
