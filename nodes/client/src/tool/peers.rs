//! `cvlancli peers`: lists each peer with its path, or the reason why it is unreachable.

use super::{Format, format_bytes, format_duration, print, print_json, table};
use crate::ctrl::status::{GATEWAY, PeerStatus, Status};
use cvlan_link::local::RELAYED;
use std::net::IpAddr;

/// Prints all peers, or the named one.
pub fn show(status: &Status, name: Option<&str>, format: Format) -> anyhow::Result<()> {
    let peers: Vec<&PeerStatus> = match name {
        Some(name) => vec![find(status, name)?],
        None => status.peers.iter().collect(),
    };
    match format {
        Format::Json => print_json(&peers),
        Format::Table => {
            print(&text(&peers));
            Ok(())
        }
    }
}

/// Like [`find`], but also accepts a name that resolves to a peer, such as a custom record.
pub(crate) async fn resolve<'a>(status: &'a Status, name: &str) -> anyhow::Result<&'a PeerStatus> {
    let not_found = match find(status, name) {
        Ok(peer) => return Ok(peer),
        Err(error) => error,
    };
    let mut resolved = tokio::net::lookup_host((name, 0)).await.into_iter().flatten();
    resolved.find_map(|at| find(status, &at.ip().to_string()).ok()).ok_or(not_found)
}

/// Finds a peer by short or fully qualified name, by address, or by id.
pub(crate) fn find<'a>(status: &'a Status, name: &str) -> anyhow::Result<&'a PeerStatus> {
    anyhow::ensure!(
        !status.is_cut_off(),
        "this machine has no peers, because its status is {}; `cvlancli status` shows the remedy",
        status.status
    );
    anyhow::ensure!(
        !status.name.is_empty() || !status.peers.is_empty(),
        "this machine has no peers, because it is disabled, deleted, or not yet in a CVLAN; see \
         `cvlancli status`"
    );
    let short = name.strip_suffix(&format!(".{}.internal", status.cvlan)).unwrap_or(name);
    let address = name.parse::<IpAddr>().map(|address| address.to_string()).unwrap_or_default();
    let is_match = |peer: &&PeerStatus| {
        let at = !address.is_empty() && (peer.ipv4 == address || peer.ipv6 == address);
        at || peer.name == short || peer.node_id == name
    };
    status.peers.iter().find(is_match).ok_or_else(|| {
        anyhow::anyhow!(
            "peer {name:?} not found in this CVLAN; `cvlancli peers` lists the visible peers, \
             and access rules hide the others"
        )
    })
}

/// The endpoint of a relayed peer is its relay.
fn text(peers: &[&PeerStatus]) -> String {
    let head = ["NAME", "ADDRESS", "PATH", "SINCE", "ENDPOINT", "RECEIVED", "SENT", "WHY"];
    let mut rows = vec![head.map(str::to_owned).to_vec()];
    for peer in peers {
        let address = if peer.ipv4.is_empty() { &peer.ipv6 } else { &peer.ipv4 };
        let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };
        let endpoint =
            if peer.path == RELAYED { Some(&*peer.relay) } else { peer.endpoint.as_deref() };
        rows.push(vec![
            peer.name.clone(),
            address.clone(),
            or_dash(&peer.path),
            if ["", GATEWAY].contains(&&*peer.path) {
                "-".to_owned()
            } else {
                format_duration(peer.path_for_ms)
            },
            or_dash(endpoint.unwrap_or_default()),
            format_bytes(peer.rx_bytes),
            format_bytes(peer.tx_bytes),
            reason_with_transport(peer),
        ]);
    }
    table(&rows)
}

fn reason_with_transport(peer: &PeerStatus) -> String {
    match (peer.relay_transport.to_uppercase().as_str(), peer.reason.as_str()) {
        ("", reason) => reason.to_owned(),
        (transport, "") => format!("over {transport}"),
        (transport, reason) => format!("over {transport}; {reason}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_relayed_peer_names_the_relay() {
        for (path, names_relay) in [(RELAYED, true), ("direct", false), ("away", false)] {
            let peer = PeerStatus {
                path: path.into(),
                relay: "https://c:1".into(),
                ..PeerStatus::default()
            };
            assert_eq!(text(&[&peer]).contains("https://c:1"), names_relay, "{path}");
        }
    }

    #[test]
    fn peer_is_found_by_name_address_or_id() {
        let peer = PeerStatus {
            node_id: "id".into(),
            name: "db".into(),
            ipv4: "10.20.0.3".into(),
            ipv6: "fd00::3".into(),
            ..PeerStatus::default()
        };
        let status = Status { cvlan: "office".into(), peers: vec![peer], ..Status::default() };
        for name in ["db", "db.office.internal", "10.20.0.3", "fd00::3", "fd00:0::0:3", "id"] {
            assert_eq!(find(&status, name).unwrap().name, "db", "{name}");
        }
        for name in ["d", "", "db.other.internal", "10.20.0.4"] {
            assert!(find(&status, name).is_err(), "{name:?}");
        }
        let error = find(&Status::default(), "db").unwrap_err().to_string();
        assert!(error.contains("disabled"), "{error}");
    }
}
