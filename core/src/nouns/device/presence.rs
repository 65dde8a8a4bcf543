//! Presence of plain WireGuard devices, which have no agent. The active vrouter of their CVLAN's
//! gateway reports which of them it has seen.
//!
//! ```text
//!  handshakes ─► vrouterd, changes only ─► Devices ─► PresenceDevicesHeard ─► TenantState::devices ─► device_presence
//! ```

use crate::event::tenant_of;
use crate::gateway::Gateway;
use crate::id::{CvlanId, NodeId, TenantId, VRouterId};
use crate::state::{DeviceLastSeen, Node, Reached, State, TenantState};
use cvlan_proto::v1::{self, event::Body, presence_event::Kind};
use std::collections::BTreeMap;

/// Maximum number of devices in one command or event.
pub const DEVICES_MAX: usize = 1_000;

/// The connection status of a plain device.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DevicePresence {
    /// The gateway reports its devices. Otherwise `online` is meaningless.
    pub is_known: bool,
    /// The device is connected to its gateway.
    pub online: bool,
    /// When the gateway last saw the device, according to the log.
    pub last_seen_ms: Option<u64>,
}

impl State {
    pub fn device_presence(&self, tenant: &TenantState, device: &Node) -> DevicePresence {
        let last = tenant.devices.get(&device.id);
        let mut last_seen_ms = last.map(|last| last.last_seen_ms);
        let through = device.reached == Reached::ThroughGateway;
        let Some(gateway) = tenant.gateways.get(&device.cvlan).filter(|_| through) else {
            return DevicePresence { last_seen_ms, ..DevicePresence::default() };
        };
        let is_online =
            last.is_some_and(|last| last.online && last.last_seen_ms >= keyed_ms(tenant, gateway));
        let connection = gateway.node.and_then(|node| tenant.presence.get(&node));
        if let Some(lost) = connection.filter(|gateway| is_online && !gateway.online) {
            last_seen_ms = last_seen_ms.max(Some(lost.since_ms));
        }
        let forwards = gateway.node.is_some_and(|node| tenant.fault_of(node).is_none());
        let is_known = forwards && self.reports_devices(gateway);
        DevicePresence { is_known, online: is_known && is_online, last_seen_ms }
    }

    /// The gateways whose device presence becomes known with this event.
    pub fn gateways_reporting(&self, event: &v1::Event) -> Vec<NodeId> {
        let Some(Body::Presence(v1::PresenceEvent { kind: Some(Kind::DevicesHeard(e)) })) =
            &event.body
        else {
            return Vec::new();
        };
        let tenant = self.tenants.get(&tenant_of(event)).filter(|_| e.devices.is_empty());
        let gateways = tenant.into_iter().flat_map(|tenant| tenant.gateways.values());
        let vrouter = VRouterId::of(&e.vrouter_id);
        gateways.filter(|it| it.active() == Some(vrouter)).filter_map(|it| it.node).collect()
    }

    fn reports_devices(&self, gateway: &Gateway) -> bool {
        let vrouter = gateway.active().and_then(|active| self.vrouters.get(&active));
        let joined = vrouter.and_then(|vrouter| vrouter.joined.as_ref());
        joined.is_some_and(|joined| joined.reports_devices)
    }
}

/// When the gateway got its key. Earlier reports came from a previous gateway, whose sessions are gone.
fn keyed_ms(tenant: &TenantState, gateway: &Gateway) -> u64 {
    gateway.node.and_then(|node| tenant.nodes.get(&node)).map_or(0, |node| node.created_ms)
}

/// Extracts the changes from a vrouter's report; `None` if there are none, or if it is not the
/// gateway's active vrouter.
pub(crate) fn device_changes(
    state: &State,
    tenant: &TenantState,
    now_ms: u64,
    (cvlan, vrouter): (CvlanId, VRouterId),
    report: &[v1::DeviceNews],
) -> Option<v1::PresenceDevicesHeard> {
    let gateway = tenant.gateways.get(&cvlan).filter(|it| it.active() == Some(vrouter))?;
    let report: BTreeMap<NodeId, &v1::DeviceNews> =
        report.iter().take(DEVICES_MAX).map(|news| (NodeId::of(&news.node_id), news)).collect();
    let keyed_ms = keyed_ms(tenant, gateway);
    let changed = report.into_iter().filter_map(|(id, news)| {
        let device = tenant.nodes.get(&id)?;
        if device.cvlan != cvlan || device.reached != Reached::ThroughGateway {
            return None;
        }
        let last = tenant.devices.get(&id);
        let was_online = last.is_some_and(|last| last.online && last.last_seen_ms >= keyed_ms);
        let silent_ms = u64::from(news.silent_s) * 1_000;
        let last_seen_ms =
            now_ms.saturating_sub(silent_ms).max(last.map_or(0, |last| last.last_seen_ms));
        let (node_id, online) = (id.text(), news.online);
        let last_seen_ms = if online { last_seen_ms.max(keyed_ms) } else { last_seen_ms };
        (was_online != online).then_some(v1::DeviceHeard {
            node_id,
            online,
            heard_ms: last_seen_ms,
        })
    });
    let devices: Vec<_> = changed.collect();
    let has_changes = !devices.is_empty() || !state.reports_devices(gateway);
    has_changes.then(|| v1::PresenceDevicesHeard { vrouter_id: vrouter.text(), devices })
}

pub(crate) fn apply(state: &mut State, tenant: TenantId, e: &v1::PresenceDevicesHeard) {
    let vrouter =
        state.vrouters.get_mut(&VRouterId::of(&e.vrouter_id)).map(std::sync::Arc::make_mut);
    if let Some(joined) = vrouter.and_then(|vrouter| vrouter.joined.as_mut()) {
        joined.reports_devices = true;
    }
    let Some(tenant) = state.tenant_mut(tenant) else { return };
    for device in &e.devices {
        let seen = DeviceLastSeen { online: device.online, last_seen_ms: device.heard_ms };
        tenant.devices.insert(NodeId::of(&device.node_id), seen);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::GatewayCommand;
    use crate::id::MemberId;
    use crate::machine::StateMachine as _;
    use crate::node::{NewNode, NodeCommand};
    use crate::presence::{PresenceCommand, Transition};
    use crate::testing::{World, cvlan, given, node, tenant, vrouter, vrouter_joined};
    use crate::vrouter::VRouterCommand;
    use crate::{Actor, Command, Rules};

    /// A gateway hosted by two vrouters, and a phone behind it.
    fn with_phone() -> World {
        let mut w = given();
        (1..=2).for_each(|n| vrouter_joined(&mut w, n, &format!("edge{n}")));
        let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(1));
        let request = v1::GatewaySetRequest { vrouters: vec!["edge1".into(), "edge2".into()] };
        w.ok(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
        let key = GatewayCommand::Key { tenant, cvlan, vrouter, node: node(900), wg_key: [99; 32] };
        w.ok(Command::Gateway(key));
        gateway_is(&mut w, true);
        let request = v1::NodeCreateRequest {
            cvlan: cvlan.text(),
            name: "phone".into(),
            wg_public_key: "hSDwCYkwp1R0i33ctD73Wg2/Og0mOBr066SpjqqbTmo=".into(),
            ..v1::NodeCreateRequest::default()
        };
        let tenant = w.state.tenants[&tenant].clone();
        let level = crate::event::LEVEL_7;
        let add = NodeCommand::add(&tenant, level, vec![NewNode { id: node(7), request }]);
        w.ok(Command::Node(add.unwrap()));
        w
    }

    fn gateway_is(w: &mut World, online: bool) {
        let transitions = vec![Transition { node: node(900), session: 1, online }];
        let report_command =
            PresenceCommand::Report { tenant: tenant(1), member: MemberId(1), transitions };
        w.ok(Command::Presence(report_command));
    }

    /// Returns the number of resulting events.
    fn report_devices(w: &mut World, by: u128, news: &[(u128, bool, u32)]) -> usize {
        let news = news.iter().map(|(n, online, silent_s)| v1::DeviceNews {
            node_id: node(*n).text(),
            online: *online,
            silent_s: *silent_s,
        });
        let report = v1::DevicesHeardRequest { devices: news.collect() };
        let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(by));
        let command = PresenceCommand::Devices { tenant, cvlan, vrouter, said: report };
        let actor = Actor::VRouter(vrouter, "edge".into());
        w.when(actor, Command::Presence(command)).unwrap().len()
    }

    fn phone(w: &World) -> (bool, bool, Option<u64>) {
        let tenant = &w.state.tenants[&tenant(1)];
        let seen = w.state.device_presence(tenant, &tenant.nodes[&node(7)]);
        (seen.is_known, seen.online, seen.last_seen_ms)
    }

    #[test]
    fn phone_is_online_while_its_gateway_sees_it() {
        let mut w = with_phone();
        assert_eq!(phone(&w), (false, false, None), "an old gateway says nothing");
        assert_eq!(
            (report_devices(&mut w, 2, &[(7, true, 0)]), report_devices(&mut w, 1, &[])),
            (0, 1)
        );
        assert_eq!(phone(&w), (true, false, None), "it never came");
        let came = w.now_ms;
        // A machine and an unknown node are not devices.
        let news = [(7, true, 0), (900, true, 0), (8, true, 0)];
        assert_eq!((report_devices(&mut w, 1, &news), report_devices(&mut w, 1, &news)), (1, 0));
        assert_eq!(phone(&w), (true, true, Some(came)));
        w.now_ms += 900_000;
        let last = w.now_ms - 300_000;
        assert_eq!(
            (
                report_devices(&mut w, 1, &[(7, false, 300)]),
                report_devices(&mut w, 1, &[(7, false, 400)])
            ),
            (1, 0)
        );
        assert_eq!(phone(&w), (true, false, Some(last)));
        let loaded = Rules::load(&crate::testing::saved(&w.state)).unwrap();
        assert_eq!(loaded.tenants[&tenant(1)].devices, w.state.tenants[&tenant(1)].devices);
        crate::generator::check_invariants(&w.state).unwrap();
        w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(7) }));
        assert!(w.state.tenants[&tenant(1)].devices.is_empty());
    }

    #[test]
    fn a_new_gateway_does_not_inherit_the_sessions_of_a_lost_one() {
        let mut w = with_phone();
        report_devices(&mut w, 1, &[(7, true, 0)]);
        let seen_at_ms = w.now_ms;
        w.now_ms += 60_000;
        let (tenant, cvlan, vrouter) = (tenant(1), cvlan(1), vrouter(1));
        w.ok(Command::Gateway(GatewayCommand::Unset { tenant, cvlan }));
        assert_eq!(phone(&w), (false, false, Some(seen_at_ms)));
        let request = v1::GatewaySetRequest { vrouters: vec!["edge1".into()] };
        w.ok(Command::Gateway(GatewayCommand::Set { tenant, cvlan, request }));
        let key = GatewayCommand::Key { tenant, cvlan, vrouter, node: node(900), wg_key: [98; 32] };
        w.ok(Command::Gateway(key));
        gateway_is(&mut w, true);
        assert_eq!(phone(&w), (true, false, Some(seen_at_ms)));
        assert_eq!(report_devices(&mut w, 1, &[(7, true, 1)]), 1, "the phone has its new file");
        assert!(phone(&w).1);
        let fault = v1::Fault { code: "port_taken".into(), ..v1::Fault::default() };
        let nodes = vec![v1::NodeFaults {
            node_id: node(900).text(),
            faults: vec![fault],
            peer_changed: None,
        }];
        let nodes = v1::PresenceFaultsChanged { nodes };
        w.ok(Command::Presence(PresenceCommand::Faults { tenant, member: MemberId(1), nodes }));
        assert!(!phone(&w).1, "the gateway is connected, and forwards nothing");
    }

    #[test]
    fn presence_is_unknown_while_no_gateway_reports() {
        let mut w = with_phone();
        report_devices(&mut w, 1, &[(7, true, 0)]);
        w.now_ms += 60_000;
        let lost = w.now_ms;
        gateway_is(&mut w, false);
        assert_eq!(phone(&w), (false, false, Some(lost)));
        gateway_is(&mut w, true);
        assert!(phone(&w).1);
        // An older vrouterd does not report devices.
        let request = v1::VRouterAboutRequest {
            version: "0.1.0".into(),
            ..v1::VRouterAboutRequest::default()
        };
        w.ok(Command::Vrouter(VRouterCommand::About { id: vrouter(1), request }));
        let (is_known, online, _) = phone(&w);
        assert!(!is_known && !online);
        let forged = PresenceCommand::Devices {
            tenant: tenant(1),
            cvlan: cvlan(1),
            vrouter: vrouter(1),
            said: v1::DevicesHeardRequest::default(),
        };
        let other = Actor::VRouter(vrouter(2), "edge2".into());
        assert_eq!(w.when(other, Command::Presence(forged)).unwrap_err().code, "forbidden");
    }
}
