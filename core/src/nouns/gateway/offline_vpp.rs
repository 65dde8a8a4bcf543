//! VPP outlives its `vrouterd`, so an offline vrouter may still forward for revoked nodes.

use crate::fault::{NODE_OFFLINE, VROUTER_OFFLINE};
use crate::state::{Gateway, State, VRouter};
use std::collections::BTreeSet;

impl Gateway {
    /// Its offline vrouters with VPP, which may still forward by their last configuration.
    pub fn offline_vpps<'s>(&self, state: &'s State) -> impl Iterator<Item = &'s VRouter> {
        let tenant = state.tenants.get(&self.tenant);
        // A gateway that has never connected has no peers.
        let node =
            tenant.zip(self.node).filter(|(tenant, node)| tenant.presence.contains_key(node));
        let fault = node.and_then(|(tenant, node)| tenant.fault_of(node));
        let active = self.active().filter(|_| fault.is_some_and(|it| it.code == NODE_OFFLINE));
        let standby = self.standby().filter(|_| *self.standby_fault == *VROUTER_OFFLINE);

        let offline = active.into_iter().chain(standby).filter_map(|id| state.vrouters.get(&id));
        offline.map(|vrouter| &**vrouter).filter(|vrouter| vrouter.uses_vpp())
    }
}

/// The warning about one of [`Gateway::offline_vpps`].
pub fn offline_vpp_warning(vrouter: &str) -> String {
    format!(
        "vrouter {vrouter} is offline, and its VPP may still forward traffic with its last \
         configuration, even for nodes that were revoked in the meantime; reconnect its vrouterd, \
         or stop its VPP"
    )
}

/// The warnings about the offline VPPs of these gateways, one for each vrouter.
pub fn offline_vpp_warnings<'g>(
    state: &State,
    gateways: impl Iterator<Item = &'g Gateway>,
) -> Vec<String> {
    let offline = gateways.flat_map(|gateway| gateway.offline_vpps(state));
    let names: BTreeSet<&str> = offline.map(|vrouter| &*vrouter.name).collect();
    names.into_iter().map(offline_vpp_warning).collect()
}
