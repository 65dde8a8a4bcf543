//! Tests the scopes of API keys and trusts.

use crate::account::provider;
use crate::common::{Controller, PASSWORD, Session};
use crate::provisioning::set_up;
use crate::trust::{create, exchange, trust};
use cvlan_testkit::credentials::OfflineIssuer;
use serde_json::{Value, json};

/// Creates a tenantadmin key of `acme`.
pub async fn scoped_key<'c>(creator: &Session<'c>, name: &str, scope: &str) -> Session<'c> {
    let body = json!({"name": name, "role": "tenantadmin", "scopes": [scope]});
    let created = creator.post("/tenants/acme/api-keys", body).await.expect(201).json();
    Session { token: created["secret"].as_str().unwrap().to_owned(), ..creator.clone() }
}

pub fn administrator(name: &str) -> Value {
    json!({"name": name, "role": "tenantadmin", "password": PASSWORD})
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scope_allows_only_its_part_of_the_role() {
    let controller = Controller::new().await;
    let unscoped = set_up(&controller, provider("corp")).await;
    let admin = controller.admin().await;
    admin.post("/tenants/acme/providers", provider("other")).await.expect(201);
    let mut request = trust("ci");
    (request["role"], request["scopes"]) = (json!("tenantadmin"), json!(["network"]));
    let jwt = OfflineIssuer::new(1).mint(create(&admin, request).await);
    let granted = exchange(&controller, "acme", "ci", &jwt).await.expect(200).json();
    let job = Session { token: granted["accessToken"].as_str().unwrap().into(), ..admin.clone() };

    for (name, caller) in [
        ("all", unscoped),
        ("job", job),
        ("network", scoped_key(&admin, "network", "network").await),
        ("users", scoped_key(&admin, "users", "users").await),
        ("corp", scoped_key(&admin, "corp", "provision:corp").await),
    ] {
        for (path, body, allowed) in [
            ("users", None, "all job network users corp"),
            ("nodes", None, "all job network users"),
            ("providers/other/scim/v2/Users", None, "all job network users"),
            ("cvlans", Some(json!({"name": format!("of-{name}")})), "all job network"),
            (
                "domains",
                Some(
                    json!({"cvlan": "of-all", "name": format!("{name}.example"), "servers": ["192.0.2.53"]}),
                ),
                "all job network",
            ),
            ("users", Some(administrator(&format!("of-{name}"))), "all users"),
            ("providers/corp/scim/v2/Users", Some(json!({"userName": name})), "all users corp"),
            ("providers/other/scim/v2/Users", Some(json!({"userName": name})), "all users"),
            ("api-keys", Some(json!({"name": "second", "role": "member"})), ""),
        ] {
            let path = format!("/tenants/acme/{path}");
            let (response, success) = match body {
                Some(body) => (caller.post(&path, body).await, 201),
                None => (caller.get(&path).await, 200),
            };
            let expected = if allowed.contains(name) { success } else { 403 };
            assert_eq!(response.status, expected, "{name}, {path}: {}", response.text);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_and_unknown_scopes_are_rejected() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for scopes in [&[][..], &[""], &["Network"], &["network", "dns"], &["provision:absent"]] {
        let key = json!({"name": "ci", "role": "tenantadmin"});
        for (path, mut body) in [("api-keys", key), ("trusts", trust("ci"))] {
            body["scopes"] = json!(scopes);
            admin.post(&format!("/tenants/acme/{path}"), body).await.problem(400, "scope_invalid");
        }
    }
}
