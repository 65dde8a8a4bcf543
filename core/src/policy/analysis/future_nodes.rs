//! Adds machines that do not exist yet to a copy of a tenant, so that a query also covers the users who will own them.

use crate::id::{CvlanId, NodeId, Seq, UserId};
use crate::machine::Context;
use crate::nouns::node::address::Pools;
use crate::rejection::Rejection;
use crate::state::{CvlanState, Node, Status, TenantState};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;
use uuid::Uuid;

/// Maximum number of future machines in one query.
const FUTURE_NODES_MAX: usize = 50_000;

/// Returns true for a node that no event has created.
pub fn is_future(node: &Node) -> bool {
    node.revision == Seq(0)
}

/// The CVLANs that have self-service or an owned node, or else all of them.
pub fn cvlans_of_users(tenant: &TenantState) -> Vec<&CvlanState> {
    let owned = tenant.nodes.values().filter(|node| node.owner.is_some());
    let with_owned: BTreeSet<CvlanId> = owned.map(|node| node.cvlan).collect();
    let is_used = |it: &&CvlanState| it.record.self_service || with_owned.contains(&it.record.id);

    let all = Vec::from_iter(tenant.cvlans.values().map(|it| &**it));
    let used = Vec::from_iter(all.iter().copied().filter(is_used));
    if used.is_empty() { all } else { used }
}

/// Gives each user a machine in each of these CVLANs. It has no tags, and has the next free address.
///
/// Only `nodes` has the new machines, so the copy is fit only for `reach` and `graph`.
pub fn with_future_nodes(
    tenant: &TenantState,
    users: &[UserId],
    cvlans: &[&CvlanState],
    now_ms: u64,
) -> Result<TenantState, Rejection> {
    if users.len() * cvlans.len() > FUTURE_NODES_MAX {
        let detail = format!(
            "{} users in {} CVLANs are too many for one query by user; ask about one machine instead",
            users.len(),
            cvlans.len()
        );
        return Err(Rejection::conflict("limit_reached", detail));
    }

    let ctx = Context {
        epoch: Default::default(),
        next_seq: Seq(0),
        time_ms: now_ms,
        clock_ms: now_ms,
        level: 0,
        supported_level: 0,
    };
    let mut copy = tenant.clone();
    // Real ids have a version in their high bits. The tenant may already have future nodes.
    let first = tenant.nodes.len() as u128 + 1;
    let mut ids = (first..).map(|number| NodeId(Uuid::from_u128(number << 32)));
    for cvlan in cvlans {
        let record = &cvlan.record;
        let last = (record.ipv4.broadcast(), record.ipv6.map(|it| it.broadcast()));
        let (ipv4, ipv6) = Pools::new(tenant, cvlan, &ctx).next(&ctx, None).unwrap_or(last);
        for (user, id) in users.iter().zip(&mut ids) {
            let node = Node { id, owner: Some(*user), ipv4, ipv6, ..blank_node(record.id) };
            copy.nodes.insert(id, Arc::new(node));
        }
    }
    Ok(copy)
}

pub(super) fn blank_node(cvlan: CvlanId) -> Node {
    Node {
        id: Default::default(),
        tenant: Default::default(),
        cvlan,
        name: Default::default(),
        wg_key: Default::default(),
        ipv4: Ipv4Addr::UNSPECIFIED,
        ipv6: None,
        endpoints: Default::default(),
        tags: Default::default(),
        owner: None,
        status: Status::Active,
        enrolment: None,
        reached: Default::default(),
        details: Default::default(),
        created_ms: 0,
        updated_ms: 0,
        revision: Default::default(),
        peer_revision: Default::default(),
        described_revision: Default::default(),
        full_map_before: Default::default(),
        certs_valid_from_ms: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::GroupCommand;
    use crate::policy::analysis::graph::{GraphQuery, GroupBy, graph};
    use crate::policy::analysis::reach::{Direction, Endpoint, reach};
    use crate::policy::selector::Term;
    use crate::testing::policy::{DBA, node_named, set_rules, world};
    use crate::testing::{tenant, user, user_create};
    use cvlan_base::policy::port::Ports;
    use serde_json::{from_value, json};

    /// Eva is in the group dba, and Finn is not. Both have only a future machine.
    fn given(rules: &[&str]) -> TenantState {
        let mut w = world();
        w.ok(user_create(Some(1), 1, "eva", "basic"));
        w.ok(user_create(Some(1), 2, "finn", "basic"));
        let request = from_value(json!({"addUsers": [user(1).text()]})).unwrap();
        w.ok(crate::Command::Group(GroupCommand::Update { tenant: tenant(1), id: DBA, request }));
        set_rules(&mut w, rules);

        let real = w.first_tenant();
        let cvlan: &CvlanState = &real.cvlans[&node_named(real, "db").cvlan];
        with_future_nodes(real, &[user(1), user(2)], &[cvlan], w.now_ms).unwrap()
    }

    #[test]
    fn a_future_machine_has_the_access_of_its_owner() {
        for (rules, expected) in [
            (&["a allow tcp/1 from group:dba to tag:db"][..], &[1][..]),
            (&["a allow tcp/1 from user:finn to tag:db"], &[2]),
            (&["a allow tcp/1 from tag:ci to tag:db"], &[]),
            (&["a allow tcp/1 from 10.0.0.0/24 to tag:db"], &[1, 2]),
            (&["a allow tcp/1 from 10.0.0.0/30 to tag:db"], &[]),
            (&["a allow all from is:personal to any", "d deny all from group:dba to tag:db"], &[2]),
        ] {
            let tenant = given(rules);
            let db = Endpoint::Machine(node_named(&tenant, "db"));
            let found = reach(&tenant, &tenant.policy(), db, Direction::To, 0);
            let future = found.machines.iter().filter(|(node, _)| is_future(node));
            let owners = Vec::from_iter(future.filter_map(|(node, _)| node.owner));
            assert_eq!(owners, Vec::from_iter(expected.iter().copied().map(user)), "{rules:?}");
        }
    }

    #[test]
    fn the_graph_has_its_edges_but_does_not_count_it_as_a_machine() {
        let tenant = given(&["a allow tcp/1 from user:finn to tag:db"]);
        let order = vec![GroupBy::User, GroupBy::Tag];
        let query = GraphQuery { order, from: None, to: None, ports: Ports::all(), rule: None };
        let policy = tenant.policy();
        let edges = graph(&tenant, &policy, None, &query, 0).edges;
        let edges = Vec::from_iter(edges.into_iter().map(|it| (it.from, it.machines)));
        assert_eq!(edges, [(Term::User(user(2)), [0, 1])]);
    }
}
