//! The notes for a world with the devices `web` (10.0.0.2) and `db` (10.0.0.3).

use super::range_notes;
use cvlan_core::testing::own::{set_cvlan, set_node};
use cvlan_core::testing::policy::set_rules;
use cvlan_core::testing::{given, node_create, tenant};
use serde_json::json;

fn notes(range: &str) -> Vec<String> {
    let mut w = given();
    w.ok(node_create(1, 1, 1, "web"));
    w.ok(node_create(1, 1, 2, "db"));
    w.ok(set_node(1, json!({"endpoints": ["10.0.1.9:51820"]})));
    let rules = [
        "one allow all from any to 10.0.0.3",
        "some allow all from 10.0.0.0/28 to node:db",
        "whole allow all from 10.0.0.0/24 to node:db",
        "wide allow all from 10.0.0.0/8 to node:db",
    ];
    set_rules(&mut w, &rules);
    let before = w.state.clone();
    w.ok(set_cvlan(json!({"ipv4Cidr": range, "renumber": true})));

    let notes = range_notes(&before, &w.state, tenant(1), w.now_ms);
    notes.iter().map(|it| format!("{} {} {}: {}", it.code, it.kind, it.name, it.detail)).collect()
}

#[test]
fn a_renumbering_names_each_rule_and_file_with_an_old_address() {
    let want = [
        "file_outdated node db: its WireGuard file has an old address; `cvlanctl node config db` prints the new settings",
        "file_outdated node web: its WireGuard file has an old address; `cvlanctl node config web` prints the new settings",
        "old_address rule one: 10.0.0.3 is the old address of db, which moves to 10.5.0.3",
        "old_address rule some: 10.0.0.0/28 has the old addresses of 2 nodes; change it to cover their new addresses",
        "old_address rule whole: 10.0.0.0/24 does not cover the new range; use cvlan:net to match all nodes of the CVLAN",
        "renumbering cvlan net: this renumbers 2 nodes; open connections to the old addresses end, and DNS names resolve to the new ones",
    ];
    assert_eq!(notes("10.5.0.0/24"), want);
}

#[test]
fn a_widening_names_what_misses_the_added_addresses() {
    let want = [
        "file_outdated cvlan net: existing WireGuard files keep working, but 2 devices will need a new file to reach the added addresses",
        "old_address rule whole: 10.0.0.0/24 does not cover the new range; use cvlan:net to match all nodes of the CVLAN",
        "local_overlap node web: the new range overlaps this node's local network (local address 10.0.1.9), so the node may not reach some local hosts or peers; choose another range",
    ];
    assert_eq!(notes("10.0.0.0/22"), want);
}
