//! Coalesces consecutive packets of one connection into a single GRO packet for the kernel.

use super::*;
use crate::bounds::InBounds;
use std::ops::Range;

/// Maximum number of segments that Linux accepts in one GRO packet.
pub(crate) const PACKETS_MAX: usize = 64;
const BYTES_MAX: usize = u16::MAX as usize;

/// The protocols whose packets are coalesced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Merges {
    pub tcp: bool,
    pub udp: bool,
}

/// The offsets of a packet's transport header and payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shape {
    transport: usize,
    payload: usize,
    is_tcp: bool,
}

/// Packets of one connection. Add some, write [`Run::finish`] and [`Run::parts`], then [`Run::clear`].
#[derive(Default)]
pub(crate) struct Run {
    /// The ranges of the packets in the buffer.
    packets: Vec<Range<usize>>,
    /// `None` if the first packet cannot be coalesced.
    shape: Option<Shape>,
    /// Another packet may follow.
    is_open: bool,
    /// Payload length of every packet except the last.
    each: usize,
    /// Total length of the coalesced packet, including its headers.
    length: usize,
    next_sequence: u32,
    push: u8,
    /// The first packet's original headers.
    headers: Vec<u8>,
}

impl Run {
    /// Adds the packet at `range`. Returns false if it does not continue the batch, which must then
    /// be written first.
    pub fn add(&mut self, buffer: &[u8], place: Range<usize>, merges: Merges) -> bool {
        let packet = buffer.in_bounds(place.clone());
        let shape = Shape::of(packet, merges);
        let Some(first) = self.packets.first() else {
            self.begin(packet, shape);
            self.packets.push(place);
            return true;
        };
        let first = buffer.in_bounds(first.clone());
        let Some(shape) = shape.filter(|shape| self.continues(first, packet, *shape)) else {
            return false;
        };
        let size = packet.len() - shape.payload;
        self.length += size;
        self.next_sequence = self.next_sequence.wrapping_add(size as u32);
        self.push = shape.push(packet);
        self.is_open = size == self.each && self.push == 0;
        self.packets.push(place);
        true
    }

    pub fn is_empty(&self) -> bool {
        self.packets.is_empty()
    }

    fn begin(&mut self, packet: &[u8], shape: Option<Shape>) {
        (self.shape, self.length) = (shape, packet.len());
        let Some(shape) = shape else {
            self.is_open = false;
            return;
        };
        self.each = packet.len() - shape.payload;
        let sequence = u32_at(packet, shape.transport + 4).unwrap_or_default();
        self.next_sequence = sequence.wrapping_add(self.each as u32);
        self.push = shape.push(packet);
        self.is_open = self.push == 0;
    }

    fn continues(&self, first: &[u8], packet: &[u8], shape: Shape) -> bool {
        let size = packet.len() - shape.payload;
        self.is_open
            && self.shape == Some(shape)
            && size <= self.each
            && self.packets.len() < PACKETS_MAX
            && self.length + size <= BYTES_MAX
            && shape.is_same_connection(first, packet)
            && (!shape.is_tcp || u32_at(packet, shape.transport + 4) == Some(self.next_sequence))
    }

    /// Rewrites the first packet's headers to cover the whole batch. Returns the virtio-net header,
    /// or `None` if the batch is empty.
    pub fn finish(&mut self, buffer: &mut [u8]) -> Option<[u8; VNET_BYTES]> {
        let first = self.packets.first()?.clone();
        let Some(shape) = self.shape.filter(|_| self.packets.len() > 1) else {
            return Some([0; VNET_BYTES]);
        };
        let headers = buffer.get_mut(first)?.get_mut(..shape.payload)?;
        self.headers.clear();
        self.headers.extend_from_slice(headers);
        let (ip, own) = headers.split_at_mut_checked(shape.transport)?;
        ip_length_set(ip, self.length, None)?;
        let length = self.length - shape.transport;
        let (protocol, checksum) = if shape.is_tcp {
            *own.get_mut(13)? |= self.push;
            (PROTOCOL_TCP, CHECKSUM_TCP)
        } else {
            u16_set(own, 4, u16::try_from(length).ok()?)?;
            (PROTOCOL_UDP, CHECKSUM_UDP)
        };
        // The kernel completes the checksum.
        u16_set(own, checksum, folded(pseudo_sum(ip, protocol, length)?))?;
        let kind = match (shape.is_tcp, shape.transport) {
            (true, IPV4_BYTES) => TCP_IPV4,
            (true, _) => TCP_IPV6,
            (false, _) => UDP,
        };
        let [a, b, c, d] = [shape.payload, self.each, shape.transport, checksum]
            .map(|field| (field as u16).to_ne_bytes());
        Some([NEEDS_CHECKSUM, kind, a[0], a[1], b[0], b[1], c[0], c[1], d[0], d[1]])
    }

    /// The slices of the GRO packet: the first packet, then the payloads of the others.
    pub fn parts<'a>(&'a self, buffer: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let payload = self.shape.map_or(0, |shape| shape.payload);
        self.packets.iter().enumerate().map(move |(n, place)| {
            let from = place.start + if n == 0 { 0 } else { payload };
            buffer.in_bounds(from..place.end)
        })
    }

    /// Undoes [`Run::finish`] if the kernel rejects the GRO packet. Returns the individual packets.
    pub fn split(&mut self, buffer: &mut [u8]) -> Vec<Range<usize>> {
        let first = self.packets.first().and_then(|first| buffer.get_mut(first.clone()));
        if let Some(headers) = first.and_then(|first| first.get_mut(..self.headers.len())) {
            headers.copy_from_slice(&self.headers);
        }
        self.packets.clone()
    }

    /// Returns true if the batch holds TCP packets that can be coalesced.
    pub fn is_tcp(&self) -> bool {
        self.shape.is_some_and(|shape| shape.is_tcp)
    }

    pub fn clear(&mut self) {
        self.packets.clear();
        self.headers.clear();
    }
}

impl Shape {
    /// Returns `None` if the packet cannot be coalesced: options, fragments, urgent data or a bad
    /// checksum.
    fn of(packet: &[u8], merges: Merges) -> Option<Self> {
        let (transport, protocol) = match packet.first()? {
            // No options, and not a fragment.
            0x45 if packet.get(6)? & 0x3f == 0 && *packet.get(7)? == 0 => {
                (IPV4_BYTES, *packet.get(9)?)
            }
            first if first >> 4 == 6 => (IPV6_BYTES, *packet.get(6)?),
            _ => return None,
        };
        let own = packet.get(transport..)?;
        let shape = match protocol {
            PROTOCOL_TCP if merges.tcp && own.get(13)? & !PUSH == ACK => {
                let payload = transport + usize::from(own.get(12)? >> 4) * 4;
                Self { transport, payload, is_tcp: true }
            }
            PROTOCOL_UDP if merges.udp && u16_at(own, CHECKSUM_UDP)? != 0 => {
                Self { transport, payload: transport + UDP_BYTES, is_tcp: false }
            }
            _ => return None,
        };
        let is_whole =
            shape.payload >= transport + if shape.is_tcp { TCP_BYTES } else { UDP_BYTES };
        // The kernel would replace a bad checksum with a valid one.
        let ip = packet.get(..transport)?;
        let is_right = own.len() <= BYTES_MAX
            && (transport == IPV6_BYTES || folded(checksum_no_fold(ip, 0)) == u16::MAX)
            && folded(checksum_no_fold(own, pseudo_sum(ip, protocol, own.len())?)) == u16::MAX;
        (is_whole && is_right && packet.len() > shape.payload).then_some(shape)
    }

    fn push(self, packet: &[u8]) -> u8 {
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
        let own = self.transport;
        let tcp =
            || same(own + 8, own + 13) && same(own + 14, own + 16) && same(own + 18, self.payload);
        ip && same(own, own + 4) && (!self.is_tcp || tcp())
    }
}
