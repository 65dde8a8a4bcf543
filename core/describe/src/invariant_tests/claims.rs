//! A provider omits the groups claim of a user who has left the last group. That must give no more access than an empty claim.

use super::history::History;
use super::pairs::gains;
use super::{check_seeds, seeds};
use crate::document::tests::{Documents as _, request};
use cvlan_core::Command;
use cvlan_core::group::GroupCommand;
use cvlan_core::provider::login::CLAIM_ABSENT;
use cvlan_core::rng::Rng;
use cvlan_core::testing::fleet::{GROUP, group_of, update};
use cvlan_core::testing::provider::{create_in, login};
use cvlan_core::testing::{World, given, node_create, tenant};
use serde_json::{Value, from_value, json};

fn random_rule(rng: &mut Rng, name: u64) -> Value {
    let effect = if rng.one_in(2) { "allow" } else { "deny" };
    let ports = [rng.pick(["tcp/22", "tcp/80", "all"].iter()).unwrap()];
    let mut rule =
        json!({"name": format!("r{name}"), effect: ports, "from": ["any"], "to": ["any"]});
    rule[*rng.pick(["from", "from", "to", "except"].iter()).unwrap()] = json!(["group:jobs"]);
    rule
}

/// The owner of `laptop` was in the group at the first login, and has this claim at the second.
fn world_after(rules: &[Value], claim: &[&str]) -> World {
    let mut world = given();
    world.ok(create_in(tenant(1), 1, json!({})));
    world.ok(group_of(&[]));
    let source = from_value(json!({"source": "p1:dev"})).unwrap();
    world.ok(Command::Group(GroupCommand::Update {
        tenant: tenant(1),
        id: GROUP,
        request: source,
    }));
    world.ok(login(1, "id0", "ann@example.com", Some(&["dev"])));
    world.ok(node_create(1, 1, 1, "laptop"));
    world.ok(node_create(1, 1, 2, "db"));
    world.ok(update(1, json!({"owner": "ann"})));
    world.apply_document(&request(json!({"policy": {"rules": rules}}), &[]));
    world.ok(login(1, "id0", "ann@example.com", Some(claim)));
    world
}

#[test]
fn a_missing_claim_gives_no_more_access_than_an_empty_one() {
    check_seeds(2 * seeds(), |seed| {
        let mut rng = Rng(seed);
        let rules: Vec<_> = (0..3).map(|name| random_rule(&mut rng, name)).collect();
        let empty = world_after(&rules, &[]);
        let missing = world_after(&rules, &[CLAIM_ABSENT]);
        match gains(&empty.state, &missing.state, empty.now_ms) {
            0 => Ok(()),
            _ => Err(History::of(missing, seed).violation("a former group gives access".into())),
        }
    });
}
