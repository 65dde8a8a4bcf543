//! Tests that an API key is valid on every cluster member immediately, and on none after its
//! deletion.

use crate::common::{Cluster, Response, send, with_idempotency_key};
use reqwest::Method;
use serde_json::{Value, json};

/// Sends one request authenticated by an API key.
async fn with_key(
    cluster: &Cluster,
    key: &str,
    at: usize,
    method: Method,
    body: &Value,
) -> Response {
    let request = cluster.http.request(method, cluster.url(at, "/tenants/acme/cvlans"));
    let request = request.header("x-api-key", key);
    send(if body.is_null() { request } else { with_idempotency_key(request).json(body) }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn key_is_valid_on_every_member_until_it_is_deleted() {
    let mut cluster = Cluster::three().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    for maker in 0..3 {
        let body = json!({"name": "ci", "role": "member"});
        let made = cluster.post(maker, "/tenants/acme/api-keys", body).await.expect(201).body;
        let key = made["secret"].as_str().unwrap();
        // It also works on a member that has not applied it yet.
        for at in 0..3 {
            with_key(&cluster, key, at, Method::GET, &Value::Null).await.expect(200);
            let cvlan = json!({"name": format!("net-{maker}-{at}")});
            with_key(&cluster, key, at, Method::POST, &cvlan).await.expect(201);
        }
        cluster.delete(maker, "/tenants/acme/api-keys/ci").await.expect(204);
        // No cache outlives the key: a member rejects it as soon as it has applied the deletion.
        for at in 0..3 {
            cluster.get(at, "/tenants/acme").await.expect(200);
            let response = with_key(&cluster, key, at, Method::GET, &Value::Null).await;
            response.problem(401, "api_key_invalid");
        }
    }
}
