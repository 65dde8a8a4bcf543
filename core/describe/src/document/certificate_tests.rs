//! A stale file meets the commands that took certificates from a record's targets.

use super::tests::{Documents as _, request};
use cvlan_core::testing::World;
use cvlan_core::testing::dns::{delete, edit, record, set_zone, words, world};
use cvlan_proto::v1;
use serde_json::json;

const WIKI: &str = "wiki.tls.example.net";
const KEY: &str = "net/wiki.tls.example.net";

/// The machines web, mail and git, the device db, and the record.
fn with_record(zone: &str, to: &str) -> World {
    let mut world = world();
    world.admit(4, json!({"node": "mail"}));
    world.admit(5, json!({"node": "git"}));
    world.ok(set_zone(1, zone));
    world.ok(record(1, WIKI, to));
    world
}

fn file(key: &str, to: &str) -> v1::ApplyRequest {
    request(json!({"names": {key: {"to": words(to)}}}), &["names"])
}

#[test]
fn a_removed_target_does_not_return() {
    let wildcard = format!("net/*.{WIKI}");
    for (commands, key) in [
        (vec![edit(1, "mail", None)], KEY),
        (vec![edit(1, "mail", None)], &wildcard),
        (vec![delete(1), record(2, WIKI, "mail")], KEY),
    ] {
        let mut world = with_record("tls.example.net", "web mail");
        world.apply_document(&file(KEY, "web mail"));
        let events = Vec::from_iter(commands.into_iter().map(|it| world.ok(it)[0].seq));
        world.restart();
        assert_eq!(world.drift(&file(key, "web mail")), events, "{key}");
    }
}
