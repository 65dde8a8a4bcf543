//! Tests that an erasure reaches every controller.

use crate::common::Cluster;
use cvlan_runtime::base::clock::now_ms;
use cvlan_testkit::{FlowReporter, flow_batch, flow_record, until, until_true};
use reqwest::Method;
use serde_json::json;

const PASSWORD: &str = "a password of some length";

/// Waits until each voter lists this many flows, and this many logins of ann.
async fn until_listed(cluster: &Cluster, flows: usize, logins: usize) {
    for at in 0..3 {
        for (path, count) in [("/tenants/acme/flows", flows), ("/log/logins?user=ann", logins)] {
            until(&format!("member {at} lists {count} at {path}"), async || {
                let list = cluster.get(at, path).await.expect(200).body;
                let found = list["items"].as_array().unwrap().len();
                if found == count { Ok(()) } else { Err(list.to_string()) }
            })
            .await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_voter_that_was_down_erases_on_its_return_and_nothing_comes_back_in_soak() {
    let mut cluster = Cluster::three().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster.post(0, "/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    let token = json!({"cvlan": "prod", "maxUses": 3, "expiresInSeconds": 3600});
    let token = cluster.post(0, "/tenants/acme/tokens", token).await.expect(201).body;
    let token = token["secret"].as_str().unwrap();
    let laptop = FlowReporter::enrol(&cluster.members[0], token, "laptop").await;
    let web = FlowReporter::enrol(&cluster.members[0], token, "web").await;
    let db = FlowReporter::enrol(&cluster.members[0], token, "db").await;
    let ann = json!({"name": "ann", "role": "basic", "password": PASSWORD});
    let ann = cluster.post(0, "/tenants/acme/users", ann).await.expect(201).body;
    for (path, body) in [
        ("/tenants/acme/nodes/laptop", json!({"owner": ann["id"]})),
        ("/tenants/acme/cvlans/prod", json!({"flowLogs": "on"})),
    ] {
        cluster.write(0, Method::PATCH, path, body).await.expect(200);
    }

    let login = json!({"tenant": "acme", "name": "ann", "password": PASSWORD});
    cluster.get(2, "/tenants/acme/users/ann").await.expect(200);
    cluster.login(2, &login).await.expect(200);
    let mut batch = flow_batch(vec![flow_record(laptop.end(), db.end(), 22)]);
    db.send(&cluster.members[0], &batch).await;
    until_listed(&cluster, 1, 1).await;
    until_true("the flow's second is over", || now_ms() / 1000 > batch.sent_ms / 1000).await;

    cluster.members[2].kill();
    cluster.delete(0, "/tenants/acme/users/ann").await.expect(204);
    cluster.delete(0, "/tenants/acme/users/ann/records").await.expect(204);
    cluster.members[2].start_again();
    until_listed(&cluster, 0, 0).await;

    // The two later flows show that each voter has fetched everything before them.
    batch.reports[0].records[0].connections = 2;
    batch.sent_ms = now_ms();
    db.send(&cluster.members[2], &batch).await;
    let later = [80, 443].map(|port| flow_record(web.end(), db.end(), port));
    db.report(&cluster.members[2], later.into()).await;
    until_listed(&cluster, 2, 0).await;
}
