//! Vouches for the SSH connections of devices. A server sees only a device's address, and its map may be outdated.

use cvlan_link::network_map::{PeerKind, SharedMap};
use cvlan_tunnel::{IdentKind, IdentMessage};

/// Returns the response if the packet is a server's query. It confirms only the device that has the client's address.
pub(crate) fn vouch(map: &SharedMap, packet: &[u8]) -> Option<Vec<u8>> {
    let query = IdentMessage::parse(packet).filter(|it| it.kind == IdentKind::OriginQuery)?;
    let map = map.read();
    let holder = map.peer_at(query.flow.client.ip()).filter(|peer| peer.kind == PeerKind::Device);
    let is_expected = holder.is_some_and(|device| *device.id.as_bytes() == query.node);
    Some(query.response(is_expected).encode())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::switch::CvlanSwitch;
    use cvlan_base::net::address::dns_ipv4;
    use cvlan_proto::v1;
    use cvlan_tunnel::{Config, SshFlow, Switch, Verdict};

    /// The switch has no peers, like that of a name server beside VPP.
    #[test]
    fn a_gateway_confirms_only_the_device_that_has_the_address() {
        let peer = |host: u8, is_device| v1::Peer {
            node_id: format!("{host:02x}").repeat(16),
            ipv4: format!("10.9.0.{host}"),
            behind_gateway: Some(is_device),
            ..v1::Peer::default()
        };
        let switch = CvlanSwitch::default();
        let own = "10.9.0.1/24";
        switch.configure(&Config { addresses: vec![own.parse().unwrap()], peers: Vec::new() });
        switch.network_map().apply_full(None, &[peer(2, true), peer(3, false)]);
        for (host, node, is_yes) in [(2, 2, true), (2, 7, false), (3, 3, false), (7, 7, false)] {
            let server = [10, 9, 0, 9];
            let query = IdentMessage {
                from: server.into(),
                to: dns_ipv4(own.parse().unwrap()),
                kind: IdentKind::OriginQuery,
                nonce: [1; 16],
                node: [node; 16],
                flow: SshFlow { client: ([10, 9, 0, host], 40_000).into(), server: server.into() },
            };
            let expected = Verdict::Reply(query.response(is_yes).encode());
            assert_eq!(switch.pass(&query.encode()), expected, "{query:?}");
        }
    }
}
