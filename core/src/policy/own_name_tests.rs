//! Which user names count for `own-name`, and the rules that version 0.4 stored with that word.

use crate::Command;
use crate::event::LEVEL_10;
use crate::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::policy::own_name::UnusableName::{Invalid, Mismatched, Unconfirmed};
use crate::policy::selector::Term;
use crate::sync::network_map::scopes;
use crate::testing::fleet::update;
use crate::testing::policy::{names, request, set_ssh_rules, ssh_section, world};
use crate::testing::provider::{create_in, login, rename};
use crate::testing::{World, given_at, tenant, user_create};
use crate::user::UserCommand;
use cvlan_proto::v1;
use serde_json::json;

const TEAM: &str = "team as own-name from any to any";

fn link(w: &World, name: &str, subject: &str) -> Command {
    let id = w.state.user_find(tenant(1), name).unwrap().id;
    let request = v1::UserLinkRequest {
        provider: "p1".into(),
        subject: subject.into(),
        external_name: name.into(),
        replace: None,
    };
    Command::User(UserCommand::Link { tenant: tenant(1), id, request })
}

#[test]
fn a_login_that_only_its_name_matches_gets_no_account() {
    let mut w = world();
    w.ok(create_in(tenant(1), 1, json!({})));
    let error = |w: &World| w.state.user_find(tenant(1), "ann").unwrap().own_name().err();
    w.ok(login(1, "mallory", "ann", None));
    w.ok(rename(&w, "ann", "ann"));
    assert_eq!(error(&w), Some(Unconfirmed));
    w.ok(link(&w, "ann", "a"));
    assert_eq!(error(&w), None);

    w.ok(link(&w, "ann", ""));
    w.ok(login(1, "mallory", "ann", None));
    assert_eq!(error(&w), Some(Unconfirmed));
    w.ok(update(1, json!({"owner": "ann"})));
    set_ssh_rules(&mut w, &[TEAM]);
    assert_eq!(w.code(link(&w, "ann", "a")), "link_invalid");
    let mut user = (**w.state.user_find(tenant(1), "ann").unwrap()).clone();
    user.identity.as_mut().unwrap().external_id = "mallory".into();
    assert!(user.own_name().is_ok(), "the directory has the subject as its id");
}

#[test]
fn only_a_name_from_an_administrator_or_the_directory_counts() {
    let mut w = world();
    w.ok(create_in(tenant(1), 1, json!({})));
    for (n, name) in (50..).zip(["bob", "root", "non-root", "bob@b.example"]) {
        w.ok(user_create(Some(1), n, name, "basic"));
    }
    w.ok(login(1, "a", "ann@a.example", None));
    w.ok(login(1, "b", "ann@b.example", None));
    w.ok(login(1, "c", "cy", None));
    w.ok(link(&w, "ann", "a"));
    w.ok(link(&w, "ann-2", "b"));

    for (name, external_name, expected) in [
        ("bob", None, None),
        ("root", None, Some(Invalid)),
        ("non-root", None, Some(Invalid)),
        ("bob@b.example", None, Some(Invalid)),
        ("cy", None, Some(Unconfirmed)),
        ("ann", Some("Ann@a.example"), None),
        ("ann-2", Some("ann@b.example"), Some(Mismatched)),
        ("ann", Some("bob@a.example"), Some(Mismatched)),
        ("ann", Some("änn@a.example"), Some(Mismatched)),
        ("ann", Some("ann"), None),
    ] {
        if let Some(external_name) = external_name {
            w.ok(rename(&w, name, external_name));
        }
        let user = w.state.user_find(tenant(1), name).unwrap();
        assert_eq!(user.own_name().err(), expected, "{name} {external_name:?}");
        let index = w.first_tenant().own_names.clone();
        assert_eq!(index.get(&user.id), user.own_name().ok());
        w.restart();
        assert_eq!(w.first_tenant().own_names, index);
    }
}

#[test]
fn a_rename_changes_maps_only_under_a_rule_with_own_name() {
    for (rule, is_changed) in [("team as git from any to any", false), (TEAM, true)] {
        let mut w = world();
        w.ok(create_in(tenant(1), 1, json!({})));
        w.ok(login(1, "a", "ann", None));
        w.ok(link(&w, "ann", "a"));
        w.ok(update(1, json!({"owner": "ann"})));
        set_ssh_rules(&mut w, &[rule]);

        let before = w.stored_node(1).peer_revision;
        let events = w.ok(rename(&w, "ann", "anne@a.example"));
        assert_eq!(w.stored_node(1).peer_revision > before, is_changed);
        assert_eq!(scopes(&w.state, &events[0]).next().is_some(), is_changed);
    }
}

fn change_to(w: &World, ssh: Option<v1::PolicySshRules>) -> Option<v1::PolicyChanged> {
    let policy = w.first_tenant().policy();
    let request = v1::PolicySetRequest { ssh, ..request(&[]) };
    Draft::of(&names(w, &policy), &request, 0).unwrap().change(&policy)
}

fn command(w: &World, change: v1::PolicyChanged) -> Command {
    let tested = w.first_tenant().policy().edited;
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested, change })
}

#[test]
fn own_name_needs_level_11_and_a_stored_rule_keeps_its_meaning() {
    let old = &mut given_at(LEVEL_10);
    let change = change_to(old, ssh_section(&[TEAM])).unwrap();
    assert_eq!(old.code(command(old, change.clone())), "feature_level");
    let literal = v1::PolicyChanged { ssh: ssh_section(&[TEAM]).map(Box::new), ..change.clone() };
    old.ok(command(old, literal.clone()));

    for (change, has_own_name) in [(literal, false), (change, true)] {
        let mut w = world();
        w.ok(command(&w, change));
        w.restart();
        let policy = w.first_tenant().policy();
        assert_eq!(policy.ssh[0].has_own_name(), has_own_name);

        let shown = policy.ssh_response(Term::to_string).unwrap();
        assert_eq!(shown.items[0].r#as, ["own-name"]);
        assert_eq!(change_to(&w, Some(shown)), None);
    }
}
