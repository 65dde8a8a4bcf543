//! Builds the reply that a local program gets for a dropped packet. A denied connection fails
//! immediately instead of timing out, and the sender of an oversized packet learns the path MTU.

use super::content::transport_header;
use super::*;

/// Destination unreachable, administratively prohibited (RFC 1812, 5.2.7.1; RFC 4443, 3.1).
const PROHIBITED: [u8; 2] = [3, 13];
const PROHIBITED_IPV6: [u8; 2] = [1, 1];
/// Fragmentation needed (RFC 1191, 4); packet too big (RFC 4443, 3.2).
const FRAGMENTATION_NEEDED: [u8; 2] = [3, 4];
const PACKET_TOO_BIG: [u8; 2] = [2, 0];
const HOP_LIMIT: u8 = 64;
/// How much of a packet is quoted: enough to include its ports with any options.
const QUOTE_BYTES: usize = 128;

/// The reply to a denied packet, as if from its destination: a reset for TCP, an ICMP error for
/// UDP. Other packets get none.
pub(crate) fn deny_reply(packet: &[u8]) -> Option<Vec<u8>> {
    let is_ipv4 = packet.first()? >> 4 == 4;
    match (content(packet)?, is_ipv4) {
        (Content::Tcp { .. }, _) => {
            let transport = packet.get(transport_header(packet)?.1..)?;
            let flags = *transport.get(13)?;
            if flags & RESET != 0 {
                return None;
            }
            let mut reset = [0; TCP_BYTES];
            reset.get_mut(..2)?.copy_from_slice(transport.get(2..4)?);
            reset.get_mut(2..4)?.copy_from_slice(transport.get(..2)?);
            // RFC 9293, section 3.10.7.1: use the segment's acknowledgment number, or else
            // acknowledge its sequence number.
            if flags & ACK != 0 {
                reset.get_mut(4..8)?.copy_from_slice(transport.get(8..12)?);
                *reset.get_mut(13)? = RESET;
            } else {
                let syn_length = u32::from(flags & SYN != 0);
                let ack_number = u32_at(transport, 4)?.wrapping_add(syn_length);
                *reset.get_mut(8..)?.first_chunk_mut()? = ack_number.to_be_bytes();
                *reset.get_mut(13)? = RESET | ACK;
            }
            // The data offset, in units of 4 bytes.
            *reset.get_mut(12)? = 0x50;
            reply(packet, PROTOCOL_TCP, &reset, CHECKSUM_TCP)
        }
        (Content::Udp { .. }, true) => {
            let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
            let error = [&PROHIBITED[..], &[0; 6], quote].concat();
            reply(packet, PROTOCOL_ICMP, &error, 2)
        }
        (Content::Udp { .. }, false) => {
            let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
            let error = [&PROHIBITED_IPV6[..], &[0; 6], quote].concat();
            reply(packet, PROTOCOL_ICMPV6, &error, 2)
        }
        _ => None,
    }
}

/// The reply from a reject route: a reset for TCP, and an ICMP error for all packets that may cause
/// one (RFC 1122, 3.2.2).
pub(crate) fn reject_route_reply(packet: &[u8]) -> Option<Vec<u8>> {
    if matches!(content(packet)?, Content::Tcp { .. } | Content::Error | Content::Fragment { .. }) {
        return deny_reply(packet);
    }
    let is_ipv4 = packet.first()? >> 4 == 4;
    let (protocol, kind) =
        if is_ipv4 { (PROTOCOL_ICMP, PROHIBITED) } else { (PROTOCOL_ICMPV6, PROHIBITED_IPV6) };
    let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
    reply(packet, protocol, &[&kind[..], &[0; 6], quote].concat(), 2)
}

/// The ICMP error for an oversized packet, which reports `mtu`.
pub(crate) fn too_big_reply(packet: &[u8], mtu: u16) -> Option<Vec<u8>> {
    let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
    // The MTU field has two bytes in ICMP and four in ICMPv6. Either way the value is in the last
    // two.
    let rest = [&[0; 4][..], &mtu.to_be_bytes()].concat();
    if packet.first()? >> 4 == 4 {
        reply(packet, PROTOCOL_ICMP, &[&FRAGMENTATION_NEEDED[..], &rest, quote].concat(), 2)
    } else {
        reply(packet, PROTOCOL_ICMPV6, &[&PACKET_TOO_BIG[..], &rest, quote].concat(), 2)
    }
}

/// Builds a packet back to the sender. `checksum` is the offset of the checksum in its transport
/// header.
fn reply(packet: &[u8], protocol: u8, transport: &[u8], checksum: usize) -> Option<Vec<u8>> {
    let is_ipv4 = packet.first()? >> 4 == 4;
    let start = if is_ipv4 { IPV4_BYTES } else { IPV6_BYTES };
    let mut reply = vec![0; start];
    if is_ipv4 {
        *reply.first_mut()? = 0x45;
        (*reply.get_mut(8)?, *reply.get_mut(9)?) = (HOP_LIMIT, protocol);
        reply.get_mut(12..16)?.copy_from_slice(packet.get(16..20)?);
        reply.get_mut(16..20)?.copy_from_slice(packet.get(12..16)?);
    } else {
        *reply.first_mut()? = 0x60;
        (*reply.get_mut(6)?, *reply.get_mut(7)?) = (protocol, HOP_LIMIT);
        reply.get_mut(8..24)?.copy_from_slice(packet.get(24..40)?);
        reply.get_mut(24..40)?.copy_from_slice(packet.get(8..24)?);
    }
    reply.extend_from_slice(transport);
    let length = reply.len();
    let (ip, transport) = reply.split_at_mut_checked(start)?;
    set_ip_length(ip, length, None)?;
    // ICMPv4 has no pseudo header.
    let sum =
        if protocol == PROTOCOL_ICMP { 0 } else { pseudo_sum(ip, protocol, transport.len())? };
    set_u16(transport, checksum, !fold_checksum(checksum_no_fold(transport, sum)))?;
    Some(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(is_ipv6: bool, protocol: u8, transport: &[u8]) -> Vec<u8> {
        let mut packet = vec![0; if is_ipv6 { IPV6_BYTES } else { IPV4_BYTES }];
        packet[0] = if is_ipv6 { 0x60 } else { 0x45 };
        packet[if is_ipv6 { 6 } else { 9 }] = protocol;
        let (source, target) = if is_ipv6 { (8, 24) } else { (12, 16) };
        (packet[source], packet[target]) = (10, 11);
        [&packet[..], transport].concat()
    }

    /// Returns true if the transport checksum is valid.
    fn has_valid_checksum(packet: &[u8]) -> bool {
        let is_ipv4 = packet[0] == 0x45;
        let start = if is_ipv4 { IPV4_BYTES } else { IPV6_BYTES };
        let protocol = packet[if is_ipv4 { 9 } else { 6 }];
        let length = packet.len() - start;
        let sum = match protocol {
            PROTOCOL_ICMP => 0,
            _ => pseudo_sum(&packet[..start], protocol, length).unwrap(),
        };
        fold_checksum(checksum_no_fold(&packet[start..], sum)) == u16::MAX
    }

    #[test]
    fn sender_of_oversized_packet_learns_mtu() {
        for (is_ipv6, kind) in [(false, [3, 4]), (true, [2, 0])] {
            let long = packet(is_ipv6, PROTOCOL_TCP, &[1; 1_380]);
            let error = too_big_reply(&long, 1_280).unwrap();
            let start = if is_ipv6 { IPV6_BYTES } else { IPV4_BYTES };
            assert!(has_valid_checksum(&error) && error.ends_with(&long[..QUOTE_BYTES]));
            assert_eq!(
                (&error[start..start + 2], &error[start + 4..start + 8]),
                (&kind[..], &[0, 0, 5, 0][..])
            );
        }
    }

    #[test]
    fn sender_is_notified_of_denied_packet() {
        for is_ipv6 in [false, true] {
            let (source, target) = if is_ipv6 { (8, 24) } else { (12, 16) };
            let mut transport = vec![0; TCP_BYTES];
            (transport[1], transport[3], transport[7], transport[11]) = (7, 22, 40, 90);
            for (flags, sequence, acknowledged, answered) in
                [(SYN, 0, 41, RESET | ACK), (ACK, 90, 0, RESET), (ACK | PUSH, 90, 0, RESET)]
            {
                transport[13] = flags;
                let reset = deny_reply(&packet(is_ipv6, PROTOCOL_TCP, &transport)).unwrap();
                let reply = &reset[reset.len() - TCP_BYTES..];
                assert_eq!((reset[source], reset[target], reply[1], reply[3]), (11, 10, 22, 7));
                let numbers = (reply[7], reply[11], reply[13]);
                assert_eq!(numbers, (sequence, acknowledged, answered), "flags {flags}");
                assert!(has_valid_checksum(&reset));
                assert_eq!(deny_reply(&reset), None, "a reset has no answer");
            }
            let query = packet(is_ipv6, PROTOCOL_UDP, &[0, 7, 0, 53, 0, 8, 0, 0]);
            let error = deny_reply(&query).unwrap();
            assert!(has_valid_checksum(&error) && error.ends_with(&query));
            assert_eq!(deny_reply(&error), None, "nor has an error");
        }
    }
}
