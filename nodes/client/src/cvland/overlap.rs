//! Reports a local network that hides a routed subnet. A machine that is on the subnet itself has no fault.

use super::Daemon;
use cvlan_base::fault::ROUTE_SHADOWED;
use cvlan_link::local::Warning;
use cvlan_tunnel::{Conflict, PeerStats, Reach, Tunnel};
use ipnet::IpNet;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;

/// Time for path discovery to find a router on the local network.
const DISCOVERY_TIME: Duration = Duration::from_secs(15);

/// Whether a local network or a routed subnet with the same prefix gets the packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum OverlapMode {
    /// The local network, with a fault if the subnet router is elsewhere
    #[default]
    Auto,
    /// The local network
    Local,
    /// The routed subnet
    Cvlan,
}

/// The hidden subnets whose router was last seen elsewhere. The router soon goes idle, because it gets no packets.
#[derive(Default)]
pub(super) struct RemoteSubnets(Mutex<BTreeSet<IpNet>>);

impl RemoteSubnets {
    /// Records a finding, if there is one, and returns the latest.
    fn update(&self, subnet: IpNet, is_elsewhere: Option<bool>) -> bool {
        let mut subnets = self.0.lock();
        match is_elsewhere {
            Some(true) => _ = subnets.insert(subnet),
            Some(false) => _ = subnets.remove(&subnet),
            None => {}
        }
        subnets.contains(&subnet)
    }

    /// Forgets a subnet once the machine has left the network that hid it.
    pub fn retain_local(&self, networks: &[IpNet]) {
        self.0.lock().retain(|subnet| networks.iter().any(|local| local.trunc() == *subnet));
    }
}

impl<T: Tunnel> Daemon<T> {
    /// Call this before the first tick.
    pub fn set_overlap_mode(&mut self, mode: OverlapMode) {
        self.overlap_mode = mode;
    }

    pub(super) async fn hidden_subnet_warning(&self, conflicts: &[Conflict]) -> Option<Warning> {
        if self.overlap_mode != OverlapMode::Auto {
            return None;
        }
        for conflict in conflicts {
            if let Conflict::Network { network, own } = conflict
                && network == own
                && !self.routes.standby.contains(network)
                && let Some(router) = self.router_stats(network).await
                && self
                    .remote_subnets
                    .update(*network, is_elsewhere(&router, &self.host_network.networks))
            {
                let detail = format!(
                    "a local network hides the routed subnet {network}, and gets its packets \
                     unencrypted; publish it under another prefix with `cvlanctl route update --as`, \
                     route a longer prefix, or set CVLAN_OVERLAP on the machine to \
                     cvlan or local"
                );
                return Some(Warning {
                    code: ROUTE_SHADOWED.to_owned(),
                    shadowed_prefix: Some(network.to_string()),
                    detail,
                    ..Warning::default()
                });
            }
        }
        None
    }

    async fn router_stats(&self, subnet: &IpNet) -> Option<PeerStats> {
        let route = self.routes.behind.iter().find(|route| route.network == *subnet)?;
        let router = self.config.as_ref()?.peers.get(&route.router)?;
        self.tunnel.peer_stats(&router.public_key).await
    }
}

/// Returns `None` if the path does not show where the router is.
fn is_elsewhere(router: &PeerStats, local: &[IpNet]) -> Option<bool> {
    let is_on_link =
        router.endpoint.is_some_and(|at| local.iter().any(|net| net.contains(&at.ip())));
    let is_remote = match router.reach {
        Reach::Direct if is_on_link => return Some(false),
        Reach::Direct => true,
        // An idle peer counts as relayed, wherever it is.
        Reach::Relayed => router.last_handshake.is_some(),
        Reach::Unanswered | Reach::Absent => false,
    };
    (is_remote && router.reach_for >= DISCOVERY_TIME).then_some(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_settled_path_off_the_link_shows_that_the_router_is_elsewhere() {
        let subnets = RemoteSubnets::default();
        for (reach, endpoint, seconds, expected) in [
            (Reach::Absent, "", 60, false),
            (Reach::Relayed, "", 1, false),
            (Reach::Relayed, "", 60, true),
            (Reach::Absent, "", 60, true),
            (Reach::Direct, "192.168.1.2:1", 1, false),
            (Reach::Direct, "203.0.113.2:1", 60, true),
        ] {
            let router = PeerStats {
                public_key: [0; 32],
                endpoint: endpoint.parse().ok(),
                last_handshake: Some(Duration::ZERO),
                rx_bytes: 0,
                tx_bytes: 0,
                reach,
                reach_for: Duration::from_secs(seconds),
            };
            let local: [IpNet; 1] = ["192.168.1.7/24".parse().unwrap()];
            assert_eq!(
                subnets.update(local[0], is_elsewhere(&router, &local)),
                expected,
                "{router:?}"
            );
        }
    }
}
