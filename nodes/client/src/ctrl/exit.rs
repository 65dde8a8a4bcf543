//! Selects the exit node through which this machine sends its internet traffic.

use super::status::DaemonLocation;
use super::{CtrlRequest, Shared};
use anyhow::Context;
use cvlan_link::local::Reply;
use cvlan_link::networks::default_routes;
use cvlan_link::store::{Exit, StoreError};
use cvlan_proto::v1;
use uuid::Uuid;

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
        for n in [1, 3] {
            let rejection = find(&peers, Uuid::from_bytes([n; 16])).unwrap_err();
            assert!(format!("{rejection:?}").contains("node_no_exit"), "{rejection:?}");
        }
    }
}
