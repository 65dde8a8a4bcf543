//! Ordinary sequences of commands and commits.

use crate::document::entries::{document_of, entries_of};
use crate::document::tests::{Documents as _, add_office, key, office, request};
use crate::document::{Author, PlanError, check_revert, plan};
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::group::GroupCommand;
use cvlan_core::id::Seq;
use cvlan_core::machine::{Context, StateMachine as _};
use cvlan_core::policy::PolicyCommand;
use cvlan_core::rng::Rng;
use cvlan_core::rules::{LEVEL_9, LEVEL_11, LEVEL_13, timestamp};
use cvlan_core::settings::{Lookup, diff};
use cvlan_core::testing::dns::rename_cvlan;
use cvlan_core::testing::fleet::{GROUP, delete, group_of, route_via, update};
use cvlan_core::testing::policy::{rule, set_disabled, update_command};
use cvlan_core::testing::{World, given_at, machine, node, node_create, own, tenant};
use cvlan_core::{Command, Meta, Rules};
use cvlan_proto::v1;
use serde_json::{Value, from_value, json};

pub(super) const SECTIONS: [&str; 5] = ["cvlans", "nodes", "groups", "routes", "names"];

pub(super) trait Pipeline {
    /// Plans and applies, with an API key if the request has `failOnDrift`. Returns the codes of the notes.
    fn run(&mut self, request: &v1::ApplyRequest) -> Result<Vec<String>, PlanError>;
}

impl Pipeline for World {
    fn run(&mut self, request: &v1::ApplyRequest) -> Result<Vec<String>, PlanError> {
        let state = self.planning_state(tenant(1));
        let context = Context { level: Rules::LEVEL, ..self.context() };
        let author = Author { shows_users: true, is_api_key: request.fail_on_drift() };
        let plan = plan(&state, &context, tenant(1), request, author, Rng(self.seq).uuid())?;
        let apply =
            ChangeCommand::Apply { tenant: tenant(1), origin: Origin::Apply, set: plan.to_set() };
        self.ok(Command::Change(apply));
        Ok(plan.notes.into_iter().map(|it| it.code).collect())
    }
}

pub(super) fn checked(files: &v1::Settings) -> v1::ApplyRequest {
    v1::ApplyRequest { fail_on_drift: Some(true), ..request(json!(files), &SECTIONS) }
}

/// The files after the user has copied the printed lines.
pub(super) fn with_lines(files: &v1::Settings, drift: &v1::Drift) -> v1::Settings {
    let mut entries = entries_of(files);
    for id in entries_of(drift.remove.as_ref().unwrap()).keys() {
        assert!(entries.remove(id).is_some(), "the files lack {id:?}");
    }
    entries.extend(entries_of(drift.put.as_ref().unwrap()));
    let mut files = document_of(entries).unwrap();
    files.policy.get_or_insert_default();
    files
}

/// A repository with these sections, and without --prune.
pub(super) fn repository(settings: Value) -> v1::ApplyRequest {
    v1::ApplyRequest { fail_on_drift: Some(true), ..request(settings, &[]) }
}

fn rules(texts: &[&str]) -> v1::ApplyRequest {
    repository(json!({"policy": {"rules": Vec::from_iter(texts.iter().map(|it| rule(it)))}}))
}

/// Runs a command, and returns its event.
pub(super) fn by_hand(w: &mut World, command: Command) -> u64 {
    let meta = Meta { reason: "incident".to_owned(), ..Meta::default() };
    w.when_meta(meta, command).unwrap()[0].seq
}

pub(super) fn edit_rules(w: &mut World, request: Value) -> u64 {
    let command = update_command(w, &from_value(request).unwrap()).unwrap();
    by_hand(w, command)
}

pub(super) fn set_rule(w: &mut World, text: &str) -> u64 {
    edit_rules(w, json!({"setRules": [rule(text)]}))
}

/// The events that stop the run.
#[track_caller]
pub(super) fn drift(w: &mut World, request: &v1::ApplyRequest) -> Vec<u64> {
    match w.run(request) {
        Ok(_) => Vec::new(),
        Err(error) => {
            error.drift.expect(&error.rejection.detail).edits.iter().map(|it| it.event).collect()
        }
    }
}

pub(super) fn overwriting(events: &[u64], request: &v1::ApplyRequest) -> v1::ApplyRequest {
    let events = Vec::from_iter(events.iter().map(u64::to_string));
    v1::ApplyRequest { overwrite: Some(events.into()), ..request.clone() }
}

pub(super) const NONE: [u64; 0] = [];
const SSH: &str = "ssh allow tcp/22 from any to tag:web";
const CLOSED: &str = "closed deny all from tag:guest to any";

fn with_rules() -> World {
    let mut w = office();
    w.run(&rules(&[SSH, CLOSED])).unwrap();
    w
}

#[test]
fn only_the_named_edits_are_overwritten() {
    let mut w = with_rules();
    let files = rules(&[SSH, CLOSED]);
    let first = set_rule(&mut w, "ssh allow tcp/22,tcp/80 from any to tag:web");
    let second = set_rule(&mut w, "ssh allow tcp/22,tcp/80,tcp/443 from any to tag:web");
    let other = set_rule(&mut w, "quarantine deny all from node:tv to any");
    w.restart();
    assert_eq!(drift(&mut w, &files), [first, second, other]);
    assert_eq!(drift(&mut w, &overwriting(&[second, 9_999], &files)), [first, other]);
    assert_eq!(w.run(&overwriting(&[first, second, other], &files)).unwrap(), [""; 0]);
    assert_eq!(drift(&mut w, &rules(&["ssh allow tcp/23 from any to tag:web"])), NONE);
}

#[test]
fn edits_that_cancel_each_other_are_no_drift() {
    let mut w = with_rules();
    set_rule(&mut w, "try allow tcp/8080 from any to any");
    edit_rules(&mut w, json!({"removeRules": ["try", "ssh"]}));
    set_rule(&mut w, "ssh allow tcp/23 from any to tag:web");
    set_rule(&mut w, SSH);
    for is_disabled in [true, false] {
        w.ok(set_disabled(&w, "closed", is_disabled));
    }
    assert_eq!(drift(&mut w, &rules(&["try allow tcp/8080 from any to any"])), NONE);
}

#[test]
fn the_order_of_a_list_is_no_drift() {
    let mut w = with_rules();
    set_rule(&mut w, "ssh allow tcp/22,tcp/80 from any to tag:web");
    assert_eq!(drift(&mut w, &rules(&["ssh allow tcp/80,tcp/22 from any to tag:web"])), NONE);
}

#[test]
fn a_rule_does_not_follow_a_name_to_another_node() {
    let mut w = office();
    let files = rules(&["print allow tcp/631 from any to node:printer"]);
    w.run(&files).unwrap();
    let event = by_hand(&mut w, update(2, json!({"name": "old"})));
    w.ok(node_create(1, 1, 9, "printer"));
    assert_eq!(drift(&mut w, &files), [event]);
    assert_eq!(drift(&mut w, &overwriting(&[event], &files)), NONE);
    assert_eq!(drift(&mut w, &rules(&[])), NONE);
}

/// The lines for a run that has to fail.
fn lines(w: &mut World, request: &v1::ApplyRequest) -> [Value; 2] {
    let drift = w.run(request).unwrap_err().drift.unwrap();
    [json!(drift.put), json!(drift.remove)]
}

#[test]
fn the_lines_leave_out_the_successors_of_an_edited_rule() {
    let mut w = with_rules();
    w.ok(set_disabled(&w, "ssh", true));
    let [put, remove] = lines(&mut w, &rules(&["shell allow tcp/22 from any to tag:web", CLOSED]));
    assert_eq!(put["policy"]["rules"][0]["disabled"], true);
    assert_eq!(remove["policy"]["rules"][0]["name"], "shell");
}

#[test]
fn the_lines_keep_awaited_machines_and_list_the_owners_that_they_need() {
    let mut w = office();
    let files =
        repository(json!({"nodes": {"net/db": {}}, "groups": {"g": {"nodes": ["net/db"]}}}));
    w.run(&files).unwrap();
    w.run(&request(json!({"groups": {"g": {"nodes": ["net/web"]}}}), &[])).unwrap();
    w.ok(update(1, json!({"owner": "ann"})));
    let [put, _] = lines(&mut w, &files);
    assert_eq!(put["groups"]["g"]["nodes"], json!(["net/web", "net/db"]));
    assert_eq!(put["nodes"]["net/web"]["owner"], "ann");
}

#[test]
fn agreeing_that_a_resource_exists_agrees_to_no_other_value() {
    let mut w = office();
    let event = by_hand(&mut w, group_of(&[1]));
    assert_eq!(drift(&mut w, &repository(json!({"groups": {"jobs": {}}}))), NONE);
    w.restart();
    let renamed = json!({"groups": {"work": {"was": "jobs"}}});
    w.run(&v1::ApplyRequest { prune: vec!["groups".to_owned()], ..repository(renamed) }).unwrap();
    assert_eq!(drift(&mut w, &repository(json!({"groups": {"work": {"nodes": []}}}))), [event]);
}

#[test]
fn a_deletion_undoes_neither_a_cleared_field_nor_a_new_range() {
    let mut w = office();
    w.ok(update(3, json!({"description": "old"})));
    w.run(&checked(&w.exported())).unwrap();
    w.ok(update(3, json!({"description": ""})));
    w.ok(own::set_cvlan(json!({"ipv4Cidr": "10.7.0.0/24", "renumber": true})));
    let mut files = w.exported();
    files.nodes.remove("net/tv");
    assert_eq!(drift(&mut w, &checked(&files)), NONE);
}

#[test]
fn a_users_machine_is_taken_for_a_skipped_one_only_after_its_rename() {
    for (level, refusal) in [(LEVEL_11, "change_conflict"), (Rules::LEVEL, "drift")] {
        let (mut w, _) = routed(add_office(given_at(level)));
        w.ok(update(1, json!({"owner": "ann"})));
        w.ok(update(1, json!({"name": "laptop"})));
        let code = |name: &str| {
            let settings =
                json!({"nodes": {name: {"owner": "ann"}}, "groups": {"ops": {"nodes": [name]}}});
            w.try_plan(tenant(1), &request(settings, &[]), true).err().map(|it| it.rejection.code)
        };
        assert_eq!([code("net/web"), code("net/new")], [Some(refusal), None], "{level}");
    }
}

#[test]
fn an_expiry_is_no_drift() {
    let mut w = office();
    let until =
        |w: &World| v1::PolicyRule { until: Some(timestamp(w.now_ms + 1_000)), ..rule(SSH) };
    w.run(&repository(json!({"policy": {"rules": [until(&w)]}}))).unwrap();
    edit_rules(&mut w, json!({"setRules": [rule(CLOSED)], "expiresInSeconds": 1}));
    w.now_ms += 2_000;
    w.ok(Command::Policy(PolicyCommand::Expire { tenant: tenant(1) }));
    assert_eq!(drift(&mut w, &rules(&[SSH, CLOSED])), NONE);
}

#[test]
fn a_disabled_allow_rule_stays_an_edit_until_the_files_have_it() {
    let mut w = with_rules();
    let disable = set_disabled(&w, "ssh", true);
    let event = by_hand(&mut w, disable);
    assert_eq!(drift(&mut w, &rules(&[SSH, CLOSED])), NONE);
    let split = rules(&["ssh-a allow tcp/22 from tag:a to tag:web", CLOSED]);
    assert_eq!(drift(&mut w, &split), [event]);

    let off = v1::PolicyRule { disabled: Some(true), ..rule(SSH) };
    assert_eq!(drift(&mut w, &repository(json!({"policy": {"rules": [off]}}))), NONE);
    assert_eq!(drift(&mut w, &split), NONE);
}

#[test]
fn a_repository_neither_sees_nor_ends_the_drift_of_another() {
    let mut w = office();
    let tags = repository(json!({"nodes": {"net/web": {"tags": ["a"]}}}));
    let text = |text| repository(json!({"nodes": {"net/web": {"description": text}}}));
    w.run(&tags).unwrap();
    let event = by_hand(&mut w, update(1, json!({"tags": []})));
    assert_eq!(drift(&mut w, &text("one")), NONE);
    assert_eq!(drift(&mut w, &text("two")), NONE);
    assert_eq!(drift(&mut w, &tags), [event]);
}

#[test]
fn a_users_apply_is_an_edit_only_beside_a_pipeline() {
    let mut w = office();
    let plain = |texts| v1::ApplyRequest { fail_on_drift: None, ..rules(texts) };
    set_rule(&mut w, CLOSED);
    w.run(&plain(&[SSH, CLOSED])).unwrap();
    assert_eq!(drift(&mut w, &rules(&[])), NONE);
    let event = w.seq + 1;
    w.run(&plain(&[CLOSED])).unwrap();
    assert_eq!(drift(&mut w, &rules(&[])), [event]);
}

#[test]
fn what_a_machine_reports_is_no_drift() {
    let mut w = office();
    let files = repository(json!({"nodes": {"net/db": {"tags": ["db"]}}}));
    assert_eq!(w.run(&files).unwrap(), ["node_not_found"]);
    let mut db = machine(4);
    db.machine.hostname = "db".to_owned();
    w.register(db).unwrap();
    assert_eq!(drift(&mut w, &v1::ApplyRequest { accept_machines: Some(true), ..files }), NONE);
    assert_eq!(json!(w.exported().nodes["net/db"].tags), json!(["db"]));
}

#[test]
fn a_revocation_stays_and_is_no_drift() {
    let mut w = office();
    let files = checked(&w.exported());
    w.run(&files).unwrap();
    w.ok(update(2, json!({"status": "disabled"})));
    assert_eq!(w.run(&files).unwrap(), ["revocation_kept"]);
    let disabled = checked(&w.exported());
    let undoing =
        v1::ApplyRequest { undo_revocations: Some(vec!["all".to_owned()].into()), ..files };
    assert_eq!(w.run(&undoing).unwrap(), ["revocation_undone"]);

    w.run(&disabled).unwrap();
    let event = by_hand(&mut w, update(2, json!({"status": "active"})));
    assert_eq!(drift(&mut w, &disabled), [event]);
}

pub(super) fn routed(mut w: World) -> (World, v1::Settings) {
    w.ok(route_via(1, "192.168.1.0/24"));
    let settings = json!({
        "groups": {"ops": {"nodes": ["net/web", "net/printer"]}},
        "names": {"net/files": {"to": ["web", "printer"]}},
        "policy": {"rules": [rule("files allow tcp/445 from group:ops to node:web")]},
    });
    w.run(&request(settings, &[])).unwrap();
    let files = w.exported();
    (w, files)
}

#[test]
fn the_printed_lines_keep_each_kind_of_edit() {
    fn rename_group(w: &World) -> Vec<Command> {
        let id = w.first_tenant().group_find("ops").unwrap().id;
        let request = from_value(json!({"name": "sre"})).unwrap();
        vec![Command::Group(GroupCommand::Update { tenant: tenant(1), id, request })]
    }
    let edits: [fn(&World) -> Vec<Command>; 11] = [
        |_| vec![update(1, json!({"name": "storage"}))],
        |_| vec![update(2, json!({"name": "plotter"}))],
        |_| vec![rename_cvlan("lan")],
        rename_group,
        |w| {
            let request = from_value(json!({"name": "ops", "nodes": [node(3).text()]})).unwrap();
            let create = GroupCommand::Create { tenant: tenant(1), id: GROUP, request };
            [rename_group(w), vec![Command::Group(create)]].concat()
        },
        |_| [(1, "old"), (3, "web")].map(|(n, name)| update(n, json!({"name": name}))).into(),
        |_| [(2, "old"), (3, "printer")].map(|(n, name)| update(n, json!({"name": name}))).into(),
        |_| vec![delete(2)],
        |_| vec![delete(3), node_create(1, 1, 9, "tv")],
        |_| vec![own::set_cvlan(json!({"ipv4Cidr": "10.0.0.0/22"}))],
        |_| vec![own::set_cvlan(json!({"ipv4Cidr": "10.7.0.0/24", "renumber": true}))],
    ];
    for (index, edit) in edits.into_iter().enumerate() {
        let (mut w, files) = routed(office());
        w.run(&checked(&files)).unwrap();
        edit(&w).into_iter().for_each(|command| drop(w.ok(command)));
        let edited = w.exported();
        let error = w.run(&checked(&files)).unwrap_err();
        let drift = error.drift.unwrap_or_else(|| panic!("{index}: {:?}", error.rejection));
        w.run(&checked(&with_lines(&files, &drift))).unwrap();
        assert_eq!(w.exported(), edited, "{index}");
    }
}

#[test]
fn overwriting_a_rename_gives_the_name_back() {
    let (mut w, files) = routed(office());
    let event = by_hand(&mut w, update(1, json!({"name": "storage"})));
    w.run(&overwriting(&[event], &checked(&files))).unwrap();
    assert_eq!(w.exported(), files);
    assert_eq!(
        drift(&mut w, &repository(json!({"nodes": {"net/storage": {"key": key(9)}}}))),
        NONE
    );
}

#[test]
fn a_renamed_machine_loses_nothing() {
    for level in [LEVEL_9, LEVEL_11, Rules::LEVEL] {
        let (mut w, files) = routed(add_office(given_at(level)));
        let event = by_hand(&mut w, update(1, json!({"name": "storage"})));
        let files = json!(files);
        for section in ["routes", "groups", "names", "policy"] {
            let settings = json!({"nodes": files["nodes"], section: files[section]});
            let pruned = if section == "routes" { &["routes"][..] } else { &[] };
            let rejection = w.run(&request(settings, pruned)).unwrap_err().rejection;
            assert!(rejection.detail.contains(&format!("(event {event}")), "{rejection:?}");
        }
    }
}

#[test]
fn a_file_may_replace_a_machine_with_one_that_has_yet_to_enrol() {
    let (mut w, _) = routed(office());
    let settings = json!({"nodes": {"net/web2": {}}, "groups": {"ops": {"nodes": ["net/web2"]}}});
    assert_eq!(w.run(&request(settings, &[])).unwrap(), ["node_not_found"; 2]);
}

#[test]
fn an_unknown_name_that_was_renamed_says_so() {
    let (mut w, files) = routed(office());
    w.ok(update(1, json!({"name": "storage"})));
    let error = w.run(&request(json!({"policy": files.policy}), &[])).unwrap_err();
    assert!(error.rejection.detail.contains("node web was renamed to storage"), "{error:?}");
}

#[test]
fn edits_from_before_the_upgrade_are_drift() {
    for level in [LEVEL_9, LEVEL_11] {
        let (mut w, files) = routed(add_office(given_at(level)));
        let events = [
            set_rule(&mut w, CLOSED),
            by_hand(&mut w, update(1, json!({"tags": ["late"]}))),
            by_hand(&mut w, delete(3)),
        ];
        assert_eq!(drift(&mut w, &checked(&files)), events, "{level}");
        w.raise_level();
        w.complete_ledgers();
        w.ok(update(2, json!({"description": "makes the log adopt them"})));
        w.restart();
        assert_eq!(drift(&mut w, &checked(&files))[..3], events, "{level}");

        let current = checked(&w.exported());
        assert_eq!(drift(&mut w, &current), NONE);
        assert_eq!(drift(&mut w, &checked(&files)), NONE);
    }
}

/// An administrator's edit of an export, which deletes all rules.
fn without_rules(export: &v1::Settings) -> v1::ApplyRequest {
    let mut files = export.clone();
    files.policy.as_mut().unwrap().rules.clear();
    request(json!(files), &SECTIONS)
}

#[test]
fn an_export_may_overwrite_only_the_edits_that_it_has_seen() {
    let mut w = office();
    let seen = set_rule(&mut w, SSH);
    let export = w.exported_with_seen();
    assert_eq!(w.drift(&without_rules(&export)), NONE);
    assert_eq!(w.drift(&without_rules(&w.exported())), [seen]);
    let mut without_devices = export.clone();
    without_devices.nodes.retain(|name, _| name == "net/web");
    assert_eq!(w.drift(&request(json!(without_devices), &SECTIONS)), NONE);

    let later = set_rule(&mut w, CLOSED);
    w.restart();
    assert_eq!(w.drift(&without_rules(&export)), [later]);
    let copy = json!(export).to_string().replace(&tenant(1).text(), &tenant(2).text());
    assert_eq!(w.drift(&without_rules(&serde_json::from_str(&copy).unwrap())), [seen, later]);
}

#[test]
fn an_export_has_not_seen_another_edit_with_the_same_number_after_a_restore() {
    let mut w = office();
    let mut restored = w.clone();
    set_rule(&mut w, SSH);
    restored.now_ms += 1_000;
    let event = set_rule(&mut restored, CLOSED);
    assert_eq!(restored.drift(&without_rules(&w.exported_with_seen())), [event]);
}

#[test]
fn an_export_does_not_bring_back_an_edit_that_was_cancelled_since() {
    let mut w = with_rules();
    set_rule(&mut w, "visit allow all from any to any");
    let export = request(json!(w.exported_with_seen()), &[]);
    let event = edit_rules(&mut w, json!({"removeRules": ["visit"]}));
    assert_eq!(w.drift(&export), [event]);
    assert_eq!(w.drift(&overwriting(&[event], &export)), NONE);
}

#[test]
fn a_user_whose_applies_had_the_option_at_level_13_may_drop_it() {
    let mut w = add_office(given_at(LEVEL_13));
    let apply = |w: &mut World, texts, has_option: bool| {
        let files = v1::ApplyRequest { fail_on_drift: has_option.then_some(true), ..rules(texts) };
        let set = w.try_plan(tenant(1), &files, true).unwrap().to_set();
        w.ok(Command::Change(ChangeCommand::Apply {
            tenant: tenant(1),
            origin: Origin::Apply,
            set,
        }));
    };
    apply(&mut w, &[SSH], true);
    w.raise_level();
    let mut emergency = w.clone();
    apply(&mut emergency, &[SSH, CLOSED], false);
    assert_eq!(emergency.drift(&rules(&[SSH])), [w.seq + 1]);

    apply(&mut w, &[SSH], true);
    w.restart();
    apply(&mut w, &[SSH, CLOSED], false);
    assert_eq!(w.drift(&rules(&[SSH])), NONE);
}

#[test]
fn a_revert_to_a_moment_gives_back_access_only_for_the_named_changes() {
    let mut w = office();
    w.run(&rules(&[SSH])).unwrap();
    let (then, moment) = (w.state.clone(), Seq(w.seq));
    let stopping = |w: &World, named: &[u64]| {
        let named = Some(Vec::from_iter(named.iter().map(u64::to_string)).into());
        let items = diff(&w.state, &then, tenant(1));
        let lookup = Lookup::new(&w.state, tenant(1)).unwrap();
        let drift =
            check_revert(lookup, &items, moment, &named, true).err().and_then(|it| it.drift);
        Vec::from_iter(drift.iter().flat_map(|it| &it.edits).map(|it| it.event))
    };
    set_rule(&mut w, "visit allow all from any to any");
    assert_eq!(stopping(&w, &[]), NONE);
    let events = [by_hand(&mut w, delete(3)), set_rule(&mut w, CLOSED)];
    assert_eq!(stopping(&w, &[]), events);
    assert_eq!(stopping(&w, &events), NONE);

    w.run(&checked(&w.exported())).unwrap();
    assert_eq!(stopping(&w, &[]), events, "also once the files have the deny rule");
}

#[test]
fn only_a_caller_who_may_list_users_sees_authors() {
    let mut w = with_rules();
    set_rule(&mut w, "ssh allow tcp/23 from any to tag:web");
    for (shows_users, expected) in [(true, ("system", "incident")), (false, ("", ""))] {
        let request = rules(&[SSH, CLOSED]);
        let error = w.try_plan(tenant(1), &request, shows_users);
        let edit = &error.unwrap_err().drift.unwrap().edits[0];
        assert_eq!((&*edit.author, &*edit.reason), expected);
    }
}

#[test]
fn no_option_turns_the_check_off() {
    for options in [
        json!({"failOnDrift": false}),
        json!({"strictNames": false}),
        json!({"overwrite": ["all"]}),
    ] {
        let request =
            v1::ApplyRequest { settings: Some(Default::default()), ..from_value(options).unwrap() };
        assert_eq!(office().run(&request).unwrap_err().rejection.code, "settings_invalid");
    }
}
