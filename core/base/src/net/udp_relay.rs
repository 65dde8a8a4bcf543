//! The UDP relay protocol: tickets, control messages, and the channel number in a datagram. No I/O.
//!
//! ```text
//!  machine ─► Bind ─► relay ─► Challenge(cookie), or Refused
//!  machine ─► Bind(cookie) ─► relay ─► Bound(channel); to both machines once their tokens match
//!  machine ─► datagram with the channel ─► relay ─► the same bytes ─► the other machine
//!
//!  control message  6 ‖ "CV" ‖ kind u8 ‖ token 16 ‖ reference 8 ‖ body
//!  WireGuard        type 1 to 4 ‖ channel, in the three reserved bytes ‖ …
//!  path message     5 ‖ channel, in place of "CVP1" ‖ …
//! ```
//! A relayed datagram is as long as a direct one, so the MTU stays. Every reply is shorter than a
//! `Bind`, so spoofed requests are useless for amplification.
//!
//! A ticket's secret never travels over UDP. A `Bind` proves it with a MAC that covers the cookie,
//! so an eavesdropper cannot use the ticket from another address.

use super::relay::PATH_MESSAGE_MAGIC;
use crate::id::NodeId;
use crate::name::clean_pasted_secret;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64URL;
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// Maximum number of UDP relays that a machine uses.
pub const RELAYS_MAX: usize = 32;
/// Maximum number of endpoints of one relay.
pub const ENDPOINTS_MAX: usize = 4;
/// Controllers renew tickets every hour, so a channel outlives their outage by more than a day.
pub const TICKET_LIFETIME_S: u64 = 26 * 3_600;
/// A relay forwards to and from an address for this long after its last `Bind`.
pub const BINDING_LIFETIME_S: u64 = 60;

const KEY_PREFIX: &str = "cvu_";
const CONTROL_MAGIC: [u8; 3] = [6, b'C', b'V'];
const PATH_MESSAGE_TYPE: u8 = 5;
/// Set in the first byte of every channel. A STUN response would otherwise look like an initiation with a channel.
const CHANNEL_BIT: u8 = 0x80;

/// Both machines of a pair derive it from their WireGuard keys. It differs for each relay.
pub type Token = [u8; 16];
/// Proves that a machine receives datagrams at its source address.
pub type Cookie = [u8; 16];
/// A node's pseudonym at one relay, the same in all its tickets.
pub type Holder = [u8; 8];
type Tag = [u8; 16];

/// The key with which controllers issue a relay's tickets, and with which that relay verifies them.
#[derive(Clone, PartialEq, Eq)]
pub struct RelayKey(pub [u8; 32]);

/// Allows a machine to use one relay's bandwidth. It gives no access to any peer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ticket {
    pub holder: Holder,
    /// Unix time.
    pub expires_s: u64,
    pub secret: Tag,
}

/// A UDP relay, as a controller describes it to one machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RelayOffer {
    /// The id of the stand-alone relay, or of the cluster member.
    pub id: u64,
    /// A controller is named by its first URL for agents.
    pub name: String,
    pub is_standalone: bool,
    /// Each is HOST:PORT.
    pub endpoints: Vec<String>,
    /// `None` while the controller lacks the relay's key. The machine then keeps the ticket that it has.
    pub ticket: Option<Ticket>,
}

/// Identifies a pair at its relay, which chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Channel([u8; 3]);

/// A control message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Control {
    pub token: Token,
    /// Chosen by the machine, which finds its peer by it. The relay returns it in every message.
    pub reference: [u8; 8],
    pub body: ControlBody,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ControlBody {
    /// Creates or refreshes the sender's end of a pair.
    Bind(Credentials),
    /// The ticket is valid, and the machine must repeat its `Bind` with this cookie.
    Challenge(Cookie),
    Bound {
        channel: Channel,
        is_paired: bool,
    },
    Refused(Refusal),
    /// The relay has dropped datagrams of this machine because of its rate limit.
    Throttled,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Credentials {
    pub holder: Holder,
    pub expires_s: u64,
    pub cookie: Cookie,
    proof: Tag,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The ticket was issued with another key.
    WrongKey = 1,
    /// By the relay's clock, the ticket has expired.
    Expired = 2,
    /// The relay or this holder has too many bindings, or two other holders have this token.
    Full = 3,
}

/// HMAC-SHA256 (RFC 2104) with a key of at most one block.
fn hmac(key: &[u8], parts: &[&[u8]]) -> Hmac<Sha256> {
    let mut block = [0; 64];
    block.iter_mut().zip(key).for_each(|(padded, byte)| *padded = *byte);
    let mut mac = Hmac::<Sha256>::new(&block.into());
    parts.iter().for_each(|part| mac.update(part));
    mac
}

fn truncate<const N: usize>(mac: Hmac<Sha256>) -> [u8; N] {
    mac.finalize().into_bytes().first_chunk().copied().unwrap_or([0; N])
}

/// Returns true if a datagram that has a channel is a path message, and not WireGuard's.
pub fn is_path_message(datagram: &[u8]) -> bool {
    datagram.first() == Some(&PATH_MESSAGE_TYPE)
}

/// The token of the pair with this shared secret, at one relay.
pub fn derive_token(pair_secret: &[u8; 32], relay: u64) -> Token {
    truncate(hmac(pair_secret, &[b"token", &relay.to_be_bytes()]))
}

impl RelayKey {
    pub fn issue_ticket(&self, node: NodeId, expires_s: u64) -> Ticket {
        let holder = truncate(hmac(&self.0, &[b"holder", node.0.as_bytes()]));
        Ticket { holder, expires_s, secret: self.ticket_secret(&holder, expires_s) }
    }

    /// Returns true if the sender has a ticket of this key. The caller checks its expiry.
    pub fn verify(&self, token: &Token, credentials: &Credentials) -> bool {
        let secret = self.ticket_secret(&credentials.holder, credentials.expires_s);
        let proof = hmac(&secret, &[token, &credentials.cookie]);
        proof.verify_truncated_left(&credentials.proof).is_ok()
    }

    fn ticket_secret(&self, holder: &Holder, expires_s: u64) -> Tag {
        truncate(hmac(&self.0, &[b"ticket", holder, &expires_s.to_be_bytes()]))
    }
}

impl fmt::Display for RelayKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{KEY_PREFIX}{}", BASE64URL.encode(self.0))
    }
}

impl fmt::Debug for RelayKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RelayKey(…)")
    }
}

impl FromStr for RelayKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = clean_pasted_secret(text);
        let bytes = text.strip_prefix(KEY_PREFIX).and_then(|text| BASE64URL.decode(text).ok());
        bytes.and_then(|bytes| bytes.try_into().ok()).map(Self).ok_or(
            "this is not a relay's key; copy the whole key from `cvlanctl cluster relay add`, \
             starting with cvu_",
        )
    }
}

/// A relay's random secret for its cookies. It is not stored, so a restart invalidates them.
pub struct CookieKey(pub [u8; 32]);

impl CookieKey {
    pub fn issue(&self, to: SocketAddr, period: u64) -> Cookie {
        truncate(self.mac(to, period))
    }

    pub fn verify(&self, cookie: &Cookie, from: SocketAddr, period: u64) -> bool {
        self.mac(from, period).verify_truncated_left(cookie).is_ok()
    }

    fn mac(&self, at: SocketAddr, period: u64) -> Hmac<Sha256> {
        let ip = match at.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        hmac(&self.0, &[&ip.octets(), &at.port().to_be_bytes(), &period.to_be_bytes()])
    }
}

impl Ticket {
    /// The body of a `Bind`. A machine that has no cookie yet sends zeros.
    pub fn bind(&self, token: &Token, cookie: Cookie) -> ControlBody {
        let proof = truncate(hmac(&self.secret, &[token, &cookie]));
        let Self { holder, expires_s, .. } = *self;
        ControlBody::Bind(Credentials { holder, expires_s, cookie, proof })
    }
}

impl Channel {
    /// A channel has 23 of these bits.
    pub fn new([first, second, third]: [u8; 3]) -> Self {
        Self([first | CHANNEL_BIT, second, third])
    }

    pub fn to_bytes(self) -> [u8; 3] {
        self.0
    }

    /// The channel of a relayed datagram; `None` for any other.
    pub fn of(datagram: &[u8]) -> Option<Self> {
        let &[kind, first, second, third] = datagram.first_chunk()?;
        let is_relayed = (1..=PATH_MESSAGE_TYPE).contains(&kind) && first & CHANNEL_BIT != 0;
        is_relayed.then_some(Self([first, second, third]))
    }

    /// Writes the channel into a WireGuard datagram or a path message.
    pub fn insert_into(self, datagram: &mut [u8]) {
        let Some(header) = datagram.first_chunk_mut::<4>() else { return };
        let is_path_message = header == PATH_MESSAGE_MAGIC;
        let [kind, channel @ ..] = header;
        if is_path_message {
            *kind = PATH_MESSAGE_TYPE;
        }
        *channel = self.0;
    }

    /// Undoes [`Self::insert_into`]. Any other datagram stays as it is.
    pub fn take_from(datagram: &mut [u8]) -> Option<Self> {
        let channel = Self::of(datagram)?;
        let header = datagram.first_chunk_mut::<4>()?;
        *header = match *header {
            [PATH_MESSAGE_TYPE, ..] => *PATH_MESSAGE_MAGIC,
            [kind, ..] => [kind, 0, 0, 0],
        };
        Some(channel)
    }
}

impl Control {
    pub fn encode(&self) -> Vec<u8> {
        let (kind, body) = match self.body {
            ControlBody::Bind(Credentials { holder, expires_s, cookie, proof }) => {
                (1, [&holder[..], &expires_s.to_be_bytes(), &cookie, &proof].concat())
            }
            ControlBody::Challenge(cookie) => (2, cookie.to_vec()),
            ControlBody::Bound { channel, is_paired } => {
                (3, [&channel.0[..], &[u8::from(is_paired)]].concat())
            }
            ControlBody::Refused(refusal) => (4, vec![refusal as u8]),
            ControlBody::Throttled => (5, Vec::new()),
        };
        [&CONTROL_MAGIC[..], &[kind], &self.token, &self.reference, &body].concat()
    }

    /// Returns `None` for any other datagram. Bytes after the body are ignored, so that later versions can add fields.
    pub fn decode(datagram: &[u8]) -> Option<Self> {
        let rest = &mut datagram.strip_prefix(&CONTROL_MAGIC)?;
        let [kind] = take(rest)?;
        let token = take(rest)?;
        let reference = take(rest)?;
        let body = match kind {
            1 => ControlBody::Bind(Credentials {
                holder: take(rest)?,
                expires_s: u64::from_be_bytes(take(rest)?),
                cookie: take(rest)?,
                proof: take(rest)?,
            }),
            2 => ControlBody::Challenge(take(rest)?),
            3 => ControlBody::Bound {
                channel: Channel::new(take(rest)?),
                is_paired: take(rest)? != [0],
            },
            4 => ControlBody::Refused(match take(rest)? {
                [1] => Refusal::WrongKey,
                [2] => Refusal::Expired,
                [3] => Refusal::Full,
                _ => return None,
            }),
            5 => ControlBody::Throttled,
            _ => return None,
        };
        Some(Self { token, reference, body })
    }
}

impl RelayOffer {
    /// `id u64 ‖ is_standalone u8 ‖ holder ‖ expires_s u64 ‖ secret ‖ the name and the endpoints, separated by spaces`
    ///
    /// An absent ticket is all zeros.
    pub(super) fn encode(&self) -> Vec<u8> {
        let Ticket { holder, expires_s, secret } = &self.ticket.clone().unwrap_or_default();
        let text = format!("{} {}", self.name, self.endpoints.join(" "));
        let fields: [&[u8]; 6] = [
            &self.id.to_be_bytes(),
            &[u8::from(self.is_standalone)],
            holder,
            &expires_s.to_be_bytes(),
            secret,
            text.as_bytes(),
        ];
        fields.concat()
    }

    pub(super) fn decode(mut body: &[u8]) -> Option<Self> {
        let rest = &mut body;
        let id = u64::from_be_bytes(take(rest)?);
        let is_standalone = take(rest)? != [0];
        let ticket = Ticket {
            holder: take(rest)?,
            expires_s: u64::from_be_bytes(take(rest)?),
            secret: take(rest)?,
        };
        let mut words = str::from_utf8(rest).ok()?.split_whitespace().map(str::to_owned);
        let name = words.next()?;
        let endpoints = words.take(ENDPOINTS_MAX).collect();
        let ticket = Some(ticket).filter(|ticket| *ticket != Ticket::default());
        Some(Self { id, name, is_standalone, endpoints, ticket })
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*field)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::stun;

    const KEY: RelayKey = RelayKey([1; 32]);
    const TOKEN: Token = [2; 16];

    fn ticket() -> Ticket {
        KEY.issue_ticket(NodeId(uuid::Uuid::from_u128(1)), 100)
    }

    #[test]
    fn replies_round_trip_and_are_shorter_than_a_request() {
        let control = |body| Control { token: TOKEN, reference: [3; 8], body };
        let request = control(ticket().bind(&TOKEN, [4; 16]));
        assert_eq!(Control::decode(&request.encode()), Some(request));
        for length in 0..request.encode().len() {
            assert_eq!(Control::decode(&request.encode()[..length]), None);
        }
        for body in [
            ControlBody::Challenge([5; 16]),
            ControlBody::Bound { channel: Channel::new([1, 2, 3]), is_paired: true },
            ControlBody::Refused(Refusal::Expired),
            ControlBody::Throttled,
        ] {
            let bytes = control(body).encode();
            assert_eq!(Control::decode(&bytes), Some(control(body)));
            assert!(bytes.len() < request.encode().len());
        }
    }

    #[test]
    fn proof_covers_the_ticket_the_token_and_the_cookie() {
        let ControlBody::Bind(valid) = ticket().bind(&TOKEN, [4; 16]) else { panic!() };
        assert!(KEY.verify(&TOKEN, &valid));
        assert!(!RelayKey([9; 32]).verify(&TOKEN, &valid));
        assert!(!KEY.verify(&[9; 16], &valid));
        for altered in [
            Credentials { holder: [9; 8], ..valid },
            Credentials { expires_s: 101, ..valid },
            Credentials { cookie: [9; 16], ..valid },
        ] {
            assert!(!KEY.verify(&TOKEN, &altered), "{altered:?}");
        }
    }

    #[test]
    fn channel_changes_no_length_and_matches_no_other_protocol() {
        let channel = Channel::new([1, 0, 12]);
        for original in [&[1, 0, 0, 0, 7][..], &[4, 0, 0, 0], b"CVP1rest"] {
            assert_eq!(Channel::of(original), None);
            let mut datagram = original.to_vec();
            channel.insert_into(&mut datagram);
            assert_eq!(Channel::take_from(&mut datagram), Some(channel));
            assert_eq!(datagram, original);
        }
        let response = stun::encode_response([0; 12], ([192, 0, 2, 1], 1).into());
        for other in [&response[..], &stun::request([0; 12]), crate::net::disco::MAGIC] {
            assert_eq!(Channel::of(other), None);
        }
    }

    #[test]
    fn key_survives_pasting() {
        assert_eq!(format!(" {KEY}\r\n").parse(), Ok(KEY));
        for wrong in ["", "cvu_", "cvm_AAAA", &KEY.to_string()[..40]] {
            assert!(wrong.parse::<RelayKey>().is_err(), "{wrong}");
        }
    }
}
