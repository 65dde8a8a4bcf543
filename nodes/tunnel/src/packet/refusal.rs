//! Builds the reply that a local program gets for a dropped packet. A denied connection fails
//! immediately instead of timing out, and the sender of an oversized packet learns the path MTU.

use super::content::carried;
use super::*;

/// Destination unreachable, administratively prohibited (RFC 1812, 5.2.7.1; RFC 4443, 3.1).
const PROHIBITED: [u8; 2] = [3, 13];
const PROHIBITED_IPV6: [u8; 2] = [1, 1];
/// Fragmentation needed (RFC 1191, 4); packet too big (RFC 4443, 3.2).
const TOO_LONG: [u8; 2] = [3, 4];
const TOO_LONG_IPV6: [u8; 2] = [2, 0];
const HOPS: u8 = 64;
/// How much of a packet is quoted: enough to include its ports with any options.
const QUOTE_BYTES: usize = 128;

/// The reply to a denied packet, as if from its destination: a reset for TCP, an ICMP error for
/// UDP. Other packets get none.
pub(crate) fn refusal(packet: &[u8]) -> Option<Vec<u8>> {
    let is_ipv4 = packet.first()? >> 4 == 4;
    match (content(packet)?, is_ipv4) {
        (Content::Tcp { .. }, _) => {
            let own = packet.get(carried(packet)?.1..)?;
            let flags = *own.get(13)?;
            if flags & RESET != 0 {
                return None;
            }
            let mut reset = [0; TCP_BYTES];
            reset.get_mut(..2)?.copy_from_slice(own.get(2..4)?);
            reset.get_mut(2..4)?.copy_from_slice(own.get(..2)?);
            // RFC 9293, section 3.10.7.1: use the segment's acknowledgment number, or else
            // acknowledge its sequence number.
            if flags & ACK != 0 {
                reset.get_mut(4..8)?.copy_from_slice(own.get(8..12)?);
                *reset.get_mut(13)? = RESET;
            } else {
                let taken = u32::from(flags & SYN != 0);
                let number = u32_at(own, 4)?.wrapping_add(taken);
                *reset.get_mut(8..)?.first_chunk_mut()? = number.to_be_bytes();
                *reset.get_mut(13)? = RESET | ACK;
            }
            // The data offset, in units of 4 bytes.
            *reset.get_mut(12)? = 0x50;
            answer(packet, PROTOCOL_TCP, &reset, CHECKSUM_TCP)
        }
        (Content::Udp { .. }, true) => {
            let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
            let error = [&PROHIBITED[..], &[0; 6], quote].concat();
            answer(packet, PROTOCOL_ICMP, &error, 2)
        }
        (Content::Udp { .. }, false) => {
            let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
            let error = [&PROHIBITED_IPV6[..], &[0; 6], quote].concat();
            answer(packet, PROTOCOL_ICMPV6, &error, 2)
        }
        _ => None,
    }
}

/// The reply from a reject route: a reset for TCP, and an ICMP error for all packets that may cause
/// one (RFC 1122, 3.2.2).
pub(crate) fn rejection(packet: &[u8]) -> Option<Vec<u8>> {
    if matches!(content(packet)?, Content::Tcp { .. } | Content::Error | Content::Fragment { .. }) {
        return refusal(packet);
    }
    let is_ipv4 = packet.first()? >> 4 == 4;
    let (protocol, kind) =
        if is_ipv4 { (PROTOCOL_ICMP, PROHIBITED) } else { (PROTOCOL_ICMPV6, PROHIBITED_IPV6) };
    let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
    answer(packet, protocol, &[&kind[..], &[0; 6], quote].concat(), 2)
}

/// The ICMP error for an oversized packet, which reports `mtu`.
pub(crate) fn too_long(packet: &[u8], mtu: u16) -> Option<Vec<u8>> {
    let quote = packet.get(..QUOTE_BYTES).unwrap_or(packet);
    // The MTU field has two bytes in ICMP and four in ICMPv6. Either way the value is in the last
    // two.
    let rest = [&[0; 4][..], &mtu.to_be_bytes()].concat();
    if packet.first()? >> 4 == 4 {
        answer(packet, PROTOCOL_ICMP, &[&TOO_LONG[..], &rest, quote].concat(), 2)
    } else {
        answer(packet, PROTOCOL_ICMPV6, &[&TOO_LONG_IPV6[..], &rest, quote].concat(), 2)
    }
}

/// Builds a packet back to the sender. `checksum` is the offset of the checksum in its transport
/// header.
fn answer(packet: &[u8], protocol: u8, own: &[u8], checksum: usize) -> Option<Vec<u8>> {
    let is_ipv4 = packet.first()? >> 4 == 4;
    let start = if is_ipv4 { IPV4_BYTES } else { IPV6_BYTES };
    let mut answer = vec![0; start];
    if is_ipv4 {
        *answer.first_mut()? = 0x45;
        (*answer.get_mut(8)?, *answer.get_mut(9)?) = (HOPS, protocol);
        answer.get_mut(12..16)?.copy_from_slice(packet.get(16..20)?);
        answer.get_mut(16..20)?.copy_from_slice(packet.get(12..16)?);
    } else {
        *answer.first_mut()? = 0x60;
        (*answer.get_mut(6)?, *answer.get_mut(7)?) = (protocol, HOPS);
        answer.get_mut(8..24)?.copy_from_slice(packet.get(24..40)?);
        answer.get_mut(24..40)?.copy_from_slice(packet.get(8..24)?);
    }
    answer.extend_from_slice(own);
    let length = answer.len();
    let (ip, own) = answer.split_at_mut_checked(start)?;
    ip_length_set(ip, length, None)?;
    // ICMPv4 has no pseudo header.
    let sum = if protocol == PROTOCOL_ICMP { 0 } else { pseudo_sum(ip, protocol, own.len())? };
    u16_set(own, checksum, !folded(checksum_no_fold(own, sum)))?;
    Some(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn packet(is_ipv6: bool, protocol: u8, own: &[u8]) -> Vec<u8> {
        let mut packet = vec![0; if is_ipv6 { IPV6_BYTES } else { IPV4_BYTES }];
        packet[0] = if is_ipv6 { 0x60 } else { 0x45 };
        packet[if is_ipv6 { 6 } else { 9 }] = protocol;
        let (source, target) = if is_ipv6 { (8, 24) } else { (12, 16) };
        (packet[source], packet[target]) = (10, 11);
        [&packet[..], own].concat()
    }

    /// Returns true if the transport checksum is valid.
    fn is_right(packet: &[u8]) -> bool {
        let is_ipv4 = packet[0] == 0x45;
        let start = if is_ipv4 { IPV4_BYTES } else { IPV6_BYTES };
        let protocol = packet[if is_ipv4 { 9 } else { 6 }];
        let length = packet.len() - start;
        let sum = match protocol {
            PROTOCOL_ICMP => 0,
            _ => pseudo_sum(&packet[..start], protocol, length).unwrap(),
        };
        folded(checksum_no_fold(&packet[start..], sum)) == u16::MAX
    }

    #[test]
    fn the_sender_of_a_long_packet_hears_how_long_it_may_be() {
        for (is_ipv6, kind) in [(false, [3, 4]), (true, [2, 0])] {
            let long = packet(is_ipv6, PROTOCOL_TCP, &[1; 1_380]);
            let error = too_long(&long, 1_280).unwrap();
            let start = if is_ipv6 { IPV6_BYTES } else { IPV4_BYTES };
            assert!(is_right(&error) && error.ends_with(&long[..QUOTE_BYTES]));
            assert_eq!(
                (&error[start..start + 2], &error[start + 4..start + 8]),
                (&kind[..], &[0, 0, 5, 0][..])
            );
        }
    }

    #[test]
    fn programs_hear_that_a_packet_did_not_leave() {
        for is_ipv6 in [false, true] {
            let (source, target) = if is_ipv6 { (8, 24) } else { (12, 16) };
            let mut own = vec![0; TCP_BYTES];
            (own[1], own[3], own[7], own[11]) = (7, 22, 40, 90);
            for (flags, sequence, acknowledged, answered) in
                [(SYN, 0, 41, RESET | ACK), (ACK, 90, 0, RESET), (ACK | PUSH, 90, 0, RESET)]
            {
                own[13] = flags;
                let reset = refusal(&packet(is_ipv6, PROTOCOL_TCP, &own)).unwrap();
                let answer = &reset[reset.len() - TCP_BYTES..];
                assert_eq!((reset[source], reset[target], answer[1], answer[3]), (11, 10, 22, 7));
                let numbers = (answer[7], answer[11], answer[13]);
                assert_eq!(numbers, (sequence, acknowledged, answered), "flags {flags}");
                assert!(is_right(&reset));
                assert_eq!(refusal(&reset), None, "a reset has no answer");
            }
            let asked = packet(is_ipv6, PROTOCOL_UDP, &[0, 7, 0, 53, 0, 8, 0, 0]);
            let error = refusal(&asked).unwrap();
            assert!(is_right(&error) && error.ends_with(&asked));
            assert_eq!(refusal(&error), None, "nor has an error");
        }
    }
}
