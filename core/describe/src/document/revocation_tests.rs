//! Which files undo a revocation, and what the others report.

use super::tests::{Documents as _, key, office, request};
use cvlan_core::change::LedgerGap;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::id::Seq;
use cvlan_core::node::{IssueConfig, NodeCommand};
use cvlan_core::rules::{LEVEL_8, LEVEL_9, LedgerReplay};
use cvlan_core::settings::{Intent, RevertScope, diff, diff_events, plan_revert};
use cvlan_core::state::Status;
use cvlan_core::testing::fleet::{delete, group_of, update};
use cvlan_core::testing::{
    World, cvlan_create, given, given_at, machine, node, node_create, tenant, user,
};
use cvlan_core::user::UserCommand;
use cvlan_core::{Actor, Command};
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
/// The file removes its own revocation, and another one stays.
const OUTLASTED: [&str; 2] = ["revocation_kept node web", "update node web"];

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
fn a_file_undoes_only_the_revocation_that_it_made() {
    for (is_made_by_hand, expected) in [(false, &ENABLED[..]), (true, &OUTLASTED)] {
        let mut w = office();
        let stale = w.exported();
        if is_made_by_hand {
            w.ok(update(1, json!({"status": "disabled"})));
        }
        w.apply_document(&status("disabled"));
        w.restart();
        let kept = vec!["revocation_kept node web"; 1 + usize::from(is_made_by_hand)];
        assert_eq!(w.apply_document(&of(&stale)), kept);
        assert_eq!(w.apply_document(&status("active")), expected);
        assert_eq!(w.stored_node(1).status == Status::Disabled, is_made_by_hand);
    }
}

#[test]
fn a_note_has_the_line_to_add_and_shows_the_author_only_with_users() {
    let mut w = office();
    let ann = Actor::User(user(1), "ann".to_owned());
    let event = w.when(ann, update(1, json!({"status": "disabled"}))).unwrap()[0].seq;
    let hint = format!(
        "to undo this revocation, add `seen: {event}` to the node or user in the settings file"
    );
    for (shows_users, author) in [(true, " by ann"), (false, "")] {
        let notes = w.plan(tenant(1), &status("active"), shows_users).unwrap().notes;
        assert_eq!(
            notes[0].detail,
            format!(
                "another change disabled the node, so it stays disabled; event {event}{author}; {hint}"
            )
        );
    }
    let edited = request(json!({"nodes": {"net/web": {"status": "active", "seen": event}}}), &[]);
    assert_eq!(w.apply_document(&edited), ENABLED);
}

#[test]
fn seen_names_only_its_own_revocation() {
    let mut w = office();
    let [theft, maintenance] =
        [(); 2].map(|()| w.ok(update(1, json!({"status": "disabled"})))[0].seq);
    let notes = w.plan(tenant(1), &status("active"), true).unwrap().notes;
    assert!(
        notes[0].detail.contains(&format!("`seen: {maintenance}, alsoSeen: [{theft}]`")),
        "{notes:?}"
    );

    let seeing =
        |event| request(json!({"nodes": {"net/web": {"status": "active", "seen": event}}}), &[]);
    assert_eq!(w.apply_document(&seeing(maintenance)), OUTLASTED);
    assert_eq!(w.stored_node(1).status, Status::Disabled);
    assert_eq!(w.apply_document(&seeing(theft)), ENABLED);
}

#[test]
fn a_moved_device_stays_disabled_and_escapes_no_edit() {
    let mut w = office();
    w.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
    let nodes = json!({"net/web": {}, "net/printer": {}, "lab/tv": {"key": w.exported().nodes["net/tv"].key, "status": "active", "tags": []}});
    let moved = request(json!({"nodes": nodes}), &["nodes"]);
    let edit = w.seq + 1;
    w.ok(update(3, json!({"status": "disabled", "tags": ["held"]})));

    assert!(w.drift(&moved).contains(&edit));
    let kept = "revocation_kept node tv";
    assert_eq!(w.apply_document(&moved), ["create node tv", "delete node tv", kept]);
    assert_eq!(w.apply_document(&moved), [kept]);
}

#[test]
fn the_leader_refuses_a_set_that_does_not_list_the_revocation_of_a_key() {
    let mut w = office();
    w.ok(cvlan_create(1, 11, "lab", "10.1.0.0/24", ""));
    let nodes = json!({"net/printer": {}, "lab/tv": {"key": w.exported().nodes["net/tv"].key, "status": "disabled"}});
    w.ok(update(3, json!({"status": "disabled"})));
    let mut set =
        w.plan(tenant(1), &request(json!({"nodes": nodes}), &["nodes"]), true).unwrap().to_set();
    let created = set.items.iter_mut().find(|it| it.action == "create").unwrap();
    created.fields.retain(|it| it.field != "status");
    let apply = ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set };
    assert_eq!(w.code(Command::Change(apply)), "change_conflict");
}

/// Sets one allow rule for each list of ports, as `policy allow` does.
fn allow_by_hand(w: &mut World, edits: &[&[&str]]) {
    for ports in edits {
        let set = w.plan(tenant(1), &allowing(ports), true).unwrap().to_set();
        let origin = Origin::RevertTo(Default::default());
        w.ok(Command::Change(ChangeCommand::Apply {
            tenant: tenant(1),
            origin,
            set: v1::ChangeSet { basis: None, ..set },
        }));
    }
}

/// No node has the tag, so only a later one could gain access.
fn allowing(ports: &[&str]) -> v1::ApplyRequest {
    let rule = json!({"name": "ci", "allow": ports, "from": ["tag:ci"], "to": ["any"]});
    let rules = Vec::from_iter((!ports.is_empty()).then_some(rule));
    request(json!({"policy": {"rules": rules}}), &[])
}

#[test]
fn the_rollback_of_a_file_restores_the_edit_that_it_overwrote() {
    let mut w = office();
    allow_by_hand(&mut w, &[&["tcp/22", "tcp/80"], &["tcp/80"]]);
    let mut file = allowing(&["tcp/22", "tcp/80"]);
    let tagged = request(json!({"nodes": {"net/tv": {"tags": ["ci"]}}}), &[]);
    file.settings.as_mut().unwrap().nodes = tagged.settings.unwrap().nodes;

    let set = w.plan(tenant(1), &file, true).unwrap().to_set();
    let apply = ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set };
    let id = w.seq + 1;
    w.ok(Command::Change(ChangeCommand::Pending {
        within_s: 10,
        command: Command::Change(apply).into(),
    }));
    w.restart();
    w.ok(Command::Change(ChangeCommand::Rollback { tenant: tenant(1), id }));

    assert_ne!(w.drift(&file), [0; 0]);
}

#[test]
fn the_rollback_of_a_file_restores_the_deletion_of_a_device() {
    let mut w = office();
    w.apply_document(&of(&w.exported()));
    let file = of(&w.exported());
    w.ok(delete(3));

    let set = w.plan(tenant(1), &file, true).unwrap().to_set();
    let apply = ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set };
    let id = w.seq + 1;
    w.ok(Command::Change(ChangeCommand::Pending {
        within_s: 10,
        command: Command::Change(apply).into(),
    }));
    w.ok(Command::Change(ChangeCommand::Rollback { tenant: tenant(1), id }));

    assert_ne!(w.drift(&file), [0; 0]);
}

#[test]
fn the_leader_completes_the_ledger_after_the_level_has_risen() {
    let mut w = given_at(LEVEL_8);
    w.ok(node_create(1, 1, 3, "tv"));
    w.ok(update(3, json!({"status": "disabled"})));
    w.ok(delete(3));
    allow_by_hand(&mut w, &[&["tcp/22"], &[]]);
    w.raise_level();
    w.complete_ledgers();
    w.restart();
    // As if the history were trimmed.
    w.events.clear();

    assert_ne!(w.drift(&allowing(&["tcp/22"])), [0; 0]);
    assert_eq!(w.code(node_create(1, 1, 3, "found")), "wg_key_revoked");
}

#[test]
fn a_replay_from_level_9_converts_the_restrictions_of_trimmed_history() {
    let mut w = given_at(LEVEL_9);
    allow_by_hand(&mut w, &[&["tcp/22", "tcp/80"], &["tcp/80"]]);
    let mut replay = LedgerReplay::new(w.state.clone(), LedgerGap::Entries);
    w.raise_level();
    replay.apply(w.events.last().unwrap());
    w.ok(replay.next_command(&w.state, tenant(1)).unwrap());

    assert_ne!(w.drift(&allowing(&["tcp/22"])), [0; 0]);
}

#[test]
fn an_administrator_who_repeats_a_files_revocation_makes_it_firm() {
    let mut w = office();
    w.apply_document(&status("disabled"));
    assert_eq!(w.ok(update(1, json!({"status": "disabled"}))).len(), 1);
    assert_eq!(w.apply_document(&status("active")), OUTLASTED);
    assert_eq!(w.stored_node(1).status, Status::Disabled);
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
fn a_machine_with_a_single_use_token_needs_no_acceptance() {
    let mut w = given();
    let file = request(json!({"nodes": {"net/web": {"tags": ["prod"]}}}), &[]);
    w.apply_document(&file);
    w.admit(5, json!({}));
    assert_eq!(w.apply_document(&file), ["update node web"]);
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
fn a_file_repeats_a_demotion_once_and_each_revert_removes_its_own() {
    for (role, order) in [("basic", [0, 1]), ("basic", [1, 0]), ("member", [0, 1])] {
        let mut w = office();
        w.ok(set_role("tenantadmin"));
        let file = request(json!({"users": {"ann": {"role": role}}}), &[]);
        let demotions = [false, true].map(|is_file| {
            let before = w.state.clone();
            if is_file {
                assert_eq!(w.apply_document(&of(&w.exported())), [""; 0]);
                assert_eq!(w.apply_document(&file)[0], "revocation_added user ann");
            } else {
                w.ok(set_role("basic"));
            }
            (w.seq, diff_events(&w.state, &before, tenant(1), &[w.events.last().unwrap().clone()]))
        });
        w.restart();
        w.apply_document(&file);
        assert_eq!(w.seq, demotions[1].0, "an unchanged file writes no event");

        for (index, expected) in order.into_iter().zip(["basic", "tenantadmin"]) {
            let (event, inverse) = demotions[index].clone();
            let intent = Intent { events: event..event + 1, ..Intent::default() };
            let scope = RevertScope::Command { force: false };
            let plan = plan_revert(&w.state, &w.context(), tenant(1), inverse, scope, &intent);
            let origin = Origin::RevertCommand(Seq(event));
            let set = plan.unwrap().to_set();
            w.ok(Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set }));
            assert_eq!(w.state.users[&user(1)].role.as_str(), expected, "{role} {order:?}");
        }
    }
}

#[test]
fn also_seen_takes_only_numbers() {
    for (section, name) in [("nodes", "net/web"), ("users", "ann")] {
        let file = json!({section: {name: {"alsoSeen": ["3", "x"]}}});
        office().assert_rejected_at(
            file,
            "settings_invalid",
            &format!("{section}.{name}.alsoSeen"),
        );
    }
}

#[test]
fn the_rollback_of_a_restore_brings_the_revocation_back() {
    for revoke in [vec![update(3, json!({"status": "disabled"})), delete(3)], vec![lose(3)]] {
        let mut w = office();
        let then = w.state.clone();
        revoke.into_iter().for_each(|command| drop(w.ok(command)));
        let restore = |w: &World, undoes_all| {
            let (wanted, scope) =
                (diff(&w.state, &then, tenant(1)), RevertScope::Resource { prune: false });
            let intent = Intent { undoes_all, ..Intent::default() };
            let plan = plan_revert(&w.state, &w.context(), tenant(1), wanted, scope, &intent);
            let (origin, set) = (Origin::RevertTo(Seq(1)), plan.unwrap().to_set());
            Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set })
        };
        let is_active = |w: &World| {
            w.first_tenant().nodes.get(&node(3)).is_some_and(|it| it.status == Status::Active)
        };

        let (id, command) = (w.seq + 1, restore(&w, true).into());
        w.ok(Command::Change(ChangeCommand::Pending { within_s: 10, command }));
        assert!(is_active(&w));
        w.restart();
        w.ok(Command::Change(ChangeCommand::Rollback { tenant: tenant(1), id }));
        w.ok(restore(&w, false));
        assert!(!is_active(&w));
    }
}
