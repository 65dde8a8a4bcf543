//! Keeps the rows that agents receive in step with the nodes and CVLANs that they refer to.

use crate::id::{CvlanId, Key, NodeId, Seq};
use crate::node::NodeCommand;
use crate::noun::Noun as _;
use crate::presence::devices;
use crate::route::choice::{affected_nodes, is_online};
use crate::state::fault::Fault;
use crate::state::name_table::{LiveTargets, NameData, NameEntry};
use crate::state::{Node, Reached, TenantState};
use cvlan_proto::v1::{self, Event, cvlan_event, event::Body};

/// A machine is offline without a session, or if it passes no packets. Only a gateway can report a plain device offline.
fn is_offline(tenant: &TenantState, node: &Node) -> bool {
    if !node.is_device() {
        return !is_online(tenant, node.id)
            || tenant.faults(node.id).iter().any(Fault::is_critical);
    }
    node.reached == Reached::ThroughGateway
        && tenant.devices.get(&node.id).is_some_and(|seen| !seen.online)
}

pub(super) fn live_targets(tenant: &TenantState, cvlan: CvlanId, data: &NameData) -> LiveTargets {
    let nodes = data.nodes().iter().filter_map(|id| tenant.nodes.get(id));
    let nodes: Vec<_> = nodes.filter(|node| node.cvlan == cvlan).collect();
    // A single target is used even while it is offline, so its presence causes no deltas.
    let has_choice = nodes.len() + data.addresses().len() > 1;
    let offline = nodes.iter().filter(|node| has_choice && is_offline(tenant, node));
    LiveTargets {
        offline: offline.map(|node| node.id).collect(),
        nodes: nodes.iter().map(|node| node.id).collect(),
    }
}

/// The nodes whose existence or presence the event may change.
fn changed_nodes(tenant: &TenantState, event: &Event) -> Vec<NodeId> {
    match &event.body {
        Some(Body::Presence(e)) => {
            let devices = devices(event).iter().map(|device| NodeId::of(&device.node_id));
            affected_nodes(e).into_iter().chain(devices).collect()
        }
        Some(Body::Node(e)) => {
            let node = |key| if let Key::Node(_, id) = key { Some(id) } else { None };
            NodeCommand::touched(tenant.record.id, e).into_iter().filter_map(node).collect()
        }
        _ => Vec::new(),
    }
}

/// Updates the entries after an event of any noun.
pub(super) fn follow(tenant: &mut TenantState, event: &Event) {
    let row_revision = Seq(event.seq);
    // An O(1) copy to iterate over.
    let before = tenant.names.clone();
    if let Some(Body::Cvlan(v1::CvlanEvent { kind: Some(kind) })) = &event.body {
        match kind {
            cvlan_event::Kind::Deleted(e) => {
                for entry in before.in_cvlan(CvlanId::of(&e.cvlan_id)) {
                    tenant.names.remove(entry.id, row_revision);
                }
            }
            cvlan_event::Kind::Updated(e) if e.name.is_some() => {
                let entries = before.in_cvlan(CvlanId::of(&e.cvlan_id));
                for entry in entries.filter(|entry| entry.name.is_relative()) {
                    tenant.names.insert(NameEntry { row_revision, ..NameEntry::clone(entry) });
                }
            }
            cvlan_event::Kind::Created(_) | cvlan_event::Kind::Updated(_) => {}
        }
    }
    for entry in changed_nodes(tenant, event).into_iter().flat_map(|node| before.targeting(node)) {
        let live = live_targets(tenant, entry.cvlan, &entry.data);
        if live != entry.live {
            tenant.names.insert(NameEntry { row_revision, live, ..NameEntry::clone(entry) });
        }
    }
}
