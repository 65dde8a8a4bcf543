//! Tests the columnar listing and bulk changes of a tenant's nodes.

use crate::common::{Controller, send, wg_key};
use cvlan_core::node::NODES_CHANGED_MAX;
use reqwest::Method;
use reqwest::header::{ACCEPT_ENCODING, CONTENT_ENCODING};
use serde_json::{Value, json};
use std::net::Ipv4Addr;

const NODES: &str = "/tenants/acme/nodes";
const COLUMNS: &str = "/tenants/acme/nodes:columns";

/// The n-th value of a dictionary-encoded column.
fn shared(column: &Value, n: usize) -> &str {
    let index = column["places"][n].as_u64().unwrap_or(n as u64) as usize;
    let texts = column["texts"].as_array().unwrap();
    texts.get(index).or(texts.first()).unwrap().as_str().unwrap()
}

/// The n-th value of a delta-encoded column.
fn sum(column: &Value, n: usize) -> i64 {
    let steps = column.as_array().unwrap().iter().take(n + 1);
    steps.map(|step| step.as_str().unwrap().parse::<i64>().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn columns_match_the_list() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for (name, tags) in [("web", json!(["eu", "shop"])), ("db", json!([])), ("tv", json!(["eu"]))] {
        let body = json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key(), "tags": tags});
        admin.post(NODES, body).await.expect(201);
    }
    admin.patch(&format!("{NODES}/db"), json!({"status": "disabled"})).await.expect(200);
    let response = admin.get(COLUMNS).await.expect(200);
    assert_eq!(response.header("x-total-count"), "3");
    let columns = response.json();
    let listed = admin.get(NODES).await.expect(200).json();
    for item in listed["items"].as_array().unwrap() {
        let ids = columns["ids"].as_array().unwrap();
        let n = ids.iter().position(|id| *id == item["id"]).unwrap();
        assert_eq!(columns["names"][n], item["name"]);
        assert_eq!(sum(&columns["revisionSteps"], n).to_string(), item["revision"]);
        let ipv4 = Ipv4Addr::from(u32::try_from(sum(&columns["ipv4Steps"], n)).unwrap());
        assert_eq!(ipv4.to_string(), item["ipv4"]);
        assert_eq!(shared(&columns["statuses"], n), item["status"]);
        assert_eq!(item["state"], if item["name"] == "db" { "disabled" } else { "device" });
        assert_eq!(shared(&columns["states"], n), item["state"]);
        assert_eq!(shared(&columns["attentions"], n), item["attention"]);
        assert_eq!(shared(&columns["cvlanIds"], n), item["cvlanId"]);
        let tags = item["tags"].as_array().cloned().unwrap_or_default();
        let tags: Vec<_> = tags.iter().map(|tag| tag.as_str().unwrap()).collect();
        assert_eq!(shared(&columns["tags"], n), tags.join(" "));
    }
    let packed = admin.request(Method::GET, COLUMNS).header(ACCEPT_ENCODING, "gzip");
    let packed = packed.send().await.unwrap();
    assert_eq!(packed.headers()[CONTENT_ENCODING], "gzip");
    assert_eq!(packed.bytes().await.unwrap()[..2], [0x1f, 0x8b]);
}

#[tokio::test(flavor = "multi_thread")]
async fn limited_columns_have_the_first_nodes_by_name() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for name in ["web-10", "web-2", "web-3"] {
        let body = json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key()});
        admin.post(NODES, body).await.expect(201);
    }
    let first = admin.get(&format!("{COLUMNS}?limit=1")).await.expect(200);
    assert_eq!(first.header("x-total-count"), "3");
    assert_eq!(first.json()["names"], json!(["web-2"]));
    let all = admin.get(COLUMNS).await.expect(200).json();
    assert_eq!(admin.get(&format!("{COLUMNS}?limit=3")).await.expect(200).json(), all);
    admin.get(&format!("{COLUMNS}?limit=0")).await.problem(400, "query_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_change_is_atomic() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for name in ["web", "db"] {
        let body = json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key(), "tags": ["lab"]});
        admin.post(NODES, body).await.expect(201);
    }
    let before = controller.seq();
    for (body, status, code) in [
        (json!({"nodes": ["web", "none"], "addTags": ["eu"]}), 404, "node_not_found"),
        (json!({"nodes": ["web"], "addTags": ["No"]}), 400, "name_invalid"),
        (json!({"nodes": ["web"], "status": "tired"}), 400, "status_invalid"),
        (json!({"nodes": ["web"]}), 400, "change_invalid"),
        (json!({"nodes": ["web"], "addTags": ["eu"], "delete": true}), 400, "change_invalid"),
        (json!({"nodes": [], "delete": true}), 400, "nodes_count"),
        (json!({"nodes": vec!["web"; NODES_CHANGED_MAX + 1], "delete": true}), 400, "nodes_count"),
    ] {
        admin.patch(NODES, body).await.problem(status, code);
    }
    assert_eq!(controller.seq(), before);

    let change = json!({"nodes": ["web", "db"], "addTags": ["eu"], "removeTags": ["lab"]});
    let request =
        || admin.request(Method::PATCH, NODES).header("idempotency-key", "k").json(&change);
    for _ in 0..2 {
        send(request()).await.expect(204);
        assert_eq!(controller.seq(), before + 2, "an event for each node, once");
    }
    for name in ["web", "db"] {
        let node = admin.get(&format!("{NODES}/{name}")).await.expect(200).json();
        assert_eq!(node["tags"], json!(["eu"]));
    }
    // The policy's tests must still pass afterwards.
    let policy = json!({
        "rules": [{"name": "eu", "allow": ["all"], "from": ["tag:eu"], "to": ["any"]}],
        "tests": [{"from": ["node:web"], "to": ["node:db"], "ports": ["tcp/22"], "expect": "allow"}],
    });
    admin.put("/tenants/acme/policy", policy).await.expect(200);
    let removed = json!({"nodes": ["web", "db"], "removeTags": ["eu"]});
    admin.patch(NODES, removed).await.problem(409, "policy_test_fails");
    admin.patch(NODES, json!({"nodes": ["web", "db"], "delete": true})).await.expect(204);
    assert_eq!(admin.get(NODES).await.expect(200).header("x-total-count"), "0");
}
