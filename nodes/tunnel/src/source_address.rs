//! Source address selection: replies leave from the local address that the peer sent to. NATs and
//! firewalls in front of the peer accept replies only from that address.
//!
//! A multihomed machine replies over its preferred network, whichever address was contacted, so
//! that its peers learn the better endpoint. Kernel WireGuard does the same.

use crate::ReadMostly;
use crate::clock::clock;
use crate::filter::FastMap;
use cvlan_system::routing::{interface_to, source_to};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// Maximum number of tracked senders.
const SENDERS_MAX: usize = 1 << 16;
/// Maximum number of destinations with a cached source address.
const SOURCE_CACHE_MAX: usize = 4_096;
/// How long a route lookup is cached.
const ROUTE_CACHE_TTL: Duration = Duration::from_secs(10);
/// The highest WireGuard message type (whitepaper, 5.4.6).
const MESSAGE_TYPE_MAX: u8 = 4;

/// The message type of a handshake initiation, and the length of a keepalive (5.4.2, 5.4.6).
const INITIATION: u8 = 1;
const KEEPALIVE_BYTES: usize = 32;

/// A remote endpoint, and whether the packet is WireGuard's. Path discovery (`peer_path`) probes
/// all addresses, and must not change the source of WireGuard's replies.
type SenderKey = (SocketAddr, bool);

/// The local address that each peer last sent to. Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct SourceAddresses(Arc<ReadMostly<SourceTable>>);

#[derive(Default)]
struct SourceTable {
    by_sender: FastMap<SenderKey, Ingress>,
    /// Supplies the source address for peers that have not contacted this machine.
    hub: HubEndpoints,
    /// This machine's IPv6 addresses that were announced to peers.
    announced: Vec<IpNet>,
    /// The announced address chosen as the source for each destination, with the time of the
    /// lookup.
    source_cache: BTreeMap<IpAddr, (Option<IpAddr>, Instant)>,
}

/// The last packet received from a sender.
struct Ingress {
    to: IpAddr,
    /// The ingress interface.
    interface: u32,
    /// A packet has arrived since the hub's endpoints were last set.
    is_recent: AtomicBool,
    has_reply: AtomicBool,
    /// Whether replies leave through the ingress interface, with the time of the lookup.
    reverse_path: Option<(bool, Instant)>,
}

/// The addresses and failover state of a hub.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HubEndpoints {
    /// Addresses at which peers reach the hub. It also initiates from them, if they are local: a
    /// peer's NAT or firewall accepts no other source.
    pub addresses: Vec<IpAddr>,
    /// Another hub may have taken over. WireGuard then sends nothing of its own to peers that may
    /// have failed over, or they would roam back.
    pub maybe_superseded: bool,
    /// VPP may take over, and peers reject its handshakes while the hub's last timestamp is newer.
    pub is_shared_with_vpp: bool,
}

impl SourceAddresses {
    /// Resets the state after this machine's addresses have changed.
    pub fn host_network_changed(&self, addresses: &[IpNet]) {
        let mut table = self.0.write();
        table.by_sender.clear();
        table.source_cache.clear();
        table.announced = addresses.iter().filter(|own| own.addr().is_ipv6()).copied().collect();
    }

    /// Sets the hub's addresses and failover state.
    pub fn set_hub_endpoints(&self, hub: &HubEndpoints) {
        let mut table = self.0.write();
        if table.hub != *hub {
            table.hub = hub.clone();
        }
        if hub.maybe_superseded {
            table.by_sender.values_mut().for_each(|ingress| *ingress.is_recent.get_mut() = false);
        }
    }

    /// Records a packet from `from` to the local address `to`.
    pub fn add(&self, from: SocketAddr, packet: &[u8], to: IpAddr, interface: u32) {
        let sender = sender_key(packet, from);
        if let Some(ingress) = self.0.read().by_sender.get(&sender)
            && (ingress.to, ingress.interface) == (to, interface)
        {
            return raise(&ingress.is_recent);
        }

        let by_sender = &mut self.0.write().by_sender;
        if by_sender.len() >= SENDERS_MAX && !by_sender.contains_key(&sender) {
            // Evict unknown senders first: they never got a reply.
            by_sender.retain(|_, ingress| *ingress.has_reply.get_mut());
            if by_sender.len() >= SENDERS_MAX {
                by_sender.clear();
            }
        }
        let [is_recent, has_reply] = [true, false].map(AtomicBool::new);
        by_sender
            .insert(sender, Ingress { to, interface, is_recent, has_reply, reverse_path: None });
    }

    /// The source address for this packet; `None` lets the kernel choose. Only the sockets of
    /// machines have a mark.
    pub fn source(&self, packet: &[u8], to: SocketAddr, mark: Option<u32>) -> Option<IpAddr> {
        let sender = sender_key(packet, to);
        let table = self.0.read();
        let Some(ingress) = table.by_sender.get(&sender) else {
            let same_family = |own: &&IpAddr| own.is_ipv4() == to.is_ipv4();
            let own = table.hub.addresses.iter().find(same_family).copied();
            drop(table);
            return own.or_else(|| self.announced_source(to.ip(), mark?));
        };
        raise(&ingress.has_reply);
        let Ingress { to: called, interface, reverse_path, .. } = *ingress;
        drop(table);

        let Some(mark) = mark else { return Some(called) };
        let is_reverse_path = unexpired(reverse_path).unwrap_or_else(|| {
            let found = interface_to(to.ip(), called, mark).is_ok_and(|it| it == Some(interface));
            if let Some(ingress) = self.0.write().by_sender.get_mut(&sender)
                && (ingress.to, ingress.interface) == (called, interface)
            {
                ingress.reverse_path = Some((found, clock()));
            }
            found
        });
        if is_reverse_path { Some(called) } else { self.announced_source(to.ip(), mark) }
    }

    /// The kernel prefers a temporary IPv6 source address (RFC 8981), but a peer's firewall accepts
    /// only the announced one. Returns the announced address in the same network.
    fn announced_source(&self, to: IpAddr, mark: u32) -> Option<IpAddr> {
        let table = self.0.read();
        if table.announced.is_empty() || to.is_ipv4() {
            return None;
        }
        if let Some(source) = unexpired(table.source_cache.get(&to).copied()) {
            return source;
        }
        drop(table);

        let mut table = self.0.write();
        let kernel_source = source_to(to, mark).ok().flatten();
        let same_network = |own: &&IpNet| kernel_source.is_some_and(|source| own.contains(&source));
        let source = table.announced.iter().find(same_network).map(IpNet::addr);
        if table.source_cache.len() >= SOURCE_CACHE_MAX {
            table.source_cache.clear();
        }
        table.source_cache.insert(to, (source, clock()));
        source
    }

    /// Returns true for an initiation or keepalive to a peer that may have failed over to another
    /// hub. A peer that still sends packets has not.
    pub fn suppresses(&self, packet: &[u8], to: SocketAddr) -> bool {
        let table = self.0.read();
        let is_own = packet.first() == Some(&INITIATION) || packet.len() == KEEPALIVE_BYTES;
        let is_active = |ingress: &Ingress| ingress.is_recent.load(Relaxed);
        table.hub.maybe_superseded
            && is_own
            && !table.by_sender.get(&sender_key(packet, to)).is_some_and(is_active)
    }

    /// Forgets a contacted or announced address that turned out to be unusable as a source.
    pub fn forget_address(&self, packet: &[u8], to: SocketAddr) {
        let mut table = self.0.write();
        table.by_sender.remove(&sender_key(packet, to));
        table.source_cache.remove(&to.ip());
    }
}

/// Writes only on a change, so that workers keep their copies of the cache line.
fn raise(flag: &AtomicBool) {
    if !flag.load(Relaxed) {
        flag.store(true, Relaxed);
    }
}

/// The result of a route lookup, unless it is too old.
fn unexpired<T>(cached: Option<(T, Instant)>) -> Option<T> {
    let (result, at) = cached?;
    (clock().saturating_duration_since(at) < ROUTE_CACHE_TTL).then_some(result)
}

fn sender_key(packet: &[u8], at: SocketAddr) -> SenderKey {
    (at, packet.first().is_some_and(|kind| *kind <= MESSAGE_TYPE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOOPBACK: u32 = 1;

    #[test]
    fn machine_replies_from_contacted_address_if_on_reverse_path() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let peer: SocketAddr = "127.0.0.1:7".parse().unwrap();
        for (sources, interface, mark, responses) in [
            ("127.0.0.2", LOOPBACK, Some(0), true),
            // The machine has moved to another network.
            ("127.0.0.2", LOOPBACK + 1, Some(0), false),
            ("192.0.2.1", LOOPBACK, Some(0), false),
            // A gateway does not roam.
            ("127.0.0.2", LOOPBACK + 1, None, true),
        ] {
            let table = SourceAddresses::default();
            table.add(peer, &[1], ip(sources), interface);
            let source = responses.then(|| ip(sources));
            // The third is a path discovery message, and none arrived at that address.
            for (kind, expected) in [(1, source), (4, source), (9, None)] {
                let found = table.source(&[kind], peer, mark);
                assert_eq!(found, expected, "{sources} {interface} {mark:?} {kind}");
            }
        }
    }

    #[test]
    fn packets_to_peer_that_may_have_failed_over_are_suppressed() {
        let (sources, here) = (SourceAddresses::default(), IpAddr::from([192, 0, 2, 1]));
        let peer = SocketAddr::from(([198, 51, 100, 1], 1));
        let held = |sources: &SourceAddresses| {
            let packets =
                [vec![INITIATION; 148], vec![2; 92], vec![4; KEEPALIVE_BYTES], vec![4; 48]];
            packets.map(|packet| sources.suppresses(&packet, peer))
        };
        sources.add(peer, &[4], here, 2);
        assert_eq!(held(&sources), [false; 4]);
        let hub = HubEndpoints { maybe_superseded: true, ..HubEndpoints::default() };
        sources.set_hub_endpoints(&hub);
        assert_eq!(held(&sources), [true, false, true, false]);
        sources.add(peer, &[4], here, 2);
        assert_eq!(held(&sources), [false; 4], "it is still here");
        sources.set_hub_endpoints(&hub);
        assert_eq!(held(&sources), [true, false, true, false]);
        sources.set_hub_endpoints(&HubEndpoints::default());
        assert_eq!(held(&sources), [false; 4]);
    }

    #[test]
    fn unknown_senders_do_not_evict_peers() {
        let table = SourceAddresses::default();
        let to = IpAddr::from([192, 0, 2, 1]);
        let peer = SocketAddr::from(([198, 51, 100, 1], 1));
        table.add(peer, &[4], to, 2);
        assert_eq!(table.source(&[4], peer, None), Some(to));
        for n in 0..2 * SENDERS_MAX as u32 {
            table.add(SocketAddr::from((n.to_be_bytes(), 2)), &[1], to, 2);
        }
        assert!(table.0.read().by_sender.len() <= SENDERS_MAX);
        assert_eq!(table.source(&[4], peer, None), Some(to));
    }
}
