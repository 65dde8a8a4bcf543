//! Tests of diff, change sets and revert.

use super::*;
use crate::change::{ChangeCommand, Origin};
use crate::generator::{Generator, KINDS, check_invariants};
use crate::group::GroupCommand;
use crate::id::{Epoch, GroupId, RouteId, Seq, TenantId};
use crate::machine::{Context, StateMachine as _};
use crate::node::NodeCommand;
use crate::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::policy::names::Names;
use crate::route::RouteCommand;
use crate::sync::network_map::node_view;
use crate::testing::fleet::{fleet, group_of, leave, machine_with_token, token_with, update};
use crate::testing::policy::{set_rules, set_ssh_rules};
use crate::testing::saved;
use crate::testing::{World, given, machine, node, node_create, tenant, token, user, user_create};
use crate::user::UserCommand;
use crate::{Actor, Command, Rejection, Rules, State};
use cvlan_proto::v1;
use serde_json::json;
use std::collections::BTreeSet;
use uuid::Uuid;

const GROUP: GroupId = GroupId(Uuid::from_u128(0x8001));
pub(super) const COMMAND: RevertScope = RevertScope::Command { force: false };

fn context(w: &World) -> Context {
    let (next_seq, time_ms, level) = (Seq(w.seq + 1), w.now_ms, Rules::LEVEL);
    let epoch = Epoch([1; 16]);
    Context { epoch, next_seq, time_ms, clock_ms: time_ms, level, supported_level: level }
}

pub(super) fn apply_as(
    w: &mut World,
    actor: Actor,
    tenant: TenantId,
    plan: &Plan,
) -> Result<(), Rejection> {
    let (origin, set) = (Origin::RevertTo(Seq(1)), plan.to_set());
    w.when(actor, Command::Change(ChangeCommand::Apply { tenant, origin, set })).map(drop)
}

pub(super) fn plan(w: &World, wanted: Vec<v1::ResourceChange>, scope: RevertScope) -> Plan {
    plan_revert(
        &w.state,
        &context(w),
        tenant(1),
        wanted,
        scope,
        &crate::settings::Intent::naming_all(),
    )
    .unwrap()
}

/// Executes the revert, and returns its notes as `name field code`.
pub(super) fn revert(
    w: &mut World,
    wanted: Vec<v1::ResourceChange>,
    scope: RevertScope,
) -> Vec<String> {
    let plan = plan(w, wanted, scope);
    apply_as(w, Actor::System, tenant(1), &plan).unwrap();
    check_invariants(&w.state).unwrap();
    let line = |note: &v1::ChangeNote| format!("{} {} {}", note.name, note.field, note.code);
    plan.notes.iter().map(line).collect()
}

/// Executes the commands, and returns the change set that undoes them.
pub(super) fn undo_of(
    w: &mut World,
    commands: impl IntoIterator<Item = Command>,
) -> Vec<v1::ResourceChange> {
    let before = w.state.clone();
    let events: Vec<_> = commands.into_iter().flat_map(|command| w.ok(command)).collect();
    let undo = diff(&w.state, &before, tenant(1));
    assert_eq!(diff_events(&w.state, &before, tenant(1), &events), undo);
    undo
}

/// The difference between the states, one line for each field.
pub(super) fn lines(before: &State, after: &State) -> Vec<String> {
    let names = SettingNames { states: &[after, before], tenant: tenant(1), shows_users: true };
    let mut lines = Vec::new();
    for change in diff(before, after, tenant(1)).iter().map(|change| names.display(change)) {
        let v1::ResourceChange { action, kind, name, fields, .. } = change;
        for v1::FieldChange { field, before, after, .. } in fields {
            let (before, after) = (before.join(","), after.join(","));
            lines.push(format!("{action} {kind} {name} {field}: {before} > {after}"));
        }
    }
    lines
}

pub(super) fn edit(n: u128, name: Option<&str>, tags: Option<&[&str]>) -> Command {
    let tags = tags.map(|tags| tags.iter().map(|tag| (*tag).to_owned()).collect::<Vec<_>>().into());
    let request = v1::NodeUpdateRequest { name: name.map(Into::into), tags, ..Default::default() };
    Command::Node(NodeCommand::Change { tenant: tenant(1), id: node(n), request })
}

pub(super) fn delete(n: u128) -> Command {
    Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(n) })
}

fn set_rule(w: &World, ports: &str, from: &str) -> Command {
    set_named_rule(w, "app", ports, from)
}

fn set_named_rule(w: &World, name: &str, ports: &str, from: &str) -> Command {
    let rule = v1::PolicyRule {
        name: name.into(),
        allow: vec![ports.into()],
        from: vec![from.into()],
        to: vec!["node:db".into()],
        ..Default::default()
    };
    let request = v1::PolicyUpdateRequest { set_rules: vec![rule], ..Default::default() };
    let tenant_state = &w.state.tenants[&tenant(1)];
    let policy = tenant_state.policy();
    let names = Names { state: &w.state, tenant: tenant_state, policy: &policy, shows_users: true };
    let change = Draft::updated(&names, &request, 0).unwrap().change(&policy).unwrap();
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: Seq(u64::MAX), change })
}

/// The machine `web` (1), which is in the group `dev` and routes a subnet; the device `db` (2); and the rule `app`.
pub(super) fn network() -> World {
    let mut w = given();
    w.register(machine(1)).unwrap();
    w.ok(node_create(1, 1, 2, "db"));
    let (tenant, nodes) = (tenant(1), vec![node(1).text()]);
    let request = v1::GroupCreateRequest { name: "dev".into(), nodes, ..Default::default() };
    w.ok(Command::Group(GroupCommand::Create { tenant, id: GROUP, request }));
    let (prefix, via) = ("192.168.1.0/24".to_owned(), node(1).text());
    let request = v1::RouteCreateRequest { prefix, via, ..Default::default() };
    w.ok(Command::Route(RouteCommand::Create { tenant, id: RouteId(GROUP.0), request }));
    w.ok(set_rule(&w, "tcp/5432", "group:dev"));
    w
}

#[test]
fn tag_owners_are_compared_and_reverted() {
    let mut w = network();
    let set = |w: &World, tag: &str| {
        let owners = vec![format!("group:{GROUP}")];
        let items = vec![v1::PolicyTagOwner { name: tag.into(), owners }];
        let tag_owners = Some(Box::new(v1::PolicyTagOwners { items }));
        let change = v1::PolicyChanged { tag_owners, ..Default::default() };
        Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: Seq(w.seq), change })
    };
    w.ok(set(&w, "ci"));
    let (before, command) = (w.state.clone(), set(&w, "db"));
    let undo = undo_of(&mut w, [command]);
    let expected =
        ["delete tag_owners ci owners: group:dev > ", "create tag_owners db owners:  > group:dev"];
    assert_eq!(lines(&before, &w.state), expected);
    assert!(revert(&mut w, undo, COMMAND).is_empty());
    assert!(lines(&before, &w.state).is_empty());
}

#[test]
fn diff_shows_values_before_and_after_with_names() {
    let mut w = network();
    let before = w.state.clone();
    w.ok(set_rule(&w, "all", "any"));
    w.ok(edit(1, None, Some(&["a", "c"])));
    let request = v1::GroupUpdateRequest { add_nodes: vec![node(2).text()], ..Default::default() };
    w.ok(Command::Group(GroupCommand::Update { tenant: tenant(1), id: GROUP, request }));
    let expected = [
        "update node web tags: b > c",
        "update group dev nodes:  > db",
        "update rule app allow: tcp/5432 > all",
        "update rule app from: group:dev > any",
    ];
    assert_eq!(lines(&before, &w.state), expected);
    assert_eq!(diff(&before, &w.state, tenant(2)), []);
}

#[test]
fn a_restored_machine_has_its_identity_groups_and_routes() {
    let mut w = network();
    let (before, from) = (w.state.clone(), Seq(w.seq));
    w.ok(delete(1));
    w.now_ms += 1_000;
    let wanted = diff(&w.state, &before, tenant(1));
    let wanted = select_resource(wanted, ResourceKind::Node, &node(1).text());
    let notes = revert(&mut w, wanted, RevertScope::Resource { prune: false });
    assert_eq!(notes, ["web  restart_agent"]);
    assert_eq!(lines(&before, &w.state), [""; 0]);
    let [old, new] = [&before, &w.state].map(|state| state.node_find(node(1)).unwrap().1);
    let identity =
        |node: &crate::node::Node| (node.wg_key, node.enrolment.clone(), node.created_ms);
    assert_eq!(identity(new), identity(old));
    assert_eq!(w.state.tenants[&tenant(1)].tokens[&token(1)].uses, 1);

    // A peer that missed both the deletion and the restore keeps the machine.
    let changes = node_view(&w.state, node(2)).unwrap().changes(from, true);
    assert_eq!((changes.upserts.len(), changes.removed), (1, vec![]));
}

#[test]
fn a_restored_node_yields_its_address_but_not_its_name() {
    for (name, expected) in [("new", "db ipv4 address_changed"), ("db", "db  node_exists")] {
        let mut w = network();
        let undo = undo_of(&mut w, [delete(2)]);
        w.now_ms += 3_600_000;
        w.ok(node_create(1, 1, 3, name));
        assert_eq!(revert(&mut w, undo, COMMAND).first().unwrap(), expected);
        assert_eq!(w.state.node_find(node(2)).is_some(), name == "new");
    }
}

#[test]
fn a_field_that_changed_again_stays_unless_forced() {
    let mut w = network();
    let before = w.state.clone();
    let widen = set_rule(&w, "all", "any");
    let undo = undo_of(&mut w, [edit(2, Some("db2"), Some(&["x"])), widen]);
    w.ok(edit(2, Some("db"), Some(&["x", "y"])));
    w.ok(set_rule(&w, "tcp/80", "any"));
    w.ok(edit(2, Some("db3"), None));
    let notes = revert(&mut w, undo.clone(), COMMAND);
    assert_eq!(notes, ["db name changed_since", "app allow changed_since"]);
    let expected = [
        "update node db3 name: db > db3",
        "update node db3 tags:  > y",
        "update rule app allow: tcp/5432 > tcp/80",
        "update rule app from: group:dev > any",
    ];
    assert_eq!(lines(&before, &w.state), expected);
    assert_eq!(revert(&mut w, undo, RevertScope::Command { force: true }), [""; 0]);
    assert_eq!(lines(&before, &w.state), ["update node db tags:  > y"]);
}

#[test]
fn a_revert_changes_all_rules_of_a_command_or_none() {
    let mut w = network();
    let before = w.state.clone();
    w.ok(set_rule(&w, "all", "any"));
    w.ok(set_named_rule(&w, "other", "tcp/22", "any"));
    let undo = diff(&w.state, &before, tenant(1));
    w.ok(set_rule(&w, "tcp/80", "any"));
    let edited = w.state.clone();
    let notes = revert(&mut w, undo, COMMAND);
    assert_eq!(notes, ["app allow changed_since", "other  changed_since"]);
    assert_eq!(lines(&edited, &w.state), [""; 0]);
}

#[test]
fn a_timer_yields_to_the_revocation_of_its_author() {
    let mut w = network();
    w.ok(user_create(Some(1), 1, "ann", "member"));
    let (tenant, status) = (tenant(1), Some("disabled".to_owned()));
    let disable = Command::Node(NodeCommand::Update { tenant, id: node(1), name: None, status });
    for command in [disable, delete(2)] {
        let timed = ChangeCommand::Pending { within_s: 60, command: Box::new(command) };
        w.when(Actor::User(user(1), "ann".into()), Command::Change(timed)).unwrap();
    }
    w.ok(Command::User(UserCommand::Delete { tenant, id: user(1) }));
    let revoked = w.state.clone();
    w.now_ms += 60_000;
    for _ in 0..2 {
        w.ok(Command::Change(ChangeCommand::Expire { tenant }));
    }
    assert!(w.state.tenants[&tenant].pending_changes.is_empty());
    assert_eq!(lines(&revoked, &w.state), [""; 0]);
}

#[test]
fn a_name_in_use_does_not_block_the_other_fields() {
    let mut w = network();
    let undo = undo_of(&mut w, [edit(2, Some("db2"), Some(&["x"]))]);
    w.ok(node_create(1, 1, 3, "db"));
    assert_eq!(revert(&mut w, undo, COMMAND), ["db name node_exists"]);
    let db = w.state.node_find(node(2)).unwrap().1;
    assert_eq!((&*db.name, db.tags.len()), ("db2", 0));
}

#[test]
fn names_can_be_swapped() {
    let mut w = network();
    let before = w.state.clone();
    let swap = [edit(1, Some("t"), None), edit(2, Some("web"), None), edit(1, Some("db"), None)];
    let undo = undo_of(&mut w, swap);
    assert_eq!(revert(&mut w, undo, COMMAND), [""; 0]);
    assert_eq!(lines(&before, &w.state), [""; 0]);
}

#[test]
fn a_stale_or_repeated_plan_changes_nothing() {
    let mut w = network();
    let undo = undo_of(&mut w, [edit(1, Some("web2"), None), edit(2, None, Some(&["x"]))]);
    let plan = plan(&w, undo, COMMAND);
    w.ok(edit(1, Some("web3"), None));
    let rejection = apply_as(&mut w, Actor::System, tenant(1), &plan).unwrap_err();
    assert_eq!(rejection.code, "change_conflict");
    assert!(rejection.detail.contains(&format!("last event: {}", w.seq)), "{rejection}");
    w.ok(edit(1, Some("web2"), None));
    apply_as(&mut w, Actor::System, tenant(1), &plan).unwrap();
    let repeated = apply_as(&mut w, Actor::System, tenant(1), &plan);
    assert_eq!(repeated.unwrap_err().code, "change_conflict");
}

#[test]
fn a_change_set_needs_the_right_to_make_each_change() {
    let mut w = network();
    w.ok(user_create(Some(1), 1, "ann", "tenantadmin"));
    let role = "member".to_owned();
    let demote = Command::User(UserCommand::Role { tenant: tenant(1), id: user(1), role });
    w.ok(user_create(Some(1), 2, "bob", "tenantadmin"));
    w.ok(user_create(Some(2), 3, "eve", "tenantadmin"));
    let undo = undo_of(&mut w, [demote]);
    let plan = plan(&w, undo, COMMAND);
    let kinds = [1, 3, 2].map(|n| {
        let result = apply_as(&mut w, Actor::User(user(n), String::new()), tenant(1), &plan);
        result.err().map(|rejection| rejection.kind)
    });
    use crate::rejection::Kind::{Forbidden, NotFound};
    assert_eq!(kinds, [Some(Forbidden), Some(NotFound), None]);
}

/// Returns the number of changes that the page did not format.
fn check_first_page(before: &State, after: &State, tenant: TenantId) -> usize {
    let all = diff(before, after, tenant);
    let (page, omitted) = diff_first_nodes(before, after, tenant, |_| true, 2);
    assert_eq!(page.len() + omitted, all.len());

    let [page, all] = [page, all].map(|changes| {
        Vec::from_iter(
            changes.into_iter().filter(|it| it.kind == "node" && !is_read_only(it)).take(2),
        )
    });
    assert_eq!(page, all);
    omitted
}

/// After a revert to a moment, every remaining difference from that moment is named in a note.
#[test]
fn a_revert_to_a_moment_restores_everything_that_it_does_not_name_in_soak() {
    let mut restored = BTreeSet::new();
    let mut omitted = 0;
    let seeds = if std::env::var_os("CVLAN_SOAK").is_some() { 1_000 } else { 40 };
    for seed in 0..seeds {
        let mut w = World {
            events: Default::default(),
            state: State::default(),
            seq: 0,
            now_ms: 1 << 40,
            clock_ms: None,
            level: crate::rules::LEVEL_10,
        };
        let mut generator = Generator::new(seed);
        generator.weights[KINDS.len() - 1] = 60;
        generator.set_weight("lifecycle", if seed % 3 == 0 { 60 } else { 0 });
        generator.set_weight("dns", if seed % 4 == 1 { 80 } else { 0 });
        w.ok(generator.bootstrap().command);
        let mut advance = |w: &mut World, steps| {
            for _ in 0..steps {
                w.now_ms += 5_000;
                let (_, command) = generator.next(&w.state);
                let _ = w.when_meta(command.meta, command.command);
            }
        };
        advance(&mut w, 200);
        let then = w.state.clone();
        advance(&mut w, 20 + seed % 5 * 40);
        let tenants = then.tenants.keys().filter(|id| w.state.tenants.contains_key(*id));
        for id in tenants.copied().collect::<Vec<_>>() {
            omitted += check_first_page(&then, &w.state, id);
            let (now, scope) = (w.state.clone(), RevertScope::Tenant { prune: true });
            let plan = plan_revert(
                &now,
                &context(&w),
                id,
                diff(&now, &then, id),
                scope,
                &crate::settings::Intent::naming_all(),
            )
            .unwrap();
            apply_as(&mut w, Actor::System, id, &plan).unwrap_or_else(|e| panic!("{seed}: {e}"));
            let fields = |changes: Vec<v1::ResourceChange>| -> Vec<_> {
                changes.into_iter().map(|it| (it.id, it.action, it.fields)).collect()
            };
            assert_eq!(fields(diff(&now, &w.state, id)), fields(plan.items.clone()), "{seed}");
            for left in diff(&w.state, &then, id) {
                let is_named = plan.notes.iter().any(|note| note.id == left.id);
                assert!(is_named || is_out_of_scope(&left), "{seed}: {left:?}\n{:?}", plan.notes);
            }
            restored.extend(plan.items.iter().map(|it| format!("{} {}", it.action, it.kind)));
        }
        check_invariants(&w.state).unwrap_or_else(|fault| panic!("{seed}: {fault}"));
        assert_eq!(saved(&Rules::load(&saved(&w.state)).unwrap()), saved(&w.state), "{seed}");
    }
    for kind in ["cvlan", "node", "group", "route", "rule", "name"] {
        for action in ["update", "delete"].into_iter().chain((kind != "cvlan").then_some("create"))
        {
            assert!(restored.contains(&format!("{action} {kind}")), "only {restored:?}");
        }
    }
    assert!(omitted > 0);
}

/// Accounts, ephemeral nodes, and routes that await approval.
fn is_out_of_scope(change: &v1::ResourceChange) -> bool {
    let is_unapproved = |field: &v1::FieldChange| {
        field.field == "approved" && [&field.before[..], &field.after].concat() == ["false"]
    };
    let is_ephemeral = change.fields.iter().any(|field| field.field == "ephemeral");
    ["user", "token", "api_key"].contains(&&*change.kind)
        || is_ephemeral
        || change.fields.iter().any(is_unapproved)
}

const TENANT: RevertScope = RevertScope::Tenant { prune: true };

#[test]
fn a_revert_names_the_later_owner_of_a_restored_node() {
    let mut w = given();
    w.ok(user_create(Some(1), 1, "ann", "basic"));
    w.ok(node_create(1, 1, 2, "db"));
    let then = w.state.clone();
    w.ok(update(2, json!({"owner": "ann"})));
    w.ok(Command::User(UserCommand::Disable { tenant: tenant(1), id: user(1), tokens: vec![] }));
    w.ok(delete(2));
    let wanted = diff(&w.state, &then, tenant(1));
    assert_eq!(revert(&mut w, wanted, TENANT), ["db owner not_restorable", "ann  kept"]);
    assert_eq!(w.stored_node(2).status, crate::state::Status::OwnerDisabled);
}

#[test]
fn a_revert_neither_restores_nor_deletes_an_ephemeral_node() {
    let mut w = fleet();
    let then = w.state.clone();
    let undo = undo_of(&mut w, [leave(3, 3)]);
    assert!(!diff(&then, &w.state, tenant(1)).iter().any(is_revertible));
    assert_eq!(revert(&mut w, undo, COMMAND), ["job  not_restorable"]);
    w.admit(4, json!({"ephemeral": true}));
    let plan = plan(&w, diff(&w.state, &then, tenant(1)), TENANT);
    assert_eq!((plan.items, plan.notes), (vec![], vec![]));
}

#[test]
fn a_rollback_deletes_a_group_that_an_ephemeral_node_has_left() {
    let mut w = fleet();
    let command = Box::new(group_of(&[1, 3]));
    w.ok(Command::Change(ChangeCommand::Pending { within_s: 60, command }));
    w.ok(leave(3, 3));
    w.now_ms += 60_000;
    w.ok(Command::Change(ChangeCommand::Expire { tenant: tenant(1) }));
    assert!(w.state.tenants[&tenant(1)].groups.is_empty());
}

#[test]
fn a_rollback_restores_an_address_although_nodes_joined_after_its_quarantine() {
    let mut w = fleet();
    let command = Box::new(update(1, json!({"address": "10.0.0.9"})));
    w.ok(Command::Change(ChangeCommand::Pending { within_s: 3_000, command }));
    w.now_ms += 3_000_000;
    w.admit(4, json!({"ephemeral": true}));
    w.ok(Command::Change(ChangeCommand::Expire { tenant: tenant(1) }));
    assert_eq!([1, 4].map(|n| w.stored_node(n).ipv4.to_string()), ["10.0.0.2", "10.0.0.4"]);
}

#[test]
fn a_revert_never_restores_the_keys_of_a_replaced_machine() {
    let mut w = fleet();
    let then = w.state.clone();
    w.admit(4, json!({"node": "web"}));
    let wanted = diff(&w.state, &then, tenant(1));
    assert_eq!(revert(&mut w, wanted, TENANT), ["web replacedByToken not_restorable"]);
    let undo = undo_of(&mut w, [delete(1)]);
    w.restart();
    let wanted = diff(&w.state, &then, tenant(1));
    assert_eq!(revert(&mut w, wanted, TENANT), ["web  not_restorable"]);
    assert_eq!(revert(&mut w, undo, COMMAND), ["web  restart_agent"]);
    assert_eq!(w.stored_node(1).wg_key, [4; 32]);
}

#[test]
fn a_revert_swaps_addresses_back() {
    let mut w = fleet();
    let before = w.state.clone();
    let moves = [(1, "10.0.0.9"), (3, "10.0.0.2"), (1, "10.0.0.3"), (1, "fd00::9")];
    let undo = undo_of(&mut w, moves.map(|(n, address)| update(n, json!({"address": address}))));
    let expected = [
        "update node job ipv4: 10.0.0.3 > 10.0.0.2",
        "update node web ipv4: 10.0.0.2 > 10.0.0.3",
        "update node web ipv6: fd00::2 > fd00::9",
    ];
    assert_eq!(lines(&before, &w.state), expected);
    assert_eq!(revert(&mut w, undo, COMMAND), [""; 0]);
    assert_eq!(lines(&before, &w.state), [""; 0]);
}

#[test]
fn a_restore_loses_the_events_whose_undoing_gives_access_in_the_newest_state() {
    let mut w = given();
    w.ok(node_create(1, 1, 1, "laptop"));
    w.ok(update(1, json!({"tags": ["ops"]})));
    let backup = w.state.clone();
    let first = w.events.len();

    let within = "within-cvlan allow all from any to same-cvlan";
    // The tag restricts nothing until the deny follows.
    let quarantine = w.ok(update(1, json!({"tags": ["ops", "held"]})))[0].seq;
    w.ok(update(1, json!({"tags": ["held"]})));
    w.ok(update(1, json!({"tags": ["ops", "held", "new"]})));
    let deny = set_rules(&mut w, &[within, "held deny all from tag:held to any"]);
    set_rules(
        &mut w,
        &[within, "held deny all from tag:held to any", "web allow tcp/80 from any to any"],
    );

    let mut lost = LostRestrictions::new(&w.state, &backup);
    let mut state = backup;
    for event in w.events.iter().skip(first) {
        let before = state.clone();
        Rules::apply(&mut state, event);
        lost.observe(&before, event, &state);
    }
    assert_eq!(lost.events(), [quarantine, deny].into());
}

#[test]
fn a_restore_revives_the_token_that_a_revoked_machine_used_after_the_backup() {
    let mut w = given();
    w.admit(3, json!({}));
    for n in 4..=6 {
        w.ok(token_with(n, json!({})));
    }
    let backup = w.state.clone();
    for n in 4..=6 {
        w.register(machine_with_token(n)).unwrap();
    }
    w.admit(7, json!({}));
    let request = serde_json::from_value(json!({"delete": true, "lost": true})).unwrap();
    let ids = [3, 4, 7].map(node).into();
    w.ok(Command::Node(NodeCommand::BulkChange { tenant: tenant(1), ids, request }));
    w.ok(update(5, json!({"status": "disabled"})));
    assert_eq!(revived_tokens(&w.state, &backup), [4, 5].map(|n| (tenant(1), token(n))).into());

    w.state = backup;
    assert!(w.register(machine_with_token(4)).is_ok(), "the restore admits the lost machine");
}

#[test]
fn a_rollback_restores_the_deletion_that_its_change_undid() {
    let request = serde_json::from_value(json!({"delete": true, "lost": true})).unwrap();
    let lose = NodeCommand::BulkChange { tenant: tenant(1), ids: vec![node(1)], request };
    for deletion in [delete(1), Command::Node(lose)] {
        for origin in [Origin::Apply, Origin::RevertTo(Seq(1))] {
            let mut w = given();
            w.ok(user_create(Some(1), 1, "ann", "tenantadmin"));
            w.ok(node_create(1, 1, 1, "phone"));
            let wg_key = w.stored_node(1).wg_key;
            let undo = undo_of(&mut w, [deletion.clone()]);
            let entry = |w: &World| w.first_tenant().ledger.of_wg_key(&wg_key).cloned();
            let deleted = entry(&w);

            let tenant = tenant(1);
            let set = plan(&w, undo, COMMAND).to_set();
            let command = Command::Change(ChangeCommand::Apply { tenant, origin, set }).into();
            let ann = || Actor::User(user(1), "ann".into());
            let pending = ChangeCommand::Pending { within_s: 60, command };
            w.when(ann(), Command::Change(pending)).unwrap();
            assert_eq!(entry(&w), None);
            w.restart();

            let id = w.first_tenant().pending_changes[0].id;
            w.when(ann(), Command::Change(ChangeCommand::Rollback { tenant, id })).unwrap();
            assert_eq!(entry(&w), deleted, "{origin:?} after {deletion:?}");
        }
    }
}

#[test]
fn an_ssh_rule_is_reverted_as_a_whole() {
    let mut w = network();
    set_ssh_rules(&mut w, &["ops as deploy from any to node:db"]);
    let before = w.state.clone();
    set_ssh_rules(&mut w, &["ops as admin from group:dev to node:db check 1h"]);
    let expected = ["from: any > group:dev", "as: deploy > admin", "check:  > 1h"];
    assert_eq!(lines(&before, &w.state), expected.map(|it| format!("update ssh_rule ops {it}")));
    let undo = diff(&w.state, &before, tenant(1));

    // Half of the revert would give root to every node.
    set_ssh_rules(&mut w, &["ops as root from group:dev to node:db check 1h"]);
    assert_eq!(plan(&w, undo.clone(), COMMAND).items, []);
    revert(&mut w, undo, RevertScope::Command { force: true });
    assert_eq!(diff(&w.state, &before, tenant(1)), []);
}
