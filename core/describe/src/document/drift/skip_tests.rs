//! Entries that a plan cannot match: new owners, deleted users and their namesakes, and machines that are gone.

use super::tests::{NONE, Pipeline as _, by_hand, checked, drift, edit_rules, overwriting};
use super::tests::{repository, routed, set_rule, with_lines};
use crate::document::app_tests::revert_to;
use crate::document::tests::{Documents as _, add_office, key, office, request};
use cvlan_core::group::GroupCommand;
use cvlan_core::machine::StateMachine as _;
use cvlan_core::node::{IssueConfig, NodeCommand};
use cvlan_core::route::RouteCommand;
use cvlan_core::rules::LEVEL_12;
use cvlan_core::settings::Intent;
use cvlan_core::testing::fleet::{ROUTE, delete, group_of, route_via, update};
use cvlan_core::testing::policy::rule;
use cvlan_core::testing::{
    World, given_at, machine, node, node_create, own, provider, tenant, user, user_create,
};
use cvlan_core::user::UserCommand;
use cvlan_core::{Actor, Command, Rules};
use cvlan_proto::v1;
use serde_json::{Value, from_value, json};

pub(super) fn delete_user(w: &World, name: &str) -> Command {
    let id = w.state.user_find(tenant(1), name).unwrap().id;
    Command::User(UserCommand::Delete { tenant: tenant(1), id })
}

fn edit_group(w: &mut World, request: Value) -> u64 {
    let (id, request) =
        (w.first_tenant().group_find("ops").unwrap().id, from_value(request).unwrap());
    by_hand(w, Command::Group(GroupCommand::Update { tenant: tenant(1), id, request }))
}

/// Exports the tenant, and agrees with it.
fn start(w: &mut World) -> v1::Settings {
    let files = w.exported();
    w.run(&checked(&files)).unwrap();
    files
}

/// The run fails for these events, and succeeds with the printed lines. Returns the new files.
#[track_caller]
fn copy_lines(w: &mut World, files: &v1::Settings, events: &[u64]) -> v1::Settings {
    assert_eq!(drift(w, &checked(files)), events);
    let files = with_lines(files, &w.run(&checked(files)).unwrap_err().drift.unwrap());
    w.run(&checked(&files)).unwrap();
    files
}

/// Makes `n` a new machine with the name `web`.
fn enrol_again(w: &mut World, n: u128) {
    let mut web = machine(n);
    web.machine.hostname = "web".to_owned();
    w.register(web).unwrap();
}

#[test]
fn a_new_owner_fails_the_plan_and_its_lines_keep_the_commit() {
    for level in [LEVEL_12, Rules::LEVEL] {
        for (n, name, first_owner) in
            [(1, "net/web", "bob"), (1, "net/web", ""), (2, "net/printer", "")]
        {
            let (mut w, _) = routed(add_office(given_at(level)));
            w.ok(user_create(Some(1), 2, "bob", "basic"));
            w.ok(update(n, json!({"owner": first_owner})));
            let mut files = start(&mut w);
            files.nodes.get_mut(name).unwrap().status = Some("disabled".to_owned());
            let event = by_hand(&mut w, update(n, json!({"owner": "ann"})));
            let mut expected = w.exported();

            let overwritten = w.run(&overwriting(&[event], &checked(&files)));
            assert_eq!(overwritten.unwrap_err().rejection.code, "settings_immutable");
            copy_lines(&mut w, &files, &[event]);
            let result = w.exported();
            assert_eq!(result.nodes[name].status(), "disabled");
            expected.nodes.insert(name.to_owned(), result.nodes[name].clone());
            assert_eq!(result, expected);
        }
    }
}

#[test]
fn one_report_has_the_owner_and_the_other_edits_of_a_machine() {
    let edits: [fn(&mut World) -> u64; 3] = [
        |w| edit_group(w, json!({"removeNodes": [node(1).text()]})),
        |w| by_hand(w, update(1, json!({"name": "storage"}))),
        |w| by_hand(w, update(1, json!({"tags": ["late"]}))),
    ];
    for edit in edits {
        let (mut w, _) = routed(office());
        let files = start(&mut w);
        let events = [by_hand(&mut w, update(1, json!({"owner": "ann"}))), edit(&mut w)];
        let edited = w.exported();
        copy_lines(&mut w, &files, &events);
        assert_eq!(w.exported(), edited);
    }
}

#[test]
fn a_rule_that_was_removed_with_its_machine_does_not_return_with_the_name() {
    let files = |from: &[&str]| {
        let rule = json!({"name": "r", "allow": ["tcp/22"], "from": from, "to": ["any"]});
        let settings = json!({"nodes": {"net/web": {}}, "policy": {"rules": [rule]}});
        v1::ApplyRequest { accept_machines: Some(true), ..repository(settings) }
    };
    for (files, edit) in [
        (files(&["node:web"]), json!({"removeRules": ["r"]})),
        (
            files(&["node:web", "tag:a"]),
            json!({"setRules": [rule("r allow tcp/22 from tag:a to any")]}),
        ),
    ] {
        let mut w = office();
        w.run(&files).unwrap();
        let event = edit_rules(&mut w, edit);
        w.ok(delete(1));
        assert_eq!(drift(&mut w, &files), NONE);
        enrol_again(&mut w, 4);
        assert_eq!(drift(&mut w, &files), [event]);
    }
}

#[test]
fn an_awaited_machine_prevents_no_other_agreement() {
    let mut w = office();
    let files = |from: &[&str], members: &[&str]| {
        let rule = json!({"name": "r", "allow": ["tcp/22"], "from": from, "to": ["any"]});
        repository(
            json!({"nodes": {"net/db": {}}, "groups": {"ops": {"nodes": members}}, "policy": {"rules": [rule]}}),
        )
    };
    let first = files(&["node:db", "node:tv"], &["net/db", "net/tv"]);
    w.run(&first).unwrap();
    set_rule(&mut w, "r allow tcp/22 from tag:a to any");
    edit_group(&mut w, json!({"removeNodes": [node(3).text()], "addNodes": [node(1).text()]}));
    assert_eq!(drift(&mut w, &files(&["node:db", "tag:a"], &["net/db", "net/web"])), NONE);
    assert_eq!(drift(&mut w, &first), NONE);
}

/// Each place where a repository can give something to `ann`, and that repository without her.
fn places() -> [[Value; 2]; 5] {
    let policy = |texts: &[&str]| json!({"policy": {"rules": Vec::from_iter(texts.iter().map(|it| rule(it)))}});
    [
        [
            json!({"users": {"ann": {"role": "member"}, "bob": {}}, "policy": {}}),
            json!({"users": {"bob": {}}, "policy": {}}),
        ],
        [json!({"groups": {"ops": {"users": ["ann"]}}}), json!({"groups": {"ops": {"users": []}}})],
        [policy(&["r allow tcp/22 from user:ann to any"]), policy(&[])],
        [policy(&["r deny tcp/22 from user:ann to any"]), policy(&[])],
        [
            json!({"nodes": {"net/pc": {"owner": "ann", "tags": ["admin"]}}, "policy": {}}),
            json!({"nodes": {"net/tv": {}}, "policy": {}}),
        ],
    ]
}

#[test]
fn a_deleted_users_name_gives_nothing_until_the_files_have_seen_the_deletion() {
    for (index, [named, dropped]) in places().into_iter().enumerate() {
        let mut w = office();
        w.ok(user_create(Some(1), 2, "bob", "basic"));
        let [named, dropped] = [named, dropped].map(repository);
        w.run(&named).unwrap();
        let deletion = delete_user(&w, "ann");
        let event = by_hand(&mut w, deletion);
        assert_eq!(drift(&mut w, &named), [event], "{index}");

        // Other repositories do not end it.
        let is_other = |it: &Value| {
            it.as_object().unwrap().keys().all(|key| places()[index][0].get(key).is_none())
        };
        let others = places().into_iter().map(|[_, it]| it).filter(is_other);
        let people = json!({"nodes": {"net/tv": {}}, "users": {"bob": {"role": "basic"}}});
        for other in others.chain([json!({"groups": {"other": {"users": []}}}), people]) {
            w.run(&repository(other)).unwrap();
        }
        w.ok(user_create(Some(1), 3, "ann", "basic"));
        w.restart();
        assert_eq!(drift(&mut w, &named), [event], "{index}");

        assert_eq!(drift(&mut w.clone(), &overwriting(&[event], &named)), NONE, "{index}");
        assert_eq!(drift(&mut w, &dropped), NONE, "{index}");
        assert_eq!(drift(&mut w, &named), [event], "{index}");
        let mut confirmed = named.clone();
        let users = &mut confirmed.settings.as_mut().unwrap().users;
        users.entry("ann".to_owned()).or_default().seen = Some(event);
        assert_eq!(drift(&mut w, &confirmed), NONE, "{index}");
    }
}

#[test]
fn the_files_may_state_what_a_namesake_has() {
    let with_role = |role| repository(json!({"users": {"ann": {"role": role}}}));
    let mut w = office();
    let deletion = delete_user(&w, "ann");
    let event = by_hand(&mut w, deletion);
    w.ok(user_create(Some(1), 3, "ann", "basic"));
    w.run(&overwriting(&[event], &with_role("member"))).unwrap();
    assert_eq!(drift(&mut w, &with_role("member")), NONE);
    assert_eq!(drift(&mut w, &with_role("tenantadmin")), [event]);
}

#[test]
fn the_lines_for_a_deleted_user_give_a_namesake_nothing() {
    for has_namesake in [false, true] {
        let mut w = office();
        w.ok(update(1, json!({"owner": "ann"})));
        let settings = json!({
            "nodes": {"net/web": {"owner": "ann"}},
            "groups": {"ops": {"users": ["ann"], "nodes": ["net/web"]}},
            "policy": {
                "rules": [rule("a allow tcp/22 from user:ann to any"), rule("b deny tcp/23 from user:ann,tag:a to any")],
                "tagOwners": {"items": [{"name": "db", "owners": ["user:ann"]}]},
            },
        });
        w.run(&request(settings, &[])).unwrap();
        let mut files = start(&mut w);
        files.nodes.insert("net/pc".to_owned(), from_value(json!({"owner": "ann"})).unwrap());
        files
            .routes
            .push(from_value(json!({"prefix": "192.168.1.0/24", "via": "net/pc"})).unwrap());
        let deletion = delete_user(&w, "ann");
        let event = by_hand(&mut w, deletion);
        if has_namesake {
            w.ok(user_create(Some(1), 3, "ann", "basic"));
        }

        let mut files = copy_lines(&mut w, &files, &[event]);
        assert_eq!(
            json!(files.users.remove("ann")),
            json!(has_namesake.then(|| json!({"role": "basic"})))
        );
        assert!(!json!(files).to_string().contains("ann"), "{}", json!(files));
        assert_eq!(files.nodes["net/web"].owner, Some(user(1).text()));
        // The deny rule keeps a provider from creating the same user again.
        assert!(json!(files.policy).to_string().contains(&format!("user:{}", user(1))));
    }
}

#[test]
fn an_export_with_a_namesake_is_no_drift() {
    let mut w = office();
    w.ok(delete_user(&w, "ann"));
    w.ok(user_create(Some(1), 3, "ann", "member"));
    w.ok(update(1, json!({"owner": "ann"})));
    set_rule(&mut w, "r allow tcp/22 from user:ann to node:web");
    let mut files = w.exported();
    files.users.get_mut("ann").unwrap().role = Some("tenantadmin".to_owned());
    assert_eq!(drift(&mut w, &checked(&files)), NONE);
}

#[test]
fn a_caller_who_may_not_list_users_learns_of_no_deleted_one() {
    let mut w = office();
    w.ok(delete_user(&w, "ann"));
    for [named, _] in &places()[..4] {
        let code = |text: String| {
            w.plan(tenant(1), &repository(text.parse().unwrap()), false).unwrap_err().code
        };
        assert_eq!(code(named.to_string()), code(named.to_string().replace("ann", "eve")));
    }
}

#[test]
fn a_device_that_loses_its_owner_is_not_pruned() {
    let mut w = office();
    let mut files = start(&mut w);
    w.ok(update(3, json!({"owner": "ann"})));
    files.nodes.remove("net/tv");
    w.run(&checked(&files)).unwrap();
    let event = by_hand(&mut w, update(3, json!({"owner": ""})));
    assert!(copy_lines(&mut w, &files, &[event]).nodes.contains_key("net/tv"));
}

#[test]
fn a_group_that_becomes_a_mirror_loses_its_users_in_the_lines() {
    let (mut w, _) = routed(office());
    w.ok(provider::create_in(tenant(1), 1, json!({})));
    edit_group(&mut w, json!({"addUsers": [user(1).text()]}));
    let files = start(&mut w);
    let event = edit_group(&mut w, json!({"source": "p1:ops"}));
    assert_eq!(copy_lines(&mut w, &files, &[event]).groups["ops"].users, None);
}

#[test]
fn copied_lines_outlast_the_deletion_of_their_machine() {
    let mut w = office();
    let mut files = start(&mut w);
    files.nodes.remove("net/web");
    let event = by_hand(&mut w, group_of(&[1]));
    let mut files = copy_lines(&mut w, &files, &[event]);
    let deletion = by_hand(&mut w, delete(1));
    assert_eq!(drift(&mut w, &checked(&files)), NONE);

    files.nodes.remove("net/web");
    let detail = w.run(&checked(&files)).unwrap_err().rejection.detail;
    assert!(detail.contains(&format!("deleted or renamed (event {deletion} by")), "{detail}");
}

#[test]
fn a_commit_may_delete_a_revoked_device() {
    let mut w = office();
    let mut files = start(&mut w);
    files.nodes.remove("net/tv");
    w.ok(update(3, json!({"status": "disabled"})));
    let rekey = IssueConfig {
        tenant: tenant(1),
        id: node(3),
        config: Default::default(),
        wg_key: Some([9; 32]),
    };
    w.ok(Command::Node(NodeCommand::IssueConfig(rekey.into())));
    assert_eq!(drift(&mut w, &checked(&files)), NONE);
    assert!(!w.first_tenant().nodes.contains_key(&node(3)));
}

#[test]
fn a_deletion_and_its_revert_are_no_drift_of_a_group() {
    for (n, name) in [(1, "net/web"), (2, "net/printer")] {
        let mut w = office();
        let files = |members: &[&str]| {
            repository(json!({"nodes": {name: {}}, "groups": {"ops": {"nodes": members}}}))
        };
        w.run(&files(&[name])).unwrap();
        let before = w.state.clone();
        w.ok(delete(n));
        revert_to(&mut w, &before, &Intent::naming_all());
        assert!(w.first_tenant().group_find("ops").unwrap().nodes.contains(&node(n)));
        assert_eq!(drift(&mut w, &files(&[])), NONE);
    }
}

#[test]
fn a_device_from_before_the_first_pipeline_is_not_pruned() {
    let other = repository(json!({"groups": {"other": {}}}));
    let plain = request(json!({"nodes": {"net/tv": {"description": "x"}}}), &[]);
    for earlier in [None, Some(other), Some(plain)] {
        let mut w = office();
        let mut files = w.exported();
        files.nodes.get_mut("net/tv").unwrap().description = None;
        let event = by_hand(&mut w, node_create(1, 1, 9, "camera"));
        earlier.iter().for_each(|it| drop(w.run(it).unwrap()));
        w.restart();
        let mut files = copy_lines(&mut w, &files, &[event]);
        files.nodes.retain(|name, _| name == "net/web");
        assert_eq!(drift(&mut w, &checked(&files)), NONE);
    }
}

#[test]
fn a_route_that_a_machine_advertises_is_neither_created_nor_unapproved() {
    let offer = |w: &mut World, prefix: Option<&str>| {
        w.now_ms += 60_000;
        let offers = Vec::from_iter(prefix.map(|it| (ROUTE, it.to_owned())));
        let offer = RouteCommand::Offer { tenant: tenant(1), node: node(1), offers };
        w.when(Actor::Node(node(1), String::new()), Command::Route(offer)).unwrap();
    };
    let mut w = office();
    offer(&mut w, Some("192.168.1.0/24"));
    let files = start(&mut w);
    let request = from_value(json!({"approved": true})).unwrap();
    let approval = Command::Route(RouteCommand::Update { tenant: tenant(1), id: ROUTE, request });
    let event = w.when(Actor::User(user(1), "ann".to_owned()), approval).unwrap()[0].seq;
    let files = copy_lines(&mut w, &files, &[event]);
    assert!(files.routes[0].approved());

    offer(&mut w, None);
    assert_eq!(w.run(&checked(&files)).unwrap(), ["route_withdrawn"]);
    assert_eq!(w.run(&checked(&files)).unwrap(), ["route_withdrawn"]);
    assert!(w.first_tenant().routes.is_empty());
    offer(&mut w, Some("192.168.1.0/24"));
    assert_eq!(w.run(&checked(&files)).unwrap(), [""; 0]);
    assert_eq!(w.exported().routes, files.routes);

    // A commit may give the entry a subnet that was never advertised.
    let mut moved = files.clone();
    moved.routes[0].prefix = "192.168.2.0/24".to_owned();
    w.run(&checked(&moved)).unwrap();
    assert_eq!(w.exported().routes[0].prefix, "192.168.2.0/24");
}

#[test]
fn a_change_fails_once_after_a_full_ledger_has_forgotten_an_edit_in_soak() {
    let mut w = office();
    start(&mut w);
    let files = |text| repository(json!({"groups": {"ops": {"description": text}}}));
    w.run(&files("agreed")).unwrap();
    let event = edit_group(&mut w, json!({"description": "by hand"}));
    w.fill_drift();
    // A creation gets no edit of its own, and later edits replace the creations of devices.
    let creation = by_hand(&mut w, node_create(1, 1, 9, "camera"));
    (0..3).for_each(|n| drop(w.ok(update(1, json!({"description": n.to_string()})))));
    let mut pruning = w.exported();
    pruning.nodes.remove("net/camera");
    assert_eq!(drift(&mut w, &checked(&pruning)), [event, creation]);

    let error = w.run(&files("agreed")).unwrap_err();
    assert!(
        error.rejection.detail.contains(&format!("forgotten those up to event {event}")),
        "{error:?}"
    );
    assert_eq!(drift(&mut w, &files("by hand")), NONE);
    assert_eq!(drift(&mut w, &overwriting(&[event], &files("agreed"))), NONE);
    assert_eq!(drift(&mut w, &files("next")), NONE);
}

#[test]
fn what_was_taken_from_a_machine_does_not_return_when_it_enrols_again() {
    let edits: [fn(&mut World) -> Option<u64>; 4] = [
        |_| None,
        |w| Some(edit_group(w, json!({"removeNodes": [node(1).text()]}))),
        |w| Some(by_hand(w, update(1, json!({"tags": []})))),
        |w| Some(by_hand(w, Command::Route(RouteCommand::Delete { tenant: tenant(1), id: ROUTE }))),
    ];
    for (index, edit) in edits.into_iter().enumerate() {
        let mut w = office();
        let routes = if index == 3 {
            json!([{"prefix": "192.168.1.0/24", "via": "net/web"}])
        } else {
            json!([])
        };
        (index == 3).then(|| w.ok(route_via(1, "192.168.1.0/24")));
        let settings = json!({"nodes": {"net/web": {"tags": ["admin"]}}, "groups": {"ops": {"nodes": ["net/web"]}}, "routes": routes});
        let files = v1::ApplyRequest { accept_machines: Some(true), ..repository(settings) };
        w.run(&files).unwrap();
        let events = Vec::from_iter(edit(&mut w));
        w.ok(delete(1));
        assert_eq!(drift(&mut w, &files), NONE, "{index}");
        w.admit(4, json!({"node": "web"}));
        assert_eq!(&*w.stored_node(4).name, "web");
        w.run(&repository(json!({"groups": {"other": {}}}))).unwrap();
        w.restart();
        assert_eq!(drift(&mut w, &files), events, "{index}");
        assert_eq!(drift(&mut w, &overwriting(&events, &files)), NONE, "{index}");
    }
}

#[test]
fn another_repository_does_not_end_a_deletion_that_follows_a_removal() {
    let mut w = office();
    let files = repository(json!({"groups": {"ops": {"users": ["ann"]}}}));
    w.run(&files).unwrap();
    edit_group(&mut w, json!({"removeUsers": [user(1).text()]}));
    let deletion = delete_user(&w, "ann");
    let event = by_hand(&mut w, deletion);
    w.run(&repository(json!({"groups": {"other": {"users": []}}}))).unwrap();
    w.ok(user_create(Some(1), 3, "ann", "basic"));
    assert_eq!(drift(&mut w, &files), [event]);
}

#[test]
fn no_lines_give_an_entrys_access_to_a_node_that_was_never_handed_over() {
    let mut w = own::office("off");
    own::join(&mut w, own::ANN, own::LAPTOP);
    for settings in [
        json!({"nodes": {"net/laptop": {"owner": "bob", "tags": ["admin"]}}}),
        json!({"nodes": {"net/laptop": {}}, "groups": {"ops": {"nodes": ["net/laptop"]}}}),
    ] {
        let error = w.run(&repository(settings)).unwrap_err();
        assert!(error.drift.is_none() && error.rejection.detail.contains("user ann"), "{error:?}");
    }
}

#[test]
fn the_lines_keep_a_disabling_and_name_no_future_event() {
    let mut w = office();
    w.ok(update(1, json!({"owner": "ann"})));
    let mut files = start(&mut w);
    files.nodes.values_mut().for_each(|it| it.status = Some("disabled".to_owned()));
    w.ok(update(1, json!({"owner": ""})));
    let deletion = delete_user(&w, "ann");
    let events = [by_hand(&mut w, deletion), by_hand(&mut w, update(3, json!({"name": "screen"})))];
    for entry in copy_lines(&mut w, &files, &events).nodes.values() {
        assert_eq!((entry.status(), entry.seen), ("disabled", None));
    }
}

#[test]
fn a_deletion_cancels_a_deferred_creation_beside_a_pipeline() {
    let mut w = office();
    w.run(&repository(json!({"groups": {"ops": {}}}))).unwrap();
    w.ok(delete(3));
    assert_eq!(drift(&mut w, &repository(json!({"nodes": {"net/tv": {"key": key(9)}}}))), NONE);
}
