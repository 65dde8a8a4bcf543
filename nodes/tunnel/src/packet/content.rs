//! Parses the packet fields that access rules match on.

use super::*;

/// ICMP types (RFC 792) and ICMPv6 types (RFC 4443). ICMPv6 types below the echo request are
/// errors.
const ECHO_REPLY: u8 = 0;
const ECHO_REQUEST: u8 = 8;
const ICMP_ERRORS: [u8; 4] = [3, 4, 11, 12];
const ECHO_REQUEST_IPV6: u8 = 128;
const ECHO_REPLY_IPV6: u8 = 129;

/// IPv6 extension headers that may precede the transport header (RFC 8200, section 4), including
/// the IPsec authentication header.
const HOP_OPTIONS: u8 = 0;
const ROUTING: u8 = 43;
const FRAGMENT: u8 = 44;
const OPTIONS: u8 = 60;
const AUTHENTICATION: u8 = 51;
/// Maximum number of extension headers that are parsed in one packet.
const HEADERS_MAX: usize = 8;

/// The fragment offset and the flag "more fragments".
const IPV4_FRAGMENT_BITS: u16 = 0x3fff;
const IPV6_FRAGMENT_BITS: u16 = 0xfff9;
/// Protocols that carry bulk traffic and are tracked without ports: IP-in-IP, IPv6-in-IP, GRE, ESP and SCTP.
const PORTLESS: [u8; 5] = [4, 41, 47, 50, 132];

/// Length of the ICMP header.
pub(super) const ICMP_BYTES: usize = 8;

/// The fields of a packet that the filter reads, apart from its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// Source and destination port.
    Tcp { from: u16, to: u16, segment: Segment },
    /// Source and destination port.
    Udp { from: u16, to: u16 },
    /// An echo request or reply, with its identifier.
    Ping { id: u16, is_reply: bool },
    /// An ICMP error, which quotes the offending packet.
    Error,
    /// A fragment other than the first. `protocol` is 0 for IPv6, where it does not identify the datagram.
    Fragment { protocol: u8, id: u32 },
    /// Another protocol, by its number.
    Other(u8),
}

/// The effect of a TCP segment on the state of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Segment {
    /// SYN without ACK, whatever the other flags are.
    Syn,
    SynAck,
    Fin,
    Reset,
    /// None of SYN, FIN and RST.
    Ack,
}

impl Segment {
    fn of(flags: u8) -> Self {
        match flags {
            _ if flags & (SYN | ACK) == SYN => Self::Syn,
            _ if flags & RESET != 0 => Self::Reset,
            _ if flags & SYN != 0 => Self::SynAck,
            _ if flags & FIN != 0 => Self::Fin,
            _ => Self::Ack,
        }
    }
}

/// The result of walking the IP headers.
struct Headers {
    is_ipv4: bool,
    protocol: u8,
    /// Where the payload starts.
    payload_offset: usize,
    /// The fragment offset, in units of 8 bytes.
    offset: u16,
    /// For any fragment: the content of its datagram's later fragments.
    fragment: Option<Content>,
}

fn headers(packet: &[u8]) -> Option<Headers> {
    if packet.first()? >> 4 == 4 {
        let (at, protocol) = (usize::from(packet.first()? & 0x0f) * 4, *packet.get(9)?);
        let (id, field) = (u32::from(u16_at(packet, 4)?), u16_at(packet, 6)?);
        let fragment =
            (field & IPV4_FRAGMENT_BITS != 0).then_some(Content::Fragment { protocol, id });
        let headers = Headers {
            is_ipv4: true,
            protocol,
            payload_offset: at,
            offset: field & 0x1fff,
            fragment,
        };
        return (at >= IPV4_BYTES).then_some(headers);
    }
    let protocol = *packet.get(6)?;
    let mut headers =
        Headers { is_ipv4: false, protocol, payload_offset: IPV6_BYTES, offset: 0, fragment: None };
    for _ in 0..HEADERS_MAX {
        let at = headers.payload_offset;
        let length = |units: usize| Some((usize::from(*packet.get(at + 1)?) + 1) * units);
        headers.payload_offset += match headers.protocol {
            HOP_OPTIONS | ROUTING | OPTIONS => length(8)?,
            AUTHENTICATION => length(4)? + 4,
            // A fragment inside a fragment could hide the ports.
            FRAGMENT if headers.fragment.is_some() => return None,
            FRAGMENT => {
                let (field, id) = (u16_at(packet, at + 2)?, u32_at(packet, at + 4)?);
                let is_fragment = field & IPV6_FRAGMENT_BITS != 0;
                headers.offset = field >> 3;
                headers.fragment = is_fragment.then_some(Content::Fragment { protocol: 0, id });
                8
            }
            _ => return Some(headers),
        };
        headers.protocol = *packet.get(at)?;
        if headers.offset > 0 {
            return Some(headers);
        }
    }
    None
}

impl Headers {
    /// Reads at most 8 bytes of the payload, which is all that an ICMP error has to quote.
    fn content(&self, packet: &[u8], segment: Segment) -> Option<Content> {
        if self.offset > 0 {
            return self.fragment;
        }
        let payload = packet.get(self.payload_offset..)?;
        let ping = |is_reply| Some(Content::Ping { id: u16_at(payload, 4)?, is_reply });
        match (self.protocol, self.is_ipv4) {
            (PROTOCOL_TCP, _) => {
                Some(Content::Tcp { from: u16_at(payload, 0)?, to: u16_at(payload, 2)?, segment })
            }
            (PROTOCOL_UDP, _) => {
                Some(Content::Udp { from: u16_at(payload, 0)?, to: u16_at(payload, 2)? })
            }
            (PROTOCOL_ICMP, true) => match *payload.first()? {
                ECHO_REQUEST => ping(false),
                ECHO_REPLY => ping(true),
                kind if ICMP_ERRORS.contains(&kind) => Some(Content::Error),
                _ => Some(Content::Other(PROTOCOL_ICMP)),
            },
            (PROTOCOL_ICMPV6, false) => match *payload.first()? {
                ..ECHO_REQUEST_IPV6 => Some(Content::Error),
                ECHO_REQUEST_IPV6 => ping(false),
                ECHO_REPLY_IPV6 => ping(true),
                _ => Some(Content::Other(PROTOCOL_ICMPV6)),
            },
            (protocol, _) => Some(Content::Other(protocol)),
        }
    }
}

/// Returns the transport protocol, the offset of its header, and the fragment offset in units of 8
/// bytes.
pub(super) fn transport_header(packet: &[u8]) -> Option<(u8, usize, u16)> {
    headers(packet).map(|headers| (headers.protocol, headers.payload_offset, headers.offset))
}

/// Returns `None` if a header that the rules need is truncated or hidden.
pub(crate) fn content(packet: &[u8]) -> Option<Content> {
    let headers = headers(packet)?;
    let flags = match (headers.protocol, headers.offset) {
        (PROTOCOL_TCP, 0) => {
            *packet.get(headers.payload_offset..headers.payload_offset + TCP_BYTES)?.get(13)?
        }
        // This fragment would overwrite the TCP flags (RFC 3128).
        (PROTOCOL_TCP, 1) => return None,
        (PROTOCOL_UDP, 0) if packet.len() < headers.payload_offset + UDP_BYTES => return None,
        _ => 0,
    };
    headers.content(packet, Segment::of(flags))
}

/// The sequence number of a TCP segment.
pub(crate) fn tcp_sequence(packet: &[u8]) -> Option<u32> {
    u32_at(packet, headers(packet)?.payload_offset + 4)
}

/// For a first fragment: the content of the fragments that follow it.
pub(crate) fn later_fragments(packet: &[u8]) -> Option<Content> {
    headers(packet).filter(|headers| headers.offset == 0)?.fragment
}

/// The addresses of a packet, and 41 bits for its ports, protocol and IP version. Returns `None` for all but the common
/// case: fragments, IP options, extension headers, ICMP, and segments that change the TCP state.
#[inline(always)]
pub(crate) fn flow(packet: &[u8]) -> Option<([u64; 4], u64)> {
    let word = |at: usize| Some(u64::from_ne_bytes(*packet.get(at..)?.first_chunk()?));
    let (addresses, protocol, payload, version) = match *packet.first()? {
        0x45 => {
            let payload = packet.get(IPV4_BYTES..)?;
            if u16_at(packet, 6)? & IPV4_FRAGMENT_BITS != 0 {
                return None;
            }
            ([word(12)?, 0, 0, 0], *packet.get(9)?, payload, 0)
        }
        0x60..=0x6f => {
            let payload = packet.get(IPV6_BYTES..)?;
            ([word(8)?, word(16)?, word(24)?, word(32)?], *packet.get(6)?, payload, 1 << 40)
        }
        _ => return None,
    };
    let ports = if protocol == PROTOCOL_TCP {
        let header: &[u8; TCP_BYTES] = payload.first_chunk()?;
        u32_at(header, 0).filter(|_| header[13] & (SYN | FIN | RESET) == 0)?
    } else if protocol == PROTOCOL_UDP {
        u32_at(payload.get(..UDP_BYTES)?, 0)?
    } else if PORTLESS.contains(&protocol) {
        0
    } else {
        return None;
    };
    Some((addresses, u64::from(ports) | u64::from(protocol) << 32 | version))
}

/// The packet that an ICMP error quotes: its source, destination and content. The quote may end before the TCP flags.
pub(crate) fn quoted(packet: &[u8]) -> Option<(IpAddr, IpAddr, Content)> {
    let quote = packet.get(headers(packet)?.payload_offset + ICMP_BYTES..)?;
    let (source, target, _) = addresses(quote)?;
    Some((source, target, headers(quote)?.content(quote, Segment::Ack)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An IPv4 or IPv6 packet with these extension headers, the last of which names the next
    /// protocol.
    fn packet(is_ipv6: bool, protocol: u8, extensions: &[u8], payload: &[u8]) -> Vec<u8> {
        let mut packet = vec![0; if is_ipv6 { IPV6_BYTES } else { IPV4_BYTES }];
        packet[0] = if is_ipv6 { 0x60 } else { 0x45 };
        packet[if is_ipv6 { 6 } else { 9 }] = protocol;
        [&packet[..], extensions, payload].concat()
    }

    fn tcp(flags: u8) -> Vec<u8> {
        let mut payload = vec![0; TCP_BYTES];
        (payload[1], payload[3], payload[12], payload[13]) = (7, 22, 0x50, flags);
        payload
    }

    #[test]
    fn packet_content_is_parsed() {
        let (syn, udp) = (tcp(SYN), [0, 7, 0, 53, 0, 8, 0, 0]);
        let segment = |segment| Some(Content::Tcp { from: 7, to: 22, segment });
        let later = |protocol, id| Some(Content::Fragment { protocol, id });
        let ping = |is_reply| Some(Content::Ping { id: 5, is_reply });
        let options = [PROTOCOL_TCP, 0, 0, 0, 0, 0, 0, 0];
        let fragment = |units: u8| [PROTOCOL_TCP, 0, 0, (units << 3) | 1, 0, 0, 0, 9];
        let nested = [[FRAGMENT, 0, 0, 1, 0, 0, 0, 8], fragment(0)].concat();
        for (what, is_ipv6, protocol, extensions, payload, wanted) in [
            ("a connection begins", false, PROTOCOL_TCP, &[][..], &syn[..], segment(Segment::Syn)),
            ("it goes on", false, PROTOCOL_TCP, &[], &tcp(SYN | ACK), segment(Segment::SynAck)),
            ("it ends", false, PROTOCOL_TCP, &[], &tcp(FIN | ACK), segment(Segment::Fin)),
            ("a reset", false, PROTOCOL_TCP, &[], &tcp(RESET | ACK), segment(Segment::Reset)),
            ("SYN with FIN", false, PROTOCOL_TCP, &[], &tcp(SYN | FIN), segment(Segment::Syn)),
            ("nested fragments", true, FRAGMENT, &nested, &syn, None),
            ("IPv6", true, PROTOCOL_TCP, &[], &tcp(ACK), segment(Segment::Ack)),
            ("UDP", true, PROTOCOL_UDP, &[], &udp, Some(Content::Udp { from: 7, to: 53 })),
            ("behind options", true, HOP_OPTIONS, &options, &syn, segment(Segment::Syn)),
            ("the first fragment", true, FRAGMENT, &fragment(0), &syn, segment(Segment::Syn)),
            ("flags in the second fragment", true, FRAGMENT, &fragment(1), &syn, None),
            ("a later fragment", true, FRAGMENT, &fragment(9), &[], later(0, 9)),
            ("half a header", false, PROTOCOL_TCP, &[], &syn[..12], None),
            ("half a header of options", true, HOP_OPTIONS, &[], &[], None),
            ("a ping", false, PROTOCOL_ICMP, &[], &[8, 0, 0, 0, 0, 5], ping(false)),
            ("a pong", true, PROTOCOL_ICMPV6, &[], &[129, 0, 0, 0, 0, 5], ping(true)),
            ("an error", true, PROTOCOL_ICMPV6, &[], &[2, 0], Some(Content::Error)),
            ("a query", false, PROTOCOL_ICMP, &[], &[13, 0], Some(Content::Other(1))),
            ("GRE", false, 47, &[], &[], Some(Content::Other(47))),
        ] {
            assert_eq!(content(&packet(is_ipv6, protocol, extensions, payload)), wanted, "{what}");
        }
        let mut fragment = packet(false, PROTOCOL_TCP, &[], &syn);
        for (offset, wanted) in [(0, segment(Segment::Syn)), (1, None), (2, later(PROTOCOL_TCP, 0))]
        {
            fragment[7] = offset;
            assert_eq!(content(&fragment), wanted, "offset {offset}");
        }
    }

    #[test]
    fn an_error_quotes_the_start_of_a_packet() {
        let mut about = packet(false, PROTOCOL_TCP, &[], &tcp(SYN)[..8]);
        (about[12], about[16]) = (10, 11);
        let error = packet(false, PROTOCOL_ICMP, &[3, 13, 0, 0, 0, 0, 0, 0], &about);
        let quoted = quoted(&error).unwrap();
        let ips = ([10, 0, 0, 0].into(), [11, 0, 0, 0].into());
        let content = Content::Tcp { from: 7, to: 22, segment: Segment::Ack };
        assert_eq!(quoted, (ips.0, ips.1, content));
    }
}
