//! Tests the erasure of the flows and logins of deleted users and tenants.

use crate::common::{Controller, PASSWORD, Session};
use crate::logins::totals;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::service::observations::subjects;
use cvlan_testkit::{FlowReporter, flow_record, until, until_true};
use serde_json::json;

const USERS: &str = "/tenants/acme/users";

/// Returns the id of a new user who has logged in.
async fn hire(admin: &Session<'_>, name: &str) -> String {
    let user = json!({"name": name, "role": "basic", "password": PASSWORD});
    let user = admin.post(USERS, user).await.expect(201).json();
    admin.controller.login("acme", name, PASSWORD).await.expect(200);
    user["id"].as_str().unwrap().to_owned()
}

/// The user of each login that a superadmin sees under the name acme.
async fn login_users(admin: &Session<'_>) -> Vec<String> {
    let user = |row: &String| Some(row.strip_prefix("acme,")?.split_once(',')?.0.to_owned());
    totals(admin, "").await.iter().filter_map(user).collect()
}

async fn ports(admin: &Session<'_>) -> Vec<String> {
    let list = admin.get("/tenants/acme/flows").await.expect(200).json();
    let items = list["items"].as_array().unwrap().iter();
    let mut ports = Vec::from_iter(items.map(|it| it["port"].as_str().unwrap().to_owned()));
    ports.sort();
    ports
}

/// A response does not wait for a slow erasure.
async fn until_listed(list: impl AsyncFn() -> Vec<String>, expected: &[&str]) {
    until("the records are erased", async || {
        let found = list().await;
        if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

/// The times of a flow are whole seconds.
async fn until_next_second() {
    let second = now_ms() / 1000;
    until_true("the next second begins", || now_ms() / 1000 > second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_erasure_spares_the_next_owner_of_the_laptop_and_of_the_name() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(2).await;
    let laptop = FlowReporter::enrol(&controller, &token, "laptop").await;
    let db = FlowReporter::enrol(&controller, &token, "db").await;
    admin.patch("/tenants/acme/cvlans/prod", json!({"flowLogs": "on"})).await.expect(200);
    let (ann, bob) = (hire(&admin, "ann").await, hire(&admin, "bob").await);
    for (owner, port) in [(&ann, 22), (&bob, 443)] {
        admin.patch("/tenants/acme/nodes/laptop", json!({"owner": owner})).await.expect(200);
        subjects::await_current(controller.running.app()).await.unwrap();
        until_next_second().await;
        db.report(&controller, vec![flow_record(laptop.end(), db.end(), port)]).await;
        until_next_second().await;
    }

    let records = |user: &str| format!("{USERS}/{user}/records");
    admin.delete(&records("ann")).await.problem(409, "user_not_deleted");
    admin.delete(&records("anne")).await.problem(404, "user_not_found");
    admin.delete(&format!("{USERS}/ann")).await.expect(204);
    let namesake = hire(&admin, "ann").await;
    let refusal = admin.delete(&records("ann")).await.problem(409, "user_ambiguous").text;
    assert!(refusal.contains(&ann) && !refusal.contains(&namesake), "{refusal}");
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    for id in [&ann, &bob] {
        let path = format!("/tenants/other/users/{id}/records");
        admin.delete(&path).await.problem(404, "user_not_found");
    }
    assert_eq!(ports(&admin).await, ["tcp/22", "tcp/443"]);

    for _ in 0..2 {
        admin.delete(&records(&ann)).await.expect(204);
        until_listed(async || ports(&admin).await, &["tcp/443"]).await;
    }
    for (id, logins) in [(&ann, 0), (&bob, 1), (&namesake, 1)] {
        assert_eq!(totals(&admin, &format!("user={id}")).await.len(), logins);
    }
    let events = admin.get("/log/events?from=1").await.expect(200).text;
    let erased = json!({"erased": {"userId": ann}}).to_string();
    assert_eq!(events.matches(&erased).count(), 1, "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_logins_of_a_tenant_go_with_it_and_its_successor_has_its_own() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    for name in ["ann", "bob"] {
        admin.post("/tenants", json!({"slug": "acme"})).await.expect(201);
        hire(&admin, name).await;
        // A refusal waits in the backlog.
        controller.login("acme", name, "wrong").await.expect(401);
        admin.delete(&format!("{USERS}/{name}")).await.expect(204);
        assert_eq!(login_users(&admin).await, [name, name]);

        admin.delete("/tenants/acme").await.expect(204);
        until_listed(async || login_users(&admin).await, &[]).await;
    }

    let controller = controller.restart().await;
    assert!(login_users(&controller.admin().await).await.is_empty());
}
