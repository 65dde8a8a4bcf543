//! Disabled rules in settings documents.

use super::carrier::{pack_rules, unpack_policy};
use super::tests::{Documents as _, office, request};
use cvlan_core::testing::policy::{rule, set_disabled, ssh_rule, update_command};
use cvlan_core::testing::{World, tenant};
use cvlan_proto::v1;
use serde_json::json;

fn file(disabled: Option<bool>) -> v1::ApplyRequest {
    let rules = ["open allow all from any to any", "shut deny tcp/25 from any to any"];
    let rules = rules.map(|text| v1::PolicyRule { disabled, ..rule(text) });
    let ssh = v1::PolicySshRule { disabled, ..ssh_rule("shell as x from any to any") };
    request(json!({"policy": {"rules": rules, "ssh": {"items": [ssh]}}}), &[])
}

fn applied(is_disabled: bool) -> World {
    let mut w = office();
    w.apply_document(&file(Some(is_disabled)));
    w
}

#[test]
fn a_stale_file_switches_no_rule_back() {
    for (name, in_file, note) in [
        ("open", Some(false), None),
        ("shell", Some(false), None),
        ("shut", Some(true), None),
        ("shut", None, None),
        ("open", None, Some("rule_disabled rule open")),
        ("shell", None, Some("rule_disabled ssh_rule shell")),
    ] {
        let was_disabled = in_file.unwrap_or_default();
        let mut w = applied(was_disabled);
        w.ok(set_disabled(&w, name, !was_disabled));
        w.restart();
        assert_eq!(w.drift(&file(in_file)), Vec::from_iter(note.is_none().then_some(w.seq)));
        note.into_iter().for_each(|it| assert_eq!(w.apply_document(&file(in_file)), [it]));
    }
}

#[test]
fn a_stale_file_does_not_widen_a_rule_while_it_is_disabled() {
    let mut w = applied(false);
    w.ok(set_disabled(&w, "open", true));
    let narrowed = json!({"setRules": [rule("open allow tcp/443 from any to any")]});
    w.ok(update_command(&w, &serde_json::from_value(narrowed).unwrap()).unwrap());
    assert_eq!(w.drift(&file(None)), [w.seq]);
}

#[test]
fn a_file_without_the_field_does_not_end_the_protection_of_a_disabled_rule() {
    let mut w = applied(false);
    w.ok(set_disabled(&w, "open", true));
    let event = w.seq;
    w.apply_document(&file(None));
    assert_eq!(w.drift(&file(Some(false))), [event]);
}

#[test]
fn the_export_of_an_older_cvlanctl_keeps_rules_disabled_in_another_cluster() {
    let policy = applied(true).exported().policy.unwrap();
    let mut carried = policy.clone();
    pack_rules(&mut carried.rules, &mut carried.ssh);
    assert_eq!(carried.rules[0], rule("disabled/open allow all from any to any"));

    unpack_policy(&mut carried).unwrap();
    let mut other = office();
    other.apply_document(&request(json!({"policy": carried}), &[]));
    assert_eq!(other.exported().policy, Some(policy));
}

#[test]
fn a_disabled_deny_needs_all_members_of_its_group() {
    let deny =
        v1::PolicyRule { disabled: Some(true), ..rule("shut deny all from group:held to any") };
    let settings = json!({
        "nodes": {"net/db": {}},
        "groups": {"held": {"nodes": ["net/db"]}},
        "policy": {"rules": [deny]},
    });
    let plan = office().plan(tenant(1), &request(settings, &[]), true);
    assert_eq!(plan.unwrap_err().code, "reference_missing");
}
