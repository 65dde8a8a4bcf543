//! A takeover is atomic, gives no access by a name, and undoes nothing when it is repeated.

use crate::change::{ChangeCommand, Origin};
use crate::cvlan::CvlanCommand;
use crate::id::{Epoch, Seq};
use crate::node::NodeCommand;
use crate::policy::allow_list::AllowListCache;
use crate::policy::selector::Term;
use crate::settings::{Intent, RevertScope, diff, plan_revert};
use crate::state::{Status, TenantState};
use crate::testing::policy::{node_named, request};
use crate::testing::provider::{create_in, login, provider};
use crate::testing::{World, cvlan, given, node_create, tenant, user, user_create};
use crate::user::UserCommand;
use crate::{Actor, Command};
use cvlan_proto::v1;
use sha2::{Digest, Sha256};
use std::net::Ipv4Addr;
use std::sync::Arc;

/// Node `nN` belongs to user `u(N/2)`.
fn network(node_count: u32) -> v1::TakeoverNetwork {
    let key = |text: String| Sha256::digest(text).iter().map(|byte| byte >> 1).collect();
    let user = |n: u32| v1::TakeoverUser {
        source_id: n.to_string(),
        name: format!("u{n}"),
        identity: String::new(),
    };
    let node = |n: u32| v1::TakeoverNode {
        number: u64::from(n) + 1,
        name: format!("n{n}"),
        machine_key: key(format!("machine {n}")),
        node_key: key(format!("node {n}")),
        ipv4: Ipv4Addr::from(0x6440_0001 + 3 * n).to_string(),
        owner: format!("u{}", n / 2),
        ..Default::default()
    };
    let rules = [
        "ssh allow tcp/22 from user:u0 to any",
        "web allow tcp/443 from any to any",
        "own allow all from any to same-user",
    ];
    v1::TakeoverNetwork {
        cvlan: "tailnet".into(),
        ipv4_cidr: "100.64.0.0/10".into(),
        ipv6_cidr: "fd7a:115c:a1e0::/48".into(),
        users: (0..node_count.div_ceil(2)).map(user).collect(),
        groups: Vec::new(),
        nodes: (0..node_count).map(node).collect(),
        policy: Some(request(&rules)),
    }
}

fn take_over(network: v1::TakeoverNetwork) -> Command {
    let network = Box::new(network);
    Command::Change(ChangeCommand::Takeover {
        tenant: tenant(1),
        network,
        password_hash: "hash".into(),
    })
}

fn tenant_state(w: &World) -> &TenantState {
    &w.state.tenants[&tenant(1)]
}

fn node_names(w: &World) -> String {
    let mut names: Vec<&str> = tenant_state(w).nodes.values().map(|node| &*node.name).collect();
    names.sort_unstable();
    names.join(" ")
}

#[test]
fn namesake_gets_neither_nodes_nor_rules() {
    let mut w = given();
    w.ok(user_create(Some(1), 7, "u0", "basic"));
    w.ok(take_over(network(2)));

    let imported = w.state.user_find(tenant(1), "u0-2").unwrap().id;
    assert_eq!(node_named(tenant_state(&w), "n0").owner, Some(imported));
    let is_named = |id| tenant_state(&w).policy().terms().any(|term| *term == Term::User(id));
    assert!(is_named(imported) && !is_named(user(7)));
}

#[test]
fn users_of_a_provider_match_by_issuer_and_subject() {
    let mut w = given();
    w.ok(create_in(tenant(1), 1, serde_json::json!({})));
    w.ok(login(1, "early", "ada@example.com", None));
    let mut network = network(6);
    for (user, path) in network.users.iter_mut().zip(["acme/early", "acme/late", "acme2/other"]) {
        user.identity = format!("https://id.example.com/realms/{path}");
    }
    w.ok(take_over(network));
    w.ok(login(1, "late", "bob@example.com", None));

    let owner = |name| node_named(tenant_state(&w), name).owner.unwrap();
    for (subject, node) in [("early", "n0"), ("late", "n2")] {
        assert_eq!(w.state.user_by_identity(provider(1), subject).unwrap().id, owner(node));
    }
    assert!(w.state.users[&owner("n4")].identity.is_none());
}

#[test]
fn tenant_admin_cannot_claim_the_keys_of_an_app() {
    let mut w = given();
    w.ok(user_create(Some(1), 7, "eve", "tenantadmin"));
    let import = NodeCommand::ImportApps { tenant: tenant(1), cvlan: cvlan(1), apps: Vec::new() };
    for command in [take_over(network(2)), Command::Node(import)] {
        let refused = w.when(Actor::User(user(7), "eve".into()), command).unwrap_err();
        assert_eq!(refused.code, "forbidden");
    }
}

#[test]
fn repeat_adds_new_nodes_and_restores_nothing() {
    let mut w = given();
    w.ok(take_over(network(4)));
    assert!(w.ok(take_over(network(4))).is_empty());

    for name in ["n1", "n2", "n3"] {
        let id = node_named(tenant_state(&w), name).id;
        w.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id }));
    }
    let id = w.state.user_find(tenant(1), "u1").unwrap().id;
    w.ok(Command::User(UserCommand::Delete { tenant: tenant(1), id }));

    let mut later = network(6);
    later.nodes[1].node_key = vec![9; 32];
    later.nodes[4].owner = "u0".into();
    later.nodes[5].owner = "u1".into();
    later.policy = Some(request(&["all allow all from any to any"]));
    w.ok(take_over(later));
    assert_eq!(node_names(&w), "n0 n4");
    assert!(w.state.user_find(tenant(1), "u1").is_none());
    assert_eq!(tenant_state(&w).policy().rules.len(), 3);
}

#[test]
fn the_id_of_an_erased_user_is_not_used_again() {
    let (mut first, mut w) = (given(), given());
    first.ok(take_over(network(4)));
    let id = first.state.user_find(tenant(1), "u1").unwrap().id;

    w.ok(Command::User(UserCommand::Erase { tenant: tenant(1), id }));
    w.ok(take_over(network(4)));
    assert_ne!(w.state.user_find(tenant(1), "u1").unwrap().id, id);
    assert!(w.ok(take_over(network(4))).is_empty());
}

fn change_nodes(w: &mut World, name: &str, request: serde_json::Value) {
    let ids = vec![node_named(tenant_state(w), name).id];
    let request = serde_json::from_value(request).unwrap();
    w.ok(Command::Node(NodeCommand::BulkChange { tenant: tenant(1), ids, request }));
}

#[test]
fn repeat_skips_revoked_machines_and_held_names() {
    let mut w = given();
    let mut later = network(11);
    for server in [2, 3, 4, 8, 9] {
        later.nodes[server].owner.clear();
        later.nodes[server].tags = vec!["db".into()];
    }
    w.ok(take_over(v1::TakeoverNetwork { nodes: later.nodes[..5].to_vec(), ..later.clone() }));
    change_nodes(&mut w, "n0", serde_json::json!({"delete": true, "lost": true}));
    change_nodes(&mut w, "n1", serde_json::json!({"status": "disabled"}));
    for name in ["n2", "n3", "n4"] {
        change_nodes(&mut w, name, serde_json::json!({"delete": true}));
    }

    for (new, old) in [(5, 0), (6, 1)] {
        later.nodes[new].machine_key = later.nodes[old].machine_key.clone();
    }
    for (new, name) in [(7, "n2"), (8, "n3"), (9, "n4")] {
        later.nodes[new].name = name.into();
    }
    later.nodes[8].tags.push("web".into());
    w.ok(take_over(later));
    assert_eq!(node_names(&w), "n1 n10 n4");
}

#[test]
fn repeat_follows_the_approval_setting() {
    for (approval, pending) in
        [("off", [false, false]), ("users", [true, false]), ("all", [true, true])]
    {
        let mut w = given();
        w.ok(take_over(network(1)));
        let id = node_named(tenant_state(&w), "n0").cvlan;
        let request = serde_json::from_value(serde_json::json!({"approval": approval})).unwrap();
        w.ok(Command::Cvlan(CvlanCommand::Change { tenant: tenant(1), id, request }));

        let mut later = network(3);
        later.nodes[2].owner.clear();
        w.ok(take_over(later));
        let is_pending =
            |name| node_named(tenant_state(&w), name).status == Status::PendingApproval;
        assert_eq!(["n1", "n2"].map(is_pending), pending, "{approval}");
    }
}

#[test]
fn undone_revert_restores_owners_and_addresses() {
    let mut w = given();
    let empty = w.state.clone();
    w.ok(take_over(network(2)));
    let imported = w.state.clone();

    for (target, names) in [(empty, ""), (imported, "n0 n1")] {
        let wanted = diff(&w.state, &target, tenant(1));
        let scope = RevertScope::Command { force: false };
        let intent = Intent { undoes_all: true, ..Intent::default() };
        let plan = plan_revert(&w.state, &w.context(), tenant(1), wanted, scope, &intent).unwrap();
        let origin = Origin::RevertTo(Seq(1));
        w.ok(Command::Change(ChangeCommand::Apply {
            tenant: tenant(1),
            origin,
            set: plan.to_set(),
        }));
        assert_eq!(node_names(&w), names);
    }

    let first = node_named(tenant_state(&w), "n0");
    assert_eq!(first.owner, Some(w.state.user_find(tenant(1), "u0").unwrap().id));
    assert_eq!(first.ipv4, Ipv4Addr::new(100, 64, 0, 1));
}

#[test]
fn refused_node_does_not_stop_the_others() {
    let mut w = given();
    let mut network = network(6);
    network.nodes[1].ipv4 = "192.0.2.1".into();
    network.nodes[3].node_key = network.nodes[2].node_key.clone();
    network.nodes[4].owner = "stranger".into();
    w.ok(take_over(network));
    assert_eq!(node_names(&w), "n0 n2 n5");
}

#[test]
fn takeover_needs_a_policy_and_a_tenant_of_its_own() {
    let mut w = given();
    assert_eq!(
        w.code(take_over(v1::TakeoverNetwork { policy: None, ..network(2) })),
        "body_invalid"
    );
    w.ok(node_create(1, 1, 1, "printer"));
    assert_eq!(w.code(take_over(network(2))), "tenant_not_empty");

    let mut w = given();
    w.ok(take_over(network(2)));
    let mut other_server = network(4);
    other_server.nodes.drain(..2);
    assert_eq!(w.code(take_over(other_server)), "tenant_not_empty");
}

#[test]
fn imported_apps_share_their_sources_at_scale() {
    let count = if std::env::var_os("CVLAN_SOAK").is_some() { 2000 } else { 20 };
    let mut w = given();
    w.ok(take_over(network(count)));
    let tenant = tenant_state(&w);
    assert_eq!(tenant.nodes.len(), count as usize);

    let cache = AllowListCache::default();
    let longest = tenant.nodes.values().map(|node| {
        let list = cache.get(Epoch::default(), tenant, node, 0);
        list.rules.into_iter().map(|rule| rule.sources).max_by_key(|sources| sources.len()).unwrap()
    });
    let longest: Vec<_> = longest.collect();
    assert!(longest.iter().all(|sources| Arc::ptr_eq(sources, &longest[0])));
}
