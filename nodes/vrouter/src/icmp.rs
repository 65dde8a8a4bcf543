//! Builds the ICMP (RFC 792) and ICMPv6 (RFC 4443) messages that a gateway originates: echo replies
//! and destination unreachable errors.

use etherparse::icmpv4::DestUnreachableHeader;
use etherparse::icmpv6::DestUnreachableCode;
use etherparse::{Icmpv4Type, Icmpv6Type, NetSlice, PacketBuilder, SlicedPacket, TransportSlice};
use std::net::IpAddr;

/// Hop limit of the packets that a gateway originates.
pub(crate) const HOP_LIMIT: u8 = 64;
/// Maximum bytes quoted in an error, so that it fits in 576 bytes for IPv4 (RFC 1812, section
/// 4.3.2.3) and 1280 for IPv6 (RFC 4443, section 2.4).
const QUOTE_IPV4_MAX: usize = 576 - 20 - 8;
const QUOTE_IPV6_MAX: usize = 1280 - 40 - 8;
/// ICMPv6 types below this value are errors.
const ICMPV6_INFORMATIONAL: u8 = 128;

/// Why a packet cannot be delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreachable {
    /// The destination is outside the CVLAN's ranges.
    Network,
    /// No machine has that address.
    Host,
    /// The gateway does not listen on that port.
    Service,
    /// The access rules deny it.
    Prohibited,
}

/// Builds an echo reply. Returns `None` if the packet is not a complete echo request.
pub fn echo_reply(packet: &[u8]) -> Option<Vec<u8>> {
    let sliced = SlicedPacket::from_ip(packet).ok()?;
    let mut reply = Vec::with_capacity(packet.len());
    let written = match (sliced.net?, sliced.transport?) {
        (NetSlice::Ipv4(ip), TransportSlice::Icmpv4(icmp)) => {
            let Icmpv4Type::EchoRequest(echo) = icmp.icmp_type() else { return None };
            PacketBuilder::ipv4(ip.header().destination(), ip.header().source(), HOP_LIMIT)
                .icmpv4_echo_reply(echo.id, echo.seq)
                .write(&mut reply, icmp.payload())
        }
        (NetSlice::Ipv6(ip), TransportSlice::Icmpv6(icmp)) => {
            let Icmpv6Type::EchoRequest(echo) = icmp.icmp_type() else { return None };
            PacketBuilder::ipv6(ip.header().destination(), ip.header().source(), HOP_LIMIT)
                .icmpv6_echo_reply(echo.id, echo.seq)
                .write(&mut reply, icmp.payload())
        }
        _ => return None,
    };
    written.is_ok().then_some(reply)
}

/// Builds a destination unreachable error. Returns `None` for ICMP errors and fragments, which must
/// not trigger one (RFC 1122, section 3.2.2; RFC 4443, section 2.4).
pub fn unreachable(packet: &[u8], from: IpAddr, reason: Unreachable) -> Option<Vec<u8>> {
    let sliced = SlicedPacket::from_ip(packet).ok()?;
    if sliced.is_ip_payload_fragmented() || sliced.transport.as_ref().is_some_and(is_error) {
        return None;
    }
    let mut reply = Vec::new();
    let written = match (sliced.net?, from) {
        (NetSlice::Ipv4(ip), IpAddr::V4(from)) => {
            let reason = match reason {
                Unreachable::Network => DestUnreachableHeader::Network,
                Unreachable::Host => DestUnreachableHeader::Host,
                Unreachable::Service => DestUnreachableHeader::Port,
                Unreachable::Prohibited => DestUnreachableHeader::FilterProhibited,
            };
            PacketBuilder::ipv4(from.octets(), ip.header().source(), HOP_LIMIT)
                .icmpv4(Icmpv4Type::DestinationUnreachable(reason))
                .write(&mut reply, quote(packet, QUOTE_IPV4_MAX))
        }
        (NetSlice::Ipv6(ip), IpAddr::V6(from)) => {
            let reason = match reason {
                Unreachable::Network => DestUnreachableCode::NoRoute,
                Unreachable::Host => DestUnreachableCode::Address,
                Unreachable::Service => DestUnreachableCode::Port,
                Unreachable::Prohibited => DestUnreachableCode::Prohibited,
            };
            PacketBuilder::ipv6(from.octets(), ip.header().source(), HOP_LIMIT)
                .icmpv6(Icmpv6Type::DestinationUnreachable(reason))
                .write(&mut reply, quote(packet, QUOTE_IPV6_MAX))
        }
        _ => return None,
    };
    written.is_ok().then_some(reply)
}

/// Returns true if the packet is an ICMP or ICMPv6 error.
pub fn is_icmp_error(packet: &[u8]) -> bool {
    SlicedPacket::from_ip(packet)
        .is_ok_and(|sliced| sliced.transport.as_ref().is_some_and(is_error))
}

fn quote(packet: &[u8], bytes_max: usize) -> &[u8] {
    packet.get(..bytes_max).unwrap_or(packet)
}

fn is_error(transport: &TransportSlice<'_>) -> bool {
    match transport {
        TransportSlice::Icmpv4(icmp) => matches!(
            icmp.icmp_type(),
            Icmpv4Type::DestinationUnreachable(_)
                | Icmpv4Type::Redirect(_)
                | Icmpv4Type::TimeExceeded(_)
                | Icmpv4Type::ParameterProblem(_)
        ),
        TransportSlice::Icmpv6(icmp) => icmp.type_u8() < ICMPV6_INFORMATIONAL,
        TransportSlice::Udp(_) | TransportSlice::Tcp(_) | TransportSlice::Igmp(_) => false,
    }
}
