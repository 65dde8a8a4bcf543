//! Tests revocations and restrictions that precede the ledger, and revocations on both sides of a failover.

use crate::common::Cluster;
use crate::life::{node, prod};
use crate::upgrade::levels;
use cvlan_testkit::{until, wg_key_of};
use reqwest::Method;
use serde_json::json;

const ADA: &str = "/tenants/acme/users/ada";
const POLICY: &str = "/tenants/acme/policy";
const NODE: &str = "/tenants/acme/nodes/n1";

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_file_keeps_the_revocations_of_level_8_after_an_upgrade_and_a_failover_in_soak() {
    let mut cluster = Cluster::three_with(&["--play-level", "8"]).await;
    prod(&mut cluster).await;
    cluster.post(0, "/tenants/acme/nodes", node(1)).await.expect(201);
    let ada = json!({"name": "ada", "role": "tenantadmin", "password": "a long enough password"});
    cluster.post(0, "/tenants/acme/users", ada).await.expect(201);
    let mut stale = cluster.get(0, "/tenants/acme/settings").await.expect(200).body;
    cluster.write(0, Method::PATCH, ADA, json!({"role": "readonly"})).await.expect(200);
    let key = json!({"wgPublicKey": wg_key_of(2)});
    cluster.write(0, Method::PUT, &format!("{NODE}/config"), key).await.expect(200);
    let deny = json!({"name": "incident", "deny": ["all"], "from": ["any"], "to": ["any"]});
    let policy = json!({"rules": [stale["policy"]["rules"][0], deny]});
    cluster.write(0, Method::PUT, POLICY, policy).await.expect(200);
    assert_eq!(levels(&cluster).await[0], 8);

    for at in 0..3 {
        cluster.members[at].restart(&[]).await;
        cluster.until_readiness(at, 200, "ready").await;
    }
    until("the level rises", async || {
        let levels = levels(&cluster).await;
        if levels.iter().all(|it| *it >= 11) { Ok(()) } else { Err(format!("{levels:?}")) }
    })
    .await;

    let leader = cluster.leader().await;
    let mut disablings = Vec::new();
    for (at, stage) in [(leader, "upgrade"), ((leader + 1) % 3, "failover")] {
        if at != leader {
            cluster.members[leader].kill();
        }
        stale["nodes"]["prod/n1"]["description"] = json!(stage);
        let refused = cluster.post(at, "/tenants/acme/apply", json!({"settings": stale})).await;
        let drift = refused.expect(409).body["drift"].clone();
        assert_eq!(drift["put"]["policy"]["rules"][0]["name"], "incident", "{stage}");
        let request = json!({"settings": {"nodes": stale["nodes"], "users": stale["users"]}});
        cluster.post(at, "/tenants/acme/apply", request).await.expect(200);
        let rules = cluster.get(at, POLICY).await.expect(200).body["rules"].to_string();
        assert!(rules.contains("incident"), "{stage}: {rules}");
        let node = cluster.get(at, NODE).await.expect(200).body;
        assert_eq!(node["description"], stage);
        assert_eq!(node["wgPublicKey"], wg_key_of(2), "{stage}");
        assert_eq!(cluster.get(at, ADA).await.body["role"], "readonly", "{stage}");

        cluster.write(at, Method::PATCH, NODE, json!({"status": "disabled"})).await.expect(200);
        disablings.push(cluster.seen.rsplit('.').next().unwrap().to_owned());
    }

    // Only a complete ledger knows the replaced key.
    let at = (leader + 1) % 3;
    until("the ledger is complete", async || {
        let events = cluster
            .get(at, "/log/events?noun=system&limit=1000")
            .await
            .expect(200)
            .body
            .to_string();
        if events.contains("ledgerCompleted") { Ok(()) } else { Err(events) }
    })
    .await;
    let mut again = node(1);
    again["name"] = json!("again");
    let created = cluster.post(at, "/tenants/acme/nodes", again).await.expect(201).body;
    assert_eq!(created["status"], "disabled");

    for (event, status) in disablings.into_iter().zip(["disabled", "active"]) {
        cluster.post(at, "/tenants/acme/revert", json!({"event": event})).await.expect(200);
        assert_eq!(cluster.get(at, NODE).await.expect(200).body["status"], status);
    }
}
