//! Tests that a learner holds none of the cluster's keys, yet serves every request on its
//! listeners.

use crate::common::{Cluster, Member, free_ports, voters};
use cvlan_testkit::{AgentListener, Machine, until};
use reqwest::Method;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

/// The files that a voter has in keys/.
const KEYS: [&str; 2] = ["cluster", "ca.key"];

pub fn password(cluster: &Cluster) -> String {
    let line = cluster.members[0].lines.iter().find(|l| l.contains("superadmin")).unwrap();
    line.split_whitespace().last().unwrap().to_owned()
}

/// Returns status, problem code, Retry-After and body.
async fn send_request(
    cluster: &Cluster,
    at: usize,
    path: &str,
    token: &str,
    body: Option<Value>,
) -> (u16, String, u64, Value) {
    let url = format!("https://127.0.0.1:{}/api/v1{path}", cluster.members[at].ports[0]);
    let method = if body.is_some() { Method::POST } else { Method::GET };
    let mut request = cluster.http.request(method, url).bearer_auth(token);
    if let Some(body) = body {
        request = request.json(&body);
    }
    let response = request.send().await.unwrap();
    let after =
        response.headers().get("retry-after").map_or(0, |v| v.to_str().unwrap().parse().unwrap());
    let (status, text) = (response.status().as_u16(), response.text().await.unwrap());
    let body: Value = serde_json::from_str(&text).unwrap_or_default();
    (status, body["code"].as_str().unwrap_or_default().to_owned(), after, body)
}

async fn login(cluster: &Cluster, at: usize, body: Value) -> (u16, Value) {
    let response = cluster.login(at, &body).await;
    (response.status, response.body)
}

fn text(body: &Value, key: &str) -> String {
    body[key].as_str().unwrap().to_owned()
}

/// Collects every file under a directory.
fn files(dir: &Path, into: &mut Vec<std::path::PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() { files(&path, into) } else { into.push(path) }
    }
}

/// Asserts that no file in the directory contains the cluster's keys in plaintext.
fn assert_no_cluster_keys(founder: &Path, dir: &Path) {
    let read = |name: &str| std::fs::read_to_string(founder.join("keys").join(name)).unwrap();
    let cluster: Value = serde_json::from_str(&read("cluster")).unwrap();
    let secrets = [read("ca.key").lines().nth(1).unwrap().to_owned(), text(&cluster, "key")];
    let mut all = Vec::new();
    files(dir, &mut all);
    assert!(all.iter().any(|path| path.ends_with("keys/member.key")));
    for path in all {
        let bytes = std::fs::read(&path).unwrap_or_default();
        let content = String::from_utf8_lossy(&bytes);
        assert!(!secrets.iter().any(|secret| content.contains(secret)), "{}", path.display());
    }
    assert!(KEYS.iter().all(|name| !dir.join("keys").join(name).exists()));
}

/// Starts one voter and one learner: two voters would tolerate no more failures than one.
pub async fn two() -> Cluster {
    let mut cluster = Cluster::bootstrap(&[]).await;
    let token = cluster.admit(0, "m2").await;
    let m2 = Member::start(cluster.dir("m2"), free_ports(), Some(&token));
    cluster.members.push(m2);
    cluster
}

/// Logs in and creates a tenant, CVLAN, registration token and machine, all through one member.
async fn check_full_workflow(cluster: &mut Cluster, at: usize, admin: &Value, slug: &str) {
    let (status, session) = login(cluster, at, admin.clone()).await;
    assert_eq!(status, 200, "{session}");
    cluster.token = text(&session, "accessToken");
    cluster.post(at, "/tenants", json!({"slug": slug})).await.expect(201);
    let cvlans = format!("/tenants/{slug}/cvlans");
    cluster.post(at, &cvlans, json!({"name": "prod", "ipv4Cidr": "10.0.0.0/24"})).await.expect(201);
    let wanted = json!({"cvlan": "prod", "expiresInSeconds": "3600", "maxUses": 10});
    let made = cluster.post(at, &format!("/tenants/{slug}/tokens"), wanted).await.expect(201).body;
    let machine = Machine::new(&format!("machine-{slug}"));
    let given = machine.register(&cluster.members[at], made["secret"].as_str().unwrap()).await;
    cluster.seen.clone_from(&given.checkpoint);
    let renewed = machine.renew(&cluster.members[at], &given.certificate).await;
    let mut stream = machine.sync(&cluster.members[at], &renewed.certificate).await.unwrap();
    stream.hello("").await;
    assert!(stream.map().await.self_.is_some());
    let nodes = cluster.get(at, &format!("/tenants/{slug}/nodes")).await.expect(200).body;
    assert_eq!(nodes["items"].as_array().unwrap().len(), 1, "{nodes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_has_no_keys_and_serves_every_request_in_soak() {
    let mut cluster = two().await;
    let (founder, dir) = (cluster.members[0].dir.clone(), cluster.members[1].dir.clone());
    let admin = json!({"name": "admin", "password": password(&cluster)});
    check_full_workflow(&mut cluster, 1, &admin, "acme").await;
    assert_eq!(
        login(&cluster, 1, json!({"name": "admin", "password": "wrong-password"})).await.0,
        401
    );

    // It works only once, through any member.
    let cvlan = |name: &str| json!({"name": name});
    for (first, then) in [(1, 0), (0, 1)] {
        let (key, path) = (format!("k{first}"), "/tenants/acme/cvlans");
        let body = cvlan(&key);
        let made = cluster.keyed(first, path, &key, &body).await.expect(201);
        let same = cluster.keyed(then, path, &key, &body).await.expect(201);
        assert_eq!((made.is_first(), same.replayed, &same.body), (true, true, &made.body));
        let other = cluster.keyed(then, path, &key, &cvlan("other")).await;
        other.problem(422, "idempotency_key_reused");
    }
    // Requests about the member itself need no keys, whatever the caller includes.
    cluster.keyed(1, "/log/verify", "verify", &json!({})).await.expect(200);

    // Permissions are the same as on any other member.
    cluster.post(1, "/tenants", json!({"slug": "other"})).await.expect(201);
    let user = json!({"name": "vera", "role": "readonly", "password": "a-long-password"});
    cluster.post(1, "/tenants/acme/users", user).await.expect(201);
    let vera = json!({"tenant": "acme", "name": "vera", "password": "a-long-password"});
    let vera = text(&login(&cluster, 1, vera).await.1, "accessToken");
    for at in [0, 1] {
        let cvlans = |tenant: &str| format!("/tenants/{tenant}/cvlans");
        assert_eq!(send_request(&cluster, at, &cvlans("acme"), &vera, None).await.0, 200);
        let (forbidden, code, ..) =
            send_request(&cluster, at, &cvlans("acme"), &vera, Some(cvlan("x"))).await;
        assert_eq!((forbidden, code.as_str()), (403, "forbidden"), "through {at}");
        let (hidden, ..) =
            send_request(&cluster, at, &cvlans("other"), &vera, Some(cvlan("x"))).await;
        assert_eq!(hidden, 404, "through {at}");
        assert_eq!(
            send_request(&cluster, at, &cvlans("acme"), "", Some(cvlan("x"))).await.1,
            "session_missing"
        );
        assert_eq!(
            send_request(&cluster, at, &cvlans("acme"), "a.b.c", Some(cvlan("x"))).await.1,
            "session_invalid"
        );
        let forged = format!("{}x", vera.rsplit_once('.').unwrap().0) + ".AAAA";
        assert_eq!(
            send_request(&cluster, at, &cvlans("acme"), &forged, None).await.1,
            "session_invalid"
        );
    }

    // A session ended here is invalid on all members and cannot be refreshed.
    let session = login(&cluster, 1, admin.clone()).await.1;
    let (access, refresh) =
        (text(&session, "accessToken"), json!({"refreshToken": text(&session, "refreshToken")}));
    let newer = send_request(&cluster, 1, "/auth/refresh", "", Some(refresh.clone())).await;
    assert_eq!(
        (newer.0, send_request(&cluster, 1, "/me", &access, None).await.0),
        (200, 200),
        "{}",
        newer.3
    );
    assert_eq!(send_request(&cluster, 1, "/auth/logout", "", Some(refresh.clone())).await.0, 204);
    for at in [0, 1] {
        assert_eq!(
            send_request(&cluster, at, "/me", &access, None).await.1,
            "session_invalid",
            "through {at}"
        );
        assert_eq!(
            send_request(&cluster, at, "/auth/refresh", "", Some(refresh.clone())).await.1,
            "session_invalid"
        );
    }
    assert_eq!(send_request(&cluster, 0, "/auth/logout", "", Some(refresh)).await.0, 204, "again");

    // It serves backups like the others, because a backup does not contain the keys that it lacks.
    let file = cluster.dir("of-a-learner.cvbackup");
    crate::backup::backup(&cluster, 1, &file).await;
    let report = cvlan_runtime::cluster::backup_file::check(&file, Vec::new()).unwrap();
    let (epoch, seq) = cluster.seen.split_once('.').unwrap();
    assert!(
        report.events >= seq.parse().unwrap() && epoch == report.epoch.to_string(),
        "{report:?}"
    );

    // Without a voter, previously seen requests are served and others report what is missing, also
    // after a restart.
    let unseen = text(&login(&cluster, 0, admin.clone()).await.1, "accessToken");
    assert_no_cluster_keys(&founder, &dir);
    cluster.members[0].kill();
    let seen = cluster.token.clone();
    assert_eq!(send_request(&cluster, 1, "/tenants/acme/nodes", &seen, None).await.0, 200);
    for (path, token, body) in [
        ("/tenants/acme/nodes", &unseen, None),
        ("/tenants/acme/cvlans", &seen, Some(cvlan("late"))),
        ("/auth/login", &String::new(), Some(admin.clone())),
    ] {
        let (status, code, after, body) = send_request(&cluster, 1, path, token, body).await;
        assert_eq!((status, code.as_str()), (503, "voter_unreachable"), "{path}: {body}");
        assert!(after >= 1, "{path}");
    }
    let listener = format!("https://{}/client/register", cluster.members[1].node_address());
    let http = cvlan_testkit::http_client(&cluster.members[1].ca_pem());
    let refused = http.post(listener).json(&json!({})).send().await.unwrap();
    assert_eq!(refused.status(), 503);
    assert!(refused.headers().contains_key("retry-after"));
    cluster.members[1].kill();
    // On its own, it could not unseal any of the log's secrets.
    let mut alone = Member::command(&dir, cluster.members[1].ports, None);
    let out = alone.arg("--force-new-cluster").stderr(Stdio::piped()).output().unwrap();
    let stderr = String::from_utf8_lossy(&out.stderr);
    assert!(
        !out.status.success() && stderr.contains("does not have the cluster's keys"),
        "{stderr}"
    );
    cluster.members[1].start_again();
    assert_eq!(send_request(&cluster, 1, "/me", &unseen, None).await.1, "voter_unreachable");
    cluster.members[0].start_again();
    until("the voter vouches for the session", async || {
        let (status, code, ..) = send_request(&cluster, 1, "/me", &unseen, None).await;
        if status == 200 { Ok(()) } else { Err(code) }
    })
    .await;

    // Once it is a voter, it has the keys and depends on no other member.
    let token = cluster.admit(1, "m3").await;
    let m3 = Member::start(cluster.dir("m3"), free_ports(), Some(&token));
    cluster.members.push(m3);
    cluster.until("there are three voters", |c| voters(c) == 3).await;
    for name in KEYS {
        let mode = std::fs::metadata(dir.join("keys").join(name)).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{name}");
    }
    cluster.members[0].kill();
    cluster
        .until_at(1..3, "another leads", |c| {
            crate::common::roles(c)[1..].iter().any(|(_, r)| r == "leader")
        })
        .await;
    check_full_workflow(&mut cluster, 1, &admin, "after").await;
    check_full_workflow(&mut cluster, 2, &admin, "last").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permanent_learner_is_passed_over_and_gets_no_keys() {
    let mut cluster = two().await;
    for (name, is_permanent) in [("far", true), ("m3", false)] {
        let request = json!({"name": name, "permanentLearner": is_permanent});
        let added = cluster.post(0, "/cluster/members", request).await.expect(201);
        let member =
            Member::start(cluster.dir(name), free_ports(), added.body["joinToken"].as_str());
        cluster.members.push(member);
        cluster.until_at(0..1, "far has caught up", |c| c["items"][2]["behind"] == "0").await;
    }
    let list = cluster.until_at(0..1, "m3 votes", |c| c["items"][3]["voter"] == true).await;
    assert_eq!(list["items"][2]["permanentLearner"], true, "{list}");

    let promoted = cluster.post(0, "/cluster/members/far/promote", json!({})).await;
    promoted.problem(409, "member_permanent_learner");
    assert!(!cluster.members[2].dir.join("keys/cluster").exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_is_not_promoted_before_it_has_the_keys() {
    let mut cluster = two().await;
    // Block the path to which the file would be written.
    let blocked = cluster.members[1].dir.join("keys/.cluster.new");
    std::fs::create_dir(&blocked).unwrap();
    cluster
        .until_at(0..1, "m2 follows", |c| {
            let ready = c["items"][1]["behind"] == "0" && c["items"][1].get("heardMs").is_some();
            ready && crate::common::roles(c).iter().any(|(name, r)| name == "m2" && r == "learner")
        })
        .await;
    let promote = async || {
        let response = cluster.post(1, "/cluster/members/m2/promote", json!({})).await;
        // After a pause the learner briefly seems unresponsive.
        if response.body["code"] == "member_behind" {
            Err(response.body.to_string())
        } else {
            Ok(response)
        }
    };
    until("m2 has caught up", promote).await.problem(503, "keys_not_handed_over");
    let token = cluster.admit(0, "m3").await;
    let m3 = Member::start(cluster.dir("m3"), free_ports(), Some(&token));
    cluster.members.push(m3);
    let waits = |c: &Value| c["items"][1]["waits"].as_str().is_some_and(|why| why.contains("keys"));
    let list = cluster.until_at(0..1, "it reports the reason", waits).await;
    assert_eq!(voters(&list), 1, "{list}");
    std::fs::remove_dir(&blocked).unwrap();
    let is_done =
        |c: &Value| voters(c) == 3 && c["items"][1]["waits"].as_str().is_none_or(str::is_empty);
    cluster.until_at(0..1, "there are three voters, and m2 waits for nothing", is_done).await;
}
