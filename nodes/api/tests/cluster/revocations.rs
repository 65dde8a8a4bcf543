//! Tests revocations that precede the ledger, which begins with feature level 9.

use crate::common::Cluster;
use crate::life::{node, prod};
use crate::upgrade::levels;
use cvlan_testkit::{until, wg_key_of};
use reqwest::Method;
use serde_json::json;

const ADA: &str = "/tenants/acme/users/ada";
const NODE: &str = "/tenants/acme/nodes/n1";

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_file_keeps_the_revocations_of_level_8_after_an_upgrade_and_a_failover() {
    let mut cluster = Cluster::three_with(&["--play-level", "8"]).await;
    prod(&mut cluster).await;
    cluster.post(0, "/tenants/acme/nodes", node(1)).await.expect(201);
    let ada = json!({"name": "ada", "role": "tenantadmin", "password": "a long enough password"});
    cluster.post(0, "/tenants/acme/users", ada).await.expect(201);
    let mut stale = cluster.get(0, "/tenants/acme/settings").await.expect(200).body;
    cluster.write(0, Method::PATCH, ADA, json!({"role": "readonly"})).await.expect(200);
    let key = json!({"wgPublicKey": wg_key_of(2)});
    cluster.write(0, Method::PUT, &format!("{NODE}/config"), key).await.expect(200);
    assert_eq!(levels(&cluster).await[0], 8);

    for at in 0..3 {
        cluster.members[at].restart(&[]).await;
        cluster.until_readiness(at, 200, "ready").await;
    }
    until("the level rises", async || {
        let levels = levels(&cluster).await;
        if levels.iter().all(|it| *it >= 9) { Ok(()) } else { Err(format!("{levels:?}")) }
    })
    .await;

    let leader = cluster.leader().await;
    for (at, stage) in [(leader, "upgrade"), ((leader + 1) % 3, "failover")] {
        if at != leader {
            cluster.members[leader].kill();
        }
        stale["nodes"]["prod/n1"]["description"] = json!(stage);
        cluster.post(at, "/tenants/acme/apply", json!({"settings": stale})).await.expect(200);
        let node = cluster.get(at, NODE).await.expect(200).body;
        assert_eq!(node["description"], stage);
        assert_eq!(node["wgPublicKey"], wg_key_of(2), "{stage}");
        assert_eq!(cluster.get(at, ADA).await.body["role"], "readonly", "{stage}");
    }
}
