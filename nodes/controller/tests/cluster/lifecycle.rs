//! Ephemeral nodes and the replacement of a machine, while the leader is lost.

use crate::common::Cluster;
use crate::duplicate_identity::follow;
use crate::presence::{Listener, agents};
use cvlan_core::fault::DUPLICATE_IDENTITY;
use cvlan_proto::v1::sync_frame::Frame;
use cvlan_testkit::{Machine, Sync, request_as, until};
use serde_json::{Value, json};

/// Enrols a machine with a token that has these additional fields, and returns its certificate.
async fn enrol(cluster: &mut Cluster, at: usize, machine: &Machine, mut token: Value) -> String {
    (token["cvlan"], token["expiresInSeconds"]) = (json!("prod"), json!("3600"));
    let created = cluster.post(at, "/tenants/acme/tokens", token).await.expect(201).body;
    machine.register(&cluster.members[at], created["secret"].as_str().unwrap()).await.certificate
}

async fn connect(listener: &Listener, machine: &Machine, certificate: &str) -> Sync {
    let mut stream = until("it connects", async || machine.sync(listener, certificate).await).await;
    stream.hello("").await;
    assert!(matches!(follow(&mut stream, true).await, Some(Frame::Map(_))));
    stream
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failover_spares_a_running_job_and_does_not_hinder_a_replacement_in_soak() {
    let mut cluster = Cluster::three_with(&["--ephemeral-timeout", "15"]).await;
    let [old] = agents(&mut cluster, ["web"]).await;
    let leader = cluster.leader().await;
    let (one, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let [at_one, at_other] = [one, other].map(|at| Listener::of(&cluster, at));
    let [running, killed, new] = ["running", "killed", "rebuilt"].map(Machine::new);
    let certificate = enrol(&mut cluster, one, &running, json!({"ephemeral": true})).await;
    let _running = connect(&at_one, &running, &certificate).await;
    let mut old_stream = old.connect(&cluster, one).await;
    cluster.until_online(&["web", "running"], &[]).await;
    enrol(&mut cluster, one, &killed, json!({"ephemeral": true})).await;

    cluster.members[leader].kill();
    let replace = async {
        let certificate = enrol(&mut cluster, other, &new, json!({"node": "web"})).await;
        connect(&at_other, &new, &certificate).await
    };
    // The old machine replies to probes, as a clone would.
    let (end, _new_stream) = tokio::join!(follow(&mut old_stream, false), replace);
    assert!(matches!(&end, Some(Frame::Bye(bye)) if bye.detail.contains("replaced")), "{end:?}");

    until("the node that never connected is removed", async || {
        let response = cluster.get(other, "/tenants/acme/nodes/killed").await;
        if response.status == 404 { Ok(()) } else { Err(response.body.to_string()) }
    })
    .await;
    cluster.until_online(&["web", "running"], &[]).await;
    let events = cluster.get(other, "/log/events?noun=presence").await.expect(200).body;
    assert!(!events.to_string().contains(DUPLICATE_IDENTITY), "{events}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_that_leaves_does_not_remove_the_original() {
    let mut cluster = Cluster::three().await;
    agents(&mut cluster, ["web"]).await;
    let (listener, job) = (Listener::of(&cluster, 0), Machine::new("job"));
    let certificate = enrol(&mut cluster, 0, &job, json!({"ephemeral": true})).await;
    let mut original = connect(&listener, &job, &certificate).await;
    let clone = async {
        cluster.until_online(&["job"], &[]).await;
        until("the clone is rejected", async || {
            let mut stream =
                until("it connects", async || job.sync(&listener, &certificate).await).await;
            stream.hello("").await;
            follow(&mut stream, true).await;
            let node = cluster.get(0, "/tenants/acme/nodes/job").await.body.to_string();
            if node.contains(DUPLICATE_IDENTITY) { Ok(()) } else { Err(node) }
        })
        .await;
        let identity = (certificate.as_str(), &job.key);
        let response = request_as(&listener, identity, "POST /client/leave HTTP/1.1", "{}").await;
        assert_eq!(response, (200, json!({"removed": false})));
    };
    tokio::select! {
        end = follow(&mut original, false) => panic!("the original lost its stream: {end:?}"),
        () = clone => {}
    }
}
