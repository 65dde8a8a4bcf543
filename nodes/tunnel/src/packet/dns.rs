//! Recognises packets for the DNS port. It runs for every transmitted packet.

use super::*;

const PORT: u16 = 53;

/// The addresses and protocol of a UDP or TCP packet for port 53.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DnsFlow {
    pub client: IpAddr,
    pub server: IpAddr,
    pub is_tcp: bool,
}

impl DnsFlow {
    /// Returns `None` for any other packet, for a fragment, and behind IPv6 extension headers.
    pub fn of(packet: &[u8]) -> Option<Self> {
        let (transport, protocol) = match *packet.first()? {
            first @ 0x45..=0x4f if u16_at(packet, 6)? & 0x3fff == 0 => {
                (usize::from(first & 0x0f) * 4, *packet.get(9)?)
            }
            0x60..=0x6f => (IPV6_BYTES, *packet.get(6)?),
            _ => return None,
        };
        if u16_at(packet, transport + 2)? != PORT
            || !matches!(protocol, PROTOCOL_TCP | PROTOCOL_UDP)
        {
            return None;
        }
        let (client, server, _) = addresses(packet)?;
        Some(Self { client, server, is_tcp: protocol == PROTOCOL_TCP })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_packets_for_port_53_are_dns() {
        // The first byte, the offset and value of the protocol, the offset and value of the destination port.
        for (first, protocol, port, is_fragment, is_tcp) in [
            (0x45, (9, PROTOCOL_UDP), (22, 53), false, Some(false)),
            (0x46, (9, PROTOCOL_TCP), (26, 53), false, Some(true)),
            (0x60, (6, PROTOCOL_UDP), (42, 53), false, Some(false)),
            (0x45, (9, PROTOCOL_UDP), (22, 53), true, None),
            (0x45, (9, PROTOCOL_UDP), (20, 53), false, None),
            (0x45, (9, PROTOCOL_UDP), (22, 853), false, None),
            (0x45, (9, PROTOCOL_ICMP), (22, 53), false, None),
        ] {
            let mut packet = [0; 60];
            (packet[0], packet[7], packet[protocol.0]) = (first, is_fragment.into(), protocol.1);
            set_u16(&mut packet, port.0, port.1).unwrap();
            assert_eq!(DnsFlow::of(&packet).map(|flow| flow.is_tcp), is_tcp, "{packet:?}");
            assert_eq!(DnsFlow::of(&packet[..=port.0]), None);
        }
    }
}
