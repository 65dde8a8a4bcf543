//! Repeated revocations across an upgrade, at their limit, and when their removal is undone.

use super::{ChangeCommand, Origin, needs_each_revocation};
use crate::event::LEVEL_10;
use crate::id::{Seq, UserId};
use crate::provider::provisioning::{Action, Provision, UserEdit};
use crate::settings::{Intent, RevertScope, diff_events, plan_revert};
use crate::state::revocations::REVOCATIONS_MAX;
use crate::state::{Role, Status};
use crate::testing::fleet::{delete, update};
use crate::testing::provider::{create_in, login, provider};
use crate::testing::{World, given, given_at, node_create, tenant, user};
use crate::user::UserCommand;
use crate::{Command, CommandEnvelope, Meta};
use cvlan_proto::v1::ResourceChange;
use serde_json::json;
use std::ops::Range;

struct Revertible {
    events: Range<u64>,
    inverse: Vec<ResourceChange>,
}

fn run(w: &mut World, command: Command) -> Revertible {
    let before = w.state.clone();
    let first = w.seq + 1;
    let events = w.ok(command);
    Revertible {
        events: first..w.seq + 1,
        inverse: diff_events(&w.state, &before, tenant(1), &events),
    }
}

/// Returns the rollback.
fn start_timer(w: &mut World, command: Command) -> Command {
    let id = w
        .ok(Command::Change(ChangeCommand::Pending { within_s: 60, command: command.into() }))[0]
        .seq;
    Command::Change(ChangeCommand::Rollback { tenant: tenant(1), id })
}

fn revert(w: &mut World, change: Revertible) -> Revertible {
    run(w, plan(w, change))
}

fn plan(w: &World, Revertible { events, inverse }: Revertible) -> Command {
    let origin = Origin::RevertCommand(Seq(events.start));
    let intent = Intent { events, ..Intent::default() };
    let scope = RevertScope::Command { force: true };
    let set =
        plan_revert(&w.state, &w.context(), tenant(1), inverse, scope, &intent).unwrap().to_set();
    Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set })
}

fn scim(action: Action) -> Command {
    let provision = Provision { tenant: tenant(1), provider: provider(1), action };
    Command::User(UserCommand::Provision(provision.into()))
}

fn sync(users: serde_json::Value) -> Command {
    let new_ids = (77..).map(user).take(users.as_array().unwrap().len()).collect();
    let request = json!({"users": users, "setsGroups": true, "maxDisabled": 1});
    scim(Action::Sync { request: serde_json::from_value(request).unwrap(), new_ids })
}

fn disable() -> Command {
    update(1, json!({"status": "disabled"}))
}

/// A device and a provider's user, at the level of version 0.4.
fn released() -> (World, UserId) {
    let mut w = given_at(LEVEL_10);
    w.ok(node_create(1, 1, 1, "laptop"));
    w.ok(create_in(tenant(1), 1, json!({})));
    w.ok(login(1, "id", "bob@example.com", None));
    let bob = w.state.user_by_identity(provider(1), "id").unwrap().id;
    (w, bob)
}

#[test]
fn a_second_revocation_outlasts_a_revert_whenever_the_level_rises() {
    let (_, id) = released();
    let by_hand = Command::User(UserCommand::Disable { tenant: tenant(1), id, tokens: Vec::new() });
    let deactivation =
        scim(Action::UpdateUser(id, UserEdit { active: Some(false), ..UserEdit::default() }));
    for (first, second) in [
        (disable(), disable()),
        (by_hand.clone(), by_hand.clone()),
        (by_hand.clone(), deactivation.clone()),
        (by_hand.clone(), scim(Action::RemoveActive(id, UserEdit::default()))),
        (by_hand.clone(), scim(Action::DeleteUser(id))),
        (deactivation, by_hand),
    ] {
        for raised_at in 0..4 {
            let (mut w, _) = released();
            let raise = |w: &mut World, step| {
                if step == raised_at {
                    w.raise_level();
                }
                w.restart();
            };
            let envelope = CommandEnvelope { meta: Meta::default(), command: second.clone() };
            assert!(!needs_each_revocation(&w.state, &w.context(), &envelope));
            raise(&mut w, 0);
            let mistake = run(&mut w, first.clone());
            raise(&mut w, 1);
            assert!(needs_each_revocation(&w.state, &w.context(), &envelope));
            w.ok(second.clone());
            raise(&mut w, 2);
            revert(&mut w, mistake);
            let is_revoked =
                w.state.users[&id].disabled || w.stored_node(1).status == Status::Disabled;
            assert!(is_revoked, "{raised_at}: {second:?}");
        }
    }
}

#[test]
fn revocations_beyond_the_limit_share_an_entry_that_no_revert_removes() {
    let (mut w, _) = released();
    w.raise_level();
    let all = Vec::from_iter((0..REVOCATIONS_MAX * 10).map(|_| run(&mut w, disable())));
    assert_eq!(w.first_tenant().ledger.pinned_count(), REVOCATIONS_MAX + 1);
    all.into_iter().for_each(|it| drop(revert(&mut w, it)));
    assert_eq!(w.stored_node(1).status, Status::Disabled);

    w.ok(update(1, json!({"status": "active"})));
    assert_eq!(w.first_tenant().ledger.pinned_count(), 0);
}

#[test]
fn revocations_outlast_a_restore_and_return_with_the_revert_of_their_removal() {
    let (mut w, _) = released();
    w.raise_level();
    let [theft, maintenance] = [(); 2].map(|()| run(&mut w, disable()));
    let deletion = run(&mut w, delete(1));
    revert(&mut w, deletion);
    let removal = revert(&mut w, theft);
    let returned = revert(&mut w, removal);
    revert(&mut w, maintenance);
    assert_eq!(w.stored_node(1).status, Status::Disabled);
    revert(&mut w, returned);
    assert_eq!(w.stored_node(1).status, Status::Active);
}

#[test]
fn a_timer_returns_a_revocation_whatever_has_happened_to_the_others() {
    type Story = fn(&mut World, Revertible);
    let stories: [Story; 3] = [
        |w, theft| {
            let maintenance = run(w, disable());
            let removal = start_timer(w, plan(w, theft));
            revert(w, maintenance);
            w.ok(removal);
        },
        |w, _| {
            let enabling = start_timer(w, update(1, json!({"status": "active"})));
            let maintenance = run(w, disable());
            w.ok(enabling);
            revert(w, maintenance);
        },
        |w, theft| {
            let maintenance = start_timer(w, disable());
            let removal = start_timer(w, plan(w, theft));
            w.ok(removal);
            w.ok(maintenance);
        },
    ];
    for (row, story) in stories.into_iter().enumerate() {
        let (mut w, _) = released();
        w.raise_level();
        let theft = run(&mut w, disable());
        story(&mut w, theft);
        assert_eq!(w.stored_node(1).status, Status::Disabled, "row {row}");
    }
}

#[test]
fn a_directorys_deletion_outlasts_the_revert_of_its_suspension() {
    let (mut w, id) = released();
    w.raise_level();
    let suspension = run(&mut w, scim(Action::RemoveActive(id, UserEdit::default())));
    w.ok(scim(Action::DeleteUser(id)));
    revert(&mut w, suspension);
    assert!(w.state.users[&id].disabled);
}

#[test]
fn a_scim_deactivation_outlasts_the_revert_of_a_sync() {
    let (mut w, id) = released();
    w.raise_level();
    let list = |suspended: bool| {
        sync(
            json!([{"externalName": "bob@example.com", "externalId": "id", "suspended": suspended}]),
        )
    };
    let deactivation =
        scim(Action::UpdateUser(id, UserEdit { active: Some(false), ..UserEdit::default() }));
    w.ok(list(false));
    let mistake = run(&mut w, list(true));
    w.restart();
    w.ok(deactivation.clone());
    for repeat in [list(true), deactivation] {
        assert_eq!(w.ok(repeat), []);
    }
    revert(&mut w, mistake);
    assert!(w.state.users[&id].disabled);
    w.ok(list(false));
    assert!(!w.state.users[&id].disabled);
}

#[test]
fn a_revert_returns_no_role_that_a_sync_contradicts() {
    // The groups of bob and of a colleague, none of which is mirrored.
    for (own, other, expected) in [
        ("admins", "admins", Role::Tenantadmin),
        ("sales", "admins", Role::Basic),
        ("sales", "sales", Role::Basic),
        ("it", "admins", Role::Basic),
    ] {
        let list = |own: &str, other: &str| {
            let entry = |name: &str, group: &str| json!({"externalName": name, "externalId": name, "groups": [group]});
            sync(json!([entry("bob", own), entry("eve", other)]))
        };
        let mut w = given();
        w.ok(create_in(tenant(1), 1, json!({"roles": ["tenantadmin=admins", "member=it"]})));
        w.ok(login(1, "bob", "bob", Some(&["admins"])));
        w.ok(list("admins", "admins"));
        let id = w.state.user_by_identity(provider(1), "bob").unwrap().id;
        let demotion = UserCommand::Role { tenant: tenant(1), id, role: "basic".into() };
        let mistake = run(&mut w, Command::User(demotion));
        w.ok(list(own, other));
        w.restart();
        assert_eq!(w.ok(list(own, other)), []);

        revert(&mut w, mistake);
        assert_eq!(w.state.users[&id].role, expected, "{own} {other}");
        w.ok(list("admins", other));
        assert_eq!(w.state.users[&id].role, Role::Tenantadmin, "{own} {other}");
    }
}

#[test]
fn a_revert_disables_a_user_again() {
    for index in 0..2 {
        let (mut w, id) = released();
        w.raise_level();
        let command =
            Command::User(UserCommand::Disable { tenant: tenant(1), id, tokens: Vec::new() });
        let disablings = [(); 2].map(|()| run(&mut w, command.clone()));
        let mut removals = Vec::from(disablings.map(|it| revert(&mut w, it)));
        assert!(!w.state.users[&id].disabled);
        revert(&mut w, removals.remove(index));
        assert!(w.state.users[&id].disabled, "{index}");
    }
}
