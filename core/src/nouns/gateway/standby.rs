//! Tracks whether each standby vrouter could take over. The leader receives its heartbeats and logs
//! each change, so that all cluster members agree.

use crate::event::Fact;
use crate::fault::{
    AGENT_OLD, Fault, VROUTER_DRAINING, VROUTER_FAILING, VROUTER_OFFLINE, new_fault,
};
use crate::id::{CvlanId, TenantId, VRouterId};
use crate::nouns::gateway::facts::fact;
use crate::nouns::gateway::failover::VRouterHealth;
use crate::nouns::gateway::lookup::hosted_gateways;
use crate::state::fault::describe;
use crate::state::{Gateway, State, TenantState};
use cvlan_proto::v1::{self, gateway_event::Kind};
use serde::{Deserialize, Serialize};

/// A vrouter that the leader has not seen for this long counts as offline. A restart takes less
/// time.
pub const OFFLINE_MS: u64 = 5_000;

/// A change in a standby vrouter's health, as observed by the leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyChange {
    pub tenant: TenantId,
    pub cvlan: CvlanId,
    /// The standby vrouter.
    pub vrouter: VRouterId,
    /// As in `GatewayStandbyChanged`.
    pub fault: String,
}

/// The standbys whose logged state differs from the leader's observation. The leader has been
/// receiving heartbeats for `listened_ms`.
pub fn standby_changes(
    state: &State,
    listened_ms: u64,
    heartbeats: &impl VRouterHealth,
) -> Vec<StandbyChange> {
    let gateways = state.tenants.values().flat_map(|tenant| tenant.gateways.values());
    let changes = gateways.filter_map(|gateway| {
        let (vrouter, cvlan) = (gateway.standby()?, gateway.cvlan);
        let silent_ms = heartbeats.silence_ms(vrouter).unwrap_or(u64::MAX);
        let fault = match silent_ms >= OFFLINE_MS {
            // A new leader must wait for heartbeats first.
            true if listened_ms < OFFLINE_MS => return None,
            true => VROUTER_OFFLINE,
            false if heartbeats.is_failing(vrouter, cvlan) => VROUTER_FAILING,
            false => "",
        };
        let is_new = *gateway.standby_fault != *fault;
        is_new.then(|| StandbyChange {
            tenant: gateway.tenant,
            cvlan,
            vrouter,
            fault: fault.into(),
        })
    });
    changes.collect()
}

/// Returns no facts if the gateway has changed since the leader's observation.
pub(crate) fn standby_changed(tenant: &TenantState, change: &StandbyChange) -> Vec<Fact> {
    let gateway = tenant.gateways.get(&change.cvlan);
    let is_pending = |gateway: &&std::sync::Arc<Gateway>| {
        gateway.standby() == Some(change.vrouter) && *gateway.standby_fault != *change.fault
    };
    let Some(gateway) = gateway.filter(is_pending) else { return Vec::new() };
    let (cvlan_id, fault) = (change.cvlan.text(), change.fault.clone());
    let changed = v1::GatewayStandbyChanged { cvlan_id, fault };
    vec![fact(gateway.tenant, Kind::StandbyChanged(changed))]
}

impl State {
    /// Whether a vrouter is connected, and since which event time, derived from its gateways in the
    /// log.
    pub(crate) fn vrouter_seen(&self, vrouter: VRouterId) -> Option<(bool, Option<u64>)> {
        let seen = hosted_gateways(self, vrouter).filter_map(|(tenant, gateway)| {
            if gateway.active() != Some(vrouter) {
                return Some((*gateway.standby_fault != *VROUTER_OFFLINE, None));
            }
            let last = tenant.presence.get(&gateway.node?)?;
            Some((last.online, Some(last.since_ms)))
        });
        // The vrouter is connected if any of its gateways is.
        seen.max()
    }
}

impl Gateway {
    /// The reason why the standby vrouter could not take over.
    pub(crate) fn describe_standby_fault(&self, state: &State) -> Option<v1::Fault> {
        let vrouter = state.vrouters.get(&self.standby()?)?;
        let name = &vrouter.name;
        let code = if vrouter.is_draining { VROUTER_DRAINING } else { &*self.standby_fault };
        let detail = match code {
            "" => return None,
            VROUTER_DRAINING => {
                format!(
                    "vrouter {name} is draining and will not take over any gateway; stop draining \
                     it with `cvlanctl vrouter drain {name} --off`"
                )
            }
            VROUTER_OFFLINE => format!(
                "vrouter {name} is not connected to a controller; check that it is powered on \
                 and running vrouterd"
            ),
            _ => format!(
                "vrouter {name} cannot host this gateway; run `vrouterctl status` on its host \
                 for the cause"
            ),
        };
        Some(describe(new_fault(code, detail)))
    }

    /// Machines whose agents are too old to reach devices behind the gateway.
    pub(crate) fn old_machines(&self, tenant: &TenantState, limit: usize) -> Vec<String> {
        let is_old = |faults: &[Fault]| faults.iter().any(|fault| *fault.code == *AGENT_OLD);
        let old = tenant.faults.iter().filter(|(_, faults)| is_old(faults));
        let in_cvlan =
            old.filter_map(|(id, _)| tenant.nodes.get(id)).filter(|n| n.cvlan == self.cvlan);
        in_cvlan.map(|node| node.name.to_string()).take(limit).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::gateway::GatewayCommand;
    use crate::id::MemberId;
    use crate::presence::{PresenceCommand, Transition};
    use crate::testing::{World, cvlan, given, node, tenant, vrouter, vrouter_joined};

    #[test]
    fn log_records_which_vrouters_are_connected() {
        let mut w = given();
        for n in 1..=2 {
            vrouter_joined(&mut w, n, &format!("edge{n}"));
        }
        let check = |w: &World, online: [Option<bool>; 2], seen: [bool; 2]| {
            let shown = [1, 2].map(|n| w.state.vrouter_proto(&w.state.vrouters[&vrouter(n)]));
            assert_eq!(shown.each_ref().map(|vrouter| vrouter.online), online);
            assert_eq!(shown.map(|vrouter| vrouter.last_seen_at.is_some()), seen);
        };
        check(&w, [None, None], [false; 2]);
        let (tenant, cvlan) = (tenant(1), cvlan(1));
        let request = v1::GatewaySetRequest { vrouters: vec!["edge1".into(), "edge2".into()] };
        w.ok(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
        let (vrouter, node) = (vrouter(1), node(900));
        let key = GatewayCommand::Key { tenant, cvlan, vrouter, node, wg_key: [99; 32] };
        w.ok(Command::Gateway(key));
        let report = |online| {
            let transitions = vec![Transition { node, session: 1, online }];
            let member = MemberId(1);
            Command::Presence(PresenceCommand::Report { tenant, member, transitions })
        };
        w.ok(report(true));
        check(&w, [Some(true), Some(true)], [false; 2]);
        let vrouter = crate::testing::vrouter(2);
        let news = StandbyChange { tenant, cvlan, vrouter, fault: VROUTER_OFFLINE.to_owned() };
        w.ok(Command::Gateway(GatewayCommand::Standby(news)));
        check(&w, [Some(true), Some(false)], [false; 2]);
        w.ok(report(false));
        check(&w, [Some(false), Some(false)], [true, false]);
    }
}
