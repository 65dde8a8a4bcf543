//! Tests SCIM and the sync route, with requests in the forms that Entra and Okta send.

use crate::account::provider;
use crate::common::{Controller, PASSWORD, Response, Session, send};
use cvlan_core::user::UserCommand;
use cvlan_core::{Command, Meta};
use cvlan_testkit::{AgentListener, OidcProvider, sso_login};
use reqwest::Method;
use serde_json::{Value, json};

const CORP: &str = "/tenants/acme/providers/corp";
const MEDIA_TYPE: &str = "application/scim+json";

/// Sends a request such as `GET /Users`.
pub async fn scim(session: &Session<'_>, line: &str, body: Value) -> Response {
    let (method, path) = line.split_once(' ').unwrap();
    let path = format!("/api/v1{CORP}/scim/v2{path}");
    let mut request =
        session.controller.request(method.parse().unwrap(), &path).bearer_auth(&session.token);
    if !body.is_null() {
        let kind = format!("{MEDIA_TYPE}; charset=utf-8");
        request = request.header("content-type", kind).body(body.to_string());
    }
    let response = send(request).await;
    assert!(response.status == 204 || response.header("content-type") == MEDIA_TYPE, "{line}");
    response
}

pub async fn get(session: &Session<'_>, path: &str) -> Value {
    scim(session, &format!("GET {path}"), Value::Null).await.expect(200).json()
}

pub async fn create(session: &Session<'_>, path: &str, body: Value) -> String {
    let created = scim(session, &format!("POST {path}"), body).await.expect(201);
    assert_eq!(created.json()["meta"]["location"], created.header("location"));
    created.json()["id"].as_str().unwrap().to_owned()
}

pub async fn patch(session: &Session<'_>, path: &str, operation: Value) -> Response {
    scim(session, &format!("PATCH {path}"), json!({"Operations": [operation]})).await
}

#[track_caller]
fn assert_error(response: Response, status: u16, scim_type: &str) {
    let body = response.expect(status).json();
    assert_eq!(body["schemas"][0], "urn:ietf:params:scim:api:messages:2.0:Error");
    assert_eq!(body["status"], status.to_string());
    assert_eq!(body["scimType"].as_str().unwrap_or_default(), scim_type);
}

/// Tenant `acme` with the provider `corp`. Returns an API key that may provision.
pub async fn set_up(controller: &Controller, provider: Value) -> Session<'_> {
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants/acme/providers", provider).await.expect(201);
    admin.api_key("acme", "scim", "tenantadmin").await
}

#[tokio::test(flavor = "multi_thread")]
async fn deactivation_ends_the_access_of_a_user_who_logged_in_before_provisioning() {
    let (controller, idp) = tokio::join!(Controller::new(), OidcProvider::start());
    let mut settings = idp.request_body("corp", &controller.url(""));
    settings["defaultRole"] = "member".into();
    let key = set_up(&controller, settings).await;
    idp.set_account("ada-id", json!({"email": "ada@example.com"})).await;
    let (ca, url) = (controller.ca_pem(), controller.url(""));
    let login = async || {
        let login = sso_login(&ca, &url, "acme", "ada-id").await?;
        let token = login["accessToken"].as_str().unwrap().to_owned();
        Ok::<_, String>(Session { controller: &controller, token, refresh: String::new() })
    };
    let mut ada = login().await.unwrap();
    let search = "/Users?aadOptscim062020&filter=userName+eq+%22Ada@example.com%22";
    let found = get(&key, search).await;
    let user = format!("/Users/{}", found["Resources"][0]["id"].as_str().unwrap());
    key.token(1).await;
    for (method, operation) in [
        ("PATCH", json!({"op": "Replace", "path": "active", "value": "False"})),
        ("PATCH", json!({"op": "replace", "value": {"active": false, "title": "x"}})),
        ("DELETE", Value::Null),
    ] {
        ada.token(1).await;
        let body = json!({"Operations": [operation]});
        assert!(scim(&key, &format!("{method} {user}"), body).await.status < 300);
        assert_eq!(ada.get("/me").await.status, 401);
        assert_eq!(login().await.err().unwrap(), "user_disabled");
        let head = controller.running.app().log.head();
        assert_eq!(head.state.tenant_find("acme").unwrap().tokens.len(), 1, "only the key's stays");
        let body = json!({"userName": "ada@example.com", "active": true, "password": PASSWORD});
        if method == "DELETE" {
            assert_error(scim(&key, &format!("GET {user}"), Value::Null).await, 404, "");
            assert_eq!(get(&key, search).await["totalResults"], 0);
            assert!(user.ends_with(&create(&key, "/Users", body).await));
        } else {
            scim(&key, &format!("PUT {user}"), body).await.expect(200);
        }
        ada = login().await.unwrap();
    }
    assert_eq!(controller.login("acme", "ada", PASSWORD).await.status, 401);
    let log = controller.admin().await.get("/log/events?noun=user").await.expect(200).text;
    let event = log.lines().find(|line| line.contains("byProvisioning")).unwrap();
    assert_eq!(serde_json::from_str::<Value>(event).unwrap()["actor"]["name"], "scim");
}

#[tokio::test(flavor = "multi_thread")]
async fn users_and_groups_are_listed_filtered_and_patched() {
    let controller = Controller::new().await;
    let key = set_up(&controller, provider("corp")).await;
    assert_eq!(get(&key, "/ServiceProviderConfig").await["patch"]["supported"], true);
    for kind in get(&key, "/ResourceTypes").await["Resources"].as_array().unwrap() {
        let schema = get(&key, &format!("/Schemas/{}", kind["schema"].as_str().unwrap())).await;
        assert_eq!(schema["name"], kind["name"]);
    }
    let mut ids = Vec::new();
    for name in ["ada", "bob", "cyd"] {
        let body = json!({"userName": name, "externalId": name.to_uppercase(), "name": {}});
        ids.push(create(&key, "/Users", body).await);
    }
    ids.sort();
    let page = get(&key, "/Users?startIndex=2&count=1").await;
    assert_eq!((&page["totalResults"], &page["itemsPerPage"]), (&json!(3), &json!(1)));
    assert_eq!(page["Resources"][0]["id"], ids[1]);
    let found = get(&key, "/Users?filter=externalId EQ \"BOB\"").await;
    assert_eq!(found["Resources"][0]["userName"], "bob");

    let member = |at: usize| json!([{"value": ids[at]}]);
    let body = json!({"displayName": "IT Staff", "members": member(0)});
    let group = format!("/Groups/{}", create(&key, "/Groups", body).await);
    let selected = format!("members[value eq \"{}\"]", ids[1]);
    for (operation, expected) in [
        (json!({"op": "Add", "path": "members", "value": member(1)}), &[0, 1][..]),
        (json!({"op": "Remove", "path": "members", "value": member(0)}), &[1]),
        (json!({"op": "add", "value": {"members": member(2)}}), &[1, 2]),
        (json!({"op": "remove", "path": selected}), &[2]),
        (json!({"op": "replace", "value": {"id": "x", "displayName": "IT"}}), &[2]),
        (json!({"op": "replace", "path": "members", "value": member(0)}), &[0]),
        (json!({"op": "remove", "path": "members"}), &[]),
    ] {
        patch(&key, &group, operation.clone()).await.expect(204);
        let members = get(&key, &group).await["members"].as_array().unwrap().clone();
        let members: Vec<_> = members.iter().map(|it| it["value"].as_str().unwrap()).collect();
        assert_eq!(members, Vec::from_iter(expected.iter().map(|at| &*ids[*at])), "{operation}");
    }
    let found = get(&key, "/Groups?excludedAttributes=members&filter=displayName eq \"it\"").await;
    assert_eq!(found["Resources"][0]["displayName"], "IT");
    assert!(found["Resources"][0].get("members").is_none());

    let user = format!("/Users/{}", ids[0]);
    let unclear = json!({"op": "replace", "path": "active", "value": "no"});
    assert_error(patch(&key, &user, unclear).await, 400, "invalidValue");
    let unclear = json!({"op": "remove", "path": "members[display eq \"ada\"]"});
    assert_error(patch(&key, &group, unclear).await, 400, "invalidPath");
    assert_error(patch(&key, &group, json!({"op": "remove"})).await, 400, "noTarget");
    let required = json!({"op": "remove", "path": "userName"});
    assert_error(patch(&key, &user, required).await, 400, "mutability");
    let unchanged = json!({"op": "add", "path": "members", "value": []});
    let shown = patch(&key, &format!("{group}?attributes=displayName"), unchanged).await;
    assert_eq!(shown.expect(200).json()["displayName"], "IT");
    for (line, body, status, scim_type) in [
        ("POST /Users", json!({"userName": "ADA"}), 409, "uniqueness"),
        ("POST /Groups", json!({"displayName": "it"}), 409, "uniqueness"),
        ("POST /Users", json!({}), 400, "invalidValue"),
        ("POST /Users", json!([]), 400, "invalidSyntax"),
        ("GET /Users?filter=userName co \"a\"", Value::Null, 400, "invalidFilter"),
        ("GET /Users?filter=title eq \"a\"", Value::Null, 400, "invalidFilter"),
        ("GET /Users/ada", Value::Null, 404, ""),
        ("DELETE /Users", Value::Null, 405, ""),
        ("POST /Schemas", Value::Null, 405, ""),
    ] {
        assert_error(scim(&key, line, body).await, status, scim_type);
    }
    scim(&key, &format!("DELETE {group}"), Value::Null).await.expect(204);
    key.get("/tenants/acme/groups/it-staff").await.problem(404, "group_not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn scim_refuses_lesser_roles_and_other_tenants() {
    let controller = Controller::new().await;
    let key = set_up(&controller, provider("corp")).await;
    let user = format!("/Users/{}", create(&key, "/Users", json!({"userName": "ada"})).await);
    let admin = controller.admin().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let basic = json!({"name": "bob", "role": "basic", "password": PASSWORD});
    admin.post("/tenants/acme/users", basic).await.expect(201);
    let callers = [
        (controller.session("acme", "bob", PASSWORD).await, 403),
        (admin.api_key("acme", "member", "member").await, 403),
        (admin.api_key("other", "other", "tenantadmin").await, 404),
        (Session { token: "x".to_owned(), ..admin.clone() }, 401),
    ];
    for (caller, status) in callers {
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let path = if method == "POST" { "/Users" } else { &user };
            let body = json!({"userName": "new", "Operations": []});
            assert_error(scim(&caller, &format!("{method} {path}"), body).await, status, "");
        }
    }
    admin.post("/providers", provider("corp")).await.expect(201);
    key.get("/providers/corp/scim/v2/Users").await.expect(403);
    admin.get(&format!("/providers/corp/scim/v2{user}")).await.expect(404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_shows_what_the_limit_refuses_and_a_retry_is_replayed() {
    let controller = Controller::new().await;
    let key = set_up(&controller, provider("corp")).await;
    let path = format!("{CORP}/sync");
    let body = json!({"users": [{"externalName": "ada"}, {"externalName": "bob"}]});
    let sync = async || {
        let request = key.request(Method::POST, &path).header("idempotency-key", "once");
        send(request.json(&body)).await.expect(200).json()["changes"].clone()
    };
    let changes = sync().await;
    assert_eq!(changes[1]["user"], "bob");
    assert_eq!(sync().await, changes);
    let mut body = json!({"users": [{"externalName": "ada"}], "dryRun": true});
    let plan = key.post(&path, body.clone()).await.expect(200).json();
    assert_eq!((&plan["disabled"], &plan["maxDisabled"]), (&json!(1), &json!(0)));
    body["dryRun"] = false.into();
    key.post(&path, body).await.problem(409, "too_many_disabled");
    assert!(key.get("/tenants/acme/users/bob").await.expect(200).json().get("disabled").is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_deletes_the_tokens_that_the_first_one_left() {
    let controller = Controller::new().await;
    let key = set_up(&controller, provider("corp")).await;
    let bob = json!({"name": "bob", "role": "member", "password": PASSWORD});
    let bob = key.post("/tenants/acme/users", bob).await.expect(201).json();
    let user = format!(
        "{CORP}/scim/v2/Users/{}",
        create(&key, "/Users", json!({"userName": "ada"})).await
    );
    let (app, field) = (controller.running.app(), |name: &str| bob[name].as_str().unwrap());
    let (tenant, id) = (field("tenantId").parse().unwrap(), field("id").parse().unwrap());
    let write = async |command| app.command(Meta::default(), Command::User(command)).await.unwrap();
    let suspended =
        json!({"users": [{"externalName": "ada", "suspended": true}], "maxDisabled": 1});
    for (method, path, body) in [
        (Method::POST, format!("{CORP}/sync"), suspended),
        (Method::PATCH, "/tenants/acme/users/ada".to_owned(), json!({"disabled": true})),
        (Method::DELETE, user, Value::Null),
    ] {
        let request =
            || key.request(method.clone(), &path).header("idempotency-key", method.as_str());
        assert!(send(request().json(&body)).await.status < 300, "{path}");
        // The state after a request that failed between its two steps.
        write(UserCommand::Enable { tenant, id }).await;
        controller.session("acme", "bob", PASSWORD).await.token(1).await;
        write(UserCommand::Disable { tenant, id, tokens: Vec::new() }).await;
        send(request().json(&body)).await;
        assert!(app.log.head().state.tenants[&tenant].tokens.is_empty(), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sync_beyond_one_log_entry_disables_first_and_creates_everyone_in_soak() {
    let controller = Controller::new().await;
    let key = set_up(&controller, provider("corp")).await;
    let path = format!("{CORP}/sync");
    key.post(&path, json!({"users": [{"externalName": "leaver"}, {"externalName": "ada"}]}))
        .await
        .expect(200);
    let count = 9_998;
    let new = (0..count).map(|n| json!({"externalName": format!("u{n}@{:x<200}", ""), "externalId": format!("{n:0250}")}));
    let users: Value = new.chain([json!({"externalName": "ada"})]).collect();

    key.post(&path, json!({"users": users})).await.problem(409, "too_many_disabled");
    key.get("/tenants/acme/users/u0").await.expect(404);

    let request = key.request(Method::POST, &path).header("idempotency-key", "once");
    let plan =
        send(request.json(&json!({"users": users, "maxDisabled": 1}))).await.expect(200).json();
    let changes = plan["changes"].as_array().unwrap();
    assert_eq!(changes.len(), count + 1);
    let disabled = changes.iter().position(|it| it["action"] == "disable").unwrap();
    assert_eq!(changes[disabled]["user"], "leaver");
    assert!(disabled < count / 2, "the first step disables");
    key.get(&format!("/tenants/acme/users/u{}", count - 1)).await.expect(200);
}
