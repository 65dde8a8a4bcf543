//! `cvlanctl cluster relay`, with a simulated agent.

use crate::common::Controller;
use crate::ssh_state::{office, printed, until_printed};
use cvlan_proto::v1::{self, sync_frame::Frame};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_relay_is_added_watched_and_removed() {
    let controller = Controller::start();
    let (shell, [_, db]) = office(&controller).await;
    assert!(!printed(&shell, "cluster status").contains("relay"));
    let added = printed(&shell, "cluster relay add fra --endpoint 192.0.2.1");
    for expected in ["CVLAN_RELAY_KEY=cvu_", "UDP port 8444", "restart cvlan-relay", "docker run"] {
        assert!(added.contains(expected), "{added}");
    }
    assert!(printed(&shell, "cluster relay list").contains("unknown"));

    let id = shell.run("cluster relay get fra -o json").json()["id"].clone();
    let mut agent = db.connect(&controller.member).await;
    for (state, expected) in
        [("silent", "allow UDP to 192.0.2.1:8444"), ("reached", "reached by 1 of 1 machine")]
    {
        let report = json!({"relays": {"probes": [{"relayId": id, "state": state}]}});
        let health = Some(serde_json::from_value(report).unwrap());
        agent.send(Frame::Heartbeat(v1::Heartbeat { health, ..Default::default() })).await;
        for command in ["cluster relay list", "cluster status", "status"] {
            until_printed(&shell, command, expected);
        }
    }

    shell.run("cluster relay remove fra --yes").ok();
    assert_eq!(shell.run("cluster relay list -o name").ok().out, "");
}
