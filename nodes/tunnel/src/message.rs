//! Path discovery messages, which machines exchange on the WireGuard socket and through the relay.
//!
//! ```text
//! "CVP1" ‖ 8 bytes of SHA-256(sender's key) ‖ 12 random bytes ‖ ChaCha20-Poly1305(kind u8 ‖ body)
//!
//! Ping, over UDP          id u64 ‖ zero padding, in an MtuProbe
//! Pong, over UDP          id u64 ‖ packets u32 ‖ 1 if the sender supports MTU probes ‖ their largest MTU u16, since 0.7
//! Invite, over the relay  id u64 ‖ relay_ms u16 ‖ count u8 ‖ count × (IPv6 address ‖ port u16)
//! InviteReply             the same
//! RelayInvite             empty; since 0.6
//! ```
//! One key per direction is derived from both machines' WireGuard keys (RFC 7748, RFC 5869), so a
//! reply authenticates the peer. WireGuard packets start with 1 to 4 and three zeros, so the first
//! bytes distinguish the two. Readers ignore bytes after a body, so that later versions can add
//! fields.

use crate::{MTU, MTU_MAX, PublicKey};
use chacha20poly1305::ChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, KeyInit};
use cvlan_base::net::relay::PATH_MESSAGE_MAGIC as MAGIC;
use cvlan_base::net::udp_relay::{Token, derive_token};
use sha2::{Digest, Sha256};
use std::net::{IpAddr, SocketAddr};

const SENDER_BYTES: usize = 8;
const NONCE_BYTES: usize = 12;
const HEADER_BYTES: usize = MAGIC.len() + SENDER_BYTES + NONCE_BYTES;
const TAG_BYTES: usize = 16;
/// Maximum message size: that of a WireGuard datagram with the largest packet.
const MESSAGE_MAX: usize = MTU_MAX as usize + WIREGUARD_OVERHEAD;
pub(crate) const WIREGUARD_OVERHEAD: usize = 32;
/// Maximum number of addresses in a [`HolePunch`].
const PUBLIC_ADDRESSES_MAX: usize = 4;

/// The sender id in a message's header.
pub(crate) type Sender = [u8; SENDER_BYTES];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    /// Probes a path.
    Ping(u64),
    /// A ping with the size of a WireGuard datagram whose packet fills this MTU. It is decoded as a
    /// [`Message::Ping`].
    MtuProbe(u64, u16),
    /// The reply to a ping, sent to its source address.
    Pong {
        /// The ping's id.
        id: u64,
        /// Number of WireGuard packets received from that address. Some networks pass pings but
        /// drop WireGuard.
        packets: u32,
        /// The largest MTU whose [`Message::MtuProbe`] the sender reads, if it reads any.
        probe_mtu_max: Option<u16>,
    },
    /// Asks a peer, through the relay, to ping this machine.
    Invite(HolePunch),
    /// The reply to an invitation. Both sides start to ping when it arrives.
    InviteReply(HolePunch),
    /// Asks a peer, through the TCP relay, to bind at the UDP relays.
    RelayInvite,
}

/// The parameters of a hole punching attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HolePunch {
    /// Shared by an invitation and its reply.
    pub id: u64,
    /// Round-trip time between the sender and the relay, in milliseconds.
    pub relay_ms: u16,
    /// The sender's public (server-reflexive) addresses.
    pub public_addresses: Vec<SocketAddr>,
}

impl HolePunch {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = [&self.id.to_be_bytes()[..], &self.relay_ms.to_be_bytes()].concat();
        let public_addresses =
            self.public_addresses.get(..PUBLIC_ADDRESSES_MAX).unwrap_or(&self.public_addresses);
        bytes.push(public_addresses.len() as u8);
        for at in public_addresses {
            let ip = match at.ip() {
                IpAddr::V4(ip) => ip.to_ipv6_mapped(),
                IpAddr::V6(ip) => ip,
            };
            bytes.extend_from_slice(&ip.octets());
            bytes.extend_from_slice(&at.port().to_be_bytes());
        }
        bytes
    }

    fn decode(body: &[u8]) -> Option<Self> {
        let (id, rest) = body.split_first_chunk()?;
        let (relay_ms, rest) = rest.split_first_chunk()?;
        let (count, mut rest) = rest.split_first()?;
        let mut public_addresses = Vec::new();
        for _ in 0..usize::from(*count).min(PUBLIC_ADDRESSES_MAX) {
            let (ip, after) = rest.split_first_chunk::<16>()?;
            let (port, after) = after.split_first_chunk()?;
            let ip = IpAddr::from(*ip).to_canonical();
            public_addresses.push(SocketAddr::new(ip, u16::from_be_bytes(*port)));
            rest = after;
        }
        Some(Self {
            id: u64::from_be_bytes(*id),
            relay_ms: u16::from_be_bytes(*relay_ms),
            public_addresses,
        })
    }
}

/// This machine's WireGuard key.
pub(crate) struct OwnKey {
    secret: x25519_dalek::StaticSecret,
    public: PublicKey,
}

/// The keys between this machine and a peer.
pub(crate) struct PeerKeys {
    own: Sender,
    seal: ChaCha20Poly1305,
    open: ChaCha20Poly1305,
    /// The same on both sides.
    token_secret: [u8; 32],
    /// False for a low-order public key: anyone can compute these keys.
    is_secret: bool,
}

pub(crate) fn sender_of(key: &PublicKey) -> Sender {
    Sha256::digest(key).first_chunk().copied().unwrap_or_default()
}

/// The sender id of a message; `None` if the packet is not a path message.
pub(crate) fn sender(packet: &[u8]) -> Option<Sender> {
    packet.strip_prefix(MAGIC)?.first_chunk().copied()
}

impl OwnKey {
    pub fn new(private_key: [u8; 32]) -> Self {
        let secret = x25519_dalek::StaticSecret::from(private_key);
        let public = x25519_dalek::PublicKey::from(&secret).to_bytes();
        Self { secret, public }
    }

    pub fn public(&self) -> &PublicKey {
        &self.public
    }

    pub fn shared_secret(&self, peer: &PublicKey) -> x25519_dalek::SharedSecret {
        self.secret.diffie_hellman(&x25519_dalek::PublicKey::from(*peer))
    }

    pub fn peer_keys(&self, peer: &PublicKey) -> PeerKeys {
        let shared = self.shared_secret(peer);
        let expand = |info: &[&[u8]]| {
            let mut key = [0; 32];
            let hkdf = hkdf::Hkdf::<Sha256>::new(None, shared.as_bytes());
            // 32 bytes are always a valid HKDF-SHA256 output length.
            let _ = hkdf.expand_multi_info(info, &mut key);
            key
        };
        let derive = |sender: &PublicKey, receiver: &PublicKey| {
            ChaCha20Poly1305::new(&expand(&[b"cvlan-path-v1", sender, receiver]).into())
        };
        PeerKeys {
            own: sender_of(&self.public),
            seal: derive(&self.public, peer),
            open: derive(peer, &self.public),
            token_secret: expand(&[b"cvlan-udp-relay-v1"]),
            is_secret: shared.was_contributory(),
        }
    }
}

impl PeerKeys {
    /// The token by which a UDP relay joins the pair's two bindings.
    pub fn relay_token(&self, relay: u64) -> Option<Token> {
        self.is_secret.then(|| derive_token(&self.token_secret, relay))
    }

    /// Encrypts a message; `None` if the system's random source fails.
    pub fn seal(&self, message: &Message) -> Option<Vec<u8>> {
        let (kind, body) = match message {
            Message::Ping(id) => (1, id.to_be_bytes().to_vec()),
            Message::MtuProbe(id, mtu) => {
                let mut body = id.to_be_bytes().to_vec();
                let size = usize::from(*mtu) + WIREGUARD_OVERHEAD;
                body.resize(size - HEADER_BYTES - 1 - TAG_BYTES, 0);
                (1, body)
            }
            Message::Pong { id, packets, probe_mtu_max } => {
                let mut body = [&id.to_be_bytes()[..], &packets.to_be_bytes()].concat();
                body.push(probe_mtu_max.is_some().into());
                body.extend(probe_mtu_max.iter().flat_map(|mtu| mtu.to_be_bytes()));
                (2, body)
            }
            Message::Invite(hole_punch) => (3, hole_punch.encode()),
            Message::InviteReply(hole_punch) => (4, hole_punch.encode()),
            Message::RelayInvite => (5, Vec::new()),
        };
        self.encrypt(kind, &body)
    }

    fn encrypt(&self, kind: u8, body: &[u8]) -> Option<Vec<u8>> {
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).ok()?;
        let mut packet = [&MAGIC[..], &self.own, &nonce].concat();
        let body = [&[kind][..], body].concat();
        let sealed = self.seal.encrypt(&nonce.into(), &body[..]).ok()?;
        packet.extend_from_slice(&sealed);
        Some(packet)
    }

    /// Decrypts a message from the peer; `None` if it is not authentic or its kind is unknown.
    pub fn open(&self, packet: &[u8]) -> Option<Message> {
        if packet.len() > MESSAGE_MAX || !self.is_secret {
            return None;
        }
        let (header, sealed) = packet.split_at_checked(HEADER_BYTES)?;
        let nonce: &[u8; NONCE_BYTES] = header.last_chunk()?;
        Message::decode(&self.open.decrypt(nonce.into(), sealed).ok()?)
    }
}

impl Message {
    /// Decodes an authenticated message; `None` for a kind added by a later version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, body) = bytes.split_first()?;
        let id = || Some(u64::from_be_bytes(*body.first_chunk()?));
        match kind {
            1 => Some(Message::Ping(id()?)),
            2 => {
                let packets = u32::from_be_bytes(*body.get(8..)?.first_chunk()?);
                let stated = body.get(13..).and_then(<[u8]>::first_chunk);
                let mtu = stated.map_or(MTU, |bytes| u16::from_be_bytes(*bytes).max(MTU));
                let probe_mtu_max = (body.get(12) == Some(&1)).then_some(mtu);
                Some(Message::Pong { id: id()?, packets, probe_mtu_max })
            }
            3 => HolePunch::decode(body).map(Message::Invite),
            4 => HolePunch::decode(body).map(Message::InviteReply),
            5 => Some(Message::RelayInvite),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hole_punch(public_addresses: &[&str]) -> HolePunch {
        HolePunch {
            id: 9,
            relay_ms: 60,
            public_addresses: public_addresses.iter().map(|at| at.parse().unwrap()).collect(),
        }
    }

    #[test]
    fn a_peer_with_a_low_order_key_authenticates_nothing() {
        let (own, low_order) = (OwnKey::new([1; 32]), [0; 32]);
        // Anyone who claims that key computes the same shared secret, zero.
        let forger = OwnKey { public: low_order, ..OwnKey::new([2; 32]) }.peer_keys(&low_order);
        let receiver = OwnKey { public: low_order, ..own }.peer_keys(&low_order);
        let packet = forger.seal(&Message::Ping(7)).unwrap();
        assert_eq!(receiver.open(&packet), None);
        assert_eq!(PeerKeys { is_secret: true, ..receiver }.open(&packet), Some(Message::Ping(7)));
    }

    #[test]
    fn message_is_bound_to_its_sender_and_receiver() {
        let [a, b, c] = [1, 2, 3].map(|n| OwnKey::new([n; 32]));
        for message in [
            Message::Ping(7),
            Message::Pong { id: u64::MAX, packets: 3, probe_mtu_max: Some(MTU_MAX) },
            Message::Invite(hole_punch(&["192.0.2.1:1", "[2001:db8::1]:65535"])),
            Message::InviteReply(hole_punch(&[])),
            Message::RelayInvite,
        ] {
            let packet = a.peer_keys(&b.public).seal(&message).unwrap();
            assert_eq!(sender(&packet), Some(sender_of(&a.public)));
            let check = |own: &OwnKey, peer: &OwnKey, packet: &[u8], expected: Option<&Message>| {
                assert_eq!(own.peer_keys(&peer.public).open(packet).as_ref(), expected);
            };
            check(&b, &a, &packet, Some(&message));
            check(&a, &b, &packet, None);
            check(&b, &c, &packet, None);
            check(&c, &a, &packet, None);
            for at in [4, 12, 24, packet.len() - 1] {
                let mut altered = packet.clone();
                altered[at] ^= 1;
                // The key that decrypts a message identifies its sender.
                check(&b, &a, &altered, (at == 4).then_some(&message));
            }
            check(&b, &a, &packet[..packet.len() - 1], None);
            check(&b, &a, &packet[..10], None);
        }
    }

    #[test]
    fn mtu_probe_has_full_datagram_size_and_decodes_as_a_ping() {
        let [a, b] = [1, 2].map(|n| OwnKey::new([n; 32]));
        let packet = a.peer_keys(&b.public).seal(&Message::MtuProbe(7, MTU)).unwrap();
        assert_eq!(packet.len(), 1_452);
        assert_eq!(b.peer_keys(&a.public).open(&packet), Some(Message::Ping(7)));
        // The first versions read no probe, and 0.6 none beyond the default MTU.
        for (suffix, probe_mtu_max) in [(&[][..], None), (&[1], Some(MTU))] {
            let pong = [&[2][..], &[0; 12], suffix].concat();
            let expected = Message::Pong { id: 0, packets: 0, probe_mtu_max };
            assert_eq!(Message::decode(&pong), Some(expected));
        }
    }

    #[test]
    fn hole_punch_addresses_are_bounded() {
        let many = hole_punch(&["192.0.2.1:1"; PUBLIC_ADDRESSES_MAX + 1]);
        let read = HolePunch::decode(&many.encode()).unwrap();
        assert_eq!(read, hole_punch(&["192.0.2.1:1"; PUBLIC_ADDRESSES_MAX]));
        // A later version may send more addresses, and further fields after them.
        let mut more = many.encode();
        more[10] = 200;
        more.extend_from_slice(&[0; 200]);
        assert_eq!(HolePunch::decode(&more).unwrap().public_addresses.len(), PUBLIC_ADDRESSES_MAX);
        assert_eq!(HolePunch::decode(&many.encode()[..20]), None);
    }

    #[test]
    fn wireguard_packet_is_not_a_path_message() {
        for packet in
            [&[1, 0, 0, 0, 9, 9, 9, 9, 9, 9, 9, 9, 9][..], &[4, 0, 0, 0], b"CVP1short", &[]]
        {
            assert_eq!(sender(packet), None, "{packet:?}");
        }
    }
}
