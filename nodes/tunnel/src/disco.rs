//! Disco, the path discovery messages of the Tailscale apps. `message.rs` has those of agents.
//!
//! ```text
//! "TS💬" ‖ the sender's disco key ‖ 24 random bytes ‖ NaCl box(type u8 ‖ version u8 ‖ body)
//!
//! Ping                          TxID ‖ the sender's WireGuard key ‖ padding
//! Pong                          TxID ‖ the ping's source: IPv6 address ‖ port u16
//! CallMeMaybe, over the relay   the sender's endpoints, each an IPv6 address ‖ port u16
//! ```
//! An app makes a new disco key at each start. `cvlan_base::net::disco` derives this machine's.

use crate::message::OwnKey;
use crate::{ENDPOINTS_MAX, MTU, PublicKey};
use crypto_box::SalsaBox;
use crypto_box::aead::Aead;
use cvlan_base::net::disco::{MAGIC, agent_key, blinding_factor};
use std::net::{IpAddr, SocketAddr};

const PING: u8 = 1;
const PONG: u8 = 2;
const CALL_ME_MAYBE: u8 = 3;
const VERSION: u8 = 0;
const NONCE_BYTES: usize = 24;
const ENDPOINT_BYTES: usize = 18;
/// Maximum message size: that of a WireGuard datagram with a full-MTU packet.
const MESSAGE_MAX: usize = MTU as usize + 32;

pub(crate) type DiscoKey = [u8; 32];
/// Matches a pong to its ping.
pub(crate) type TxId = [u8; 12];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DiscoMessage {
    Ping {
        tx_id: TxId,
        node_key: PublicKey,
    },
    Pong {
        tx_id: TxId,
        source: SocketAddr,
    },
    /// Asks the receiver to ping these endpoints. It gets no reply.
    CallMeMaybe(Vec<SocketAddr>),
}

impl DiscoMessage {
    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Ping { tx_id, node_key } => [&[PING, VERSION][..], tx_id, node_key].concat(),
            Self::Pong { tx_id, source } => {
                [&[PONG, VERSION][..], tx_id, &encode_endpoint(source)].concat()
            }
            Self::CallMeMaybe(endpoints) => {
                let endpoints = endpoints.iter().flat_map(encode_endpoint);
                [CALL_ME_MAYBE, VERSION].into_iter().chain(endpoints).collect()
            }
        }
    }

    /// Decodes an authenticated message; `None` for other types, such as those of peer relays.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        match bytes {
            [PING, _, body @ ..] => {
                let (&tx_id, rest) = body.split_first_chunk()?;
                Some(Self::Ping { tx_id, node_key: *rest.first_chunk()? })
            }
            [PONG, _, body @ ..] => {
                let (&tx_id, rest) = body.split_first_chunk()?;
                Some(Self::Pong { tx_id, source: decode_endpoint(rest.first_chunk()?) })
            }
            [CALL_ME_MAYBE, VERSION, body @ ..] => {
                let (endpoints, []) = body.as_chunks() else { return None };
                Some(Self::CallMeMaybe(
                    endpoints.iter().take(ENDPOINTS_MAX).map(decode_endpoint).collect(),
                ))
            }
            _ => None,
        }
    }
}

fn encode_endpoint(at: &SocketAddr) -> Vec<u8> {
    let ip = match at.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    [&ip.octets()[..], &at.port().to_be_bytes()].concat()
}

fn decode_endpoint(bytes: &[u8; ENDPOINT_BYTES]) -> SocketAddr {
    let [ip @ .., high, low] = *bytes;
    SocketAddr::new(IpAddr::from(ip).to_canonical(), u16::from_be_bytes([high, low]))
}

/// The sender's disco key; `None` if the packet is not a disco message.
pub(crate) fn disco_sender(packet: &[u8]) -> Option<DiscoKey> {
    packet.strip_prefix(MAGIC)?.first_chunk().copied()
}

/// The keys between this machine and one run of an app.
pub(crate) struct DiscoKeys {
    pub own_node_key: PublicKey,
    own: DiscoKey,
    pub remote: DiscoKey,
    shared: SalsaBox,
}

impl DiscoKeys {
    /// Returns `None` for a low-order key, whose shared secret anyone can compute.
    pub fn new(own: &OwnKey, remote: DiscoKey) -> Option<Self> {
        let unblinded = own.shared_secret(&remote);
        unblinded.was_contributory().then(|| Self {
            own_node_key: *own.public(),
            own: agent_key(own.public()),
            remote,
            shared: SalsaBox::new(
                &unblinded.to_bytes().into(),
                &blinding_factor(own.public()).into(),
            ),
        })
    }

    /// Encrypts a message; `None` if the system's random source fails.
    pub fn seal(&self, message: &DiscoMessage) -> Option<Vec<u8>> {
        let mut nonce = [0; NONCE_BYTES];
        getrandom::fill(&mut nonce).ok()?;
        let sealed = self.shared.encrypt(&nonce.into(), &message.encode()[..]).ok()?;
        Some([MAGIC, &self.own, &nonce, &sealed].concat())
    }

    /// Decrypts a message from the app with the WireGuard key `peer`; `None` if it is not authentic.
    pub fn open(&self, packet: &[u8], peer: &PublicKey) -> Option<DiscoMessage> {
        if packet.len() > MESSAGE_MAX {
            return None;
        }
        let rest = packet.strip_prefix(MAGIC)?.strip_prefix(&self.remote)?;
        let (nonce, sealed) = rest.split_first_chunk::<NONCE_BYTES>()?;

        match DiscoMessage::decode(&self.shared.decrypt(nonce.into(), sealed).ok()?)? {
            // Both directions have one key, so this may be a reflection of this machine's own ping.
            DiscoMessage::Ping { node_key, .. } if node_key != *peer => None,
            message => Some(message),
        }
    }

    /// An app's side, which knows nothing of the blinding.
    #[cfg(test)]
    pub fn of_app(own_node_key: PublicKey, secret: [u8; 32], machine: &PublicKey) -> Self {
        let secret = crypto_box::SecretKey::from(secret);
        let remote = agent_key(machine);
        let shared = SalsaBox::new(&remote.into(), &secret);
        Self { own_node_key, own: secret.public_key().to_bytes(), remote, shared }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const APP: PublicKey = [5; 32];

    #[test]
    fn only_authentic_messages_of_the_app_are_accepted() {
        let own = OwnKey::new([1; 32]);
        let app = DiscoKeys::of_app(APP, [2; 32], own.public());
        let machine = DiscoKeys::new(&own, app.own).unwrap();
        let endpoints: [SocketAddr; 2] =
            ["192.0.2.1:1", "[2001:db8::1]:65535"].map(|at| at.parse().unwrap());

        for message in [
            DiscoMessage::Ping { tx_id: [7; 12], node_key: APP },
            DiscoMessage::Pong { tx_id: [7; 12], source: endpoints[0] },
            DiscoMessage::CallMeMaybe(endpoints.to_vec()),
        ] {
            let packet = app.seal(&message).unwrap();
            assert_eq!(machine.open(&packet, &APP), Some(message));
            for at in 0..packet.len() {
                let mut altered = packet.clone();
                altered[at] ^= 1;
                assert_eq!(machine.open(&altered, &APP), None);
                assert_eq!(machine.open(&packet[..at], &APP), None);
            }
        }

        let own_ping = DiscoMessage::Ping { tx_id: [7; 12], node_key: *own.public() };
        let mut reflected = machine.seal(&own_ping).unwrap();
        reflected[MAGIC.len()..][..32].copy_from_slice(&app.own);
        assert_eq!(machine.open(&reflected, &APP), None);
        assert!(DiscoKeys::new(&own, [0; 32]).is_none());
    }

    #[test]
    fn endpoints_are_bounded() {
        let with = |count| DiscoMessage::CallMeMaybe(vec![([192, 0, 2, 1], 1).into(); count]);
        assert_eq!(DiscoMessage::decode(&with(70).encode()), Some(with(ENDPOINTS_MAX)));
    }
}
