//! Plans of the sections `names` and `domains`.

use super::tests::{Documents as _, key, office, request};
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::id::MemberId;
use cvlan_core::node::NodeCommand;
use cvlan_core::system::SystemCommand;
use cvlan_core::testing::fleet::{fleet, leave, update};
use cvlan_core::testing::{World, node, tenant, user, user_create};
use cvlan_core::{Actor, Command};
use cvlan_proto::v1;
use serde_json::{Value, json};

const ALL: &[&str] = &["names", "domains"];

/// The office with the record `wiki` to `web`, and the domain `corp.example`.
fn with_names() -> World {
    let mut world = office();
    let settings = json!({
        "names": {"net/wiki": {"to": ["web"], "description": "Team wiki"}},
        "domains": {"net/corp.example": {"servers": ["10.1.1.53", "10.1.1.54"]}},
    });
    world.apply_document(&request(settings, &[]));
    world
}

fn advertise_controller(world: &mut World, host: &str) {
    let (member, urls) = (MemberId::FOUNDER, vec![format!("https://{host}")]);
    let advertise = SystemCommand::Advertise { member, node_urls: urls.clone(), api_urls: urls };
    world.ok(Command::System(advertise));
}

fn targets(world: &World, record: &str) -> Vec<String> {
    world.exported().names[record].to.clone().unwrap().into()
}

#[track_caller]
fn assert_export_is_stable(world: &mut World) {
    let exported = request(json!(world.exported()), ALL);
    assert_eq!(world.apply_document(&exported), [""; 0]);
}

#[test]
fn a_document_changes_only_the_names_that_it_lists() {
    #[rustfmt::skip]
    let rows: [(Value, &[&str], &[&str]); 13] = [
        (json!({"cvlans": {"net": {}}}), &["cvlans", "groups", "routes", "sites"], &[]),
        (json!({"names": {"net/Wiki.net.internal.": {"to": ["net/web", "web"]}}}), &["names"], &[]),
        (json!({}), ALL, &["delete domain corp.example", "delete name wiki.net.internal"]),
        (json!({"names": {"net/wiki": {"description": ""}}}), &[], &["update name wiki.net.internal"]),
        (
            json!({"domains": {"net/corp.example": {"servers": ["10.1.1.54", "10.1.1.53"]}, "net/.": {"servers": ["9.9.9.9"]}}}),
            &["domains"],
            &["create domain .", "update domain corp.example"],
        ),
        (
            json!({"names": {"net/*.apps": {"to": ["tv", "fd99::1"]}, "net/a.b.net.internal": {"to": []}, "net/git.corp.example": {"to": ["web"]}}}),
            &[],
            &["create name *.apps.net.internal", "create name a.b.net.internal", "create name git.corp.example"],
        ),
        // Targets that the document creates or renames.
        (
            json!({
                "cvlans": {"lab": {}},
                "nodes": {"lab/probe": {"key": key(9)}, "net/www": {"was": "web"}},
                "names": {"lab/wiki": {"to": ["probe"]}, "net/wiki": {"to": ["www"]}},
            }),
            &["names"],
            &["create cvlan lab", "create name wiki.lab.internal", "create node probe", "update node www"],
        ),
        (
            json!({"cvlans": {"lan": {"was": "net"}}, "names": {"lan/wiki": {"to": ["web"]}}, "domains": {"lan/corp.example": {}}}),
            ALL,
            &["update cvlan lan"],
        ),
        // A node takes the name of a record, and the reverse.
        (json!({"nodes": {"net/wiki": {"was": "web"}}}), &["names"], &["delete name wiki.net.internal", "update node wiki"]),
        (json!({"nodes": {"net/wiki": {"key": key(9)}}}), &["names"], &["create node wiki", "delete name wiki.net.internal"]),
        (
            json!({"nodes": {"net/wiki": {"was": "web"}}, "names": {"net/web": {"to": ["wiki"]}, "net/tv": {"to": ["wiki"]}}}),
            &["names", "nodes"],
            &[
                "create name tv.net.internal", "create name web.net.internal", "delete name wiki.net.internal",
                "delete node printer", "delete node tv", "update node wiki",
            ],
        ),
        // A machine that has yet to enrol.
        (json!({"nodes": {"net/db": {}}, "names": {"net/wiki": {"to": ["db"]}}}), &["names"], &["node_not_found name net/wiki", "node_not_found node net/db"]),
        (
            json!({"nodes": {"net/db": {}}, "names": {"net/wiki": {"to": ["db", "tv"]}}}),
            &[],
            &["node_not_found name net/wiki", "node_not_found node net/db", "update name wiki.net.internal"],
        ),
    ];
    for (settings, prune, expected) in rows {
        let mut world = with_names();
        assert_eq!(world.apply_document(&request(settings.clone(), prune)), expected, "{settings}");
        assert_export_is_stable(&mut world);
    }
}

#[test]
fn an_error_has_the_path_of_its_name() {
    let record = |key: &str, to: &[&str]| json!({"names": {key: {"to": to}}});
    let domain = |key: &str, servers: &[&str]| json!({"domains": {key: {"servers": servers}}});
    let nine: Vec<_> = (1..=9).map(|n| format!("192.168.1.{n}")).collect();
    #[rustfmt::skip]
    let rows = [
        (record("git", &["web"]), "settings_invalid", "names.git"),
        (record("nte/git", &["web"]), "cvlan_not_found", "names.nte/git"),
        (record("net/a b", &["web"]), "dns_name_invalid", "names.net/a b"),
        (record("net/vpn.example.com", &["web"]), "dns_name_reserved", "names.net/vpn.example.com"),
        (record("net/*.example.com", &["web"]), "dns_name_reserved", "names.net/*.example.com"),
        (record("net/tv", &["web"]), "dns_name_taken", "names.net/tv"),
        (record("net/git", &["wbe"]), "node_not_found", "names.net/git.to"),
        (record("net/git", &["lab/web"]), "dns_target_invalid", "names.net/git.to"),
        (record("net/git", &["192.168.1.400"]), "dns_target_invalid", "names.net/git.to"),
        (record("net/git", &["0.0.0.0"]), "dns_target_invalid", "names.net/git.to"),
        (json!({"names": {"net/git": {"to": nine}}}), "dns_target_invalid", "names.net/git.to"),
        (json!({"names": {"net/git": {}}}), "settings_invalid", "names.net/git"),
        (json!({"names": {"net/wiki": {}, "net/wiki.net.internal": {}}}), "settings_invalid", "names.net/wiki.net.internal"),
        (json!({"nodes": {"net/db": {}}, "names": {"net/db": {"to": ["web"]}}}), "dns_name_taken", "names.net/db"),
        (json!({"nodes": {"net/wiki": {"was": "tv"}}}), "dns_name_taken", "nodes.net/wiki"),
        (domain("net/corp.example", &[]), "dns_server_invalid", "domains.net/corp.example.servers"),
        (domain("net/corp.example", &["web"]), "dns_server_invalid", "domains.net/corp.example.servers"),
        (domain("net/*.example", &["10.1.1.53"]), "dns_name_invalid", "domains.net/*.example"),
    ];
    let mut world = with_names();
    advertise_controller(&mut world, "vpn.example.com");
    for (settings, code, path) in rows {
        world.assert_rejected_at(settings, code, path);
    }
}

#[test]
fn a_name_that_a_controller_takes_later_stays_but_is_not_created() {
    let mut world = with_names();
    let record = request(json!({"names": {"net/a.example.com": {"to": ["web"]}}}), &[]);
    let (origin, items) = (Origin::Apply, world.plan(tenant(1), &record, true).unwrap().items);
    for host in ["corp.example", "a.example.com"] {
        advertise_controller(&mut world, host);
        assert_export_is_stable(&mut world);
    }
    let apply = ChangeCommand::Apply {
        tenant: tenant(1),
        origin,
        set: v1::ChangeSet { items, basis: None },
    };
    let rejection = world.when(Actor::System, Command::Change(apply)).unwrap_err();
    assert_eq!(rejection.code, "dns_name_reserved");
}

#[test]
fn a_pruned_cvlan_stays_while_it_has_names() {
    let mut world = office();
    let settings = json!({"cvlans": {"lab": {}}, "names": {"lab/nas": {"to": ["192.168.1.40"]}}});
    world.apply_document(&request(settings, &[]));
    let mut prune =
        |sections| world.apply_document(&request(json!({"cvlans": {"net": {}}}), sections));
    assert_eq!(prune(&["cvlans"]), ["kept cvlan lab"]);
    assert_eq!(prune(&["cvlans", "names"]), ["delete cvlan lab", "delete name nas.lab.internal"]);
}

#[test]
fn a_record_without_targets_is_exported_and_copied() {
    let mut world = with_names();
    world.ok(Command::Node(NodeCommand::Delete { tenant: tenant(1), id: node(1) }));
    assert_eq!(targets(&world, "net/wiki"), [""; 0]);
    assert_export_is_stable(&mut world);
    let (exported, mut copy) = (world.exported(), cvlan_core::testing::given());
    copy.apply_document(&request(json!(exported), &[]));
    assert_eq!(
        (copy.exported().names, copy.exported().domains),
        (exported.names, exported.domains)
    );
}

fn record_ci(to: &[&str]) -> Command {
    let request = serde_json::from_value(json!({"cvlan": "net", "name": "ci", "to": to})).unwrap();
    let id = cvlan_core::id::NameId(uuid::Uuid::from_u128(1));
    Command::Name(cvlan_core::dns::NameCommand::CreateRecord { tenant: tenant(1), id, request })
}

#[test]
fn a_document_keeps_ephemeral_targets() {
    let mut world = fleet();
    let record = |to: &[&str]| request(json!({"names": {"net/ci": {"to": to}}}), &[]);
    assert_eq!(world.plan(tenant(1), &record(&["job"]), true).unwrap_err().code, "node_not_found");
    world.ok(record_ci(&["job", "web"]));
    assert_eq!(targets(&world, "net/ci"), ["web"]);
    assert_eq!(world.apply_document(&record(&["web"])), [""; 0]);
    world.ok(leave(3, 3));
    assert_eq!(world.apply_document(&record(&["web"])), [""; 0]);
}

#[test]
fn other_targets_replace_an_ephemeral_one() {
    let mut world = fleet();
    let record = |to: &str| request(json!({"names": {"net/ci": {"to": [to]}}}), &[]);
    world.ok(record_ci(&["job"]));
    world.apply_document(&record("web"));
    let entry = world.state.tenants[&cvlan_core::testing::tenant(1)].names.iter().next().unwrap();
    assert_eq!(entry.data.nodes(), [cvlan_core::testing::node(1)]);
}

#[test]
fn a_user_gains_no_record_by_taking_the_name_of_its_target() {
    let mut world = office();
    world.ok(update(1, json!({"owner": "ann"})));
    let names = json!({"net/wiki": {"to": ["web"]}});
    world.assert_rejected_at(json!({"names": names}), "node_not_found", "names.net/wiki.to");
    let listed = |entry: Value| request(json!({"nodes": {"net/web": entry}, "names": names}), &[]);
    for entry in [json!({}), json!({"owner": "bob"})] {
        assert_eq!(world.drift(&listed(entry)).len(), 1);
    }
    world.apply_document(&listed(json!({"owner": "ann"})));
    assert_eq!(targets(&world, "net/wiki"), ["web"]);
    assert_export_is_stable(&mut world);
}

#[test]
fn a_member_applies_only_records_of_the_zone() {
    let rows: [(Value, &[&str], bool); 6] = [
        (
            json!({"names": {"net/git": {"to": ["web"]}}, "domains": {"net/corp.example": {}}}),
            ALL,
            true,
        ),
        (json!({"names": {"net/git.corp.example": {"to": ["web"]}}}), &[], false),
        (json!({"names": {"net/*.corp.example": {"to": []}}}), &[], false),
        (json!({"domains": {"net/.": {"servers": ["9.9.9.9"]}}}), &[], false),
        (json!({"domains": {"net/corp.example": {"servers": ["9.9.9.9"]}}}), &[], false),
        (json!({}), &["domains"], false),
    ];
    for (settings, prune, is_allowed) in rows {
        let mut world = with_names();
        world.ok(user_create(Some(1), 2, "bob", "tenantadmin"));
        let items = world.plan(tenant(1), &request(settings.clone(), prune), true).unwrap().items;
        let (origin, set) = (Origin::Apply, v1::ChangeSet { items, basis: None });
        let apply = Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set });
        let mut apply_as = |n| world.when(Actor::User(user(n), String::new()), apply.clone());
        let code = apply_as(1).err().map(|rejection| rejection.code);
        assert_eq!(code, (!is_allowed).then_some("forbidden"), "{settings}");
        assert!(is_allowed || apply_as(2).is_ok(), "{settings}");
    }
}
