//! Tests of a membership that the provider has not confirmed, from the login to the agents' maps.

use crate::Command;
use crate::group::GroupCommand;
use crate::id::{GroupId, Seq};
use crate::node::NodeCommand;
use crate::policy::PolicyCommand;
use crate::policy::analysis::explain::explain;
use crate::policy::draft::Draft;
use crate::policy::subject::Subject;
use crate::policy::tests::{Agent, stream};
use crate::sync::SharedPeers;
use crate::testing::policy::{names, request};
use crate::testing::provider::{create_in, login, provider};
use crate::testing::{World, given, node, node_create, tenant};
use crate::user::UserCommand;
use serde_json::{Value, from_value, json};
use uuid::Uuid;

const DEV: GroupId = GroupId(Uuid::from_u128(0x8001));

fn edit_group(body: Value) -> Command {
    let request = from_value(body).unwrap();
    Command::Group(GroupCommand::Update { tenant: tenant(1), id: DEV, request })
}

fn log_in(groups: &[&str]) -> Command {
    login(1, "a", "ada", Some(groups))
}

/// Ada owns node 1, and is in the mirrored group. The group may reach node 2, and all others may reach node 3.
fn world() -> World {
    let mut w = given();
    w.ok(create_in(tenant(1), 1, json!({})));
    let group = from_value(json!({"name": "dev"})).unwrap();
    w.ok(Command::Group(GroupCommand::Create { tenant: tenant(1), id: DEV, request: group }));
    w.ok(edit_group(json!({"source": "p1:dev"})));
    w.ok(log_in(&["dev"]));
    for (n, name) in (1..).zip(["laptop", "db", "payroll"]) {
        w.ok(node_create(1, 1, n, name));
    }
    let owner = from_value(json!({"owner": "ada"})).unwrap();
    w.ok(Command::Node(NodeCommand::Change { tenant: tenant(1), id: node(1), request: owner }));

    let rules = request(&[
        "a allow all from group:dev to db",
        "b allow all from any to payroll",
        "c deny all from group:dev to payroll",
    ]);
    let policy = w.state.tenants[&tenant(1)].policy();
    let change = Draft::of(&names(&w, &policy), &rules, 0).unwrap().change(&policy).unwrap();
    w.ok(Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: Seq(w.seq), change }));
    w
}

/// Whether the laptop reaches the nodes 2 and 3.
fn access(w: &World) -> [bool; 2] {
    let tenant = &w.state.tenants[&tenant(1)];
    let subject = |n| Subject::new(tenant, &tenant.nodes[&node(n)]);
    [2, 3].map(|n| !explain(&tenant.policy(), &subject(1), &subject(n), 0).open.is_empty())
}

#[test]
fn a_missing_claim_ends_the_allows_of_a_group_but_not_its_denies() {
    let (mut w, shared) = (world(), SharedPeers::default());
    let ada = w.state.user_by_identity(provider(1), "a").unwrap().id;
    let mut agents = [1, 2, 3].map(|n| (node(n), stream(node(n), 0), Agent::default()));
    let steps = [
        (log_in(&["dev"]), [true, false]),
        (log_in(&[""]), [false, false]),
        (log_in(&[""]), [false, false]),
        (log_in(&["dev"]), [true, false]),
        (log_in(&[""]), [false, false]),
        (log_in(&["sales"]), [false, true]),
        (log_in(&["dev"]), [true, false]),
        (log_in(&[""]), [false, false]),
        (edit_group(json!({"removeUsers": [ada.text()]})), [false, true]),
        (log_in(&[""]), [false, true]),
        (log_in(&["dev"]), [true, false]),
        (log_in(&[""]), [false, false]),
        (Command::User(UserCommand::Delete { tenant: tenant(1), id: ada }), [false, true]),
    ];
    for (step, (command, expected)) in (1..).zip(steps) {
        let events = w.ok(command);
        shared.on_applied(&w.state, &events);
        assert_eq!(access(&w), expected, "step {step}");

        let now_ms = step * 40;
        for (id, session, agent) in &mut agents {
            session.wake();
            agent.apply_shared(session, now_ms, &w, &shared);
            let mut fresh = Agent::default();
            fresh.apply_stream(&mut stream(*id, 0), 0, &w);
            assert_eq!(*agent, fresh, "step {step}, {id}");
        }
        w.restart();
    }
}

#[test]
fn an_earlier_feature_level_keeps_the_membership() {
    let mut w = world();
    w.level = crate::event::LEVEL_9;
    assert!(w.ok(log_in(&[""])).is_empty());
}
