//! Tests API keys. A key authenticates each request of a script and grants the permissions of its
//! role.

use crate::common::{Controller, Session, send};
use cvlan_admin::service::resources::api_key::{report_uses, sweep};
use cvlan_testkit::TEST_TIMEOUT;
use reqwest::Method;
use serde_json::{Value, json};

/// Fetches the event with this sequence number.
async fn event(admin: &Session<'_>, seq: u64) -> Value {
    admin.get(&format!("/log/events?from={seq}&limit=1")).await.expect(200).json()
}

#[tokio::test(flavor = "multi_thread")]
async fn api_key_authenticates_a_script_and_is_named_in_the_log() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let before = controller.seq();
    let body = json!({"name": "ci", "role": "member", "expiresInSeconds": "3600"});
    let created = admin.post("/tenants/acme/api-keys", body).await.expect(201);
    let made = created.json();
    let (key, id) = (made["secret"].as_str().unwrap(), made["apiKey"]["id"].as_str().unwrap());
    assert!(key.starts_with("cvk_"), "{key}");
    assert!(created.header("location").ends_with(&format!("/api-keys/{id}")));
    assert_eq!(made["apiKey"]["createdBy"]["name"], "admin");
    let event_made = event(&admin, before + 1).await;
    assert_eq!(event_made["apiKey"]["created"]["secretHash"], "", "the hash stays in the log");

    let hashed = || controller.running.app().security.auth.passwords.hashed();
    let argon2 = hashed();
    let ci = Session { controller: &controller, token: key.to_owned(), refresh: String::new() };
    let me = ci.get("/me").await.expect(200).json();
    assert_eq!(
        (&me["name"], &me["role"], &me["apiKey"]),
        (&json!("ci"), &json!("member"), &json!(true))
    );
    // A reverse proxy may need `Authorization` for itself.
    let own_header = controller.request(Method::GET, "/api/v1/me").header("x-api-key", key);
    let behind_proxy = own_header.try_clone().unwrap().basic_auth("proxy", Some("its password"));
    for request in [own_header, behind_proxy] {
        assert_eq!(send(request).await.expect(200).json(), me);
    }

    let before = controller.seq();
    ci.post("/tenants/acme/cvlans", json!({"name": "lab"})).await.expect(201);
    let wanted = json!({"kind": "api_key", "id": id, "name": "ci"});
    assert_eq!(event(&admin, before + 1).await["actor"], wanted);
    ci.token(1).await;
    let tokens = admin.get("/tenants/acme/tokens").await.expect(200).json();
    let maker = &tokens["items"][0]["createdBy"];
    assert_eq!((&maker["kind"], &maker["name"]), (&json!("api_key"), &json!("ci")));
    assert_eq!(hashed(), argon2, "a request with a key runs no argon2id");

    // These routes are for users only.
    let passwords = json!({"oldPassword": "x", "newPassword": "a password of other length"});
    ci.post("/me/password", passwords).await.problem(403, "forbidden");
    let boss = admin.api_key("acme", "boss", "tenantadmin").await;
    let more = json!({"name": "more", "role": "member"});
    boss.post("/tenants/acme/api-keys", more).await.problem(403, "forbidden");
    assert_eq!(hashed(), argon2);
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_key_is_rejected_and_its_streams_are_closed() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let audit = admin.api_key("acme", "audit", "auditor").await;
    let live = audit.request(Method::GET, "/log/events?follow=true");
    let live = live.header("accept", "text/event-stream").send().await.unwrap();
    assert_eq!(live.status(), 200);

    // Another tenant has no such key.
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    admin.delete("/tenants/other/api-keys/audit").await.problem(404, "api_key_not_found");
    admin.delete("/api-keys/audit").await.problem(404, "api_key_not_found");
    admin.delete("/tenants/acme/api-keys/audit").await.expect(204);
    audit.get("/me").await.problem(401, "api_key_invalid");
    audit.get("/tenants/acme/cvlans").await.problem(401, "api_key_invalid");
    admin.post("/tenants/acme/cvlans", json!({"name": "too-late"})).await.expect(201);
    let read =
        tokio::time::timeout(TEST_TIMEOUT, live.text()).await.expect("the stream ends").unwrap();
    assert!(!read.contains("too-late"), "an event after the deletion: {read}");

    // A malformed key gets its own error: it was probably not copied completely.
    let bare = |key: &str| {
        controller.request(Method::GET, "/api/v1/me").header("x-api-key", key.as_bytes())
    };
    for cut in [&audit.token[..40], "cvk_", "hello", "\u{e4}"] {
        send(bare(cut)).await.problem(401, "api_key_malformed");
    }
    send(bare(" ")).await.problem(401, "session_missing");
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_report_their_last_use_and_expire() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let body = json!({"name": "short", "role": "readonly", "expiresInSeconds": "60"});
    let made = admin.post("/tenants/acme/api-keys", body).await.expect(201).json();
    let short = made["secret"].as_str().unwrap().to_owned();
    let backup = admin.api_key("", "backup", "auditor").await;
    let used = async |admin: &Session<'_>, path: &str| {
        admin.get(path).await.expect(200).json()["items"][0]["lastUsedAt"].is_string()
    };
    assert!(!used(&admin, "/api-keys").await);

    // The last use appears in the list immediately, and is written to the log only once.
    let app = controller.running.app();
    backup.get("/tenants/acme/cvlans").await.expect(200);
    assert!(used(&admin, "/api-keys").await);
    assert_eq!((report_uses(app).await.unwrap(), report_uses(app).await.unwrap()), (1, 0));
    backup.get("/tenants/acme/cvlans").await.expect(200);
    assert_eq!(report_uses(app).await.unwrap(), 0, "one event a day");
    let logged = event(&admin, controller.seq()).await;
    assert_eq!(logged["apiKey"]["used"]["apiKeyIds"].as_array().unwrap().len(), 1, "{logged}");

    drop((admin, backup));
    let controller = controller.restart_later(60_000).await;
    let (admin, app) = (controller.admin().await, controller.running.app());
    assert!(used(&admin, "/api-keys").await, "the log knows");
    let short = Session { controller: &controller, token: short, refresh: String::new() };
    short.get("/me").await.problem(401, "api_key_expired");

    // An expired key stays visible for 30 days.
    let ended_ms = app.log.head().state.api_keys.values().map(|key| key.expires_ms).min();
    let last_ms = ended_ms.unwrap() + 30 * 24 * 3_600_000;
    assert_eq!(sweep(app, last_ms).await.unwrap(), 0);
    assert_eq!(sweep(app, last_ms + 1).await.unwrap(), 1);
    admin.get("/tenants/acme/api-keys/short").await.problem(404, "api_key_not_found");
}
