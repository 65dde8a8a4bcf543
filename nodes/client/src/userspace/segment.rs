//! TCP segments in IP packets.

use smoltcp::phy::ChecksumCapabilities;
use smoltcp::wire::{IpProtocol, IpRepr, IpVersion, Ipv4Packet, Ipv6Packet, TcpPacket, TcpRepr};
use std::net::{IpAddr, SocketAddr};

const HOP_LIMIT: u8 = 64;

/// A parsed segment.
pub(super) struct Segment<'a> {
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub tcp: TcpRepr<'a>,
}

impl<'a> Segment<'a> {
    /// Returns `None` for a packet that is not TCP. Checksums are not verified.
    pub fn parse(packet: &'a [u8]) -> Option<Self> {
        let (protocol, from, to, payload): (_, IpAddr, IpAddr, _) =
            match IpVersion::of_packet(packet).ok()? {
                IpVersion::Ipv4 => {
                    let ip = Ipv4Packet::new_checked(packet).ok()?;
                    (ip.next_header(), ip.src_addr().into(), ip.dst_addr().into(), ip.payload())
                }
                IpVersion::Ipv6 => {
                    let ip = Ipv6Packet::new_checked(packet).ok()?;
                    (ip.next_header(), ip.src_addr().into(), ip.dst_addr().into(), ip.payload())
                }
            };
        let tcp = TcpPacket::new_checked(payload).ok().filter(|_| protocol == IpProtocol::Tcp)?;
        let unchecked = ChecksumCapabilities::ignored();
        let tcp = TcpRepr::parse(&tcp, &from.into(), &to.into(), &unchecked).ok()?;
        let (from, to) = (SocketAddr::new(from, tcp.src_port), SocketAddr::new(to, tcp.dst_port));
        Some(Self { from, to, tcp })
    }

    /// Length of the IP packet, excluding any appended payload.
    pub fn packet_len(&self) -> usize {
        self.ip_header(0).buffer_len()
    }

    /// Writes the packet without the TCP checksum. Returns the rest of `packet`, for the payload to
    /// be appended.
    pub fn emit<'p>(&self, packet: &'p mut [u8]) -> &'p mut [u8] {
        let length = self.packet_len();
        let ip = self.ip_header(packet.len().saturating_sub(length));
        ip.emit(&mut *packet, &ChecksumCapabilities::default());
        if let Some(tcp) = packet.get_mut(ip.header_len()..) {
            let (mut tcp, unchecked) =
                (TcpPacket::new_unchecked(tcp), ChecksumCapabilities::ignored());
            self.tcp.emit(&mut tcp, &ip.src_addr(), &ip.dst_addr(), &unchecked);
        }
        packet.get_mut(length..).unwrap_or_default()
    }

    fn ip_header(&self, extra_len: usize) -> IpRepr {
        let (from, to) = (self.from.ip().into(), self.to.ip().into());
        IpRepr::new(from, to, IpProtocol::Tcp, self.tcp.buffer_len() + extra_len, HOP_LIMIT)
    }
}
