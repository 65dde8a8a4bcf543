//! Tests the repair of a user whose address has changed.

use super::tests::{IT, find, synced};
use crate::group::GroupCommand;
use crate::state::Role;
use crate::testing::provider::{create_in, login};
use crate::testing::{World, given, tenant, user_create};
use crate::user::UserCommand;
use crate::{Actor, Command};
use serde_json::{from_value, json};

const RENAMED: &str = "byron@x.org+it bob@x.org+it";

fn renamed() -> World {
    renamed_at(json!({"roles": ["member=it"]}))
}

/// Ada has logged in. A sync has then listed her as Byron.
fn renamed_at(provider: serde_json::Value) -> World {
    let mut w = given();
    w.ok(create_in(tenant(1), 1, provider));
    let request = from_value(json!({"name": "it"})).unwrap();
    w.ok(Command::Group(GroupCommand::Create { tenant: tenant(1), id: IT, request }));
    let request = from_value(json!({"source": "p1:it"})).unwrap();
    w.ok(Command::Group(GroupCommand::Update { tenant: tenant(1), id: IT, request }));
    synced(&mut w, "ada@x.org+it bob@x.org+it", None);
    w.ok(login(1, "a", "ada@x.org", Some(&["it"])));
    synced(&mut w, RENAMED, Some(1));
    w
}

fn log_in() -> Command {
    login(1, "a", "byron@x.org", Some(&["it"]))
}

fn replace(w: &World, duplicate: &str) -> Command {
    let request = from_value(json!({"provider": "p1", "replace": duplicate})).unwrap();
    Command::User(UserCommand::Link { tenant: tenant(1), id: find(w, "ada").id, request })
}

fn disable(w: &World, name: &str) -> Command {
    Command::User(UserCommand::Disable { tenant: tenant(1), id: find(w, name).id, tokens: vec![] })
}

fn refusal(w: &mut World) -> String {
    w.when(Actor::System, log_in()).unwrap_err().detail
}

#[test]
fn the_command_in_the_refusal_restores_the_login_the_groups_and_the_role() {
    let mut w = renamed();
    assert_eq!(find(&w, "ada").role, Role::Basic);
    assert!(refusal(&mut w).contains("`cvlanctl user link ada --provider p1 --replace byron -t "));

    w.ok(replace(&w, "byron"));
    w.restart();
    let ada = find(&w, "ada");
    assert_eq!((ada.disabled, ada.role), (false, Role::Member));
    assert!(w.first_tenant().groups[&IT].users.contains(&ada.id));
    assert_eq!(w.when(Actor::System, log_in()).unwrap().len(), 0);
    assert_eq!(synced(&mut w, RENAMED, None), "");
    assert_eq!(w.state.users_of(tenant(1)).count(), 2);
}

#[test]
fn the_repair_does_not_undo_an_administrators_revocation() {
    let mut w = renamed();
    w.ok(disable(&w, "ada"));
    assert!(!refusal(&mut w).contains("--replace"));
    w.ok(replace(&w, "byron"));
    assert_eq!(w.code(log_in()), "user_disabled");
}

#[test]
fn only_an_unused_user_of_the_same_provider_is_replaced() {
    let mut w = renamed();
    w.ok(user_create(Some(1), 9, "local", "basic"));
    w.ok(login(1, "b", "bob@x.org", Some(&["it"])));
    w.ok(disable(&w, "byron"));
    for duplicate in ["ada", "local", "bob", "byron"] {
        assert_eq!(w.code(replace(&w, duplicate)), "link_invalid", "{duplicate}");
    }
    assert_eq!(w.code(replace(&w, "nobody")), "user_not_found");
    assert!(!refusal(&mut w).contains("--replace"));
}

#[test]
fn the_repair_does_not_undo_a_suspension() {
    let mut w = renamed();
    synced(&mut w, &format!("ada@x.org! {RENAMED}"), None);
    assert!(!refusal(&mut w).contains("--replace"));
    assert_eq!(w.code(replace(&w, "byron")), "link_invalid");
}

#[test]
fn the_repair_admits_no_user_outside_the_allowed_groups() {
    let mut w = renamed_at(json!({"allowedGroups": ["it"]}));
    synced(&mut w, "byron@x.org bob@x.org+it", Some(1));
    assert!(!refusal(&mut w).contains("--replace"));
    assert_eq!(w.code(replace(&w, "byron")), "link_invalid");
}

#[test]
fn the_repair_waits_for_level_12() {
    let mut w = renamed();
    w.level = crate::event::LEVEL_11;
    assert!(!refusal(&mut w).contains("--replace"));
    assert_eq!(w.code(replace(&w, "byron")), "feature_level");
}
