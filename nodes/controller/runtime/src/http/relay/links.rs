//! Keeps a connection to the relay of every other cluster member.

use crate::service::App;
use cvlan_relay::Relay;
use cvlan_relay::mesh::run_outgoing;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

/// Initial and maximum reconnect delay. It doubles after each attempt. The maximum is short, because
/// the clients that return to a restarted relay get no packets from this one until it has reconnected.
const RECONNECT_MIN: Duration = Duration::from_millis(500);
const RECONNECT_MAX: Duration = Duration::from_secs(2);

/// The tasks that maintain the connections to other members.
#[derive(Default)]
pub struct LinkTasks {
    tasks: JoinSet<()>,
    members: BTreeMap<u64, AbortHandle>,
}

impl LinkTasks {
    /// Connects to exactly the members in the log.
    pub fn reconcile(&mut self, app: &Arc<App>, relay: &Arc<Relay>) {
        let head = app.log.head();
        let addresses = &head.members.addresses;
        relay.set_members(&addresses.keys().copied().collect::<Vec<u64>>());
        self.members.retain(|member, task| {
            let is_member = addresses.contains_key(member);
            if !is_member {
                task.abort();
            }
            is_member
        });
        for member in addresses.keys().filter(|member| **member != app.member.0) {
            self.members
                .entry(*member)
                .or_insert_with(|| self.tasks.spawn(connect(app.clone(), relay.clone(), *member)));
        }
    }
}

/// Maintains the connection to one member.
async fn connect(app: Arc<App>, relay: Arc<Relay>, member: u64) {
    let mut backoff = RECONNECT_MIN;
    loop {
        let address = app.log.head().members.addresses.get(&member).cloned().unwrap_or_default();
        match app.peers.transport.relay(member, &address).await {
            Ok(stream) => {
                tracing::debug!(member, "connected to the member's relay");
                backoff = RECONNECT_MIN;
                let result = run_outgoing(&relay, member, stream).await;
                tracing::debug!(member, ?result, "disconnected from the member's relay");
            }
            // Older members do not accept this kind of connection.
            Err(error) => tracing::debug!(member, %error, "cannot reach the member's relay"),
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(RECONNECT_MAX);
    }
}
