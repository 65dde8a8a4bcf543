//! The status report, at every controller.

use crate::common::Cluster;
use crate::presence::agents;
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::until;

#[tokio::test(flavor = "multi_thread")]
async fn every_controller_reports_the_warning_of_a_machine_until_it_ends() {
    let mut cluster = Cluster::three().await;
    let [agent] = &agents(&mut cluster, ["db"]).await;
    let mut stream = agent.open(&cluster, 1).await;
    stream.hello_with_features("", &["gateways", "policy"]).await;
    cluster.until_online(&["db"], &[]).await;

    for unreached in [vec!["web".to_owned()], vec![]] {
        let expected = unreached.len();
        let health = Some(v1::Health { unreached, ..Default::default() });
        stream.send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
        for at in 0..3 {
            until("the report agrees with the machine", async || {
                let report = cluster.get(at, "/status").await.expect(200).body;
                let items = report["items"].as_array().unwrap().iter();
                let of_nodes = items.filter(|it| it["code"].as_str().unwrap().starts_with("node"));
                let codes = Vec::from_iter(of_nodes.map(|it| &it["code"]));
                if codes == vec!["node_degraded"; expected] {
                    Ok(())
                } else {
                    Err(report.to_string())
                }
            })
            .await;
        }
    }
}
