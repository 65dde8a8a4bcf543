//! Tests the role helpdesk through the API: the actions that it is offered, its review as a leaver, and the warnings about roles.

use crate::account::provider;
use crate::common::{Controller, Machine, PASSWORD};
use serde_json::json;

const USERS: &str = "/tenants/acme/users";
const WARNINGS: &str = "/tenants/acme/access-warnings";

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_and_an_ssh_rule_exclude_each_other() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let mut ids = vec![admin.get("/me").await.json()["id"].clone(), json!("no id")];
    for (name, role) in [("desk", "helpdesk"), ("ann", "basic")] {
        let user = json!({"name": name, "role": role, "password": PASSWORD});
        let created = admin.post(USERS, user).await.expect(201).json();
        ids.extend((name == "ann").then(|| created["id"].clone()));
    }
    let desk = controller.session("acme", "desk", PASSWORD).await;
    let key = admin.api_key("acme", "tickets", "helpdesk").await;
    let reset = &format!("{USERS}/ann/password");
    let password = json!({"password": PASSWORD});

    desk.post(&format!("{USERS}/desk/password"), password.clone()).await.problem(403, "forbidden");
    key.post(reset, password.clone()).await.problem(403, "forbidden");
    desk.post(reset, password.clone()).await.expect(204);

    let rule = json!({"name": "shell", "as": ["root"], "from": ["user:ann"], "to": ["tag:db"]});
    let edit = json!({"setSsh": {"items": [rule]}});
    admin.patch("/tenants/acme/policy", edit.clone()).await.problem(409, "password_known");
    admin.post(reset, password.clone()).await.expect(204);
    admin.patch("/tenants/acme/policy", edit).await.expect(200);
    desk.post(reset, password).await.problem(403, "ssh_admin_required");

    let offered =
        desk.post("/tenants/acme/helpdesk-actions", json!({"ids": ids})).await.expect(200).json();
    assert_eq!(offered["items"].as_array().unwrap().len(), 1, "only ann is in the tenant");
    assert_eq!(
        offered["items"][0]["actions"],
        json!(["disable", "enable", "logout", "reset_totp"])
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leavers_review_names_the_machines_added_with_a_known_password() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.patch("/tenants/acme/cvlans/prod", json!({"selfService": true})).await.expect(200);
    for (name, role) in [("desk", "helpdesk"), ("ann", "basic")] {
        let user = json!({"name": name, "role": role, "password": PASSWORD});
        admin.post(USERS, user).await.expect(201);
    }
    let desk = controller.session("acme", "desk", PASSWORD).await;
    let reset = &format!("{USERS}/ann/password");
    let add_as_ann = async |name: &str| {
        let ann = controller.session("acme", "ann", PASSWORD).await;
        let machine = Machine::new(name);
        let request = json!({"wgPublicKey": machine.wg_public_key()});
        let joined = ann.post("/me/join", request).await.expect(200).json();
        machine.register(&controller, joined["token"].as_str().unwrap()).await;
    };
    let review = async || {
        let list = admin.get(&format!("{USERS}/desk/consequences")).await.expect(200).json();
        let items = list["items"].as_array().unwrap().iter();
        let known = items.filter(|it| it["effect"] == "password_known" && it["kind"] == "node");
        Vec::from_iter(known.map(|it| {
            assert_eq!(it["remedy"], "", "only the user knows whose machine it is");
            it["name"].as_str().unwrap().to_owned()
        }))
    };

    add_as_ann("before").await;
    desk.post(reset, json!({"password": PASSWORD})).await.expect(204);
    add_as_ann("during").await;
    admin.post(reset, json!({"password": PASSWORD})).await.expect(204);
    add_as_ann("after").await;
    admin.patch(&format!("{USERS}/desk"), json!({"disabled": true})).await.expect(200);
    assert_eq!(review().await, ["during"]);

    admin.patch("/tenants/acme/nodes/during", json!({"status": "disabled"})).await.expect(200);
    assert!(review().await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_default_role_above_basic_gets_a_warning() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants/acme/providers", provider("corp")).await.expect(201);
    assert_eq!(admin.get(WARNINGS).await.json()["items"], json!([]));

    let raised = admin
        .patch("/tenants/acme/providers/corp", json!({"defaultRole": "member"}))
        .await
        .expect(200);
    assert!(raised.header("cvlan-notice").contains("access rules"));
    assert_eq!(admin.get(WARNINGS).await.json()["items"][0]["code"], "default_role");
}
