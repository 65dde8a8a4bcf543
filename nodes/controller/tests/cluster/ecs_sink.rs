//! Tests that the ECS sink of each voter sums to the traffic.

use crate::common::Cluster;
use cvlan_proto::v1;
use cvlan_testkit::{FlowReporter, flow_batch, flow_record, until};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// Returns the lines by id, once they sum to this many connections.
async fn until_summed(file: &Path, connections: u64) -> BTreeMap<String, Value> {
    until(&format!("{} has {connections} connections", file.display()), async || {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let mut lines = BTreeMap::<String, Value>::new();
        for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let line: Value = serde_json::from_str(line).unwrap();
            let id = line["event"]["id"].as_str().unwrap().to_owned();
            assert_eq!(*lines.entry(id).or_insert_with(|| line.clone()), line);
        }
        let sums = ["/cvlan/connections", "/source/bytes"]
            .map(|field| lines.values().filter_map(|it| it.pointer(field)?.as_u64()).sum::<u64>());
        if sums == [connections, connections * 1000] { Ok(lines) } else { Err(text) }
    })
    .await
}

fn grown(batch: &v1::FlowBatch, connections: u64) -> v1::FlowBatch {
    let mut batch = batch.clone();
    let record = &mut batch.reports[0].records[0];
    record.connections = connections;
    record.bytes_sent = connections * 1000;
    batch
}

#[tokio::test(flavor = "multi_thread")]
async fn each_voters_lines_sum_to_the_traffic_across_a_crash_in_soak() {
    let mut cluster = Cluster::three().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster.post(0, "/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    let token = json!({"cvlan": "prod", "maxUses": 2, "expiresInSeconds": 3600});
    let token = cluster.post(0, "/tenants/acme/tokens", token).await;
    let token = token.expect(201).body["secret"].as_str().unwrap().to_owned();
    let web = FlowReporter::enrol(&cluster.members[0], &token, "web").await;
    let db = FlowReporter::enrol(&cluster.members[0], &token, "db").await;
    let on = json!({"flowLogs": "on"});
    cluster.write(0, Method::PATCH, "/tenants/acme/cvlans/prod", on).await.expect(200);
    let files = ["a.ndjson", "b.ndjson", "c.ndjson"].map(|name| cluster.dir(name));
    for (member, file) in cluster.members.iter_mut().zip(&files) {
        member.restart(&["--sink", &format!("ecs+flows+file:{}", file.display())]).await;
    }

    let batch = flow_batch(vec![flow_record(web.end(), db.end(), 5432)]);
    web.send(&cluster.members[0], &grown(&batch, 3)).await;
    db.send(&cluster.members[1], &grown(&batch, 2)).await;
    until_summed(&files[0], 3).await;

    cluster.members[0].kill();
    web.send(&cluster.members[1], &grown(&batch, 3)).await;
    db.send(&cluster.members[2], &grown(&batch, 7)).await;
    until_summed(&files[1], 7).await;

    // The controller fetches all reports again, and must not count them again.
    std::fs::remove_dir_all(cluster.members[0].dir.join("observations")).unwrap();
    cluster.members[0].start_again();
    web.send(&cluster.members[1], &grown(&batch, 9)).await;
    db.send(&cluster.members[1], &grown(&batch, 100)).await;

    let mut all = BTreeMap::new();
    for file in &files {
        for (id, line) in until_summed(file, 100).await {
            assert!(all.insert(id, line).is_none(), "two controllers share an id");
        }
    }
    let line = all.values().find(|it| it["event"]["dataset"] == "cvlan.flow").unwrap();
    for (field, value) in [
        ("/source/domain", json!("web")),
        ("/destination/port", json!(5432)),
        ("/network/type", json!("ipv4")),
        ("/event/type", json!(["connection", "allowed"])),
        ("/organization/name", json!("acme")),
        ("/related/ip", json!([line["source"]["ip"], line["destination"]["ip"]])),
    ] {
        assert_eq!(line.pointer(field), Some(&value), "{line}");
    }
}
