//! Tests that a revert happens exactly once, whenever the leader is killed.

use crate::common::{Cluster, metric, send, send_once};
use crate::life::{node, prod};
use cvlan_testkit::until;
use reqwest::Method;
use rustix::process::Signal;
use serde_json::{Value, json};

const REVERT: &str = "/tenants/acme/revert";

/// How far the revert has progressed when the leader dies.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Planned,
    /// The leader has no majority, so it cannot commit.
    Sent,
    /// The leader has appended the entry, which may or may not survive.
    Appended,
    /// The response never reaches the client.
    Committed,
}

/// The first events of the reverts in the log.
async fn reverts(cluster: &Cluster, at: usize) -> Vec<Value> {
    let path = "/log/events?limit=500&consistency=linearizable";
    let events = cluster.get(at, path).await.expect(200).body;
    let events = events["items"].as_array().unwrap().iter();
    events.filter(|it| it["change"]["reverted"].is_object()).map(|it| it["seq"].clone()).collect()
}

async fn check_exactly_one_revert(step: Step) {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    let created = cluster.post(0, "/tenants/acme/nodes", node(1)).await.expect(201).body;
    cluster.delete(0, "/tenants/acme/nodes/n1").await.expect(204);
    let event = cluster.seen.rsplit('.').next().unwrap().to_owned();
    let plan = cluster.post(0, REVERT, json!({"event": event, "dryRun": true})).await.expect(200);
    let body = json!({"event": event, "plannedAt": plan.body["plannedAt"]});
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let [first, retry] = [leader, others[0]].map(|at| {
        cluster.request(at, Method::POST, REVERT).header("idempotency-key", "once").json(&body)
    });
    let port = cluster.members[leader].ports[2];
    let appends = async || metric(&cluster.http, port, "cvlan_entry_events_count").await;

    let appended = appends().await;
    if step == Step::Sent {
        others.iter().for_each(|at| cluster.members[*at].pause());
    }
    let attempt = (step != Step::Planned).then(|| tokio::spawn(send_once(first)));
    let has_progressed = async || {
        let is_reached = match step {
            Step::Planned => true,
            // This round trip gives the request time to arrive. The result must be the same in either order.
            Step::Sent => appends().await >= appended,
            Step::Appended => appends().await > appended || attempt.as_ref().unwrap().is_finished(),
            // If an election made the attempt fail, the retry writes the revert.
            Step::Committed => {
                !reverts(&cluster, others[1]).await.is_empty()
                    || attempt.as_ref().unwrap().is_finished()
            }
        };
        if is_reached { Ok(()) } else { Err("not yet".to_owned()) }
    };
    until(&format!("the revert is {step:?}"), has_progressed).await;
    cluster.members[leader].kill();
    others.iter().for_each(|at| cluster.members[*at].signal(Signal::CONT));

    let retried = send(retry).await.expect(200);
    assert_eq!(retried.body["changes"], plan.body["changes"]);
    if let Some(attempt) = attempt
        && let Ok(response) = attempt.await.unwrap()
        && response.status == 200
    {
        assert!(retried.replayed && step != Step::Sent);
        assert_eq!(retried.body, response.body);
    }
    cluster.members[leader].start_again();
    for at in [others[0], others[1], leader] {
        assert_eq!(reverts(&cluster, at).await, [retried.body["firstSeq"].clone()], "member {at}");
        let restored =
            cluster.get_at_least(at, "/tenants/acme/nodes/n1", &retried.checkpoint).await;
        assert_eq!(restored.expect(200).body["id"], created["id"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_revert_if_the_leader_dies_after_the_plan() {
    check_exactly_one_revert(Step::Planned).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_revert_if_the_leader_dies_before_it_can_commit_in_soak() {
    check_exactly_one_revert(Step::Sent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_revert_if_the_leader_dies_while_it_replicates_in_soak() {
    check_exactly_one_revert(Step::Appended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_revert_if_the_leader_dies_after_the_commit() {
    check_exactly_one_revert(Step::Committed).await;
}
