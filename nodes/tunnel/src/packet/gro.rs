//! Coalesces consecutive packets of one connection into a single GRO packet for the kernel.

use super::*;
use crate::bounds::InBounds;
use std::ops::Range;

/// Maximum number of segments that Linux accepts in one GRO packet.
pub(crate) const PACKETS_MAX: usize = 64;
const BYTES_MAX: usize = u16::MAX as usize;

/// The protocols whose packets are coalesced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroProtocols {
    pub tcp: bool,
    pub udp: bool,
}

/// The offsets of a packet's transport header and payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct PacketLayout {
    transport: usize,
    payload: usize,
    is_tcp: bool,
}

/// Packets of one connection. Add some, write [`GroBatch::finish`] and [`GroBatch::parts`], then [`GroBatch::clear`].
#[derive(Default)]
pub(crate) struct GroBatch {
    /// The ranges of the packets in the buffer.
    packets: Vec<Range<usize>>,
    /// `None` if the first packet cannot be coalesced.
    layout: Option<PacketLayout>,
    /// Another packet may follow.
    is_open: bool,
    /// Payload length of every packet except the last.
    segment_size: usize,
    /// Total length of the coalesced packet, including its headers.
    length: usize,
    next_sequence: u32,
    push_flag: u8,
    /// The first packet's original headers.
    headers: Vec<u8>,
}

impl GroBatch {
    /// Adds the packet at `range`. Returns false if it does not continue the batch, which must then
    /// be written first.
    pub fn add(&mut self, buffer: &[u8], range: Range<usize>, protocols: GroProtocols) -> bool {
        let packet = buffer.in_bounds(range.clone());
        let layout = PacketLayout::of(packet, protocols);
        let Some(first) = self.packets.first() else {
            self.begin(packet, layout);
            self.packets.push(range);
            return true;
        };
        let first = buffer.in_bounds(first.clone());
        let Some(layout) = layout.filter(|layout| self.continues(first, packet, *layout)) else {
            return false;
        };
        let size = packet.len() - layout.payload;
        self.length += size;
        self.next_sequence = self.next_sequence.wrapping_add(size as u32);
        self.push_flag = layout.push_flag(packet);
        self.is_open = size == self.segment_size && self.push_flag == 0;
        self.packets.push(range);
        true
    }

    pub fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    /// The first packet, and the volume of those that joined it; `None` if none did.
    pub fn merged<'b>(&self, buffer: &'b [u8]) -> Option<(&'b [u8], Volume)> {
        let (first, rest) = self.packets.split_first().filter(|(_, rest)| !rest.is_empty())?;
        let bytes = self.length - first.len() + rest.len() * self.layout?.payload;
        let volume = Volume { packets: rest.len() as u64, bytes: bytes as u64 };
        Some((buffer.get(first.clone())?, volume))
    }

    fn begin(&mut self, packet: &[u8], layout: Option<PacketLayout>) {
        (self.layout, self.length) = (layout, packet.len());
        let Some(layout) = layout else {
            self.is_open = false;
            return;
        };
        self.segment_size = packet.len() - layout.payload;
        let sequence = u32_at(packet, layout.transport + 4).unwrap_or_default();
        self.next_sequence = sequence.wrapping_add(self.segment_size as u32);
        self.push_flag = layout.push_flag(packet);
        self.is_open = self.push_flag == 0;
    }

    fn continues(&self, first: &[u8], packet: &[u8], layout: PacketLayout) -> bool {
        let size = packet.len() - layout.payload;
        self.is_open
            && self.layout == Some(layout)
            && size <= self.segment_size
            && self.packets.len() < PACKETS_MAX
            && self.length + size <= BYTES_MAX
            && layout.is_same_connection(first, packet)
            && (!layout.is_tcp || u32_at(packet, layout.transport + 4) == Some(self.next_sequence))
    }

    /// Rewrites the first packet's headers to cover the whole batch. Returns the virtio-net header,
    /// or `None` if the batch is empty.
    pub fn finish(&mut self, buffer: &mut [u8]) -> Option<[u8; VNET_BYTES]> {
        let first = self.packets.first()?.clone();
        let Some(layout) = self.layout.filter(|_| self.packets.len() > 1) else {
            return Some([0; VNET_BYTES]);
        };
        let headers = buffer.get_mut(first)?.get_mut(..layout.payload)?;
        self.headers.clear();
        self.headers.extend_from_slice(headers);
        let (ip, l4) = headers.split_at_mut_checked(layout.transport)?;
        set_ip_length(ip, self.length, None)?;
        let length = self.length - layout.transport;
        let (protocol, checksum) = if layout.is_tcp {
            *l4.get_mut(13)? |= self.push_flag;
            (PROTOCOL_TCP, CHECKSUM_TCP)
        } else {
            set_u16(l4, 4, u16::try_from(length).ok()?)?;
            (PROTOCOL_UDP, CHECKSUM_UDP)
        };
        // The kernel completes the checksum.
        set_u16(l4, checksum, fold_checksum(pseudo_sum(ip, protocol, length)?))?;
        let kind = match (layout.is_tcp, layout.transport) {
            (true, IPV4_BYTES) => GSO_TCPV4,
            (true, _) => GSO_TCPV6,
            (false, _) => GSO_UDP_L4,
        };
        let [a, b, c, d] = [layout.payload, self.segment_size, layout.transport, checksum]
            .map(|field| (field as u16).to_ne_bytes());
        Some([NEEDS_CHECKSUM, kind, a[0], a[1], b[0], b[1], c[0], c[1], d[0], d[1]])
    }

    /// The slices of the GRO packet: the first packet, then the payloads of the others.
    pub fn parts<'a>(&'a self, buffer: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let payload = self.layout.map_or(0, |layout| layout.payload);
        self.packets.iter().enumerate().map(move |(n, range)| {
            let from = range.start + if n == 0 { 0 } else { payload };
            buffer.in_bounds(from..range.end)
        })
    }

    /// Undoes [`GroBatch::finish`] if the kernel rejects the GRO packet. Returns the individual packets.
    pub fn split(&mut self, buffer: &mut [u8]) -> Vec<Range<usize>> {
        let first = self.packets.first().and_then(|first| buffer.get_mut(first.clone()));
        if let Some(headers) = first.and_then(|first| first.get_mut(..self.headers.len())) {
            headers.copy_from_slice(&self.headers);
        }
        self.packets.clone()
    }

    /// Returns true if the batch holds TCP packets that can be coalesced.
    pub fn is_tcp(&self) -> bool {
        self.layout.is_some_and(|layout| layout.is_tcp)
    }

    pub fn clear(&mut self) {
        self.packets.clear();
        self.headers.clear();
    }
}

impl PacketLayout {
    /// Returns `None` if the packet cannot be coalesced: options, fragments, urgent data or a bad
    /// checksum.
    fn of(packet: &[u8], protocols: GroProtocols) -> Option<Self> {
        let (transport, protocol) = match packet.first()? {
            // No options, and not a fragment.
            0x45 if packet.get(6)? & 0x3f == 0 && *packet.get(7)? == 0 => {
                (IPV4_BYTES, *packet.get(9)?)
            }
            first if first >> 4 == 6 => (IPV6_BYTES, *packet.get(6)?),
            _ => return None,
        };
        let l4 = packet.get(transport..)?;
        let layout = match protocol {
            PROTOCOL_TCP if protocols.tcp && l4.get(13)? & !PUSH == ACK => {
                let payload = transport + usize::from(l4.get(12)? >> 4) * 4;
                Self { transport, payload, is_tcp: true }
            }
            PROTOCOL_UDP if protocols.udp && u16_at(l4, CHECKSUM_UDP)? != 0 => {
                Self { transport, payload: transport + UDP_BYTES, is_tcp: false }
            }
            _ => return None,
        };
        let has_full_headers =
            layout.payload >= transport + if layout.is_tcp { TCP_BYTES } else { UDP_BYTES };
        // The kernel would replace a bad checksum with a valid one.
        let ip = packet.get(..transport)?;
        let has_valid_checksums = l4.len() <= BYTES_MAX
            && (transport == IPV6_BYTES || fold_checksum(checksum_no_fold(ip, 0)) == u16::MAX)
            && fold_checksum(checksum_no_fold(l4, pseudo_sum(ip, protocol, l4.len())?)) == u16::MAX;
        (has_full_headers && has_valid_checksums && packet.len() > layout.payload).then_some(layout)
    }

    fn push_flag(self, packet: &[u8]) -> u8 {
        let flags = packet.get(self.transport + 13).filter(|_| self.is_tcp);
        flags.map_or(0, |flags| flags & PUSH)
    }

    /// Returns true if the headers are equal, except for lengths, checksums, sequence numbers and
    /// identifications.
    fn is_same_connection(self, a: &[u8], b: &[u8]) -> bool {
        let same = |from: usize, to: usize| a.get(from..to) == b.get(from..to);
        let ip = if self.transport == IPV4_BYTES {
            same(0, 2) && same(6, 10) && same(12, IPV4_BYTES)
        } else {
            same(0, 4) && same(6, IPV6_BYTES)
        };
        let l4 = self.transport;
        let tcp = || same(l4 + 8, l4 + 13) && same(l4 + 14, l4 + 16) && same(l4 + 18, self.payload);
        ip && same(l4, l4 + 4) && (!self.is_tcp || tcp())
    }
}
