//! Tests which resources outlive a user or an API key, and what lists show about tokens.

use crate::common::{Controller, Machine, PASSWORD, Session, wg_key};
use serde_json::{Value, json};

/// One line for each item: effect, kind, name, remedy.
async fn listed(session: &Session<'_>, path: &str) -> Vec<String> {
    let list = session.get(&format!("{path}/consequences")).await.expect(200).json();
    assert_eq!(list["incomplete"], false);
    let line = |item: &Value| {
        let name = if item["kind"] == "token" { "cvlan" } else { "name" };
        let words = ["effect", "kind", name, "remedy"].map(|field| item[field].as_str().unwrap());
        words.join(" ").trim_end().to_owned()
    };
    list["items"].as_array().unwrap().iter().map(line).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_chain_of_creators_is_followed_through_deleted_links() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let user = |name: &str, role: &str| json!({"name": name, "role": role, "password": PASSWORD});
    for name in ["ada", "bob"] {
        admin.post("/tenants/acme/users", user(name, "readonly")).await.expect(201);
    }
    admin.token(1).await;
    let ci = admin.api_key("", "ci", "superadmin").await;
    let ci_id = ci.get("/me").await.json()["id"].as_str().unwrap().to_owned();
    ci.post("/tenants/acme/users", user("heir", "tenantadmin")).await.expect(201);
    ci.patch("/tenants/acme/users/bob", json!({"role": "member"})).await.expect(200);
    ci.post("/vrouters", json!({"name": "unused"})).await.expect(201);
    ci.vrouter("joined").await;
    let device = json!({"cvlan": "prod", "name": "phone", "wgPublicKey": wg_key()});
    ci.post("/tenants/acme/nodes", device).await.expect(201);
    let device = json!({"cvlan": "prod", "name": "tablet", "wgPublicKey": wg_key()});
    admin.post("/tenants/acme/nodes", device).await.expect(201);
    let tablet = "/tenants/acme/nodes/tablet/config";
    for path in [tablet, "/tenants/acme/nodes/phone/config"] {
        ci.put(path, json!({"wgPublicKey": wg_key()})).await.expect(200);
    }
    // A later file with the same key does not hide the replacement.
    admin.put(tablet, json!({"ipv4Only": true})).await.expect(200);
    let heir = controller.session("acme", "heir", PASSWORD).await;
    let reset = json!({"password": PASSWORD});
    heir.post("/tenants/acme/users/ada/password", reset.clone()).await.expect(204);
    // A change by the account itself does not hide the reset.
    let ada = controller.session("acme", "ada", PASSWORD).await;
    let change = json!({"oldPassword": PASSWORD, "newPassword": "another long password"});
    ada.post("/me/password", change).await.expect(204);
    let next = heir.api_key("acme", "next", "member").await;
    Machine::new("web").register(&controller, &next.token(2).await).await;
    let heir_id = heir.get("/me").await.json()["id"].as_str().unwrap().to_owned();
    let own = listed(&heir, "/tenants/acme/users/heir").await;

    admin.delete("/tenants/acme/users/heir").await.expect(204);
    admin.delete("/api-keys/ci").await.expect(204);
    let path = format!("/api-keys/{ci_id}");
    let wanted = [
        "key_set node tablet disable",
        "outlives api_key next delete",
        "outlives node phone disable",
        "outlives node web disable",
        "outlives token prod delete",
        "outlives vrouter joined",
        "outlives vrouter unused delete",
        "password_set user ada",
        "role_set user bob",
    ];
    assert_eq!(listed(&admin, &path).await, wanted);
    assert_eq!(listed(&admin, &format!("/tenants/acme/users/{heir_id}")).await, own);
    let elsewhere = admin.get(&format!("/tenants/other/users/{heir_id}/consequences")).await;
    elsewhere.problem(404, "user_not_found");
    let elsewhere = admin.get(&format!("/tenants/acme{path}/consequences")).await;
    elsewhere.problem(404, "api_key_not_found");

    admin.post("/tenants/acme/users/ada/password", reset).await.expect(204);
    assert!(!listed(&admin, &path).await.contains(&"password_set user ada".to_owned()));
    admin.put(tablet, json!({"wgPublicKey": wg_key()})).await.expect(200);
    assert!(!listed(&admin, &path).await.contains(&wanted[0].to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cascade_spares_the_successor_of_a_superadmin() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.token(1).await;
    // The deletion of the last superadmin is rejected, so nothing may be revoked before it.
    assert_eq!(listed(&admin, "/users/admin").await, ["outlives token prod"]);

    let user = json!({"name": "alice", "role": "superadmin", "password": PASSWORD});
    admin.post("/users", user).await.expect(201);
    let alice = controller.session("", "alice", PASSWORD).await;
    alice.api_key("", "deploy", "auditor").await;
    let wanted = ["outlives token prod delete", "outlives user alice"];
    assert_eq!(listed(&admin, "/users/admin").await, wanted);
    // The successor keeps her own API key when she deletes her creator.
    assert_eq!(listed(&alice, "/users/admin").await, wanted);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_show_what_a_token_would_do() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.token(1).await;
    for path in ["/vrouters", "/cluster/members"] {
        admin.post(path, json!({"name": "late", "expiresInSeconds": "60"})).await.expect(201);
    }
    assert_eq!(listed(&admin, "/tenants/acme/cvlans/prod").await, ["unusable token prod delete"]);
    admin.delete("/tenants/acme/cvlans/prod").await.expect(204);
    // A new CVLAN of the same name does not revive the token.
    admin.post("/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    let tokens = async |query: &str| {
        admin.get(&format!("/tenants/acme/tokens{query}")).await.expect(200).json()
    };
    let token = tokens("").await["items"][0].clone();
    assert_eq!(token["status"], "cvlan_deleted");
    assert_eq!(tokens(&format!("/{}", token["id"].as_str().unwrap())).await, token);
    assert_eq!(tokens("?status=active").await["items"], json!([]));
    assert_eq!(tokens("?status=cvlan_deleted").await["items"], json!([token]));

    drop(admin);
    let controller = controller.restart_later(60_000).await;
    let admin = controller.admin().await;
    for path in ["/vrouters/late", "/cluster/members/late"] {
        assert_eq!(admin.get(path).await.json()["state"], "expired", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_creator_of_a_token_is_shown_at_once_or_omitted_while_the_view_is_down() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let create_token = async || {
        let body = json!({"cvlan": "prod", "expiresInSeconds": "600"});
        let made = admin.post("/tenants/acme/tokens", body).await.expect(201).json();
        format!("/tenants/acme/tokens/{}", made["token"]["id"].as_str().unwrap())
    };
    assert_eq!(admin.get(&create_token().await).await.json()["createdBy"]["name"], "admin");
    for path in ["/vrouters", "/cluster/members"] {
        admin.post(path, json!({"name": "new"})).await.expect(201);
        assert_eq!(admin.get(&format!("{path}/new")).await.json()["createdBy"]["name"], "admin");
    }
    let views = controller.running.app().views.clone();
    tokio::task::spawn_blocking(move || views.stop()).await.unwrap();
    let path = create_token().await;
    // Each read waits for the view first, so they run concurrently.
    let (token, vrouter, member) = tokio::join!(
        admin.get(&path),
        admin.get("/vrouters/new"),
        admin.get("/cluster/members/new")
    );
    for response in [token, vrouter, member] {
        assert_eq!(response.expect(200).json()["createdBy"], Value::Null);
    }
    admin.delete(&path).await.expect(204);
}
