//! DNS between a machine and its exit node. The packets pass neither a TUN device nor the packet filter at either end, so
//! host firewalls and port rules do not affect them.
//!
//! ```text
//!  machine: ExitDnsPort::send_query ──► CVLAN address → EXIT_RESOLVER ──► exit node: ExitDns::answer_query
//!           ExitDns::receive_response ◄───────────────────────────────────           ExitDnsPort::send_response
//! ```

use super::peers::PeerState;
use super::*;
use crate::packet::{Content, addresses, content};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Weak;

/// The DNS server of every exit node. No host has the IPv4 dummy address (RFC 7600), so it hides no real server.
pub const EXIT_RESOLVER: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 0, 8)), 53);

/// Receives the IP packets to and from [`EXIT_RESOLVER`]. The receive threads call it, so it must not block.
pub trait ExitDns: Send + Sync + 'static {
    /// Called when the tunnel is up. Packets are sent through this port until another one replaces it.
    fn connect(&self, port: ExitDnsPort);

    /// Receives a packet of a peer that the access rules allow to reach the internet through this machine. Returns the
    /// reply, if there is one at once.
    fn answer_query(&self, packet: &[u8]) -> Option<Vec<u8>>;

    /// Receives a packet from any peer. The implementation must check that `peer` is its exit node.
    fn receive_response(&self, peer: &PublicKey, packet: &[u8]);

    /// Called for each unicast packet that the host sends to its exit node.
    fn record_traffic(&self);
}

/// Sends the IP packets to and from [`EXIT_RESOLVER`]. The default port is that of a tunnel that is down.
#[derive(Clone, Default)]
pub struct ExitDnsPort(Weak<Plane>);

impl ExitDnsPort {
    /// Fails if the tunnel is down, or `exit` is not a peer.
    pub fn send_query(&self, exit: &PublicKey, packet: &[u8]) -> io::Result<()> {
        let plane = self.0.upgrade().ok_or(io::ErrorKind::NetworkDown)?;
        let peer = plane.peer(exit).ok_or(io::ErrorKind::HostUnreachable)?;
        plane.inject(packet, Some(&peer));
        Ok(())
    }

    /// Sends a packet to the peer that has its destination address.
    pub fn send_response(&self, packet: &[u8]) {
        let (Some(plane), Some((_, to, _))) = (self.0.upgrade(), addresses(packet)) else { return };
        let peer = plane.peers().by_address(to).cloned();
        if let Some(peer) = peer {
            plane.inject(packet, Some(&peer));
        }
    }
}

impl Plane {
    pub fn exit_dns_set(self: &Arc<Self>, handler: Arc<dyn ExitDns>) {
        handler.connect(ExitDnsPort(Arc::downgrade(self)));
        self.peers_write().exit_dns = Some(handler);
    }

    /// Returns true if the packet is to or from [`EXIT_RESOLVER`]. It is then consumed.
    #[cold]
    pub(super) fn receive_exit_dns(&self, peer: &Arc<PeerState>, packet: &[u8]) -> bool {
        let (
            Some((source, target, _)),
            Some(Content::Udp { from, to } | Content::Tcp { from, to, .. }),
        ) = (addresses(packet), content(packet))
        else {
            return false;
        };
        let Some(handler) = self.peers().exit_dns.clone() else { return false };
        if SocketAddr::new(source, from) == EXIT_RESOLVER {
            handler.receive_response(&peer.key, packet);
        } else if SocketAddr::new(target, to) != EXIT_RESOLVER {
            return false;
        } else if let Err(reason) = self.check_exit_user(peer, source) {
            self.drops.add(reason, 1);
        } else if let Some(reply) = handler.answer_query(packet) {
            self.inject(&reply, Some(peer));
        }
        true
    }

    /// A host behind a subnet router may not use an exit node, so the source must be the peer itself.
    fn check_exit_user(&self, peer: &PeerState, source: IpAddr) -> Result<(), DropReason> {
        let table = self.peers();
        // A route to one host is as long as the peer's address, but follows it in the list.
        let own = table.allowed(&peer.key).iter().find(|net| net.addr().is_ipv4());
        if own != Some(&IpNet::from(source)) || !table.is_source_of(source, peer) {
            return Err(DropReason::SourceNotAllowed);
        }
        let is_allowed = table.filter.as_ref().is_none_or(|filter| filter.allows_internet(source));
        is_allowed.then_some(()).ok_or(DropReason::Filtered)
    }
}
