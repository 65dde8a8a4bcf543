//! Tests `?confirmWithin=` and the routes of pending changes.

use crate::common::{Controller, PASSWORD, Response, Session, send, wg_key};
use cvlan_operations::{Access, routes};
use cvlan_testkit::until;
use reqwest::Method;
use serde_json::{Value, json};

const PENDING: &str = "/tenants/acme/pending-changes";
const GUEST: &str = "/tenants/acme/nodes/guest";
const POLICY: &str = "/tenants/acme/policy";

fn timed(path: &str) -> String {
    format!("{path}?confirmWithin=300")
}

async fn add_devices(admin: &Session<'_>) {
    admin.acme().await;
    for (name, tags) in [("db", &["db"][..]), ("guest", &["dba", "guest"])] {
        let body = json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key(), "tags": tags});
        admin.post("/tenants/acme/nodes", body).await.expect(201);
    }
}

/// Sends a request twice with one idempotency key. Returns the first response and its replay.
async fn send_twice(admin: &Session<'_>, method: Method, path: &str, body: Value) -> [Response; 2] {
    let key = path.replace(|c: char| !c.is_ascii_alphanumeric(), "");
    let request =
        || admin.request(method.clone(), path).header("idempotency-key", &key).json(&body);
    let responses = [send(request()).await.expect(200), send(request()).await.expect(200)];
    assert_eq!(responses[1].header("idempotency-replayed"), "true");
    responses
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_confirmed_rolled_back_or_expires_across_a_restart() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_devices(&admin).await;
    for (verb, state, text) in
        [("confirm", "confirmed", "kept"), ("rollback", "rolled_back", "lost")]
    {
        let written = admin.patch(&timed(GUEST), json!({"description": text})).await.expect(200);
        let path = format!("{PENDING}/{}/{verb}", written.header("cvlan-pending-change"));
        for response in send_twice(&admin, Method::POST, &path, json!({})).await {
            assert_eq!(response.json()["state"], state);
        }
        admin.post(&path, json!({})).await.problem(404, "pending_change_not_found");
        assert_eq!(admin.get(GUEST).await.json()["description"], "kept");
    }
    let unchanged = admin.patch(&timed(GUEST), json!({"description": "kept"})).await.expect(200);
    assert!(!unchanged.headers.contains_key("cvlan-pending-change"));

    let disable = json!({"status": "disabled"});
    let [first, replayed] = send_twice(&admin, Method::PATCH, &timed(GUEST), disable).await;
    for header in ["cvlan-pending-change", "cvlan-confirm-by"] {
        assert_eq!(first.header(header), replayed.header(header));
    }
    let listed = admin.get(PENDING).await.expect(200).json()["items"][0].clone();
    assert_eq!(listed["id"], first.header("cvlan-pending-change"));
    let field = &listed["changes"][0]["fields"][0];
    assert_eq!((&field["before"], &field["after"]), (&json!(["active"]), &json!(["disabled"])));
    assert!(controller.metrics().contains("cvlan_changes_pending{tenant=\"acme\"} 1"));
    admin.patch(GUEST, json!({"description": "meanwhile"})).await.expect(200);

    let controller = controller.restart_later(301_000).await;
    let check = async || match controller.metrics() {
        metrics if metrics.contains("cvlan_changes_rolled_back_total 1") => Ok(()),
        _ => Err("no rollback is counted".to_owned()),
    };
    until("the rollback", check).await;
    let node = controller.admin().await.get(GUEST).await.json();
    assert_eq!((&node["status"], &node["description"]), (&json!("active"), &json!("meanwhile")));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timer_is_never_ignored() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_devices(&admin).await;
    admin.token(1).await;
    let tokens = admin.get("/tenants/acme/tokens").await.json();
    let token = format!("/tenants/acme/tokens/{}", tokens["items"][0]["id"].as_str().unwrap());
    let seq = controller.seq();
    let others = routes().filter(|route| !route.reads() && !route.accepts_rollback_timer);
    for route in others.filter(|route| route.access != Access::Public) {
        let path = timed(&route.path.replace("{t}", "acme").replace(['{', '}'], ""));
        send(admin.request(route.method.clone(), &path)).await.problem(400, "rollback_impossible");
    }
    admin.delete(&timed(&token)).await.problem(400, "rollback_impossible");
    admin.get(&timed(GUEST)).await.problem(400, "query_invalid");
    for value in ["", "0", "-1", "5m", "86401", "1&confirmWithin=2"] {
        let path = format!("{GUEST}?confirmWithin={value}");
        admin.patch(&path, json!({"name": "x"})).await.problem(400, "confirm_within_invalid");
    }
    assert_eq!(controller.seq(), seq, "nothing was written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_policy_test_has_to_hold_after_the_rollback_of_tags() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_devices(&admin).await;
    let tags = timed(&format!("{GUEST}/tags"));
    let written = admin.put(&tags, json!({"tags": ["guest"]})).await.expect(200);
    let policy = json!({
        "rules": [{"name": "dba", "allow": ["all"], "from": ["tag:dba"], "to": ["tag:db"]}],
        "tests": [{"from": ["tag:guest"], "to": ["tag:db"], "ports": ["5432"], "expect": "deny"}],
    });
    admin.put(POLICY, policy.clone()).await.problem(409, "policy_test_fails");
    let confirm = format!("{PENDING}/{}/confirm", written.header("cvlan-pending-change"));
    admin.post(&confirm, json!({})).await.expect(200);

    // The rules' released fields and route serve a timer from the query too.
    let written = admin.put(&timed(POLICY), policy).await.expect(200).json();
    assert_eq!(admin.get(PENDING).await.json()["items"][0]["confirmBy"], written["confirmBy"]);
    admin.post(&format!("{POLICY}/confirm"), json!({"takeBack": true})).await.expect(200);
    assert_eq!(admin.get(PENDING).await.json()["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_neither_sees_nor_confirms_the_change_of_a_role() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for name in ["ann", "bob"] {
        let user = json!({"name": name, "role": "member", "password": PASSWORD});
        admin.post("/tenants/acme/users", user).await.expect(201);
    }
    let path = timed("/tenants/acme/users/ann");
    let promoted = admin.patch(&path, json!({"role": "tenantadmin"})).await.expect(200);
    let id = promoted.header("cvlan-pending-change");
    assert_eq!(admin.get(PENDING).await.json()["items"][0]["changes"][0]["name"], "ann");
    let bob = controller.session("acme", "bob", PASSWORD).await;
    let listed = bob.get(PENDING).await.expect(200).json()["items"][0].clone();
    assert_eq!((&listed["changes"], &listed["actor"]), (&json!([]), &Value::Null));
    bob.post(&format!("{PENDING}/{id}/confirm"), json!({})).await.problem(403, "forbidden");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confirmation_has_to_keep_the_tests_passing_after_the_remaining_rollbacks() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_devices(&admin).await;
    let tags = format!("{GUEST}/tags");
    admin.put(&tags, json!({"tags": ["dba", "vpn", "held"]})).await.expect(200);
    let mut confirmations = Vec::new();
    for remaining in [&["dba", "vpn"][..], &["vpn"], &[]] {
        let written = admin.put(&timed(&tags), json!({"tags": remaining})).await.expect(200);
        confirmations.push(format!("{PENDING}/{}/confirm", written.header("cvlan-pending-change")));
    }
    // The guest reaches the database only with the tags dba and vpn, and without held.
    let policy = json!({
        "rules": [
            {"name": "dba", "allow": ["all"], "from": ["tag:dba"], "to": ["tag:db"]},
            {"name": "held", "deny": ["all"], "from": ["tag:held"], "to": ["tag:db"]},
            {"name": "vpn", "deny": ["all"], "from": ["any"], "except": ["tag:vpn"], "to": ["tag:db"]},
        ],
        "tests": [{"from": ["node:guest"], "to": ["tag:db"], "ports": ["5432"], "expect": "deny"}],
    });
    admin.put(POLICY, policy).await.expect(200);
    admin.post(&confirmations[0], json!({})).await.problem(409, "policy_test_fails");
    for n in [1, 0] {
        admin.post(&confirmations[n], json!({})).await.expect(200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deletion_of_a_user_lists_their_pending_changes() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    add_devices(&admin).await;
    let user = json!({"name": "ann", "role": "member", "password": PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    let ann = controller.session("acme", "ann", PASSWORD).await;
    let written = ann.patch(&timed(GUEST), json!({"status": "disabled"})).await.expect(200);
    let list = admin.get("/tenants/acme/users/ann/consequences").await.expect(200).json();
    assert_eq!(list["items"][0]["kind"], "pending_change");
    assert_eq!(list["items"][0]["id"], written.header("cvlan-pending-change"));
}
