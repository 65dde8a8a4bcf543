//! Tests that a new leader continues a webhook where the last one stopped.

use crate::common::Cluster;
use crate::presence::{Listener, agents};
use cvlan_testkit::{WebhookReceiver, until};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_lost_if_the_leader_dies_while_the_receiver_is_down_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let receiver = WebhookReceiver::start(dir.path()).await;
    let sink = receiver.sink("offline-after=2&type=tenant.created,node.offline,node.online");
    let mut cluster = Cluster::three_with(&["--sink", &sink, "--presence-expiry", "3"]).await;
    let [returns, dies] = agents(&mut cluster, ["returns", "dies"]).await;
    let lost = cluster.leader().await;
    let survivor = (lost + 1) % 3;
    let stream = returns.connect(&cluster, lost).await;
    cluster.until_online(&["returns"], &[]).await;
    drop(stream);
    receiver.until_accepted("returns in prod is offline").await;
    let _lost_stream = dies.connect(&cluster, lost).await;
    cluster.until_online(&["dies"], &[]).await;

    receiver.respond_with(Some(503));
    for slug in ["first", "second"] {
        cluster.post(lost, "/tenants", json!({"slug": slug})).await.expect(201);
    }
    let attempted = receiver.until_request(|it| it.text().contains("first")).await;
    cluster.members[lost].kill();
    let mut accepted = Vec::new();
    let recover = async {
        cluster.until_online(&["returns"], &["dies"]).await;
        receiver.respond_with(Some(204));
        receiver.until_accepted("returns in prod is online").await;
        accepted = receiver.until_accepted("dies in prod is offline").await;
    };
    returns.connected_during(Listener::of(&cluster, survivor), recover).await;

    assert!(accepted.iter().any(|it| it.id == attempted.id), "{accepted:#?}");
    let count = |text: &str| accepted.iter().filter(|it| it.text().contains(text)).count();
    let texts = ["tenant acme", "first", "second", "node dies"];
    assert_eq!(texts.map(count), [1; 4], "{accepted:#?}");
}

const CHAT: &str = "/tenants/acme/webhooks/chat";

async fn until_result(cluster: &Cluster, at: usize, result: &str) -> Value {
    until("the controller shows the last delivery", async || {
        let webhook = cluster.get(at, CHAT).await.body;
        let delivery = &webhook["lastDelivery"];
        (delivery["result"] == result).then(|| delivery.clone()).ok_or(webhook.to_string())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenants_webhook_and_its_last_delivery_survive_a_failover() {
    let dir = tempfile::tempdir().unwrap();
    let receiver = WebhookReceiver::start(dir.path()).await;
    let mut cluster = Cluster::three().await;
    let lost = cluster.leader().await;
    let survivors = [(lost + 1) % 3, (lost + 2) % 3];
    cluster.post(lost, "/tenants", json!({"slug": "acme"})).await.expect(201);
    let webhook = receiver.resource("chat", &["group.*"]);
    cluster.post(survivors[0], "/tenants/acme/webhooks", webhook).await.expect(201);

    let test = cluster.post(survivors[1], &format!("{CHAT}/test"), json!({})).await.expect(200);
    assert_eq!(test.body["result"], "delivered");
    for at in 0..3 {
        assert_eq!(cluster.get(at, CHAT).await.body["lastDelivery"], test.body);
    }

    receiver.respond_with(Some(503));
    for name in ["first", "second"] {
        cluster.post(lost, "/tenants/acme/groups", json!({"name": name})).await.expect(201);
    }
    let attempt = until_result(&cluster, survivors[0], "retrying").await;
    // A read can see an attempt that only the leader has stored yet. The next begins once a majority has it.
    until("the second attempt", async || {
        let last = cluster.get(survivors[0], CHAT).await.body["lastDelivery"].clone();
        (last["result"] == "retrying" && last != attempt).then_some(()).ok_or(last.to_string())
    })
    .await;
    cluster.members[lost].kill();
    assert_eq!(cluster.get(survivors[1], CHAT).await.body["lastDelivery"]["status"], 503);

    receiver.respond_with(Some(204));
    let accepted = receiver.until_accepted("second").await;
    assert_eq!(accepted.len(), 3, "{accepted:#?}");
    assert_eq!(attempt["messageId"], accepted[1].id);
    for at in survivors {
        until_result(&cluster, at, "delivered").await;
    }

    cluster.members[survivors[0]].kill();
    assert_eq!(cluster.get(survivors[1], CHAT).await.body["state"], "unknown");
}
