//! The removal of ephemeral nodes, and the cause that its sentence gives.

use crate::sentence::Names;
use cvlan_core::node::{NodeCommand, OfflineNode};
use cvlan_core::testing::fleet::{
    delete, fleet, group_of, leave, machine_with_token, presence, remove, route_via, token_with,
    update,
};
use cvlan_core::testing::{World, node, tenant, token};
use cvlan_core::token::TokenCommand;
use cvlan_core::{Actor, Command};
use cvlan_proto::v1::Event;
use serde_json::json;

fn sentences(w: &mut World, command: Command) -> Vec<String> {
    let before = w.state.clone();
    let parts = |event: &Event| Names::describe_in(&[&before], event).parts;
    let events = w.ok(command);
    events.iter().map(|event| parts(event).into_iter().map(|it| it.text).collect()).collect()
}

#[test]
fn an_offline_node_is_removed_unless_it_changed_since_the_leader_saw_it() {
    let cases = [
        (vec![], true),
        (vec![group_of(&[3]), route_via(3, "0.0.0.0/0")], true),
        (vec![presence(3, true)], false),
        (vec![presence(3, true), presence(3, false)], false),
        (vec![update(3, json!({"status": "disabled"}))], false),
        (vec![delete(3)], false),
        (
            vec![
                token_with(4, json!({"ephemeral": true, "node": "job"})),
                Command::Node(NodeCommand::Register(Box::new(machine_with_token(4)))),
            ],
            false,
        ),
    ];
    for (between, is_removed) in cases {
        let (mut w, case) = (fleet(), format!("{between:?}"));
        let seen = w.offline();
        assert_eq!(seen, [OfflineNode { id: node(3), since_ms: w.now_ms }]);
        let permanent = OfflineNode { id: node(1), since_ms: w.now_ms };
        w.now_ms += 1_000;
        between.into_iter().for_each(|command| drop(w.ok(command)));
        w.restart();
        let removed = sentences(&mut w, remove([&seen[..], &seen[..], &[permanent]].concat()));
        let sentence = "node job removed from net: it is ephemeral, and its machine stayed offline";
        assert_eq!(removed, Vec::from_iter(is_removed.then_some(sentence)), "{case}");
        w.restart();
        assert_eq!(w.state.node_lapsed(node(3)), is_removed, "{case}");
    }
}

#[test]
fn only_the_current_machine_of_an_ephemeral_node_leaves() {
    let mut w = fleet();
    let actor = |n| Actor::Node(node(n), String::new());
    assert_eq!(w.when(actor(1), leave(1, 1)).unwrap(), [], "web is permanent");
    assert_eq!(w.when(actor(1), leave(3, 3)).unwrap_err().code, "forbidden");
    w.admit(4, json!({"ephemeral": true, "node": "job"}));
    assert_eq!(w.when(actor(3), leave(3, 3)).unwrap(), [], "machine 3 was replaced");
    let sentence = "node job removed from net: it is ephemeral, and its machine left";
    assert_eq!(sentences(&mut w, leave(3, 4)), [sentence]);
    for (n, is_remembered) in [(3, true), (4, false)] {
        w.ok(Command::Token(TokenCommand::Delete { tenant: tenant(1), id: token(n) }));
        assert_eq!(w.state.node_lapsed(node(3)), is_remembered);
    }
}
