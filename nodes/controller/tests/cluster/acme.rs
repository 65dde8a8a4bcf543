//! Tests that the voters share one browser certificate and that any of them can serve ACME
//! challenges.

use crate::common::Cluster;
use cvlan_testkit::{Member, StepCa, free_ports, until, web_certificate};
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn one_controller_serves_acme_challenges_for_all() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut ca) = StepCa::new(dir.path(), json!([{"type": "ACME", "name": "acme"}])) else {
        return;
    };
    ca.start().await;
    let file = dir.path().join("root.pem").display().to_string();
    let (directory, listen) =
        (format!("{}/acme/acme/directory", ca.url()), format!("127.0.0.1:{}", ca.challenge_port));
    // On a single host only the first controller can bind the port, so it serves the challenges for
    // the others.
    let flags = [
        "--acme-domain=localhost",
        &format!("--acme-directory={directory}"),
        &format!("--acme-ca={file}"),
        &format!("--acme-listen={listen}"),
    ];
    let cluster = Cluster::three_with(&flags).await;
    let mut seen = Vec::new();
    for member in &cluster.members {
        let check = async || web_certificate(member.ports[0], &ca.root_pem).await;
        seen.push(until("browsers trust the page", check).await);
    }
    seen.dedup();
    assert_eq!(seen.len(), 1, "one order serves all voters");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permanent_learner_obtains_its_own_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut ca) = StepCa::new(dir.path(), json!([{"type": "ACME", "name": "acme"}])) else {
        return;
    };
    ca.start().await;
    let flags = [
        "--acme-domain=localhost",
        &format!("--acme-directory={}/acme/acme/directory", ca.url()),
        &format!("--acme-ca={}", dir.path().join("root.pem").display()),
        &format!("--acme-listen=127.0.0.1:{}", ca.challenge_port),
    ];
    let mut cluster = Cluster::bootstrap(&[]).await;
    let request = json!({"name": "far", "permanentLearner": true});
    let added = cluster.post(0, "/cluster/members", request).await.expect(201);
    let token = added.body["joinToken"].as_str();
    let far = Member::start_with(cluster.dir("far"), free_ports(), token, &flags);
    until("apps trust it", async || web_certificate(far.ports[0], &ca.root_pem).await).await;
}
