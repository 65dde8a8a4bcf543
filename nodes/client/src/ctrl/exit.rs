//! Selects and monitors the exit node through which this machine sends its internet traffic.

use super::status::{AWAY, DaemonLocation, Status, UNREACHED};
use super::{CtrlRequest, Shared};
use anyhow::Context;
use cvlan_link::local::{Reply, Warning};
use cvlan_link::networks::default_routes;
use cvlan_link::store::{Exit, StoreError};
use cvlan_proto::v1;
use uuid::Uuid;

/// Code of a warning that relies only on the controller's presence data, which may be a few seconds
/// old.
pub(super) const OFFLINE: &str = "exit_offline";

/// Saves the selected exit node, and notifies the data daemon.
pub(super) fn select_exit(shared: &Shared, node: Option<Uuid>) -> Result<Reply, StoreError> {
    let mut store = shared.store.borrow_mut();
    let peers = store.peers()?;
    let exit = match node.map(|node| find(&peers, node)).transpose() {
        Ok(exit) => exit,
        Err(rejection) => return Ok(rejection),
    };
    store.set_exit(exit.as_ref())?;
    tracing::info!(exit = exit.map_or("none".to_owned(), |exit| exit.name), "exit node selected");
    shared.settings_changed.notify_one();
    Ok(Reply::json_response(&()))
}

fn find(peers: &[v1::Peer], node_id: Uuid) -> Result<Exit, Reply> {
    let peer = peers.iter().find(|peer| Uuid::parse_str(&peer.node_id) == Ok(node_id));
    let name = peer.map(|peer| peer.name.clone()).unwrap_or_default();
    if peer.is_some_and(|peer| !default_routes(peer).is_empty()) {
        return Ok(Exit { node_id, name });
    }
    let detail = format!(
        "{name} is not an exit node; if it runs the agent, an administrator can make it one with \
         `cvlanctl route add 0.0.0.0/0 --via {name}`"
    );
    Err(Reply::error("node_no_exit", detail))
}

/// Asks the local control daemon to use an exit node, or none.
pub async fn request_exit_node(daemon: &DaemonLocation, node: Option<Uuid>) -> anyhow::Result<()> {
    let done = daemon.request::<()>(CtrlRequest::Exit(node)).await?;
    done.context("cvlan-ctrl is not responding: start it, then try again")
}

/// The remedy for an exit node that does not work.
const EXIT_REMEDY: &str =
    "select another exit node (`cvlancli exit` lists them), or disable it with `cvlancli exit off`";

/// Returns a warning if internet traffic cannot pass through the selected exit node.
pub(super) fn exit_warning(status: &Status) -> Option<Warning> {
    let exit = status.exit.as_deref()?;
    let blocked =
        |why: &str| format!("internet traffic is blocked: exit node {exit} {why}; {EXIT_REMEDY}");
    let peer = status.peers.iter().find(|peer| peer.name == exit);
    let (code, detail) = match (status.data_plane.as_deref(), peer) {
        (None | Some(""), _) => {
            let what = if status.data_plane.is_none() { "is not running" } else { "has no tunnel" };
            ("exit_unused", format!("cvland {what}: internet traffic does not go through {exit}"))
        }
        (_, None) => ("exit_gone", blocked("is disabled, deleted, or hidden by access rules")),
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
                 until it returns: {EXIT_REMEDY}"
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
    fn only_an_approved_exit_node_can_be_selected() {
        let peer = |n: u8, name: &str, routes: &str| v1::Peer {
            node_id: Uuid::from_bytes([n; 16]).to_string(),
            name: name.into(),
            routes: Some(vec![routes.to_owned()].into()),
            ..v1::Peer::default()
        };
        let peers = [peer(1, "nas", "192.168.1.0/24"), peer(2, "gw", "::/0")];
        assert_eq!(find(&peers, Uuid::from_bytes([2; 16])).unwrap().name, "gw");
        for n in [1, 3] {
            let rejection = find(&peers, Uuid::from_bytes([n; 16])).unwrap_err();
            assert!(format!("{rejection:?}").contains("node_no_exit"), "{rejection:?}");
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
                exit_warning(&status).map(|warning| warning.code).as_deref(),
                expected,
                "{status:?}"
            );
        }
    }
}
