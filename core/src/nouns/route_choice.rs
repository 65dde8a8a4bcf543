//! Selects the active subnet router for each prefix.
//!
//! ```text
//!  routes with one prefix, oldest first ─► approved ones of machines that are not disabled
//!      ─► the first whose machine is online and forwards packets there, else the first that forwards packets at all,
//!         else the first that is online, else the first
//! ```
//! [`settle`] reselects whenever a route or a machine's status, presence or faults change, and
//! records the change for agents.

use super::route_prefix::is_internet;
use crate::change_index::Thing;
use crate::fault_record::Fault;
use crate::id::{CvlanId, NodeId, RouteId, Seq};
use crate::state::{Route, Status, TenantState};
use cvlan_proto::v1::{self, Event, event::Body, presence_event::Kind};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

impl Route {
    /// The route's current state, as one word.
    pub(crate) fn state(&self, home: &TenantState) -> &'static str {
        if self.waits {
            "offered"
        } else if !is_active(home, self.via) {
            "disabled"
        } else if home.route_machines.get(&(self.via, self.id)) != Some(&true) {
            "standby"
        } else if forwards(home, self.via) {
            "active"
        } else {
            "offline"
        }
    }

    /// The fault that blocks traffic to the subnet through this route's machine, if any.
    pub(super) fn fault(&self, home: &TenantState) -> Option<v1::Fault> {
        home.fault_on_way(self.via, &self.prefix).filter(|_| !self.waits)
    }
}

impl TenantState {
    /// The route that this CVLAN's machines use for an address in a subnet. Exit nodes are ignored.
    pub fn route_over(&self, cvlan: CvlanId, address: IpAddr) -> Option<&Arc<Route>> {
        let leads = |route: &&Arc<Route>| {
            route.cvlan == cvlan && route.is_network() && route.prefix.contains(&address)
        };
        self.routes.values().filter(leads).max_by_key(|route| {
            let is_in_force = self.route_machines.get(&(route.via, route.id)) == Some(&true);
            (route.prefix.prefix_len(), is_in_force)
        })
    }

    /// Counts the subnets that have routes but no working one.
    pub fn networks_unreachable(&self) -> usize {
        let approved = || self.routes.values().filter(|route| !route.waits);
        let networks = |routes: &mut dyn Iterator<Item = &Arc<Route>>| {
            routes.map(|route| (route.cvlan, route.prefix)).collect::<BTreeSet<_>>().len()
        };
        let reaches =
            |route: &&Arc<Route>| route.state(self) == "active" && route.fault(self).is_none();
        let reached = &mut approved().filter(reaches);
        networks(&mut approved()) - networks(reached)
    }
}

fn is_active(home: &TenantState, node: NodeId) -> bool {
    home.nodes.get(&node).is_some_and(|node| node.status == Status::Active)
}

pub(crate) fn is_online(home: &TenantState, node: NodeId) -> bool {
    home.presence.get(&node).is_some_and(|last| last.online)
}

/// Returns true if the machine forwards packets to at least some networks.
fn forwards(home: &TenantState, node: NodeId) -> bool {
    is_online(home, node) && !home.faults(node).iter().any(Fault::is_total)
}

/// The nodes whose session or faults this event changes.
pub(super) fn concerned(event: &v1::PresenceEvent) -> Vec<NodeId> {
    match &event.kind {
        Some(Kind::Changed(e)) => e.transitions.iter().map(|t| NodeId::of(&t.node_id)).collect(),
        Some(Kind::FaultsChanged(e)) => e.nodes.iter().map(|n| NodeId::of(&n.node_id)).collect(),
        Some(Kind::DevicesHeard(_)) | None => Vec::new(),
    }
}

/// The CVLANs in which this event may cause a subnet router failover. This is the only way that
/// presence reaches agents.
pub(crate) fn scopes_moved(home: &TenantState, event: &Event) -> Vec<CvlanId> {
    match &event.body {
        Some(Body::Presence(e)) if !home.routes.is_empty() => {
            let nodes = concerned(e);
            let routes = nodes.iter().flat_map(|node| home.routes_via(*node));
            let scopes: BTreeSet<CvlanId> = routes.map(|(route, _)| route.cvlan).collect();
            scopes.into_iter().collect()
        }
        _ => Vec::new(),
    }
}

/// The active routes for this prefix, with their machines. There is at most one, except for exit
/// nodes.
pub(super) fn in_force(
    home: &TenantState,
    cvlan: CvlanId,
    prefix: IpNet,
) -> Vec<(NodeId, RouteId)> {
    let approved = || home.routes_to(cvlan, prefix).filter(|route| !route.waits);
    let usable = || approved().filter(|route| is_active(home, route.via));
    let named = |route: &Arc<Route>| (route.via, route.id);
    if is_internet(&prefix) {
        return usable().map(named).collect();
    }
    let works = |node| !home.faults(node).iter().any(|fault| fault.covers(&prefix));
    // The oldest among the healthiest.
    let chosen = usable().min_by_key(|route| match is_online(home, route.via) {
        true if works(route.via) => 0,
        true if forwards(home, route.via) => 1,
        true => 2,
        false => 3,
    });
    chosen.map(named).into_iter().collect()
}

/// Reselects a prefix's subnet router and records a change for each machine that gains or loses the
/// role. `now` is `None` when loading a snapshot, which already has these changes.
pub(super) fn settle(home: &mut TenantState, cvlan: CvlanId, prefix: IpNet, now: Option<Seq>) {
    let in_force = in_force(home, cvlan, prefix);
    let routes: Vec<_> = home.routes_to(cvlan, prefix).map(|route| (route.via, route.id)).collect();
    for route in routes {
        let is_in_force = in_force.contains(&route);
        let was_in_force = home.route_machines.insert(route, is_in_force).unwrap_or_default();
        if let Some(now) = now.filter(|_| was_in_force != is_in_force) {
            file_change(home, route.0, now);
            note_routes_changed(home, cvlan, now);
        }
    }
}

/// Records a change that access rules depend on. The change index misses those of standby routes.
pub(super) fn note_routes_changed(home: &mut TenantState, cvlan: CvlanId, now: Seq) {
    if let Some(cvlan) = home.cvlan_mut(cvlan) {
        cvlan.routes_revision = now;
    }
}

/// Records that this machine's subnets have changed, so that it and its peers get a delta.
pub(super) fn file_change(home: &mut TenantState, id: NodeId, now: Seq) {
    let Some(node) = home.nodes.get_mut(&id).map(Arc::make_mut) else { return };
    let Some(cvlan) = home.cvlans.get_mut(&node.cvlan).map(Arc::make_mut) else { return };
    node.described_revision = now;
    let before = std::mem::replace(&mut node.peer_revision, now);
    cvlan.scope.change(Some(before), now, Thing::Node(id));
}

#[cfg(test)]
mod tests {
    use crate::Command;
    use crate::id::{MemberId, RouteId, Seq};
    use crate::network_map::{node_view, scopes};
    use crate::presence::{PresenceCommand, Transition};
    use crate::route::RouteCommand;
    use crate::testing::{World, given, machine, node, node_create, tenant};
    use cvlan_proto::v1;
    use uuid::Uuid;

    const LAN: &str = "192.168.1.0/24";

    /// Executes the command. Checks that a failover wakes the agents and reaches them in a delta.
    fn told(w: &mut World, command: PresenceCommand) {
        let (seq, before) = (Seq(w.seq), routes(w));
        let events = w.ok(Command::Presence(command));
        crate::generator::check_invariants(&w.state).unwrap();
        let is_woken = events.iter().flat_map(|event| scopes(&w.state, event)).count() > 0;
        let view = node_view(&w.state, node(3)).unwrap();
        let is_told = !view.changes(seq, true).upserts.is_empty();
        let is_router = |routes: &[(String, String, String)]| routes[0].1 != "standby";
        let is_moved = is_router(&before) != is_router(&routes(w));
        assert!(!is_moved || is_woken && is_told);
    }

    fn connects(w: &mut World, n: u128, online: bool) {
        let transitions = vec![Transition { node: node(n), session: n as u64, online }];
        let (tenant, member) = (tenant(1), MemberId::FOUNDER);
        told(w, PresenceCommand::Report { tenant, member, transitions });
    }

    /// Sets or clears a fault on this machine.
    fn says(w: &mut World, n: u128, code: &str, networks: &[&str]) {
        let networks = networks.iter().map(|&net| net.to_owned()).collect();
        let fault = v1::Fault { code: code.to_owned(), networks, ..v1::Fault::default() };
        let faults = Some(fault).filter(|_| !code.is_empty()).into_iter().collect();
        let nodes = vec![v1::NodeFaults { node_id: node(n).text(), faults, peer_changed: None }];
        let (tenant, member) = (tenant(1), MemberId::FOUNDER);
        let nodes = v1::PresenceFaultsChanged { nodes };
        told(w, PresenceCommand::Faults { tenant, member, nodes });
    }

    /// Each route's machine, state and fault.
    fn routes(w: &World) -> Vec<(String, String, String)> {
        let home = &w.state.tenants[&tenant(1)];
        let shown = home.routes.values().map(|route| route.to_proto(home));
        shown.map(|r| (r.via, r.state, r.fault.unwrap_or_default().code)).collect()
    }

    #[test]
    fn packets_go_through_a_machine_that_can_forward_them() {
        let mut w = given();
        w.register(machine(1)).unwrap();
        w.register(machine(2)).unwrap();
        w.ok(node_create(1, 1, 3, "printer"));
        for n in 1..=2 {
            let (prefix, via) = (LAN.to_owned(), node(n).text());
            let request = v1::RouteCreateRequest { prefix, via, ..Default::default() };
            let id = RouteId(Uuid::from_u128(n));
            w.ok(Command::Route(RouteCommand::Create { tenant: tenant(1), id, request }));
        }
        let check = |w: &World, wanted: [(&str, &str); 2]| {
            let found = routes(w);
            let found: Vec<_> = found.iter().map(|(_, s, f)| (s.as_str(), f.as_str())).collect();
            assert_eq!(found, wanted);
        };
        check(&w, [("offline", "node_offline"), ("standby", "node_offline")]);
        connects(&mut w, 1, true);
        connects(&mut w, 2, true);
        check(&w, [("active", ""), ("standby", "")]);
        says(&mut w, 1, "tunnel_down", &[]);
        check(&w, [("standby", "tunnel_down"), ("active", "")]);
        // An interrupted stream causes no failover.
        connects(&mut w, 1, false);
        connects(&mut w, 1, true);
        check(&w, [("standby", "tunnel_down"), ("active", "")]);
        // Both have a fault, and the route shows it. A machine that forwards nothing ranks lower.
        says(&mut w, 2, "network_down", &["192.168.0.0/16"]);
        check(&w, [("standby", "tunnel_down"), ("active", "network_down")]);
        assert_eq!(w.state.tenants[&tenant(1)].networks_unreachable(), 1);
        says(&mut w, 2, "port_taken", &[]);
        check(&w, [("offline", "tunnel_down"), ("standby", "port_taken")]);
        says(&mut w, 2, "network_down", &["192.168.0.0/16"]);
        connects(&mut w, 1, false);
        check(&w, [("standby", "node_offline"), ("active", "network_down")]);
        connects(&mut w, 1, true);
        // Only a subnet that the fault covers is affected.
        says(&mut w, 1, "network_down", &["192.168.1.0/25", "10.0.0.0/8"]);
        check(&w, [("active", ""), ("standby", "network_down")]);
        let home = &w.state.tenants[&tenant(1)];
        assert_eq!(
            [1, 2].map(|n| home.faults_shown(node(n)).len()),
            [0, 1],
            "it has no route there"
        );
        says(&mut w, 1, "", &[]);
        says(&mut w, 2, "", &[]);
        check(&w, [("active", ""), ("standby", "")]);
    }
}
