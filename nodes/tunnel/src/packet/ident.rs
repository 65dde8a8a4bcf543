//! The messages with which a node vouches for an SSH connection, after the idea of ident (RFC 1413).
//!
//! ```text
//!  IPv4 │ UDP 113 → 113 │ "CVI1" │ kind │ nonce (16) │ node id (16) │ client address (16), port │ server address (16)
//! ```
//! A query is addressed to the CVLAN's DNS address, at which even a gateway on VPP responds. A forwarded packet can imitate
//! a response, but its sender never sees the nonce. Addresses in the payload are IPv6 or IPv4-mapped.

use super::*;
use cvlan_base::policy::ssh_grant::SSH_PORT;
use std::net::SocketAddr;

const PORT: u16 = 113;
const MAGIC: [u8; 4] = *b"CVI1";
const HOP_LIMIT: u8 = 64;
const PAYLOAD_BYTES: usize = 71;
const PACKET_BYTES: usize = IPV4_BYTES + UDP_BYTES + PAYLOAD_BYTES;

/// A TCP connection to port 22, as it appears inside the tunnel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SshFlow {
    pub client: SocketAddr,
    pub server: IpAddr,
}

impl SshFlow {
    /// Returns `None` unless the packet opens such a connection.
    pub(crate) fn of_syn(packet: &[u8]) -> Option<Self> {
        let Content::Tcp { from, to: SSH_PORT, segment: Segment::Syn } = content(packet)? else {
            return None;
        };
        let (client, server, _) = addresses(packet)?;
        Some(Self { client: SocketAddr::new(client, from), server })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdentKind {
    /// From a server: has this node opened the connection itself?
    OriginQuery = 1,
    /// From a source that forwards a connection: does the server deny it the node's identity unless the node vouches?
    EnforcementQuery = 2,
    Yes = 3,
    No = 4,
}

/// A query, or a response, which repeats the fields of its query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdentMessage {
    pub from: Ipv4Addr,
    pub to: Ipv4Addr,
    pub kind: IdentKind,
    pub nonce: [u8; 16],
    /// The id of the node that has the client's address.
    pub node: [u8; 16],
    pub flow: SshFlow,
}

impl IdentMessage {
    /// Runs for every received packet. The length rules out nearly all of them.
    #[inline]
    pub fn parse(packet: &[u8]) -> Option<Self> {
        if packet.len() != PACKET_BYTES || packet.first() != Some(&0x45) {
            return None;
        }
        let mut payload = packet.get(IPV4_BYTES + UDP_BYTES..)?;
        if content(packet)? != (Content::Udp { from: PORT, to: PORT })
            || take(&mut payload)? != MAGIC
        {
            return None;
        }
        let kind = match take(&mut payload)? {
            [1] => IdentKind::OriginQuery,
            [2] => IdentKind::EnforcementQuery,
            [3] => IdentKind::Yes,
            [4] => IdentKind::No,
            _ => return None,
        };
        let nonce = take(&mut payload)?;
        let node = take(&mut payload)?;
        let client = Ipv6Addr::from(take::<16>(&mut payload)?).to_canonical();
        let client = SocketAddr::new(client, u16::from_be_bytes(take(&mut payload)?));
        let server = Ipv6Addr::from(take::<16>(&mut payload)?).to_canonical();
        let from = u32_at(packet, 12)?.into();
        let to = u32_at(packet, 16)?.into();
        Some(Self { from, to, kind, nonce, node, flow: SshFlow { client, server } })
    }

    /// Builds the IP packet. WireGuard protects it, so it has no UDP checksum.
    pub fn encode(&self) -> Vec<u8> {
        let mut packet = vec![0x45, 0, 0, 0, 0, 0, 0, 0, HOP_LIMIT, PROTOCOL_UDP, 0, 0];
        packet.extend(self.from.octets());
        packet.extend(self.to.octets());
        set_ip_length(&mut packet, PACKET_BYTES, None);
        for field in [PORT, PORT, (UDP_BYTES + PAYLOAD_BYTES) as u16, 0] {
            packet.extend(field.to_be_bytes());
        }
        packet.extend(MAGIC);
        packet.push(self.kind as u8);
        packet.extend(self.nonce);
        packet.extend(self.node);
        packet.extend(mapped_octets(self.flow.client.ip()));
        packet.extend(self.flow.client.port().to_be_bytes());
        packet.extend(mapped_octets(self.flow.server));
        packet
    }

    pub fn response(&self, is_yes: bool) -> Self {
        let kind = if is_yes { IdentKind::Yes } else { IdentKind::No };
        Self { from: self.to, to: self.from, kind, ..*self }
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (field, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(*field)
}

fn mapped_octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_damaged_payload_reads_as_the_original() {
        for (client, server) in [("10.0.0.2:40000", "10.0.0.3"), ("[fd00::2]:1", "fd00::3")] {
            let message = IdentMessage {
                from: Ipv4Addr::new(10, 0, 0, 3),
                to: Ipv4Addr::new(10, 0, 0, 254),
                kind: IdentKind::Yes,
                nonce: [7; 16],
                node: [9; 16],
                flow: SshFlow { client: client.parse().unwrap(), server: server.parse().unwrap() },
            };
            let packet = message.encode();
            assert_eq!(IdentMessage::parse(&packet), Some(message));
            assert_eq!(fold_checksum(checksum_no_fold(&packet[..IPV4_BYTES], 0)), 0xffff);
            for at in IPV4_BYTES + UDP_BYTES..packet.len() {
                let mut damaged = packet.clone();
                damaged[at] ^= 0x10;
                assert_ne!(IdentMessage::parse(&damaged), Some(message), "byte {at}");
                assert_eq!(IdentMessage::parse(&packet[..at]), None);
            }
        }
    }
}
