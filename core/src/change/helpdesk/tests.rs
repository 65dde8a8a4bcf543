//! Tests the help desk's work, and each of its limits.

use crate::change::ChangeCommand;
use crate::event::LEVEL_10;
use crate::group::GroupCommand;
use crate::meta::Meta;
use crate::node::NodeCommand;
use crate::node::own::{OwnAction, OwnCommand};
use crate::state::revocations::REVOCATIONS_MAX;
use crate::state::{Role, Status};
use crate::testing::fleet::{GROUP, delete, group_of, route_via, token_with, update};
use crate::testing::own::{
    ANN, BOB, DAY_MS, LAPTOP, add_gateway, add_phone, join, laptop, office, request_token, run_as,
    set_cvlan, set_user,
};
use crate::testing::policy::{set_ssh_rules, update_command};
use crate::testing::provider::create_in;
use crate::testing::{World, given_at, key, node, tenant, token, user, user_create};
use crate::totp::TotpCommand;
use crate::user::UserCommand;
use crate::{Actor, Command};
use serde_json::{Value, from_value, json};

const DESK: u128 = 7;
const COLLEAGUE: u128 = 8;
const MEMBER: u128 = 9;
const ADMIN: u128 = 6;
const SERVER: u128 = 1;
const PHONE: u128 = 12;

type Outcome = Result<(), &'static str>;
const FORBIDDEN: Outcome = Err("forbidden");
const KNOWN: Outcome = Err("password_known");
const SSH_REFUSED: Outcome = Err("ssh_admin_required");

/// Ann's laptop awaits approval.
fn given() -> World {
    let mut w = office("users");
    join(&mut w, ANN, LAPTOP);
    for (n, role) in
        [(DESK, "helpdesk"), (COLLEAGUE, "helpdesk"), (MEMBER, "member"), (ADMIN, "tenantadmin")]
    {
        w.ok(user_create(Some(1), n, &format!("u{n}"), role));
    }
    w
}

/// Ann also has a phone behind a gateway, and new machines need no approval.
fn given_phone() -> World {
    let mut w = given();
    w.ok(set_cvlan(json!({"approval": "off"})));
    add_gateway(&mut w);
    add_phone(&mut w, PHONE, "phone").unwrap();
    w
}

/// `session` is Ann's revision when the listener accepted her request.
fn run_in_session(w: &mut World, session: u64, action: OwnAction) -> Outcome {
    let own = OwnCommand { tenant: tenant(1), user: user(ANN), action };
    let actor = Actor::User(user(ANN), String::new());
    let meta = Meta { actor, if_revision: Some(session), ..Meta::default() };
    w.when_meta(meta, Command::Node(NodeCommand::Own(own.into()))).map(drop).map_err(|it| it.code)
}

fn replace_key(if_revision: Option<u64>) -> OwnAction {
    OwnAction::ReplaceKey { id: node(PHONE), wg_key: [77; 32], if_revision }
}

#[track_caller]
fn check(w: &mut World, caller: u128, command: Command, expected: Outcome) {
    let result = w.when(Actor::User(user(caller), format!("u{caller}")), command.clone());
    let is_idle = result.as_ref().map(Vec::is_empty).map_err(|it| it.code);
    assert_eq!(is_idle, expected.map(|()| false), "{command:?}: {result:?}");
}

fn approve(n: u128) -> Command {
    Command::Node(NodeCommand::Approve { tenant: tenant(1), id: node(n) })
}

fn set_laptop(is_enabled: bool) -> Command {
    update(LAPTOP, json!({"status": if is_enabled { "active" } else { "disabled" }}))
}

fn expiry(value: &str) -> Command {
    update(LAPTOP, json!({"keyExpiry": value}))
}

fn password(n: u128) -> Command {
    Command::User(UserCommand::Password { id: user(n), password_hash: "new".into() })
}

fn set_role(n: u128, role: &str) -> Command {
    Command::User(UserCommand::Role { tenant: tenant(1), id: user(n), role: role.into() })
}

fn edit_group(request: Value) -> Command {
    let request = from_value(request).unwrap();
    Command::Group(GroupCommand::Update { tenant: tenant(1), id: GROUP, request })
}

fn bulk(nodes: &[u128], request: Value) -> Command {
    let ids = nodes.iter().copied().map(node).collect();
    Command::Node(NodeCommand::BulkChange {
        tenant: tenant(1),
        ids,
        request: from_value(request).unwrap(),
    })
}

#[test]
fn it_serves_only_basic_users_and_their_machines() {
    for (preparation, expected) in [
        (set_user(BOB, false), Ok(())),
        (set_role(ANN, "readonly"), FORBIDDEN),
        (set_role(ANN, "helpdesk"), FORBIDDEN),
    ] {
        let mut w = given();
        check(&mut w, DESK, approve(LAPTOP), Ok(()));
        w.ok(preparation);
        for command in [expiry("renew"), set_laptop(false), password(ANN), set_user(ANN, false)] {
            check(&mut w, DESK, command, expected);
        }
    }
}

#[test]
fn it_cuts_off_a_server_of_a_basic_user_but_gives_no_access_to_it() {
    let servers = [
        update(LAPTOP, json!({"tags": ["db"]})),
        route_via(LAPTOP, "192.168.1.0/24"),
        route_via(LAPTOP, "0.0.0.0/0"),
    ];
    for preparation in servers {
        let mut w = given();
        check(&mut w, DESK, approve(LAPTOP), Ok(()));
        w.ok(preparation);
        set_ssh_rules(&mut w, &["shell as root from user:bob to any"]);
        for (command, expected) in [
            (expiry("renew"), FORBIDDEN),
            (password(ANN), FORBIDDEN),
            (set_laptop(false), Ok(())),
            (bulk(&[LAPTOP], json!({"status": "disabled"})), Ok(())),
            (set_laptop(true), FORBIDDEN),
            (set_user(ANN, false), Ok(())),
            (set_user(ANN, true), FORBIDDEN),
        ] {
            check(&mut w, DESK, command, expected);
        }
    }
}

#[test]
fn it_changes_nothing_else() {
    let mut w = given();
    join(&mut w, DESK, 11);
    check(&mut w, DESK, password(DESK), Ok(()));
    for command in [
        approve(11),
        update(LAPTOP, json!({"status": "disabled", "name": "db"})),
        update(LAPTOP, json!({"status": "disabled", "tags": ["db"]})),
        update(LAPTOP, json!({"owner": "bob"})),
        update(LAPTOP, json!({"address": "10.0.0.99"})),
        expiry("off"),
        expiry("now"),
        delete(LAPTOP),
        bulk(&[LAPTOP], json!({"delete": true})),
        bulk(&[LAPTOP, SERVER], json!({"status": "disabled"})),
        Command::Change(ChangeCommand::Pending { within_s: 10, command: set_laptop(false).into() }),
        set_role(ANN, "helpdesk"),
        set_role(DESK, "tenantadmin"),
        set_user(DESK, false),
        user_create(Some(1), 20, "new", "basic"),
        group_of(&[LAPTOP]),
        token_with(5, json!({})),
    ] {
        check(&mut w, DESK, command, FORBIDDEN);
    }
}

#[test]
fn it_undoes_only_the_revocations_of_its_role() {
    let switches: [fn(bool) -> Command; 2] = [set_laptop, |it| set_user(ANN, it)];
    for switch in switches {
        for earlier in [0, 1, REVOCATIONS_MAX] {
            let mut w = given();
            set_ssh_rules(&mut w, &["shell as root from user:ann to tag:a"]);
            check(&mut w, DESK, switch(false), Ok(()));
            w.ok(set_role(DESK, "basic"));
            w.restart();
            check(&mut w, COLLEAGUE, switch(true), Ok(()));

            (0..earlier).for_each(|_| check(&mut w, COLLEAGUE, switch(false), Ok(())));
            w.ok(switch(false));
            check(&mut w, COLLEAGUE, switch(false), Ok(()));
            check(&mut w, COLLEAGUE, switch(true), FORBIDDEN);
        }
    }
}

#[test]
fn a_member_undoes_a_disabling_under_a_rule_within_one_user() {
    for (target, expected) in [("same-user", Ok(())), ("same-user,tag:a", SSH_REFUSED)] {
        let mut w = given();
        set_ssh_rules(&mut w, &[&format!("shell as root from is:personal to {target}")]);
        check(&mut w, MEMBER, set_laptop(false), Ok(()));
        check(&mut w, DESK, set_laptop(true), FORBIDDEN);
        check(&mut w, MEMBER, set_laptop(true), expected);
        w.ok(set_laptop(false));
        check(&mut w, MEMBER, set_laptop(true), SSH_REFUSED);
    }
}

#[test]
fn it_renews_a_scheduled_expiry_but_not_a_forced_one() {
    let mut w = given();
    w.ok(approve(LAPTOP));
    let announce = Command::Node(NodeCommand::AnnounceExpiries { tenant: tenant(1) });
    w.ok(announce.clone());
    let expired_ms = w.now_ms + DAY_MS;
    w.now_ms = expired_ms + DAY_MS / 4;
    w.ok(Command::Node(NodeCommand::Expire { tenant: tenant(1), ids: vec![node(LAPTOP)] }));
    w.restart();
    assert_eq!(w.stored_node(LAPTOP).status, Status::Expired);

    check(&mut w, MEMBER, expiry("renew"), FORBIDDEN);
    check(&mut w, DESK, expiry("renew"), Ok(()));
    let laptop = w.stored_node(LAPTOP);
    assert_eq!(laptop.status, Status::Active);
    assert_eq!(laptop.details.authorization().key_expires_ms, Some(expired_ms + 30 * DAY_MS));

    w.now_ms += 29 * DAY_MS;
    for command in [announce.clone(), expiry("now"), announce] {
        w.ok(command);
    }
    check(&mut w, DESK, expiry("renew"), FORBIDDEN);
}

#[test]
fn a_password_reset_gives_no_ssh_login() {
    // Bob has no machine yet.
    for (sources, target, expected) in [
        ("is:personal", BOB, SSH_REFUSED),
        ("user:bob", BOB, SSH_REFUSED),
        ("group:jobs", BOB, SSH_REFUSED),
        ("group:jobs", ANN, SSH_REFUSED),
        ("10.0.0.128/25", BOB, SSH_REFUSED),
        ("any except tag:held", BOB, SSH_REFUSED),
        ("any except group:jobs", BOB, Ok(())),
        ("user:ann,tag:ops", BOB, Ok(())),
    ] {
        let mut w = given();
        w.ok(group_of(&[LAPTOP]));
        w.ok(edit_group(json!({"addUsers": [user(BOB).text()]})));
        set_ssh_rules(&mut w, &[&format!("shell as root from {sources} to any")]);
        check(&mut w, DESK, password(target), expected);
    }
}

#[test]
fn a_known_password_gains_no_rights_until_an_administrator_replaces_it() {
    let grants: [fn(&World) -> Command; 4] = [
        |_| set_role(ANN, "readonly"),
        |_| edit_group(json!({"addUsers": [user(ANN).text()]})),
        |_| update(LAPTOP, json!({"tags": ["ops"]})),
        |w| {
            let rule = json!({"name": "all", "as": ["root"], "from": ["any"], "to": ["tag:a"]});
            update_command(w, &from_value(json!({"setSsh": {"items": [rule]}})).unwrap()).unwrap()
        },
    ];
    for grant in grants {
        let mut w = given();
        w.ok(group_of(&[SERVER]));
        set_ssh_rules(&mut w, &["shell as root from group:jobs,tag:ops to tag:a"]);
        let grant = grant(&w);
        check(&mut w, DESK, password(ANN), Ok(()));
        check(&mut w, ANN, password(ANN), Ok(()));
        w.restart();
        check(&mut w, ADMIN, grant.clone(), KNOWN);

        check(&mut w, ADMIN, set_user(ANN, false), Ok(()));
        check(&mut w, ADMIN, grant, Ok(()));
        check(&mut w, ADMIN, set_user(ANN, true), KNOWN);
        check(&mut w, ADMIN, password(ANN), Ok(()));
        check(&mut w, ADMIN, set_user(ANN, true), Ok(()));
    }
}

#[test]
fn a_reset_is_refused_if_a_rollback_would_give_it_rights() {
    let mut w = given();
    w.ok(group_of(&[LAPTOP]));
    set_ssh_rules(&mut w, &["shell as root from group:jobs to tag:a"]);
    let command = edit_group(json!({"removeNodes": [node(LAPTOP).text()]})).into();
    check(&mut w, ADMIN, Command::Change(ChangeCommand::Pending { within_s: 60, command }), Ok(()));
    check(&mut w, DESK, password(ANN), KNOWN);
}

#[test]
fn the_role_needs_feature_level_11() {
    for command in [
        user_create(Some(1), DESK, "desk", "helpdesk"),
        set_role(ANN, "helpdesk"),
        create_in(tenant(1), 1, json!({"roles": ["helpdesk=it"]})),
        create_in(tenant(1), 1, json!({"defaultRole": "helpdesk"})),
        Command::Totp(TotpCommand::Require { tenant: tenant(1), roles: vec!["helpdesk".into()] }),
    ] {
        let mut w = given_at(LEVEL_10);
        w.ok(user_create(Some(1), ANN, "ann", "basic"));
        assert!(w.when(Actor::System, command.clone()).is_err(), "{command:?}");
        w.raise_level();
        w.ok(command);
    }
}

#[test]
fn an_administrator_can_force_an_expiry_that_has_already_happened() {
    let mut w = given();
    w.ok(approve(LAPTOP));
    w.ok(Command::Node(NodeCommand::AnnounceExpiries { tenant: tenant(1) }));
    w.now_ms += 2 * DAY_MS;
    w.ok(Command::Node(NodeCommand::Expire { tenant: tenant(1), ids: vec![node(LAPTOP)] }));
    w.ok(expiry("now"));
    check(&mut w, DESK, expiry("renew"), FORBIDDEN);
}

#[test]
fn a_key_that_was_added_with_a_known_password_needs_a_confirmation() {
    type AddKey = fn(&mut World);
    let additions: [(u128, AddKey); 3] = [
        (11, |w| join(w, ANN, 11)),
        (11, |w| assert!(add_phone(w, 11, "tablet").is_ok())),
        (PHONE, |w| assert!(run_as(w, ANN, replace_key(None)).is_ok())),
    ];
    for (n, add) in additions {
        let mut w = given_phone();
        w.ok(create_in(tenant(1), 1, json!({})));
        check(&mut w, DESK, password(ANN), Ok(()));
        add(&mut w);
        check(&mut w, ADMIN, password(ANN), Ok(()));
        w.restart();

        let request = from_value(json!({"provider": "p1", "subject": "ann"})).unwrap();
        let link = Command::User(UserCommand::Link { tenant: tenant(1), id: user(ANN), request });
        check(&mut w, ADMIN, link.clone(), KNOWN);
        check(&mut w, ADMIN, set_role(ANN, "member"), KNOWN);
        check(&mut w, ADMIN, update(n, json!({"owner": ""})), KNOWN);
        check(&mut w, DESK, update(n, json!({"status": "disabled"})), Ok(()));
        check(&mut w, ADMIN, link, Ok(()));
        check(&mut w, DESK, update(n, json!({"status": "active"})), KNOWN);
        check(&mut w, ADMIN, update(n, json!({"status": "active"})), Ok(()));
    }
}

#[test]
fn a_token_from_a_known_password_does_not_get_later_rights() {
    let mut w = given();
    check(&mut w, DESK, password(ANN), Ok(()));
    request_token(&mut w, ANN, 11, json!({})).unwrap();
    check(&mut w, ADMIN, password(ANN), Ok(()));
    set_ssh_rules(&mut w, &["shell as root from user:ann to tag:a"]);
    assert_eq!(w.register(laptop(11)), Err("password_known"));
    join(&mut w, ANN, 12);
}

#[test]
fn a_change_between_member_and_helpdesk_is_a_demotion_either_way() {
    let mut w = given();
    let mut roles = [Role::Helpdesk, Role::Member];
    for _ in 0..3 {
        w.ok(set_role(DESK, roles[1].as_str()));
        let ledger = &w.first_tenant().ledger;
        assert_eq!(roles.map(|it| ledger.demotions_undone(user(DESK), it).count()), [1, 0]);
        roles.reverse();
    }
}

#[test]
fn a_key_that_a_reset_overtakes_is_refused() {
    let wg_public_key = format!("{}A=", "B".repeat(42));
    let key_expires_ms = given().now_ms + DAY_MS;
    let request = from_value(json!({"wgPublicKey": wg_public_key})).unwrap();
    let join = OwnAction::Join { token: token(11), key: key(1), request, key_expires_ms };
    let request = from_value(json!({"name": "tablet", "wgPublicKey": wg_public_key})).unwrap();
    let add = OwnAction::AddDevice { id: node(11), request, no_dns: false, key_expires_ms };

    for action in [join, add, replace_key(None)] {
        let mut w = given_phone();
        check(&mut w, DESK, password(ANN), Ok(()));
        let session = w.state.users[&user(ANN)].revision.0;
        check(&mut w, ADMIN, password(ANN), Ok(()));
        assert_eq!(run_in_session(&mut w, session, action.clone()), Err("revision_mismatch"));

        let session = w.state.users[&user(ANN)].revision.0;
        assert_eq!(run_in_session(&mut w, session, action), Ok(()));
        check(&mut w, ADMIN, set_role(ANN, "member"), Ok(()));
    }
}

#[test]
fn a_key_replacement_also_checks_the_revision_of_its_device() {
    let mut w = given_phone();
    let session = w.state.users[&user(ANN)].revision.0;
    let device = w.stored_node(PHONE).revision.0;
    for (seen, expected) in [(device - 1, Err("revision_mismatch")), (device, Ok(()))] {
        assert_eq!(run_in_session(&mut w, session, replace_key(Some(seen))), expected);
    }
}

#[test]
fn a_bulk_change_confirms_no_machine() {
    let enable = |nodes: &[u128]| bulk(nodes, json!({"status": "active"}));
    let mut w = given();
    check(&mut w, DESK, password(ANN), Ok(()));
    join(&mut w, ANN, 11);
    check(&mut w, ADMIN, password(ANN), Ok(()));

    check(&mut w, DESK, bulk(&[LAPTOP, 11], json!({"status": "disabled"})), Ok(()));
    check(&mut w, DESK, enable(&[LAPTOP, 11]), Ok(()));
    check(&mut w, ADMIN, set_role(ANN, "member"), KNOWN);

    check(&mut w, ADMIN, bulk(&[LAPTOP, 11], json!({"status": "disabled"})), Ok(()));
    check(&mut w, ADMIN, enable(&[LAPTOP, 11]), KNOWN);
    check(&mut w, ADMIN, enable(&[11]), KNOWN);
    check(&mut w, ADMIN, enable(&[LAPTOP]), Ok(()));
    check(&mut w, ADMIN, update(11, json!({"status": "active"})), Ok(()));
    check(&mut w, ADMIN, set_role(ANN, "member"), Ok(()));
}
