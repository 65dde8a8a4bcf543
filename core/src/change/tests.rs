//! Tests of commit-confirm.

use super::*;
use crate::Actor;
use crate::cvlan::CvlanCommand;
use crate::generator::check_invariants;
use crate::id::GroupId;
use crate::id::Seq;
use crate::machine::StateMachine as _;
use crate::meta::Meta;
use crate::nouns::Command;
use crate::nouns::group::GroupCommand;
use crate::nouns::node::NodeCommand;
use crate::nouns::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::settings::diff;
use crate::tenant::TenantCommand;
use crate::testing::policy::{DBA, names, request, world};
use crate::testing::{World, cvlan, cvlan_create, machine, node, node_create, tenant, token};
use crate::testing::{user, user_create};
use crate::token::TokenCommand;
use crate::user::UserCommand;
use cvlan_proto::v1::{self, change_event::Kind, event::Body};
use uuid::Uuid;

const OPS: GroupId = GroupId(Uuid::from_u128(0x8002));

fn timed(within_s: u64, command: Command) -> Command {
    Command::Change(ChangeCommand::Pending { within_s, command: Box::new(command) })
}

/// Returns the id of the pending change.
fn start(w: &mut World, within_s: u64, command: Command) -> u64 {
    match w.ok(timed(within_s, command)).pop().unwrap().body {
        Some(Body::Change(v1::ChangeEvent { kind: Some(Kind::Pending(e)) })) => e.change_id,
        last => panic!("the last event is {last:?}"),
    }
}

fn confirm(id: u64) -> Command {
    Command::Change(ChangeCommand::Confirm { tenant: tenant(1), id })
}

fn rollback(id: u64) -> Command {
    Command::Change(ChangeCommand::Rollback { tenant: tenant(1), id })
}

/// Advances the time and runs the leader's job, on a state that was loaded from a snapshot.
fn expire_after(w: &mut World, seconds: u64) -> Vec<v1::ChangeRolledBack> {
    w.now_ms += seconds * 1000;
    w.state = crate::Rules::load(&crate::testing::saved(&w.state)).unwrap();
    let expire = || {
        let events = w.ok(Command::Change(ChangeCommand::Expire { tenant: tenant(1) }));
        match events.into_iter().next()?.body {
            Some(Body::Change(v1::ChangeEvent { kind: Some(Kind::RolledBack(e)) })) => Some(e),
            first => panic!("the first event is {first:?}"),
        }
    };
    let rolled_back = std::iter::from_fn(expire).take(2 * PENDING_CHANGES_MAX).collect();
    check_invariants(&w.state).unwrap();
    rolled_back
}

fn rename(n: u128, name: &str) -> Command {
    let name = Some(name.to_owned());
    Command::Node(NodeCommand::Update { tenant: tenant(1), id: node(n), name, status: None })
}

fn tags(n: u128, tags: &[&str]) -> Command {
    let tags = tags.iter().map(|tag| (*tag).to_owned()).collect();
    Command::Node(NodeCommand::Tags { tenant: tenant(1), id: node(n), tags })
}

fn delete_node(n: u128) -> Command {
    Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(n) })
}

fn group(id: GroupId, name: &str) -> Command {
    let request = v1::GroupCreateRequest { name: name.to_owned(), ..Default::default() };
    Command::Group(GroupCommand::Create { tenant: tenant(1), id, request })
}

fn delete_group(id: GroupId) -> Command {
    Command::Group(GroupCommand::Delete { tenant: tenant(1), id })
}

fn role(n: u128, role: &str) -> Command {
    Command::User(UserCommand::Role { tenant: tenant(1), id: user(n), role: role.to_owned() })
}

fn rules(w: &World, rules: &[&str]) -> Command {
    let policy = w.state.tenants[&tenant(1)].policy();
    let change =
        Draft::of(&names(w, &policy), &request(rules), 0).unwrap().change(&policy).unwrap();
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: Seq(w.seq), change })
}

/// The world of the policy tests, with machine 7 and two users.
fn office() -> World {
    let mut w = world();
    w.register(machine(7)).unwrap();
    w.ok(user_create(Some(1), 1, "ann", "tenantadmin"));
    w.ok(user_create(Some(1), 2, "bob", "member"));
    w
}

type Step = fn(&World) -> Command;

#[test]
fn a_change_is_rolled_back_once_unless_it_is_confirmed() {
    let table: [Step; 9] = [
        |_| rename(7, "renamed"),
        |_| tags(3, &["eu"]),
        |_| delete_node(1),
        |_| node_create(1, 1, 9, "new"),
        |_| delete_group(DBA),
        |_| cvlan_create(1, 12, "new", "10.2.0.0/24", ""),
        |_| role(2, "readonly"),
        |_| user_create(Some(1), 3, "cyd", "member"),
        |w| rules(w, &["a deny all from group:dba to any"]),
    ];
    for (row, step) in table.into_iter().enumerate() {
        for end in [None, Some(confirm as fn(u64) -> Command), Some(rollback)] {
            let mut w = office();
            let (before, first, command) = (w.state.clone(), w.seq + 1, step(&w));
            let id = start(&mut w, 60, command);
            assert_eq!((id, expire_after(&mut w, 59)), (first, vec![]), "row {row}");
            let (changed, end) = (w.state.clone(), end.map(|end| end(id)));
            let wanted = if end == Some(confirm(id)) { &changed } else { &before };
            let expiries = usize::from(end.is_none());
            end.into_iter().for_each(|end| drop(w.ok(end)));
            assert_eq!(expire_after(&mut w, 1).len(), expiries, "row {row}");
            assert_eq!(diff(wanted, &w.state, tenant(1)), [], "row {row}");
            assert_ne!(diff(&before, &changed, tenant(1)), [], "row {row}");
            assert_eq!(w.code(confirm(id)), "pending_change_not_found");
        }
    }
}

#[test]
fn a_timer_is_rejected_if_the_rollback_would_not_be_exact() {
    let (id, mut w) = (tenant(1), office());
    let pending = start(&mut w, 60, tags(3, &["eu"]));
    let password = UserCommand::Password { id: user(2), password_hash: "$argon2id$2".to_owned() };
    let request = v1::NodeUpdateRequest {
        name: Some("renamed".to_owned()),
        upgrade_to: Some("9.0.0".to_owned()),
        ..Default::default()
    };
    for command in [
        delete_node(7),
        Command::Token(TokenCommand::Delete { tenant: id, id: token(1) }),
        Command::User(UserCommand::Delete { tenant: id, id: user(2) }),
        Command::User(password),
        Command::Node(NodeCommand::Change { tenant: id, id: node(7), request }),
        user_create(None, 9, "global", "auditor"),
        confirm(pending),
        timed(60, rename(1, "twice")),
    ] {
        assert_eq!(w.code(timed(60, command.clone())), "rollback_impossible", "{command:?}");
    }
    w.ok(Command::Cvlan(CvlanCommand::Delete { tenant: tenant(2), id: cvlan(2) }));
    let delete = Command::Tenant(TenantCommand::Delete { id: tenant(2) });
    assert_eq!(w.code(timed(60, delete)), "rollback_impossible");
    for seconds in [0, CONFIRM_WITHIN_MAX_S + 1, u64::MAX] {
        assert_eq!(w.code(timed(seconds, rename(1, "x"))), "confirm_within_invalid");
    }
    assert_eq!(w.ok(timed(60, rename(1, "ann-1"))), [], "no change, no timer");
    let stale = Meta { if_revision: Some(1), ..Meta::default() };
    assert_eq!(
        w.when_meta(stale, timed(60, rename(1, "x"))).unwrap_err().code,
        "revision_mismatch"
    );
}

#[test]
fn stacked_changes_end_at_the_original_settings_in_either_order() {
    let table: [(Step, Step); 7] = [
        (|_| rename(1, "a"), |_| rename(1, "b")),
        (|_| tags(3, &["ci", "eu"]), |_| tags(3, &["ci"])),
        (|_| rename(1, "a"), |_| rename(2, "ann-1")),
        (|_| node_create(1, 1, 9, "new"), |_| tags(9, &["eu"])),
        (|_| cvlan_create(1, 12, "new", "10.2.0.0/24", ""), |_| node_create(1, 12, 9, "new")),
        (|_| delete_node(1), |_| delete_group(DBA)),
        (|_| group(OPS, "ops"), |w| rules(w, &["a deny all from group:ops to any"])),
    ];
    for (row, (first, second)) in table.into_iter().enumerate() {
        for (first_s, second_s) in [(60, 120), (120, 60)] {
            let mut w = office();
            let (before, command) = (w.state.clone(), first(&w));
            let earlier = start(&mut w, first_s, command);
            let command = second(&w);
            let later = start(&mut w, second_s, command);
            assert_eq!(w.code(rollback(earlier)), "pending_change_blocked", "row {row}");
            let ended = [expire_after(&mut w, 60), expire_after(&mut w, 60)].concat();
            let ended: Vec<_> = ended.iter().map(|it| (it.change_id, it.notes.len())).collect();
            assert_eq!(ended, [(later, 0), (earlier, 0)], "row {row}");
            assert_eq!(diff(&before, &w.state, tenant(1)), [], "row {row}");
        }
    }
}

#[test]
fn a_rollback_leaves_later_edits_and_independent_timers() {
    let mut w = office();
    let renamed = start(&mut w, 60, rename(1, "a"));
    let deleted = start(&mut w, 60, rename(2, "b"));
    let tagged = start(&mut w, 120, tags(1, &["eu"]));
    w.ok(rename(1, "mine"));
    w.ok(delete_node(2));
    let ended = expire_after(&mut w, 60);
    let ended: Vec<_> = ended.iter().map(|it| (it.change_id, it.notes.len())).collect();
    assert_eq!(ended, [(renamed, 1), (deleted, 1)]);
    let current = &w.state.tenants[&tenant(1)];
    assert_eq!((&*current.nodes[&node(1)].name, current.nodes[&node(1)].tags.len()), ("mine", 1));
    assert!(current.pending_change(tagged).is_some());
}

#[test]
fn edits_of_the_rules_join_one_change_and_the_last_sets_the_deadline() {
    let mut w = office();
    let (before, command) = (w.state.clone(), rules(&w, &["a allow all from any to any"]));
    let id = start(&mut w, 60, command);
    let command = rules(&w, &["b allow all from any to any"]);
    assert_eq!(w.code(command.clone()), "policy_on_trial");
    assert_eq!(start(&mut w, 120, command), id);
    assert_eq!(expire_after(&mut w, 119), []);
    w.now_ms += 1000;
    assert_eq!(w.ok(Command::Policy(PolicyCommand::Expire { tenant: tenant(1) })), []);
    assert_eq!(expire_after(&mut w, 0).len(), 1);
    assert_eq!(diff(&before, &w.state, tenant(1)), []);
}

#[test]
fn a_restored_deny_rule_gets_its_group_even_if_the_name_is_taken() {
    let mut w = office();
    w.ok(rules(&w, &["a deny all from group:dba to any"]));
    let (before, seq) = (w.state.clone(), w.seq);
    w.ok(rules(&w, &[]));
    w.ok(delete_group(DBA));
    let set = v1::ChangeSet { items: diff(&before, &w.state, tenant(1)), basis: None };
    (w.state, w.seq) = (before, seq);
    let apply = ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set };
    start(&mut w, 60, Command::Change(apply));
    w.ok(group(OPS, "dba"));
    w.ok(delete_node(2));
    assert_eq!(expire_after(&mut w, 60).len(), 1);
    let current = &w.state.tenants[&tenant(1)];
    assert_eq!(current.policy().rules.len(), 1);
    assert_eq!(current.groups[&DBA].nodes.iter().collect::<Vec<_>>(), [&node(1)]);
}

#[test]
fn ending_a_change_needs_the_permission_to_make_it() {
    let mut w = office();
    w.ok(user_create(Some(2), 3, "eve", "tenantadmin"));
    let actor = |n| Actor::User(user(n), String::new());
    let id = w.seq + 1;
    w.when(actor(1), timed(60, role(1, "member"))).unwrap();
    for (n, code) in [(1, "forbidden"), (2, "forbidden"), (3, "tenant_not_found")] {
        for command in [confirm(id), rollback(id)] {
            assert_eq!(w.when(actor(n), command).unwrap_err().code, code);
        }
    }
    expire_after(&mut w, 60);
    assert_eq!(w.state.users[&user(1)].role.as_str(), "tenantadmin");
}

#[test]
fn pending_changes_are_bounded_but_the_rules_always_get_a_timer() {
    let mut w = office();
    for n in 0..PENDING_CHANGES_MAX {
        start(&mut w, 60, rename(1, &format!("n{n}")));
    }
    assert_eq!(w.code(timed(60, rename(2, "x"))), "pending_changes_full");
    let command = rules(&w, &[]);
    start(&mut w, 60, command);
    assert_eq!(expire_after(&mut w, 60).len(), PENDING_CHANGES_MAX + 1);
    assert_eq!(&*w.state.tenants[&tenant(1)].nodes[&node(1)].name, "ann-1");
}

#[test]
fn a_deadline_from_a_clock_that_was_far_ahead_is_due() {
    let mut w = office();
    let now_ms = w.now_ms;
    w.now_ms += 365 * 86_400_000;
    start(&mut w, 60, rename(1, "a"));
    w.clock_ms = Some(now_ms);
    assert_eq!(expire_after(&mut w, 0).len(), 1);
}

fn status(n: u128, status: &str) -> Command {
    let status = Some(status.to_owned());
    Command::Node(NodeCommand::Update { tenant: tenant(1), id: node(n), name: None, status })
}

#[test]
fn a_timer_cannot_undo_a_later_disabling_or_demotion() {
    let mut w = office();
    let ann = || Actor::User(user(1), String::new());
    start(&mut w, 60, status(1, "disabled"));
    start(&mut w, 60, role(2, "readonly"));
    w.when(ann(), role(2, "auditor")).unwrap();
    w.when(ann(), status(1, "disabled")).unwrap();
    for command in [status(1, "active"), role(2, "readonly")] {
        assert_eq!(w.when(ann(), command).unwrap_err().code, "pending_change_blocked");
    }
    expire_after(&mut w, 60);
    assert_eq!(w.state.users[&user(2)].role.as_str(), "auditor");
    assert_eq!(w.stored_node(1).status.as_str(), "disabled");

    // An active node can always be disabled.
    w.ok(status(2, "disabled"));
    start(&mut w, 60, status(2, "active"));
    w.when(ann(), status(2, "disabled")).unwrap();
}

#[test]
fn a_timer_restores_no_node_of_a_deleted_author_even_if_the_rules_have_another() {
    let mut w = office();
    let bob = || Actor::User(user(2), String::new());
    w.ok(rules(&w, &[]));
    let (before, seq) = (w.state.clone(), w.seq);
    w.ok(rules(&w, &["b allow all from any to any"]));
    w.ok(status(1, "disabled"));
    let set = v1::ChangeSet { items: diff(&before, &w.state, tenant(1)), basis: None };
    (w.state, w.seq) = (before, seq);
    let apply = ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set };
    let (apply, command) =
        (timed(60, Command::Change(apply)), rules(&w, &["a deny all from any to any"]));
    let id = start(&mut w, 60, command);
    assert_eq!(w.when(bob(), apply.clone()).unwrap_err().code, "policy_on_trial");
    w.ok(rollback(id));
    w.when(bob(), apply).unwrap();
    w.ok(Command::User(UserCommand::Delete { tenant: tenant(1), id: user(2) }));
    assert_eq!(expire_after(&mut w, 60)[0].notes[0].code, "author_deleted");
    assert_eq!(w.state.tenants[&tenant(1)].nodes[&node(1)].status.as_str(), "disabled");
}
