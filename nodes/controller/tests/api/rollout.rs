//! Rollouts over HTTP. `cli/tests/cvlanctl/rollout.rs` covers failures and a change of leader.

use crate::common::{Controller, Machine, options, send};
use cvlan_controller::process::start::Options;
use cvlan_core::id::NodeId;
use cvlan_core::node::NodeCommand;
use cvlan_core::{Command, Meta};
use cvlan_proto::v1;
use cvlan_testkit::until;
use reqwest::Method;
use serde_json::{Value, json};

const ROLLOUTS: &str = "/tenants/acme/rollouts";

#[tokio::test(flavor = "multi_thread")]
async fn a_rollout_advances_is_idempotent_and_stays_in_its_tenant() {
    let controller =
        Controller::with(|dir| Options { install_dir: dir.to_owned(), ..options(dir) }).await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "globex"})).await.expect(201);
    let until_field = async |path: &str, pointer: &str, expected: Value| {
        until(&format!("{path}{pointer} is {expected}"), async || {
            let found = admin.get(path).await.json();
            (found.pointer(pointer) == Some(&expected)).then_some(()).ok_or(found.to_string())
        })
        .await;
    };
    let (token, mut streams) = (admin.token(2).await, Vec::new());
    for name in ["a", "b"] {
        let machine = Machine::new(name);
        let given = machine.register(&controller, &token).await;
        let mut stream = machine.sync(&controller, &given.certificate).await.unwrap();
        stream.hello("").await;
        streams.push(stream);
        until_field(&format!("/tenants/acme/nodes/{name}"), "/online", json!(true)).await;
    }
    let body = json!({"nodes": ["a", "b"]});
    admin.post(ROLLOUTS, body.clone()).await.problem(409, "no_packages");
    std::fs::write(controller.running.app().site.install.join("version"), "2\n").unwrap();
    let other_version = json!({"nodes": ["a"], "version": "3"});
    admin.post(ROLLOUTS, other_version).await.problem(409, "version_missing");

    let script = admin.api_key("acme", "ci", "member").await;
    let keyed = |path: &str, key: &str| {
        script.request(Method::POST, path).header("idempotency-key", key.to_owned())
    };
    let created = send(keyed(ROLLOUTS, "create").json(&body)).await.expect(201).json();
    assert_eq!((&created["version"], &created["createdBy"]["name"]), (&json!("2"), &json!("ci")));
    let id = created["id"].as_str().unwrap();
    let path = format!("{ROLLOUTS}/{id}");
    until_field(&path, "/nodes/0/state", json!("updating")).await;
    assert_eq!(send(keyed(ROLLOUTS, "create").json(&body)).await.expect(201).json(), created);
    admin.post(ROLLOUTS, body).await.problem(409, "rollout_running");

    let (foreign, canary) =
        (format!("/tenants/globex/rollouts/{id}"), &created["nodes"][0]["nodeId"]);
    admin.get(&foreign).await.problem(404, "rollout_not_found");
    let foreign_cancel = admin.request(Method::POST, &format!("{foreign}/cancel"));
    send(foreign_cancel).await.problem(404, "rollout_not_found");
    let foreign_node = admin.post("/tenants/globex/rollouts", json!({"nodes": [canary]})).await;
    foreign_node.problem(404, "node_not_found");
    assert_eq!(admin.get("/tenants/globex/rollouts").await.json()["items"], json!([]));

    // The agent's own report of its version would be rate-limited for ten seconds.
    let app = controller.running.app();
    let about = NodeCommand::About {
        tenant: app.log.head().state.slugs["acme"],
        id: NodeId::of(canary.as_str().unwrap()),
        about: v1::NodeAbout { agent_version: "2".into(), ..Default::default() },
    };
    app.command(Meta::default(), Command::Node(about)).await.unwrap();
    until_field("/tenants/acme/nodes/b", "/upgradeTo", json!("2")).await;

    let cancel = format!("{path}/cancel");
    let cancelled = send(keyed(&cancel, "cancel")).await.expect(200).json();
    assert_eq!(cancelled["state"], "cancelled");
    let counts = json!({"pending": 0, "updating": 0, "updated": 1, "failed": 0, "skipped": 1});
    assert_eq!(admin.get(ROLLOUTS).await.json()["items"][0]["counts"], counts);
    assert_eq!(send(keyed(&cancel, "cancel")).await.expect(200).json(), cancelled);
    send(keyed(&cancel, "another")).await.problem(409, "rollout_finished");

    let events = admin.get("/log/events?noun=rollout").await.expect(200).text;
    let events: Vec<serde_json::Value> =
        events.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let by_script = events.iter().filter(|e| e["actor"]["name"] == "ci");
    let verbs: Vec<_> = by_script.flat_map(|e| e["rollout"].as_object().unwrap().keys()).collect();
    assert_eq!(verbs, ["created", "progressed", "progressed", "finished"]);
}
