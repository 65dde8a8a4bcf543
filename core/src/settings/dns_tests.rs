//! Tests of diff, revert and rollback of DNS records and split DNS domains.

use super::tests::{COMMAND, apply_as, delete, edit, lines, network, plan, revert, undo_of};
use super::{ResourceKind, RevertScope, diff, select_resource};
use crate::change::ChangeCommand;
use crate::cvlan::CvlanCommand;
use crate::dns::NameCommand;
use crate::id::{CvlanId, NameId};
use crate::testing::{World, node_create, tenant, user, user_create};
use crate::{Actor, Command};
use serde_json::{Value, from_value, json};
use uuid::Uuid;

const LAB: CvlanId = CvlanId(Uuid::from_u128(0x9000));

fn id(n: u128) -> NameId {
    NameId(Uuid::from_u128(0x9000 + n))
}

fn record(n: u128, cvlan: &str, name: &str, to: &[&str]) -> Command {
    let request = from_value(json!({"cvlan": cvlan, "name": name, "to": to})).unwrap();
    Command::Name(NameCommand::CreateRecord { tenant: tenant(1), id: id(n), request })
}

fn domain(n: u128, cvlan: &str, name: &str) -> Command {
    let request = json!({"cvlan": cvlan, "name": name, "servers": ["10.1.1.54", "10.1.1.53"]});
    let request = from_value(request).unwrap();
    Command::Name(NameCommand::CreateDomain { tenant: tenant(1), id: id(n), request })
}

fn update_record(n: u128, request: Value) -> Command {
    let request = from_value(request).unwrap();
    Command::Name(NameCommand::UpdateRecord { tenant: tenant(1), id: id(n), request })
}

fn update_domain(n: u128, server: &str) -> Command {
    let request = from_value(json!({"servers": [server]})).unwrap();
    Command::Name(NameCommand::UpdateDomain { tenant: tenant(1), id: id(n), request })
}

fn delete_name(n: u128) -> Command {
    Command::Name(NameCommand::Delete { tenant: tenant(1), id: id(n) })
}

fn create_lab() -> Command {
    let (name, ipv4, ipv6) = ("lab".into(), "10.9.0.0/24".into(), String::new());
    let create =
        CvlanCommand::Create { tenant: tenant(1), id: LAB, name, ipv4, ipv6, global_id: [0; 5] };
    Command::Cvlan(create)
}

fn delete_lab() -> Command {
    Command::Cvlan(CvlanCommand::Delete { tenant: tenant(1), id: LAB })
}

fn timed(command: Command) -> Command {
    Command::Change(ChangeCommand::Pending { within_s: 60, command: Box::new(command) })
}

/// Records 1 to 3 and domains 4 and 5. The CVLAN `lab` has names, but no nodes. `ann` is a member, and `bob` a tenantadmin.
fn with_names() -> World {
    let mut w = network();
    for command in [
        create_lab(),
        record(1, "net", "sql", &["db"]),
        record(2, "net", "git.corp.example", &["db", "192.168.1.40"]),
        record(3, "lab", "*.apps", &["192.168.1.41"]),
        domain(4, "net", "corp.example"),
        domain(5, "lab", "."),
        user_create(Some(1), 1, "ann", "member"),
        user_create(Some(1), 2, "bob", "tenantadmin"),
    ] {
        w.ok(command);
    }
    w
}

fn actor(n: u128) -> Actor {
    Actor::User(user(n), String::new())
}

#[test]
fn diff_shows_absolute_names_and_the_names_of_targets() {
    let mut w = with_names();
    let before = w.state.clone();
    w.ok(update_record(1, json!({"to": ["192.168.1.9", "web"]})));
    w.ok(update_domain(4, "10.1.1.55"));
    w.ok(record(6, "net", "wiki", &["web"]));
    let name = Some("lab2".to_owned());
    w.ok(Command::Cvlan(CvlanCommand::Update { tenant: tenant(1), id: LAB, name }));
    let expected = [
        "update cvlan lab2 name: lab > lab2",
        "update name sql.net.internal to: db > web,192.168.1.9",
        "create name wiki.net.internal name:  > wiki.net.internal",
        "create name wiki.net.internal cvlan:  > net",
        "create name wiki.net.internal to:  > web",
        "update domain corp.example servers: 10.1.1.54,10.1.1.53 > 10.1.1.55",
    ];
    assert_eq!(lines(&before, &w.state), expected);
}

#[test]
fn a_member_deletes_no_domain_with_its_cvlan() {
    let mut w = with_names();
    assert_eq!(w.when(actor(1), delete_lab()).unwrap_err().code, "forbidden");
    w.ok(delete_name(5));
    w.when(actor(1), delete_lab()).unwrap();
}

#[test]
fn no_node_takes_the_name_of_a_record_that_a_rollback_needs() {
    let mut w = with_names();
    w.ok(timed(delete_name(1)));
    for command in [edit(2, Some("sql"), None), node_create(1, 1, 40, "sql")] {
        assert_eq!(w.when(Actor::System, command).unwrap_err().code, "dns_name_taken");
    }
}

#[test]
fn a_revert_restores_names_exactly_and_needs_their_role() {
    let rows = [
        (vec![record(6, "net", "wiki", &["web"])], true),
        (vec![update_record(1, json!({"to": ["192.168.1.9"], "description": "moved"}))], true),
        (vec![delete_name(1), delete_name(3)], true),
        (vec![delete(2)], true),
        (vec![delete(2), delete_name(1)], true),
        (vec![delete_name(1), edit(2, Some("sql"), None), record(6, "net", "db", &["sql"])], true),
        (vec![record(6, "net", "wiki.corp.example", &["web"])], false),
        (vec![update_record(2, json!({"to": ["web"]}))], false),
        (vec![delete_name(2)], false),
        (vec![domain(6, "net", ".")], false),
        (vec![update_domain(4, "10.1.1.55")], false),
        (vec![delete_name(5)], false),
        (vec![delete_lab()], false),
    ];
    for (commands, is_open_to_members) in rows {
        let (mut w, row) = (with_names(), format!("{commands:?}"));
        let before = w.state.clone();
        let undo = undo_of(&mut w, commands);
        let plan = plan(&w, undo, COMMAND);
        assert_eq!(plan.notes, [], "{row}");
        let code = apply_as(&mut w, actor(1), tenant(1), &plan).err().map(|it| it.code);
        assert_eq!(code, (!is_open_to_members).then_some("forbidden"), "{row}");
        if !is_open_to_members {
            apply_as(&mut w, actor(2), tenant(1), &plan).unwrap();
        }
        assert_eq!(lines(&before, &w.state), [""; 0], "{row}");
    }
}

#[test]
fn a_revert_yields_to_later_changes_of_names() {
    let retarget = |to| update_record(1, json!({"to": [to]}));
    let rows = [
        (retarget("192.168.1.9"), retarget("192.168.1.8"), "sql.net.internal to changed_since"),
        (delete_name(1), node_create(1, 1, 3, "sql"), "sql.net.internal  dns_name_taken"),
        (delete_name(3), delete_lab(), "*.apps.lab.internal  cvlan_not_found"),
        (delete(2), record(6, "net", "db", &["web"]), "db  dns_name_taken"),
    ];
    for (command, later, note) in rows {
        let mut w = with_names();
        let undo = undo_of(&mut w, [command]);
        w.ok(later);
        let unchanged = w.state.clone();
        assert_eq!(revert(&mut w, undo, COMMAND), [note]);
        assert_eq!(lines(&unchanged, &w.state), [""; 0], "{note}");
    }
}

#[test]
fn a_record_that_is_restored_before_its_target_resolves_to_it_again() {
    let mut w = with_names();
    let before = w.state.clone();
    let undos = [delete(2), delete_name(1)].map(|command| undo_of(&mut w, [command]));
    for undo in undos.into_iter().rev() {
        assert_eq!(revert(&mut w, undo, COMMAND), [""; 0]);
        w.restart();
    }
    assert_eq!(lines(&before, &w.state), [""; 0]);
}

#[test]
fn a_cvlan_is_restored_with_its_own_names() {
    let mut w = with_names();
    w.ok(delete_name(1));
    let (expected, then) = (w.state.clone(), with_names().state);
    w.ok(delete_lab());
    let wanted =
        select_resource(diff(&w.state, &then, tenant(1)), ResourceKind::Cvlan, &LAB.text());
    assert_eq!(revert(&mut w, wanted, RevertScope::Resource { prune: false }), [""; 0]);
    assert_eq!(lines(&expected, &w.state), [""; 0]);
}

#[test]
fn a_revert_keeps_a_cvlan_that_has_gained_names() {
    let mut w = network();
    let undo = undo_of(&mut w, [create_lab()]);
    w.ok(domain(1, "lab", "corp.example"));
    assert_eq!(revert(&mut w, undo, COMMAND), ["lab  change_conflict"]);
}

#[test]
fn ending_a_pending_change_of_a_name_needs_its_role() {
    let rows = [
        (delete_name(1), true),
        (update_record(2, json!({"to": ["web"]})), false),
        (delete_name(4), false),
    ];
    for (command, is_open_to_members) in rows {
        let mut w = with_names();
        let before = w.state.clone();
        let (tenant, id) = (tenant(1), w.ok(timed(command))[0].seq);
        let rollback = Command::Change(ChangeCommand::Rollback { tenant, id });
        assert_eq!(w.when(actor(1), rollback.clone()).is_ok(), is_open_to_members);
        assert!(is_open_to_members || w.when(actor(2), rollback).is_ok());
        assert_eq!(lines(&before, &w.state), [""; 0]);
    }
}

#[test]
fn a_record_for_a_translated_host_warns_with_its_published_address() {
    let mut w = crate::testing::given();
    w.register(crate::testing::machine(1)).unwrap();
    let via = crate::testing::node(1).text();
    let request = json!({"prefix": "10.201.1.0/24", "localPrefix": "192.168.1.0/24", "via": via});
    w.ok(Command::Route(crate::route::RouteCommand::Create {
        tenant: tenant(1),
        id: crate::id::RouteId(Uuid::from_u128(1)),
        request: from_value(request).unwrap(),
    }));
    w.ok(record(1, "net", "printer", &["192.168.1.77"]));

    let entry = w.first_tenant().record_find(&id(1).text()).unwrap();
    let warning = entry.to_record_proto(w.first_tenant()).warning.unwrap();
    assert!(warning.contains("reachable as 10.201.1.77;"), "{warning}");
}
