//! Plans of small documents, and of the exports of random histories.

use super::{Author, PlanError, export, plan, seen_edits};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_core::change::{ChangeCommand, Origin};
use cvlan_core::generator::{Generator, KINDS};
use cvlan_core::id::{Epoch, Seq, TenantId};
use cvlan_core::machine::{Context, StateMachine as _};
use cvlan_core::rng::Rng;
use cvlan_core::settings::Plan;
use cvlan_core::testing::fleet::{GROUP, fleet, group_of, leave, route_via};
use cvlan_core::testing::{World, given, machine, node_create, own, tenant, user_create};
use cvlan_core::{Command, Rejection, Rules, State};
use cvlan_proto::v1;
use serde_json::{Value, json};

pub(crate) fn key(n: u8) -> String {
    BASE64.encode([n; 32])
}

/// CVLAN `net` has the machine `web` (10.0.0.2) and the devices `printer` and `tv`. `ann` is a member.
pub(crate) fn office() -> World {
    add_office(given())
}

pub(super) fn add_office(mut world: World) -> World {
    world.register(machine(1)).unwrap();
    world.ok(node_create(1, 1, 2, "printer"));
    world.ok(node_create(1, 1, 3, "tv"));
    world.ok(user_create(Some(1), 1, "ann", "member"));
    world
}

pub(crate) trait Documents {
    /// Plans as a user, with only the request's options.
    fn try_plan(
        &self,
        tenant: TenantId,
        request: &v1::ApplyRequest,
        shows_users: bool,
    ) -> Result<Plan, PlanError>;
    /// The edits that stop a plan for tenant 1.
    fn drift(&self, request: &v1::ApplyRequest) -> Vec<u64>;
    /// Overwrites every edit that the plan reports.
    fn plan(
        &self,
        tenant: TenantId,
        request: &v1::ApplyRequest,
        shows_users: bool,
    ) -> Result<Plan, Rejection>;
    fn apply_document(&mut self, request: &v1::ApplyRequest) -> Vec<String>;
    fn assert_rejected_at(&self, settings: Value, code: &str, path: &str);
    /// An export without `seen`, like one from 0.7.
    fn exported(&self) -> v1::Settings;
    fn exported_with_seen(&self) -> v1::Settings;
}

impl Documents for World {
    fn try_plan(
        &self,
        tenant: TenantId,
        request: &v1::ApplyRequest,
        shows_users: bool,
    ) -> Result<Plan, PlanError> {
        let context = Context {
            epoch: Epoch([1; 16]),
            next_seq: Seq(self.seq + 1),
            time_ms: self.now_ms,
            clock_ms: self.now_ms,
            level: Rules::LEVEL,
            supported_level: Rules::LEVEL,
        };
        let state = self.planning_state(tenant);
        let author = Author { shows_users, is_api_key: false };
        plan(&state, &context, tenant, request, author, Rng(self.seq).uuid())
    }

    #[track_caller]
    fn drift(&self, request: &v1::ApplyRequest) -> Vec<u64> {
        let Err(error) = self.try_plan(tenant(1), request, true) else { return Vec::new() };
        error.drift.expect(&error.rejection.detail).edits.iter().map(|it| it.event).collect()
    }

    fn plan(
        &self,
        tenant: TenantId,
        request: &v1::ApplyRequest,
        shows_users: bool,
    ) -> Result<Plan, Rejection> {
        let planned = match self.try_plan(tenant, request, shows_users) {
            Err(PlanError { drift: Some(drift), .. }) => {
                let events = Vec::from_iter(drift.edits.iter().map(|it| it.event.to_string()));
                let request =
                    v1::ApplyRequest { overwrite: Some(events.into()), ..request.clone() };
                self.try_plan(tenant, &request, shows_users)
            }
            planned => planned,
        };
        planned.map_err(|it| it.rejection)
    }

    /// Applies a document to tenant 1, and checks that a second plan is empty. Returns the changes and the notes, sorted.
    #[track_caller]
    fn apply_document(&mut self, request: &v1::ApplyRequest) -> Vec<String> {
        let Plan { items, notes, basis, .. } = self.plan(tenant(1), request, true).unwrap();
        let changes = items.iter().map(|it| format!("{} {} {}", it.action, it.kind, it.name));
        let notes = notes.iter().map(|it| format!("{} {} {}", it.code, it.kind, it.name));
        let mut lines: Vec<_> = changes.chain(notes).collect();
        lines.sort();
        let (origin, set) = (Origin::Apply, v1::ChangeSet { items, basis: Some(basis) });
        self.ok(Command::Change(ChangeCommand::Apply { tenant: tenant(1), origin, set }));
        assert_eq!(self.plan(tenant(1), request, true).unwrap().items, [], "{lines:?}");
        lines
    }

    #[track_caller]
    fn assert_rejected_at(&self, settings: Value, code: &str, path: &str) {
        let rejection = self.plan(tenant(1), &request(settings.clone(), &[]), true).unwrap_err();
        let found = (rejection.code, rejection.detail.split(": ").next().unwrap());
        assert_eq!(found, (code, path), "{settings}");
        assert!(rejection.location.is_some(), "{settings}");
    }

    fn exported(&self) -> v1::Settings {
        export(&self.state, &self.state.tenants[&tenant(1)], true)
    }

    fn exported_with_seen(&self) -> v1::Settings {
        let seen = seen_edits(&self.planning_state(tenant(1)), tenant(1), true);
        v1::Settings { seen, ..self.exported() }
    }
}

pub(crate) fn request(settings: Value, prune: &[&str]) -> v1::ApplyRequest {
    serde_json::from_value(json!({"settings": settings, "prune": prune})).unwrap()
}

fn rule(name: &str, effect: &str, from: &[&str]) -> Value {
    json!({"name": name, effect: ["tcp/22"], "from": from, "to": ["any"]})
}

#[test]
fn a_document_changes_only_what_it_names() {
    let rows: [(Value, &[&str], &[&str]); 8] = [
        (json!({"cvlans": {"net": {"ipv6": "auto"}}, "nodes": {"net/tv": {}}}), &[], &[]),
        (
            json!({"nodes": {"net/web": {"tags": ["b", "a", "b"]}, "net/tv": {"tags": ["x"]}}}),
            &[],
            &["update node tv"],
        ),
        (
            json!({"cvlans": {"a": {}, "b": {"ipv4": "10.64.0.0/24", "ipv6": "auto"}}}),
            &[],
            &["create cvlan a", "create cvlan b"],
        ),
        (
            json!({
                "cvlans": {"lan": {"was": "net"}},
                "nodes": {"lan/tv": {"was": "net/printer"}, "lan/screen": {"was": "tv"}},
            }),
            &["nodes"],
            &["kept node lan/web", "update cvlan lan", "update node screen", "update node tv"],
        ),
        (
            json!({}),
            &["cvlans", "nodes"],
            &["delete node printer", "delete node tv", "kept cvlan net", "kept node net/web"],
        ),
        (
            json!({
                "routes": [{"prefix": "0.0.0.0/0", "via": "net/web"}],
                "nodes": {"net/phone": {"key": key(9), "exit": "web", "status": "disabled"}},
                "groups": {"ops": {"nodes": ["net/phone"], "users": ["ann"]}},
                "users": {"ann": {"role": "auditor"}},
            }),
            &[],
            &["create group ops", "create node phone", "create route 0.0.0.0/0", "update user ann"],
        ),
        (
            json!({"sites": {"berlin": {}}, "users": {"bob": {}}, "groups": {"g": {"users": ["bob"]}}}),
            &[],
            &[
                "create group g",
                "site_not_found site berlin",
                "user_not_found group g",
                "user_not_found user bob",
            ],
        ),
        (
            json!({
                "nodes": {"net/db": {}},
                "routes": [{"prefix": "192.168.1.0/24", "via": "net/db"}],
                "policy": {"rules": [
                    rule("a", "allow", &["node:db"]),
                    rule("b", "allow", &["node:db.net", "node:web"]),
                ]},
            }),
            &[],
            &[
                "create rule b",
                "delete rule within-cvlan",
                "node_not_found node net/db",
                "node_not_found route 192.168.1.0/24",
                "reference_missing rule a",
                "reference_missing rule b",
            ],
        ),
    ];
    for (settings, prune, expected) in rows {
        let lines = office().apply_document(&request(settings.clone(), prune));
        assert_eq!(lines, expected, "{settings}");
    }
}

#[test]
fn an_error_has_the_path_of_its_field() {
    let node = |fields: Value| json!({"nodes": {"net/new": fields}});
    let absent = |policy: Value| json!({"nodes": {"net/db": {}}, "groups": {"g": {"nodes": ["net/db"]}}, "policy": policy});
    let route = json!({"prefix": "192.168.1.0/24", "via": "net/web"});
    #[rustfmt::skip]
    let rows = [
        (json!({"cvlans": {"net": {"ipv4": "10.9.0.0/24"}}}), "settings_immutable", "cvlans.net.ipv4"),
        (json!({"cvlans": {"lab": {"ipv4": "10.0.0.0/16"}}}), "cidr_overlap", "cvlans.lab"),
        (json!({"nodes": {"tv": {}}}), "settings_invalid", "nodes.tv"),
        (json!({"nodes": {"nte/tv": {}}}), "cvlan_not_found", "nodes.nte/tv"),
        (json!({"nodes": {"net/tv": {"key": key(9)}}}), "settings_immutable", "nodes.net/tv.key"),
        (json!({"nodes": {"net/tv": {"ipv4": "10.0.0.2"}}}), "address_unavailable", "nodes.net/tv.ipv4"),
        (json!({"nodes": {"net/tv": {"tags": ["A"]}}}), "name_invalid", "nodes.net/tv.tags"),
        (json!({"nodes": {"net/tv": {"exit": "wbe"}}}), "node_not_found", "nodes.net/tv.exit"),
        (json!({"nodes": {"net/tv": {"was": "printer"}}}), "settings_invalid", "nodes.net/tv.was"),
        (
            json!({"nodes": {"net/tv": {"was": "printer"}, "net/printer": {"was": "tv"}}}),
            "settings_invalid",
            "nodes.net/tv.was",
        ),
        (node(json!({"endpoints": []})), "settings_invalid", "nodes.net/new"),
        (node(json!({"key": key(1)})), "wg_key_in_use", "nodes.net/new.key"),
        (node(json!({"key": key(9), "ipv4": "10.0.0.2"})), "address_unavailable", "nodes.net/new.ipv4"),
        (node(json!({"key": key(9), "ipv6": "fd99::9"})), "address_unavailable", "nodes.net/new.ipv6"),
        (json!({"groups": {"g": {"nodes": ["net/wbe"]}}}), "node_not_found", "groups.g.nodes"),
        (json!({"groups": {"g": {"users": ["anne"]}}}), "user_not_found", "groups.g.users"),
        (json!({"routes": [route, route]}), "settings_invalid", "routes.192.168.1.0/24"),
        (json!({"policy": {"rules": [rule("r", "allow", &["node:db"])]}}), "policy_invalid", "policy.rules.r.from"),
        (absent(json!({"rules": [rule("r", "deny", &["node:db"])]})), "reference_missing", "policy.rules.r.from"),
        (absent(json!({"rules": [rule("r", "deny", &["group:g"])]})), "reference_missing", "groups.g.nodes"),
    ];
    let world = office();
    for (settings, code, path) in rows {
        world.assert_rejected_at(settings, code, path);
    }
    let rules = [rule("omitted", "allow", &["node:db"]), rule("r", "allow", &["node:typo"])];
    let rejection = world.plan(tenant(1), &request(absent(json!({"rules": rules})), &[]), true);
    assert_eq!(rejection.unwrap_err().location.unwrap().position, 2);
}

#[test]
fn an_automatic_address_is_never_one_that_the_document_specifies() {
    let mut world = office();
    let nodes = json!({"net/a": {"key": key(8)}, "net/b": {"key": key(9), "ipv4": "10.0.0.5"}});
    world.apply_document(&request(json!({"nodes": nodes}), &[]));
    let nodes = world.exported().nodes;
    assert_eq!([nodes["net/a"].ipv4(), nodes["net/b"].ipv4()], ["10.0.0.6", "10.0.0.5"]);
}

#[test]
fn a_caller_without_users_read_learns_no_user_name() {
    let mut world = office();
    let policy = json!({"rules": [rule("r", "allow", &["user:ann"])]});
    world.apply_document(&request(
        json!({"groups": {"g": {"users": ["ann"]}}, "policy": policy}),
        &[],
    ));
    let hidden = export(&world.state, &world.state.tenants[&tenant(1)], false);
    assert!(!serde_json::to_string(&hidden).unwrap().contains("ann"));
    for document in [
        r#"{"users": {"NAME": {}}}"#,
        r#"{"groups": {"g": {"users": ["NAME"]}}}"#,
        r#"{"policy": {"rules": [{"name": "r", "allow": ["all"], "from": ["user:NAME"], "to": ["any"]}]}}"#,
    ] {
        let [existing, unknown] = ["ann", "bob"].map(|name| {
            let settings = serde_json::from_str(&document.replace("NAME", name)).unwrap();
            let rejection = world.plan(tenant(1), &request(settings, &[]), false).unwrap_err();
            (rejection.code, rejection.detail.replace(&format!("users.{name}"), "users.NAME"))
        });
        assert_eq!(existing, unknown);
    }
}

#[test]
fn an_export_applies_to_a_tenant_without_its_machines() {
    let mut old = office();
    let settings = json!({
        "routes": [{"prefix": "0.0.0.0/0", "via": "net/web"}],
        "nodes": {"net/tv": {"exit": "web"}},
        "groups": {"g": {"nodes": ["net/web", "net/tv"], "users": ["ann"]}},
        "policy": {"rules": [rule("r", "allow", &["group:g", "node:web", "user:ann"])]},
    });
    old.apply_document(&request(settings, &[]));
    let mut new = given();
    new.apply_document(&v1::ApplyRequest { settings: Some(old.exported()), ..Default::default() });
    let settings = new.exported();
    assert_eq!(settings.nodes["net/printer"], old.exported().nodes["net/printer"]);
    assert_eq!(settings.groups["g"].nodes, Some(vec!["net/tv".to_owned()].into()));
    assert_eq!(settings.policy.unwrap().rules[0].from, ["group:g"]);
}

fn random_history(seed: u64) -> World {
    let now_ms = 1_700_000_000_000;
    let mut world = World {
        events: Default::default(),
        state: State::default(),
        seq: 0,
        now_ms,
        clock_ms: None,
        level: Rules::LEVEL,
    };
    let (mut generator, mut rng) = (Generator::new(seed), Rng(!seed));
    world.ok(generator.bootstrap().command);
    if seed.is_multiple_of(2) {
        // Gateways and sites take many steps to arise.
        generator.weights[KINDS.len() - 1] = 120;
    }
    generator.set_weight("lifecycle", if seed.is_multiple_of(3) { 40 } else { 0 });
    generator.set_weight("dns", if seed % 4 == 1 { 60 } else { 0 });
    for _ in 0..300 {
        world.now_ms += rng.below(90_000);
        let (_, envelope) = generator.next(&world.state);
        // Rejected commands are part of a history.
        let _ = world.when_meta(envelope.meta, envelope.command);
    }
    // Some rules have expired by then, and the leader has not removed them.
    world.now_ms += rng.below(40) * 3_600_000;
    world
}

#[test]
fn the_plan_of_an_export_is_empty_in_soak() {
    let histories = if std::env::var_os("CVLAN_SOAK").is_some() { 1_000 } else { 20 };
    let prune: Vec<_> = super::Section::prunable().map(|it| it.as_str().to_owned()).collect();
    let mut counts = [0; 6];
    for seed in 0..histories {
        let world = random_history(seed);
        for (id, tenant) in &world.state.tenants {
            for (shows_users, is_edited) in [(true, false), (false, false), (false, true)] {
                let mut settings = export(&world.state, tenant, shows_users);
                let v1::Settings { nodes, groups, gateways, routes, names, domains, .. } =
                    &settings;
                let found = [
                    nodes.len(),
                    groups.len(),
                    gateways.len(),
                    routes.len(),
                    names.len(),
                    domains.len(),
                ];
                counts.iter_mut().zip(found).for_each(|(count, found)| *count += found);
                if is_edited {
                    // An equivalent policy, which has to be parsed before it is compared.
                    settings.policy.as_mut().unwrap().subnets = None;
                }
                let (settings, prune) = (Some(settings), prune.clone());
                let request = v1::ApplyRequest { settings, prune, ..Default::default() };
                let plan = world.plan(*id, &request, shows_users);
                let Plan { items, notes, .. } = plan.unwrap_or_else(|e| panic!("seed {seed}: {e}"));
                assert_eq!(items, [], "seed {seed}");
                let is_expected = |note: &v1::ChangeNote| is_edited && note.code == "rule_expired";
                assert!(notes.iter().all(is_expected), "seed {seed}: {notes:?}");
            }
        }
    }
    assert!(!counts.contains(&0), "a section was always empty: {counts:?}");
}

#[test]
fn a_user_gains_nothing_by_taking_the_name_of_a_listed_machine() {
    let mut world = office();
    let request_owner = v1::NodeUpdateRequest { owner: Some("ann".into()), ..Default::default() };
    let (tenant, id) = (tenant(1), cvlan_core::testing::node(1));
    world.ok(Command::Node(cvlan_core::node::NodeCommand::Change {
        tenant,
        id,
        request: request_owner,
    }));
    assert_eq!(world.exported().nodes["net/web"].owner.as_deref(), Some("ann"));
    let listed = |entry: Value| {
        let settings = json!({
            "nodes": {"net/web": entry},
            "groups": {"servers": {"nodes": ["net/web"]}},
            "routes": [{"prefix": "192.168.1.0/24", "via": "net/web"}],
        });
        request(settings, &[])
    };
    for entry in [json!({"tags": ["db"]}), json!({"tags": ["db"], "owner": "bob"})] {
        assert_eq!(
            world.plan(tenant, &listed(entry), true).unwrap_err().code,
            "settings_immutable"
        );
    }
    let policy = |from: &str| json!({"rules": [rule("ssh", "allow", &[from])]});
    for (settings, code) in [
        (json!({"groups": {"servers": {"nodes": ["net/web"]}}}), "node_not_found"),
        (json!({"policy": policy("node:web")}), "settings_invalid"),
        (json!({"policy": policy("web")}), "settings_invalid"),
        (json!({"nodes": {"net/web": {}}, "policy": policy("node:web.net")}), "settings_immutable"),
        (json!({"nodes": {"net/new": {"key": key(9), "owner": "ann"}}}), "settings_invalid"),
    ] {
        assert_eq!(world.plan(tenant, &request(settings, &[]), true).unwrap_err().code, code);
    }
    let applied = world.apply_document(&listed(json!({"tags": ["db"], "owner": "ann"})));
    assert_eq!(applied.len(), 3, "the node, the group and the route: {applied:?}");
    world.apply_document(&request(json!({"policy": policy(&format!("node:{id}"))}), &[]));
}

#[test]
fn a_login_gains_nothing_by_taking_the_name_of_a_listed_user() {
    use cvlan_core::testing::provider::{create_in, login};
    let mut world = office();
    world.ok(create_in(tenant(1), 1, json!({})));
    world.ok(login(1, "s-1", "bob@example.com", None));
    assert_eq!(world.exported().users["bob"].subject.as_deref(), Some("s-1"));
    let listed = |name: &str, entry: Value| request(json!({"users": {name: entry}}), &[]);
    for request in [
        listed("bob", json!({"role": "tenantadmin"})),
        listed("bob", json!({"role": "tenantadmin", "subject": "s-0"})),
        listed("ann", json!({"subject": "s-1"})),
    ] {
        assert_eq!(world.plan(tenant(1), &request, true).unwrap_err().code, "settings_invalid");
    }
    let meant = listed("bob", json!({"role": "member", "subject": "s-1"}));
    assert_eq!(world.apply_document(&meant), ["update user bob"]);
}

#[test]
fn a_document_is_unaffected_by_ephemeral_nodes_that_come_and_go() {
    let mut world = fleet();
    world.ok(group_of(&[1, 3]));
    world.ok(route_via(3, "0.0.0.0/0"));
    let rules = [rule("no-ssh", "deny", &["node:job", "group:jobs"])];
    world.apply_document(&request(json!({"policy": {"rules": rules}}), &[]));
    let settings = world.exported();
    assert_eq!(settings.nodes.keys().collect::<Vec<_>>(), ["net/web"]);
    let exported = request(json!(settings), &["nodes", "groups", "routes"]);
    assert_eq!(world.apply_document(&exported), [""; 0]);
    assert_eq!(world.state.tenants[&tenant(1)].groups[&GROUP].nodes.len(), 2);

    world.ok(leave(3, 3));
    world.admit(4, json!({"ephemeral": true}));
    assert_eq!(world.apply_document(&exported), [""; 0]);
    assert_eq!(world.exported(), settings);
}

#[test]
fn a_document_changes_and_swaps_addresses() {
    let mut world = office();
    let nodes = |printer: &str| {
        let nodes = json!({
            "net/web": {"ipv4": "10.0.0.3", "ipv6": "fd00::80"},
            "net/printer": {"ipv4": printer},
        });
        request(json!({"nodes": nodes}), &[])
    };
    let rejection = world.plan(tenant(1), &nodes("10.0.0.4"), true).unwrap_err();
    assert!(rejection.detail.contains("net/printer.ipv4: node tv has 10.0.0.4"), "{rejection}");
    assert_eq!(
        world.apply_document(&nodes("10.0.0.2")),
        ["update node printer", "update node web"]
    );
    world.restart();
}

#[test]
fn no_settings_file_recreates_a_users_phone() {
    let mut world = own::office("off");
    own::add_gateway(&mut world);
    own::add_phone(&mut world, 20, "phone").unwrap();
    let settings = export(&world.state, &world.state.tenants[&tenant(1)], true);
    assert_eq!(settings.nodes["net/phone"].key, None);
}

#[test]
fn an_export_with_a_new_range_renumbers_its_devices() {
    for (ipv4, ipv6, expected) in [
        ("10.5.0.0/24", "fd00::/64", ("10.5.0.4", "fd00::4")),
        ("10.0.0.0/24", "fd01::/64", ("10.0.0.4", "fd01::4")),
        ("10.5.0.0/24", "", ("10.5.0.4", "")),
    ] {
        let mut world = office();
        let mut settings = json!(world.exported());
        settings["cvlans"]["net"] = json!({"ipv4": ipv4, "ipv6": ipv6});
        let lines = world
            .apply_document(&v1::ApplyRequest { renumber: Some(true), ..request(settings, &[]) });
        assert!(lines.contains(&"address_unavailable node net/tv".to_owned()), "{lines:?}");
        let tv = &world.exported().nodes["net/tv"];
        assert_eq!((tv.ipv4(), tv.ipv6()), expected);

        for mistake in [json!({"ipv4": "10.9.0.4"}), json!({"ipv6": "fd09::77"})] {
            let document = request(json!({"nodes": {"net/tv": mistake}}), &[]);
            assert!(world.plan(tenant(1), &document, true).is_err(), "{mistake}");
        }
    }
}

#[test]
fn a_copy_gets_the_name_and_tags_of_the_gateway_once_it_has_one() {
    let mut old = given();
    own::add_gateway(&mut old);
    assert!(old.exported().nodes.is_empty());
    old.ok(own::set_node(90, json!({"name": "hub", "tags": ["edge"]})));
    old.apply_document(&request(
        json!({"policy": {"rules": [rule("r", "allow", &["node:hub"])]}}),
        &[],
    ));
    let settings = v1::Settings { gateways: Default::default(), ..old.exported() };
    let document = v1::ApplyRequest { settings: Some(settings), ..Default::default() };

    let mut new = given();
    new.apply_document(&document);
    own::add_gateway(&mut new);
    new.apply_document(&document);
    assert_eq!(new.exported(), old.exported());
    assert_eq!(json!(new.exported())["nodes"]["net/hub"]["tags"], json!(["edge"]));

    old.ok(node_create(1, 1, 2, "gateway"));
    assert!(old.apply_document(&document).is_empty());
    old.ok(own::set_node(90, json!({"name": "core"})));
    assert_eq!(old.drift(&document), [old.seq]);
    old.apply_document(&request(json!({"nodes": json!(document.settings)["nodes"]}), &[]));
    assert_eq!(&*old.stored_node(2).name, "gateway");
}
