//! SSH rules and SSH tests in settings documents.

use super::tests::{Documents as _, office, request};
use cvlan_core::testing::policy::{set_ssh_rules, ssh_section};
use cvlan_proto::v1;
use serde_json::json;

#[test]
fn an_export_recreates_the_rules_and_their_tests() {
    let ssh =
        ssh_section(&["z as root from user:ann to tag:db check 90m", "a as x from any to any"]);
    let test =
        |account| json!({"from": ["tag:x"], "to": ["any"], "ssh": account, "expect": "check"});
    let mut w = office();
    w.apply_document(&request(
        json!({"policy": {"ssh": ssh, "tests": [test("a"), test("b")]}}),
        &[],
    ));
    let policy = w.exported().policy.unwrap();
    assert_eq!(json!(policy)["ssh"]["items"][1], json!(ssh)["items"][0]);
    assert_eq!(policy.tests.len(), 2);
    assert_eq!(w.apply_document(&request(json!({"policy": {}}), &[])), ["kept tenant tenant1"]);

    let mut other = office();
    other.apply_document(&request(json!({"policy": policy}), &[]));
    assert_eq!(other.exported().policy, Some(policy));
}

#[test]
fn an_absent_machine_is_left_out_unless_a_rule_excepts_it() {
    let document = |rule| {
        let ssh = ssh_section(&["a as x from node:db to any", rule]);
        json!({"nodes": {"net/db": {}}, "policy": {"ssh": ssh}})
    };
    let mut w = office();
    w.assert_rejected_at(
        document("b as x from any to any except node:db"),
        "reference_missing",
        "policy.ssh.b.toExcept",
    );
    w.assert_rejected_at(document("b as * from any to any"), "policy_invalid", "policy.ssh.b.as");
    w.apply_document(&request(document("b as x from any to node:db,tag:db"), &[]));
    assert_eq!(w.exported().policy.unwrap().ssh, ssh_section(&["b as x from any to tag:db"]));
}

#[test]
fn a_stale_file_overwrites_no_edit_of_an_ssh_rule() {
    let edits: [&[&str]; 3] =
        [&[], &["a as x from any to tag:db check 2h"], &["a as x,y from any to tag:db check 1h"]];
    for edit in edits {
        let mut w = office();
        set_ssh_rules(&mut w, &["a as x,y from any to tag:db check 2h"]);
        let stale =
            v1::ApplyRequest { settings: Some(w.exported_with_seen()), ..Default::default() };
        set_ssh_rules(&mut w, edit);
        w.restart();
        assert_eq!(w.drift(&stale), [w.seq], "{edit:?}");
    }
}
