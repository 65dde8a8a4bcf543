//! Checks whether this machine reaches its CVLAN's gateway. That path is UDP only: if the local
//! network blocks UDP, other machines still connect through a relay, but devices behind the gateway
//! cannot.
//!
//! ```text
//!  the gateway is silent ─► does the controller answer by UDP? ─ no ──► is the gateway online? ─ yes ─► fault
//!                                                              └ yes ─► it may be off: wait ─┘
//! ```
//! Controllers detect a dead gateway within half a minute. Until then, only a controller that stops
//! responding over UDP proves that the fault is local.

use super::{Shared, controller_udp, online};
use cvlan_core::fault::gateway_unreached;
use cvlan_link::controller::{ControllerClient, ControllerUrl};
use cvlan_link::local::{AWAY, PeerState, Status, UNREACHED};
use cvlan_proto::v1;
use std::time::Duration;
use tokio::time::Instant;

/// Time after which controllers have detected any offline gateway.
const OFF_KNOWN_MS: u64 = 35_000;
/// Intervals between controller queries while the gateway is unresponsive: initially, and later.
const AGAIN: Duration = Duration::from_secs(5);
const AGAIN_LATER: Duration = Duration::from_secs(20);

/// The known state of the path to the gateway.
#[derive(Default)]
pub(super) struct GatewayReach {
    /// The controller that was probed over UDP while the gateway was reachable, and whether it
    /// responded.
    udp: Option<(String, bool)>,
    /// When the unresponsive gateway was last checked, and the result.
    asked: Option<Instant>,
    pub fault: Option<v1::Fault>,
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
        let Some(gateway) = silent(status) else {
            (self.asked, self.fault) = (None, None);
            let is_asked = self.udp.as_ref().is_some_and(|(known, _)| *known == live.url);
            if live.connected && !status.gateway.is_empty() && !is_asked {
                let answers = controller_udp::answers(controller, &url).await;
                self.udp = Some((live.url, answers));
            }
            return None;
        };
        let is_new = gateway.path_for_ms < OFF_KNOWN_MS;
        let again = if is_new && self.fault.is_none() { AGAIN } else { AGAIN_LATER };
        if self.asked.is_some_and(|asked| asked.elapsed() < again) {
            return self.fault.clone();
        }
        let has_answered = self.udp.as_ref().is_some_and(|(known, is)| *known == live.url && *is);
        let is_proven = !is_new || has_answered && !controller_udp::answers(controller, &url).await;
        self.fault = match is_proven {
            true => online::ask(controller, &url, [gateway.node_id.as_str()].into_iter())
                .await
                .filter(|online| online.is_well(&gateway.node_id))
                .map(|_| gateway_unreached(&remedy(gateway))),
            false => None,
        };
        self.asked = Some(Instant::now());
        self.fault.clone()
    }
}

/// Returns the gateway if it is unresponsive.
fn silent(status: &Status) -> Option<&PeerState> {
    let gateway = status.peers.iter().find(|peer| peer.node_id == status.gateway)?;
    [AWAY, UNREACHED].contains(&gateway.path.as_str()).then_some(gateway)
}

fn remedy(gateway: &PeerState) -> String {
    let to = gateway.endpoint.as_ref().map(|at| format!(" to {at}")).unwrap_or_default();
    format!(
        "devices behind the gateway cannot reach this machine, because the gateway does not \
         respond to it: allow outbound UDP{to} on its network"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_that_does_not_answer_is_named_with_its_endpoint() {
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
            assert_eq!(silent(&status).is_some(), is_silent, "{gateway} {path}");
        }
        assert!(
            remedy(&peer("gw", AWAY)).ends_with("let UDP to 192.0.2.7:51820 out of its network")
        );
    }
}
