//! Tests a leader that was deposed while paused, and one that is partitioned.

use crate::common::{Cluster, send, with_idempotency_key};
use reqwest::Method;
use rustix::process::Signal;
use serde_json::json;
use std::time::Duration;

const WG_KEYS: [&str; 2] = [
    "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=",
    "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=",
];

#[tokio::test(flavor = "multi_thread")]
async fn deposed_leader_does_not_resolve_names_in_stale_state() {
    let mut cluster = Cluster::three().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster.post(0, "/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    let node = |name: &str, key: usize| json!({"cvlan": "prod", "name": name, "wgPublicKey": WG_KEYS[key]});
    cluster.post(0, "/tenants/acme/nodes", node("x", 0)).await.expect(201);
    let leader = cluster.leader().await;
    let other = (0..3).find(|at| *at != leader).unwrap();
    // Open a connection first, so that the request is waiting when the leader resumes.
    cluster.get(leader, "/tenants/acme/nodes/x").await.expect(200);
    cluster.members[leader].pause();

    // Through another member, rename `x` to `y` and create a new `x`.
    let path = "/tenants/acme/nodes/x";
    cluster.write(other, Method::PATCH, path, json!({"name": "y"})).await.expect(200);
    cluster.post(other, "/tenants/acme/nodes", node("x", 1)).await.expect(201);
    let delete = send(with_idempotency_key(cluster.request(leader, Method::DELETE, path)));
    let go_on = async {
        // Real time: lets the request arrive first. Its result must be the same in either order.
        tokio::time::sleep(Duration::from_millis(300)).await;
        cluster.members[leader].signal(Signal::CONT);
    };
    let (deleted, ()) = tokio::join!(delete, go_on);
    deleted.expect(204);
    let status = async |name: &str| {
        let path = format!("/tenants/acme/nodes/{name}?consistency=linearizable");
        cluster.get(other, &path).await.status
    };
    assert_eq!((status("x").await, status("y").await), (404, 200));

    // A partitioned leader rejects nothing based on its own, possibly stale, state.
    let leader = cluster.leader().await;
    let others = (0..3).filter(|at| *at != leader);
    others.clone().for_each(|at| cluster.members[at].pause());
    let unknown =
        cluster.send_request(leader, Method::DELETE, "/tenants/acme/nodes/none", None).await;
    others.for_each(|at| cluster.members[at].signal(Signal::CONT));
    let unknown = unknown.unwrap();
    assert_eq!((unknown.status, unknown.body["code"].as_str()), (503, Some("no_leader")));
}
