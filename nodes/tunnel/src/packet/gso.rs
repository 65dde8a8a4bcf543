//! Splits a GSO packet from the kernel into the individual packets that it represents.

use super::mss::is_signed;
use super::*;

/// A packet from the TUN device: a single one, or a GSO packet with many segments of one
/// connection.
pub(crate) struct GsoPacket<'a> {
    packet: &'a mut [u8],
    /// `None` for a single packet.
    segmentation: Option<Segmentation>,
}

struct Segmentation {
    /// The offsets of the TCP or UDP header and of its payload.
    transport: usize,
    payload: usize,
    /// Payload length of every segment except the last.
    segment_size: usize,
    is_tcp: bool,
}

impl Segmentation {
    /// Returns `None` unless the virtio-net header describes a valid GSO packet.
    fn of(header: &[u8; VNET_BYTES], packet: &[u8]) -> Option<Self> {
        let [_, kind, _, _, size_low, size_high, start_low, start_high, ..] = *header;
        let is_tcp = match kind & !GSO_ECN {
            GSO_TCPV4 | GSO_TCPV6 => true,
            GSO_UDP_L4 => false,
            _ => return None,
        };
        let segment_size = usize::from(u16::from_ne_bytes([size_low, size_high]));
        let transport = usize::from(u16::from_ne_bytes([start_low, start_high]));
        let header_bytes = match is_tcp {
            true => usize::from(packet.get(transport.checked_add(12)?)? >> 4) * 4,
            false => UDP_BYTES,
        };
        let payload = transport.checked_add(header_bytes)?;
        let has_full_headers = transport >= ip_header_min(packet)?
            && header_bytes >= if is_tcp { TCP_BYTES } else { UDP_BYTES };
        let is_valid = has_full_headers && packet.len() > payload && segment_size > 0;
        is_valid.then_some(Self { transport, payload, segment_size, is_tcp })
    }

    fn count(&self, packet: &[u8]) -> usize {
        (packet.len() - self.payload).div_ceil(self.segment_size)
    }
}

fn ip_header_min(packet: &[u8]) -> Option<usize> {
    Some(if packet.first()? >> 4 == 4 { IPV4_BYTES } else { IPV6_BYTES })
}

/// The packets that a frame from the TUN device stands for. Each segment repeats the headers.
pub(crate) fn frame_volume(frame: &[u8]) -> Volume {
    let Some((header, packet)) = frame.split_first_chunk() else { return Volume::ZERO };
    let Some(segmentation) = Segmentation::of(header, packet) else { return Volume::of(packet) };
    let count = segmentation.count(packet);
    let bytes = packet.len() + (count - 1) * segmentation.payload;
    Volume { packets: count as u64, bytes: bytes as u64 }
}

impl<'a> GsoPacket<'a> {
    /// `frame` starts with the header of [`VNET_BYTES`]. Returns `None` if it is malformed.
    pub fn new(frame: &'a mut [u8]) -> Option<Self> {
        let (header, packet) = frame.split_first_chunk_mut::<VNET_BYTES>()?;
        let [flags, kind, .., start_low, start_high, at_low, at_high] = *header;
        if packet.len() < ip_header_min(packet)? {
            return None;
        }
        if kind & !GSO_ECN != GSO_NONE {
            let segmentation = Some(Segmentation::of(header, packet)?);
            return Some(Self { packet, segmentation });
        }
        if flags & NEEDS_CHECKSUM != 0 {
            let transport = usize::from(u16::from_ne_bytes([start_low, start_high]));
            let checksum = usize::from(u16::from_ne_bytes([at_low, at_high]));
            finish_checksum(packet, transport, checksum)?;
        }
        Some(Self { packet, segmentation: None })
    }

    /// Adapts the packets to a path with a low MTU: it clamps the MSS, and splits long TCP segments.
    /// Their sender may be a remote server that ignores ICMP. Returns false if the packets are still too long.
    pub fn fit_to_mtu(&mut self, mtu: u16) -> bool {
        if self.segmentation.is_none() {
            clamp_mss(self.packet, mtu);
        }
        if self.length(0) <= mtu.into() {
            return true;
        }
        self.segmentation = self.segmentation.take().or_else(|| self.as_tcp_segments());
        if let Some(segmentation) =
            self.segmentation.as_mut().filter(|segmentation| segmentation.is_tcp)
        {
            segmentation.segment_size =
                usize::from(mtu).saturating_sub(segmentation.payload).max(1);
        }
        self.length(0) <= mtu.into()
    }

    /// Describes a single packet as segments, if it is an intact TCP segment with plain headers.
    fn as_tcp_segments(&self) -> Option<Segmentation> {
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
        let sum = fold_checksum(checksum_no_fold(tcp, pseudo_sum(ip, PROTOCOL_TCP, tcp.len())?));
        let is_data = tcp.get(13)? & (SYN | RESET | URGENT) == 0
            && !is_signed(tcp.get(TCP_BYTES..header_bytes)?);
        let (payload, segment_size) =
            (transport + header_bytes, tcp.len().checked_sub(header_bytes)?);
        (is_plain && is_data && sum == u16::MAX).then_some(Segmentation {
            transport,
            payload,
            segment_size,
            is_tcp: true,
        })
    }

    /// The number of packets.
    pub fn count(&self) -> usize {
        self.segmentation.as_ref().map_or(1, |segmentation| segmentation.count(self.packet))
    }

    /// Length of the `n`th packet.
    pub fn length(&self, n: usize) -> usize {
        let Some(segmentation) = &self.segmentation else { return self.packet.len() };
        let rest =
            self.packet.len().saturating_sub(segmentation.payload + n * segmentation.segment_size);
        segmentation.payload + segmentation.segment_size.min(rest)
    }

    /// Writes the `n`th packet into `to`, which must have exactly its length.
    pub fn write(&self, n: usize, to: &mut [u8]) -> Option<()> {
        let Some(segmentation) = &self.segmentation else {
            to.get_mut(..self.packet.len())?.copy_from_slice(&*self.packet);
            return Some(());
        };
        let length = to.len();
        let (headers, data) = self.packet.split_at_checked(segmentation.payload)?;
        let from = n * segmentation.segment_size;
        let (to_headers, to_data) = to.split_at_mut_checked(segmentation.payload)?;
        to_headers.copy_from_slice(headers);
        to_data.copy_from_slice(data.get(from..from + to_data.len())?);

        let (ip, transport_bytes) = to.split_at_mut_checked(segmentation.transport)?;
        let identification = u16_at(headers, 4)?.wrapping_add(n as u16);
        set_ip_length(ip, length, Some(identification))?;
        let (protocol, checksum) = if segmentation.is_tcp {
            let sequence = u32_at(transport_bytes, 4)?.wrapping_add(from as u32);
            *transport_bytes.get_mut(4..)?.first_chunk_mut()? = sequence.to_be_bytes();
            let flags = transport_bytes.get_mut(13)?;
            if n + 1 < self.count() {
                *flags &= !(FIN | PUSH);
            }
            if n > 0 {
                *flags &= !CWR;
            }
            (PROTOCOL_TCP, CHECKSUM_TCP)
        } else {
            set_u16(transport_bytes, 4, u16::try_from(transport_bytes.len()).ok()?)?;
            (PROTOCOL_UDP, CHECKSUM_UDP)
        };
        set_u16(transport_bytes, checksum, 0)?;
        let sum = !fold_checksum(checksum_no_fold(
            transport_bytes,
            pseudo_sum(ip, protocol, transport_bytes.len())?,
        ));
        set_u16(transport_bytes, checksum, checksum_value(sum, segmentation.is_tcp))
    }
}

/// Writes the virtio-net header of `frame` for a packet from this process, as the kernel does for
/// its own. The TCP checksum is left partial. `segment_size` is the payload length of each GSO
/// segment.
pub(crate) fn write_vnet_header(frame: &mut [u8], segment_size: Option<u16>) -> Option<()> {
    let (header, packet) = frame.split_first_chunk_mut::<VNET_BYTES>()?;
    header.fill(0);
    let is_ipv4 = packet.first()? >> 4 == 4;
    let (transport, protocol) = if is_ipv4 { (IPV4_BYTES, 9) } else { (IPV6_BYTES, 6) };
    if *packet.get(protocol)? != PROTOCOL_TCP {
        return Some(());
    }
    let [flags, kind, _, _, rest @ ..] = header;
    match segment_size {
        Some(_) => *kind = if is_ipv4 { GSO_TCPV4 } else { GSO_TCPV6 },
        None => {
            *flags = NEEDS_CHECKSUM;
            let (ip, transport_bytes) = packet.split_at_mut_checked(transport)?;
            set_u16(
                transport_bytes,
                CHECKSUM_TCP,
                fold_checksum(pseudo_sum(ip, PROTOCOL_TCP, transport_bytes.len())?),
            )?;
        }
    }
    let fields = [segment_size.unwrap_or_default(), transport as u16, CHECKSUM_TCP as u16];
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
fn finish_checksum(packet: &mut [u8], transport: usize, checksum: usize) -> Option<()> {
    let transport_bytes = packet.get_mut(transport..)?;
    let sum = !fold_checksum(checksum_no_fold(transport_bytes, 0));
    set_u16(transport_bytes, checksum, checksum_value(sum, checksum != CHECKSUM_UDP))
}
