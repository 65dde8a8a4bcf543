//! What machines report about relays, at every controller.

use crate::common::Cluster;
use crate::presence::agents;
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::until;
use serde_json::{Value, json};

async fn until_shown(cluster: &Cluster, path: &str, expected: &str) -> Value {
    let mut body = Value::Null;
    for at in 0..3 {
        body = until(expected, async || {
            let body = cluster.get(at, path).await.body;
            if body.to_string().contains(expected) { Ok(body) } else { Err(body.to_string()) }
        })
        .await;
    }
    body
}

#[tokio::test(flavor = "multi_thread")]
async fn every_controller_shows_the_reports_of_all_machines_in_soak() {
    let mut cluster = Cluster::three().await;
    let mut streams = Vec::new();
    for (at, agent) in agents(&mut cluster, ["db", "web"]).await.iter().enumerate() {
        let mut stream = agent.open(&cluster, at).await;
        stream.hello_with_features("", &["gateways", "policy"]).await;
        streams.push(stream);
    }
    cluster.until_online(&["db", "web"], &[]).await;
    let request = json!({"name": "fra", "endpoints": ["192.0.2.1:8444"]});
    let relay = cluster.post(1, "/cluster/relays", request).await.expect(201).body["relay"].clone();
    assert_eq!(relay["state"], "unknown");

    let web = cluster.get(0, "/tenants/acme/nodes/web").await.expect(200).body["id"].clone();
    let reports = [
        json!({
            "probes": [{"relayId": relay["id"], "state": "wrong_key"}],
            "peers": [{"nodeId": web, "transport": "udp", "relay": "ams"}],
        }),
        json!({"probes": [{"relayId": relay["id"], "state": "wrong_key"}], "throttledBy": ["ams"]}),
    ];
    for (stream, report) in streams.iter_mut().zip(reports) {
        let health = Some(serde_json::from_value(json!({"relays": report})).unwrap());
        stream.send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
    }
    let warning = "no machine reaches relay fra: it refuses the tickets of 2 machines";
    until_shown(&cluster, "/cluster", warning).await;
    let path = "relayed over UDP by ams; web exceeded the rate limit";
    let chain = until_shown(&cluster, "/tenants/acme/chain?from=db&to=web", path).await;
    assert_eq!(chain["passes"], true);
    let node = cluster.get(0, "/tenants/acme/nodes/db").await.body;
    assert!(node["health"].is_object() && node["health"].get("relays").is_none(), "{node}");

    drop(streams);
    until_shown(&cluster, "/cluster/relays/fra", "unknown").await;
}
