//! Checks each packet against the limits that the machine's root has set: after its decryption, and before its encryption.

use super::batch::Batch;
use super::*;
use crate::Consent;
use crate::packet::{Content, IdentMessage, VNET_BYTES, addresses, content, reject_route_reply};
use std::net::{IpAddr, Ipv4Addr};

/// Maximum number of [`LockDrop`] records.
const LOCK_DROPS_MAX: usize = 16;
/// Maximum number of refusals for one series of received packets.
pub(super) const REFUSALS_MAX: usize = 256;
const ICMP_BURST: u64 = 50;

/// Packets between two addresses that the lock has refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockDrop {
    pub from: IpAddr,
    pub to: IpAddr,
    /// The protocol and the destination port of the first packet.
    pub port: String,
    pub packets: u64,
    /// The [`crate::uptime_ms`] of the last packet.
    pub last_ms: u64,
}

impl Plane {
    pub fn set_consent(&self, consent: Consent) {
        self.change_table(|table| table.consent = consent);
    }

    /// Call this between receiving a batch and checking it, so that no packet reaches a network that the machine has just joined.
    pub(super) fn refresh_own_networks(&self) {
        let closed = self.peers().consent.closed.clone();
        closed.iter().for_each(|it| it.own.refresh());
    }

    /// The latest first.
    pub fn lock_drops(&self) -> Vec<LockDrop> {
        self.lock_drops.lock().clone()
    }

    /// Encrypts a frame that this process has generated, or that has waited for a session.
    pub(super) fn seal_with_consent(
        &self,
        peer: &Arc<PeerState>,
        frame: &mut [u8],
        batch: &mut Batch,
    ) {
        let packet = frame.get(VNET_BYTES..).unwrap_or_default();
        let verdict = match (IdentMessage::parse(packet), addresses(packet)) {
            (Some(message), _) => self.peers().consent.check_ident(&peer.key, &message),
            (None, Some((source, to, _))) => self.peers().consent.check(&peer.key, to, source),
            (None, None) => Err(DropReason::InvalidPacket),
        };
        match verdict {
            Ok(()) => self.seal_for(peer, frame, batch),
            Err(reason) => self.drops.add(reason, 1),
        }
    }

    /// Builds the TCP reset or ICMP error for a packet without consent, so that the peer's program can try another
    /// address at once. A key that the lock omits gets no reply.
    #[cold]
    pub(super) fn build_refusal(&self, peer: &PeerState, packet: &[u8]) -> Option<Vec<u8>> {
        let (source, to, _) = addresses(packet)?;
        let table = self.peers();
        let is_listed = table.consent.lock.as_ref().is_none_or(|lock| lock.has_key(&peer.key));
        let is_unicast = !to.is_multicast() && to != Ipv4Addr::BROADCAST && !source.is_multicast();
        if !is_listed || !is_unicast || !table.is_source_of(source, peer) {
            return None;
        }
        let is_tcp = matches!(content(packet)?, Content::Tcp { .. });
        (is_tcp || self.take_icmp_token()).then(|| reject_route_reply(packet))?
    }

    /// Limits ICMP errors to one for each millisecond, after a burst (RFC 4443, 2.4).
    fn take_icmp_token(&self) -> bool {
        let now_ms = self.now_ms();
        let take = |full_at_ms: u64| {
            (full_at_ms < now_ms + ICMP_BURST).then(|| full_at_ms.max(now_ms) + 1)
        };
        self.icmp_bucket_full_ms.fetch_update(Relaxed, Relaxed, take).is_ok()
    }

    /// These are the only packets that leave with an unlisted address. They contain nothing but the peer's own data.
    #[cold]
    pub(super) fn send_refusals(&self, peer: &Arc<PeerState>, refusals: &[Vec<u8>]) {
        let mut batch = Batch::default();
        for refusal in refusals {
            self.seal_for(peer, &mut [&[0; VNET_BYTES], refusal.as_slice()].concat(), &mut batch);
        }
        self.flush(&mut batch);
    }

    #[cold]
    pub(super) fn record_lock_drop(&self, reason: DropReason, packet: &[u8]) {
        let (DropReason::Locked, Some((from, to, _))) = (reason, addresses(packet)) else { return };
        let mut drops = self.lock_drops.lock();
        let earlier = match drops.iter().position(|it| it.from == from && it.to == to) {
            Some(at) => drops.remove(at),
            None => LockDrop { from, to, port: describe_port(packet), packets: 0, last_ms: 0 },
        };
        drops.truncate(LOCK_DROPS_MAX - 1);
        drops.insert(
            0,
            LockDrop { packets: earlier.packets + 1, last_ms: self.now_ms(), ..earlier },
        );
    }
}

fn describe_port(packet: &[u8]) -> String {
    match content(packet) {
        Some(Content::Tcp { to, .. }) => format!("tcp/{to}"),
        Some(Content::Udp { to, .. }) => format!("udp/{to}"),
        Some(Content::Ping { .. } | Content::Error) => "icmp".to_owned(),
        _ => "ip".to_owned(),
    }
}
