//! Checks each packet against the limits that the machine's root has set: after its decryption, and before its encryption.

use super::batch::Batch;
use super::*;
use crate::Consent;
use crate::packet::{Content, IdentMessage, VNET_BYTES, addresses, content};
use std::net::IpAddr;

/// Maximum number of [`LockDrop`] records.
const LOCK_DROPS_MAX: usize = 16;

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
    /// Takes effect with the next batch of packets.
    pub fn set_consent(&self, consent: Consent) {
        self.peers_write().consent = consent;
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
