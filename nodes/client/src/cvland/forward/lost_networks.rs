//! Tracks subnets that failed over to another router because this machine cannot forward to them.
//! The warning is reported as long as it applies; otherwise the controller would fail back to a
//! broken router.

use super::{Forwarded, Forwarder, Forwarding, check_ipv6_forwarding};
use cvlan_link::local::Warning;
use cvlan_system::packet_filter::PacketFilter;
use std::time::{Duration, Instant};

/// Time after which forwarding is retried. Rule changes are not visible for legacy firewalls or for
/// firewalls on other hosts.
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// A subnet that has failed over.
pub(super) struct LostNetwork {
    forwarded: Forwarded,
    pub warning: Warning,
    since: Instant,
    /// The rules of other programs at the last check.
    rules: Option<String>,
}

impl Forwarder {
    /// Handles a change of the forwarded subnets, remembering those that were lost while they had a
    /// warning.
    pub(super) fn remember_lost_networks(&mut self, desired: &Forwarding, now: Instant) {
        let has = |networks: &[Forwarded], candidate: &Forwarded| {
            networks.iter().any(|other| other.network == candidate.network)
        };
        self.lost_networks.retain(|lost| !has(&desired.networks, &lost.forwarded));
        let warnings = self.warnings.borrow().clone();
        for forwarded in &self.previous.networks {
            let network = forwarded.network.to_string();
            let is_tracked =
                self.lost_networks.iter().any(|lost| lost.forwarded.network == forwarded.network);
            let mut reasons = warnings.iter().filter(|warning| warning.networks.contains(&network));
            if let (false, false, Some(reason)) =
                (is_tracked, has(&desired.networks, forwarded), reasons.next())
            {
                let warning = Warning { networks: vec![network], ..reason.clone() };
                self.lost_networks.push(LostNetwork {
                    forwarded: *forwarded,
                    warning,
                    since: now,
                    rules: None,
                });
            }
        }
        self.previous = desired.clone();
    }

    /// Forgets the subnets that are reachable again.
    pub(super) async fn check_lost_networks(&mut self, now: Instant) {
        if self.lost_networks.is_empty() {
            return;
        }
        let rules = self.filter.foreign_rules().await.ok();
        for mut lost in std::mem::take(&mut self.lost_networks) {
            let addresses = self.previous.addresses.clone();
            let single =
                Forwarding { addresses, networks: vec![lost.forwarded], ..Forwarding::default() };
            let mut reasons = Vec::new();
            self.interfaces(&single, &mut reasons);
            reasons.extend(check_ipv6_forwarding(&single));
            reasons.extend(self.check_firewall(&single).await);
            let is_first = now == lost.since;
            let rules_before = std::mem::replace(&mut lost.rules, rules.clone());
            if let Some(reason) = reasons.into_iter().next() {
                lost.warning = reason;
            } else if !needs_traffic_to_clear(&lost.warning)
                || !is_first && rules_before != rules
                || now.saturating_duration_since(lost.since) >= RETRY_INTERVAL
            {
                continue;
            }
            self.lost_networks.push(lost);
        }
    }
}

/// Returns true if only traffic can show that the problem is resolved. A lost subnet has no traffic
/// here.
fn needs_traffic_to_clear(warning: &Warning) -> bool {
    ["firewall_drops", "forwarding_failed", "network_silent"].contains(&warning.code.as_str())
}
