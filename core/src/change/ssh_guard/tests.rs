//! Tests each route to wider SSH access, and the ordinary use beside it.

use crate::api_key::ApiKeyCommand;
use crate::change::{ChangeCommand, Origin};
use crate::event::{LEVEL_9, timestamp};
use crate::group::GroupCommand;
use crate::id::{ApiKeyId, Seq};
use crate::node::own::{OwnAction, OwnCommand};
use crate::node::{DEVICES_MAX, Device, IssueConfig, NodeCommand};
use crate::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::provider::provisioning::{Action, GroupEdit, Provision};
use crate::settings::{Intent, RevertScope, diff, plan_revert};
use crate::testing::apps::{actor_of, app_login, by_token, by_user, set_apps};
use crate::testing::fleet::{GROUP, delete, group_of, machine_with_token, token_with, update};
use crate::testing::own::{
    ANN, BOB, DAY_MS, LAPTOP, add_gateway, add_phone, join, laptop, office, request_token,
    set_cvlan, set_user,
};
use crate::testing::policy::{names, rule, set_disabled, set_rules, set_ssh_rules, ssh_rule};
use crate::testing::provider::{create_in, login, provider};
use crate::testing::{
    World, cvlan_create, device, given_at, machine, node, node_create, tenant, user, user_create,
};
use crate::user::UserCommand;
use crate::{Actor, Command};
use cvlan_proto::v1;
use serde_json::{Value, from_value, json};
use uuid::Uuid;

const REFUSED: &str = "ssh_admin_required";
const MEMBER: u128 = 8;
const ADMIN: u128 = 9;

/// A machine with the tags a and b.
const WEB: u128 = 1;
/// A device with the tag ops.
const BASTION: u128 = 20;
/// A device without tags.
const SPARE: u128 = 21;

const OPS: &str = "from tag:ops to tag:a";
const JOBS: &str = "from group:jobs to tag:a";
const OWN: &str = "from any to same-user";

fn session(n: u128) -> Actor {
    Actor::User(user(n), String::new())
}

/// The group jobs has the bastion and ann, who owns the laptop.
fn without_rules() -> World {
    let mut w = office("off");
    join(&mut w, ANN, LAPTOP);
    for command in [
        user_create(Some(1), MEMBER, "max", "member"),
        user_create(Some(1), ADMIN, "ada", "tenantadmin"),
        node_create(1, 1, BASTION, "bastion"),
        node_create(1, 1, SPARE, "spare"),
        tags(BASTION, &["ops"]),
        group_of(&[BASTION]),
        group("addUsers", user(ANN)),
    ] {
        w.ok(command);
    }
    w
}

fn allow(w: &mut World, pairs: &str) {
    set_ssh_rules(w, &[&format!("shell as root,deploy {pairs}")]);
}

fn with_rule(pairs: &str) -> World {
    let mut w = without_rules();
    allow(&mut w, pairs);
    w
}

fn tags(n: u128, tags: &[&str]) -> Command {
    update(n, json!({"tags": tags}))
}

fn group(field: &str, member: impl ToString) -> Command {
    let request = from_value(json!({field: [member.to_string()]})).unwrap();
    Command::Group(GroupCommand::Update { tenant: tenant(1), id: GROUP, request })
}

fn own(owner: u128, action: OwnAction) -> Command {
    let own = OwnCommand { tenant: tenant(1), user: user(owner), action };
    Command::Node(NodeCommand::Own(own.into()))
}

fn timed(command: Command) -> Command {
    Command::Change(ChangeCommand::Pending { within_s: 10, command: command.into() })
}

/// Has the default rule, unless the fields differ.
fn policy(w: &World, mut fields: Value) -> Command {
    let default = json!([rule("within-cvlan allow all from any to same-cvlan")]);
    fields.as_object_mut().unwrap().entry("rules").or_insert(default);
    let policy = w.first_tenant().policy();
    let draft = Draft::of(&names(w, &policy), &from_value(fields).unwrap(), w.now_ms);
    let change = draft.unwrap().change(&policy).unwrap();
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: policy.edited, change })
}

fn access_rules(w: &World, rules: &[&str]) -> Command {
    policy(w, json!({"rules": Vec::from_iter(rules.iter().map(|it| rule(it)))}))
}

fn tag_owner(w: &World, tag: &str, owner: &str) -> Command {
    policy(w, json!({"tagOwners": {"items": [{"name": tag, "owners": [owner]}]}}))
}

fn admin_key(w: &mut World, scopes: &[&str]) -> Actor {
    let id = ApiKeyId(Uuid::from_u128(w.seq.into()));
    let create = ApiKeyCommand::Create {
        tenant: tenant(1),
        id,
        name: format!("k{}", w.seq),
        role: "tenantadmin".to_owned(),
        secret_hash: [w.seq as u8; 32],
        life_ms: DAY_MS,
    };
    let scopes = scopes.iter().map(|it| it.to_string()).collect();
    let scoped = ApiKeyCommand::Scoped { scopes, create: create.into() };
    w.when(session(ADMIN), Command::ApiKey(scoped)).unwrap();
    Actor::ApiKey(id, String::new())
}

/// Runs the command on a copy.
#[track_caller]
fn check_as(w: &World, actor: Actor, command: &Command, is_refused: bool) {
    let mut copy = World { state: w.state.clone(), events: Default::default(), ..*w };
    let result = copy.when(actor.clone(), command.clone());
    let outcome = result.as_ref().map(Vec::is_empty).map_err(|it| it.code);
    let expected = if is_refused { Err(REFUSED) } else { Ok(false) };
    assert_eq!(outcome, expected, "{actor:?} {command:?}: {:?}", result.err());
}

#[track_caller]
fn check(w: &World, command: &Command, is_wider: bool) {
    check_as(w, session(ADMIN), command, false);
    check_as(w, session(MEMBER), command, is_wider);
}

#[test]
fn a_member_may_narrow_but_not_undo_it() {
    let field = |n, name: &str, values: [&str; 2]| values.map(|it| update(n, json!({name: it})));
    let self_service = [false, true].map(|it| set_cvlan(json!({"selfService": it})));
    let except_jobs = "from any except group:jobs to tag:a";
    for (pairs, [narrowing, widening]) in [
        (OPS, [tags(BASTION, &[]), tags(BASTION, &["ops"])]),
        (OPS, [tags(WEB, &[]), tags(WEB, &["a"])]),
        ("from any except tag:held to tag:a", [tags(SPARE, &["held"]), tags(SPARE, &[])]),
        ("from is:personal to tag:a", [tags(LAPTOP, &["x"]), tags(LAPTOP, &[])]),
        (JOBS, ["removeNodes", "addNodes"].map(|it| group(it, node(BASTION)))),
        (JOBS, ["removeUsers", "addUsers"].map(|it| group(it, user(ANN)))),
        (except_jobs, ["addNodes", "removeNodes"].map(|it| group(it, node(SPARE)))),
        (except_jobs, ["addUsers", "removeUsers"].map(|it| group(it, user(MEMBER)))),
        (JOBS, field(LAPTOP, "owner", ["bob", "ann"])),
        (OWN, field(LAPTOP, "owner", ["", "bob"])),
        ("from 10.0.0.0/28 to tag:a", field(SPARE, "address", ["10.0.0.99", "10.0.0.9"])),
        (OPS, field(BASTION, "status", ["disabled", "active"])),
        (OWN, self_service),
        (OWN, ["all", "off"].map(|it| set_cvlan(json!({"approval": it})))),
        ("from any to tag:a", [delete(SPARE), node_create(1, 1, 22, "new")]),
    ] {
        let mut w = without_rules();
        w.ok(narrowing.clone());
        check(&w, &widening, false);

        let mut w = with_rule(pairs);
        w.when(session(MEMBER), narrowing).expect(pairs);
        w.restart();
        check(&w, &widening, true);
    }
}

#[test]
fn only_what_a_rule_reads_is_guarded() {
    let new_key = |n| {
        let config = Default::default();
        let issue = IssueConfig { tenant: tenant(1), id: node(n), config, wg_key: Some([77; 32]) };
        Command::Node(NodeCommand::IssueConfig(issue.into()))
    };
    let request = from_value(json!({"name": "old"})).unwrap();
    let rename_group =
        Command::Group(GroupCommand::Update { tenant: tenant(1), id: GROUP, request });
    let renumber = set_cvlan(json!({"ipv4Cidr": "10.9.0.0/24", "renumber": true}));
    for (pairs, command, is_wider) in [
        (OPS, new_key(BASTION), true),
        (OPS, new_key(SPARE), false),
        (OPS, update(BASTION, json!({"owner": "max"})), true),
        (OPS, update(SPARE, json!({"owner": "max"})), false),
        (OPS, update(BASTION, json!({"name": "jump", "tags": ["ops", "x"]})), false),
        (OPS, update(SPARE, json!({"status": "disabled", "tags": ["ops"]})), true),
        (OPS, token_with(5, json!({"tags": ["ops"]})), true),
        (OPS, token_with(5, json!({"node": "web"})), true),
        (OPS, token_with(5, json!({"tags": ["x"]})), false),
        (OPS, renumber, false),
        ("from node:spare to tag:a", update(SPARE, json!({"name": "old"})), true),
        ("from cvlan:net to tag:a", set_cvlan(json!({"name": "old"})), true),
        (JOBS, rename_group.clone(), true),
        (OPS, rename_group, false),
        (JOBS, group("addUsers", user(MEMBER)), true),
        (OPS, group("addUsers", user(MEMBER)), false),
        (OWN, update(LAPTOP, json!({"keyExpiry": "off"})), true),
        (OWN, update(LAPTOP, json!({"keyExpiry": "now"})), false),
        (OWN, node_create(1, 1, 22, "printer"), false),
        ("from tag:ops+tag:eu to tag:a", tags(SPARE, &["ops"]), false),
        ("from tag:ops+tag:eu to tag:a", tags(BASTION, &["ops", "eu"]), true),
        ("from 10.0.0.9/32 to tag:a", token_with(5, json!({"address": "10.0.0.9"})), true),
        ("from 10.0.0.9/32 to tag:a", set_cvlan(json!({"ipv4Cidr": "10.0.0.0/23"})), true),
    ] {
        check(&with_rule(pairs), &command, is_wider);
    }
}

#[test]
fn a_member_only_narrows_rules_and_keeps_tests() {
    let mut w = without_rules();
    let until = Some(timestamp(w.now_ms + DAY_MS));
    let rule =
        ssh_rule("shell as root,deploy from tag:ops,tag:x except tag:held to tag:a check 1h");
    let rule = json!(v1::PolicySshRule { until, ..rule });
    let first = policy(&w, json!({"ssh": {"items": [rule]}}));
    check(&w, &first, true);
    w.ok(first);
    for (field, narrower, wider) in [
        ("as", json!(["root"]), json!(["non-root"])),
        ("from", json!(["tag:ops+tag:eu"]), json!(["any"])),
        ("to", json!(["tag:a+tag:b"]), json!(["tag:b"])),
        ("except", json!(["tag:held", "tag:y"]), json!(["tag:held+tag:y"])),
        ("check", json!("5m"), json!("2h")),
        ("check", json!("5m"), Value::Null),
        ("until", json!(timestamp(w.now_ms + 60_000)), Value::Null),
    ] {
        for (value, is_wider) in [(narrower, false), (wider, true)] {
            let mut edited = rule.clone();
            edited[field] = value;
            check(&w, &policy(&w, json!({"ssh": {"items": [edited]}})), is_wider);
        }
    }

    let test = json!({"from": ["any"], "to": ["tag:a"], "ssh": "root", "expect": "deny"});
    w.when(session(MEMBER), policy(&w, json!({"ssh": {}, "tests": [test]}))).unwrap();
    check(&w, &policy(&w, json!({"ssh": {}})), true);
}

#[test]
fn a_member_cannot_open_the_port_of_a_server() {
    let open = "open allow tcp/22 from group:jobs,tag:x to tag:a";
    let closed = "closed deny all from tag:ops to tag:b";
    let mut w = with_rule("from any to tag:a");
    w.when(session(MEMBER), access_rules(&w, &[open, closed])).unwrap();
    let with = |rule| access_rules(&w, &[open, closed, rule]);
    for (command, is_wider) in [
        (with("more allow tcp/20-30 from user:max to tag:b"), true),
        (with("more allow tcp/80 from any to any"), false),
        (with("more allow all from any to tag:ops"), false),
        (access_rules(&w, &[open]), true),
        (access_rules(&w, &[closed]), false),
        (tags(SPARE, &["x"]), true),
        (tags(SPARE, &["ops"]), false),
        (tags(BASTION, &[]), true),
        (tags(WEB, &["a"]), true),
        (group("addUsers", user(MEMBER)), true),
    ] {
        check(&w, &command, is_wider);
    }
}

#[test]
fn users_manage_their_own_nodes() {
    for pairs in [JOBS, OWN, "from any to any"] {
        let mut w = with_rule(pairs);
        add_gateway(&mut w);
        w.ok(set_apps(true));
        join(&mut w, ANN, 11);
        join(&mut w, MEMBER, 12);
        add_phone(&mut w, 13, "phone").unwrap();
        w.ok(update(LAPTOP, json!({"keyExpiry": "now"})));
        for command in [
            own(ANN, OwnAction::Renew { id: node(LAPTOP), key_expires_ms: w.now_ms + 2 * DAY_MS }),
            own(ANN, OwnAction::ReplaceConfig { id: node(13), wg_key: [77; 32] }),
            Command::Node(NodeCommand::AppLogin(app_login(1, 14, by_user(&w, user(ANN))).into())),
        ] {
            check_as(&w, session(ANN), &command, false);
        }
        w.when(session(MEMBER), set_cvlan(json!({"approval": "users"}))).unwrap();
        join(&mut w, ANN, 15);
        check(&w, &Command::Node(NodeCommand::Approve { tenant: tenant(1), id: node(15) }), true);
    }
}

#[test]
fn an_own_node_gains_by_a_tag_only_through_tag_owners() {
    let mut w = without_rules();
    request_token(&mut w, MEMBER, 11, json!({"tags": ["ops"]})).unwrap();
    allow(&mut w, OPS);
    join(&mut w, MEMBER, 12);
    let request = from_value(json!({"tags": ["ops"]})).unwrap();
    let retag = own(MEMBER, OwnAction::Update { id: node(12), request });
    check_as(&w, session(MEMBER), &retag, true);
    assert_eq!(w.register(laptop(11)), Err(REFUSED));
    assert_eq!(request_token(&mut w, MEMBER, 13, json!({"tags": ["ops"]})), Err(REFUSED));

    check(&w, &tag_owner(&w, "ops", "user:max"), true);
    check(&w, &tag_owner(&w, "other", "user:max"), false);
    w.ok(tag_owner(&w, "ops", "group:jobs"));
    check(&w, &group("addUsers", user(MEMBER)), true);
    w.ok(group("addUsers", user(MEMBER)));
    check_as(&w, session(MEMBER), &retag, false);
    assert_eq!(w.register(laptop(11)), Ok(1));
}

#[test]
fn a_node_is_judged_with_the_tags_that_its_owner_could_set() {
    let take_web = update(WEB, json!({"owner": "max"}));
    for (pairs, preparation, command) in [
        ("from is:personal to same-user+is:personal", tags(WEB, &["mine"]), take_web.clone()),
        ("from user:max+is:personal to tag:mine", tags(WEB, &["x"]), take_web),
        ("from group:jobs+is:personal to tag:a", tags(12, &["mine"]), group("addNodes", node(12))),
        ("from tag:mine+tag:ops to tag:a", tags(12, &["x"]), tags(12, &["ops"])),
        ("from tag:ops except tag:mine to tag:a", tags(12, &["mine"]), tags(12, &["mine", "ops"])),
    ] {
        let mut w = with_rule(pairs);
        join(&mut w, MEMBER, 12);
        w.when(session(MEMBER), preparation).unwrap();
        check(&w, &command, false);
        w.ok(tag_owner(&w, "mine", "user:max"));
        check(&w, &command, true);
        join(&mut w, MEMBER, 13);
    }
}

#[test]
fn a_token_from_before_the_rule_has_its_creators_rights() {
    for (creator, expected) in [(ADMIN, Ok(1)), (MEMBER, Err(REFUSED))] {
        let mut w = without_rules();
        w.ok(set_apps(true));
        w.when(session(creator), token_with(5, json!({"tags": ["ops"]}))).unwrap();
        w.when(session(creator), token_with(6, json!({"node": "web"}))).unwrap();
        w.when(session(creator), token_with(7, json!({}))).unwrap();
        allow(&mut w, OPS);
        w.restart();

        let app = app_login(1, 14, by_token(5));
        let command = Command::Node(NodeCommand::AppLogin(app.clone().into()));
        check_as(&w, actor_of(&app), &command, expected.is_err());
        assert_eq!(
            [5, 6, 7].map(|n| w.register(machine_with_token(n))),
            [expected, expected, Ok(1)]
        );
    }

    let mut upgraded = given_at(LEVEL_9);
    upgraded.raise_level();
    allow(&mut upgraded, OPS);
    assert_eq!(upgraded.register(machine(1)), Err(REFUSED), "its creator is unknown");
}

#[test]
fn a_token_loses_its_rights_while_its_creator_is_demoted() {
    let set_role = |role: &str| {
        Command::User(UserCommand::Role { tenant: tenant(1), id: user(ADMIN), role: role.into() })
    };
    let mut w = with_rule(OPS);
    let key = admin_key(&mut w, &["network", "users"]);
    w.when(session(ADMIN), token_with(5, json!({"tags": ["ops"]}))).unwrap();
    w.when(key, token_with(6, json!({"tags": ["ops"]}))).unwrap();
    w.when(session(ADMIN), token_with(7, json!({}))).unwrap();

    w.ok(set_role("member"));
    w.restart();
    assert_eq!(
        [5, 6, 7].map(|n| w.register(machine_with_token(n))),
        [Err(REFUSED), Err(REFUSED), Ok(1)]
    );
    w.ok(set_role("tenantadmin"));
    assert_eq!([5, 6].map(|n| w.register(machine_with_token(n))), [Ok(1), Ok(1)]);
}

#[test]
fn a_key_needs_both_scopes_and_its_creator() {
    let mut w = with_rule("from tag:ops,user:bob except group:jobs to tag:a");
    let network = admin_key(&mut w, &["network"]);
    let users = admin_key(&mut w, &["users"]);
    let both = admin_key(&mut w, &["network", "users"]);
    w.ok(tags(LAPTOP, &["ops"]));
    w.when(users.clone(), set_user(BOB, false)).unwrap();
    for (key, command, is_refused) in [
        (&network, tags(SPARE, &["ops"]), true),
        (&users, set_user(BOB, true), true),
        (&users, user_create(Some(1), 30, "eve", "tenantadmin"), true),
        (&users, user_create(Some(1), 30, "eve", "member"), false),
        (&users, Command::User(UserCommand::Delete { tenant: tenant(1), id: user(ANN) }), false),
    ] {
        check_as(&w, key.clone(), &command, is_refused);
        check_as(&w, both.clone(), &command, false);
    }
    w.ok(set_user(ADMIN, false));
    check_as(&w, both, &tags(SPARE, &["ops"]), true);
}

#[test]
fn a_new_user_name_widens_a_rule_with_own_name() {
    let mut w = without_rules();
    set_ssh_rules(&mut w, &["team as own-name from is:personal to tag:a"]);
    let users = admin_key(&mut w, &["users"]);
    w.when(users.clone(), set_user(BOB, false)).unwrap();
    for (command, is_refused) in [
        (user_create(Some(1), 30, "deploy", "basic"), true),
        (user_create(Some(1), 30, "eve@a.example", "basic"), false),
        (set_user(BOB, true), true),
    ] {
        check_as(&w, users.clone(), &command, is_refused);
        check_as(&w, session(ADMIN), &command, false);
    }
}

#[test]
fn the_provider_fills_its_groups() {
    let mut w = with_rule(JOBS);
    w.ok(create_in(tenant(1), 1, json!({})));
    let request = from_value(json!({"source": "p1:it"})).unwrap();
    w.ok(Command::Group(GroupCommand::Update { tenant: tenant(1), id: GROUP, request }));
    w.ok(login(1, "c", "cyd", Some(&["it"])));
    w.ok(login(1, "d", "dan", Some(&[])));
    let has_only = |w: &World, name| {
        let id = w.state.user_find(tenant(1), name).unwrap().id;
        w.first_tenant().groups[&GROUP].users.iter().eq([&id])
    };
    assert!(has_only(&w, "cyd"));

    let added = [w.state.user_find(tenant(1), "dan").unwrap().id].into();
    let action = Action::UpdateGroup(GROUP, GroupEdit { added, ..Default::default() });
    let provision = Provision { tenant: tenant(1), provider: provider(1), action };
    let key = admin_key(&mut w, &["provision:p1"]);
    w.when(key, Command::User(UserCommand::Provision(provision.into()))).unwrap();
    assert!(has_only(&w, "dan"));
}

#[test]
fn a_revert_is_a_write_like_any_other() {
    let removal = policy(&with_rule(OPS), json!({"ssh": {}}));
    for (command, is_wider) in
        [(removal, true), (tags(WEB, &[]), true), (delete(BASTION), true), (delete(SPARE), false)]
    {
        let mut w = with_rule(OPS);
        let then = w.state.clone();
        w.ok(command);
        let wanted = diff(&w.state, &then, tenant(1));
        let scope = RevertScope::Tenant { prune: false };
        let plan =
            plan_revert(&w.state, &w.context(), tenant(1), wanted, scope, &Intent::default());
        let set = plan.unwrap().to_set();
        let apply =
            ChangeCommand::Apply { tenant: tenant(1), origin: Origin::RevertTo(Seq(1)), set };
        check(&w, &Command::Change(apply), is_wider);
    }
}

#[test]
fn a_member_ends_a_pending_change_only_on_its_narrow_side() {
    let w = with_rule(OPS);
    let wider = json!({"ssh": {"items": [ssh_rule("all as root from any to tag:a"), ssh_rule(&format!("shell as root,deploy {OPS}"))]}});
    let lockout = access_rules(&w, &[]);
    for (author, command, refused) in [
        (ADMIN, tags(SPARE, &["ops"]), [true, false]),
        (ADMIN, tags(BASTION, &[]), [false, true]),
        (ADMIN, policy(&w, wider), [true, false]),
        (ADMIN, policy(&w, json!({"ssh": {}})), [false, true]),
        (ADMIN, lockout.clone(), [false, true]),
        (MEMBER, lockout, [false, false]),
    ] {
        let mut w = with_rule(OPS);
        let id = w.when(session(author), timed(command)).unwrap()[0].seq;
        let tenant = tenant(1);
        check(&w, &Command::Change(ChangeCommand::Confirm { tenant, id }), refused[0]);
        check(&w, &Command::Change(ChangeCommand::Rollback { tenant, id }), refused[1]);
        if w.first_tenant().pending_rules_change().is_some() {
            let other = session(if author == ADMIN { MEMBER } else { ADMIN });
            let joining = timed(tag_owner_beside_rules(&w));
            assert_eq!(w.when(other, joining).unwrap_err().code, "policy_on_trial");
        }
    }
}

/// An edit of the policy that has no bearing on SSH.
fn tag_owner_beside_rules(w: &World) -> Command {
    let change = json!({"tagOwners": {"items": [{"name": "other", "owners": ["any"]}]}});
    let change = from_value(change).unwrap();
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: Seq(w.seq), change })
}

#[test]
fn a_write_must_not_widen_what_a_rollback_restores() {
    let pairs = "from tag:ops+group:jobs to tag:a";
    let mut w = with_rule(pairs);
    w.ok(tags(SPARE, &["ops"]));
    for pending in [policy(&w, json!({"ssh": {}})), tags(SPARE, &[])] {
        let id = w.when(session(ADMIN), timed(pending)).unwrap()[0].seq;
        check(&w, &group("addNodes", node(SPARE)), true);
        check(&w, &group("addNodes", node(WEB)), false);
        w.ok(Command::Change(ChangeCommand::Rollback { tenant: tenant(1), id }));
    }
}

#[test]
fn a_timer_has_its_authors_rights() {
    check(&with_rule(OPS), &timed(tags(BASTION, &[])), true);
    for (author, pairs, is_restored) in
        [(ADMIN, OPS, true), (MEMBER, OPS, false), (MEMBER, OWN, true)]
    {
        let mut w = without_rules();
        w.when(session(author), timed(tags(BASTION, &[]))).unwrap();
        allow(&mut w, pairs);
        w.restart();
        w.now_ms += 10_000;
        let events = w.ok(Command::Change(ChangeCommand::Expire { tenant: tenant(1) }));
        assert!(w.first_tenant().pending_changes.is_empty());
        assert_eq!(w.stored_node(BASTION).tags.len(), usize::from(is_restored));
        assert_eq!(format!("{events:?}").contains(REFUSED), !is_restored, "the note");
    }
}

/// The guard skips the unchanged parts of the tree of nodes, so this needs a tree of several levels.
#[test]
fn each_change_is_found_among_ten_thousand_nodes_in_soak() {
    let mut w = with_rule(OPS);
    set_rules(&mut w, &["open allow tcp/22 from tag:ops to tag:a"]);
    w.ok(cvlan_create(1, 11, "lab", "10.1.0.0/16", ""));
    let numbers = Vec::from_iter(1_000..11_000_u128);
    for chunk in numbers.chunks(DEVICES_MAX) {
        let new = |n: &u128| {
            let mut wg_key = [9; 32];
            wg_key[..16].copy_from_slice(&n.to_le_bytes());
            Device { wg_key, ..device(11, *n, &format!("d{n}")) }
        };
        let devices = chunk.iter().map(new).collect();
        w.when(session(MEMBER), Command::Node(NodeCommand::Create { tenant: tenant(1), devices }))
            .unwrap();
    }
    for n in numbers {
        check_as(&w, session(MEMBER), &tags(n, &["ops"]), true);
    }
}

#[test]
fn a_member_may_disable_an_ssh_rule_but_neither_enable_nor_widen_it() {
    let mut w = with_rule(OPS);
    set_rules(&mut w, &["open allow all from any to any", "shut deny tcp/22 from tag:ops to any"]);
    let lift_deny = set_disabled(&w, "shut", true);
    assert_eq!(w.when(session(MEMBER), lift_deny).unwrap_err().code, REFUSED);

    set_rules(&mut w, &["within-cvlan allow all from any to same-cvlan"]);
    w.when(session(MEMBER), set_disabled(&w, "shell", true)).unwrap();
    let wider = policy(&w, json!({"ssh": {"items": [ssh_rule("shell as root from any to any")]}}));
    for command in [set_disabled(&w, "shell", false), wider, tags(SPARE, &["ops"])] {
        assert_eq!(w.when(session(MEMBER), command).unwrap_err().code, REFUSED);
    }
    w.when(session(ADMIN), set_disabled(&w, "shell", false)).unwrap();
}
