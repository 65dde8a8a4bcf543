//! Tests of the selectors for owners, and of `tagOwners`.

use crate::Command;
use crate::event::{LEVEL_7, timestamp};
use crate::gateway::GatewayCommand;
use crate::group::GroupCommand;
use crate::id::{Epoch, Seq};
use crate::node::NodeCommand;
use crate::policy::PolicyCommand;
use crate::policy::draft::Draft;
use crate::policy::external_tests::{add_route, base};
use crate::policy::names::Names;
use crate::policy::same_user::SAME_USER_RULES_MAX;
use crate::policy::tests::{Agent, stream};
use crate::policy::visibility::{Viewer, VisibilityCache};
use crate::state::TenantState;
use crate::sync::network_map::node_view;
use crate::testing::policy::{DBA, names, policy_of, request, world};
use crate::testing::{World, cvlan, node, tenant, user, user_create, vrouter, vrouter_joined};
use crate::user::UserCommand;
use cvlan_proto::v1;

/// ann owns ann-1, ann-2 and the tagged ci. bob owns db. Only bob is in the group dba.
fn owned_world() -> World {
    let (mut w, tenant) = (world(), tenant(1));
    w.ok(user_create(Some(1), 1, "ann", "basic"));
    w.ok(user_create(Some(1), 2, "bob", "basic"));
    for (n, owner) in [(1, 1), (2, 1), (3, 1), (4, 2)] {
        let request =
            v1::NodeUpdateRequest { owner: Some(user(owner).text()), ..Default::default() };
        w.ok(Command::Node(NodeCommand::Change { tenant, id: node(n), request }));
    }
    let (add_users, remove_nodes) = (vec![user(2).text()], vec![node(1).text(), node(2).text()]);
    let request = v1::GroupUpdateRequest { add_users, remove_nodes, ..Default::default() };
    w.ok(Command::Group(GroupCommand::Update { tenant, id: DBA, request }));
    w
}

fn tenant_state(w: &World) -> &TenantState {
    &w.state.tenants[&tenant(1)]
}

fn change(w: &World, request: &v1::PolicySetRequest, confirm_by_ms: Option<u64>) -> Command {
    let policy = tenant_state(w).policy();
    let change = Draft::of(&names(w, &policy), request, 0).unwrap().change(&policy).unwrap();
    let change = v1::PolicyChanged { confirm_by: confirm_by_ms.map(timestamp), ..change };
    Command::Policy(PolicyCommand::Change { tenant: tenant(1), tested: Seq(w.seq), change })
}

fn with_tag_owners(tags: &[(&str, &str)]) -> v1::PolicySetRequest {
    let item = |(name, owners): &(&str, &str)| v1::PolicyTagOwner {
        name: (*name).to_owned(),
        owners: owners.split_whitespace().map(str::to_owned).collect(),
    };
    let tag_owners = Some(v1::PolicyTagOwners { items: tags.iter().map(item).collect() });
    v1::PolicySetRequest { tag_owners, ..request(&[]) }
}

/// The tags that ann may use, and those that bob may use.
fn usable_tags(w: &World) -> [String; 2] {
    let (tenant, policy) = (tenant_state(w), tenant_state(w).policy());
    let tags = ["ci", "db", "lab", "web"].into_iter();
    [1, 2].map(|n| {
        Vec::from_iter(tags.clone().filter(|tag| policy.may_use_tag(tenant, user(n), tag)))
            .join(" ")
    })
}

#[test]
fn owners_decide_which_peers_a_machine_gets() {
    for (rule, peers) in [
        ("from any to same-user", "ann-2 ci"),
        ("from is:personal to same-user+is:personal", "ann-2"),
        ("from any to any except same-user", "db"),
        ("from user:ann to user:bob", "db"),
        ("from node:ann-1 to group:dba", "db"),
        ("from user:bob to same-user", ""),
        ("from user:bob+is:personal to any", ""),
    ] {
        let mut w = owned_world();
        w.ok(change(&w, &request(&[&format!("a allow all {rule}")]), None));
        let view = node_view(&w.state, node(1)).unwrap();
        let found = (2..=5).filter_map(|n| view.peer_node(node(n))).map(|peer| &*peer.name);
        assert_eq!(Vec::from_iter(found).join(" "), peers, "{rule}");
    }
}

#[test]
fn a_deleted_user_leaves_no_stale_rules_and_a_namesake_inherits_nothing() {
    let (mut w, tenant) = (base(), tenant(1));
    let give_to_bob = || {
        let request = v1::NodeUpdateRequest { owner: Some("bob".into()), ..Default::default() };
        Command::Node(NodeCommand::Change { tenant, id: node(4), request })
    };
    w.ok(user_create(Some(1), 2, "bob", "basic"));
    w.ok(give_to_bob());
    let users = vec![user(2).text()];
    let dba = v1::GroupCreateRequest { name: "dba".into(), users, ..Default::default() };
    w.ok(Command::Group(GroupCommand::Create { tenant, id: DBA, request: dba }));
    // bob's n4 is the standby router.
    [3, 4].into_iter().for_each(|via| add_route(&mut w, "192.168.1.0/24", via, false));
    let rules = request(&[
        "a allow all from user:bob to any",
        "b allow all from any to node:n3",
        "c deny all from any to group:dba",
    ]);
    let tag_owners = with_tag_owners(&[("db", "user:bob group:dba")]).tag_owners;
    w.ok(change(&w, &v1::PolicySetRequest { tag_owners, ..rules }, None));
    let access = |w: &World, cache: &VisibilityCache| {
        let view = node_view(&w.state, node(1)).unwrap();
        view.share_visibility(Epoch([1; 16]), cache, Viewer::Filtering);
        view.cached_visibility().unwrap().compiled.access_rules(&view.tenant, &view.node, true)
    };
    let cache = VisibilityCache::default();
    w.ok(Command::User(UserCommand::Disable { tenant, id: user(2), tokens: Vec::new() }));
    let before = access(&w, &cache);
    w.ok(Command::User(UserCommand::Delete { tenant, id: user(2) }));
    let after = access(&w, &cache);
    assert_ne!(after, before, "the standby router has left the group");
    assert_eq!(after, access(&w, &VisibilityCache::default()));

    w.ok(user_create(Some(1), 3, "bob", "basic"));
    w.ok(give_to_bob());
    let view = node_view(&w.state, node(4)).unwrap();
    assert_eq!([1, 3].map(|n| view.peer_node(node(n)).is_some()), [false, true]);
    assert!(!tenant_state(&w).policy().may_use_tag(tenant_state(&w), user(3), "db"));
}

#[test]
fn a_delta_brings_a_gateway_the_rules_of_an_owner_with_a_second_node() {
    let (mut w, tenant, cvlan) = (owned_world(), tenant(1), cvlan(1));
    vrouter_joined(&mut w, 1, "edge");
    let vrouters = vec!["edge".into()];
    w.ok(Command::Gateway(GatewayCommand::Set {
        tenant,
        cvlan,
        request: v1::GatewaySetRequest { vrouters },
    }));
    let (vrouter, wg_key) = (vrouter(1), [90; 32]);
    w.ok(Command::Gateway(GatewayCommand::Key { tenant, cvlan, vrouter, node: node(91), wg_key }));
    w.ok(change(&w, &request(&["own allow all from any to same-user"]), None));
    let (mut session, mut gateway) = (stream(node(91), 0), Agent::default());
    gateway.apply_stream(&mut session, 0, &w);
    for (now_ms, owner, rule_count) in [(1_000, "bob", 2), (2_000, "", 1)] {
        let request = v1::NodeUpdateRequest { owner: Some(owner.into()), ..Default::default() };
        w.ok(Command::Node(NodeCommand::Change { tenant, id: node(3), request }));
        session.wake();
        let (deltas, _) = gateway.apply_stream(&mut session, now_ms, &w);
        let rules = &gateway.own.as_ref().unwrap().access.as_ref().unwrap().rules;
        assert_eq!((deltas, rules.len()), (1, rule_count), "{owner}");
    }
}

#[test]
fn tag_owners_survive_a_request_without_them_and_return_with_a_rollback() {
    let mut w = owned_world();
    assert_eq!(usable_tags(&w), ["", ""]);
    let tags = [("ci", "user:ann"), ("db", "group:dba"), ("lab", "any"), ("web", "")];
    w.ok(change(&w, &with_tag_owners(&tags), None));
    w.ok(change(&w, &request(&["a allow all from any to any"]), None));
    assert_eq!(usable_tags(&w), ["ci lab", "db lab"]);

    w.ok(change(&w, &with_tag_owners(&[("web", "user:bob")]), Some(w.now_ms + 1000)));
    assert_eq!(usable_tags(&w), ["", "web"]);
    let delete = || Command::Group(GroupCommand::Delete { tenant: tenant(1), id: DBA });
    assert_eq!(w.code(delete()), "group_in_use", "a rollback would restore it as an owner");
    w.state = crate::state::snapshot::load(&crate::testing::saved(&w.state)).unwrap();
    w.ok(Command::Policy(PolicyCommand::Confirm { tenant: tenant(1), take_back: true }));
    assert_eq!(usable_tags(&w), ["ci lab", "db lab"]);

    w.ok(change(&w, &with_tag_owners(&[]), None));
    assert_eq!(usable_tags(&w), ["", ""]);
    w.ok(delete());
}

#[test]
fn a_role_that_cannot_list_users_keeps_owners_but_learns_no_names() {
    let mut w = owned_world();
    w.ok(change(&w, &with_tag_owners(&[("db", "user:ann")]), None));
    let policy = tenant_state(&w).policy();
    let names = Names { shows_users: false, ..names(&w, &policy) };
    let tag_owners = names.policy_proto().tag_owners;
    assert_eq!(tag_owners.as_ref().unwrap().items[0].owners, [format!("user:{}", user(1))]);
    let same = v1::PolicySetRequest { tag_owners, ..request(&[]) };
    assert_eq!(Draft::of(&names, &same, 0).unwrap().change(&policy), None);
    assert!(Draft::of(&names, &with_tag_owners(&[("db", "user:bob")]), 0).is_err());
}

#[test]
fn invalid_owners_and_too_many_rules_are_rejected() {
    let w = owned_world();
    let rules: Vec<String> = (0..=SAME_USER_RULES_MAX)
        .map(|n| format!("r{n} allow all from any to same-user"))
        .collect();
    let rules: Vec<&str> = rules.iter().map(String::as_str).collect();
    policy_of(&w, &request(&rules[1..])).unwrap();
    for (request, cause) in [
        (with_tag_owners(&[("db", "tag:ci")]), "cannot own a tag"),
        (with_tag_owners(&[("db", "group:dba+user:ann")]), "cannot own a tag"),
        (with_tag_owners(&[("db", "user:eve")]), "user \"eve\" not found"),
        (with_tag_owners(&[("tag:db", "any")]), "not a valid name"),
        (with_tag_owners(&[("db", "any"), ("db", "")]), "twice"),
        (with_tag_owners(&[("db", &"any ".repeat(101))]), "more than 100 owners"),
        (request(&rules), "21 rules with same-user"),
    ] {
        let error = policy_of(&w, &request).unwrap_err();
        assert!(error.code == "policy_invalid" && error.detail.contains(cause), "{error:?}");
    }
}

#[test]
fn tag_owners_and_is_personal_need_level_8() {
    let mut w = World { level: LEVEL_7, ..world() };
    for request in
        [with_tag_owners(&[("db", "any")]), request(&["a deny all from is:personal to any"])]
    {
        assert_eq!(w.code(change(&w, &request, None)), "feature_level");
    }
    w.ok(change(&w, &with_tag_owners(&[]), None));
}
