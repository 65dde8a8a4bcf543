//! The source, destination and kind of a datagram. No I/O.

use crate::PublicKey;
use cvlan_base::net::udp_relay::Channel;
use std::net::SocketAddr;

/// A pair's channel at a UDP relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RelayChannel {
    pub at: SocketAddr,
    pub channel: Channel,
}

impl RelayChannel {
    /// Directs a path message or a cookie reply to the other end.
    pub fn address(self, mut message: Vec<u8>) -> OutgoingMessage {
        self.channel.insert_into(&mut message);
        (MessageTarget::Address(self.at), message)
    }
}

/// Where a datagram came from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatagramSource {
    Address(SocketAddr),
    /// The relay attributes it to this peer.
    Relay(PublicKey),
    /// It had this channel in its header.
    Channel(RelayChannel),
}

impl DatagramSource {
    pub fn channel(self) -> Option<Channel> {
        match self {
            Self::Channel(source) => Some(source.channel),
            Self::Address(_) | Self::Relay(_) => None,
        }
    }
}

/// What kind of WireGuard packet a datagram carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatagramKind {
    Data,
    Handshake,
    Keepalive,
}

impl DatagramKind {
    /// Type 4 carries data (whitepaper, 5.4). A keepalive is a header of 16 bytes and a tag of 16.
    pub fn of(packet: &[u8]) -> Self {
        match packet.first() {
            Some(4) if packet.len() > 32 => DatagramKind::Data,
            Some(4) => DatagramKind::Keepalive,
            _ => DatagramKind::Handshake,
        }
    }
}

/// Where datagrams to a peer go, until that changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Destination {
    /// The peer has no known endpoint.
    #[default]
    Nowhere,
    Address(SocketAddr),
    /// `peer_path` decides for each datagram: see [`SendVia`].
    Routed,
}

/// How one datagram gets to its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendVia {
    Direct(SocketAddr),
    Relay,
    Both(SocketAddr),
    UdpRelay(RelayChannel),
    /// Through a UDP relay, and also through the TCP relay.
    BothRelays(RelayChannel),
    Nowhere,
}

/// The destination of a path discovery message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MessageTarget {
    Address(SocketAddr),
    /// To this peer, through the relay.
    Relay(PublicKey),
}

/// A path discovery message and its destination.
pub(crate) type OutgoingMessage = (MessageTarget, Vec<u8>);
