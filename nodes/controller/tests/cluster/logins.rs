//! Tests that every controller lists the logins of all, with the client's own address.

use crate::common::{Cluster, send};
use cvlan_testkit::{Member, free_ports, until};
use serde_json::json;
use std::collections::BTreeSet;

const LEARNER: usize = 3;
const PASSWORD: &str = "a password of some length";

async fn until_listed(cluster: &Cluster, at: usize, query: &str, expected: &BTreeSet<String>) {
    until(&format!("member {at} lists {query}"), async || {
        let list = cluster.get(at, &format!("/log/logins?{query}")).await.expect(200).body;
        let items = list["items"].as_array().unwrap().iter();
        let addresses: BTreeSet<_> =
            items.map(|it| it["address"].as_str().unwrap().to_owned()).collect();
        if addresses == *expected { Ok(()) } else { Err(list.to_string()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logins_at_any_member_are_listed_by_all_and_outlive_their_controller_in_soak() {
    let flags = ["--trusted-proxies", "127.0.0.1"];
    let mut cluster = Cluster::three_with(&flags).await;
    let token = cluster.admit(0, "m4").await;
    cluster.members.push(Member::start_with(cluster.dir("m4"), free_ports(), Some(&token), &flags));
    for tenant in ["acme", "other"] {
        cluster.post(0, "/tenants", json!({"slug": tenant})).await.expect(201);
        let user = json!({"name": "ann", "role": "basic", "password": PASSWORD});
        cluster.post(0, &format!("/tenants/{tenant}/users"), user).await.expect(201);
    }

    let log_in = async |at: usize, tenant: &str, password: &str, address: &str| {
        let body = json!({"tenant": tenant, "name": "ann", "password": password});
        let request = cluster.http.post(cluster.url(at, "/auth/login")).json(&body);
        send(request.header("x-forwarded-for", address)).await
    };
    let users: BTreeSet<_> = (0..=LEARNER).map(|at| format!("192.0.2.{at}")).collect();
    let guessers: BTreeSet<_> = (0..=LEARNER).map(|at| format!("203.0.113.{at}")).collect();
    for (at, (user, guesser)) in users.iter().zip(&guessers).enumerate() {
        cluster.get(at, "/tenants/other/users/ann").await.expect(200);
        log_in(at, "acme", PASSWORD, user).await.expect(200);
        log_in(at, "other", "wrong", guesser).await.expect(401);
    }

    for at in 0..=LEARNER {
        until_listed(&cluster, at, "tenant=acme", &users).await;
        until_listed(&cluster, at, "tenant=other&result=refused", &guessers).await;
    }
    cluster.members[0].kill();
    until_listed(&cluster, 1, "tenant=acme", &users).await;
}
