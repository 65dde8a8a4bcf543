//! The counters of a tunnel and its filter, converted for the local socket.

use cvlan_link::local::{self, ConnectionCounts, DropCounter};
use cvlan_tunnel::{DropReason, Dropped, FilterReport, RuleCount};

/// Converts a tunnel's drop counters for the local socket.
pub fn drop_counters(drops: &[(DropReason, u64)]) -> Vec<DropCounter> {
    let counter = |&(reason, packets): &(DropReason, u64)| DropCounter {
        reason: reason.code().to_owned(),
        packets,
        meaning: reason.meaning().to_owned(),
    };
    drops.iter().map(counter).collect()
}

/// Converts the connection tracking counts for the local socket.
pub fn connection_counts(report: &FilterReport) -> ConnectionCounts {
    ConnectionCounts { tracked: report.tracked, evicted: report.evicted }
}

/// The form that is sent to the command-line tools.
pub fn dropped(dropped: &Dropped) -> local::Dropped {
    local::Dropped {
        from: dropped.from.to_string(),
        to: dropped.to.to_string(),
        port: dropped.port.to_string(),
        rule: dropped.rule.as_deref().map(str::to_owned),
        packets: dropped.packets,
        seconds: dropped.idle_ms / 1_000,
    }
}

/// The same for a rule.
pub fn rule_count(rule: &RuleCount) -> local::RuleCount {
    local::RuleCount { name: rule.name.to_string(), opened: rule.opened, dropped: rule.dropped }
}
