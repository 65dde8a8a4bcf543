//! The part of the health report that is about relays.

use cvlan_base::relay_report::normalize_report;
use cvlan_link::local::{PeerState, RELAYED, UdpRelayState};
use cvlan_proto::v1::{RelayProbe, RelayReport, RelayedPeer};

/// The peers with which this machine has a relayed session. Without a session, both sides are idle.
pub(super) fn relayed_peers(peers: &[PeerState]) -> Vec<RelayedPeer> {
    let relayed =
        peers.iter().filter(|peer| peer.path == RELAYED && peer.handshake_age_ms.is_some());
    let relayed = relayed.map(|peer| RelayedPeer {
        node_id: peer.node_id.clone(),
        transport: peer.relay_transport.clone(),
        relay: peer.relay.clone(),
    });
    relayed.collect()
}

/// Returns `None` if there is nothing to report.
pub(super) fn relay_report(
    relays: &[UdpRelayState],
    peers: Vec<RelayedPeer>,
) -> Option<RelayReport> {
    let standalone = relays.iter().filter(|relay| relay.is_standalone);
    let probes =
        standalone.map(|relay| RelayProbe { relay_id: relay.id, state: relay.state.clone() });
    let throttled_by =
        relays.iter().filter(|relay| relay.is_throttled).map(|relay| relay.name.clone());
    let report =
        RelayReport { probes: probes.collect(), peers, throttled_by: throttled_by.collect() };
    Some(normalize_report(report)).filter(|report| *report != RelayReport::default())
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    #[test]
    fn the_report_has_probed_standalone_relays_and_active_relayed_peers() {
        let relay = |id, is_standalone, state: &str| UdpRelayState {
            id,
            name: format!("r{id}"),
            is_standalone,
            state: state.to_owned(),
            ..UdpRelayState::default()
        };
        let peer = |n, path: &str, handshake_age_ms| PeerState {
            node_id: Uuid::from_u128(n).to_string(),
            path: path.to_owned(),
            handshake_age_ms,
            relay_transport: "udp".to_owned(),
            ..PeerState::default()
        };
        let idle = relayed_peers(&[peer(1, RELAYED, None), peer(2, "direct", Some(1))]);
        assert_eq!(relay_report(&[relay(1, false, "reached"), relay(7, true, "")], idle), None);

        let throttled = UdpRelayState { is_throttled: true, ..relay(1, false, "reached") };
        let active = relayed_peers(&[peer(3, RELAYED, Some(1))]);
        let report = relay_report(&[throttled, relay(7, true, "silent")], active).unwrap();
        assert_eq!(report.probes, [RelayProbe { relay_id: 7, state: "silent".to_owned() }]);
        assert_eq!((report.peers.len(), report.throttled_by), (1, vec!["r1".to_owned()]));
    }
}
