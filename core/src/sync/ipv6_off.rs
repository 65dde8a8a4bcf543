//! Omits the IPv6 address from the peer entry of a machine that has IPv6 disabled.
//!
//! ```text
//!  Health.ipv6_off ─► the fault ipv6_off ─► NodeFaults.peer_changed ─► a delta without Peer.ipv6
//! ```
//! Hosts files, the gateway's DNS server and the userspace proxy take their names from these
//! entries, so agents of every version omit the address. The node keeps its address. Lists do not
//! show this fault.

use crate::id::{CvlanId, NodeId};
use crate::presence::fault_changes;
use crate::ssh_state::ssh_changes;
use crate::state::TenantState;
use cvlan_proto::v1;

/// The CVLANs in which a fault or an SSH report in this event changes a machine's peer entry.
pub(crate) fn scopes_switched(tenant: &TenantState, event: &v1::Event) -> Vec<CvlanId> {
    let switched = fault_changes(event).iter().filter(|node| node.peer_changed());
    let reported = ssh_changes(event).iter().filter(|node| node.peer_changed);
    let ids = switched.map(|it| &it.node_id).chain(reported.map(|it| &it.node_id));
    let nodes = ids.filter_map(|id| tenant.nodes.get(&NodeId::of(id)));
    nodes.map(|node| node.cvlan).collect()
}

#[cfg(test)]
mod tests {
    use crate::Command;
    use crate::event::LEVEL_8;
    use crate::event_level::event_level_min;
    use crate::fault::ipv6_off;
    use crate::id::{MemberId, Seq};
    use crate::presence::{PresenceCommand, Transition};
    use crate::sync::network_map::{node_view, scopes};
    use crate::testing::{cvlan, given, machine, node, tenant};
    use cvlan_proto::v1;

    #[test]
    fn peers_get_a_delta_when_ipv6_is_switched_off_and_on() {
        let (mut w, member) = (given(), MemberId(1));
        for n in [1, 2] {
            w.register(machine(n)).unwrap();
        }
        let transitions = vec![Transition { node: node(1), session: 1, online: true }];
        w.ok(Command::Presence(PresenceCommand::Report { tenant: tenant(1), member, transitions }));
        let down = v1::Fault { code: "tunnel_down".into(), ..v1::Fault::default() };
        for (faults, has_ipv6) in [
            (vec![ipv6_off()], Some(false)),
            (vec![ipv6_off(), down.clone()], None),
            (vec![down], Some(true)),
        ] {
            let before = Seq(w.seq);
            let nodes =
                vec![v1::NodeFaults { node_id: node(1).text(), faults, peer_changed: None }];
            let nodes = v1::PresenceFaultsChanged { nodes };
            let command = PresenceCommand::Faults { tenant: tenant(1), member, nodes };
            let event = w.ok(Command::Presence(command)).remove(0);
            let view = node_view(&w.state, node(2)).unwrap();
            let changed = view.changes(before, true).upserts;
            let found = changed.first().map(|peer| !view.peer(peer, true, true).ipv6.is_empty());
            assert_eq!(found, has_ipv6);
            let is_woken = scopes(&w.state, &event).any(|scope| scope == (tenant(1), cvlan(1)));
            let needs_level = event_level_min(event.body.as_ref().unwrap()) == LEVEL_8;
            assert_eq!([is_woken, needs_level], [has_ipv6.is_some(); 2]);
            let shown = view.tenant.visible_faults(node(1));
            assert!(shown.iter().all(|fault| fault.code == "tunnel_down"), "{shown:?}");
            crate::generator::check_invariants(&w.state).unwrap();
        }
    }
}
