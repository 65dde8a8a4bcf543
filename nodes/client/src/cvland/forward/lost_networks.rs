//! Tracks subnets that failed over to another router because this machine cannot forward to them.
//! The warning is reported as long as it applies; otherwise the controller would fail back to a
//! broken router.

use super::{Forwarded, Forwarder, Forwarding};
use cvlan_link::local::Warning;
use cvlan_system::packet_filter::PacketFilter;
use std::time::{Duration, Instant};

/// Time after which forwarding is retried. Rule changes are not visible for legacy firewalls or for
/// firewalls on other hosts.
const TRY_AGAIN: Duration = Duration::from_secs(3600);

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
    pub(super) fn remember_lost_networks(&mut self, wanted: &Forwarding, now: Instant) {
        let has = |networks: &[Forwarded], one: &Forwarded| {
            networks.iter().any(|other| other.network == one.network)
        };
        self.lost_networks.retain(|lost| !has(&wanted.networks, &lost.forwarded));
        let known = self.troubles.borrow().clone();
        for forwarded in &self.before.networks {
            let network = forwarded.network.to_string();
            let is_known =
                self.lost_networks.iter().any(|lost| lost.forwarded.network == forwarded.network);
            let mut reasons = known.iter().filter(|warning| warning.networks.contains(&network));
            if let (false, false, Some(reason)) =
                (is_known, has(&wanted.networks, forwarded), reasons.next())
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
        self.before = wanted.clone();
    }

    /// Forgets the subnets that are reachable again.
    pub(super) async fn check_lost_networks(&mut self, now: Instant) {
        if self.lost_networks.is_empty() {
            return;
        }
        let rules = self.filter.rules_of_others().await.ok();
        for mut lost in std::mem::take(&mut self.lost_networks) {
            let alone = Forwarding { networks: vec![lost.forwarded], ..Forwarding::default() };
            let mut reasons = Vec::new();
            self.interfaces(&alone, &mut reasons);
            reasons.extend(self.firewall(&alone).await);
            let is_first = now == lost.since;
            let rules_before = std::mem::replace(&mut lost.rules, rules.clone());
            if let Some(reason) = reasons.into_iter().next() {
                lost.warning = reason;
            } else if !is_about_packets(&lost.warning)
                || !is_first && rules_before != rules
                || now.saturating_duration_since(lost.since) >= TRY_AGAIN
            {
                continue;
            }
            self.lost_networks.push(lost);
        }
    }
}

/// Returns true if only traffic can show that the problem is resolved. A lost subnet has no traffic
/// here.
fn is_about_packets(warning: &Warning) -> bool {
    ["firewall_drops", "forwarding_failed", "network_silent"].contains(&warning.code.as_str())
}
