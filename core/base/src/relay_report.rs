//! The vocabulary and the limits of a machine's `RelayReport`, which agents and controllers share.

use crate::id::NodeId;
use crate::name::sanitize_text;
use cvlan_proto::v1::{RelayReport, RelayedPeer};

/// The states of a probe.
pub const REACHED: &str = "reached";
pub const SILENT: &str = "silent";
pub const WRONG_KEY: &str = "wrong_key";
pub const WRONG_CLOCK: &str = "wrong_clock";
pub const FULL: &str = "full";
const STATES: [&str; 5] = [REACHED, SILENT, WRONG_KEY, WRONG_CLOCK, FULL];

const TRANSPORTS: [&str; 2] = ["udp", "tcp"];

/// Maximum lengths of the lists. Either end's report describes a pair, so a server need not list all its clients.
const PROBES_MAX: usize = 16;
const PEERS_MAX: usize = 32;
const THROTTLED_MAX: usize = 4;
/// Maximum number of characters in a relay's name or URL.
const NAME_MAX: usize = 128;

/// Sorts and truncates the lists, and drops the entries that this version does not understand. A relay keeps one probe, so
/// a machine counts once.
pub fn normalize_report(report: RelayReport) -> RelayReport {
    let RelayReport { mut probes, mut peers, mut throttled_by } = report;
    let shorten = |name: &str| sanitize_text(&name.chars().take(NAME_MAX).collect::<String>());

    probes.retain(|probe| STATES.contains(&probe.state.as_str()));
    probes.sort_by_key(|probe| probe.relay_id);
    probes.dedup_by_key(|probe| probe.relay_id);
    probes.truncate(PROBES_MAX);
    probes.shrink_to_fit();

    peers.retain(|peer| TRANSPORTS.contains(&peer.transport.as_str()));
    peers.sort_by(|one, other| one.node_id.cmp(&other.node_id));
    let peers = peers.iter().filter_map(|peer| {
        let node_id = peer.node_id.parse::<NodeId>().ok()?.text();
        Some(RelayedPeer {
            node_id,
            transport: peer.transport.clone(),
            relay: shorten(&peer.relay),
        })
    });

    throttled_by.sort();
    RelayReport {
        probes,
        peers: peers.take(PEERS_MAX).collect(),
        throttled_by: throttled_by.iter().take(THROTTLED_MAX).map(|name| shorten(name)).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_proto::v1::RelayProbe;
    use uuid::Uuid;

    #[test]
    fn a_report_is_bounded_and_has_one_known_state_for_each_relay() {
        let probe = |relay_id, state: &str| RelayProbe { relay_id, state: state.to_owned() };
        let peer = |n, transport: &str| RelayedPeer {
            node_id: Uuid::from_u128(n).to_string(),
            transport: transport.to_owned(),
            relay: "x".repeat(1000),
        };
        let odd = [probe(1, ""), probe(2, "later"), probe(3, SILENT)];
        let report = normalize_report(RelayReport {
            probes: odd.into_iter().chain((3..99).map(|id| probe(id, REACHED))).collect(),
            peers: (2..99).rev().map(|n| peer(n, "udp")).chain([peer(1, "")]).collect(),
            throttled_by: vec!["fra".to_owned(); 99],
        });
        assert_eq!(report.probes[..2], [probe(3, SILENT), probe(4, REACHED)]);
        assert_eq!(report.peers[0], RelayedPeer { relay: "x".repeat(NAME_MAX), ..peer(2, "udp") });
        let lengths = [report.probes.len(), report.peers.len(), report.throttled_by.len()];
        assert_eq!(lengths, [PROBES_MAX, PEERS_MAX, THROTTLED_MAX]);
    }
}
