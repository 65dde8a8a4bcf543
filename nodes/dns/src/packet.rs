//! Extracts DNS messages from IP packets, and wraps messages in them.

use crate::transport::Protocol;
use etherparse::icmpv4::DestUnreachableHeader;
use etherparse::icmpv6::DestUnreachableCode;
use etherparse::{
    Icmpv4Type, Icmpv6Type, IpNumber, NetSlice, PacketBuilder, SlicedPacket, TransportSlice,
};
use std::net::{IpAddr, SocketAddr};

pub(crate) const PORT: u16 = 53;
const HOP_LIMIT: u8 = 64;
/// Tags a query that is relayed for another host. A `cvland` on the same host forwards it, and does not answer from its
/// own map. A firewall mark would need `CAP_NET_ADMIN`, which `vrouterd` lacks.
pub(crate) const RELAYED_HOP_LIMIT: u8 = 153;
/// Number of bytes of a query that an ICMP error quotes. They include its ports.
const QUOTE_BYTES: usize = 128;

/// Returns true if the packet is UDP or TCP for port 53. It reads only a few header bytes.
#[inline]
pub fn is_query(packet: &[u8]) -> bool {
    ports(packet).is_some_and(|(_, destination)| destination == PORT)
}

/// The source and destination port of a UDP or TCP packet that is not a fragment.
#[inline]
pub(crate) fn ports(packet: &[u8]) -> Option<(u16, u16)> {
    let (protocol, header_length) = match *packet.first_chunk::<10>()? {
        [first, .., flags, offset, _, protocol] if first >> 4 == 4 => {
            let is_fragment = flags & 0x3f != 0 || offset != 0;
            (!is_fragment).then_some((protocol, usize::from(first & 0xf) * 4))?
        }
        [first, .., next_header, _, _, _] if first >> 4 == 6 => (next_header, 40),
        _ => return None,
    };
    let [a, b, c, d] = *packet.get(header_length..)?.first_chunk()?;
    matches!(IpNumber(protocol), IpNumber::UDP | IpNumber::TCP)
        .then_some((u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d])))
}

/// The protocol and endpoints of a packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Flow {
    pub protocol: Protocol,
    pub source: SocketAddr,
    pub destination: SocketAddr,
}

/// A UDP datagram or a TCP segment.
#[derive(Clone, Copy)]
pub(crate) struct Segment<'a> {
    pub flow: Flow,
    /// It is the first segment of a TCP connection.
    pub is_syn: bool,
    /// It has [`RELAYED_HOP_LIMIT`].
    pub is_relayed: bool,
    pub payload: &'a [u8],
}

impl<'a> Segment<'a> {
    /// Does not verify checksums, which a TUN device with offloads leaves incomplete.
    pub fn parse(packet: &'a [u8]) -> Option<Self> {
        let sliced = SlicedPacket::from_ip(packet).ok()?;
        let (from, to, hop_limit): (IpAddr, IpAddr, _) = match sliced.net? {
            NetSlice::Ipv4(ip) => {
                let header = ip.header();
                (header.source().into(), header.destination().into(), header.ttl())
            }
            NetSlice::Ipv6(ip) => {
                let header = ip.header();
                (header.source().into(), header.destination().into(), header.hop_limit())
            }
            NetSlice::Arp(_) => return None,
        };
        let (protocol, ports, is_syn, payload) = match sliced.transport? {
            TransportSlice::Udp(udp) => {
                (Protocol::Udp, (udp.source_port(), udp.destination_port()), false, udp.payload())
            }
            TransportSlice::Tcp(tcp) => {
                let ports = (tcp.source_port(), tcp.destination_port());
                (Protocol::Tcp, ports, tcp.syn() && !tcp.ack() && !tcp.rst(), tcp.payload())
            }
            _ => return None,
        };
        let (source, destination) = ((from, ports.0).into(), (to, ports.1).into());
        let (flow, is_relayed) =
            (Flow { protocol, source, destination }, hop_limit == RELAYED_HOP_LIMIT);
        Some(Self { flow, is_syn, is_relayed, payload })
    }
}

/// Where a query comes from.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    pub client: IpAddr,
    /// The destination of its packet.
    pub asked: Option<SocketAddr>,
    /// The query is not the host's own, so it must not get the host's view of names.
    pub is_relayed: bool,
}

impl Origin {
    pub fn of(Segment { flow, is_relayed, .. }: &Segment<'_>) -> Self {
        Self { client: flow.source.ip(), asked: Some(flow.destination), is_relayed: *is_relayed }
    }
}

impl Flow {
    pub fn reversed(self) -> Self {
        Self { source: self.destination, destination: self.source, ..self }
    }

    /// Builds a UDP packet of this flow. Returns `None` if the address families differ.
    pub fn datagram(&self, message: &[u8]) -> Option<Vec<u8>> {
        let builder = match (self.source.ip(), self.destination.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                PacketBuilder::ipv4(from.octets(), to.octets(), HOP_LIMIT)
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                PacketBuilder::ipv6(from.octets(), to.octets(), HOP_LIMIT)
            }
            _ => return None,
        };
        let builder = builder.udp(self.source.port(), self.destination.port());
        let mut packet = Vec::with_capacity(builder.size(message.len()));
        builder.write(&mut packet, message).ok()?;
        Some(packet)
    }

    /// Builds the ICMP port unreachable error with which the destination refuses this datagram.
    pub fn port_unreachable(&self, message: &[u8]) -> Option<Vec<u8>> {
        let (mut quote, mut packet) = (self.datagram(message)?, Vec::new());
        quote.truncate(QUOTE_BYTES);
        let written = match (self.destination.ip(), self.source.ip()) {
            (IpAddr::V4(from), IpAddr::V4(to)) => {
                PacketBuilder::ipv4(from.octets(), to.octets(), HOP_LIMIT)
                    .icmpv4(Icmpv4Type::DestinationUnreachable(DestUnreachableHeader::Port))
                    .write(&mut packet, &quote)
            }
            (IpAddr::V6(from), IpAddr::V6(to)) => {
                PacketBuilder::ipv6(from.octets(), to.octets(), HOP_LIMIT)
                    .icmpv6(Icmpv6Type::DestinationUnreachable(DestUnreachableCode::Port))
                    .write(&mut packet, &quote)
            }
            _ => return None,
        };
        written.is_ok().then_some(packet)
    }
}
