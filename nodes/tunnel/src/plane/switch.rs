//! The interface between a hub's data plane and the switch that decides about its packets.

use super::Plane;
use crate::{PublicKey, Volume};
use std::sync::Weak;

/// A hub's verdict on a packet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Forward to the peer that owns the destination address.
    Forward,
    /// Forward to this peer, regardless of the destination.
    ForwardTo(PublicKey),
    /// Send this reply instead.
    Reply(Vec<u8>),
    Drop,
}

/// Decides how to forward packets. Each packet's source address has been verified against the
/// sending peer.
pub trait Switch: Send + Sync + 'static {
    /// Returns the verdict for an IP packet. Several threads call it for every packet, so it must not block.
    fn pass(&self, packet: &[u8]) -> Verdict;

    /// Returns the current verdict for a packet that has passed before, and was counted then.
    fn pass_again(&self, packet: &[u8]) -> Verdict {
        self.pass(packet)
    }

    /// Counts further packets of the same flow, which the hub forwards on the verdict of `packet`.
    fn count(&self, _packet: &[u8], _further: Volume) {}

    /// Called when the hub comes up. Until it goes down, responses too slow for [`Switch::pass`]
    /// can be sent through the outlet.
    fn connect(&self, outlet: Outlet) {
        drop(outlet);
    }
}

/// Injects packets that the gateway itself originates.
#[derive(Clone)]
pub struct Outlet(pub(crate) Weak<Plane>);

impl Outlet {
    /// Sends an IP packet to the peer that owns its destination address.
    pub fn send(&self, packet: &[u8]) {
        if let Some(plane) = self.0.upgrade() {
            plane.inject(packet, None);
        }
    }
}
