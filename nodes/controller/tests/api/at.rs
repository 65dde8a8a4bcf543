//! Tests `?at=`: every route shows its past response, and the past grants no additional access.

use crate::common::{Controller, Machine, PASSWORD, Response, Session, options, send, wg_key};
use crate::site::{berlin, gateway};
use cvlan_controller::process::start::Options;
use cvlan_core::auth::access::{Permission, Role, allowed};
use cvlan_core::id::TenantId;
use cvlan_operations::{Access, PermissionScope, Route, Timeline, routes};
use cvlan_runtime::base::clock::rfc3339;
use cvlan_testkit::{until, until_true};
use reqwest::Method;
use serde_json::{Value, json};

const ACME: &str = "/tenants/acme";

fn past_routes() -> impl Iterator<Item = &'static Route> {
    routes().filter(|route| route.timeline == Some(Timeline::Past))
}

fn at(path: &str, moment: impl ToString) -> String {
    format!("{path}{}at={}", if path.contains('?') { '&' } else { '?' }, moment.to_string())
}

/// A route's path in tenant acme. Placeholders without a name get the value 0.
fn path(route: &Route, names: &[(&str, &str)]) -> String {
    let segments = route.path.split('/').map(|segment| match segment.strip_prefix('{') {
        Some("t}") => "acme",
        Some(name) => {
            names.iter().find(|it| it.0 == &name[..name.len() - 1]).map_or("0", |it| it.1)
        }
        None => segment,
    });
    let query = match route.path.rsplit('/').next().unwrap() {
        "explain" | "chain" => "?from=web&to=db",
        "who" => "?to=db",
        "events" => "?limit=1000",
        _ => "",
    };
    segments.collect::<Vec<_>>().join("/") + query
}

/// The status, the total and the lines of the body, without the values that the log lacks.
fn logged_part(route: &Route, response: &Response) -> (u16, String, Vec<Value>) {
    fn strip(value: &mut Value, live: &[&str]) {
        match value {
            Value::Object(link) if link.get("kind").is_some_and(|kind| kind == "way") => {
                link.clear()
            }
            Value::Object(fields) => {
                fields.retain(|name, _| !live.contains(&name.as_str()));
                fields.values_mut().for_each(|field| strip(field, live));
            }
            Value::Array(items) => items.iter_mut().for_each(|item| strip(item, live)),
            _ => {}
        }
    }
    let live: &[&str] = match route.response {
        name if name.starts_with("VRouter") => &["lastSeenAt", "online"],
        name if name.starts_with("Webhook") => &["state", "lastDelivery"],
        _ => &["lastSeenAt"],
    };
    let mut lines: Vec<Value> =
        response.text.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    lines.iter_mut().for_each(|line| strip(line, live));
    (response.status, response.header("x-total-count").to_owned(), lines)
}

async fn create(session: &Session<'_>, path: &str, body: Value) -> String {
    let created = session.post(path, body).await.expect(201).json();
    created["id"].as_str().unwrap().to_owned()
}

fn user(name: &str, role: &str) -> Value {
    json!({"name": name, "role": role, "password": PASSWORD})
}

fn device(name: &str) -> Value {
    json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key(), "tags": [name]})
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_shows_its_past_response_after_everything_has_changed() {
    let controller =
        Controller::with(|dir| Options { install_dir: dir.to_owned(), ..options(dir) }).await;
    std::fs::write(controller.running.app().site.install.join("version"), "2\n").unwrap();
    let admin = controller.admin().await;
    admin.acme().await;
    let _edge = gateway(&admin, "edge", "office").await;
    create(&admin, &format!("{ACME}/sites"), berlin("office")).await;
    for scope in ["", ACME] {
        let role = if scope.is_empty() { "auditor" } else { "tenantadmin" };
        create(&admin, &format!("{scope}/users"), user("ann", role)).await;
        create(&admin, &format!("{scope}/providers"), crate::account::provider("corp")).await;
        admin.api_key(scope.trim_start_matches("/tenants/"), "ci", "auditor").await;
    }
    create(&admin, &format!("{ACME}/trusts"), crate::trust::trust("job")).await;
    create(&admin, &format!("{ACME}/webhooks"), crate::tenant_webhook::idle_webhook("chat")).await;
    let secret = controller.session("acme", "ann", PASSWORD).await.token(2).await;
    let token = admin.get(&format!("{ACME}/tokens")).await.json()["items"][0]["id"].clone();
    let machine = Machine::new("web");
    let given = machine.register(&controller, &secret).await;
    let mut stream = machine.sync(&controller, &given.certificate).await.unwrap();
    stream.hello("").await;
    until_true("web is online", || controller.online(&given.node_id)).await;
    for name in ["db", "old"] {
        create(&admin, &format!("{ACME}/nodes"), device(name)).await;
    }
    let route = json!({"prefix": "192.168.7.0/24", "via": "web"});
    let route = create(&admin, &format!("{ACME}/routes"), route).await;
    let record = json!({"cvlan": "prod", "name": "wiki", "to": ["web"]});
    create(&admin, &format!("{ACME}/names"), record).await;
    let domain = json!({"cvlan": "prod", "name": "corp.example", "servers": ["192.168.7.53"]});
    create(&admin, &format!("{ACME}/domains"), domain).await;
    let zone = json!({"name": "vpn.example.net", "nameServers": ["ctl.example.net"]});
    admin.put(&format!("{ACME}/zone"), zone).await.expect(204);
    let rollout = create(&admin, &format!("{ACME}/rollouts"), json!({"nodes": ["web"]})).await;
    let group = json!({"name": "dba", "nodes": ["db"], "users": ["ann"]});
    create(&admin, &format!("{ACME}/groups"), group).await;
    let rule = json!({"allow": ["tcp/22"], "from": ["node:old"], "to": ["node:db"]});
    admin.patch(&format!("{ACME}/policy"), json!({"setRules": [rule]})).await.expect(200);
    admin.delete(&format!("{ACME}/nodes/old")).await.expect(204);

    let mut recorded = Vec::new();
    for read in past_routes() {
        let cvlan = if read.path.contains("/gateway") { "office" } else { "prod" };
        let names = [
            ("cvlan", cvlan),
            ("node", "db"),
            ("token", token.as_str().unwrap()),
            ("user", "ann"),
            ("api_key", "ci"),
            ("trust", "job"),
            ("provider", "corp"),
            ("webhook", "chat"),
            ("group", "dba"),
            ("route", &route),
            ("name", "wiki"),
            ("domain", "corp.example"),
            ("site", "berlin"),
            ("rollout", &rollout),
            ("vrouter", "edge"),
        ];
        let path = path(read, &names);
        // Presence and the rollout write events of their own.
        let (seq, response) = until("no event is written during a read", async || {
            let (seq, response) = (controller.seq(), admin.get(&path).await);
            (seq == controller.seq()).then_some((seq, response)).ok_or(path.clone())
        })
        .await;
        assert_eq!(response.status, 200, "{path}: {}", response.text);
        recorded.push((read, path, seq, logged_part(read, &response)));
    }

    let network = "sites/berlin cvlans/office/gateway nodes/web nodes/db cvlans/office cvlans/prod";
    for resource in network.split(' ').chain(["users/ann", "api-keys/ci"]) {
        admin.delete(&format!("{ACME}/{resource}")).await.expect(204);
    }
    for resource in [ACME, "/users/ann", "/api-keys/ci", "/providers/corp", "/vrouters/edge"] {
        admin.delete(resource).await.expect(204);
    }
    admin.put("/totp", json!({"roles": ["auditor"]})).await.expect(204);
    admin.post("/tenants", json!({"slug": "later"})).await.expect(201);
    // This caller exists in none of the past states, and yet sees their users.
    let newcomer = admin.api_key("", "newcomer", "superadmin").await;
    for (read, path, seq, then) in recorded {
        assert_ne!(logged_part(read, &newcomer.get(&path).await), then, "{path} has changed");
        let response = newcomer.get(&at(&path, seq)).await;
        assert_eq!(logged_part(read, &response), then, "{path}");
        assert!(response.header("cvlan-checkpoint").ends_with(&format!(".{seq}")), "{path}");
        assert_eq!(response.header("etag"), "", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_present_role_is_checked_before_the_moment() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    create(&admin, &format!("{ACME}/users"), user("demoted", "tenantadmin")).await;
    let (then, slugs) = (controller.seq(), controller.running.app().log.head().state.slugs.clone());
    let (acme, other, global) = (slugs["acme"], slugs["other"], TenantId::default());
    admin.patch(&format!("{ACME}/users/demoted"), json!({"role": "member"})).await.expect(200);
    let demoted = controller.session("acme", "demoted", PASSWORD).await;
    let mut callers = vec![(Role::Member, acme, demoted)];
    for (role, own, slug) in [
        (Role::Tenantadmin, acme, "acme"),
        (Role::Readonly, acme, "acme"),
        (Role::Auditor, acme, "acme"),
        (Role::Tenantadmin, other, "other"),
        (Role::Auditor, global, ""),
    ] {
        callers.push((role, own, admin.api_key(slug, role.as_str(), role.as_str()).await));
    }
    for route in past_routes() {
        let Access::Requires(permission, scope) = route.access else { panic!("{}", route.path) };
        let path = path(route, &[]);
        let anonymous = controller.request(Method::GET, &format!("/api/v1{}", at(&path, then)));
        send(anonymous).await.problem(401, "session_missing");
        for (role, own, session) in &callers {
            let target = match scope {
                PermissionScope::Tenant => acme,
                PermissionScope::Cluster => global,
                PermissionScope::Own => *own,
            };
            let is_allowed = allowed(*role, *own, permission, target)
                && allowed(*role, *own, Permission::AuditRead, *own);
            let wanted = match is_allowed {
                true => "moment_invalid",
                false if *own == other && target == acme => "tenant_not_found",
                false => "forbidden",
            };
            let response = session.get(&at(&path, "nonsense")).await;
            assert_eq!(response.code(), wanted, "{path} as {} of {own}", role.as_str());
        }
    }
    let users = at(&format!("{ACME}/users"), then);
    for (role, own, session) in &callers {
        let may_read = *own != other && matches!(role, Role::Tenantadmin | Role::Auditor);
        assert_eq!(session.get(&users).await.status == 200, may_read, "{} of {own}", role.as_str());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_never_sees_its_neighbour_or_an_earlier_tenant_of_its_name() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let before_any = controller.seq();
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let (first_id, first) = (admin.get(ACME).await.json()["id"].clone(), controller.seq());
    admin.delete(&format!("{ACME}/cvlans/prod")).await.expect(204);
    admin.delete(ACME).await.expect(204);
    let second_id = create(&admin, "/tenants", json!({"slug": "acme"})).await;
    let second = controller.seq();
    let successor = admin.api_key("acme", "successor", "tenantadmin").await;

    let (by_first_id, by_second_id) =
        (format!("/tenants/{}", first_id.as_str().unwrap()), format!("/tenants/{second_id}"));
    for path in [ACME, "/tenants/acme/cvlans", &by_second_id, "/tenants", "/log/events"] {
        successor.get(&at(path, first)).await.problem(404, "moment_before_tenant");
    }
    let unknown = successor.get(&at("/tenants/none", first)).await.problem(404, "tenant_not_found");
    for path in [&by_first_id, "/tenants/other"] {
        assert_eq!(successor.get(&at(path, first)).await.text, unknown.text, "{path}");
    }
    let own = successor.get(&at("/tenants", second)).await.expect(200);
    assert_eq!(
        (own.header("x-total-count"), &own.json()["items"][0]["id"]),
        ("1", &json!(second_id))
    );

    for (path, moment, id) in [
        (ACME, first, &first_id),
        (&by_first_id, first, &first_id),
        (ACME, second, &json!(second_id)),
    ] {
        assert_eq!(&admin.get(&at(path, moment)).await.expect(200).json()["id"], id, "{path}");
    }
    admin.get(&at(ACME, before_any)).await.problem(404, "moment_before_tenant");
    admin.get(&at("/tenants/none", first)).await.problem(404, "tenant_not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_is_evaluated_at_the_requested_time() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for name in ["web", "db"] {
        create(&admin, &format!("{ACME}/nodes"), device(name)).await;
    }
    let rule = json!({"deny": ["all"], "from": ["any"], "to": ["any"]});
    let rules = json!({"setRules": [rule], "expiresInSeconds": "100"});
    admin.patch(&format!("{ACME}/policy"), rules).await.expect(200);
    let token = json!({"cvlan": "prod", "expiresInSeconds": "100"});
    admin.post(&format!("{ACME}/tokens"), token).await.expect(201);
    let head = controller.running.app().log.head();
    let (seq, created, later) = (head.seq, rfc3339(head.time_ms), rfc3339(head.time_ms + 110_000));

    let controller = controller.restart_later(120_000).await;
    let admin = controller.admin().await;
    for (moment, status, time) in [
        (seq.to_string(), "active", &created),
        (later.clone(), "expired", &later),
        (format!("{seq}@{later}"), "expired", &later),
    ] {
        let list =
            admin.get(&at(&format!("{ACME}/tokens?status={status}"), &moment)).await.expect(200);
        assert_eq!(list.json()["items"][0]["status"], status, "{moment}");
        assert_eq!(list.header("cvlan-time"), time, "{moment}");
        let chain =
            admin.get(&at(&format!("{ACME}/chain?from=web&to=db"), &moment)).await.expect(200);
        let links = chain.json()["links"].as_array().unwrap().clone();
        let rules = links.iter().find(|link| link["kind"] == "rules").unwrap();
        assert_eq!(rules["state"] == "ok", status == "expired", "{moment}: {rules}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_without_a_past_is_refused() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let seq = controller.seq();
    for route in routes().filter(|route| route.timeline != Some(Timeline::Past)) {
        let request = admin.request(route.method.clone(), &at(&path(route, &[]), seq));
        assert_eq!(send(request).await.code(), "at_unsupported", "{} {}", route.method, route.path);
    }
    admin.get(&at("/log/events?follow=true", seq)).await.problem(400, "at_unsupported");
    for (query, code) in [
        ("at=1&consistency=local", "query_invalid"),
        ("at=1&at=2", "query_invalid"),
        ("at=", "moment_invalid"),
        ("at=tuesday", "moment_invalid"),
        ("at=-1h", "moment_invalid"),
        ("at=1@2h", "moment_invalid"),
        ("at=2h@2026-01-31T09:15:00Z", "moment_invalid"),
        ("at=999999", "moment_in_future"),
        ("at=2999-01-01T00:00:00Z", "moment_in_future"),
    ] {
        assert_eq!(admin.get(&format!("{ACME}?{query}")).await.code(), code, "{query}");
    }
    assert_eq!(controller.seq(), seq, "nothing was written");
}
