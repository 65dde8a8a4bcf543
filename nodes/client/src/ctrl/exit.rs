//! Selects and monitors the exit node through which this machine sends its internet traffic.

use super::status::{AWAY, DaemonLocation, Status, UNREACHED};
use super::{Question, Shared};
use anyhow::Context;
use cvlan_link::local::{Reply, Warning};
use cvlan_link::networks::internet_behind;
use cvlan_link::store::{Exit, StoreError};
use cvlan_proto::v1;
use uuid::Uuid;

/// Code of a warning that relies only on the controller's presence data, which may be a few seconds
/// old.
pub(super) const OFFLINE: &str = "exit_offline";

/// Saves the selected exit node, and notifies the data daemon.
pub(super) fn choose(shared: &Shared, node: Option<Uuid>) -> Result<Reply, StoreError> {
    let mut store = shared.store.borrow_mut();
    let peers = store.peers()?;
    let exit = match node.map(|node| find(&peers, node)).transpose() {
        Ok(exit) => exit,
        Err(refused) => return Ok(refused),
    };
    store.exit_set(exit.as_ref())?;
    tracing::info!(exit = exit.map_or("none".to_owned(), |exit| exit.name), "exit node selected");
    shared.settings_changed.notify_one();
    Ok(Reply::answer(&()))
}

fn find(peers: &[v1::Peer], node_id: Uuid) -> Result<Exit, Reply> {
    let peer = peers.iter().find(|peer| Uuid::parse_str(&peer.node_id) == Ok(node_id));
    let name = peer.map(|peer| peer.name.clone()).unwrap_or_default();
    if peer.is_some_and(|peer| !internet_behind(peer).is_empty()) {
        return Ok(Exit { node_id, name });
    }
    let detail = format!(
        "{name} is not an exit node; an administrator can make it one with `cvlanctl route add \
         0.0.0.0/0 --via {name}`"
    );
    Err(Reply::error("node_no_exit", detail))
}

/// Asks the local control daemon to use an exit node, or none.
pub async fn exit_choose(daemon: &DaemonLocation, node: Option<Uuid>) -> anyhow::Result<()> {
    let done = daemon.ask::<()>(Question::Exit(node)).await?;
    done.context("cvlan-ctrl is not responding: start it, then try again")
}

/// The remedy for an exit node that does not work.
const OTHERWISE: &str =
    "select another exit node (`cvlancli exit` lists them), or disable it with `cvlancli exit off`";

/// Returns a warning if internet traffic cannot pass through the selected exit node.
pub(super) fn trouble(status: &Status) -> Option<Warning> {
    let exit = status.exit.as_deref()?;
    let blocked =
        |why: &str| format!("internet traffic is blocked: exit node {exit} {why}; {OTHERWISE}");
    let peer = status.peers.iter().find(|peer| peer.name == exit);
    let (code, detail) = match (status.data_plane.as_deref(), peer) {
        (None | Some(""), _) => {
            let what = if status.data_plane.is_none() { "is not running" } else { "has no tunnel" };
            ("exit_unused", format!("cvland {what}: internet traffic does not go through {exit}"))
        }
        (_, None) => ("exit_gone", blocked("is not in this CVLAN, or access rules hide it")),
        (_, Some(peer)) if peer.internet.is_empty() => {
            ("exit_gone", blocked("is no longer an exit node"))
        }
        (_, Some(peer)) if !peer.fault.is_empty() => {
            ("exit_faulty", blocked(&format!("reports: {}", peer.fault)))
        }
        (_, Some(peer)) if [AWAY, UNREACHED].contains(&&*peer.path) => {
            ("exit_unreached", blocked("is not responding"))
        }
        (_, Some(_)) if status.exit_offline => {
            let detail = format!(
                "exit node {exit} appears to be offline; if so, internet traffic is blocked \
                 until it returns: {OTHERWISE}"
            );
            (OFFLINE, detail)
        }
        (_, Some(_)) => return None,
    };
    Some(Warning { code: code.to_owned(), detail, ..Warning::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctrl::status::PeerStatus;

    #[test]
    fn an_exit_is_a_machine_that_is_allowed_to_be_one() {
        let peer = |n: u8, name: &str, routes: &str| v1::Peer {
            node_id: Uuid::from_bytes([n; 16]).to_string(),
            name: name.into(),
            routes: Some(vec![routes.to_owned()].into()),
            ..v1::Peer::default()
        };
        let peers = [peer(1, "nas", "192.168.1.0/24"), peer(2, "gw", "::/0")];
        assert_eq!(find(&peers, Uuid::from_bytes([2; 16])).unwrap().name, "gw");
        for n in [1, 3] {
            let refused = find(&peers, Uuid::from_bytes([n; 16])).unwrap_err();
            assert!(format!("{refused:?}").contains("node_no_exit"), "{refused:?}");
        }
    }

    #[test]
    fn blocked_traffic_is_a_warning() {
        let status = |exit: Option<&str>, internet: &str, path: &str| Status {
            exit: exit.map(str::to_owned),
            data_plane: Some("a.1".into()),
            peers: vec![PeerStatus {
                name: "gw".into(),
                internet: internet.split_whitespace().map(str::to_owned).collect(),
                path: path.into(),
                ..PeerStatus::default()
            }],
            ..Status::default()
        };
        for (status, expected) in [
            (status(None, "0.0.0.0/0", AWAY), None),
            (status(Some("gw"), "0.0.0.0/0", "direct"), None),
            (status(Some("gw"), "0.0.0.0/0", AWAY), Some("exit_unreached")),
            (
                Status { exit_offline: true, ..status(Some("gw"), "0.0.0.0/0", "direct") },
                Some(OFFLINE),
            ),
            (status(Some("gw"), "", "direct"), Some("exit_gone")),
            (status(Some("old"), "0.0.0.0/0", "direct"), Some("exit_gone")),
            (
                Status { data_plane: None, ..status(Some("gw"), "0.0.0.0/0", "direct") },
                Some("exit_unused"),
            ),
            (
                Status { data_plane: Some("".into()), ..status(Some("gw"), "0.0.0.0/0", "") },
                Some("exit_unused"),
            ),
        ] {
            assert_eq!(
                trouble(&status).map(|warning| warning.code).as_deref(),
                expected,
                "{status:?}"
            );
        }
    }
}
