//! The interface to the userspace TCP/IP stack, which replaces the kernel's on a machine without a
//! TUN device.

use super::barrier::Generation;
use super::batch::Batch;
use super::*;
use crate::bounds::InBounds;
use crate::packet::{VNET_BYTES, write_vnet_header};
use cvlan_system::routing::RoutingPlan;
use std::sync::Weak;

/// Receives the packets for this machine. The tunnel calls it from several threads.
pub trait UserStack: Send + Sync + 'static {
    /// Receives packets from peers that the access rules allow.
    fn receive(&self, packets: &[&[u8]]);

    /// Receives the error reply to a dropped outbound packet. [`PacketPort::send`] calls this, so
    /// it must not block on the stack.
    fn receive_error_reply(&self, reply: Vec<u8>);

    /// Called when the tunnel is up. Packets are sent through this port until another one replaces
    /// it.
    fn connect(&self, port: PacketPort);

    /// Sets the machine's CVLAN addresses and the routes into the tunnel. Connections on a removed
    /// address are closed. `networks` are the machine's local networks.
    fn set_routing(&self, plan: RoutingPlan, networks: &[IpNet]);
}

/// Injects this machine's packets into the tunnel. Packets for one peer are batched.
pub struct PacketPort {
    plane: Weak<Plane>,
    frame: Vec<u8>,
    batch: Batch,
    /// When the batch was checked. It stays pending between calls, outside the gate.
    checked: Generation,
    gate: Gate,
}

impl PacketPort {
    pub(crate) fn new(plane: &Arc<Plane>) -> Self {
        Self {
            plane: Arc::downgrade(plane),
            frame: Vec::new(),
            batch: Batch::default(),
            checked: Generation::default(),
            gate: plane.barrier.add_gate(),
        }
    }

    /// Sends an IP packet of `length` bytes, which `write` fills in except for the TCP checksum.
    /// The tunnel splits a TCP packet into segments of `segment_size` payload bytes. Unsendable
    /// packets are dropped, as on a congested link.
    pub fn send<R>(
        &mut self,
        length: usize,
        segment_size: Option<u16>,
        write: impl FnOnce(&mut [u8]) -> R,
    ) -> R {
        let end = VNET_BYTES + length;
        if self.frame.len() < end {
            self.frame.resize(end, 0);
        }
        let frame = self.frame.in_bounds_mut(..end);
        let written = write(frame.in_bounds_mut(VNET_BYTES..));
        if let (Some(()), Some(plane)) =
            (write_vnet_header(frame, segment_size), self.plane.upgrade())
        {
            self.gate.run(|| {
                plane.drop_if_outdated(&mut self.batch, self.checked);
                self.checked = plane.barrier.generation();
                plane.seal(frame, &mut self.batch);
                if !plane.barrier.is_current(self.checked) {
                    plane.flush(&mut self.batch);
                }
            });
        }
        written
    }

    /// Sends the pending batch.
    pub fn flush(&mut self) {
        if let Some(plane) = self.plane.upgrade() {
            self.gate.run(|| {
                plane.drop_if_outdated(&mut self.batch, self.checked);
                plane.flush(&mut self.batch);
            });
        }
    }
}

impl Plane {
    /// An encrypted batch cannot be checked again, so it is lost if a change has overtaken it.
    fn drop_if_outdated(&self, batch: &mut Batch, checked: Generation) {
        if !self.barrier.is_current(checked)
            && let Some((_, datagrams, segment_size)) = batch.take_datagrams()
        {
            self.drops.add(DropReason::SendFailed, datagrams.len().div_ceil(segment_size.max(1)));
        }
    }
}
