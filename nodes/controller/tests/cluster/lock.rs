//! The chain of a connection to or from a locked machine, at every controller.

use crate::common::Cluster;
use crate::presence::agents;
use cvlan_proto::v1::{self, AddressLimits, LockReport, sync_frame::Frame};
use cvlan_testkit::until;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_chain_passes_exactly_if_the_locked_machine_confirms_it_in_soak() {
    let mut cluster = Cluster::three().await;
    let mut streams = Vec::new();
    for (at, agent) in agents(&mut cluster, ["db", "gw"]).await.iter().enumerate() {
        let mut stream = agent.open(&cluster, at).await;
        stream.hello_with_features("", &["gateways", "policy"]).await;
        streams.push(stream);
    }
    cluster.until_online(&["db", "gw"], &[]).await;
    for prefix in ["192.168.7.0/24", "0.0.0.0/0"] {
        let route = json!({"prefix": prefix, "via": "gw"});
        cluster.post(0, "/tenants/acme/routes", route).await.expect(201);
    }
    let gw = cluster.get(0, "/tenants/acme/nodes/gw").await.expect(200).body;
    let gw = vec![gw["id"].as_str().unwrap().to_owned()];
    let limits = Some(AddressLimits::default());
    let silent = LockReport { locked: true, limits, ..Default::default() };
    let admitting = LockReport { admitted: gw.clone(), admitted_count: 1, ..silent.clone() };
    let routed = vec!["192.168.7.0/25".to_owned()];
    let limits = AddressLimits { routed, routed_count: 1, ipv4_exits: gw, ..Default::default() };
    let routing = LockReport { limits: Some(limits), ..admitting.clone() };

    for (report, to, verdict) in [
        (&silent, "gw", "might not"),
        (&LockReport { admitted_count: 65, ..silent.clone() }, "gw", "can"),
        (&admitting, "internet", "cannot"),
        (&admitting, "gw", "can"),
        (&routing, "internet", "can"),
        (&routing, "192.168.7.9", "can"),
        (&routing, "192.168.7.200", "cannot"),
        (&routing, "subnet:192.168.7.0/24", "might not"),
    ] {
        let health =
            Some(v1::Health { direct: 1, lock: Some(report.clone()), ..Default::default() });
        streams[0].send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
        let summary = format!("db {verdict} reach");
        for at in 0..3 {
            let chain = until(&summary, async || {
                let chain =
                    cluster.get(at, &format!("/tenants/acme/chain?from=db&to={to}")).await.body;
                if chain["summary"].to_string().contains(&summary) {
                    Ok(chain)
                } else {
                    Err(chain.to_string())
                }
            })
            .await;
            assert_eq!(chain["passes"], verdict == "can", "{chain}");
        }
    }
}
