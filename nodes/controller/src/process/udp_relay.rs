//! Starts this controller's UDP relay and STUN server, on the port number of the agent listener.

use cvlan_core::net::udp_relay::RelayKey;
use cvlan_relay::RateLimit;
use cvlan_relay::udp::{RelayWorkers, UdpServer, UdpSettings};
use cvlan_runtime::base::{agent_runtime, random};
use cvlan_runtime::service::App;
use std::net::SocketAddr;
use tokio::task::JoinHandle;

/// Returns the task that stops it with the controller. If the port is in use, machines keep to the TCP relay.
pub(super) fn start(
    app: &App,
    listen: SocketAddr,
    limit: RateLimit,
    workers: RelayWorkers,
) -> Option<JoinHandle<()>> {
    let key = RelayKey(random::bytes());
    let started = UdpServer::start(UdpSettings {
        listen,
        key: key.clone(),
        limit,
        counters: app.metrics.udp_relay.clone(),
        workers,
        on_start: agent_runtime::lower_priority,
    });
    let server = match started {
        Ok(server) => server,
        Err(error) => {
            tracing::warn!(
                "cannot listen on UDP port {}: {error}; machines behind NAT can neither find \
                 direct paths through this controller's STUN server, nor relay over UDP here. Make \
                 the port available, and restart the controller",
                listen.port()
            );
            return None;
        }
    };
    app.relay.attach_udp(key);

    let mut draining = app.lifecycle.draining.subscribe();
    Some(agent_runtime::spawn(async move {
        let _ = draining.wait_for(|is_draining| *is_draining).await;
        drop(server);
    }))
}
