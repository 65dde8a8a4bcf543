//! What applied events mean for the streams. Raft's thread only collects it, and never touches a stream.

use crate::cluster::agent_streams::Scope;
use crate::cluster::fanout::Urgency;
use cvlan_core::id::{NodeId, Seq};
use cvlan_core::machine::StateMachine;
use cvlan_core::presence;
use cvlan_core::rules::Key;
use cvlan_core::state::change_index::ChangedResource;
use cvlan_core::sync::network_map::scopes;
use cvlan_core::sync::revoked_after;
use cvlan_core::{Rules, State};
use cvlan_proto::v1::{Event, event::Body, node_event};
use std::collections::{BTreeMap, BTreeSet};

/// The changes that the streams have not been notified of. Its size is bounded by the CVLANs and nodes in the log.
#[derive(Default)]
pub(super) struct AppliedChanges {
    /// A snapshot was installed, so anything may have changed.
    pub(super) is_everything: bool,
    pub(super) scopes: BTreeMap<Scope, Urgency>,
    /// Rules or routes have changed, which can turn an agent's missing features into a fault.
    pub(super) has_rules: bool,
    /// Nodes whose state in the log has to be compared with their stream.
    pub(super) unsettled: BTreeSet<NodeId>,
    pub(super) deleted: Vec<NodeId>,
}

impl AppliedChanges {
    /// `state` is the state after the events. Returns `None` if they concern no stream.
    pub(super) fn of(state: &State, events: &[Event]) -> Option<Self> {
        let Some(first) = events.first() else {
            return Some(Self { is_everything: true, ..Self::default() });
        };
        let touched: BTreeSet<Scope> = events.iter().flat_map(|it| scopes(state, it)).collect();
        let before = Seq(first.seq.saturating_sub(1));
        let scopes = touched.iter().map(|scope| (*scope, urgency(state, *scope, before)));
        let sources = touched.iter().flat_map(|scope| changed_ssh_sources(state, *scope, before));

        let transitions = events.iter().filter_map(presence::transitions).flatten();
        let transitioned = transitions.map(|transition| NodeId::of(&transition.node_id));
        // A route can make its router an exit node, whose DNS service is then recorded.
        let routes = events.iter().filter(|event| matches!(event.body, Some(Body::Route(_))));
        let routers = routes.flat_map(Rules::touched).filter_map(|key| match key {
            Key::Route(tenant, id) => Some(state.tenants.get(&tenant)?.routes.get(&id)?.via),
            _ => None,
        });

        let changes = Self {
            is_everything: false,
            has_rules: events
                .iter()
                .any(|it| matches!(it.body, Some(Body::Policy(_) | Body::Route(_)))),
            scopes: scopes.collect(),
            unsettled: transitioned.chain(routers).chain(sources).collect(),
            deleted: events.iter().filter_map(deleted_node).collect(),
        };
        (!changes.scopes.is_empty() || !changes.unsettled.is_empty()).then_some(changes)
    }

    pub(super) fn merge(&mut self, later: Self) {
        self.is_everything |= later.is_everything;
        self.has_rules |= later.has_rules;
        for (scope, urgency) in later.scopes {
            let known = self.scopes.entry(scope).or_default();
            *known = urgency.max(*known);
        }
        self.unsettled.extend(later.unsettled);
        self.deleted.extend(later.deleted);
    }
}

fn urgency(state: &State, (tenant, cvlan): Scope, before: Seq) -> Urgency {
    let tenant = state.tenants.get(&tenant);
    match tenant.and_then(|tenant| Some((tenant, tenant.cvlans.get(&cvlan)?))) {
        Some((tenant, cvlan)) if revoked_after(tenant, cvlan, before).next().is_none() => {
            Urgency::Change
        }
        _ => Urgency::Revocation,
    }
}

/// The nodes whose new tags, groups, owner or address may decide whether an SSH rule has them as a source.
fn changed_ssh_sources(state: &State, (tenant, cvlan): Scope, before: Seq) -> Vec<NodeId> {
    let tenant = state.tenants.get(&tenant);
    let tenant = tenant.filter(|it| it.rules().is_some_and(|policy| !policy.ssh.is_empty()));
    let Some(tenant) = tenant else { return Vec::new() };
    let changed =
        tenant.cvlans.get(&cvlan).into_iter().flat_map(|it| it.scope.changed_after(before));
    let nodes = changed.filter_map(|resource| match resource {
        ChangedResource::Node(id) => tenant.nodes.get(&id),
        ChangedResource::Network => None,
    });
    nodes.filter(|node| node.full_map_before > before).map(|node| node.id).collect()
}

fn deleted_node(event: &Event) -> Option<NodeId> {
    let Some(Body::Node(event)) = &event.body else { return None };
    let Some(node_event::Kind::Deleted(deleted)) = &event.kind else { return None };
    Some(NodeId::of(&deleted.node_id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_core::testing::fleet::update;
    use cvlan_core::testing::policy::set_ssh_rules;
    use cvlan_core::testing::{given, node, node_create};
    use serde_json::json;

    #[test]
    fn a_new_tag_has_the_nodes_faults_checked_if_there_are_ssh_rules() {
        let mut w = given();
        w.ok(node_create(1, 1, 1, "laptop"));
        set_ssh_rules(&mut w, &["ops as root from tag:ops to any"]);
        let events = w.ok(update(1, json!({"tags": ["ops"]})));
        assert_eq!(AppliedChanges::of(&w.state, &events).unwrap().unsettled, [node(1)].into());
    }
}
