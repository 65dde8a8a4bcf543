//! Clones of a machine, and the reconnections that look like them.

use crate::common::Cluster;
use crate::presence::{Agent, agents};
use cvlan_core::fault::{DUPLICATE_IDENTITY, DUPLICATES};
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::{Sync, until};
use rustix::process::Signal;

/// Acknowledges every checkpoint, as agents do. Returns the frame that ends the stream, or the first map if `until_map`.
pub async fn follow(stream: &mut Sync, until_map: bool) -> Option<Frame> {
    loop {
        let frame = stream.next().await?;
        let checkpoint = match &frame {
            Frame::Map(map) => map.checkpoint.clone(),
            Frame::Delta(delta) => delta.checkpoint.clone(),
            Frame::Heartbeat(heartbeat) => heartbeat.checkpoint.clone(),
            _ => return Some(frame),
        };
        stream.send(Frame::Ack(v1::Ack { checkpoint })).await;
        if until_map && matches!(frame, Frame::Map(_)) {
            return Some(frame);
        }
    }
}

/// Connects until the controller gives a verdict: the stream if it is admitted, else the refusal.
async fn connect(
    agent: &Agent,
    cluster: &Cluster,
    at: usize,
    features: &[&str],
) -> Result<Sync, v1::Bye> {
    // A checkpoint of another epoch gets a full map, which shows the admission.
    let checkpoint = format!("{}.1", "ab".repeat(16));
    until("the controller decides", async || {
        let mut stream = agent.open(cluster, at).await;
        stream.hello_with_features(&checkpoint, features).await;
        match follow(&mut stream, true).await {
            Some(Frame::Map(_)) => Ok(Ok(stream)),
            Some(Frame::Bye(bye)) => Ok(Err(bye)),
            other => Err(format!("{other:?}")),
        }
    })
    .await
}

async fn fault(cluster: &Cluster, at: usize) -> Result<String, String> {
    let node = cluster.get(at, "/tenants/acme/nodes/db").await.expect(200).body;
    let mut faults = node["faults"].as_array().into_iter().flatten();
    let found = faults.find(|fault| fault["code"] == DUPLICATE_IDENTITY);
    found.map(|fault| fault["detail"].to_string()).ok_or_else(|| node.to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_is_refused_at_every_controller_and_the_original_stays() {
    let mut cluster = Cluster::three().await;
    let [db] = agents(&mut cluster, ["db"]).await;
    let mut original = connect(&db, &cluster, 0, &[]).await.unwrap();
    let clones = async {
        cluster.until_online(&["db"], &[]).await;
        // A released agent takes its tunnel down only for `node_disabled`.
        for (at, features, code) in [
            (0, &[DUPLICATES][..], DUPLICATE_IDENTITY),
            (1, &[DUPLICATES], DUPLICATE_IDENTITY),
            (2, &[], "node_disabled"),
        ] {
            let bye = connect(&db, &cluster, at, features).await.err().expect("it is admitted");
            assert_eq!(bye.code, code);
            assert!(bye.detail.contains("duplicate identity"), "{}", bye.detail);
        }
        for at in 0..3 {
            let detail = until("the fault shows", async || fault(&cluster, at).await).await;
            assert!(detail.contains("127.0.0.1") && detail.contains("new token"), "{detail}");
        }
    };
    tokio::select! {
        end = follow(&mut original, false) => panic!("the original lost its stream: {end:?}"),
        () = clones => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_half_open_stream_and_a_failover_lock_no_agent_out() {
    let mut cluster = Cluster::three().await;
    let [db] = agents(&mut cluster, ["db"]).await;
    let leader = cluster.leader().await;
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    // The agent abandons each stream without closing it.
    let mut abandoned = Vec::new();
    for at in [other, other, lost] {
        abandoned.push(connect(&db, &cluster, at, &[DUPLICATES]).await.unwrap());
        cluster.until_online(&["db"], &[]).await;
    }
    // The member that the agent has left closes its stream, so two clones never stay connected side by side.
    while abandoned[1].next().await.is_some() {}
    cluster.members[lost].signal(Signal::KILL);
    let _stream = connect(&db, &cluster, other, &[DUPLICATES]).await.unwrap();
    let events = cluster.get(other, "/log/events?noun=presence").await.expect(200).body;
    assert!(!events.to_string().contains(DUPLICATE_IDENTITY), "{events}");
}
