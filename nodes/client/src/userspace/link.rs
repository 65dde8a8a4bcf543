//! Connects smoltcp to the tunnel. The segments of each connection pass through its [`Sender`].

use super::segment::Segment;
use super::sender::Sender;
use cvlan_tunnel::{MTU_MIN, PacketPort};
use smoltcp::iface::SocketHandle;
use smoltcp::phy::{
    Checksum, Device, DeviceCapabilities, Medium, RxToken, SegmentationCapabilities, TxToken,
};
use smoltcp::time::Instant as Time;
use smoltcp::wire::{TcpControl, TcpRepr, TcpSeqNumber};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::sync::Arc;
use tokio::sync::Notify;

/// Maximum size of a packet that smoltcp may write.
const GSO_PACKET_BYTES: usize = 65_535;

/// The local and remote address of a connection.
pub(super) type FlowKey = (SocketAddr, SocketAddr);

/// A sink for IP packets: the tunnel, or a simulated link.
pub(super) trait PacketSink: Send {
    /// See [`PacketPort::send`].
    fn send_packet(
        &mut self,
        length: usize,
        segment_size: Option<u16>,
        write: &mut dyn FnMut(&mut [u8]),
    );

    /// See [`PacketPort::flush`].
    fn flush_packets(&mut self) {}
}

impl PacketSink for PacketPort {
    fn send_packet(
        &mut self,
        length: usize,
        segment_size: Option<u16>,
        write: &mut dyn FnMut(&mut [u8]),
    ) {
        self.send(length, segment_size, write);
    }

    fn flush_packets(&mut self) {
        self.flush();
    }
}

/// Per-connection state that smoltcp does not track.
pub(super) struct Flow {
    pub handle: SocketHandle,
    pub sender: Sender,
    /// Notified when the stack aborts the connection.
    pub aborted: Arc<Notify>,
    /// When the peer last sent anything but a reset.
    pub last_seen: Time,
    pub is_reset: bool,
    /// The ACK number for the peer's FIN.
    pub fin_ack: Option<TcpSeqNumber>,
}

impl Flow {
    /// Inspects a segment from the peer before smoltcp processes it.
    pub fn observe(&mut self, now: Time, tcp: &TcpRepr<'_>) {
        if tcp.control == TcpControl::Rst {
            self.is_reset = true;
            return;
        }
        if tcp.control == TcpControl::Fin {
            self.fin_ack = Some(tcp.seq_number + tcp.segment_len());
        }
        self.last_seen = now;
        self.sender.observe(now, tcp);
    }

    /// The ACK of the peer's FIN, once it has been sent.
    pub fn final_ack(&self) -> Option<TcpRepr<'static>> {
        self.sender.last_ack().filter(|ack| ack.ack_number == self.fin_ack)
    }
}

/// The transmit path from smoltcp to the tunnel.
#[derive(Default)]
pub(super) struct Egress {
    /// `None` before the tunnel is up.
    pub sink: Option<Box<dyn PacketSink>>,
    pub flows: BTreeMap<FlowKey, Flow>,
    /// smoltcp writes its packets here.
    scratch: Vec<u8>,
}

impl Egress {
    /// Sends a segment of at most one MSS.
    pub fn send_segment(&mut self, segment: &Segment<'_>) {
        if let Some(sink) = &mut self.sink {
            sink.send_packet(segment.packet_len(), None, &mut |packet| _ = segment.emit(packet));
        }
    }

    /// Sends the pending segments of all open sockets. Returns the earliest sender timer.
    pub fn transmit(&mut self, now: Time, is_open: impl Fn(SocketHandle) -> bool) -> Option<Time> {
        let sink = self.sink.as_mut()?;
        let mut due = None;
        for (&(from, to), Flow { sender, handle, .. }) in &mut self.flows {
            if !is_open(*handle) {
                continue;
            }
            sender.run_timers(now);
            while let Some((tcp, payload)) = sender.next_segment(now) {
                let segment = Segment { from, to, tcp };
                let segment_size =
                    u16::try_from(sender.mss()).ok().filter(|_| payload.len() > sender.mss());
                let mut write =
                    |packet: &mut [u8]| sender.read(payload.start, segment.emit(packet));
                sink.send_packet(segment.packet_len() + payload.len(), segment_size, &mut write);
            }
            due = sender.due().into_iter().chain(due).min();
        }
        sink.flush_packets();
        due
    }

    /// Handles a packet that smoltcp has written.
    fn forward(&mut self, now: Time, packet: &[u8]) {
        if let Some(mut segment) = Segment::parse(packet)
            && let Some(flow) = self.flows.get_mut(&(segment.from, segment.to))
        {
            if let Some(seq) = flow.sender.accept(now, &segment.tcp) {
                segment.tcp.seq_number = seq;
                self.send_segment(&segment);
            }
        } else if let Some(sink) = &mut self.sink {
            sink.send_packet(packet.len(), None, &mut |frame| frame.copy_from_slice(packet));
        }
    }
}

/// The device that smoltcp polls.
pub(super) struct Link<'a> {
    /// An inbound packet for smoltcp to receive.
    pub received: Option<&'a [u8]>,
    pub egress: &'a mut Egress,
}

pub(super) struct LinkRxToken<'a>(&'a [u8]);

pub(super) struct LinkTxToken<'a>(&'a mut Egress, Time);

impl Device for Link<'_> {
    type RxToken<'a>
        = LinkRxToken<'a>
    where
        Self: 'a;
    type TxToken<'a>
        = LinkTxToken<'a>
    where
        Self: 'a;

    fn receive(&mut self, now: Time) -> Option<(LinkRxToken<'_>, LinkTxToken<'_>)> {
        let received = self.received.take()?;
        Some((LinkRxToken(received), LinkTxToken(self.egress, now)))
    }

    fn transmit(&mut self, now: Time) -> Option<LinkTxToken<'_>> {
        Some(LinkTxToken(self.egress, now))
    }

    fn capabilities(&self) -> DeviceCapabilities {
        let mut capabilities = DeviceCapabilities::default();
        capabilities.medium = Medium::Ip;
        // smoltcp has no path MTU discovery, so use the size that every path supports.
        capabilities.max_transmission_unit = usize::from(MTU_MIN);
        // The tunnel computes the checksums of outgoing packets.
        capabilities.checksum.tcp = Checksum::Rx;
        let mut segmentation = SegmentationCapabilities::default();
        // smoltcp 0.14 drops IPv6 GSO packets.
        segmentation.tcpv4 = NonZeroUsize::new(GSO_PACKET_BYTES);
        capabilities.segmentation = segmentation;
        capabilities
    }
}

impl RxToken for LinkRxToken<'_> {
    fn consume<R, F: FnOnce(&[u8]) -> R>(self, read: F) -> R {
        read(self.0)
    }
}

impl TxToken for LinkTxToken<'_> {
    fn consume<R, F: FnOnce(&mut [u8]) -> R>(self, length: usize, write: F) -> R {
        let Self(egress, now) = self;
        let mut scratch = std::mem::take(&mut egress.scratch);
        if scratch.len() < length {
            scratch.resize(length, 0);
        }
        let packet = scratch.get_mut(..length).unwrap_or_default();
        let written = write(packet);
        egress.forward(now, packet);
        egress.scratch = scratch;
        written
    }
}
