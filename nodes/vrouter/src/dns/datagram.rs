//! Extracts DNS queries from IP packets, and wraps answers in them.

use crate::icmp::HOP_LIMIT;
use etherparse::{NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use std::net::IpAddr;

const PORT: u16 = 53;

/// A query as received by the gateway.
pub(super) struct Datagram<'a> {
    net: NetSlice<'a>,
    /// The device's source port.
    port: u16,
    pub payload: &'a [u8],
}

impl<'a> Datagram<'a> {
    /// Returns `None` unless the packet is an unfragmented UDP datagram for port 53.
    pub fn parse_query(packet: &'a [u8]) -> Option<Self> {
        let sliced = SlicedPacket::from_ip(packet).ok()?;
        if sliced.is_ip_payload_fragmented() {
            return None;
        }
        let TransportSlice::Udp(udp) = sliced.transport? else { return None };
        let found = Self { net: sliced.net?, port: udp.source_port(), payload: udp.payload() };
        (udp.destination_port() == PORT).then_some(found)
    }

    /// The device's address.
    pub fn source(&self) -> Option<IpAddr> {
        match &self.net {
            NetSlice::Ipv4(ip) => Some(ip.header().source().into()),
            NetSlice::Ipv6(ip) => Some(ip.header().source().into()),
            NetSlice::Arp(_) => None,
        }
    }

    /// Builds the packet that returns this message to the device.
    pub fn reply_packet(&self, message: &[u8]) -> Option<Vec<u8>> {
        let mut packet = Vec::new();
        let written = match &self.net {
            NetSlice::Ipv4(ip) => {
                let (from, to) = (ip.header().destination(), ip.header().source());
                let builder = PacketBuilder::ipv4(from, to, HOP_LIMIT);
                builder.udp(PORT, self.port).write(&mut packet, message)
            }
            NetSlice::Ipv6(ip) => {
                let (from, to) = (ip.header().destination(), ip.header().source());
                let builder = PacketBuilder::ipv6(from, to, HOP_LIMIT);
                builder.udp(PORT, self.port).write(&mut packet, message)
            }
            NetSlice::Arp(_) => return None,
        };
        written.is_ok().then_some(packet)
    }
}
