//! Tests that the cluster accepts a code once, and that logins with a code work without a leader.

use crate::common::{Cluster, send};
use cvlan_testkit::credentials::totp_codes;
use cvlan_testkit::until;
use serde_json::{Value, json};

#[tokio::test(flavor = "multi_thread")]
async fn totp_codes_work_once_with_and_without_a_leader_in_soak() {
    let mut cluster = Cluster::three().await;
    let mut login = json!({"name": "ann", "password": "a password of some length"});
    let user = json!({"name": "ann", "role": "superadmin", "password": login["password"]});
    cluster.post(0, "/users", user).await.expect(201);
    let token = cluster.login(0, &login).await.expect(200).body["accessToken"].clone();
    cluster.token = token.as_str().unwrap().to_owned();
    let secret = cluster.post(0, "/me/totp/secret", json!({})).await.expect(200).body;
    let [code, next] = totp_codes(secret["secret"].as_str().unwrap());
    let request = json!({"password": login["password"], "secret": secret["secret"], "code": code});
    let enabled = cluster.write(0, reqwest::Method::POST, "/me/totp", request).await.expect(200);
    for at in 0..3 {
        assert_eq!(cluster.get(at, "/me/totp").await.body["enabled"], true);
    }
    let mut with_code = |code: &Value| {
        login["code"] = code.clone();
        login.clone()
    };

    let body = with_code(&json!(next));
    let at = |at| send(cluster.http.post(cluster.url(at, "/auth/login")).json(&body));
    let (a, b, c) = tokio::join!(at(0), at(1), at(2));
    let mut statuses = [a.status, b.status, c.status];
    statuses.sort();
    assert_eq!(statuses, [200, 401, 401]);

    // The survivor is a follower, so its own log cannot hold the use of the code.
    let survivor = (cluster.leader().await + 1) % 3;
    let others = [(survivor + 1) % 3, (survivor + 2) % 3];
    others.into_iter().for_each(|at| cluster.members[at].kill());
    let body = with_code(&enabled.body["recoveryCodes"][0]);
    cluster.login(survivor, &body).await.expect(200);
    cluster.login(survivor, &body).await.problem(401, "totp_code_invalid");

    cluster.members[others[0]].start_again();
    until("the log has the use of the recovery code", async || {
        let status = cluster.get(others[0], "/me/totp").await.body;
        if status["recoveryCodesLeft"] == 7 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    cluster.login(others[0], &body).await.problem(401, "totp_code_invalid");
}
