//! Tests a policy change that is awaiting confirmation when the leader is lost.

use crate::common::Cluster;
use crate::life::prod;
use cvlan_testkit::until;
use reqwest::Method;
use serde_json::{Value, json};

const POLICY: &str = "/tenants/acme/policy";
/// Long enough for a new leader to be elected.
const CONFIRM_WITHIN_S: &str = "6";

#[tokio::test(flavor = "multi_thread")]
async fn new_leader_rolls_back_unconfirmed_rules() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    let rule = json!({"name": "ssh", "allow": ["tcp/22"], "from": ["any"], "to": ["any"]});
    let unconfirmed = json!({"rules": [rule], "confirmWithinSeconds": CONFIRM_WITHIN_S});
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    let tried = cluster.write(other, Method::PUT, POLICY, unconfirmed).await.expect(200);
    assert!(tried.body["confirmBy"].is_string(), "{}", tried.body);
    cluster.members[leader].kill();

    let names = |policy: &Value| -> Vec<String> {
        let rules = policy["rules"].as_array().into_iter().flatten();
        rules.map(|rule| rule["name"].as_str().unwrap().to_owned()).collect()
    };
    assert_eq!(names(&tried.body), ["ssh"]);
    for at in [other, (leader + 2) % 3] {
        let check = async || {
            let policy = cluster.get(at, POLICY).await.expect(200).body;
            let is_back = names(&policy) == ["within-cvlan"] && policy["confirmBy"].is_null();
            if is_back { Ok(()) } else { Err(policy.to_string()) }
        };
        until("rolled back to the previous rules", check).await;
        let events = cluster.get(at, "/log/events?noun=policy").await.expect(200).body;
        assert!(events.to_string().contains("not confirmed in time"), "{events}");
    }
}
