//! Tests a change that is awaiting confirmation when the leader is lost.

use crate::common::Cluster;
use crate::life::{node, prod};
use cvlan_testkit::until;
use reqwest::Method;
use serde_json::json;

const NODE: &str = "/tenants/acme/nodes/n1";
/// Long enough for the second edit and for the loss of the leader.
const CONFIRM_WITHIN_S: u64 = 4;

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_rolls_back_once_and_leaves_another_field_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    let leader = cluster.leader().await;
    let others = [1, 2].map(|offset| (leader + offset) % 3);
    cluster.post(leader, "/tenants/acme/nodes", node(1)).await.expect(201);
    let timed = format!("{NODE}?confirmWithin={CONFIRM_WITHIN_S}");
    cluster
        .write(others[0], Method::PATCH, &timed, json!({"status": "disabled"}))
        .await
        .expect(200);
    cluster.write(others[1], Method::PATCH, NODE, json!({"description": "kept"})).await.expect(200);
    cluster.members[leader].kill();

    for at in others {
        let check = async || match cluster.get(at, NODE).await.expect(200).body {
            node if node["status"] == "active" => Ok(node),
            node => Err(node.to_string()),
        };
        assert_eq!(until("the rollback", check).await["description"], "kept");
        let request = cluster.request(at, Method::GET, "/log/events?limit=1000");
        let events = crate::common::send(request.header("accept", "application/json")).await;
        let events = events.expect(200).body;
        let events = events["items"].as_array().unwrap().iter();
        assert_eq!(events.filter(|event| event["change"]["rolledBack"].is_object()).count(), 1);
        let pending = cluster.get(at, "/tenants/acme/pending-changes").await.expect(200).body;
        assert_eq!(pending["items"], json!([]));
    }
}
