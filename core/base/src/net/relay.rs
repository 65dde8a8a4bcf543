//! The relay protocol, over which machines without a direct path exchange WireGuard packets. This
//! file has its frames and authentication, and no I/O.
//!
//! ```text
//!  relay ─► Challenge   client ─► Proof   relay ─► Welcome
//!  client ─► Send(to, packet) ─► relay ─► Recv(from, packet) ─► the other client
//!                                  └────► PeerGone(to) ─► the sender, if the other client is not connected
//!
//!  frame = kind u8 ‖ length u16, big endian ‖ body
//! ```
//! Two machines need not be connected to the same controller: [`MeshFrame`] forwards packets between
//! relays.
//!
//! A client proves possession of the WireGuard key that the log records for its node. The relay is
//! a controller and has the log, so a deleted node is locked out from that event on. This connection
//! also delivers the tickets for [UDP relays](super::udp_relay).

use super::udp_relay::RelayOffer;
use crate::id::{CvlanId, NodeId};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

/// The URL path on the agent listener.
pub const PATH: &str = "/client/relay";
/// The protocol name in a client's HTTP upgrade request.
pub const PROTOCOL: &str = "cvlan-relay/1";
/// The query of an agent that speaks disco. Other agents receive no disco messages from apps.
pub const DISCO_QUERY: &str = "disco";
/// The query of an agent that can use UDP relays.
pub const UDP_QUERY: &str = "udp";
/// A relay's response to `OPTIONS` has this header, unless machines have to check its links themselves.
pub const STATUS_HEADER: &str = "cvlan-relay-status";
/// The relay has a path to every other relay with this status.
pub const STATUS_ROUTING: &str = "routing";
/// The relay's controller has lost its cluster, so machines should leave if they can.
pub const STATUS_STALLED: &str = "stalled";
/// The first bytes of a path discovery message between two agents. Apps receive none.
pub const PATH_MESSAGE_MAGIC: &[u8; 4] = b"CVP1";
/// The feature that an agent announces to receive the list of relays.
pub const FEATURE: &str = "relay";
/// Maximum size of a frame's body.
pub const BODY_MAX: usize = 4_200;
/// Maximum size of a relayed packet.
pub const PACKET_MAX: usize = BODY_MAX - KEY_BYTES;
/// A client's keepalive interval in milliseconds.
pub const KEEPALIVE_INTERVAL_MS: u64 = 60_000;
/// A client that is silent for this long is considered disconnected.
pub const IDLE_TIMEOUT_MS: u64 = 150_000;

const HEADER_BYTES: usize = 3;
const KEY_BYTES: usize = 32;
const ID_BYTES: usize = 16;
const MAC_BYTES: usize = 32;
/// Maximum body size between two relays: a packet with its CVLAN, sender and receiver.
const MESH_BODY_MAX: usize = ID_BYTES + 2 * KEY_BYTES + PACKET_MAX;

/// An X25519 public key (RFC 7748).
pub type Key = [u8; KEY_BYTES];

/// A frame between a client and a relay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The relay's first frame: an ephemeral X25519 key for this connection.
    Challenge(Key),
    /// The client's response: its node and the output of [`compute_proof`].
    Proof {
        node: NodeId,
        /// Proof of possession of its WireGuard key.
        mac: [u8; MAC_BYTES],
    },
    /// The client is authenticated, and the relay starts forwarding.
    Welcome,
    /// A packet to the peer with this key.
    Send {
        to: Key,
        /// At most [`PACKET_MAX`] bytes.
        packet: Bytes,
    },
    /// A packet from the peer with this key.
    Recv {
        from: Key,
        /// At most [`PACKET_MAX`] bytes.
        packet: Bytes,
    },
    /// The peer with this key is not connected.
    PeerGone(Key),
    /// A keepalive.
    KeepAlive,
    /// The relay is shutting down. Reconnect, to it or another relay, after this many milliseconds.
    ShuttingDown(u32),
    /// An entry of the list of UDP relays. Since 0.6, like the following kind.
    UdpRelay(RelayOffer),
    /// That list is complete, and replaces the previous one.
    UdpRelaysEnd,
}

/// A malformed frame. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed frame of kind {kind} with {length} bytes")]
pub struct Malformed {
    /// Its first byte.
    pub kind: u8,
    /// Its declared length.
    pub length: usize,
}

impl Frame {
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Frame::Challenge(key) => put_frame(out, BODY_MAX, 1, &[key]),
            Frame::Proof { node, mac } => put_frame(out, BODY_MAX, 2, &[node.0.as_bytes(), mac]),
            Frame::Welcome => put_frame(out, BODY_MAX, 3, &[]),
            Frame::Send { to, packet } => put_frame(out, BODY_MAX, 4, &[to, packet]),
            Frame::Recv { from, packet } => put_frame(out, BODY_MAX, 5, &[from, packet]),
            Frame::PeerGone(key) => put_frame(out, BODY_MAX, 6, &[key]),
            Frame::KeepAlive => put_frame(out, BODY_MAX, 7, &[]),
            Frame::ShuttingDown(after_ms) => {
                put_frame(out, BODY_MAX, 8, &[&after_ms.to_be_bytes()])
            }
            Frame::UdpRelay(offer) => put_frame(out, BODY_MAX, 9, &[&offer.encode()]),
            Frame::UdpRelaysEnd => put_frame(out, BODY_MAX, 10, &[]),
        }
    }

    /// Consumes the next complete frame from `buffer`. Kinds from a newer version are skipped.
    pub fn decode(buffer: &mut BytesMut) -> Result<Option<Self>, Malformed> {
        while let Some((malformed, body)) = next_body(buffer, BODY_MAX)? {
            if (1..=10).contains(&malformed.kind) {
                return Self::of(malformed.kind, body).map(Some).ok_or(malformed);
            }
        }
        Ok(None)
    }

    fn of(kind: u8, mut body: Bytes) -> Option<Self> {
        let frame = match kind {
            1 => Frame::Challenge(read_array(&mut body)?),
            2 => {
                let node = NodeId(read_id(&mut body)?);
                Frame::Proof { node, mac: read_array(&mut body)? }
            }
            3 => Frame::Welcome,
            4 => return Some(Frame::Send { to: read_array(&mut body)?, packet: body }),
            5 => return Some(Frame::Recv { from: read_array(&mut body)?, packet: body }),
            6 => Frame::PeerGone(read_array(&mut body)?),
            7 => Frame::KeepAlive,
            8 => Frame::ShuttingDown(u32::from_be_bytes(read_array(&mut body)?)),
            9 => return RelayOffer::decode(&body).map(Frame::UdpRelay),
            10 => Frame::UdpRelaysEnd,
            _ => return None,
        };
        body.is_empty().then_some(frame)
    }
}

/// A frame between the relays of two controllers, with the same framing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MeshFrame {
    /// A machine is connected to the sender.
    PeerPresent {
        cvlan: CvlanId,
        key: Key,
        /// True if it has just connected, so that its connections to other relays are older.
        new: bool,
    },
    /// A machine has disconnected from the sender.
    PeerGone { cvlan: CvlanId, key: Key },
    /// A packet for a machine that is connected to the receiver.
    Forward {
        /// The CVLAN of both machines.
        cvlan: CvlanId,
        /// The sending machine.
        from: Key,
        /// The receiving machine.
        to: Key,
        /// At most [`PACKET_MAX`] bytes.
        packet: Bytes,
    },
    /// The connection of this node broke, and the node may not have noticed.
    ConnectionLost(NodeId),
    /// The first frame of a connection, which then repeats. Relays before 0.5 send none.
    Probe { sent_us: u64, state: LinkState },
    /// Returns the time of a probe, which only the probe's sender can interpret.
    ProbeReply { sent_us: u64 },
    /// A packet for a machine at a third relay. The receiver passes it on as `Forward`, so it cannot loop.
    Detour { cvlan: CvlanId, from: Key, to: Key, packet: Bytes },
    /// Passes on the `PeerPresent` of a third relay. It goes no further. Since 0.6, like the following kinds.
    NeighbourPeerPresent { member: u64, cvlan: CvlanId, key: Key, new: bool },
    /// The machine has left that third relay, or the sender has lost its link to it.
    NeighbourPeerGone { member: u64, cvlan: CvlanId, key: Key },
    /// Repeats while the sender's controller has lost its cluster.
    Stalled,
    /// This node has run into the sender's rate limit.
    Throttled(NodeId),
}

/// What a relay reports about itself to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkState {
    /// Differs after a restart.
    pub process: u64,
    /// The controller's `--location`, or empty.
    pub location: String,
    /// The cluster members that respond to its probes, each with the round trip.
    pub round_trips_us: Vec<(u64, u64)>,
}

impl LinkState {
    /// `process u64 ‖ length u8 ‖ location ‖ (member u64 ‖ round trip u64)*`
    fn to_bytes(&self) -> BytesMut {
        let length = u8::try_from(self.location.len()).unwrap_or(u8::MAX);
        let mut out = BytesMut::new();
        out.put_u64(self.process);
        out.put_u8(length);
        out.extend(self.location.bytes().take(length.into()));
        for (member, round_trip_us) in &self.round_trips_us {
            out.put_u64(*member);
            out.put_u64(*round_trip_us);
        }
        out
    }

    fn read(body: &mut Bytes) -> Option<Self> {
        let process = read_u64(body)?;
        let [length] = read_array::<1>(body)?;
        let location = String::from_utf8(body.get(..usize::from(length))?.to_vec()).ok()?;
        body.advance(location.len());

        let mut round_trips_us = Vec::new();
        while !body.is_empty() {
            round_trips_us.push((read_u64(body)?, read_u64(body)?));
        }
        Some(Self { process, location, round_trips_us })
    }
}

impl MeshFrame {
    pub fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::PeerPresent { cvlan, key, new } => {
                put_frame(out, MESH_BODY_MAX, 1, &[cvlan.0.as_bytes(), key, &[u8::from(*new)]]);
            }
            Self::PeerGone { cvlan, key } => {
                put_frame(out, MESH_BODY_MAX, 2, &[cvlan.0.as_bytes(), key])
            }
            Self::Forward { cvlan, from, to, packet } => {
                put_frame(out, MESH_BODY_MAX, 3, &[cvlan.0.as_bytes(), from, to, packet]);
            }
            Self::ConnectionLost(node) => put_frame(out, MESH_BODY_MAX, 4, &[node.0.as_bytes()]),
            Self::Probe { sent_us, state } => {
                put_frame(out, MESH_BODY_MAX, 5, &[&sent_us.to_be_bytes(), &state.to_bytes()]);
            }
            Self::ProbeReply { sent_us } => {
                put_frame(out, MESH_BODY_MAX, 6, &[&sent_us.to_be_bytes()]);
            }
            Self::Detour { cvlan, from, to, packet } => {
                put_frame(out, MESH_BODY_MAX, 7, &[cvlan.0.as_bytes(), from, to, packet]);
            }
            Self::NeighbourPeerPresent { member, cvlan, key, new } => {
                let member = member.to_be_bytes();
                let new = [u8::from(*new)];
                put_frame(out, MESH_BODY_MAX, 8, &[&member, cvlan.0.as_bytes(), key, &new]);
            }
            Self::NeighbourPeerGone { member, cvlan, key } => {
                put_frame(out, MESH_BODY_MAX, 9, &[&member.to_be_bytes(), cvlan.0.as_bytes(), key]);
            }
            Self::Stalled => put_frame(out, MESH_BODY_MAX, 10, &[]),
            Self::Throttled(node) => put_frame(out, MESH_BODY_MAX, 11, &[node.0.as_bytes()]),
        }
    }

    /// Consumes the next complete frame from `buffer`. Kinds from a newer version are skipped.
    pub fn decode(buffer: &mut BytesMut) -> Result<Option<Self>, Malformed> {
        while let Some((malformed, body)) = next_body(buffer, MESH_BODY_MAX)? {
            if (1..=11).contains(&malformed.kind) {
                return Self::of(malformed.kind, body).map(Some).ok_or(malformed);
            }
        }
        Ok(None)
    }

    fn of(kind: u8, mut body: Bytes) -> Option<Self> {
        let body = &mut body;
        let frame = match kind {
            1 => Self::PeerPresent {
                cvlan: CvlanId(read_id(body)?),
                key: read_array(body)?,
                new: read_array::<1>(body)? != [0],
            },
            2 => Self::PeerGone { cvlan: CvlanId(read_id(body)?), key: read_array(body)? },
            3 => Self::Forward {
                cvlan: CvlanId(read_id(body)?),
                from: read_array(body)?,
                to: read_array(body)?,
                packet: std::mem::take(body),
            },
            4 => Self::ConnectionLost(NodeId(read_id(body)?)),
            5 => Self::Probe { sent_us: read_u64(body)?, state: LinkState::read(body)? },
            6 => Self::ProbeReply { sent_us: read_u64(body)? },
            7 => Self::Detour {
                cvlan: CvlanId(read_id(body)?),
                from: read_array(body)?,
                to: read_array(body)?,
                packet: std::mem::take(body),
            },
            8 => Self::NeighbourPeerPresent {
                member: read_u64(body)?,
                cvlan: CvlanId(read_id(body)?),
                key: read_array(body)?,
                new: read_array::<1>(body)? != [0],
            },
            9 => Self::NeighbourPeerGone {
                member: read_u64(body)?,
                cvlan: CvlanId(read_id(body)?),
                key: read_array(body)?,
            },
            10 => Self::Stalled,
            11 => Self::Throttled(NodeId(read_id(body)?)),
            _ => return None,
        };
        body.is_empty().then_some(frame)
    }
}

/// Consumes the next complete frame from `buffer`. Returns its body, and the error to use if that
/// does not parse.
fn next_body(
    buffer: &mut BytesMut,
    body_max: usize,
) -> Result<Option<(Malformed, Bytes)>, Malformed> {
    let &[kind, high, low, ..] = &**buffer else { return Ok(None) };
    let length = usize::from(u16::from_be_bytes([high, low]));
    let malformed = Malformed { kind, length };
    if length > body_max {
        return Err(malformed);
    }
    if buffer.len() < HEADER_BYTES + length {
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    Ok(Some((malformed, buffer.split_to(length).freeze())))
}

/// Appends a frame whose body is in parts. An oversized frame is dropped.
fn put_frame(out: &mut BytesMut, body_max: usize, kind: u8, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let Some(short) = u16::try_from(length).ok().filter(|_| length <= body_max) else { return };
    out.reserve(HEADER_BYTES + length);
    out.put_u8(kind);
    out.put_u16(short);
    for part in parts {
        out.put_slice(part);
    }
}

fn read_u64(body: &mut Bytes) -> Option<u64> {
    read_array(body).map(u64::from_be_bytes)
}

fn read_id(body: &mut Bytes) -> Option<uuid::Uuid> {
    read_array::<ID_BYTES>(body).map(uuid::Uuid::from_bytes)
}

fn read_array<const N: usize>(body: &mut Bytes) -> Option<[u8; N]> {
    let bytes = body.first_chunk::<N>().copied()?;
    body.advance(N);
    Some(bytes)
}

/// Proof that a machine holds its WireGuard key: HMAC-SHA256 under HKDF-SHA256(X25519 shared
/// secret), over `"cvlan-relay-v1" ‖ node ‖ the relay's key` (RFC 2104, RFC 5869, RFC 7748).
pub fn compute_proof(shared: &[u8; 32], node: NodeId, challenge: &Key) -> [u8; MAC_BYTES] {
    proof_mac(shared, node, challenge).finalize().into_bytes().into()
}

/// Verifies the output of [`compute_proof`] in constant time.
pub fn verify_proof(proof: &[u8; 32], shared: &[u8; 32], node: NodeId, challenge: &Key) -> bool {
    proof_mac(shared, node, challenge).verify_slice(proof).is_ok()
}

fn proof_mac(shared: &[u8; 32], node: NodeId, challenge: &Key) -> Hmac<Sha256> {
    const LABEL: &[u8] = b"cvlan-relay-v1";
    // One HMAC block; a 32-byte key is padded with zeros to it (RFC 2104 §2).
    let mut key = [0u8; 64];
    if let Some(half) = key.first_chunk_mut::<32>() {
        // 32 bytes are always a valid HKDF-SHA256 output length.
        let _ = hkdf::Hkdf::<Sha256>::new(None, shared).expand(LABEL, half);
    }
    let mut mac = Hmac::<Sha256>::new(&key.into());
    for part in [LABEL, node.0.as_bytes(), challenge] {
        mac.update(part);
    }
    mac
}

/// Orders the relays for a CVLAN by rendezvous hashing: highest SHA-256(CVLAN ‖ URL) first. Its
/// machines then meet at one relay and fail over to the same next one, and CVLANs spread across
/// relays.
pub fn relays_of(cvlan: CvlanId, mut urls: Vec<String>) -> Vec<String> {
    urls.sort_by_cached_key(|url| {
        let digest: [u8; 32] =
            Sha256::new().chain_update(cvlan.0.as_bytes()).chain_update(url).finalize().into();
        std::cmp::Reverse(digest)
    });
    urls
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::udp_relay::RelayKey;
    use uuid::Uuid;

    fn frames() -> Vec<Frame> {
        let packet = Bytes::from(vec![7; PACKET_MAX]);
        vec![
            Frame::Challenge([1; 32]),
            Frame::Proof { node: NodeId(Uuid::from_bytes([2; 16])), mac: [3; 32] },
            Frame::Welcome,
            Frame::Send { to: [4; 32], packet: packet.clone() },
            Frame::Recv { from: [5; 32], packet },
            Frame::Send { to: [4; 32], packet: Bytes::new() },
            Frame::PeerGone([6; 32]),
            Frame::KeepAlive,
            Frame::ShuttingDown(500),
            Frame::UdpRelay(RelayOffer {
                id: 7,
                name: "sgp".to_owned(),
                is_standalone: true,
                endpoints: vec!["relay.example.net:8444".to_owned(), "[2001:db8::1]:1".to_owned()],
                ticket: Some(RelayKey([1; 32]).issue_ticket(NodeId(Uuid::nil()), 8)),
            }),
            Frame::UdpRelaysEnd,
        ]
    }

    #[test]
    fn frames_round_trip_across_any_split() {
        let mut bytes = BytesMut::new();
        frames().iter().for_each(|frame| frame.encode(&mut bytes));
        for size in [1, 2, 3, 4_203, bytes.len()] {
            let (mut buffer, mut found) = (BytesMut::new(), Vec::new());
            for part in bytes.chunks(size) {
                buffer.extend_from_slice(part);
                while let Some(frame) = Frame::decode(&mut buffer).unwrap() {
                    found.push(frame);
                }
            }
            assert_eq!((found, buffer.len()), (frames(), 0), "{size}");
        }
    }

    #[test]
    fn mesh_frames_round_trip() {
        let (cvlan, packet) = (CvlanId(Uuid::from_bytes([1; 16])), vec![7; PACKET_MAX].into());
        let frames = [
            MeshFrame::PeerPresent { cvlan, key: [2; 32], new: true },
            MeshFrame::PeerPresent { cvlan, key: [2; 32], new: false },
            MeshFrame::PeerGone { cvlan, key: [2; 32] },
            MeshFrame::Forward { cvlan, from: [2; 32], to: [3; 32], packet },
            MeshFrame::ConnectionLost(NodeId(Uuid::from_bytes([4; 16]))),
            MeshFrame::Probe { sent_us: 5, state: LinkState::default() },
            MeshFrame::Probe {
                sent_us: 5,
                state: LinkState {
                    process: 6,
                    location: "sgp".to_owned(),
                    round_trips_us: vec![(1, 80_000), (2, 300)],
                },
            },
            MeshFrame::ProbeReply { sent_us: 5 },
            MeshFrame::NeighbourPeerPresent { member: 9, cvlan, key: [2; 32], new: true },
            MeshFrame::NeighbourPeerGone { member: 9, cvlan, key: [2; 32] },
            MeshFrame::Stalled,
            MeshFrame::Throttled(NodeId(Uuid::from_bytes([4; 16]))),
            MeshFrame::Detour {
                cvlan,
                from: [2; 32],
                to: [3; 32],
                packet: vec![7; PACKET_MAX].into(),
            },
        ];
        let mut bytes = BytesMut::new();
        for frame in &frames {
            // Each is preceded by a frame from a newer version.
            bytes.extend_from_slice(&[99, 0, 1, 0]);
            frame.encode(&mut bytes);
        }
        let found: Vec<_> = std::iter::from_fn(|| MeshFrame::decode(&mut bytes).unwrap()).collect();
        assert_eq!((found, bytes.len()), (frames.to_vec(), 0));
        let short = MeshFrame::decode(&mut [&[2, 0, 16][..], &[0; 16]].concat()[..].into());
        assert_eq!(short, Err(Malformed { kind: 2, length: 16 }));
    }

    #[test]
    fn malformed_frames_are_rejected() {
        let check = |bytes: &[u8], expected: Result<Option<Frame>, Malformed>| {
            assert_eq!(Frame::decode(&mut bytes.into()), expected, "{bytes:?}");
        };
        check(&[], Ok(None));
        check(&[7, 0], Ok(None));
        check(&[7, 0, 0], Ok(Some(Frame::KeepAlive)));
        // From a newer version.
        check(&[99, 0, 2, 1, 1, 7, 0, 0], Ok(Some(Frame::KeepAlive)));
        check(&[99, 0, 2, 1], Ok(None));
        check(&[7, 0, 1, 0], Err(Malformed { kind: 7, length: 1 }));
        check(&[1, 0, 2, 0, 0], Err(Malformed { kind: 1, length: 2 }));
        let short = [&[4, 0, 31][..], &[0; 31]].concat();
        check(&short, Err(Malformed { kind: 4, length: 31 }));
        check(&[4, 0x10, 0x69], Err(Malformed { kind: 4, length: 4_201 }));
        let mut out = BytesMut::new();
        let packet = Bytes::from(vec![0; PACKET_MAX + 1]);
        Frame::Send { to: [0; 32], packet }.encode(&mut out);
        assert!(out.is_empty(), "an oversized frame is not sent");
    }

    #[test]
    fn proof_is_bound_to_node_and_connection() {
        let node = |n| NodeId(Uuid::from_bytes([n; 16]));
        let proof = compute_proof(&[1; 32], node(1), &[2; 32]);
        let check = |shared: u8, n: u8, challenge: u8, expected: bool| {
            let checked = verify_proof(&proof, &[shared; 32], node(n), &[challenge; 32]);
            assert_eq!(checked, expected, "{shared} {n} {challenge}");
        };
        check(1, 1, 2, true);
        check(9, 1, 2, false);
        check(1, 9, 2, false);
        check(1, 1, 9, false);
    }

    #[test]
    fn relay_order_depends_on_the_cvlan() {
        let urls = |order: &[u8]| order.iter().map(|n| format!("https://c{n}:8444")).collect();
        let first = |cvlan: u8, order: &[u8]| {
            relays_of(CvlanId(Uuid::from_bytes([cvlan; 16])), urls(order)).remove(0)
        };
        let firsts: std::collections::BTreeSet<_> = (0..32)
            .map(|cvlan| {
                assert_eq!(first(cvlan, &[1, 2, 3]), first(cvlan, &[3, 1, 2]));
                first(cvlan, &[1, 2, 3])
            })
            .collect();
        assert_eq!(firsts.len(), 3, "each relay is first for some CVLAN");
    }
}
