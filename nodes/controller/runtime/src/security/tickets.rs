//! TLS session tickets (RFC 8446, section 4.6.1) that every voter can decrypt and that survive a
//! restart. After a controller restarts, thousands of machines resume instead of doing a full
//! handshake.
//!
//! ```text
//!  session ─► sealed with the cluster key, for one port and one half-day ─► ticket ─► opened in this half-day or the next
//! ```
//! A member without the cluster keys issues process-local tickets. A resumed session still carries
//! the machine's certificate, whose validity is checked on each request.

use crate::base::clock::now_ms;
use crate::base::random::bytes;
use crate::security::cluster_keys::ClusterKeyStore;
use cvlan_core::crypto::seal::ClusterKey;
use cvlan_proto::v1::Sealed;
use rustls::crypto::ring::Ticketer;
use rustls::server::ProducesTickets;
use std::fmt::{Debug, Formatter};
use std::sync::Arc;

const PERIOD_S: u32 = 12 * 3600;
const NONCE: usize = 24;

/// Encrypts and decrypts the session tickets of one port.
pub struct Tickets {
    cluster_keys: Arc<ClusterKeyStore>,
    /// Fallback for process-local tickets.
    own: Arc<dyn ProducesTickets>,
    port: &'static str,
}

impl Tickets {
    /// Tickets are bound to the named port and cannot be decrypted on another.
    pub fn new(
        cluster_keys: Arc<ClusterKeyStore>,
        port: &'static str,
    ) -> Result<Arc<Self>, rustls::Error> {
        Ok(Arc::new(Self { cluster_keys, own: Ticketer::new()?, port }))
    }

    /// A ticket contains its session's certificate, so it becomes invalid when the issuing CA is
    /// retired.
    fn purpose(&self, period: u64) -> String {
        let secrets = self.cluster_keys.get();
        let mark = secrets.as_ref().map_or("", |secrets| secrets.signer.ca().retired_mark());
        format!("cvlan-tls-ticket-v1 {} {period}{mark}", self.port)
    }

    fn seal(&self, key: &ClusterKey, plain: &[u8], now_ms: u64) -> Option<Vec<u8>> {
        let sealed = key.seal(&self.purpose(period(now_ms)), bytes::<NONCE>(), plain).ok()?;
        Some([sealed.nonce, sealed.ciphertext].concat())
    }

    fn open(&self, key: &ClusterKey, ticket: &[u8], now_ms: u64) -> Option<Vec<u8>> {
        let (nonce, ciphertext) = ticket.split_at_checked(NONCE)?;
        let (nonce, ciphertext) = (nonce.to_vec(), ciphertext.to_vec());
        let sealed = Sealed { key_id: key.id.clone(), nonce, ciphertext };
        let now = period(now_ms);
        [now, now.saturating_sub(1)]
            .into_iter()
            .find_map(|period| key.open(&self.purpose(period), &sealed).ok())
    }
}

fn period(now_ms: u64) -> u64 {
    now_ms / 1000 / u64::from(PERIOD_S)
}

impl Debug for Tickets {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "Tickets({})", self.port)
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        PERIOD_S
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        match self.cluster_keys.get() {
            Some(secrets) => self.seal(&secrets.cluster, plain, now_ms()),
            None => self.own.encrypt(plain),
        }
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        let secrets = self.cluster_keys.get();
        let opened = secrets.and_then(|secrets| self.open(&secrets.cluster, ticket, now_ms()));
        opened.or_else(|| self.own.decrypt(ticket))
    }
}

#[cfg(test)]
mod tests {
    use crate::security::tickets::*;

    #[test]
    fn ticket_is_valid_on_every_voter_for_its_port_and_period() {
        let tickets = |port| Tickets::new(Arc::default(), port).unwrap();
        let key = |byte| ClusterKey::new("k", [byte; 32]);
        let (now, period_ms) = (1_700_000_000_000, u64::from(PERIOD_S) * 1000);
        let ticket = tickets("agent").seal(&key(1), b"session", now).unwrap();
        for (what, port, key, at, opens) in [
            ("another process", "agent", key(1), now, true),
            ("the next period", "agent", key(1), now + period_ms, true),
            ("too late", "agent", key(1), now + 2 * period_ms, false),
            ("another port", "admin", key(1), now, false),
            ("another cluster", "agent", key(2), now, false),
        ] {
            let opened = tickets(port).open(&key, &ticket, at);
            assert_eq!(opened.as_deref(), opens.then_some(&b"session"[..]), "{what}");
        }
        assert_eq!(tickets("agent").open(&key(1), b"short", now), None);
        // A member without the cluster's keys.
        let follower = tickets("agent");
        let own = follower.encrypt(b"session").unwrap();
        assert_eq!(follower.decrypt(&own).as_deref(), Some(&b"session"[..]));
        assert_eq!(tickets("agent").decrypt(&own), None);
    }
}
