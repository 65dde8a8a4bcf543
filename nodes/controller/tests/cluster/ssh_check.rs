//! Tests check mode and SSH login records across controllers.

use crate::common::{Cluster, send};
use cvlan_runtime::base::clock::{now_ms, rfc3339};
use cvlan_testkit::{FlowReporter, Member, until};
use reqwest::Method;
use serde_json::{Value, json};

const PASSWORD: &str = "a password of some length";
const CHECK: &str = "/client/ssh/check";

/// Repeats the request during an election.
async fn post(server: &FlowReporter, member: &Member, path: &str, body: &Value) -> Value {
    until(path, async || match server.post_json(member, path, body).await {
        (200 | 204, response) => Ok(response),
        refusal => Err(format!("{refusal:?}")),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ssh_check_sees_the_newest_verification_or_fails_in_soak() {
    let mut cluster = Cluster::three().await;
    cluster.post(0, "/tenants", json!({"slug": "acme"})).await.expect(201);
    cluster.post(0, "/tenants/acme/cvlans", json!({"name": "prod"})).await.expect(201);
    let user = json!({"name": "ann", "role": "basic", "password": PASSWORD});
    cluster.post(0, "/tenants/acme/users", user).await.expect(201);
    let token = json!({"cvlan": "prod", "maxUses": 2, "expiresInSeconds": 3600});
    let token = cluster.post(0, "/tenants/acme/tokens", token).await.expect(201).body;
    let token = token["secret"].as_str().unwrap();
    let db = FlowReporter::enrol(&cluster.members[0], token, "db").await;
    let laptop = FlowReporter::enrol(&cluster.members[0], token, "laptop").await;
    let rule =
        json!({"name": "prod", "from": ["any"], "to": ["any"], "as": ["root"], "check": "1h"});
    for (path, change) in [
        ("nodes/laptop", json!({"owner": "ann"})),
        ("policy", json!({"setSsh": {"items": [rule]}})),
    ] {
        cluster.write(0, Method::PATCH, &format!("/tenants/acme/{path}"), change).await.expect(200);
    }
    let source = json!({"sourceId": laptop.id.text()});
    assert_eq!(post(&db, &cluster.members[2], CHECK, &source).await["passedRules"], json!([]));

    cluster.members[2].kill();
    let login = json!({"tenant": "acme", "name": "ann", "password": PASSWORD});
    let login = cluster.login(0, &login).await.expect(200).body;
    let verify = cluster.http.post(cluster.url(1, "/me/nodes/laptop/verify")).json(&json!({}));
    send(verify.bearer_auth(login["accessToken"].as_str().unwrap())).await.expect(200);
    cluster.members[2].start_again();
    assert_eq!(
        post(&db, &cluster.members[2], CHECK, &source).await["passedRules"],
        json!(["prod"])
    );

    let attempt = json!({"id": db.id.text(), "at": rfc3339(now_ms()), "sourceId": laptop.id.text(), "address": "10.0.0.3"});
    for member in &cluster.members {
        post(&db, member, "/client/ssh/logins", &json!({"attempts": [attempt]})).await;
    }
    for at in 0..3 {
        let list = cluster.get(at, "/log/logins?server=db").await.expect(200).body;
        assert!(list["items"][0]["count"] == "1" && list["items"][1].is_null(), "{list}");
    }

    let mut stream = db.connect(&cluster.members[2]).await;
    stream.report_ssh("broken", "no sshd").await;
    until("another controller shows the SSH state", async || {
        let ssh = cluster.get(1, "/tenants/acme/nodes/db").await.body["ssh"].clone();
        if ssh["detail"] == "no sshd" { Ok(()) } else { Err(ssh.to_string()) }
    })
    .await;

    cluster.members[0].kill();
    cluster.members[1].kill();
    assert_eq!(db.post_json(&cluster.members[2], CHECK, &source).await.0, 503);
}
