//! The messages between the relay and a client, independent of their encoding.

use bytes::{Bytes, BytesMut};
use cvlan_base::net::relay::Key;
use std::io;
use std::time::Duration;

#[derive(Debug, PartialEq, Eq)]
pub enum ClientMessage {
    /// The packet has at most `PACKET_MAX` bytes.
    Send {
        to: Key,
        packet: Bytes,
    },
    Ping([u8; 8]),
    /// The client wants its packets on this connection.
    Home,
    /// A valid frame that needs no action.
    Ignored,
}

#[derive(Clone, Copy, Debug)]
pub enum RelayMessage<'a> {
    /// Always the first message: the client is registered.
    Welcome,
    Packet {
        from: Key,
        packet: &'a Bytes,
    },
    /// The receiver of a packet is not connected.
    PeerGone(Key),
    /// Such a receiver has connected.
    PeerPresent(Key),
    Pong([u8; 8]),
    KeepAlive,
    /// The UDP relays have changed, or their tickets are due for renewal.
    UdpRelays,
    /// Always the last message: this controller stops.
    ShuttingDown,
}

/// Which side proves that an idle connection still works.
#[derive(Clone, Copy, Debug)]
pub enum Liveness {
    /// The client sends keepalives, and is disconnected after this much silence.
    ClientSends { timeout: Duration },
    /// The relay sends keepalives, and TCP detects a dead client.
    RelaySends { interval: Duration },
}

/// The wire format of one connection, after its handshake.
pub trait Framing: Send + Sync {
    /// Consumes the next complete frame. An error closes the connection.
    fn decode(&self, buffer: &mut BytesMut) -> io::Result<Option<ClientMessage>>;

    /// Appends the message's frame, or nothing if this client has no use for it.
    fn encode(&self, message: RelayMessage, out: &mut BytesMut);

    fn liveness(&self) -> Liveness;

    /// Returns true if the client may have several connections, and sends [`ClientMessage::Home`] on one.
    fn declares_home(&self) -> bool {
        false
    }
}
