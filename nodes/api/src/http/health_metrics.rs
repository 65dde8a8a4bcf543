//! Prometheus metrics for machine states and for unreachable gateways and subnets. They come from
//! the log, so they are the same on every controller.

use crate::http::metric_table::header;
use cvlan_core::State;
use cvlan_core::gateway::Gateway;
use cvlan_core::rollout::RolloutState;
use cvlan_core::state::TenantState;
use cvlan_views::access_warning::expiring_provisioning_keys;
use std::fmt::Write;
use std::sync::Arc;

/// Returns true if the gateway has an active vrouter and forwards packets.
fn is_up(tenant: &TenantState, gateway: &Gateway) -> bool {
    let node = gateway.node.filter(|node| tenant.nodes.contains_key(node));
    node.is_some_and(|node| tenant.fault_of(node).is_none())
}

fn gateways(out: &mut String, state: &State) {
    let all = state
        .tenants
        .values()
        .flat_map(|tenant| tenant.gateways.values().map(move |g| (tenant, g)));
    let mut all = all.peekable();
    if all.peek().is_some() {
        header(out, "cvlan_gateway_up");
    }
    for (tenant_state, gateway) in all {
        let Some(cvlan) = tenant_state.cvlans.get(&gateway.cvlan) else { continue };
        // Names need no escapes.
        let (tenant, cvlan) = (&tenant_state.record.slug, &cvlan.record.name);
        let up = u8::from(is_up(tenant_state, gateway));
        // Writing into a String cannot fail.
        let _ = writeln!(out, "cvlan_gateway_up{{tenant=\"{tenant}\",cvlan=\"{cvlan}\"}} {up}");
    }
}

fn rollouts(out: &mut String, state: &State) {
    let newest = state.tenants.values().filter_map(|t| Some((&t.record.slug, t.rollouts.last()?)));
    let mut newest = newest.peekable();
    if newest.peek().is_some() {
        header(out, "cvlan_rollout_state");
    }
    for (tenant, rollout) in newest {
        for state in RolloutState::ALL {
            let (name, value) = (state.as_str(), u8::from(rollout.state == *state));
            let _ = writeln!(
                out,
                "cvlan_rollout_state{{tenant=\"{tenant}\",state=\"{name}\"}} {value}"
            );
        }
    }
}

fn pending_changes(out: &mut String, state: &State) {
    let mut tenants = state.tenants.values().filter(|t| !t.pending_changes.is_empty()).peekable();
    if tenants.peek().is_some() {
        header(out, "cvlan_changes_pending");
    }
    for tenant in tenants {
        let (tenant, count) = (&tenant.record.slug, tenant.pending_changes.len());
        let _ = writeln!(out, "cvlan_changes_pending{{tenant=\"{tenant}\"}} {count}");
    }
}

/// Writes the health metrics.
pub(super) fn health(out: &mut String, state: &State) {
    header(out, "cvlan_machines");
    for (machines, count) in state.machine_counts() {
        // Writing into a String cannot fail.
        let _ = writeln!(out, "cvlan_machines{{state=\"{machines}\"}} {count}");
    }
    gateways(out, state);
    rollouts(out, state);
    pending_changes(out, state);
    let mut tenants = state.tenants.values().filter(|tenant| !tenant.routes.is_empty()).peekable();
    if tenants.peek().is_some() {
        header(out, "cvlan_networks_unreachable");
    }
    for tenant in tenants {
        // Names need no escapes.
        let (tenant, count) = (&tenant.record.slug, tenant.networks_unreachable());
        let _ = writeln!(out, "cvlan_networks_unreachable{{tenant=\"{tenant}\"}} {count}");
    }
}

/// Writes the number of expiring provisioning keys of each tenant that has an identity provider.
pub(super) fn expiring_keys(out: &mut String, state: &State, now_ms: u64) {
    let name = "cvlan_provisioning_keys_expiring";
    let tenants = state.tenants.values().map(|it| &it.record);
    for (index, tenant) in
        tenants.filter(|it| state.providers_of(it.id).next().is_some()).enumerate()
    {
        if index == 0 {
            header(out, name);
        }
        let count = expiring_provisioning_keys(state, tenant.id, now_ms).count();
        let _ = writeln!(out, "{name}{{tenant=\"{}\"}} {count}", tenant.slug);
    }
}

/// Writes the number of failing policy tests of each tenant that has tests.
pub(super) fn policy_tests(out: &mut String, failing: &[(Arc<str>, usize)]) {
    if !failing.is_empty() {
        header(out, "cvlan_policy_tests_failing");
    }
    for (tenant, count) in failing {
        // Names need no escapes.
        let _ = writeln!(out, "cvlan_policy_tests_failing{{tenant=\"{tenant}\"}} {count}");
    }
}
