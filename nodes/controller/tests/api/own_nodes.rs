//! Tests self-service, approval and key expiry, and that a basic user reaches nothing else.

use crate::common::{Controller, Machine, PASSWORD, Session, options, send, wg_key};
use cvlan_admin::service::resources::node::expiry::expire_keys;
use cvlan_admin::service::resources::user_details::report_logins;
use cvlan_controller::process::start::Options;
use cvlan_core::id::{NodeId, UserId};
use cvlan_core::node::NodeCommand;
use cvlan_core::node::authorization::{POSTPONEMENT_MS, expiring_nodes};
use cvlan_core::node::own::{OwnAction, OwnCommand};
use cvlan_core::{Command, Meta};
use cvlan_operations::{Access, routes};
use cvlan_runtime::base::clock::now_ms;
use cvlan_testkit::{AgentListener as _, OidcProvider, sso_login, until, until_true};
use reqwest::Method;
use serde_json::{Value, json};

const NODES: &str = "/tenants/acme/nodes";
const ANN: &str = "/tenants/acme/users/ann";

async fn add_basic_user<'c>(admin: &Session<'c>, name: &str) -> Session<'c> {
    let body = json!({"name": name, "role": "basic", "password": PASSWORD});
    admin.post("/tenants/acme/users", body).await.expect(201);
    admin.controller.session("acme", name, PASSWORD).await
}

/// Creates `acme`, with the CVLAN `hub` that has a gateway and self-service.
async fn add_hub(admin: &Session<'_>) {
    admin.acme().await;
    crate::site::gateway(admin, "edge", "hub").await;
    admin.patch("/tenants/acme/cvlans/hub", json!({"selfService": true})).await.expect(200);
}

fn join_request(machine: &Machine) -> Value {
    json!({"wgPublicKey": machine.wg_public_key(), "utcOffset": 60})
}

async fn names(admin: &Session<'_>, query: &str) -> Vec<String> {
    let listed = admin.get(&format!("{NODES}?{query}")).await.expect(200).json();
    listed["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|it| it["name"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_laptop_joins_is_approved_and_leaves_with_its_owner() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let ann = add_basic_user(&admin, "ann").await;
    let (web, laptop) = (Machine::new("web"), Machine::new("laptop"));
    let enrolled = web.register(&controller, &admin.token(1).await).await;
    let mut at_web = web.sync(&controller, &enrolled.certificate).await.unwrap();
    at_web.hello("").await;
    at_web.map().await;

    assert_eq!(ann.get("/me/cvlans").await.expect(200).json()["items"], json!([]));
    let [closed, missing] =
        ["prod", "other"].map(|cvlan| json!({"cvlan": cvlan, "wgPublicKey": wg_key()}));
    let closed = ann.post("/me/join", closed).await.problem(403, "self_service_off");
    assert_eq!(closed.json()["detail"], ann.post("/me/join", missing).await.json()["detail"]);
    let settings = json!({"selfService": true, "approval": "users"});
    admin.patch("/tenants/acme/cvlans/prod", settings).await.expect(200);
    assert_eq!(admin.get("/tenants/acme/cvlans").await.json()["items"][0]["approval"], "users");
    assert_eq!(ann.get("/me/cvlans").await.json()["items"][0]["needsApproval"], true);

    let request = || {
        ann.request(Method::POST, "/me/join")
            .header("idempotency-key", "k")
            .json(&join_request(&laptop))
    };
    let joined = send(request()).await.expect(200);
    assert_eq!(send(request()).await.expect(200).text, joined.text);
    let given = laptop.register(&controller, joined.json()["token"].as_str().unwrap()).await;
    assert_eq!(given.map, None, "that map would lack the key expiry");
    let mut at_laptop = laptop.sync(&controller, &given.certificate).await.unwrap();
    at_laptop.hello_with_features("", &["login"]).await;
    let map = at_laptop.map().await;
    let own = map.self_.unwrap();
    assert!(
        map.peers.is_empty() && own.key_expires_at.is_some() && own.status == "pending_approval"
    );
    let shown = admin.get(&format!("{NODES}/laptop")).await.json();
    assert_eq!(
        [&shown["owner"], &shown["state"], &shown["attention"]],
        ["ann", "pending_approval", "pending_approval"]
    );
    assert_eq!(names(&admin, "status=pending_approval").await, ["laptop"]);
    laptop.renew(&controller, &given.certificate).await;

    let approved = admin.post(&format!("{NODES}/laptop/approve"), Value::Null).await.expect(200);
    assert_eq!(approved.json()["status"], "active");
    assert_eq!(at_laptop.map().await.peers[0].name, "web");
    // The deltas of the time before the approval add no peer, and their number depends on timing.
    let added = until("a delta adds a peer", async || {
        at_web.delta().await.upserts.pop().ok_or_else(String::new)
    });
    assert_eq!(added.await.name, "laptop");

    let again = ann.post("/me/join", join_request(&laptop)).await.expect(200).json();
    assert_eq!([&again["token"], &again["expiresAt"]], [&json!(""), &shown["keyExpiresAt"]]);
    let consequences = admin.get(&format!("{ANN}/consequences")).await.expect(200).json();
    let is_cut_off = |it: &Value| it["effect"] == "cut_off" && it["name"] == "laptop";
    assert!(consequences["items"].as_array().unwrap().iter().any(is_cut_off), "{consequences}");

    let before = controller.seq();
    admin.patch(ANN, json!({"disabled": true})).await.expect(200);
    let map = at_laptop.map().await;
    assert_eq!((map.peers.len(), map.self_.unwrap().status.as_str()), (0, "owner_disabled"));
    assert_eq!(at_web.delta().await.removed, std::slice::from_ref(&given.node_id));
    assert_eq!(names(&admin, "status=owner_disabled").await, ["laptop"]);
    assert_eq!(names(&admin, "owner=ann").await, ["laptop"]);
    assert_eq!(names(&admin, &format!("owner=ann&status=active&at={before}")).await, ["laptop"]);
    admin.patch(ANN, json!({"disabled": false})).await.expect(200);
    assert_eq!(at_web.delta().await.upserts[0].node_id, given.node_id);
    assert_eq!(at_laptop.map().await.self_.unwrap().addresses, given.addresses);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_basic_user_is_refused_on_every_route_that_is_not_listed_here() {
    // Each of these shows or changes only the caller's own account or nodes.
    let own = [
        "/me",
        "/me/password",
        "/me/totp",
        "/me/totp/secret",
        "/me/totp/disable",
        "/me/app-logins/{ticket}",
        "/me/cvlans",
        "/me/join",
        "/me/nodes",
        "/me/nodes/{node}",
        "/me/nodes/{node}/config",
        "/me/nodes/{node}/renew",
        "/me/nodes/{node}/verify",
    ];
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_hub(&admin).await;
    admin.post("/tenants/acme/providers", crate::account::provider("corp")).await.expect(201);
    let (ann, bob) = (add_basic_user(&admin, "ann").await, add_basic_user(&admin, "bob").await);
    let made = bob.post("/me/nodes", json!({"name": "phone", "wgPublicKey": wg_key()})).await;
    let id = made.expect(201).json()["node"]["id"].as_str().unwrap().to_owned();
    let seq = controller.seq();
    for route in routes().filter(|route| route.access != Access::Public) {
        let path = crate::access::path(route, "acme");
        // The status alone decides, because the body of a stream would never end.
        let status = async |session: &Session<'_>, path: String| {
            let request = session.request(route.method.clone(), &path).json(&json!({}));
            request.send().await.unwrap().status().as_u16()
        };
        let what = format!("{} {}", route.method, route.path);
        assert!([400, 403].contains(&status(&ann, format!("{path}?at={seq}")).await), "{what}");
        if !own.contains(&route.path) {
            // Bob owns the node, which gives him nothing on the routes of administrators.
            let existing =
                route.path.replace("{t}", "acme").replace("{node}", &id).replace("{cvlan}", "hub");
            let existing = Some(existing).filter(|it| !it.contains('{')).unwrap_or(path);
            assert_eq!(status(&bob, existing.clone()).await, 403, "{what}");
            assert_eq!(
                status(&bob, format!("{existing}?follow=true&tenant=acme")).await,
                403,
                "{what}"
            );
        } else if route.path.contains("{node}") {
            let missing = send(ann.request(route.method.clone(), &path).json(&json!({}))).await;
            for name in [id.as_str(), "phone"] {
                let request =
                    ann.request(route.method.clone(), &route.path.replace("{node}", name));
                let foreign = send(request.json(&json!({}))).await.problem(404, "node_not_found");
                assert_eq!(foreign.json()["detail"], missing.json()["detail"], "{what}");
            }
        }
    }
    // SCIM has a route table of its own.
    for scope in ["/tenants/acme", ""] {
        for method in [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
            let path = format!("{scope}/providers/corp/scim/v2/Users");
            assert_eq!(send(bob.request(method, &path).json(&json!({}))).await.status, 403);
        }
    }
    // A rollback would restore the node later, without the checks of self-service.
    bob.delete("/me/nodes/phone?confirmWithin=60").await.problem(400, "rollback_impossible");
    let public = routes().filter(|route| route.access == Access::Public);
    assert!(
        public
            .map(|route| route.path)
            .all(|path| path.starts_with("/auth/") || path == "/openapi.json")
    );
    let metrics = send(controller.request(Method::GET, "/metrics").bearer_auth(&ann.token)).await;
    assert!(!metrics.text.contains("cvlan_"), "metrics have their own listener");
    assert_eq!(ann.get("/me/nodes").await.expect(200).json()["items"], json!([]));
    assert_eq!(controller.seq(), seq, "nothing was written");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_can_leave_a_phone_its_own_dns() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_hub(&admin).await;
    let ann = add_basic_user(&admin, "ann").await;
    for (name, no_dns) in [("phone", false), ("tablet", true)] {
        let body = json!({"name": name, "wgPublicKey": wg_key()});
        let made = ann.post(&format!("/me/nodes?noDns={no_dns}"), body).await.expect(201);
        assert_eq!(made.text.contains("DNS = "), !no_dns, "{}", made.text);
        assert_eq!(admin.get(&format!("{NODES}/{name}")).await.json()["configState"], "current");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_owner_edits_a_phone_within_the_policy_tests_and_learns_nothing_from_them() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_hub(&admin).await;
    let ann = add_basic_user(&admin, "ann").await;
    admin
        .post(NODES, json!({"cvlan": "hub", "name": "vault", "wgPublicKey": wg_key()}))
        .await
        .expect(201);
    let body = json!({"name": "phone", "wgPublicKey": wg_key()});
    let request =
        || ann.request(Method::POST, "/me/nodes").header("idempotency-key", "k").json(&body);
    let made = send(request()).await.expect(201);
    assert_eq!(send(request()).await.expect(201).text, made.text);
    assert!(made.json()["file"]["peerCount"] == 1 && !made.text.contains("vault"), "{}", made.text);
    assert_eq!(admin.get(&format!("{NODES}/phone")).await.json()["configState"], "current");

    add_basic_user(&admin, "bob").await;
    let rule = |name: &str, from: &str| json!({"name": name, "allow": ["tcp/22"], "from": [from], "to": ["node:vault"]});
    let policy = json!({
        "rules": [rule("ops-ssh", "tag:ops"), rule("bob-ssh", "user:bob")],
        "tagOwners": {"items": [{"name": "ops", "owners": ["user:ann"]}, {"name": "dev", "owners": ["user:ann"]}]},
        "tests": [{"from": ["node:phone"], "to": ["node:vault"], "ports": ["tcp/22"], "expect": "deny"}],
    });
    admin.put("/tenants/acme/policy", policy).await.expect(200);
    assert_eq!(ann.get("/me/cvlans").await.json()["tags"], json!(["dev", "ops"]));
    let refused = ann.patch("/me/nodes/phone", json!({"tags": ["ops"]})).await;
    assert_eq!(refused.code(), "policy_test_fails");
    assert!(
        !refused.text.contains("vault") && !refused.text.contains("ops-ssh"),
        "{}",
        refused.text
    );
    assert_eq!(
        admin.patch(&format!("{NODES}/phone"), json!({"owner": "bob"})).await.code(),
        "policy_test_fails"
    );
    let edited = ann.patch("/me/nodes/phone", json!({"tags": ["dev"], "name": "mine"})).await;
    assert_eq!(edited.expect(200).json()["tags"], json!(["dev"]));
    ann.delete("/me/nodes/mine").await.expect(204);
    assert_eq!(names(&admin, "owner=ann").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_user_has_a_rate_limit_for_changes_but_not_for_reads() {
    let limited = |data: &std::path::Path| Options { rate_limits: true, ..options(data) };
    let controller = Controller::with(limited).await;
    let admin = controller.admin().await;
    admin.acme().await;
    let (ann, bob) = (add_basic_user(&admin, "ann").await, add_basic_user(&admin, "bob").await);
    let request = json!({"wgPublicKey": wg_key()});
    let mut codes = Vec::new();
    for _ in 0..100 {
        codes.push(ann.post("/me/join", request.clone()).await.code());
    }
    assert!(codes[..60].iter().all(|code| code == "self_service_off"), "{codes:?}");
    assert!(codes.iter().any(|code| code == "rate_limited"), "{codes:?}");
    ann.get("/me/nodes").await.expect(200);
    bob.post("/me/join", request).await.problem(403, "self_service_off");
}

#[tokio::test(flavor = "multi_thread")]
async fn expiry_waits_for_an_unreachable_provider_and_a_login_renews_the_key() {
    let (controller, idp) = tokio::join!(Controller::new(), OidcProvider::start());
    let (admin, app) = (controller.admin().await, controller.running.app());
    add_hub(&admin).await;
    let mut provider = idp.request_body("corp", &controller.url(""));
    provider["lifetimeDays"] = 7.into();
    admin.post("/tenants/acme/providers", provider).await.expect(201);
    idp.set_account("ada-id", json!({"email": "ada@example.com"})).await;
    let login =
        sso_login(&controller.ca_pem(), &controller.url(""), "acme", "ada-id").await.unwrap();
    let token = login["accessToken"].as_str().unwrap().to_owned();
    let ada = Session { controller: &controller, token, refresh: String::new() };
    let local = add_basic_user(&admin, "ann").await.get("/me").await.json();

    // No session is this short, so the test writes the commands itself.
    idp.set_down(true).await;
    let (tenant, mut ids, mut expires_ms) = (app.log.head().state.slugs["acme"], Vec::new(), 0);
    for (name, user) in [("remote", &login["user"]), ("local", &local)] {
        let (id, user) = (
            NodeId::of(&format!("00000000-0000-4000-8000-00000000000{}", ids.len())),
            UserId::of(user["id"].as_str().unwrap()),
        );
        let request =
            serde_json::from_value(json!({"name": name, "wgPublicKey": wg_key()})).unwrap();
        expires_ms = now_ms() + 1_000;
        let action =
            OwnAction::AddDevice { id, request, no_dns: false, key_expires_ms: expires_ms };
        let command = NodeCommand::Own(Box::new(OwnCommand { tenant, user, action }));
        app.command(Meta::default(), Command::Node(command)).await.unwrap();
        ids.push(id);
    }
    let status = |at: usize| app.log.head().state.node_find(ids[at]).unwrap().1.status.as_str();
    until_true("the leader's job expires the local user's key", || status(1) == "expired").await;
    assert!(expire_keys(app).await.unwrap());
    assert_eq!(status(0), "active");
    let state = app.log.head().state.clone();
    let unreachable = state.providers.keys().copied().collect();
    let late_ms = expires_ms + POSTPONEMENT_MS;
    assert_eq!(expiring_nodes(&state, &state.tenants[&tenant], late_ms, &unreachable), [ids[0]]);
    idp.set_down(false).await;
    assert!(!expire_keys(app).await.unwrap());
    assert_eq!(names(&admin, "status=expired").await, ["local", "remote"]);

    let before = ada.get("/me/nodes/remote").await.expect(200).json();
    let after = ada.post("/me/nodes/remote/renew", json!({})).await.expect(200).json();
    assert_eq!([&before["state"], &after["status"]], ["expired", "active"]);
    assert_eq!([&after["ipv4"], &after["wgPublicKey"]], [&before["ipv4"], &before["wgPublicKey"]]);
    let authorization = app.log.head().state.node_find(ids[0]).unwrap().1.details.authorization();
    let days = (authorization.key_expires_ms.unwrap() - now_ms()) / (24 * 3_600_000);
    assert!((5..7).contains(&days), "the key lasts as long as the provider's session: {days}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_login_page_learns_only_of_the_single_or_the_chosen_tenant() {
    let offered = async |controller: &Controller| {
        let response = send(controller.request(Method::GET, "/api/v1/auth/providers")).await;
        response.expect(200).json()
    };
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    assert_eq!(offered(&controller).await, json!({"items": []}));

    admin.post("/tenants/acme/providers", crate::account::provider("corp")).await.expect(201);
    assert_eq!(offered(&controller).await["defaultTenant"], "acme");

    admin.post("/tenants", json!({"slug": "globex"})).await.expect(201);
    assert_eq!(offered(&controller).await, json!({"items": []}));

    let controller = controller
        .restart_with(|directory| {
            let mut options = options(directory);
            options.redacted.login_tenant = Some("globex".to_owned());
            options
        })
        .await;
    assert_eq!(offered(&controller).await["defaultTenant"], "globex");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recorded_login_keeps_the_session_and_outlasts_a_restart() {
    const DETAILS: &str = "/tenants/acme/users?details=true&consistency=linearizable";
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let ann = add_basic_user(&admin, "ann").await;
    admin.post("/tenants/acme/groups", json!({"name": "ops", "users": ["ann"]})).await.expect(201);
    let listed = admin.get(DETAILS).await.expect(200).json();
    assert_eq!(listed["items"][0]["groups"], json!(["ops"]));
    assert!(listed["items"][0]["lastLoginAt"].is_string(), "{listed}");

    for events in [1, 0] {
        assert_eq!(report_logins(controller.running.app()).await.unwrap(), events);
    }
    ann.get("/me").await.expect(200);

    let controller = controller.restart().await;
    assert_eq!(controller.admin().await.get(DETAILS).await.json(), listed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_for_a_new_file_gets_the_same_file() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_hub(&admin).await;
    let ann = add_basic_user(&admin, "ann").await;
    let phone = json!({"name": "phone", "wgPublicKey": wg_key()});
    let first = ann.post("/me/nodes?noDns=true", phone).await.expect(201).json();

    let body = json!({"wgPublicKey": wg_key()});
    for _ in 0..2 {
        let request = ann
            .request(Method::PUT, "/me/nodes/phone/config")
            .header("idempotency-key", "new-file");
        let replaced = send(request.json(&body)).await.expect(200).json();
        assert_eq!(replaced["node"]["wgPublicKey"], body["wgPublicKey"]);
        assert_eq!(replaced["file"]["afterKey"], first["file"]["afterKey"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_review_of_a_leaver_names_the_machines_of_a_known_password() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.patch("/tenants/acme/cvlans/prod", json!({"selfService": true})).await.expect(200);
    add_basic_user(&admin, "ann").await;
    let desk = json!({"name": "desk", "role": "helpdesk", "password": PASSWORD});
    admin.post("/tenants/acme/users", desk).await.expect(201);
    let desk = controller.session("acme", "desk", PASSWORD).await;

    for (author, name) in [(&admin, "before"), (&desk, "during"), (&admin, "after")] {
        author.post(&format!("{ANN}/password"), json!({"password": PASSWORD})).await.expect(204);
        let ann = controller.session("acme", "ann", PASSWORD).await;
        let machine = Machine::new(name);
        let joined = ann.post("/me/join", join_request(&machine)).await.expect(200).json();
        machine.register(&controller, joined["token"].as_str().unwrap()).await;
    }

    let review = admin.get("/tenants/acme/users/desk/consequences").await.expect(200).json();
    let describe =
        |it: &Value| json!([it["effect"], it["name"], it["createdBy"]["name"], it["remedy"]]);
    let found = Vec::from_iter(review["items"].as_array().unwrap().iter().map(describe));
    assert_eq!(found, [json!(["password_known", "during", "ann", ""])]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_graph_can_include_a_user_without_a_machine() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    Machine::new("db").register(&controller, &admin.token(1).await).await;
    add_basic_user(&admin, "ann").await;

    let path = "/tenants/acme/policy/graph?from=user:ann&to=node:db";
    assert_eq!(admin.get(path).await.expect(200).json()["edges"], json!([]));
    let edges = &admin.get(&format!("{path}&allUsers=true")).await.expect(200).json()["edges"];
    assert_eq!([&edges[0]["from"], &edges[0]["fromMachines"]], [&json!("user:ann"), &json!(0)]);
    admin.get(&format!("{path}&allUsers=true&by=node")).await.problem(400, "query_invalid");

    admin.patch(ANN, json!({"role": "member"})).await.expect(200);
    let member = controller.session("acme", "ann", PASSWORD).await;
    for query in ["graph?allUsers=true", "who?to=db&by=user"] {
        member.get(&format!("/tenants/acme/policy/{query}")).await.problem(403, "forbidden");
    }
}
