//! Tests that a new leader continues a webhook where the last one stopped.

use crate::common::Cluster;
use crate::presence::{Listener, agents};
use cvlan_testkit::WebhookReceiver;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn no_message_is_lost_if_the_leader_dies_while_the_receiver_is_down() {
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
