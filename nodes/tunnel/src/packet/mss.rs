//! TCP MSS clamping (RFC 9293, 3.7.1), for paths with a low MTU.

use super::content::transport_header;
use super::*;

const OPTION_END: u8 = 0;
const OPTION_NOP: u8 = 1;
const OPTION_MSS: u8 = 2;
/// TCP-MD5 (RFC 2385) and TCP-AO (RFC 5925), which BGP uses.
const OPTIONS_SIGNATURE: [u8; 2] = [19, 29];

/// Lowers the MSS option of a SYN or SYN-ACK so that the segments fit `mtu`. It leaves all other packets alone.
/// The packet needs a finished checksum, which is updated incrementally (RFC 1624): a wrong one stays wrong.
pub(crate) fn clamp_mss(packet: &mut [u8], mtu: u16) -> Option<()> {
    let (PROTOCOL_TCP, transport, 0) = transport_header(packet)? else { return None };
    let ip_bytes = if packet.first()? >> 4 == 4 { IPV4_BYTES } else { IPV6_BYTES };
    let limit = mtu.checked_sub((ip_bytes + TCP_BYTES) as u16)?;
    let tcp = packet.get_mut(transport..)?;
    if tcp.get(13)? & SYN == 0 {
        return None;
    }
    let header_bytes = usize::from(tcp.get(12)? >> 4) * 4;
    let options = tcp.get_mut(TCP_BYTES..header_bytes)?;
    let (at, _) =
        walk(options).find(|(at, kind)| *kind == OPTION_MSS && options.get(at + 1) == Some(&4))?;
    if is_signed(options) {
        return None;
    }
    let at = at + 2;
    let mss = u16_at(options, at).filter(|mss| *mss > limit).map(|_| limit)?;
    // Summing all options avoids a special case for a value at an odd offset.
    let before = fold_checksum(checksum_no_fold(options, 0));
    set_u16(options, at, mss)?;
    let after = fold_checksum(checksum_no_fold(options, 0));
    let sum = [!u16_at(tcp, CHECKSUM_TCP)?, !before, after].map(u64::from).iter().sum();
    set_u16(tcp, CHECKSUM_TCP, !fold_checksum(sum))
}

/// Returns true if these TCP options sign the segment, which any change would then invalidate.
pub(super) fn is_signed(options: &[u8]) -> bool {
    walk(options).any(|(_, kind)| OPTIONS_SIGNATURE.contains(&kind))
}

/// The offset and kind of each option, up to the first malformed one.
fn walk(options: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let (at, kind) = (next, *options.get(next)?);
        next += match (kind, options.get(at + 1)) {
            (OPTION_END, _) => return None,
            (OPTION_NOP, _) => 1,
            (_, Some(length @ 2..)) => usize::from(*length),
            _ => return None,
        };
        Some((at, kind))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A TCP packet with valid checksums.
    fn packet(is_ipv4: bool, flags: u8, options: &[u8], payload: &[u8]) -> Vec<u8> {
        let transport = if is_ipv4 { IPV4_BYTES } else { IPV6_BYTES };
        let mut packet = [&vec![0; transport + TCP_BYTES], options, payload].concat();
        packet[0] = if is_ipv4 { 0x45 } else { 0x60 };
        packet[if is_ipv4 { 9 } else { 6 }] = PROTOCOL_TCP;
        packet[transport + 12] = ((TCP_BYTES + options.len()) as u8 / 4) << 4;
        packet[transport + 13] = flags;
        let length = packet.len();
        let (ip, tcp) = packet.split_at_mut(transport);
        set_ip_length(ip, length, None).unwrap();
        let sum = checksum_no_fold(tcp, pseudo_sum(ip, PROTOCOL_TCP, tcp.len()).unwrap());
        set_u16(tcp, CHECKSUM_TCP, !fold_checksum(sum)).unwrap();
        packet
    }

    #[test]
    fn only_a_greater_mss_of_a_syn_is_lowered() {
        for (is_ipv4, flags, options, expected) in [
            (true, SYN, &[2, 4, 5, 100][..], &[2, 4, 4, 216][..]),
            (false, SYN | ACK, &[2, 4, 5, 80], &[2, 4, 4, 196]),
            (true, SYN, &[1, 4, 2, 2, 4, 5, 180, 0], &[1, 4, 2, 2, 4, 4, 216, 0]),
            (true, SYN, &[2, 4, 2, 24], &[2, 4, 2, 24]),
            (true, ACK, &[2, 4, 5, 100], &[2, 4, 5, 100]),
            (true, SYN, &[9, 0, 2, 4, 5, 100, 0, 0], &[9, 0, 2, 4, 5, 100, 0, 0]),
            (true, SYN, &[2, 4, 5, 100, 29, 4, 1, 1], &[2, 4, 5, 100, 29, 4, 1, 1]),
            (true, SYN, &[1, 1, 2, 4], &[1, 1, 2, 4]),
        ] {
            let mut clamped = packet(is_ipv4, flags, options, b"");
            let _ = clamp_mss(&mut clamped, 1_280);
            assert_eq!(clamped, packet(is_ipv4, flags, expected, b""), "{options:?}");
        }
    }

    #[test]
    fn a_long_segment_is_split_unless_it_is_damaged_or_signed() {
        let payload: Vec<u8> = (0..1_360).map(|n| n as u8).collect();
        for (is_ipv4, transport) in [(true, IPV4_BYTES), (false, IPV6_BYTES)] {
            let whole = packet(is_ipv4, ACK | PUSH, &[], &payload);
            let mut bytes = [&[0; VNET_BYTES][..], &whole].concat();
            let mut frame = GsoPacket::new(&mut bytes).unwrap();
            assert!(frame.fit_to_mtu(1_280));
            let mut joined = Vec::new();
            for n in 0..frame.count() {
                let mut part = vec![0; frame.length(n)];
                frame.write(n, &mut part).unwrap();
                let (ip, tcp) = part.split_at(transport);
                let sum = checksum_no_fold(tcp, pseudo_sum(ip, PROTOCOL_TCP, tcp.len()).unwrap());
                assert!(part.len() <= 1_280 && fold_checksum(sum) == u16::MAX, "{is_ipv4} {n}");
                assert_eq!(u32_at(tcp, 4), Some(joined.len() as u32));
                joined.extend_from_slice(&tcp[TCP_BYTES..]);
            }
            assert_eq!(joined, payload);
            // Splitting computes new checksums, which would hide the corruption.
            bytes[VNET_BYTES + 100] ^= 1;
            assert!(!GsoPacket::new(&mut bytes).unwrap().fit_to_mtu(1_280));
            let signed = packet(is_ipv4, ACK, &[29, 4, 1, 1], &payload);
            assert!(
                !GsoPacket::new(&mut [&[0; VNET_BYTES][..], &signed].concat())
                    .unwrap()
                    .fit_to_mtu(1_280)
            );
        }
    }
}
