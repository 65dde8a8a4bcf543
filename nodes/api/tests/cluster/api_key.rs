//! An API key is good at every member at once, and at none once it is deleted.

use crate::common::{Answer, Cluster};
use cvlan_testkit::until;
use reqwest::Method;
use serde_json::{Value, json};
use std::time::Duration;

/// One request that a key proves.
async fn with_key(cluster: &Cluster, key: &str, at: usize, method: Method, body: &Value) -> Answer {
    let port = cluster.members[at].ports[0];
    let url = format!("https://127.0.0.1:{port}/api/v1/tenants/acme/cvlans");
    let request = cluster.http.request(method, url).header("x-api-key", key);
    let request = if body.is_null() { request } else { request.json(body) };
    let response = request.send().await.unwrap();
    let status = response.status().as_u16();
    let body = serde_json::from_str(&response.text().await.unwrap()).unwrap_or_default();
    Answer { status, checkpoint: String::new(), body }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_opens_every_member_until_it_is_deleted() {
    let mut cluster = Cluster::three().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    for maker in 0..3 {
        let body = json!({"name": "ci", "role": "member"});
        let made = cluster.post(maker, "/tenants/acme/api-keys", body).await.expect(201).body;
        let key = made["secret"].as_str().unwrap();
        // Also at a member that has not heard of it yet.
        for at in 0..3 {
            with_key(&cluster, key, at, Method::GET, &Value::Null).await.expect(200);
            let cvlan = json!({"name": format!("net-{maker}-{at}")});
            with_key(&cluster, key, at, Method::POST, &cvlan).await.expect(201);
        }
        let path = "/tenants/acme/api-keys/ci";
        cluster.ask(maker, Method::DELETE, path, None).await.unwrap().expect(204);
        let refused = async || {
            for at in 0..3 {
                let answer = with_key(&cluster, key, at, Method::GET, &Value::Null).await;
                if answer.body["code"] != "api_key_invalid" {
                    return Err(format!("member {at}: {answer:?}"));
                }
            }
            Ok(())
        };
        until("every member refuses the key", refused).await;
    }
}
