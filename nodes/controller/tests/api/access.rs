//! Tests the authorisation of every entry of ROUTES: without a session, from another tenant, and
//! with every role.

use crate::common::{Controller, Machine, PASSWORD, Response, Session, send, wg_key};
use cvlan_admin::service::resources::api_key::report_uses;
use cvlan_core::auth::access::{Permission, Role, allowed};
use cvlan_core::id::TenantId;
use cvlan_operations::{Access, PermissionScope, Route, routes};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A route's path with the tenant filled in; all other placeholders name nonexistent resources.
pub fn path(route: &Route, tenant: &str) -> String {
    let mut path =
        route.path.replace("{t}", tenant).replace("{level}", "0").replace("{*tile}", "000.p/1");
    for name in [
        "trust", "cvlan", "node", "token", "user", "member", "group", "vrouter", "route", "site",
        "api_key", "rollout", "change", "provider", "name", "domain", "ticket", "webhook", "relay",
    ] {
        path = path.replace(&format!("{{{name}}}"), "00000000-0000-4000-8000-000000000000");
    }
    path
}

fn with_invalid_input(route: &Route, request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
    match route.request {
        "" => request,
        _ => request.json(&json!({"no such field": 1})),
    }
}

async fn try_as(session: &Session<'_>, route: &Route, tenant: &str) -> Response {
    send(with_invalid_input(route, session.request(route.method.clone(), &path(route, tenant))))
        .await
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_requires_its_declared_permission() {
    check_every_route(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_limits_an_api_key_as_it_limits_a_user_in_soak() {
    check_every_route(true).await;
}

async fn check_every_route(with_api_keys: bool) {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let head = controller.running.app().log.head();
    let (acme, other) = (head.state.slugs["acme"], head.state.slugs["other"]);
    let mut sessions = vec![(Role::Superadmin, TenantId::default(), admin.clone())];
    for (role, tenant, slug) in [
        (Role::Tenantadmin, acme, "acme"),
        (Role::Member, acme, "acme"),
        (Role::Helpdesk, acme, "acme"),
        (Role::Readonly, acme, "acme"),
        (Role::Basic, acme, "acme"),
        (Role::Auditor, acme, "acme"),
        (Role::Tenantadmin, other, "other"),
        (Role::Auditor, TenantId::default(), ""),
    ] {
        if with_api_keys && role == Role::Basic {
            continue;
        }
        if with_api_keys {
            let key = admin.api_key(slug, role.as_str(), role.as_str()).await;
            key.get("/me").await.expect(200);
            sessions.push((role, tenant, key));
            continue;
        }
        let users =
            if slug.is_empty() { "/users".to_owned() } else { format!("/tenants/{slug}/users") };
        let body = json!({"name": role.as_str(), "role": role.as_str(), "password": PASSWORD});
        admin.post(&users, body).await.expect(201);
        sessions.push((role, tenant, controller.session(slug, role.as_str(), PASSWORD).await));
    }
    // The first use of a key is an event, which a timer would otherwise write during the test.
    report_uses(controller.running.app()).await.unwrap();
    let seq = controller.seq();
    for route in routes() {
        let what = format!("{} {}", route.method, route.path);
        let bare =
            controller.request(route.method.clone(), &format!("/api/v1{}", path(route, "acme")));
        let response = send(with_invalid_input(route, bare)).await;
        match route.access {
            Access::Public if route.reads() && route.login_page.is_none() => {
                assert_eq!(response.status, 200)
            }
            Access::Public if route.login_page.is_some() => {
                assert_eq!(response.status, 400, "{what}")
            }
            Access::Public => assert_eq!(response.code(), "body_invalid", "{what}"),
            Access::Session | Access::Requires(..) => {
                assert_eq!(
                    (response.status, response.code().as_str()),
                    (401, "session_missing"),
                    "{what}"
                );
                assert_eq!(response.header("www-authenticate"), "Bearer");
            }
        }
        let Access::Requires(permission, whose) = route.access else { continue };
        for (role, tenant_state, session) in &sessions {
            let what = format!("{what} as {} of {tenant_state}", role.as_str());
            // Skip the routes for which an empty POST would write to the log.
            if ["/log/checkpoint", "/cluster/ca", "/cluster/key"].contains(&route.path)
                && route.method == "POST"
                && *role == Role::Superadmin
            {
                continue;
            }
            let response = try_as(session, route, "acme").await;
            let tenant = match whose {
                PermissionScope::Tenant => acme,
                PermissionScope::Cluster => TenantId::default(),
                PermissionScope::Own => *tenant_state,
            };
            let is_refused_key =
                with_api_keys && *role != Role::Superadmin && is_for_users_only(route);
            // Only the users of a tenant own nodes.
            let is_no_owner =
                permission == Permission::OwnNodes && (with_api_keys || tenant_state.is_nil());
            if allowed(*role, *tenant_state, permission, tenant) && !is_refused_key && !is_no_owner
            {
                // Authorisation passed, so only the invalid request itself can fail.
                let stopped = match response.status {
                    200 => route.request.is_empty(),
                    400 => response.code() == "body_invalid" && !route.request.is_empty(),
                    404 => response.code() != "tenant_not_found",
                    409 => {
                        ["tenant_not_empty", "log_time_right"].contains(&response.code().as_str())
                    }
                    _ => false,
                };
                assert!(stopped, "{what}: {} {}", response.status, response.text);
            } else if whose == PermissionScope::Tenant
                && !tenant_state.is_nil()
                && *tenant_state != acme
            {
                assert_eq!(
                    (response.status, response.code().as_str()),
                    (404, "tenant_not_found"),
                    "{what}"
                );
                let none = try_as(session, route, "no-such-tenant").await;
                assert_eq!(
                    response.text, none.text,
                    "{what}: another tenant looks like a nonexistent one"
                );
            } else {
                assert_eq!(response.status, 403, "{what}: {}", response.text);
            }
        }
    }
    assert_eq!(controller.seq(), seq, "nothing was written");
}

/// Returns true if the route sets a credential, ends a session, or changes the caller's own nodes. Panics on a write to users or API
/// keys that is in neither list, so that the author of a new route has to decide.
fn is_for_users_only(route: &Route) -> bool {
    if matches!(route.access, Access::Requires(Permission::OwnNodes, _)) {
        return !route.reads();
    }
    let is_about_accounts = ["user.", "api_key."].iter().any(|noun| route.event.starts_with(noun))
        || !route.reads()
            && ["/me", "/users", "/api-keys"]
                .iter()
                .any(|part| route.path.ends_with(part) || route.path.contains(&format!("{part}/")));
    match route.event {
        "api_key.created" | "user.password_changed" | "user.session_ended" => true,
        "user.linked" | "provider.created" | "provider.updated" | "provider.deleted" => true,
        "totp.enabled" | "totp.disabled" | "totp.requirement_changed" => true,
        "" if route.path == "/me/totp/secret" => true,
        // Scripts provision users. The deletion of the key lists those that it created or changed.
        "user.created" | "user.role_changed" | "user.deleted" | "api_key.deleted" => false,
        "user.erased" | "user.invitation_withdrawn" => false,
        "user.invited" => true,
        event => {
            assert!(!is_about_accounts, "{}: may an API key cause {event:?}?", route.path);
            false
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_route_lets_an_api_key_set_a_credential() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let key = admin.api_key("", "root", "superadmin").await;
    for (users, role) in [("/users", "superadmin"), ("/tenants/acme/users", "member")] {
        key.post(users, json!({"name": "u", "role": role, "password": PASSWORD})).await.expect(201);
    }
    report_uses(controller.running.app()).await.unwrap();
    let (seq, mut refused) = (controller.seq(), 0);
    // A public route ignores the key: it takes the user's own password or refresh token.
    let routes = routes().filter(|r| is_for_users_only(r) && r.access != Access::Public);
    for route in routes {
        let path =
            route.path.replace("{t}", "acme").replace("{user}", "u").replace("{provider}", "p");
        for headers in [&[][..], &[("idempotency-key", "once")]] {
            let mut request = key.request(route.method.clone(), &path);
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            send(request.json(&sample(route.method, route.path))).await.problem(403, "forbidden");
        }
        refused += 1;
    }
    assert!(refused >= 5, "only {refused} routes were tried");
    assert_eq!(controller.seq(), seq, "nothing was written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_shows_users_only_to_those_who_may_list_them() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for (name, role) in [("ann", "tenantadmin"), ("bob", "member"), ("cyd", "readonly")] {
        let body = json!({"name": name, "role": role, "password": PASSWORD});
        admin.post("/tenants/acme/users", body).await.expect(201);
    }
    admin.post("/tenants/acme/groups", json!({"name": "ops", "users": ["ann"]})).await.expect(201);
    for (name, sees) in [("ann", 1), ("bob", 0), ("cyd", 0)] {
        let session = controller.session("acme", name, PASSWORD).await;
        let members = session.get("/tenants/acme/groups/ops/members").await.expect(200).json();
        assert_eq!(members["items"].as_array().map_or(0, Vec::len), sees, "{name}");
    }
    let bob = controller.session("acme", "bob", PASSWORD).await;
    for guess in ["cyd", "nobody"] {
        let body = json!({"addUsers": [guess]});
        bob.patch("/tenants/acme/groups/ops", body).await.problem(403, "forbidden");
    }
}

/// Returns a valid body for each route that writes an event, by method and path.
fn sample(method: &Method, path: &str) -> Value {
    match (method.as_str(), path) {
        ("POST", "/me/password") => {
            json!({"oldPassword": PASSWORD, "newPassword": "a password of other length"})
        }
        ("POST", "/me/join" | "/me/nodes") => json!({"name": "n", "wgPublicKey": wg_key()}),
        ("PUT", "/me/nodes/{node}/config") => json!({"wgPublicKey": wg_key()}),
        ("PATCH", "/me/nodes/{node}")
        | ("POST", "/me/nodes/{node}/verify")
        | ("POST", "/me/nodes/{node}/renew" | "/me/app-logins/{ticket}") => json!({}),
        ("POST", "/me/totp" | "/me/totp/secret" | "/me/totp/disable") => json!({}),
        ("PUT", "/tenants/{t}/totp" | "/totp") => json!({"roles": ["auditor"]}),
        ("POST", "/tenants/{t}/trusts") => crate::trust::trust("job"),
        ("POST", "/tenants") => json!({"slug": "new"}),
        ("PATCH", "/tenants/{t}") => json!({"name": "Acme Inc."}),
        ("POST", "/tenants/{t}/cvlans") => json!({"name": "lab"}),
        ("PATCH", "/tenants/{t}/cvlans/{cvlan}") => json!({"name": "lab-2"}),
        ("POST", "/tenants/{t}/cvlans/{cvlan}/plan") => json!({"ipv6Cidr": "auto"}),
        ("POST", "/tenants/{t}/nodes") => {
            json!({"cvlan": "prod", "name": "n", "wgPublicKey": wg_key()})
        }
        ("POST", "/tenants/{t}/nodes:bulk") => {
            json!({"items": [{"cvlan": "prod", "name": "b", "wgPublicKey": wg_key()}]})
        }
        ("PATCH", "/tenants/{t}/nodes") => json!({"nodes": ["n"], "status": "disabled"}),
        ("PATCH", "/tenants/{t}/nodes/{node}") => json!({"status": "active"}),
        ("PUT", "/tenants/{t}/nodes/{node}/tags") => json!({"tags": ["eu"]}),
        ("PUT", "/tenants/{t}/nodes/{node}/endpoints") => json!({"endpoints": ["192.0.2.1:51820"]}),
        ("PUT", "/tenants/{t}/nodes/{node}/config") => json!({"wgPublicKey": wg_key()}),
        ("POST", "/tenants/{t}/tokens") => json!({"cvlan": "prod", "expiresInSeconds": "600"}),
        ("POST", "/tenants/{t}/users") => {
            json!({"name": "u", "role": "member", "password": PASSWORD})
        }
        ("POST", "/tenants/{t}/providers/{provider}/sync" | "/providers/{provider}/sync") => {
            json!({"users": [{"externalName": "synced"}], "maxDisabled": 1})
        }
        ("POST", "/tenants/{t}/providers" | "/providers") => crate::account::provider("p"),
        ("PATCH", "/tenants/{t}/providers/{provider}" | "/providers/{provider}") => {
            json!({"lifetimeDays": 7})
        }
        ("POST", "/tenants/{t}/users/{user}/link" | "/users/{user}/link") => {
            json!({"provider": "corp", "subject": "s"})
        }
        ("POST", "/tenants/{t}/webhooks") => crate::tenant_webhook::idle_webhook("w"),
        ("PATCH", "/tenants/{t}/webhooks/{webhook}") => json!({"rotateSecret": true}),
        ("POST", "/tenants/{t}/groups") => json!({"name": "g"}),
        ("PATCH", "/tenants/{t}/groups/{group}") => json!({"description": "all"}),
        ("PUT", "/tenants/{t}/policy") => crate::policy::rules(&["a"]),
        ("PATCH", "/tenants/{t}/policy") => {
            json!({"removeRules": ["a"], "confirmWithinSeconds": "600"})
        }
        ("POST", "/tenants/{t}/policy/confirm" | "/tenants/{t}/policy/separate-routers") => {
            json!({})
        }
        ("POST", "/tenants/{t}/apply") => json!({"settings": {"groups": {"applied": {}}}}),
        ("POST", "/tenants/{t}/routes") => json!({"prefix": "192.168.1.0/24", "via": "nas"}),
        ("PATCH", "/tenants/{t}/routes/{route}") => json!({"masquerade": false}),
        ("POST", "/tenants/{t}/names") => json!({"cvlan": "prod", "name": "wiki", "to": ["nas"]}),
        ("POST", "/tenants/{t}/domains") => {
            json!({"cvlan": "prod", "name": "corp.example", "servers": ["192.0.2.53"]})
        }
        ("PATCH", "/tenants/{t}/names/{name}" | "/tenants/{t}/domains/{domain}") => {
            json!({"description": "office"})
        }
        ("PATCH", "/tenants/{t}/servers") => json!({"ignore": ["tag:lab"]}),
        ("PUT", "/tenants/{t}/zone") => {
            json!({"name": "vpn.example.net", "nameServers": ["ctl.example.net"]})
        }
        ("POST", "/tenants/{t}/sites") => crate::site::berlin("hub"),
        ("PATCH", "/tenants/{t}/users/{user}") => json!({"role": "readonly"}),
        ("PATCH", "/users/{user}") => json!({"role": "superadmin"}),
        ("POST", "/tenants/{t}/users/{user}/password" | "/users/{user}/password") => {
            json!({"password": PASSWORD})
        }
        ("POST", "/tenants/{t}/users/{user}/invitation" | "/users/{user}/invitation") => json!({}),
        ("POST", "/users") => json!({"name": "u", "role": "auditor", "password": PASSWORD}),
        ("POST", "/tenants/{t}/api-keys") => json!({"name": "k", "role": "member"}),
        ("POST", "/api-keys") => json!({"name": "k", "role": "auditor"}),
        ("POST", "/cluster/members") => json!({"name": "m2"}),
        ("PATCH", "/cluster/members/{member}") => json!({"permanentLearner": true}),
        ("POST", "/cluster/relays") => json!({"name": "r", "endpoints": ["192.0.2.1"]}),
        ("POST", "/vrouters") => json!({"name": "v"}),
        ("PATCH", "/vrouters/{vrouter}") => json!({"draining": true}),
        ("PUT", "/tenants/{t}/cvlans/{cvlan}/gateway") => json!({"vrouters": ["edge"]}),
        ("DELETE", _) | ("POST", "/log/checkpoint") => Value::Null,
        _ => panic!("{method} {path} leaves an event: give it a sample here"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_write_emits_its_declared_event_in_soak() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin
        .post("/users", json!({"name": "self", "role": "superadmin", "password": PASSWORD}))
        .await
        .expect(201);
    for (scope, role) in [("", "auditor"), ("/tenants/acme", "basic")] {
        let user = json!({"name": "sso", "role": role, "password": PASSWORD});
        admin.post(&format!("{scope}/users"), user).await.expect(201);
        let mut provider = crate::account::provider("corp");
        provider["defaultRole"] = role.into();
        admin.post(&format!("{scope}/providers"), provider).await.expect(201);
    }
    crate::site::gateway(&admin, "edge", "hub").await;
    Machine::new("nas").register(&controller, &admin.token(1).await).await;
    let own = controller.session("", "self", PASSWORD).await;
    let ended = controller.session("", "self", PASSWORD).await.refresh;
    // Covered elsewhere: `warnings.rs` repairs the log's time, which must be ahead first. `ca.rs`
    // rotates the CA, which changes what clients trust. `cluster/cluster_key.rs` rotates the
    // cluster key, which ends all sessions. `cluster/renewal.rs` readmits, which needs an upgrade.
    // `invitation.rs` accepts a link.
    let elsewhere = [
        "/log/repair-time",
        "/cluster/ca",
        "/cluster/ca/retire",
        "/cluster/key",
        "/cluster/readmit",
        "/auth/invitation/accept",
    ];
    let here = routes().filter(|r| !r.event.is_empty() && !elsewhere.contains(&r.path));
    // Enrolments need an authenticator: `totp.rs` checks their events.
    let here = here.filter(|route| !["totp.enabled", "totp.disabled"].contains(&route.event));
    // `pending_change.rs` checks the events of pending changes.
    let here = here.filter(|route| !route.path.contains("/pending-changes/"));
    // `own_nodes.rs` checks the events of self-service and approval.
    let here =
        here.filter(|route| !matches!(route.access, Access::Requires(Permission::OwnNodes, _)));
    let here = here.filter(|route| route.event != "node.approved");
    // An erasure needs a deleted user with records: `erasure.rs` checks its event.
    let here = here.filter(|route| route.event != "user.erased");
    // A takeover needs a tenant without nodes: the tests of `cvlanctl` run it.
    let here = here.filter(|route| !route.path.ends_with("/takeover"));
    // Rollouts need packages and connected agents: `rollout.rs` checks their events.
    for route in here.filter(|route| !route.event.starts_with("rollout.")) {
        let what = format!("{} {}", route.method, route.path);
        // Address each resource by the name from its own POST. A tenant's DELETE uses an empty
        // tenant.
        let cvlan = match (route.path.ends_with("/gateway"), route.method == "DELETE") {
            (true, _) => "prod",
            (false, true) => "lab-2",
            (false, false) => "lab",
        };
        let mut path = route.path.replace("{cvlan}", cvlan).replace("{vrouter}", "v");
        path = path.replace("{user}/link", "sso/link").replace("{provider}/sync", "corp/sync");
        path = path.replace("{provider}", "p").replace("{webhook}", "w").replace("{relay}", "r");
        path = path.replace("{node}", "n").replace("{user}", "u").replace("{member}", "m2");
        path = path
            .replace("{group}", "g")
            .replace("{route}", "192.168.1.0%2F24")
            .replace("{name}", "wiki")
            .replace("{domain}", "corp.example")
            .replace("{site}", "berlin")
            .replace("{api_key}", "k")
            .replace("{trust}", "job");
        path = path.replace(
            "{t}",
            if route.path == "/tenants/{t}" && route.method == "DELETE" { "new" } else { "acme" },
        );
        if path.contains("{token}") {
            let listed = admin.get("/tenants/acme/tokens").await.json();
            path = path.replace("{token}", listed["items"][0]["id"].as_str().unwrap());
        }
        let before = controller.seq();
        let body = match route.path {
            "/auth/logout" => json!({"refreshToken": ended}),
            "/tenants/{t}/revert" => json!({"event": before}),
            path => sample(route.method, path),
        };
        let session = if route.path == "/me/password" { &own } else { &admin };
        let request = session
            .request(route.method.clone(), &path)
            .header("cvlan-reason", "because%20of%20%C3%A4");
        let response = send(if body.is_null() { request } else { request.json(&body) }).await;
        assert!(
            (200..300).contains(&response.status),
            "{what}: {} {}",
            response.status,
            response.text
        );
        let event =
            admin.get(&format!("/log/events?from={}&limit=1", before + 1)).await.expect(200).json();
        let (noun, kind) = route.event.split_once('.').unwrap();
        assert!(event[camel(noun)].get(camel(kind)).is_some(), "{what}: {event}");
        if noun != "system" {
            assert_eq!(event["reason"], "because of ä", "{what}");
            assert_eq!(
                (event["source"].as_str(), event["actor"]["kind"].as_str()),
                (Some("127.0.0.1"), Some("user"))
            );
        }
    }
}

/// Converts a field name to its JSON spelling.
fn camel(name: &str) -> String {
    let capital = |word: &str| word[..1].to_uppercase() + &word[1..];
    name.split('_').enumerate().map(|(i, w)| if i == 0 { w.into() } else { capital(w) }).collect()
}

#[test]
fn every_route_entry_is_complete() {
    let mut seen = BTreeSet::new();
    let declared = |name: &str| {
        let name = [&[0x0a, name.len() as u8], name.as_bytes()].concat();
        cvlan_proto::DESCRIPTORS.windows(name.len()).any(|w| w == name)
    };
    for route in routes() {
        let what = format!("{} {}", route.method, route.path);
        assert!(seen.insert(what.clone()), "{what} twice");
        assert!(route.request.is_empty() || declared(route.request), "{what}: {}", route.request);
        assert!(
            route.response.is_empty() || declared(route.response),
            "{what}: {}",
            route.response
        );
        assert_eq!(
            route.path.contains("{t}"),
            matches!(route.access, Access::Requires(_, PermissionScope::Tenant)),
            "{what}"
        );
        // Voters and leadership are Raft state, not events in the log.
        let raft = route.path.ends_with("/promote") || route.path == "/cluster/transfer-leader";
        let login = ["/auth/login", "/auth/redeem", "/auth/refresh"].contains(&route.path)
            || ["/auth/exchange", "/auth/invitation", "/me/totp/secret"].contains(&route.path);
        let asks = ["/log/verify", "/tenants/{t}/policy/preview"].contains(&route.path)
            || route.path.ends_with("/plan")
            || route.path.ends_with("/routes:plan")
            || route.path.ends_with("/users:read")
            || route.path == "/tenants/{t}/policy/convert"
            || route.path == "/tenants/{t}/policy/graph/preview"
            || route.path.ends_with("{webhook}/test")
            || route.path.ends_with("/helpdesk-actions")
            || route.path.ends_with(":consequences");
        let reads = route.method == "GET" || login || asks || raft;
        assert_eq!(
            route.event.is_empty(),
            reads,
            "{what}: a write leaves an event, a read does not"
        );
    }
}
