//! Selects the exit nodes through which this machine sends its internet traffic.

use super::status::DaemonLocation;
use super::{CtrlRequest, Shared};
use anyhow::Context;
use cvlan_link::local::Reply;
use cvlan_link::networks::default_routes;
use cvlan_link::store::{Exit, StoreError};
use cvlan_proto::v1;
use uuid::Uuid;

/// Maximum number of selected exit nodes. Each may get a probe every second.
const EXITS_MAX: usize = 8;

/// Saves the selected exit nodes, and notifies the data daemon.
pub(super) fn select_exits(shared: &Shared, nodes: &[Uuid]) -> Result<Reply, StoreError> {
    let mut store = shared.store.borrow_mut();
    let exits = match find_all(&store.peers()?, nodes) {
        Ok(exits) => exits,
        Err(rejection) => return Ok(rejection),
    };
    store.set_exits(&exits)?;
    let names = Vec::from_iter(exits.iter().map(|exit| exit.name.as_str())).join(",");
    tracing::info!(exit = if names.is_empty() { "none" } else { &names }, "exit node selected");
    shared.settings_changed.notify_one();
    Ok(Reply::json_response(&()))
}

fn find_all(peers: &[v1::Peer], nodes: &[Uuid]) -> Result<Vec<Exit>, Reply> {
    let invalid = |detail: String| Err(Reply::error("exit_list_invalid", detail));
    if nodes.len() > EXITS_MAX {
        return invalid(format!(
            "the list has {} exit nodes; name at most {EXITS_MAX}",
            nodes.len()
        ));
    }
    let mut exits = Vec::new();
    for node in nodes {
        let exit = find(peers, *node)?;
        if exits.contains(&exit) {
            return invalid(format!(
                "{} is in the list twice; name each exit node once",
                exit.name
            ));
        }
        exits.push(exit);
    }
    Ok(exits)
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

/// Asks the local control daemon to use these exit nodes, or none.
pub async fn request_exit_nodes(daemon: &DaemonLocation, nodes: Vec<Uuid>) -> anyhow::Result<()> {
    let request = match nodes.len() {
        0 | 1 => CtrlRequest::Exit(nodes.first().copied()),
        _ => CtrlRequest::Exits(nodes),
    };
    let done = daemon.request::<()>(request).await?;
    done.context("cvlan-ctrl is not responding: start it, then try again")
}

#[cfg(test)]
mod tests {
    use super::*;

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
        for (list, expected) in [
            (&[1][..], "node_no_exit"),
            (&[3], "node_no_exit"),
            (&[2, 1], "nas is not an exit node"),
            (&[2, 2], "gw is in the list twice"),
            (&[2; 9], "name at most 8"),
        ] {
            let nodes = Vec::from_iter(list.iter().map(|n| Uuid::from_bytes([*n; 16])));
            let rejection = find_all(&peers, &nodes).unwrap_err();
            assert!(format!("{rejection:?}").contains(expected), "{rejection:?}");
        }
    }
}
