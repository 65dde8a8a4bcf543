//! Tests the replication of flows.

use crate::common::{Cluster, Member, free_ports};
use cvlan_proto::Message;
use cvlan_testkit::{FlowReporter, flow_batch, flow_record, until};
use reqwest::Method;
use serde_json::json;

const LEARNER: usize = 3;

async fn until_counted(cluster: &Cluster, at: usize, connections: &str) {
    until(&format!("member {at} has {connections} connections"), async || {
        let list = cluster.get(at, "/tenants/acme/flows?to=db").await.expect(200).body;
        if list["items"][0]["connections"] == connections { Ok(()) } else { Err(list.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_acknowledged_batch_survives_its_controller_and_counts_once_in_soak() {
    let mut cluster = Cluster::three().await;
    let token = cluster.admit(0, "m4").await;
    cluster.members.push(Member::start(cluster.dir("m4"), free_ports(), Some(&token)));
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster.post(0, "/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    let token = cluster
        .post(
            0,
            "/tenants/acme/tokens",
            json!({"cvlan": "prod", "maxUses": 2, "expiresInSeconds": 3600}),
        )
        .await;
    let token = token.expect(201).body["secret"].as_str().unwrap().to_owned();
    let web = FlowReporter::enrol(&cluster.members[0], &token, "web").await;
    let db = FlowReporter::enrol(&cluster.members[0], &token, "db").await;
    let on = json!({"flowLogs": "on"});
    cluster.write(0, Method::PATCH, "/tenants/acme/cvlans/prod", on).await.expect(200);

    let mut batch = flow_batch(vec![flow_record(web.end(), db.end(), 5432)]);
    web.send(&cluster.members[0], &batch).await;
    cluster.members[0].kill();
    for at in 1..=LEARNER {
        until_counted(&cluster, at, "1").await;
    }

    web.send(&cluster.members[1], &batch).await;
    batch.reports[0].records[0].connections = 5;
    web.send(&cluster.members[LEARNER], &batch).await;
    cluster.members[LEARNER].kill();
    until_counted(&cluster, 2, "5").await;

    cluster.members[1].kill();
    batch.reports[0].records[0].connections = 6;
    let (status, _) = web.post(&cluster.members[2], batch.encode_to_vec()).await;
    assert_eq!(status, 503, "one voter of three cannot acknowledge");

    std::fs::remove_dir_all(cluster.members[0].dir.join("observations")).unwrap();
    cluster.members[0].start_again();
    web.send(&cluster.members[2], &batch).await;
    until_counted(&cluster, 0, "6").await;
}
