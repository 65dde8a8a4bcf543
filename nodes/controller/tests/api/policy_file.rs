//! Tests requests that replace the whole policy: their size, their rollback, and clients of earlier
//! versions.

use crate::common::{Controller, PASSWORD, Session, send, wg_key};
use cvlan_testkit::wg_key_of;
use reqwest::Method;
use serde_json::{Value, json};

const POLICY: &str = "/tenants/acme/policy";
const NODES: &str = "/tenants/acme/nodes";

fn device(name: &str, tags: &[&str]) -> Value {
    json!({"cvlan": "prod", "name": name, "wgPublicKey": wg_key(), "tags": tags})
}

/// `from` may reach the database, and a test forbids that for guests.
fn guarded(from: &[&str]) -> Value {
    json!({
        "rules": [{"name": "dba", "allow": ["all"], "from": from, "to": ["tag:db"]}],
        "tests": [{"from": ["tag:guest"], "to": ["tag:db"], "ports": ["5432"], "expect": "deny"}],
    })
}

async fn dry_run(admin: &Session<'_>, items: &[Value], in_batches: bool) -> (u16, String) {
    let body = json!({"items": items, "dryRun": true, "inBatches": in_batches});
    let request = admin.request(Method::POST, &format!("{NODES}:bulk"));
    let key = format!("dry-{}", wg_key().replace(['+', '/', '='], ""));
    let response = send(request.header("idempotency-key", key).json(&body)).await;
    (response.status, response.text)
}

#[tokio::test(flavor = "multi_thread")]
async fn edits_are_tested_against_the_policy_that_a_rollback_restores() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for name in ["db", "guest"] {
        admin.post(NODES, device(name, &[name])).await.expect(201);
    }
    admin.post("/tenants/acme/groups", json!({"name": "ops"})).await.expect(201);
    admin.put(POLICY, guarded(&["tag:dba", "group:ops"])).await.expect(200);
    // The unconfirmed policy has no tests of its own.
    admin.put(POLICY, json!({"rules": [], "confirmWithinSeconds": "3600"})).await.expect(200);

    let controller = controller.restart().await;
    let admin = controller.admin().await;
    let (tags, both) = (format!("{NODES}/guest/tags"), ["guest", "dba"]);
    for response in [
        admin.put(&tags, json!({"tags": both})).await,
        admin.patch("/tenants/acme/groups/ops", json!({"addNodes": ["guest"]})).await,
        admin.post(NODES, device("new", &both)).await,
        admin
            .post(
                &format!("{NODES}:bulk"),
                json!({"items": [device("new", &both)], "dryRun": true}),
            )
            .await,
    ] {
        let refusal = response.problem(409, "policy_test_fails").text;
        assert!(refusal.contains("if it were rolled back, test 1 of 1"), "{refusal}");
    }
    admin.put(&tags, json!({"tags": ["guest", "eu"]})).await.expect(200);
    admin.post(&format!("{POLICY}/confirm"), json!({})).await.expect(200);
    admin.put(&tags, json!({"tags": both})).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dry_run_of_several_batches_checks_them_together() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.post("/tenants", json!({"slug": "acme"})).await.expect(201);
    let cvlan = json!({"name": "prod", "ipv4Cidr": "10.64.0.0/20"});
    admin.post("/tenants/acme/cvlans", cvlan).await.expect(201);
    admin.put(POLICY, guarded(&["tag:dba"])).await.expect(200);
    let seq = controller.seq();
    let filler = |n| json!({"cvlan": "prod", "name": format!("d{n}"), "wgPublicKey": wg_key_of(n)});
    let mut items: Vec<Value> = (0..=1000).map(filler).collect();
    items[0] = device("db", &["db"]);
    for (last, in_batches, status, part) in [
        (device("guest", &["guest"]), true, 200, ""),
        (device("guest", &["guest"]), false, 400, "devices_count"),
        (device("guest", &["guest", "dba"]), true, 409, "policy_test_fails"),
        (device("db", &[]), true, 409, "device 1001 of 1001: "),
    ] {
        items[1000] = last;
        let found = dry_run(&admin, &items, in_batches).await;
        assert!(found.0 == status && found.1.contains(part), "{part}: {found:?}");
    }
    assert_eq!(controller.seq(), seq, "nothing was written");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_above_the_usual_body_limit_is_previewed_applied_and_restored_in_soak() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let from = vec![format!("tag:{}", "t".repeat(63)); 100];
    let rules = |count: usize| {
        let rule =
            |n| json!({"name": format!("r{n}"), "deny": ["22"], "from": from, "to": ["any"]});
        json!({"rules": (0..count).map(rule).collect::<Vec<_>>()})
    };
    admin.post(&format!("{POLICY}/preview"), rules(440)).await.expect(200);
    admin.put(POLICY, rules(440)).await.expect(200);
    admin.put(POLICY, json!({"rules": [], "confirmWithinSeconds": "3600"})).await.expect(200);
    let restored = admin.post(&format!("{POLICY}/confirm"), json!({"takeBack": true})).await;
    assert_eq!(restored.expect(200).json()["rules"].as_array().unwrap().len(), 440);

    let refusal = admin.put(POLICY, rules(460)).await.problem(400, "policy_invalid").text;
    assert!(refusal.contains("the limit is 3072 KiB"), "{refusal}");
    let empty = json!({"rules": vec![json!({}); 400_000]});
    admin.put(POLICY, empty).await.problem(413, "body_too_large");
}

#[tokio::test(flavor = "multi_thread")]
async fn earlier_cvlanctl_gets_no_unknown_field_and_keeps_the_subnets() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let subnets = json!({"items": [{"name": "lan", "prefixes": ["192.168.1.0/24"]}]});
    let rule = json!({"name": "a", "allow": ["all"], "from": ["any"], "to": ["subnet:lan"]});
    let tags = json!({"items": [{"name": "db", "owners": ["any"]}]});
    let policy =
        json!({"rules": [rule], "subnets": subnets, "routers": "separate", "tagOwners": tags});
    admin.put(POLICY, policy).await.expect(200);

    let earlier = |method| admin.request(method, POLICY).header("user-agent", "cvlanctl/0.2.0");
    let mut shown = send(earlier(Method::GET)).await.expect(200).json();
    assert!(shown.get("subnets").is_none() && shown.get("routers").is_none(), "{shown}");
    assert!(shown.get("tagOwners").is_none(), "{shown}");
    shown["rules"][0]["name"] = json!("b");
    send(earlier(Method::PUT).json(&json!({"rules": shown["rules"]}))).await.expect(200);
    let kept = send(earlier(Method::GET).header("cvlan-features", "subnets")).await.json();
    assert_eq!((&kept["subnets"], &kept["routers"]), (&subnets, &json!("separate")));
    assert_eq!((&kept["rules"][0]["name"], &kept["tagOwners"]), (&json!("b"), &tags));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_conversion_shows_users_only_to_a_role_that_may_list_them() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let member = admin.api_key("acme", "ci", "member").await;

    let path = format!("{POLICY}/convert");
    member.post(&path, json!({"text": "{}"})).await.expect(200);
    member.post(&path, json!({"text": "{}", "users": true})).await.problem(403, "forbidden");
    member.post(&path, json!({"text": "{"})).await.problem(400, "policy_file_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_superadmin_converts_a_file_above_the_limits_of_tenants() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let user = json!({"name": "ann", "role": "tenantadmin", "password": PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    let ann = controller.session("acme", "ann", PASSWORD).await;

    let acls = vec![json!({"src": ["tag:web"], "dst": ["tag:db:5432"]}); 5_000];
    let many_values = json!({"acls": acls}).to_string();
    let many_bytes = format!("{many_values}/*{}*/", " ".repeat(1 << 20));
    let path = format!("{POLICY}/convert");
    for text in [many_values, many_bytes] {
        let body = json!({"text": text});
        let refusal = ann.post(&path, body.clone()).await.problem(400, "policy_file_invalid");
        assert!(refusal.text.contains("ask a superadmin"), "{}", refusal.text);
        let conversion = admin.post(&path, body).await.expect(200).json();
        assert_eq!(conversion["settings"]["policy"]["rules"].as_array().unwrap().len(), 5_000);
    }
}
