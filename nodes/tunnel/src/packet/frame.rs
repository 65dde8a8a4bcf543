//! Splits a GSO packet from the kernel into the individual packets that it represents.

use super::mss::is_signed;
use super::*;

/// A packet from the TUN device: a single one, or a GSO packet with many segments of one
/// connection.
pub(crate) struct Frame<'a> {
    packet: &'a mut [u8],
    /// `None` for a single packet.
    many: Option<Many>,
}

struct Many {
    /// The offsets of the TCP or UDP header and of its payload.
    transport: usize,
    payload: usize,
    /// Payload length of every segment except the last.
    each: usize,
    is_tcp: bool,
}

impl<'a> Frame<'a> {
    /// `frame` starts with the header of [`VNET_BYTES`]. Returns `None` if it is malformed.
    pub fn new(frame: &'a mut [u8]) -> Option<Self> {
        let (header, packet) = frame.split_first_chunk_mut::<VNET_BYTES>()?;
        let [flags, kind, _, _, each_low, each_high, start_low, start_high, at_low, at_high] =
            *header;
        let each = usize::from(u16::from_ne_bytes([each_low, each_high]));
        let transport = usize::from(u16::from_ne_bytes([start_low, start_high]));
        let checksum = usize::from(u16::from_ne_bytes([at_low, at_high]));
        let least = if packet.first()? >> 4 == 4 { IPV4_BYTES } else { IPV6_BYTES };
        if packet.len() < least {
            return None;
        }
        let is_tcp = match kind & !ECN {
            SINGLE => {
                if flags & NEEDS_CHECKSUM != 0 {
                    checksum_finish(packet, transport, checksum)?;
                }
                return Some(Self { packet, many: None });
            }
            TCP_IPV4 | TCP_IPV6 => true,
            UDP => false,
            _ => return None,
        };
        let own = match is_tcp {
            true => usize::from(packet.get(transport.checked_add(12)?)? >> 4) * 4,
            false => UDP_BYTES,
        };
        let payload = transport.checked_add(own)?;
        let is_whole = transport >= least && own >= if is_tcp { TCP_BYTES } else { UDP_BYTES };
        if !is_whole || packet.len() <= payload || each == 0 {
            return None;
        }
        Some(Self { packet, many: Some(Many { transport, payload, each, is_tcp }) })
    }

    /// Adapts the packets to a path with a low MTU: it clamps the MSS, and splits long TCP segments.
    /// Their sender may be a remote server that ignores ICMP. Returns false if the packets are still too long.
    pub fn fit(&mut self, mtu: u16) -> bool {
        if self.many.is_none() {
            clamp_mss(self.packet, mtu);
        }
        if self.length(0) <= mtu.into() {
            return true;
        }
        self.many = self.many.take().or_else(|| self.as_tcp_segments());
        if let Some(many) = self.many.as_mut().filter(|many| many.is_tcp) {
            many.each = usize::from(mtu).saturating_sub(many.payload).max(1);
        }
        self.length(0) <= mtu.into()
    }

    /// Describes a single packet as segments, if it is an intact TCP segment with plain headers.
    fn as_tcp_segments(&self) -> Option<Many> {
        let packet = &*self.packet;
        let (transport, is_plain) = match packet.first()? {
            0x45 => {
                (IPV4_BYTES, *packet.get(9)? == PROTOCOL_TCP && u16_at(packet, 6)? & 0x3fff == 0)
            }
            0x60..=0x6f => (IPV6_BYTES, *packet.get(6)? == PROTOCOL_TCP),
            _ => return None,
        };
        let (ip, tcp) = packet.split_at_checked(transport)?;
        let header_bytes = usize::from(tcp.get(12)? >> 4) * 4;
        let sum = folded(checksum_no_fold(tcp, pseudo_sum(ip, PROTOCOL_TCP, tcp.len())?));
        let is_data = tcp.get(13)? & (SYN | RESET | URGENT) == 0
            && !is_signed(tcp.get(TCP_BYTES..header_bytes)?);
        let (payload, each) = (transport + header_bytes, tcp.len().checked_sub(header_bytes)?);
        (is_plain && is_data && sum == u16::MAX).then_some(Many {
            transport,
            payload,
            each,
            is_tcp: true,
        })
    }

    /// The number of packets.
    pub fn count(&self) -> usize {
        let count = |many: &Many| (self.packet.len() - many.payload).div_ceil(many.each);
        self.many.as_ref().map_or(1, count)
    }

    /// Length of the `n`th packet.
    pub fn length(&self, n: usize) -> usize {
        let Some(many) = &self.many else { return self.packet.len() };
        let rest = self.packet.len().saturating_sub(many.payload + n * many.each);
        many.payload + many.each.min(rest)
    }

    /// Writes the `n`th packet into `to`, which must have exactly its length.
    pub fn write(&self, n: usize, to: &mut [u8]) -> Option<()> {
        let Some(many) = &self.many else {
            to.get_mut(..self.packet.len())?.copy_from_slice(&*self.packet);
            return Some(());
        };
        let length = to.len();
        let (headers, text) = self.packet.split_at_checked(many.payload)?;
        let from = n * many.each;
        let (to_headers, to_text) = to.split_at_mut_checked(many.payload)?;
        to_headers.copy_from_slice(headers);
        to_text.copy_from_slice(text.get(from..from + to_text.len())?);

        let (ip, own) = to.split_at_mut_checked(many.transport)?;
        let identification = u16_at(headers, 4)?.wrapping_add(n as u16);
        ip_length_set(ip, length, Some(identification))?;
        let (protocol, checksum) = if many.is_tcp {
            let sequence = u32_at(own, 4)?.wrapping_add(from as u32);
            *own.get_mut(4..)?.first_chunk_mut()? = sequence.to_be_bytes();
            let flags = own.get_mut(13)?;
            if n + 1 < self.count() {
                *flags &= !(FIN | PUSH);
            }
            if n > 0 {
                *flags &= !CWR;
            }
            (PROTOCOL_TCP, CHECKSUM_TCP)
        } else {
            u16_set(own, 4, u16::try_from(own.len()).ok()?)?;
            (PROTOCOL_UDP, CHECKSUM_UDP)
        };
        u16_set(own, checksum, 0)?;
        let sum = !folded(checksum_no_fold(own, pseudo_sum(ip, protocol, own.len())?));
        u16_set(own, checksum, checksum_value(sum, many.is_tcp))
    }
}

/// Writes the virtio-net header of `frame` for a packet from this process, as the kernel does for
/// its own. The TCP checksum is left partial. `segment_size` is the payload length of each GSO
/// segment.
pub(crate) fn header_write(frame: &mut [u8], each: Option<u16>) -> Option<()> {
    let (header, packet) = frame.split_first_chunk_mut::<VNET_BYTES>()?;
    header.fill(0);
    let is_ipv4 = packet.first()? >> 4 == 4;
    let (transport, protocol) = if is_ipv4 { (IPV4_BYTES, 9) } else { (IPV6_BYTES, 6) };
    if *packet.get(protocol)? != PROTOCOL_TCP {
        return Some(());
    }
    let [flags, kind, _, _, rest @ ..] = header;
    match each {
        Some(_) => *kind = if is_ipv4 { TCP_IPV4 } else { TCP_IPV6 },
        None => {
            *flags = NEEDS_CHECKSUM;
            let (ip, own) = packet.split_at_mut_checked(transport)?;
            u16_set(own, CHECKSUM_TCP, folded(pseudo_sum(ip, PROTOCOL_TCP, own.len())?))?;
        }
    }
    let fields = [each.unwrap_or_default(), transport as u16, CHECKSUM_TCP as u16];
    for (field, value) in rest.chunks_exact_mut(2).zip(fields) {
        field.copy_from_slice(&value.to_ne_bytes());
    }
    Some(())
}

/// In UDP, 0 means that there is no checksum (RFC 768).
fn checksum_value(sum: u16, is_tcp: bool) -> u16 {
    if sum == 0 && !is_tcp { u16::MAX } else { sum }
}

/// Completes a partial checksum, in which the kernel has summed only the pseudo header.
fn checksum_finish(packet: &mut [u8], transport: usize, checksum: usize) -> Option<()> {
    let own = packet.get_mut(transport..)?;
    let sum = !folded(checksum_no_fold(own, 0));
    u16_set(own, checksum, checksum_value(sum, checksum != CHECKSUM_UDP))
}
