//! Tests trusts, through which CI jobs exchange their own tokens for CVLAN credentials.

use crate::common::{Controller, Machine, Response, Session, send};
use cvlan_testkit::OidcProvider;
use cvlan_testkit::credentials::{OfflineIssuer, now_s};
use reqwest::Method;
use serde_json::{Value, json};

const TRUSTS: &str = "/tenants/acme/trusts";

/// The request for a trust with uploaded keys.
pub fn trust(name: &str) -> Value {
    json!({
        "name": name,
        "issuer": OfflineIssuer::URL,
        "jwks": OfflineIssuer::new(1).jwks(),
        "claims": {"repository_id": "123", "ref": "main"},
        "role": "member",
    })
}

fn with(mut base: Value, changes: Value) -> Value {
    base.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    base
}

/// Creates a trust, and returns claims that satisfy it.
pub async fn create(admin: &Session<'_>, request: Value) -> Value {
    let audience = &admin.post(TRUSTS, request).await.expect(201).json()["audience"];
    json!({"aud": audience, "sub": "repo:app", "repository_id": 123, "ref": "main"})
}

pub async fn exchange(controller: &Controller, tenant: &str, trust: &str, jwt: &str) -> Response {
    let body = json!({"tenant": tenant, "trust": trust, "subject_token": jwt});
    send(controller.request(Method::POST, "/api/v1/auth/exchange").json(&body)).await
}

async fn last_refusal(admin: &Session<'_>) -> Value {
    admin.get("/tenants/acme/refusals").await.expect(200).json()["items"][0].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trust_gives_a_session_with_its_role_until_it_is_deleted() {
    let (controller, issuer) = tokio::join!(Controller::new(), OidcProvider::start());
    let admin = controller.admin().await;
    admin.acme().await;
    let remote = json!({"issuer": issuer.issuer, "jwks": "", "allowsPrivateAddresses": true});
    let claims = create(&admin, with(trust("deploy"), remote)).await;
    create(&admin, trust("offline")).await;

    // Neither a token's own `iss` nor a wrong audience makes the controller contact an issuer.
    let stranger = issuer.mint(with(claims.clone(), json!({"aud": "other"}))).await;
    let jwt = issuer.mint(claims.clone()).await;
    for (name, jwt) in [("offline", &jwt), ("unknown", &jwt), ("deploy", &stranger)] {
        exchange(&controller, "acme", name, jwt).await.problem(401, "exchange_refused");
    }
    assert_eq!(issuer.request_count("/.well-known/openid-configuration").await, 0);

    let granted = exchange(&controller, "acme", "deploy", &jwt).await.expect(200).json();
    assert_eq!((&granted["tokenType"], &granted["expiresIn"]), (&json!("Bearer"), &json!(900)));
    let token = granted["accessToken"].as_str().unwrap().to_owned();
    let job = Session { controller: &controller, token, refresh: String::new() };
    let before = controller.seq();
    job.post("/tenants/acme/cvlans", json!({"name": "lab"})).await.expect(201);
    let event = admin.get(&format!("/log/events?from={}&limit=1", before + 1)).await.json();
    assert_eq!(event["actor"]["name"], "deploy");
    job.get("/tenants/acme/users").await.problem(403, "forbidden");
    job.post("/auth/refresh", json!({"refreshToken": job.token}))
        .await
        .problem(401, "session_invalid");
    assert!(admin.get(&format!("{TRUSTS}/deploy")).await.json()["lastUsedAt"].is_string());
    assert_eq!(admin.get("/tenants/acme/api-keys").await.json()["items"][0]["trust"], true);

    admin.delete(&format!("{TRUSTS}/deploy")).await.expect(204);
    create(&admin, trust("deploy")).await;
    job.get("/me").await.problem(401, "session_invalid");

    // Without the permission for private addresses, the controller does not connect to loopback.
    let url = issuer.issuer.replace("http:", "https:");
    create(&admin, with(trust("private"), json!({"issuer": url, "jwks": ""}))).await;
    let jwt = issuer.mint(with(claims, json!({"iss": url}))).await;
    exchange(&controller, "acme", "private", &jwt).await.problem(401, "exchange_refused");
    assert_eq!(last_refusal(&admin).await["code"], "issuer_address_refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trust_refuses_uniformly_and_only_administrators_see_the_cause() {
    let (controller, issuer) = (Controller::new().await, OfflineIssuer::new(1));
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let foreign = admin.post("/tenants/other/trusts", trust("ci")).await.expect(201).json();
    let claims = create(&admin, trust("ci")).await;
    let member = admin.api_key("acme", "key", "member").await;
    admin.delete(&format!("{TRUSTS}/key")).await.problem(404, "trust_not_found");
    let mint = |changes| issuer.mint(with(claims.clone(), changes));

    let uniform = exchange(&controller, "nowhere", "ci", &mint(json!({}))).await.expect(401).text;
    assert_eq!(exchange(&controller, "acme", "key", &mint(json!({}))).await.text, uniform);
    let (mismatch, invalid) = ("claim_mismatch", "subject_token_invalid");
    for (jwt, code, claim) in [
        (mint(json!({"ref": "main2"})), mismatch, Some("ref")),
        (mint(json!({"ref": ["main", "dev"]})), mismatch, Some("ref")),
        (mint(json!({"ref": "\u{202e}".repeat(500)})), mismatch, Some("ref")),
        (mint(json!({"repository_id": null})), mismatch, Some("repository_id")),
        (mint(json!({"aud": foreign["audience"]})), mismatch, Some("aud")),
        (mint(json!({"iss": "https://other.invalid"})), mismatch, Some("iss")),
        (mint(json!({"exp": now_s() - 61})), invalid, None),
        (mint(json!({"nbf": now_s() + 300})), invalid, None),
        (OfflineIssuer::new(2).mint(claims.clone()), invalid, None),
        (admin.token.replace('.', ""), invalid, None),
    ] {
        assert_eq!(exchange(&controller, "acme", "ci", &jwt).await.text, uniform);
        let refusal = last_refusal(&admin).await;
        assert_eq!((refusal["code"].as_str(), refusal["claim"].as_str()), (Some(code), claim));
        let detail = refusal["detail"].as_str().unwrap();
        assert!(detail.len() < 400 && !detail.contains('\u{202e}'), "{detail}");
    }
    assert_eq!(last_refusal(&member).await, Value::Null);
    exchange(&controller, "acme", "ci", &mint(json!({"exp": now_s() - 5}))).await.expect(200);

    let private = r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": "AA", "d": "AA"}]}"#;
    for jwks in [private, "{}"] {
        let request = with(trust("keys"), json!({"jwks": jwks}));
        admin.post(TRUSTS, request).await.problem(400, "trust_invalid");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trust_to_join_gives_a_single_use_token_and_no_session() {
    let (controller, issuer) = (Controller::new().await, OfflineIssuer::new(1));
    let admin = controller.admin().await;
    admin.acme().await;
    let join = json!({"role": "", "cvlan": "prod", "tags": ["ci"], "ephemeral": true});
    let request = with(trust("runners"), join);
    let post = || admin.request(Method::POST, TRUSTS).header("idempotency-key", "k").json(&request);
    let created = send(post()).await.expect(201).json();
    assert_eq!(send(post()).await.expect(201).json(), created);
    let claims = json!({"aud": created["audience"], "sub": "é".repeat(300), "repository_id": "123", "ref": "main"});
    let jwt = issuer.mint(claims);

    let granted = exchange(&controller, "acme", "runners", &jwt).await.expect(200).json();
    let token = granted["accessToken"].as_str().unwrap().to_owned();
    Machine::new("runner").register(&controller, &token).await;
    let runner = admin.get("/tenants/acme/nodes/runner").await.json();
    assert_eq!((&runner["tags"], &runner["ephemeral"]), (&json!(["ci"]), &json!(true)));
    let second = Machine::new("second").request(&controller, &token).await;
    controller.register(&second).await.problem(409, "token_used_up");
    let job = Session { controller: &controller, token, refresh: String::new() };
    job.get("/me").await.expect(401);
    let consequences = admin.get("/tenants/acme/api-keys/runners/consequences").await.expect(200);
    assert!(consequences.text.contains("\"runner\""), "{}", consequences.text);

    admin.delete("/tenants/acme/nodes/runner").await.expect(204);
    admin.delete("/tenants/acme/cvlans/prod").await.expect(204);
    admin.post("/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    exchange(&controller, "acme", "runners", &jwt).await.problem(401, "exchange_refused");
    assert_eq!(last_refusal(&admin).await["code"], "cvlan_not_found");
}
