//! Tests cluster key rotation, while a voter is down and once all voters have the new key.

use crate::common::Cluster;
use crate::keys::password;
use crate::life::prod;
use cvlan_testkit::{Machine, is_transient, until};
use reqwest::Method;
use serde_json::{Value, json};

impl Cluster {
    /// Logs in again, because the previous session has ended.
    async fn log_in_again(&mut self, at: usize, password: &str) {
        let body = json!({"name": "admin", "password": password});
        let response = self.login(at, &body).await.expect(200).body;
        self.token = response["accessToken"].as_str().unwrap().to_owned();
    }

    /// The names of the cluster keys in this member's directory, with the active key first.
    fn key_names(&self, at: usize) -> Vec<String> {
        let file = self.members[at].dir.join("keys/cluster");
        let file: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        let others = file["others"].as_array().into_iter().flatten();
        let all = std::iter::once(&file).chain(others);
        all.map(|key| key["id"].as_str().unwrap().to_owned()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_voters_seal_with_a_new_cluster_key_in_soak() {
    let mut cluster = Cluster::three().await;
    prod(&mut cluster).await;
    let password = password(&cluster);
    let wanted = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 10});
    let made = cluster.post(0, "/tenants/acme/tokens", wanted.clone()).await.expect(201).body;
    let early = made["secret"].as_str().unwrap().to_owned();
    let [first] = &cluster.key_names(0)[..] else { panic!("one key") };
    let first = first.clone();

    // All voters must have the new key first.
    cluster.members[2].kill();
    for _ in 0..6 {
        let refused = cluster.post(1, "/cluster/key", Value::Null).await;
        assert!(refused.body["detail"].as_str().unwrap().starts_with("controller m3 is a voter"));
        refused.problem(503, "voter_needed");
    }
    assert_eq!(cluster.key_names(1).len(), 2, "all attempts are with one key");
    cluster.get(1, "/tenants/acme").await.expect(200);
    cluster.members[2].start_again();
    cluster.until("all vote", |c| crate::common::voters(c) == 3).await;

    let mut may_be_done = false;
    let replaced = async || {
        let response = cluster.send_request(1, Method::POST, "/cluster/key", None).await;
        let response = response.map_err(|e| e.to_string())?;
        // The new key ends this session, so a repeated request cannot get the lost response.
        if response.status == 204 || (response.status == 401 && may_be_done) {
            return Ok(());
        }
        may_be_done |= is_transient(response.status, &response.body);
        Err(response.body.to_string())
    };
    until("the cluster key is replaced", replaced).await;
    assert_eq!(cluster.get(1, "/tenants/acme").await.status, 401, "all sessions have ended");
    let new = async || {
        let names: Vec<Vec<String>> = (0..3).map(|at| cluster.key_names(at)).collect();
        let is_new = |each: &Vec<String>| each[0] == names[0][0] && each[0] != first;
        if names.iter().all(is_new) { Ok(()) } else { Err(format!("{names:?}")) }
    };
    until("all seal with the new key", new).await;
    assert!(cluster.key_names(0).contains(&first), "earlier backups need the former key");

    // The tenant's secrets can be unsealed on every member, even after a restart: one of them signs
    // tokens.
    for at in 0..3 {
        cluster.members[at].kill();
        cluster.members[at].start_again();
        cluster.log_in_again(at, &password).await;
        let made = cluster.post(at, "/tenants/acme/tokens", wanted.clone()).await.expect(201).body;
        for (name, token) in [("early", &*early), ("late", made["secret"].as_str().unwrap())] {
            let machine = Machine::new(&format!("{name}-{at}"));
            machine.register(&cluster.members[at], token).await;
        }
    }
    cluster.post(0, "/tenants", json!({"slug": "other"})).await.expect(201);
}
