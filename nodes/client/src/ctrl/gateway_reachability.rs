//! Checks whether this machine reaches its CVLAN's gateway. That path is UDP only: if the local
//! network blocks UDP, other machines still connect through a relay, but devices behind the gateway
//! cannot.
//!
//! ```text
//!  the gateway is silent ─► does the controller reply over UDP? ─ no ──► is the gateway online? ─ yes ─► fault
//!                                                               └ yes ─► it may be offline: wait ─┘
//! ```
//! Controllers detect a dead gateway within half a minute. Until then, only a controller that stops
//! responding over UDP proves that the fault is local.

use super::{Shared, online};
use crate::controller_udp;
use cvlan_base::fault::gateway_unreached;
use cvlan_link::controller::{ControllerClient, ControllerUrl};
use cvlan_link::local::{AWAY, PeerState, Status, UNREACHED};
use cvlan_proto::v1;
use std::time::Duration;
use tokio::time::Instant;

/// Time after which controllers have detected any offline gateway.
const OFFLINE_DETECTION_MS: u64 = 35_000;
/// Intervals between controller queries while the gateway is unresponsive: initially, and later.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_INTERVAL_SLOW: Duration = Duration::from_secs(20);

/// The known state of the path to the gateway.
#[derive(Default)]
pub(super) struct GatewayReach {
    /// The controller that was probed over UDP while the gateway was reachable, and whether it
    /// responded.
    udp: Option<(String, bool)>,
    /// When the unresponsive gateway was last checked, and the result.
    checked_at: Option<Instant>,
    pub fault: Option<v1::Fault>,
    /// The gateway whose endpoint is known, and when a controller was last asked for it.
    named: String,
    asked_at: Option<Instant>,
}

impl GatewayReach {
    /// Returns a fault if the gateway is online but does not respond to this machine. Call it
    /// often; most calls send nothing.
    pub async fn check(
        &mut self,
        shared: &Shared,
        controller: &ControllerClient,
        status: &Status,
    ) -> Option<v1::Fault> {
        let live = shared.live.borrow().clone();
        let url: ControllerUrl = live.url.parse().ok()?;
        if live.connected {
            self.fetch_endpoint(shared, (controller, &url), status).await;
        }
        let Some(gateway) = unresponsive_gateway(status) else {
            (self.checked_at, self.fault) = (None, None);
            let is_probed =
                self.udp.as_ref().is_some_and(|(probed_url, _)| *probed_url == live.url);
            if live.connected && !status.gateway.is_empty() && !is_probed {
                let responds = controller_udp::is_reachable(controller, &url).await;
                self.udp = Some((live.url, responds));
            }
            return None;
        };
        let is_new = gateway.path_for_ms < OFFLINE_DETECTION_MS;
        let interval =
            if is_new && self.fault.is_none() { CHECK_INTERVAL } else { CHECK_INTERVAL_SLOW };
        if self.checked_at.is_some_and(|checked_at| checked_at.elapsed() < interval) {
            return self.fault.clone();
        }
        let has_responded =
            self.udp.as_ref().is_some_and(|(probed_url, is)| *probed_url == live.url && *is);
        let is_proven =
            !is_new || has_responded && !controller_udp::is_reachable(controller, &url).await;
        self.fault = match is_proven {
            true => {
                online::query_presence(controller, &url, [gateway.node_id.as_str()].into_iter())
                    .await
                    .filter(|online| online.is_healthy(&gateway.node_id))
                    .map(|_| gateway_unreached(&remedy(gateway)))
            }
            false => None,
        };
        self.checked_at = Some(Instant::now());
        self.fault.clone()
    }

    /// Passes the name of the gateway's endpoint to the data daemon. A failover may change it, so a silent gateway is asked for again.
    async fn fetch_endpoint(
        &mut self,
        shared: &Shared,
        (controller, url): (&ControllerClient, &ControllerUrl),
        status: &Status,
    ) {
        let is_known = self.named == status.gateway && unresponsive_gateway(status).is_none();
        let is_recent = self.asked_at.is_some_and(|at| at.elapsed() < CHECK_INTERVAL_SLOW);
        if status.gateway.is_empty() || is_known || is_recent {
            return;
        }
        self.asked_at = Some(Instant::now());
        let response = online::query_presence(controller, url, std::iter::empty()).await;
        let Some(endpoint) = response.map(|online| online.gateway_endpoint) else { return };
        self.named.clone_from(&status.gateway);
        if shared.gateway_endpoint.replace(Some(endpoint.clone())).unwrap_or_default() != endpoint {
            shared.settings_changed.notify_one();
        }
    }
}

/// Returns true while the gateway's silence is so new that it is checked every few seconds.
pub(super) fn is_undecided(status: &Status) -> bool {
    let limit = Duration::from_millis(OFFLINE_DETECTION_MS) + CHECK_INTERVAL;
    unresponsive_gateway(status).is_some_and(|it| Duration::from_millis(it.path_for_ms) < limit)
}

/// Returns the gateway if it is unresponsive.
fn unresponsive_gateway(status: &Status) -> Option<&PeerState> {
    let gateway = status.peers.iter().find(|peer| peer.node_id == status.gateway)?;
    [AWAY, UNREACHED].contains(&gateway.path.as_str()).then_some(gateway)
}

fn remedy(gateway: &PeerState) -> String {
    let to = gateway.endpoint.as_ref().map(|at| format!(" to {at}")).unwrap_or_default();
    format!(
        "devices behind the gateway cannot reach the machine, because the gateway does not \
         respond to it: allow outbound UDP{to} on its network"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_gateway_is_reported_with_its_endpoint() {
        let peer = |node_id: &str, path: &str| PeerState {
            node_id: node_id.into(),
            path: path.into(),
            endpoint: Some("192.0.2.7:51820".into()),
            ..PeerState::default()
        };
        for (gateway, path, is_silent) in [
            ("gw", AWAY, true),
            ("gw", UNREACHED, true),
            ("gw", "direct", false),
            ("", AWAY, false),
        ] {
            let peers = vec![peer("db", AWAY), peer("gw", path)];
            let status = Status { gateway: gateway.into(), peers, ..Status::default() };
            assert_eq!(unresponsive_gateway(&status).is_some(), is_silent, "{gateway} {path}");
        }
        assert!(
            remedy(&peer("gw", AWAY))
                .ends_with("allow outbound UDP to 192.0.2.7:51820 on its network")
        );
    }
}
