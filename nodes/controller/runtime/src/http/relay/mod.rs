//! Runs the relay of `cvlan_relay` in this controller. The log authorises its clients: agents
//! (`agent/relay.rs`) and apps (`derp.rs`).
//!
//! Connected clients are rechecked on every log change, so a deleted or disabled node is
//! disconnected immediately.

pub mod derp;
mod links;
pub mod older_agents;
pub mod socket;
pub mod status;
pub mod udp;

use crate::http::drained;
use crate::service::App;
use cvlan_core::id::NodeId;
use cvlan_core::net::relay::Key;
use cvlan_core::state::State;
use cvlan_core::sync::network_map::node_view;
use cvlan_relay::mesh::publish_status;
use cvlan_relay::{Controller, Identity, OwnMember, RateLimit, Relay};
use links::LinkTasks;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

/// Log changes are batched for this long before the connected clients are rechecked.
pub const RECHECK_DELAY: Duration = Duration::from_millis(100);

impl Controller for App {
    fn authorize(&self, key: &Key) -> Option<Identity> {
        let head = self.log.head();
        let (_, node) = head.state.node_by_key(key)?;
        authorize_node(&head.state, node.id).ok()
    }

    fn record_connection(&self, node: NodeId) {
        self.streams.clear_relay_loss(node);
    }

    fn record_connection_loss(&self, node: NodeId) {
        self.streams.relay_lost(node);
    }
}

/// `location` is the controller's `--location`, or empty.
pub fn create(app: &Arc<App>, location: &str, limit: RateLimit) -> Arc<Relay> {
    let own = OwnMember {
        id: app.member.0,
        process: app.streams.process_id(),
        location: location.to_owned(),
    };
    let relay = Relay::new(own, app.clone(), app.metrics.relay.clone(), limit);
    app.relay.attach(&relay);
    relay
}

/// Returns the node's identity, or the reason why it may not use the relay.
pub fn authorize_node(state: &State, node: NodeId) -> io::Result<Identity> {
    let view = node_view(state, node).map_err(|refusal| io::Error::other(refusal.detail()))?;
    if view.is_cut_off() {
        return Err(io::Error::other(format!("node {node} is {}", view.node.status.as_str())));
    }
    Ok(Identity { node, cvlan: view.cvlan.record.id, key: view.node.wg_key })
}

/// Rechecks the clients on every log change, and maintains links to the other members' relays,
/// until this controller stops.
pub async fn run_maintenance(app: Arc<App>, relay: Arc<Relay>) {
    let mut applied = app.applied.subscribe();
    let mut draining = app.lifecycle.draining.subscribe();
    let mut links = LinkTasks::default();
    let mut watching = std::pin::pin!(publish_status(&relay, || status::decide(&app, &relay)));
    let mut offering = std::pin::pin!(udp::maintain(&app, &relay));
    loop {
        links.reconcile(&app, &relay);
        tokio::select! {
            changed = applied.changed() => if changed.is_err() { return },
            () = &mut watching => return,
            never = &mut offering => match never {},
            () = drained(&mut draining) => return,
        }
        sleep(RECHECK_DELAY).await;
        applied.mark_unchanged();
        relay.evict_unauthorized();
    }
}
