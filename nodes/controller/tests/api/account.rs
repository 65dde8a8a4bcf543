//! Tests identity providers, links and disabled users through the API.

use crate::common::{Controller, PASSWORD, Session, send};
use cvlan_runtime::security::cluster_keys::purpose;
use reqwest::Method;
use serde_json::{Value, json};

const USERS: &str = "/tenants/acme/users";
const SECRET: &str = "the client secret";

/// A valid request for a provider, which no test contacts.
pub fn provider(name: &str) -> Value {
    json!({
        "name": name, "issuer": "https://id.example.com", "clientId": "cvlan",
        "clientSecret": SECRET, "webUrl": "https://vpn.example.com",
    })
}

async fn add_user<'c>(controller: &'c Controller, name: &str, role: &str) -> Session<'c> {
    let body = json!({"name": name, "role": role, "password": PASSWORD});
    controller.admin().await.post(USERS, body).await.expect(201);
    controller.session("acme", name, PASSWORD).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_secret_is_never_shown_and_survives_a_key_rotation() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for path in ["/providers", "/tenants/acme/providers"] {
        let create = async || {
            let request = admin.request(Method::POST, path).header("idempotency-key", path);
            send(request.json(&provider("corp"))).await.expect(201)
        };
        let created = create().await;
        let uri = created.json()["redirectUri"].as_str().unwrap().to_owned();
        assert!(uri.starts_with("https://vpn.example.com/api/v1/auth/callback"), "{uri}");
        assert_eq!(create().await.text, created.text);
    }
    let damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
    for body in [json!({"caCertificate": damaged}), json!({"clientSecret": "a\nb"})] {
        admin.patch("/providers/corp", body).await.problem(400, "provider_invalid");
    }
    for path in ["/providers", "/tenants/acme/providers/corp", "/log/events?noun=provider"] {
        let text = admin.get(path).await.expect(200).text;
        assert!(text.contains("corp") && !text.contains("clientSecret"), "{text}");
    }

    send(admin.request(Method::POST, "/cluster/key")).await.expect(204);
    let admin = controller.admin().await;
    let app = controller.running.app();
    let secrets = || -> Vec<bool> {
        let (head, keys) = (app.log.head(), app.security.cluster_keys.require().unwrap());
        let open = |sealed| keys.cluster.open(purpose::PROVIDER_SECRET, sealed).unwrap();
        let providers = head.state.providers.values();
        providers.map(|it| open(&it.client_secret).as_slice() == SECRET.as_bytes()).collect()
    };
    assert_eq!(secrets(), [true, true]);
    admin.delete("/tenants/acme/cvlans/prod").await.expect(204);
    admin.delete("/tenants/acme").await.expect(204);
    assert_eq!(secrets(), [true], "a tenant's providers are deleted with it");
}

#[tokio::test(flavor = "multi_thread")]
async fn disabling_a_user_ends_sessions_logins_and_tokens() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.token(1).await;
    let bob = add_user(&controller, "bob", "tenantadmin").await;
    add_user(&controller, "cyd", "member").await;
    bob.post("/tenants/acme/providers", provider("corp")).await.expect(201);
    bob.patch("/tenants/acme/providers/corp", json!({"lifetimeDays": 7})).await.expect(200);
    bob.post(&format!("{USERS}/cyd/link"), json!({"provider": "corp", "subject": "c"}))
        .await
        .expect(200);
    bob.token(1).await;
    let (path, before) = (format!("{USERS}/bob"), controller.seq());
    let both = json!({"disabled": true, "role": "basic"});
    admin.patch(&path, both).await.problem(400, "body_invalid");
    admin.patch(&path, json!({"disabled": true})).await.expect(200);

    let refresh = json!({"refreshToken": bob.refresh});
    bob.get("/me").await.problem(401, "session_invalid");
    bob.post("/auth/refresh", refresh.clone()).await.problem(401, "session_invalid");
    controller.login("acme", "bob", PASSWORD).await.problem(401, "user_disabled");
    controller.login("acme", "bob", "a wrong password").await.problem(401, "login_failed");
    let tokens = admin.get("/tenants/acme/tokens").await.json();
    assert_eq!(tokens["items"].as_array().unwrap().len(), 1);
    assert_eq!(tokens["items"][0]["createdBy"]["name"], "admin");
    assert_eq!(admin.get(USERS).await.json()["items"][0]["disabled"], true);
    let past = admin.get(&format!("{USERS}?at={before}")).await.expect(200).json();
    assert_eq!(past["items"][0].get("disabled"), None);
    // Bob may control the provider, or the account that he linked.
    let left = admin.get(&format!("{path}/consequences")).await.json();
    let describe = |it: &Value| json!([it["effect"], it["name"], it["remedy"]]);
    let left: Vec<_> = left["items"].as_array().unwrap().iter().map(describe).collect();
    assert_eq!(left, [json!(["identity_set", "cyd", ""]), json!(["outlives", "corp", ""])]);

    admin.patch(&path, json!({"disabled": false})).await.expect(200);
    bob.post("/auth/refresh", refresh).await.problem(401, "session_invalid");
    controller.login("acme", "bob", PASSWORD).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_linked_user_has_no_password() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let bob = add_user(&controller, "bob", "basic").await;
    let local = admin.get(USERS).await.text;
    assert!(["identity", "provider", "disabled"].iter().all(|it| !local.contains(it)), "{local}");
    admin.post("/tenants/acme/providers", provider("corp")).await.expect(201);
    let link = json!({"provider": "corp", "externalName": "bob@example.com"});
    let linked = admin.post(&format!("{USERS}/bob/link"), link).await.expect(200).json();
    assert_eq!(linked["provider"], "corp");
    assert_eq!(admin.get(USERS).await.json()["items"][0], linked);
    bob.get("/me").await.problem(401, "session_invalid");
    for password in [PASSWORD, ""] {
        controller.login("acme", "bob", password).await.problem(401, "login_failed");
    }
    let reset = json!({"password": PASSWORD});
    admin.post(&format!("{USERS}/bob/password"), reset).await.problem(409, "user_not_local");
}
