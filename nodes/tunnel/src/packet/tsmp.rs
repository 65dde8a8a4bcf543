//! Recognises TSMP, with which Tailscale apps notify their peers inside the tunnel. No user
//! sent it, so the packet filter omits it from the list of denied traffic.

use super::{IPV4_BYTES, IPV6_BYTES};

/// IANA reserves this number for private schemes, so the message type is checked too.
const PROTOCOL_TSMP: u8 = 99;
/// A rejected connection, a ping, a pong, and the advertisement of a disco key.
const TYPES: &[u8] = b"!poa";

pub(crate) fn is_tsmp(packet: &[u8]) -> bool {
    let payload = match packet.first() {
        Some(0x45) if packet.get(9) == Some(&PROTOCOL_TSMP) => IPV4_BYTES,
        Some(0x60..=0x6f) if packet.get(6) == Some(&PROTOCOL_TSMP) => IPV6_BYTES,
        _ => return false,
    };
    packet.get(payload).is_some_and(|message_type| TYPES.contains(message_type))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_and_message_type_must_match() {
        for (version, protocol_at, header_bytes) in [(0x45, 9, IPV4_BYTES), (0x60, 6, IPV6_BYTES)] {
            for (protocol, payload, expected) in
                [(99, "a", true), (99, "x", false), (99, "", false), (6, "a", false)]
            {
                let mut packet = vec![0; header_bytes];
                packet[0] = version;
                packet[protocol_at] = protocol;
                packet.extend(payload.bytes());
                assert_eq!(is_tsmp(&packet), expected, "{packet:?}");
            }
        }
    }
}
