//! Tests custom records and split DNS domains: roles, paging, and what machines receive.

use crate::common::{Controller, Machine};
use serde_json::{Value, json};

const NAMES: &str = "/tenants/acme/names";
const DOMAINS: &str = "/tenants/acme/domains";

fn record(name: &str, to: &str) -> Value {
    json!({"cvlan": "prod", "name": name, "to": [to]})
}

#[tokio::test(flavor = "multi_thread")]
async fn the_role_member_changes_only_names_in_the_zone() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let member = admin.api_key("acme", "ci", "member").await;
    for name in ["wiki", "*.apps", "a.b.prod.internal"] {
        member.post(NAMES, record(name, "192.0.2.1")).await.expect(201);
    }
    let outside = record("wiki.corp.example", "192.0.2.1");
    let domain = json!({"cvlan": "prod", "name": "corp.example", "servers": ["192.0.2.53"]});
    for (path, body) in [(NAMES, outside), (DOMAINS, domain)] {
        member.post(path, body.clone()).await.expect(403);
        let path = format!("{path}/{}", body["name"].as_str().unwrap());
        admin.get(&path).await.expect(404);
        admin.post(path.rsplit_once('/').unwrap().0, body).await.expect(201);
        member.get(&path).await.expect(200);
        member.patch(&path, json!({"description": "mine"})).await.expect(403);
        member.delete(&path).await.expect(403);
    }
    // A route reaches only its own kind.
    let id = admin.get(&format!("{DOMAINS}/corp.example")).await.json()["id"].clone();
    let path = format!("{NAMES}/{}", id.as_str().unwrap());
    admin.delete(&path).await.problem(404, "name_not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_are_complete_while_records_are_deleted() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for name in ["c", "a", "b"] {
        admin.post(NAMES, record(name, "192.0.2.1")).await.expect(201);
    }
    let first = admin.get(&format!("{NAMES}?limit=2")).await.expect(200).json();
    assert_eq!(first["items"][1]["name"], "b.prod.internal");
    admin.delete(&format!("{NAMES}/B.prod.internal.")).await.expect(204);
    let cursor = first["nextCursor"].as_str().unwrap();
    let second = admin.get(&format!("{NAMES}?limit=1&cursor={cursor}")).await.expect(200).json();
    assert_eq!(second["items"][0]["name"], "c.prod.internal");
    assert_eq!(second["nextCursor"].as_str().unwrap_or_default(), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_catches_up_on_records_after_a_restart_of_the_controller() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let machine = Machine::new("web");
    let given = machine.register(&controller, &admin.token(1).await).await;
    let old = admin.post(NAMES, record("old", "192.0.2.1")).await.expect(201).json();
    let mut stream = machine.sync(&controller, &given.certificate).await.unwrap();
    stream.hello_with_features("", &["names"]).await;
    let map = stream.map().await;
    assert_eq!(map.names.unwrap().upserts[0].name, "old.prod.internal");
    drop(stream);

    admin.delete(&format!("{NAMES}/old")).await.expect(204);
    admin.post(NAMES, record("wiki", "web")).await.expect(201);
    let controller = controller.restart().await;
    let mut stream = machine.sync(&controller, &given.certificate).await.unwrap();
    stream.hello_with_features(&map.checkpoint, &["names"]).await;
    let names = stream.delta().await.names.unwrap();
    assert_eq!(names.removed, [old["id"].as_str().unwrap()]);
    assert_eq!(names.upserts[0].nodes, [given.node_id]);
}
