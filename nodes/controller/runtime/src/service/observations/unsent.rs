//! The flows that a reporter may still hold. They become a stored gap when it loses the right to send them.

use cvlan_core::id::NodeId;
use cvlan_core::state::TenantState;
use cvlan_observations::{Window, loss_report};
use cvlan_proto::v1::{self, observation::Kind};

/// An agent reports at least this often.
pub const REPORT_INTERVAL_MS: u64 = 60_000;
pub const GAP_UNSENT: &str = "unsent";

/// A reporter without a controller keeps its tunnels, and reports when it returns.
pub fn offline_since_ms(tenant: &TenantState, reporter: NodeId) -> Option<u64> {
    let offline = tenant.presence.get(&reporter).filter(|presence| !presence.online)?;
    Some(offline.since_ms)
}

/// The gap of a reporter that was deleted, replaced, switched off or moved to another vrouter at `now_ms`. `before` still has it.
pub(super) fn final_gap(
    before: &TenantState,
    reporter: NodeId,
    now_ms: u64,
) -> Option<v1::Observation> {
    before.presence.get(&reporter)?;
    let seen_ms = offline_since_ms(before, reporter).unwrap_or(now_ms);
    // An ephemeral machine delivers its flows before it leaves.
    if before.ephemeral_nodes.contains(&reporter) && seen_ms + REPORT_INTERVAL_MS > now_ms {
        return None;
    }
    let time = Window { since_ms: seen_ms.saturating_sub(REPORT_INTERVAL_MS), until_ms: now_ms };
    let report = Some(loss_report(GAP_UNSENT, time, 0));
    let flows = v1::ObservedFlows { reporter: reporter.0.into(), report };
    Some(v1::Observation { tenant_id: before.record.id.0.into(), kind: Some(Kind::Flows(flows)) })
}
