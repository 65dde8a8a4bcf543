//! Tests that a machine rejected by one controller is listed by all of them.

use crate::common::{Cluster, send};
use cvlan_testkit::{AgentListener, Machine, http_client, until};
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_one_controller_refused_is_listed_by_all() {
    let mut cluster = Cluster::three().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    let office = json!({"name": "office", "ipv4Cidr": "10.0.0.0/24"});
    cluster.post(0, "/tenants/acme/cvlans", office).await.expect(201);
    let token = json!({"cvlan": "office", "expiresInSeconds": "3600", "maxUses": 1});
    let token = cluster.post(0, "/tenants/acme/tokens", token).await.expect(201).body;
    let token = token["secret"].as_str().unwrap();
    Machine::new("first").register(&cluster.members[0], token).await;

    for (at, name) in ["second", "third"].into_iter().enumerate() {
        let controller = &cluster.members[at + 1];
        let body = Machine::new(name).request(controller, token).await;
        let url = format!("https://{}/client/register", controller.node_address());
        let request = http_client(&controller.ca_pem()).post(url).json(&body);
        send(request).await.problem(409, "token_used_up");
    }
    // The list leaves out the refusals of a member that is slow to reply.
    for at in 0..3 {
        until(&format!("member {at} lists both"), async || {
            let list = cluster.get(at, "/tenants/acme/refusals").await.expect(200).body;
            let refusals = list["items"].as_array().unwrap();
            let names: Vec<&Value> = refusals.iter().map(|refusal| &refusal["hostname"]).collect();
            if names == ["third", "second"] { Ok(()) } else { Err(list.to_string()) }
        })
        .await;
    }
    let newest = cluster.get(0, "/tenants/acme/refusals?limit=1").await.expect(200).body;
    assert_eq!(newest["items"][0]["hostname"], "third");
}
