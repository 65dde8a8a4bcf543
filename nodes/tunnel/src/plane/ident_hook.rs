//! Carries ident messages between a machine and its peers, and diverts the SYNs that depend on them. The messages pass
//! neither a TUN device nor the packet filter, so no firewall or access rule has to allow them.

use super::*;
use crate::packet::{GsoPacket, IdentMessage, SshFlow, VNET_BYTES, deny_reply};
use std::sync::Weak;

/// The threads of the data plane call it, so no method may block.
pub trait IdentHook: Send + Sync + 'static {
    /// Called when the tunnel is up. This port replaces any earlier one.
    fn connect(&self, port: IdentPort);

    /// Receives a message from the session with `peer`. Its IP addresses are unchecked.
    fn receive(&self, peer: PublicKey, message: IdentMessage);

    /// Returns true if the hook takes this SYN from the TUN device. It may transmit the packet later.
    fn hold_syn(&self, flow: SshFlow, packet: Vec<u8>) -> bool;
}

/// Sends the packets of an [`IdentHook`]. They are dropped while the tunnel is down.
#[derive(Clone, Default)]
pub struct IdentPort(Weak<Plane>);

impl IdentPort {
    pub fn send(&self, peer: &PublicKey, message: &IdentMessage) {
        if let Some(plane) = self.0.upgrade()
            && let Some(peer) = plane.peer(peer)
        {
            plane.inject(&message.encode(), Some(&peer));
        }
    }

    /// Returns a held SYN to the transmit path, where the access rules apply to it.
    pub fn transmit(&self, syn: &[u8]) {
        if let Some(plane) = self.0.upgrade() {
            plane.inject(syn, None);
        }
    }

    /// Refuses the connection of a held SYN.
    pub fn reset(&self, syn: &[u8]) {
        if let Some(plane) = self.0.upgrade() {
            plane.drops.add(DropReason::Filtered, 1);
            plane.reply(deny_reply(syn));
        }
    }
}

impl Plane {
    /// Only the first hook of a data plane takes effect.
    pub fn set_ident_hook(self: &Arc<Self>, hook: Arc<dyn IdentHook>) {
        hook.connect(IdentPort(Arc::downgrade(self)));
        let _ = self.ident_hook.set(hook);
    }

    /// Returns true if the hook has consumed this packet from a peer.
    #[inline]
    pub(super) fn receive_ident(&self, peer: &PublicKey, packet: &[u8]) -> bool {
        let Some(message) = IdentMessage::parse(packet) else { return false };
        let Some(hook) = self.ident_hook.get() else { return false };
        let verdict = self.peers().consent.check_ident(peer, &message);
        match verdict {
            Ok(()) => hook.receive(*peer, message),
            Err(reason) => self.drops.add(reason, 1),
        }
        true
    }

    /// Returns true if the hook has consumed this frame from the TUN device.
    pub(super) fn divert_ssh_syn(&self, frame: &[u8]) -> bool {
        let Some(flow) = frame.get(VNET_BYTES..).and_then(SshFlow::of_syn) else { return false };
        let Some(hook) = self.ident_hook.get() else { return false };
        first_packet(frame.to_vec()).is_none_or(|packet| hook.hold_syn(flow, packet))
    }
}

/// The packet has complete checksums.
fn first_packet(mut frame: Vec<u8>) -> Option<Vec<u8>> {
    let frame = GsoPacket::new(&mut frame)?;
    let mut packet = vec![0; frame.length(0)];
    frame.write(0, &mut packet)?;
    Some(packet)
}
