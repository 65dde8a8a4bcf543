//! Tests CA rotation while a controller is down and the leader changes.

use crate::common::{Cluster, Member, free_ports, send, voters};
use crate::life::prod;
use cvlan_testkit::{AgentListener as _, Machine, http_client, until};
use reqwest::Method;
use serde_json::{Value, json};

impl Cluster {
    /// Waits until the member at `at` reports that exactly these still depend on the previous CA.
    async fn until_waiting(&self, at: usize, wanted: &[&str]) -> Value {
        let check = async || {
            let response = self.send_request(at, Method::GET, "/cluster/ca", None).await;
            let body = response.map_err(|e| e.to_string())?.body;
            let names = body["waiting"].as_array().into_iter().flatten();
            let names: Vec<_> = names.filter_map(|item| item["name"].as_str()).collect();
            if names == wanted { Ok(body.clone()) } else { Err(body.to_string()) }
        };
        until(&format!("{wanted:?} need the previous CA"), check).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_that_was_down_follows_the_new_authority_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    let wanted = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 10});
    let made = cluster.post(0, "/tenants/acme/tokens", wanted).await.expect(201).body;
    let machine = Machine::new("web");
    let given = machine.register(&cluster.members[0], made["secret"].as_str().unwrap()).await;

    // Two voters continue. The one that generated the new CA is killed.
    cluster.members[2].kill();
    cluster.post(0, "/cluster/ca", Value::Null).await.expect(204);
    cluster.until_waiting(1, &["m3", "web"]).await;
    cluster.post(1, "/cluster/ca/retire", json!({})).await.problem(409, "ca_needed");
    cluster.members[0].kill();
    cluster.members[2].start_again();
    let status = cluster.until_waiting(2, &["web"]).await;
    // From here on, clients trust the new CA.
    cluster.http = http_client(&cluster.members[2].ca_pem());

    // Each controller signs machine certificates with the new CA, and accepts those of either CA.
    for at in [1, 2] {
        let mut body = machine.renewal(&given.certificate);
        body["caFingerprint"] = status["fingerprint"].clone();
        let url = format!("https://127.0.0.1:{}/client/renew", cluster.members[at].ports[1]);
        let renewed = send(cluster.http.post(url).json(&body)).await.expect(200).body;
        let certificate = renewed["certificate"].as_str().unwrap();
        for there in [1, 2] {
            for certificate in [certificate, &given.certificate] {
                let stream = machine.sync(&cluster.members[there], certificate).await;
                assert!(stream.is_ok(), "{at} {there}: {:?}", stream.err());
            }
        }
    }
    cluster.members[0].start_again();
    cluster.until_waiting(0, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn controllers_join_and_restart_after_the_authority_is_replaced_in_soak() {
    let mut cluster = Cluster::three().await;
    let early = cluster.admit(0, "m4").await;
    cluster.post(0, "/cluster/ca", Value::Null).await.expect(204);
    for at in 0..3 {
        cluster.get(at, "/cluster/ca").await.expect(200);
        cluster.until_waiting(at, &[]).await;
    }
    cluster.http = http_client(&cluster.members[2].ca_pem());

    // A controller joins with a token that pins the previous CA.
    let m4 = Member::start(cluster.dir("m4"), free_ports(), Some(&early));
    cluster.members.push(m4);
    cluster.until_waiting(3, &[]).await;
    cluster.post(3, "/cluster/ca/retire", json!({})).await.expect(204);

    // Afterwards they restart one at a time and reconnect.
    for at in 0..4 {
        cluster.members[at].kill();
        cluster.members[at].start_again();
        let all_there = |c: &Value| {
            let members = c["items"].as_array().into_iter().flatten();
            let near = |m: &Value| m["heardMs"].as_str().and_then(|ms| ms.parse().ok());
            voters(c) == 3 && members.clone().all(|m| near(m).is_some_and(|ms: u64| ms < 3_000))
        };
        cluster.until_at(at..at + 1, "it has seen all other members", all_there).await;
    }
    let late = cluster.admit(0, "m5").await;
    let m5 = Member::start(cluster.dir("m5"), free_ports(), Some(&late));
    cluster.members.push(m5);
    cluster.until("there are five voters", |c| voters(c) == 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_retires_the_authority_deletes_all_unused_tokens() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    let token = json!({"cvlan": "prod", "expiresInSeconds": "3600"});
    cluster.post(0, "/tenants/acme/tokens", token).await.expect(201);
    cluster.post(0, "/vrouters", json!({"name": "early"})).await.expect(201);
    cluster.admit(0, "m4").await;
    cluster.post(0, "/cluster/ca", Value::Null).await.expect(204);
    for at in 0..3 {
        cluster.get(at, "/cluster/ca").await.expect(200);
        cluster.until_waiting(at, &[]).await;
    }
    cluster.http = http_client(&cluster.members[2].ca_pem());
    cluster.post(0, "/vrouters", json!({"name": "late"})).await.expect(201);

    let follower = (cluster.leader().await + 1) % 3;
    cluster.post(follower, "/cluster/ca/retire", json!({})).await.expect(204);
    let tokens = cluster.get(follower, "/tenants/acme/tokens").await.expect(200).body;
    assert_eq!(tokens["items"], json!([]));
    cluster.get(follower, "/vrouters/early").await.problem(404, "vrouter_not_found");
    cluster.get(follower, "/cluster/members/m4").await.problem(404, "member_not_found");
    cluster.get(follower, "/vrouters/late").await.expect(200);
}
