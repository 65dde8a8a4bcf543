//! Which files undo a revocation or a restriction, and what the others report.

use super::tests::{Documents as _, key, office, request};
use cvlan_core::Command;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::node::{IssueConfig, NodeCommand};
use cvlan_core::testing::fleet::{delete, group_of, update};
use cvlan_core::testing::{given, machine, node, node_create, tenant, user};
use cvlan_core::user::UserCommand;
use cvlan_proto::v1;
use serde_json::json;

fn of(settings: &v1::Settings) -> v1::ApplyRequest {
    v1::ApplyRequest { settings: Some(settings.clone()), ..Default::default() }
}

fn status(value: &str) -> v1::ApplyRequest {
    request(json!({"nodes": {"net/web": {"status": value}}}), &[])
}

fn set_role(role: &str) -> Command {
    Command::User(UserCommand::Role { tenant: tenant(1), id: user(1), role: role.to_owned() })
}

fn lose(n: u128) -> Command {
    let request =
        v1::NodeBulkChangeRequest { delete: true, lost: Some(true), ..Default::default() };
    Command::Node(NodeCommand::BulkChange { tenant: tenant(1), ids: vec![node(n)], request })
}

fn deny() -> v1::PolicyRule {
    serde_json::from_value(
        json!({"name": "no", "deny": ["tcp/22"], "from": ["any"], "to": ["any"]}),
    )
    .unwrap()
}

const ENABLED: [&str; 2] = ["revocation_undone node web", "update node web"];

#[test]
fn a_stale_file_does_the_rest_of_its_work_and_one_option_undoes_all() {
    let mut w = office();
    w.ok(group_of(&[2, 3]));
    let policy = v1::PolicySetRequest {
        rules: vec![v1::PolicyRule { from: vec!["node:tv".into()], ..deny() }],
        ..Default::default()
    };
    w.apply_document(&of(&v1::Settings { policy: Some(policy), ..Default::default() }));
    let mut stale = w.exported();
    let rekey = IssueConfig {
        tenant: tenant(1),
        id: node(2),
        config: Default::default(),
        wg_key: Some([9; 32]),
    };
    for revocation in [
        update(1, json!({"status": "disabled"})),
        Command::Node(NodeCommand::IssueConfig(rekey.into())),
        lose(3),
        set_role("basic"),
    ] {
        w.ok(revocation);
    }
    w.restart();

    stale.groups.insert("new".to_owned(), Default::default());
    assert_eq!(
        w.apply_document(&of(&stale)),
        [
            "create group new",
            "revocation_kept node printer",
            "revocation_kept node tv",
            "revocation_kept node web",
            "revocation_kept user ann"
        ]
    );
    assert_eq!(w.code(node_create(1, 1, 3, "found")), "wg_key_revoked");

    w.apply_document(&v1::ApplyRequest {
        undo_revocations: Some(vec!["all".to_owned()].into()),
        ..of(&stale)
    });
    assert_eq!((w.exported().nodes, w.exported().users), (stale.nodes, stale.users));
}

#[test]
fn a_file_that_was_exported_with_a_revocation_undoes_only_that_one() {
    let mut w = office();
    w.ok(update(1, json!({"status": "disabled"})));
    let mut edited = w.exported();
    w.apply_document(&of(&edited));
    assert_eq!(w.apply_document(&status("active")), ["revocation_kept node web"]);

    edited.nodes.get_mut("net/web").unwrap().status = Some("active".to_owned());
    assert_eq!(w.apply_document(&of(&edited)), ENABLED);
    w.ok(update(1, json!({"status": "disabled"})));
    assert_eq!(w.apply_document(&of(&edited)), ["revocation_kept node web"]);
}

#[test]
fn a_file_that_was_applied_with_a_revocation_undoes_it() {
    for is_made_by_hand in [false, true] {
        let mut w = office();
        let stale = w.exported();
        if is_made_by_hand {
            w.ok(update(1, json!({"status": "disabled"})));
        }
        w.apply_document(&status("disabled"));
        w.restart();
        assert_eq!(w.apply_document(&of(&stale)), ["revocation_kept node web"]);
        assert_eq!(w.apply_document(&status("active")), ENABLED);
    }
}

#[test]
fn an_administrator_who_repeats_a_files_revocation_makes_it_firm() {
    let mut w = office();
    w.apply_document(&status("disabled"));
    assert_eq!(w.ok(update(1, json!({"status": "disabled"}))).len(), 1);
    assert_eq!(w.ok(update(1, json!({"status": "disabled"}))).len(), 0);
    assert_eq!(w.apply_document(&status("active")), ["revocation_kept node web"]);
}

#[test]
fn restrictions_are_undone_with_a_note_unless_the_caller_keeps_them() {
    let mut w = office();
    w.ok(group_of(&[1, 2, 3]));
    let stale = w.exported();
    let group = stale.groups.keys().next().unwrap();
    let mut policy = stale.policy.clone().unwrap();
    policy.rules.push(v1::PolicyRule { name: "stop".to_owned(), ..deny() });
    let by_hand = request(
        json!({"policy": policy, "groups": {group: {"nodes": ["net/printer", "net/tv"]}}}),
        &[],
    );
    let set = w.plan(tenant(1), &by_hand, true).unwrap().to_set();
    w.ok(Command::Change(ChangeCommand::Apply {
        tenant: tenant(1),
        origin: Origin::RevertTo(Default::default()),
        set,
    }));
    w.ok(delete(3));
    w.ok(cvlan_core::testing::own::set_cvlan(json!({"approval": "all"})));

    let noted = |code| {
        [
            format!("{code} cvlan net"),
            format!("{code} group {group}"),
            format!("{code} node tv"),
            format!("{code} rule stop"),
        ]
    };
    assert_eq!(
        w.apply_document(&v1::ApplyRequest { keep_restrictions: Some(true), ..of(&stale) }),
        noted("restriction_kept")
    );
    assert_eq!(w.apply_document(&of(&stale))[2..6], noted("restriction_undone"));
    assert_eq!(w.exported(), stale);
}

#[test]
fn a_machine_that_takes_a_listed_name_needs_acceptance() {
    for is_approved in [false, true] {
        let mut w = given();
        let mut file = request(json!({"nodes": {"net/web": {"tags": ["prod"]}}}), &[]);
        w.apply_document(&file);
        w.register(machine(1)).unwrap();
        assert_eq!(w.apply_document(&file), ["name_unaccepted node net/web"]);
        assert_eq!(w.apply_document(&of(&w.exported())), [""; 0]);

        if is_approved {
            w.ok(Command::Node(NodeCommand::Approve { tenant: tenant(1), id: node(1) }));
        }
        file.accept_machines = Some(!is_approved);
        assert_eq!(w.apply_document(&file), ["update node web"]);
        assert!(w.first_tenant().unaccepted_name(w.stored_node(1)).is_none());
    }
}

#[test]
fn a_device_of_a_deleted_gateway_is_created_with_a_note() {
    let file =
        request(json!({"nodes": {"net/phone": {"key": key(7), "throughGateway": true}}}), &[]);
    assert_eq!(
        office().apply_document(&file),
        ["create node phone", "gateway_not_found node net/phone"]
    );
}

#[test]
fn a_quarantine_a_removed_tag_and_a_narrowed_rule_are_restrictions() {
    let mut w = office();
    let file = |tags: &[&str], members: &[&str], ports: &[&str]| {
        let rules = json!([{"name": "in", "allow": ports, "from": ["any"], "to": ["any"]}, {"name": "out", "deny": ["all"], "from": ["tag:held", "group:held"], "to": ["any"]}]);
        request(
            json!({"nodes": {"net/web": {"tags": tags}}, "groups": {"held": {"nodes": members}}, "policy": {"rules": rules}}),
            &[],
        )
    };
    let stale = file(&["a"], &[], &["tcp/22", "tcp/80"]);
    w.apply_document(&stale);
    let set = w.plan(tenant(1), &file(&["held"], &["net/tv"], &["tcp/80"]), true).unwrap().to_set();
    w.ok(Command::Change(ChangeCommand::Apply {
        tenant: tenant(1),
        origin: Origin::RevertTo(Default::default()),
        set,
    }));

    let kept = ["group held", "node web", "node web", "rule in"]
        .map(|it| format!("restriction_kept {it}"));
    assert_eq!(
        w.apply_document(&v1::ApplyRequest { keep_restrictions: Some(true), ..stale }),
        kept
    );
}
