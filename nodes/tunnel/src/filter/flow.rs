//! The key of a flow, and the state that connection tracking holds for it.

use crate::PublicKey;
use crate::packet::{Content, Segment};
use std::net::IpAddr;

const MINUTE_MS: i64 = 60_000;
/// Idle timeouts. A connection may be silent for weeks, so only abandoned entries reach the first one.
const ESTABLISHED_TIMEOUT_MS: i64 = 30 * 24 * 60 * MINUTE_MS;
const HALF_CLOSED_TIMEOUT_MS: i64 = 60 * MINUTE_MS;
const HALF_OPEN_TIMEOUT_MS: i64 = 2 * MINUTE_MS;
const CLOSED_TIMEOUT_MS: i64 = MINUTE_MS;
const DATAGRAM_TIMEOUT_MS: i64 = 3 * MINUTE_MS;
const ECHO_TIMEOUT_MS: i64 = MINUTE_MS;
const FRAGMENT_TIMEOUT_MS: i64 = 5_000;

/// An address with a port, or with the number that serves as one.
pub(super) type Endpoint = (IpAddr, u16);

/// What an entry tracks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Kind {
    Tcp,
    Udp,
    /// The requester is the first endpoint, and its port is the identifier.
    Echo,
    /// By protocol number, without ports.
    Other(u8),
    /// The fragments of one datagram. The sender is the first endpoint, and the ports hold the identification.
    Fragments(u8),
}

/// Identifies a flow. Both directions have the same key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Key {
    pub kind: Kind,
    pub first: Endpoint,
    pub second: Endpoint,
}

/// An endpoint of a [`Key`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Side {
    First,
    Second,
}

impl Side {
    pub fn opposite(self) -> Self {
        match self {
            Self::First => Self::Second,
            Self::Second => Self::First,
        }
    }
}

impl Key {
    pub fn endpoint(&self, side: Side) -> Endpoint {
        match side {
            Side::First => self.first,
            Side::Second => self.second,
        }
    }

    /// The flow of a packet, and the side of its sender. An ICMP error has no flow of its own.
    pub fn of(source: IpAddr, target: IpAddr, content: Content) -> Option<(Self, Side)> {
        let (kind, from, to) = match content {
            Content::Tcp { from, to, .. } => (Kind::Tcp, from, to),
            Content::Udp { from, to } => (Kind::Udp, from, to),
            Content::Ping { id, is_reply: false } => (Kind::Echo, id, 0),
            Content::Ping { id, is_reply: true } => (Kind::Echo, 0, id),
            Content::Other(protocol) => (Kind::Other(protocol), 0, 0),
            Content::Fragment { protocol, id } => {
                (Kind::Fragments(protocol), (id >> 16) as u16, id as u16)
            }
            Content::Error => return None,
        };
        let (from, to) = ((source, from), (target, to));
        let is_first = match content {
            Content::Ping { is_reply: is_response, .. } => !is_response,
            Content::Fragment { .. } => true,
            _ => from <= to,
        };
        Some(match is_first {
            true => (Self { kind, first: from, second: to }, Side::First),
            false => (Self { kind, first: to, second: from }, Side::Second),
        })
    }
}

/// The peer through which an address is reached: the first 8 bytes of its public key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PeerTag(pub u64);

impl PeerTag {
    /// This side of the tunnel. The tag of a peer is odd.
    pub const LOCAL: Self = Self(0);

    #[inline]
    pub fn of_key(key: &PublicKey) -> Self {
        Self(key.first_chunk().map_or(0, |first| u64::from_be_bytes(*first)) | 1)
    }

    /// An address without a known peer counts as a peer of its own.
    pub fn of_address(ip: IpAddr) -> Self {
        let bits = match ip {
            IpAddr::V4(ip) => u64::from(ip.to_bits()),
            IpAddr::V6(ip) => ip.to_bits() as u64,
        };
        Self(bits << 1 | 1)
    }
}

/// The state of a flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The initiator. With [`Entry::PICKED_UP`] it is only the sender of the first packet that was seen.
    pub origin: Side,
    /// The TCP state, as the constants below. Saved tables hold these bits.
    pub flags: u8,
    /// The peers of the first and the second endpoint, as of the last packet. They change at a failover.
    pub peers: (PeerTag, PeerTag),
    /// The time of the last packet. It is negative if an earlier process saw that packet.
    pub last_ms: i64,
    /// For flow logs, and not saved: the initiator that they report, which may be a guess.
    pub reported_origin: Option<Side>,
    /// Likewise: identifies the holders of the addresses when the flow began.
    pub generation: u32,
}

impl Entry {
    /// The start of the flow was not seen, so the initiator is unknown.
    pub const PICKED_UP: u8 = 1;
    /// The responder has sent a segment.
    const ANSWERED: u8 = 1 << 1;
    /// The initiator has sent a segment after its SYN.
    pub const CONFIRMED: u8 = 1 << 2;
    const INITIATOR_FIN: u8 = 1 << 3;
    const RESPONDER_FIN: u8 = 1 << 4;
    const RESET: u8 = 1 << 5;
    /// The responder has sent an allowed SYN. The roles swap if the initiator answers it.
    pub const REVERSE_SYN: u8 = 1 << 6;
    pub const ESTABLISHED: u8 = Self::ANSWERED | Self::CONFIRMED;
    const BOTH_FINS: u8 = Self::INITIATOR_FIN | Self::RESPONDER_FIN;

    pub fn new(origin: Side, flags: u8) -> Self {
        Self {
            origin,
            flags,
            peers: (PeerTag::LOCAL, PeerTag::LOCAL),
            last_ms: 0,
            reported_origin: None,
            generation: 0,
        }
    }

    /// Returns true if all of `flags` are set.
    pub fn has(&self, flags: u8) -> bool {
        self.flags & flags == flags
    }

    pub fn is_closed(&self) -> bool {
        self.has(Self::RESET) || self.has(Self::BOTH_FINS)
    }

    /// The state after a TCP segment. Sequence numbers are not checked, so a stray SYN never ends a connection.
    pub fn after_segment(self, sender: Side, segment: Segment) -> Self {
        let flags = match (segment, sender == self.origin) {
            (Segment::Syn, true) => self.flags & !(Self::REVERSE_SYN | Self::BOTH_FINS),
            (Segment::Syn, false) => self.flags | Self::REVERSE_SYN,
            (Segment::Reset, _) => self.flags & !Self::ESTABLISHED | Self::RESET,
            (Segment::Fin, true) => self.flags | Self::CONFIRMED | Self::INITIATOR_FIN,
            (Segment::Fin, false) => self.flags | Self::ANSWERED | Self::RESPONDER_FIN,
            (Segment::SynAck | Segment::Ack, true) => self.flags | Self::CONFIRMED,
            (Segment::SynAck | Segment::Ack, false) => self.flags | Self::ANSWERED,
        };
        // Both ends kept sending after a reset, so its receiver has ignored it (RFC 9293,
        // 3.10.7.4).
        let is_alive = flags & Self::ESTABLISHED == Self::ESTABLISHED;
        Self { flags: if is_alive { flags & !Self::RESET } else { flags }, ..self }
    }

    pub fn peer(&self, side: Side) -> PeerTag {
        match side {
            Side::First => self.peers.0,
            Side::Second => self.peers.1,
        }
    }

    /// The peer whose share of the table holds this entry: the remote end, or on a gateway the initiator.
    pub fn owner(&self) -> PeerTag {
        match self.peer(self.origin) {
            PeerTag::LOCAL => self.peer(self.origin.opposite()),
            peer => peer,
        }
    }

    /// Returns true for an open TCP connection with a known initiator.
    pub fn is_established(&self) -> bool {
        self.has(Self::ESTABLISHED) && !self.has(Self::PICKED_UP) && !self.is_closed()
    }

    /// Returns true during the handshake of a TCP connection.
    pub fn is_half_open(&self) -> bool {
        !self.has(Self::ESTABLISHED) && !self.has(Self::PICKED_UP) && !self.is_closed()
    }

    pub fn is_expired(&self, kind: Kind, now_ms: i64) -> bool {
        let timeout_ms = match kind {
            Kind::Tcp if self.is_closed() => CLOSED_TIMEOUT_MS,
            // The next segment restores a picked-up entry without any loss.
            Kind::Tcp if !self.is_established() => HALF_OPEN_TIMEOUT_MS,
            Kind::Tcp if self.flags & Self::BOTH_FINS != 0 => HALF_CLOSED_TIMEOUT_MS,
            Kind::Tcp => ESTABLISHED_TIMEOUT_MS,
            Kind::Udp | Kind::Other(_) => DATAGRAM_TIMEOUT_MS,
            Kind::Echo => ECHO_TIMEOUT_MS,
            Kind::Fragments(_) => FRAGMENT_TIMEOUT_MS,
        };
        now_ms.saturating_sub(self.last_ms) >= timeout_ms
    }
}
