//! Tests rolling upgrades and rollbacks under write load. One build acts as both versions: with
//! `--play-level 1` it supports none of the events or snapshot fields of later levels.

use crate::common::{Cluster, Member, metric};
use crate::life::{node, prod};
use crate::writer::{SLOW, Writer};
use cvlan_core::Rules;
use cvlan_core::machine::StateMachine as _;
use cvlan_testkit::until;
use serde_json::json;
use std::time::Duration;

const OLD: [&str; 2] = ["--play-level", "1"];
const NEW: [&str; 0] = [];

/// The feature level of each cluster member.
pub async fn levels(cluster: &Cluster) -> Vec<u64> {
    let mut all = Vec::new();
    for member in &cluster.members {
        all.push(metric(&cluster.http, member.ports[2], "cvlan_feature_level").await);
    }
    all
}

/// The levels after the leader's next check whether to raise them, which runs once a second.
async fn levels_after_a_check(cluster: &Cluster) -> Vec<u64> {
    // Real time: callers assert that the level does not rise, which holds after any wait.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    levels(cluster).await
}

/// Restarts one of three cluster members with these flags, while the others accept the writes.
async fn roll(cluster: &mut Cluster, writer: &Writer, at: usize, flags: &[&str]) {
    writer.switch_to(cluster, &[(at + 1) % 3, (at + 2) % 3]).await;
    if cluster.leader().await == at {
        writer.expect_handover();
    }
    cluster.members[at].restart(flags).await;
    cluster.until_readiness(at, 200, "ready").await;
    writer.switch_to(cluster, &[0, 1, 2]).await;
    writer.wait_for_writes(6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_controller_can_roll_back_until_a_new_feature_is_used() {
    let mut cluster = Cluster::bootstrap(&OLD).await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    let prod = json!({"name": "prod", "ipv4Cidr": "10.0.0.0/12"});
    cluster.post(0, "/tenants/acme/cvlans", prod).await.expect(201);
    for (n, flags) in [(1, &NEW[..]), (2, &OLD[..]), (3, &NEW[..])] {
        cluster.members[0].restart(flags).await;
        cluster.until("it serves", |list| list["items"][0]["role"] == "leader").await;
        cluster.post(0, "/tenants/acme/nodes", node(n)).await.expect(201);
        assert_eq!(levels_after_a_check(&cluster).await, [1], "restart {n}");
    }
    cluster.post(0, "/tenants/acme/groups", json!({"name": "db"})).await.expect(201);
    assert_eq!(levels(&cluster).await, [u64::from(Rules::LEVEL)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rolling_upgrade_and_rollback_fail_no_write() {
    let mut cluster = Cluster::three_with(&OLD).await;
    prod(&mut cluster).await;
    assert_eq!(levels(&cluster).await, [1, 1, 1]);
    let writer = Writer::start(&cluster, &[0, 1, 2], 1, SLOW).await;

    // Upgrade, then roll back before the last member.
    let leader = cluster.leader().await;
    let (second, third) = ((leader + 1) % 3, (leader + 2) % 3);
    roll(&mut cluster, &writer, second, &NEW).await;
    roll(&mut cluster, &writer, leader, &NEW).await;
    assert_eq!(
        levels_after_a_check(&cluster).await,
        [1, 1, 1],
        "one member does not support the level yet"
    );
    roll(&mut cluster, &writer, second, &OLD).await;
    roll(&mut cluster, &writer, third, &NEW).await;
    assert_eq!(levels_after_a_check(&cluster).await, [1, 1, 1], "one member was rolled back");
    roll(&mut cluster, &writer, second, &NEW).await;
    let newest = u64::from(Rules::LEVEL);
    until("the level rises", async || {
        let levels = levels(&cluster).await;
        if levels == [newest; 3] { Ok(()) } else { Err(format!("{levels:?}")) }
    })
    .await;
    writer.stop().await;

    let events = cluster.get(0, "/log/events?noun=system&limit=1000").await.expect(200).body;
    let raised = events["items"]
        .as_array()
        .unwrap()
        .iter()
        .filter(|event| event["system"]["featureLevelRaised"] != json!(null));
    assert_eq!(
        raised.map(|event| &event["system"]["featureLevelRaised"]["level"]).collect::<Vec<_>>(),
        [&json!(newest)]
    );
    cluster.until_logs_are_equal().await;

    // Rollback is now impossible: an older version reports that and changes nothing.
    cluster.members[third].terminate();
    assert!(cluster.members[third].wait_for_exit().await.success());
    let (dir, at) = (cluster.members[third].dir.clone(), cluster.members[third].ports);
    let output = Member::command(&dir, at, None)
        .args(OLD)
        .stderr(std::process::Stdio::piped())
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && stderr.contains("newer"), "{stderr}");
    cluster.members[third].start_again();
    cluster.post(third, "/tenants/acme/nodes", node(1_000_000)).await.expect(201);
}
