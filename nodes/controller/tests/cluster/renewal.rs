//! Tests the return of learners and machines whose certificates expired long ago.

use crate::common::{Cluster, Member, free_ports, send};
use crate::upgrade::levels;
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::security::ca::{Csr, Signer};
use cvlan_runtime::security::cluster_keys::Secrets;
use cvlan_runtime::security::identity::{certificate_write, load_ca, own_key};
use cvlan_runtime::security::key_files::Keys;
use cvlan_testkit::{AgentListener as _, Machine, until};
use serde_json::{Value, json};
use std::sync::Arc;

fn days_ago(days: u64) -> u64 {
    now_ms() - days * 24 * 3_600_000
}

fn signer_of(voter: &Member) -> Arc<Signer> {
    let keys = Keys::open(&voter.dir).unwrap();
    Secrets::load(&keys, &load_ca(&keys).unwrap().unwrap()).unwrap().unwrap().signer
}

async fn add_learner(cluster: &mut Cluster) {
    let token = cluster.admit(0, "m2").await;
    cluster.members.push(Member::start(cluster.dir("m2"), free_ports(), Some(&token)));
    cluster.until_readiness(1, 200, "ready").await;
}

async fn await_level_12(cluster: &Cluster) {
    until("the level rises", async || {
        let levels = levels(cluster).await;
        if levels.iter().all(|it| *it >= 12) { Ok(()) } else { Err(format!("{levels:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_returns_with_its_key_until_it_is_removed() {
    let mut cluster = Cluster::bootstrap(&[]).await;
    add_learner(&mut cluster).await;
    let signer = signer_of(&cluster.members[0]);
    let keys = Keys::open(&cluster.members[1].dir).unwrap();
    let id = keys.identity().unwrap().unwrap().member;
    let expired = signer.member(id, &own_key(&keys).unwrap(), days_ago(500)).unwrap();
    let assert_refused = |learner: &Member| {
        let output = Member::command(&learner.dir, learner.ports, None).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("was removed from the cluster, or has another key"), "{error}");
    };

    cluster.members[1].kill();
    certificate_write(&keys, &expired).unwrap();
    let own = keys.member_key().unwrap().unwrap();
    keys.member_key_write(&Machine::new("other").key.serialize_pem()).unwrap();
    assert_refused(&cluster.members[1]);

    keys.member_key_write(&own).unwrap();
    cluster.post(0, "/cluster/ca", Value::Null).await.expect(204);
    cluster.members[1].start_again();
    cluster.post(1, "/tenants", json!({"slug": "acme"})).await.expect(201);

    cluster.members[1].kill();
    certificate_write(&keys, &expired).unwrap();
    cluster.remove(0, "m2").await;
    assert_refused(&cluster.members[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_was_refused_before_the_upgrade_needs_a_readmission() {
    let mut cluster = Cluster::bootstrap(&["--play-level", "11"]).await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster.post(0, "/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    let token = json!({"cvlan": "prod", "expiresInSeconds": "3600"});
    let token = cluster.post(0, "/tenants/acme/tokens", token).await.expect(201).body;
    let machine = Machine::new("laptop");
    let node =
        machine.register(&cluster.members[0], token["secret"].as_str().unwrap()).await.node_id;
    let signer = signer_of(&cluster.members[0]);
    let csr = Csr::read(machine.renewal("")["csr"].as_str().unwrap()).unwrap();
    let expired_for = |days: u64| {
        signer.node(node.parse().unwrap(), &csr, &[0; 32], days_ago(365 + days), 0).unwrap()
    };
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names =
        vec![rcgen::SanType::URI(format!("node:{node}").try_into().unwrap())];
    let self_signed = params.self_signed(&machine.key).unwrap().pem();
    let check = async |cluster: &Cluster, status: u16| {
        let url = format!("https://{}/client/renew", cluster.members[0].node_address());
        for (certificate, status) in
            [(&expired_for(6), 200), (&expired_for(8), status), (&self_signed, status)]
        {
            send(cluster.http.post(&url).json(&machine.renewal(certificate))).await.expect(status);
        }
        let warnings = cluster.get(0, "/cluster").await.expect(200).body["warnings"].to_string();
        assert_eq!(warnings.contains(&format!("readmit {node}")), status == 401, "{warnings}");
        let refusals = cluster.get(0, "/tenants/acme/refusals").await.expect(200).body;
        assert_eq!(refusals["items"].as_array().unwrap().len(), 1, "{refusals}");
    };
    check(&cluster, 401).await;

    cluster.members[0].restart(&[]).await;
    add_learner(&mut cluster).await;
    await_level_12(&cluster).await;
    check(&cluster, 401).await;

    cluster.post(1, "/cluster/readmit", json!({})).await.problem(400, "name_invalid");
    cluster.post(1, "/cluster/readmit", json!({"name": "laptop"})).await.expect(204);
    check(&cluster, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn both_sides_name_a_refused_learner_until_it_is_readmitted() {
    let mut cluster = Cluster::bootstrap(&["--play-level", "11"]).await;
    add_learner(&mut cluster).await;
    cluster.members[0].restart(&[]).await;
    await_level_12(&cluster).await;
    cluster.members[1].kill();
    let keys = Keys::open(&cluster.members[1].dir).unwrap();
    let id = keys.identity().unwrap().unwrap().member;
    let signer = signer_of(&cluster.members[0]);
    let expired = signer.member(id, &own_key(&keys).unwrap(), days_ago(500)).unwrap();
    certificate_write(&keys, &expired).unwrap();

    let learner = &cluster.members[1];
    let output = Member::command(&learner.dir, learner.ports, None).output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(error.contains("cvlanctl cluster readmit"), "{error}");
    let is_named = async |cluster: &Cluster| {
        let status = cluster.get(0, "/cluster").await.expect(200).body;
        status["warnings"].to_string().contains("controller m2 is refused")
    };
    assert!(is_named(&cluster).await);

    cluster.post(0, "/cluster/readmit", json!({"name": "m2"})).await.expect(204);
    assert!(!is_named(&cluster).await);
    cluster.members[1].start_again();
    cluster.post(1, "/tenants", json!({"slug": "acme"})).await.expect(201);
}
