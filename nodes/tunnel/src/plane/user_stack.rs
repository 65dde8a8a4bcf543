//! The TCP/IP stack of a machine without a TUN device. It runs in this process, and has the place of the kernel's.

use super::batch::Batch;
use super::*;
use crate::bounds::InBounds;
use crate::packet::{VNET_BYTES, header_write};
use cvlan_system::routing::RoutingPlan;
use std::sync::Weak;

/// Takes the packets for this machine. The tunnel calls it from several threads.
pub trait UserStack: Send + Sync + 'static {
    /// Takes packets of peers that the access rules let pass.
    fn receive(&self, packets: &[&[u8]]);

    /// Takes the answer to a packet that does not leave. [`PacketPort::send`] calls this, so it must not wait for the
    /// stack.
    fn refused(&self, answer: Vec<u8>);

    /// The tunnel is up. Packets leave through this port until the next one comes.
    fn connect(&self, port: PacketPort);

    /// The machine's addresses in the CVLAN, and which packets belong into the tunnel. Connections of an address that the
    /// machine does not have any more end. `networks`: those that the machine is on without the tunnel.
    fn routing_set(&self, plan: RoutingPlan, networks: &[IpNet]);
}

/// Takes packets of this machine into the tunnel. Those for one peer leave together.
pub struct PacketPort {
    plane: Weak<Plane>,
    frame: Vec<u8>,
    batch: Batch,
}

impl PacketPort {
    pub(crate) fn new(plane: &Arc<Plane>) -> Self {
        Self { plane: Arc::downgrade(plane), frame: Vec::new(), batch: Batch::default() }
    }

    /// Sends an IP packet of `length` bytes that `write` writes, without the checksum of TCP. The tunnel cuts a TCP packet
    /// into packets with a payload of `each` bytes. What does not leave is lost, as on a full link.
    pub fn send<R>(
        &mut self,
        length: usize,
        each: Option<u16>,
        write: impl FnOnce(&mut [u8]) -> R,
    ) -> R {
        let end = VNET_BYTES + length;
        if self.frame.len() < end {
            self.frame.resize(end, 0);
        }
        let frame = self.frame.in_bounds_mut(..end);
        let written = write(frame.in_bounds_mut(VNET_BYTES..));
        if let (Some(()), Some(plane)) = (header_write(frame, each), self.plane.upgrade()) {
            plane.seal(frame, &mut self.batch);
        }
        written
    }

    /// Sends what still waits for more packets.
    pub fn flush(&mut self) {
        if let Some(plane) = self.plane.upgrade() {
            plane.flush(&mut self.batch);
        }
    }
}
