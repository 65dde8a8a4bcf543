//! MACs and cookies (whitepaper, 5.3, 5.4.4 and 5.4.7). Under load, only a sender that proves its address gets a response.

use super::HANDSHAKE_QUEUE_MAX;
use super::crypto::{SecretKey, random};
use super::wire::{COOKIE_REPLY, CookieReply, Mac, Macs};
use crate::{DropReason, PublicKey};
use blake2::digest::consts::U16;
use blake2::digest::{KeyInit, Mac as _};
use blake2::{Blake2s256, Blake2sMac, Digest};
use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::AeadInOut;
use cvlan_base::net::udp_relay::Channel;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

const LABEL_MAC1: &[u8] = b"mac1----";
const LABEL_COOKIE: &[u8] = b"cookie--";

/// How often the cookie secret rotates.
const COOKIE_LIFETIME_MS: u64 = 120_000;
/// This side is under load while this many messages are queued, and for [`LOAD_HOLD_MS`]
/// afterwards. The queue measures what this host can process, which a fixed rate cannot.
pub(super) const LOAD_QUEUE_LENGTH: usize = HANDSHAKE_QUEUE_MAX / 8;
const LOAD_HOLD_MS: u64 = 1_000;
/// Maximum number of handshake messages processed per second and sender under load. Many machines
/// may share one NAT address.
pub(super) const SENDER_RATE_MAX: u32 = 100;

fn hash(label: &[u8], public_key: &PublicKey) -> [u8; 32] {
    Blake2s256::new().chain_update(label).chain_update(public_key).finalize().into()
}

fn keyed(key: &[u8], input: &[u8]) -> Result<Blake2sMac<U16>, DropReason> {
    let state = <Blake2sMac<U16> as KeyInit>::new_from_slice(key);
    Ok(state.map_err(|_| DropReason::Internal)?.chain_update(input))
}

fn mac(key: &[u8], input: &[u8]) -> Result<Mac, DropReason> {
    Ok(keyed(key, input)?.finalize().into_bytes().into())
}

/// Compares in constant time.
fn is_mac(key: &[u8], input: &[u8], expected: &Mac) -> bool {
    keyed(key, input).is_ok_and(|state| state.verify_slice(expected).is_ok())
}

/// Adds the MACs to messages for one peer, and keeps that peer's cookie.
pub(super) struct CookieGenerator {
    mac1_key: [u8; 32],
    cookie_key: [u8; 32],
    /// The cookie and its arrival time.
    cookie: Option<(Mac, u64)>,
}

impl CookieGenerator {
    pub fn new(peer: &PublicKey) -> Self {
        Self {
            mac1_key: hash(LABEL_MAC1, peer),
            cookie_key: hash(LABEL_COOKIE, peer),
            cookie: None,
        }
    }

    /// Appends `mac1` and `mac2`. Returns `mac1`, to which a cookie reply is bound.
    pub fn add_macs(&self, message: &mut Vec<u8>, now_ms: u64) -> Result<Mac, DropReason> {
        let mac1 = mac(&self.mac1_key, message)?;
        message.extend(mac1);
        let mac2 = match self.cookie {
            Some((cookie, at_ms)) if now_ms < at_ms + COOKIE_LIFETIME_MS => mac(&cookie, message)?,
            _ => Mac::default(),
        };
        message.extend(mac2);
        Ok(mac1)
    }

    /// `mac1` is that of the initiation or response that caused the reply.
    pub fn consume_reply(
        &mut self,
        reply: CookieReply,
        mac1: &Mac,
        now_ms: u64,
    ) -> Result<(), DropReason> {
        let mut cookie = *reply.encrypted_cookie;
        XChaCha20Poly1305::new(&self.cookie_key.into())
            .decrypt_inout_detached(
                reply.nonce.into(),
                mac1,
                cookie.as_mut_slice().into(),
                reply.tag.into(),
            )
            .map_err(|_| DropReason::InvalidHandshake)?;
        self.cookie = Some((cookie, now_ms));
        Ok(())
    }
}

/// Checks the MACs of messages for this side, and issues cookies.
pub(super) struct CookieChecker {
    mac1_key: [u8; 32],
    cookie_key: [u8; 32],
    /// The secret and its generation time.
    secret: Option<(SecretKey, u64)>,
}

impl CookieChecker {
    pub fn new(own: &PublicKey) -> Self {
        Self { mac1_key: hash(LABEL_MAC1, own), cookie_key: hash(LABEL_COOKIE, own), secret: None }
    }

    pub fn check_mac1(&self, macs: Macs) -> Result<(), DropReason> {
        let is_valid = is_mac(&self.mac1_key, macs.before_mac1, macs.mac1);
        is_valid.then_some(()).ok_or(DropReason::InvalidMac1)
    }

    /// Returns the cookie reply for the message with the index `sender`, or `None` if its `mac2` is valid.
    pub fn check_mac2(
        &mut self,
        macs: Macs,
        sender: u32,
        (source, channel): (SocketAddr, Option<Channel>),
        now_ms: u64,
    ) -> Result<Option<Vec<u8>>, DropReason> {
        let mut cookie = self.cookie_of(source, channel, now_ms)?;
        if is_mac(&cookie, macs.before_mac2, macs.mac2) {
            return Ok(None);
        }
        let nonce: [u8; 24] = random()?;
        let tag = XChaCha20Poly1305::new(&self.cookie_key.into())
            .encrypt_inout_detached(&nonce.into(), macs.mac1, cookie.as_mut_slice().into())
            .map_err(|_| DropReason::Internal)?;
        Ok(Some([&COOKIE_REPLY[..], &sender.to_le_bytes(), &nonce, &cookie, &tag].concat()))
    }

    /// Deviation: at a UDP relay, the channel is a part of the address.
    fn cookie_of(
        &mut self,
        source: SocketAddr,
        channel: Option<Channel>,
        now_ms: u64,
    ) -> Result<Mac, DropReason> {
        let (secret, _) = match &mut self.secret {
            Some(secret) if now_ms < secret.1 + COOKIE_LIFETIME_MS => secret,
            expired => expired.insert((random()?.into(), now_ms)),
        };
        let ip = match source.ip() {
            IpAddr::V4(ip) => ip.to_ipv6_mapped(),
            IpAddr::V6(ip) => ip,
        };
        let channel = channel.map(Channel::to_bytes).unwrap_or_default();
        mac(secret.as_ref(), &[&ip.octets()[..], &source.port().to_be_bytes(), &channel].concat())
    }
}

/// An identity that a flood cannot forge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Sender {
    /// Proven by a cookie: an IPv4 address, or an IPv6 /64.
    Network(IpAddr),
    /// Authenticated by the relay.
    Relayed(PublicKey),
    /// Many peers share the address of a UDP relay.
    Channel(SocketAddr, Channel),
    /// Knows the index of a pending initiation.
    Responder(u32),
}

impl Sender {
    pub fn at(ip: IpAddr) -> Self {
        Self::Network(match ip {
            IpAddr::V4(_) => ip,
            IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        })
    }
}

/// Detects load, and limits each sender while it lasts.
#[derive(Default)]
pub(super) struct RateLimiter {
    under_load_until_ms: u64,
    second: u64,
    /// Messages in that second. The rate at which this thread processes them bounds its size.
    counts: BTreeMap<Sender, u32>,
}

impl RateLimiter {
    pub fn is_under_load(&mut self, queue_length: usize, now_ms: u64) -> bool {
        if queue_length >= LOAD_QUEUE_LENGTH {
            self.under_load_until_ms = now_ms + LOAD_HOLD_MS;
        }
        now_ms < self.under_load_until_ms
    }

    pub fn admit(&mut self, sender: Sender, now_ms: u64) -> Result<(), DropReason> {
        if self.second != now_ms / 1_000 {
            self.second = now_ms / 1_000;
            self.counts.clear();
        }
        let count = self.counts.entry(sender).or_default();
        *count = count.saturating_add(1);
        (*count <= SENDER_RATE_MAX).then_some(()).ok_or(DropReason::RateLimited)
    }
}
