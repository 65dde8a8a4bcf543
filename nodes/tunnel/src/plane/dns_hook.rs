//! Diverts this machine's DNS packets from the transmit path to a server in this process.

use super::*;
use crate::packet::{DnsFlow, GsoPacket, VNET_BYTES};
use std::sync::Weak;

/// A DNS server inside the TUN device. The transmit thread calls it, so no method may block.
pub trait DnsHook: Send + Sync + 'static {
    /// Returns true if the server handles this flow. Other packets go to the peers.
    fn claims(&self, flow: DnsFlow) -> bool;

    /// Receives a single IP packet of a claimed flow, with complete checksums.
    fn receive(&self, packet: Vec<u8>);

    /// Called when the device is up. This port replaces any earlier one.
    fn connect(&self, port: DevicePort);
}

/// Sends the packets of a [`DnsHook`]. They are dropped while the device is down.
#[derive(Clone, Default)]
pub struct DevicePort(Weak<Plane>);

impl DevicePort {
    /// Delivers an IP packet to this machine, as if it had arrived through the tunnel.
    pub fn deliver(&self, packet: Vec<u8>) {
        if let Some(plane) = self.0.upgrade() {
            plane.reply(Some(packet));
        }
    }

    /// Returns a claimed packet to the transmit path, where the access rules apply to it.
    pub fn transmit(&self, packet: &[u8]) {
        if let Some(plane) = self.0.upgrade() {
            plane.inject(packet, None);
        }
    }
}

impl Plane {
    /// Only the first hook of a data plane takes effect.
    pub fn dns_hook_set(self: &Arc<Self>, hook: Arc<dyn DnsHook>) {
        hook.connect(DevicePort(Arc::downgrade(self)));
        let _ = self.dns_hook.set(hook);
    }

    /// Returns true if the hook has consumed this frame from the TUN device.
    pub(super) fn divert_dns(&self, frame: &mut [u8]) -> bool {
        let flow = frame.get(VNET_BYTES..).and_then(DnsFlow::of);
        let Some(hook) = flow.and_then(|flow| self.dns_hook.get().filter(|hook| hook.claims(flow)))
        else {
            return false;
        };
        let Some(frame) = GsoPacket::new(frame) else {
            self.drops.add(DropReason::InvalidPacket, 1);
            return true;
        };
        for n in 0..frame.count() {
            let mut packet = vec![0; frame.length(n)];
            match frame.write(n, &mut packet) {
                Some(()) => hook.receive(packet),
                None => self.drops.add(DropReason::InvalidPacket, 1),
            }
        }
        true
    }
}
