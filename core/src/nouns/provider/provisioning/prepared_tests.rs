//! Tests users whom an administrator creates ahead of their first login and of the directory.

use super::tests::{find, named, provision, synced};
use super::{Action, sync};
use crate::event::LEVEL_10;
use crate::group::GroupCommand;
use crate::machine::StateMachine as _;
use crate::testing::fleet::{GROUP, group_of};
use crate::testing::provider::{create_in, edit, login, provider};
use crate::testing::{World, given, given_at, saved, tenant, user, user_create};
use crate::user::UserCommand;
use crate::{Command, Rules};
use serde_json::{Value, from_value, json};

fn with_provider(mut w: World) -> World {
    w.ok(create_in(tenant(1), 1, json!({"nameClaim": "upn"})));
    w.ok(group_of(&[]));
    w
}

/// Creates user 1. `fields` override a valid request.
fn prepare(fields: Value) -> Command {
    let mut body = json!({"externalName": "Ada@x.org", "role": "basic", "groups": ["jobs"]});
    body.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    let request = from_value(body).unwrap();
    Command::User(UserCommand::Add {
        tenant: tenant(1),
        id: user(1),
        request,
        password_hash: String::new(),
    })
}

fn sync_ada(display_name: &str) -> Command {
    let users = json!({"users": [{"externalName": "ada@x.org", "displayName": display_name}]});
    provision(Action::Sync { request: from_value(users).unwrap(), new_ids: vec![user(1)] })
}

#[test]
fn a_request_that_cannot_take_effect_creates_nothing() {
    let request = from_value(json!({"source": "p1:it"})).unwrap();
    let mirror = Command::Group(GroupCommand::Update { tenant: tenant(1), id: GROUP, request });
    for (before, fields, code) in [
        (None, json!({"groups": ["jobs", "typo"]}), "group_not_found"),
        (None, json!({"externalName": "Ada <ada@x.org>"}), "link_invalid"),
        (None, json!({"externalName": "ada "}), "link_invalid"),
        (None, json!({"externalName": ""}), "link_invalid"),
        (None, json!({"provider": "p2"}), "provider_not_found"),
        (None, json!({"displayName": "A\u{202e}da"}), "text_invalid"),
        (None, json!({"displayName": "a".repeat(257)}), "text_invalid"),
        (Some(mirror), json!({}), "set_by_provider"),
        (Some(edit(json!({"roles": ["member=it"]}))), json!({"role": "member"}), "set_by_provider"),
        (Some(create_in(tenant(1), 2, json!({}))), json!({}), "link_invalid"),
        (Some(user_create(Some(1), 2, "ada", "basic")), json!({}), "user_exists"),
        (Some(login(1, "a", "ada@x.org", None)), json!({"name": "byron"}), "identity_exists"),
    ] {
        let mut w = with_provider(given());
        before.into_iter().for_each(|it| drop(w.ok(it)));
        assert_eq!(w.code(prepare(fields.clone())), code, "{fields}");
    }
}

#[test]
fn the_login_and_the_directory_find_the_user_in_either_order() {
    for entry in [provision(Action::CreateUser(user(9), named("ada@x.org", "a"))), sync_ada("")] {
        let first_login = login(1, "a", "ADA@x.org", None);
        for steps in [[&entry, &first_login], [&first_login, &entry]] {
            let mut w = with_provider(given());
            w.ok(prepare(json!({"displayName": "Ada Byron"})));
            assert_eq!(Rules::load(&saved(&w.state)).unwrap().users, w.state.users);
            assert!(!find(&w, "ada").identity.unwrap().is_in_directory());
            steps.into_iter().for_each(|it| drop(w.ok(it.clone())));

            assert_eq!(w.state.users_of(tenant(1)).count(), 1);
            assert!(w.state.tenants[&tenant(1)].groups[&GROUP].users.contains(&user(1)));
            assert!(find(&w, "ada").identity.unwrap().is_in_directory());
            assert_eq!(synced(&mut w, "ada@x.org", None), "");
            let duplicate = provision(Action::CreateUser(user(9), named("ada@x.org", "")));
            assert_eq!(w.code(duplicate), "identity_exists");
        }
    }
}

#[test]
fn a_link_by_subject_admits_an_unverified_account_and_still_awaits_the_directory() {
    let mut w = given();
    w.ok(create_in(tenant(1), 1, json!({})));
    w.ok(prepare(json!({"groups": []})));
    assert_eq!(w.code(login(1, "a", "ada@x.org", None)), "email_unverified");
    let request = from_value(json!({"provider": "p1", "subject": "a"})).unwrap();
    w.ok(Command::User(UserCommand::Link { tenant: tenant(1), id: user(1), request }));
    w.ok(login(1, "a", "ada@x.org", None));
    assert!(!find(&w, "ada").identity.unwrap().is_in_directory());
}

#[test]
fn a_link_needs_a_usable_name_only_if_no_id_finds_the_user() {
    let link = |subject: &str| {
        let fields =
            json!({"provider": "p1", "subject": subject, "externalName": "Ada <ada@x.org>"});
        let request = from_value(fields).unwrap();
        Command::User(UserCommand::Link { tenant: tenant(1), id: user(1), request })
    };
    let local = user_create(Some(1), 1, "ada", "basic");
    let provisioned = provision(Action::CreateUser(user(1), named("ada@x.org", "a")));
    for (create, subject) in [(&local, "a"), (&provisioned, "")] {
        let mut w = with_provider(given());
        w.ok(create.clone());
        w.ok(link(subject));
        w.ok(login(1, "a", "byron", None));
        assert_eq!(w.state.user_by_identity(provider(1), "a").unwrap().id, user(1));
    }

    let mut w = with_provider(given());
    w.ok(local);
    assert_eq!(w.code(link("")), "link_invalid");
}

#[test]
fn an_unlisted_new_employee_does_not_stop_a_sync() {
    let mut w = with_provider(given());
    w.ok(prepare(json!({})));
    assert_eq!(synced(&mut w, "bob", Some(0)), "create bob, disable ada");
    assert_eq!(synced(&mut w, "bob ada@x.org", Some(0)), "update ada, enable ada");
}

#[test]
fn the_revocation_of_a_deleted_user_continues() {
    let mut w = with_provider(given());
    w.ok(login(1, "a", "ada", None));
    let id = find(&w, "ada").id;
    let email_hash = w.state.providers[&provider(1)].name_hash("ada@x.org");
    w.ok(Command::User(UserCommand::ReportProfile { id, display_name: String::new(), email_hash }));
    w.ok(Command::User(UserCommand::Disable { tenant: tenant(1), id, tokens: vec![] }));
    w.ok(Command::User(UserCommand::Delete { tenant: tenant(1), id }));
    w.ok(prepare(json!({})));
    assert_eq!(w.code(login(1, "a", "ada@x.org", None)), "user_disabled");
    w.ok(Command::User(UserCommand::Enable { tenant: tenant(1), id: user(1) }));
    w.ok(login(1, "a", "ada@x.org", None));
}

#[test]
fn a_login_replaces_no_assigned_name_and_a_name_identifies_no_user() {
    let id = user(1);
    let report = |name: &str| {
        Command::User(UserCommand::ReportProfile {
            id,
            display_name: name.into(),
            email_hash: String::new(),
        })
    };
    let set = |name: &str| {
        Command::User(UserCommand::SetDisplayName { tenant: tenant(1), id, name: name.into() })
    };
    let mut w = with_provider(given());
    w.ok(prepare(json!({})));
    let revision = find(&w, "ada").revision;
    for (command, expected) in [
        (report("boss\n"), "boss"),
        (report(""), "boss"),
        (sync_ada("Byron,\tAda"), "Byron, Ada"),
        (sync_ada(""), "Byron, Ada"),
        (report("boss"), "Byron, Ada"),
        (set(" Countess "), "Countess"),
        (set(""), ""),
        (report("boss"), "boss"),
    ] {
        w.ok(command);
        assert_eq!(find(&w, "ada").profile.display_name, expected);
    }
    assert_eq!(find(&w, "ada").revision, revision, "the sessions continue");
    assert!(matches!(w.state.user_named(tenant(1), "boss"), Ok(None)));
}

#[test]
fn a_sync_ignores_display_names_below_level_11() {
    let mut w = with_provider(given_at(LEVEL_10));
    assert_eq!(w.code(prepare(json!({}))), "feature_level");
    assert_eq!(w.ok(sync_ada("Ada")).len(), 1);
    w.raise_level();
    let events = w.ok(sync_ada("Ada"));
    assert_eq!(sync::describe(&w.state, &events).changes[0].action, "update");
}
