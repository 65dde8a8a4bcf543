//! Tests SCIM at a member that is not a voter.

use crate::common::send_once;
use crate::keys::two;
use reqwest::Method;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_serves_scim() {
    let mut cluster = two().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    let provider = json!({
        "name": "corp", "issuer": "https://id.example.com", "clientId": "cvlan",
        "clientSecret": "secret", "webUrl": "https://vpn.example.com",
    });
    cluster.post(0, "/tenants/acme/providers", provider).await.expect(201);
    let key = json!({"name": "scim", "role": "tenantadmin"});
    let key = cluster.post(0, "/tenants/acme/api-keys", key).await.expect(201).body;
    let scim = async |at: usize, method: Method, path: &str| {
        let url = cluster.url(at, &format!("/tenants/acme/providers/corp/scim/v2/Users{path}"));
        let mut request = cluster.http.request(method.clone(), url);
        if method == Method::POST {
            request = request.header("content-type", "application/scim+json");
            request = request.body(r#"{"userName": "ada"}"#);
        }
        send_once(request.bearer_auth(key["secret"].as_str().unwrap())).await.unwrap()
    };
    let created = scim(1, Method::POST, "").await.expect(201);
    let user = format!("/{}", created.body["id"].as_str().unwrap());
    assert!(created.location.ends_with(&user), "{}", created.location);
    assert_eq!(scim(1, Method::POST, "").await.expect(409).body["scimType"], "uniqueness");
    assert_eq!(scim(1, Method::GET, &user).await.expect(200).body["active"], true);
    scim(1, Method::DELETE, &user).await.expect(204);
    scim(0, Method::POST, "").await.expect(201);
    scim(1, Method::GET, &user).await.expect(200);
}
