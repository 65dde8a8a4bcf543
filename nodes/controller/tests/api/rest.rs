//! Tests behaviour common to the whole API: errors, lists, read consistency and events.

use crate::common::{Controller, Machine, PASSWORD, Session, options, send, wg_key};
use cvlan_admin::http::admin::events::FOLLOWERS_SHARE;
use cvlan_admin::http::admin::export::EXPORTS_SHARE;
use cvlan_controller::process::start::Options;
use cvlan_core::id::TenantId;
use cvlan_testkit::{TEST_TIMEOUT, until, until_true};
use reqwest::Method;
use serde_json::{Value, json};
use std::time::Duration;

async fn nodes(admin: &Session<'_>, count: usize) {
    for i in 0..count {
        let body = json!({"cvlan": "prod", "name": format!("n{i:02}"), "wgPublicKey": wg_key()});
        admin.post("/tenants/acme/nodes", body).await.expect(201);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_requests_are_rejected() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let seq = controller.seq();
    let unknown = admin.get("/nowhere").await.problem(404, "route_not_found");
    assert!(unknown.text.contains(r#""cause":"unknown_path""#), "{}", unknown.text);
    admin.get("/tenants/acme/").await.problem(404, "route_not_found");
    let refused = admin.delete("/tenants").await.problem(405, "method_not_allowed");
    assert_eq!(refused.header("allow"), "GET, POST, HEAD, OPTIONS");
    let post = || admin.request(Method::POST, "/tenants");
    send(post().body("{}")).await.problem(415, "content_type");
    send(post().header("content-type", "text/plain").body("{}")).await.problem(415, "content_type");
    let json = || post().header("content-type", "application/json; charset=utf-8");
    send(json().body("")).await.problem(400, "body_invalid");
    send(json().body("{\"slug\":")).await.problem(400, "body_invalid");
    send(json().body("{\"slug\":\"a\",\"colour\":\"red\"}")).await.problem(400, "body_invalid");
    send(json().body("{\"slug\":7}")).await.problem(400, "body_invalid");
    send(json().body("x".repeat((1 << 20) + 1))).await.problem(413, "body_too_large");
    // A body without a length is counted as it is read.
    let chunks = (0..40).map(|_| Ok::<_, std::io::Error>(vec![b' '; 64 << 10]));
    let stream = reqwest::Body::wrap_stream(futures_util::stream::iter(chunks));
    send(json().body(stream)).await.problem(413, "body_too_large");
    // Unauthenticated callers have a lower body limit.
    for path in ["login", "refresh", "logout"] {
        let body = |length| json!({"name": "x".repeat(length)});
        let ask = |length| {
            send(
                controller
                    .request(Method::POST, &format!("/api/v1/auth/{path}"))
                    .json(&body(length)),
            )
        };
        ask(33 << 10).await.problem(413, "body_too_large");
        assert_ne!(ask(31 << 10).await.status, 413, "{path}");
    }
    admin.post("/tenants", json!({"slug": "Not A Slug"})).await.problem(400, "name_invalid");
    admin.post("/tenants", json!({"slug": "acme"})).await.problem(409, "tenant_exists");
    admin.delete("/tenants/acme").await.problem(409, "tenant_not_empty");
    admin.get("/tenants/acme/nodes/none").await.problem(404, "node_not_found");
    admin.get("/tenants/acme/nodes?colour=red").await.problem(400, "query_invalid");
    admin.get("/tenants/acme/nodes?limit=0").await.problem(400, "query_invalid");
    admin.get("/tenants/acme/nodes?limit=1001").await.problem(400, "query_invalid");
    admin.get("/tenants/acme/nodes?sort=colour").await.problem(400, "sort_invalid");
    admin.get("/tenants/acme/nodes?cursor=x").await.problem(400, "cursor_invalid");
    admin.get("/tenants/acme/nodes?status=tired").await.problem(400, "filter_invalid");
    admin.get("/tenants/acme/nodes?cvlan=none").await.problem(404, "cvlan_not_found");
    admin.get("/log/events?noun=ghost").await.problem(400, "query_invalid");
    admin.get("/log/events?id=x").await.problem(400, "query_invalid");
    admin.get("/log/events?follow=maybe").await.problem(400, "query_invalid");
    send(admin.request(Method::GET, "/me").header("if-match", "x"))
        .await
        .problem(400, "if_match_invalid");
    assert_eq!(controller.seq(), seq);
    let response =
        send(admin.request(Method::GET, "/me").header("x-request-id", "my-own.id_1")).await;
    assert_eq!(response.header("x-request-id"), "my-own.id_1");
    let response = send(admin.request(Method::GET, "/me").header("x-request-id", "not one!")).await;
    assert_ne!(response.header("x-request-id"), "not one!");
    for name in ["cvlan-checkpoint", "cvlan-time", "etag", "x-request-id"] {
        assert!(!response.header(name).is_empty(), "{name}");
    }
    assert_eq!(
        (response.header("cache-control"), response.header("x-content-type-options")),
        ("no-store", "nosniff")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn update_with_a_stale_revision_is_rejected() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    nodes(&admin, 1).await;
    let seen = admin.get("/tenants/acme/nodes/n00").await.expect(200);
    let patch = |etag: &str, body: Value| {
        send(
            admin
                .request(Method::PATCH, "/tenants/acme/nodes/n00")
                .header("if-match", etag)
                .json(&body),
        )
    };
    let changed = patch(seen.header("etag"), json!({"status": "disabled"})).await.expect(200);
    assert_ne!(changed.header("etag"), seen.header("etag"));
    let seq = controller.seq();
    patch(seen.header("etag"), json!({"name": "other"})).await.problem(412, "revision_mismatch");
    assert_eq!(controller.seq(), seq);
    // A no-op appends nothing.
    let same = patch(changed.header("etag"), json!({"name": "n00"})).await.expect(200);
    assert_eq!((same.header("etag"), controller.seq()), (changed.header("etag"), seq));
    let request = admin.request(Method::DELETE, "/tenants/acme/nodes/n00").header("if-match", "*");
    send(request).await.expect(204);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_sees_what_it_wrote() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let read = |checkpoint: String| {
        send(
            admin
                .request(Method::GET, "/tenants/acme/nodes")
                .header("cvlan-checkpoint", checkpoint),
        )
    };
    for i in 0..20 {
        let body = json!({"cvlan": "prod", "name": format!("n{i}"), "wgPublicKey": wg_key()});
        let made = admin.post("/tenants/acme/nodes", body).await.expect(201);
        let listed = read(made.header("cvlan-checkpoint").to_owned()).await.expect(200);
        assert_eq!(listed.header("x-total-count"), (i + 1).to_string());
        let id = made.json()["id"].as_str().unwrap().to_owned();
        admin.get(&format!("/tenants/acme/nodes/{id}")).await.expect(200);
    }
    let now = admin.get("/me").await.header("cvlan-checkpoint").to_owned();
    let (epoch, seq) = now.split_once('.').unwrap();
    read(format!("{epoch}.{}", seq.parse::<u64>().unwrap() + 1))
        .await
        .problem(400, "checkpoint_beyond");
    read(format!("{}.1", "00".repeat(16))).await.problem(412, "epoch_other");
    read("x".into()).await.problem(400, "checkpoint_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_include_acknowledged_writes_or_report_lag() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    // Read without a checkpoint, as a script would.
    let total = async |path: &str| {
        let listed = send(admin.request(Method::GET, path)).await.expect(200);
        listed.header("x-total-count").parse::<usize>().unwrap()
    };
    for round in 1..=10 {
        let node = |n: usize| json!({"cvlan": "prod", "name": format!("n{round}-{n}"), "wgPublicKey": wg_key()});
        let items: Vec<_> = (0..20).map(node).collect();
        admin.post("/tenants/acme/nodes:bulk", json!({"items": items})).await.expect(201);
        assert_eq!(total("/tenants/acme/nodes?limit=1").await, 20 * round);
        assert_eq!(total(&format!("/tenants/acme/nodes?q=n{round}-19")).await, 1);
        admin.token(1).await;
        assert_eq!(total("/tenants/acme/tokens").await, round);
        let changed = admin.post("/tenants/acme/groups", json!({"name": format!("g{round}")}));
        let group = changed.await.expect(201).json()["id"].as_str().unwrap().to_owned();
        let events = format!("/log/events?noun=group&id={group}");
        let events = send(admin.request(Method::GET, &events)).await.expect(200);
        assert_eq!(events.text.lines().count(), 1, "{}", events.text);
    }
    // A view that has stalled.
    let views = controller.running.app().views.clone();
    tokio::task::spawn_blocking(move || views.stop()).await.unwrap();
    assert_eq!(total("/tenants/acme/tokens").await, 10, "the view is still complete");
    admin.token(1).await;
    send(admin.request(Method::GET, "/tenants/acme/tokens")).await.problem(503, "view_behind");
}

#[tokio::test(flavor = "multi_thread")]
async fn lists() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    admin.post("/tenants/acme/cvlans", json!({"name": "lab"})).await.expect(201);
    nodes(&admin, 7).await;
    let made = admin
        .post("/tenants/acme/nodes", json!({"cvlan": "lab", "name": "x", "wgPublicKey": wg_key()}))
        .await;
    let now = made.expect(201).header("cvlan-checkpoint").to_owned();
    let get = |query: String| {
        send(
            admin
                .request(Method::GET, &format!("/tenants/acme/nodes{query}"))
                .header("cvlan-checkpoint", &now),
        )
    };
    let names = |v: &Value| -> Vec<String> {
        v["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|n| n["name"].as_str().unwrap().to_owned())
            .collect()
    };
    let (mut cursor, mut all) = (String::new(), Vec::new());
    loop {
        let page = get(format!("?limit=3&sort=name&cursor={cursor}")).await.expect(200);
        assert_eq!(page.header("x-total-count"), "8");
        all.extend(names(&page.json()));
        cursor = page.json()["nextCursor"].as_str().unwrap().to_owned();
        if cursor.is_empty() {
            break;
        }
    }
    assert_eq!(all, ["n00", "n01", "n02", "n03", "n04", "n05", "n06", "x"]);
    assert_eq!(names(&get("?cvlan=lab".into()).await.json()), ["x"]);
    assert_eq!(names(&get("?q=N03".into()).await.json()), ["n03"]);
    assert_eq!(names(&get("?status=disabled".into()).await.json()), [""; 0]);
    assert_eq!(names(&get("?sort=-name&limit=1".into()).await.json()), ["x"]);
    let tenants =
        send(admin.request(Method::GET, "/tenants").header("cvlan-checkpoint", &now)).await.json();
    assert_eq!(
        (tenants["items"].as_array().unwrap().len(), tenants["items"][0]["nodeCount"].as_u64()),
        (2, Some(8))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn tenant_users_see_only_their_tenant() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let user = json!({"name": "ann", "role": "tenantadmin", "password": crate::common::PASSWORD});
    let made = admin.post("/tenants/acme/users", user).await.expect(201);
    admin.post("/tenants/other/cvlans", json!({"name": "theirs"})).await.expect(201);
    let ann = controller.session("acme", "ann", crate::common::PASSWORD).await;
    let tenant = made.json()["tenantId"].as_str().unwrap().to_owned();
    let fresh = admin.get("/me").await.header("cvlan-checkpoint").to_owned();
    let get = |path: &str| send(ann.request(Method::GET, path).header("cvlan-checkpoint", &fresh));
    let tenants = get("/tenants").await.expect(200).json();
    assert_eq!(
        (tenants["items"].as_array().unwrap().len(), tenants["items"][0]["slug"].as_str()),
        (1, Some("acme"))
    );
    for path in ["/log/events", "/log/events?noun=cvlan", "/log/events?noun=user"] {
        let events = get(path).await.expect(200).text;
        assert!(events.lines().count() > 0, "{path}");
        for line in events.lines() {
            let event: Value = serde_json::from_str(line).unwrap();
            assert_eq!(event["tenantId"], *tenant, "{line}");
        }
    }
    // Pagination resumes correctly even if most of the log belongs to other tenants.
    let mut from = 1;
    let mut seen = Vec::new();
    loop {
        let page = get(&format!("/log/events?from={from}&limit=1")).await.expect(200);
        seen.extend(
            page.text
                .lines()
                .map(|l| serde_json::from_str::<Value>(l).unwrap()["tenantSeq"].clone()),
        );
        match page.header("cvlan-next-seq") {
            "" => break,
            next => from = next.parse().unwrap(),
        }
    }
    assert_eq!(seen, ["1", "2", "3"], "the tenant's own numbers, without a gap");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_contain_no_secrets() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let user = json!({"name": "ann", "role": "member", "password": crate::common::PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    let page = admin.get("/log/events").await.expect(200).text;
    let list =
        send(admin.request(Method::GET, "/log/events").header("accept", "application/json")).await;
    assert_eq!(list.json()["items"].as_array().unwrap().len(), page.lines().count());
    let head = controller.running.app().log.head();
    let state = &head.state;
    let mut secrets = vec!["$argon2id".to_owned(), controller.password.clone()];
    let seeds = state.tenants.values().filter_map(|t| t.record.signing_keys[0].seed.clone());
    let jwt = state.system.jwt_keys.iter().filter_map(|k| k.secret.clone());
    for sealed in seeds.chain(jwt).chain([state.system.challenge_key.clone()]) {
        secrets.push(base64::Engine::encode(
            &base64::engine::general_purpose::STANDARD,
            sealed.ciphertext,
        ));
    }
    assert_eq!(secrets.len(), 5);
    for secret in secrets {
        assert!(!page.contains(&secret) && !list.text.contains(&secret), "{secret}");
    }
    assert!(page.contains("\"passwordHash\":\"redacted\""));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_members_history() {
    use cvlan_core::{Command, member::MemberCommand};
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let app = controller.running.app();
    let (name, secret_hash) = ("m2".to_owned(), [0xab; 32]);
    let admit = Command::Member(MemberCommand::Admit { name, secret_hash, life_ms: 60_000 });
    app.command(Default::default(), admit).await.unwrap();
    let id = app.log.head().state.member_find("m2").unwrap().id;
    let remove = Command::Member(MemberCommand::Remove { id });
    app.command(Default::default(), remove).await.unwrap();
    let fresh = admin.get("/me").await.header("cvlan-checkpoint").to_owned();
    let get = async |query: &str| {
        let path = format!("/log/events?{query}");
        let text = send(admin.request(Method::GET, &path).header("cvlan-checkpoint", &fresh))
            .await
            .expect(200)
            .text;
        text.lines().map(|l| serde_json::from_str::<Value>(l).unwrap()).collect::<Vec<_>>()
    };
    let events = get(&format!("noun=member&id={id}")).await;
    assert_eq!(events.len(), 2, "{events:?}");
    let admitted = &events[0]["member"]["admitted"];
    assert_eq!((&admitted["name"], &admitted["secretHash"]), (&json!("m2"), &json!("")));
    assert_eq!(events[1]["member"]["removed"]["memberId"], id.to_string());
    // The audit table of a new view starts at the newest event and is filled backwards.
    let founder = until("the audit has the founder's events", async || {
        let events = get("id=1").await;
        if events.len() >= 3 { Ok(events) } else { Err(format!("{events:?}")) }
    })
    .await;
    assert!(founder[0]["system"]["bootstrapped"].is_object(), "{founder:?}");
    assert_eq!(founder[1]["system"]["advertisementChanged"]["memberId"], "1");
    admin.get("/log/events?id=first").await.problem(400, "query_invalid");
}

/// Reads a live stream until it has the given number of messages.
async fn messages(
    response: &mut reqwest::Response,
    text: &mut String,
    count: usize,
) -> Vec<(String, String, Value)> {
    loop {
        let whole: Vec<_> = text.split("\n\n").filter(|m| m.contains("data: ")).collect();
        if whole.len() >= count && text.ends_with("\n\n") {
            let field = |m: &str, name: &str| {
                let line = m.lines().find_map(|l| l.strip_prefix(&format!("{name}: ")));
                line.unwrap_or_default().to_owned()
            };
            let message = |m: &&str| {
                (
                    field(m, "id"),
                    field(m, "event"),
                    serde_json::from_str(&field(m, "data")).unwrap(),
                )
            };
            let found = whole.iter().map(message).collect();
            text.clear();
            return found;
        }
        let chunk = tokio::time::timeout(TEST_TIMEOUT, response.chunk()).await.expect("a message");
        text.push_str(std::str::from_utf8(&chunk.unwrap().expect("still open")).unwrap());
    }
}

/// Counts the keep-alive comments in a part of a live stream.
pub fn keep_alives(text: &str) -> usize {
    text.split("\n\n").filter(|message| *message == ":").count()
}

/// Asserts that a write wakes a live stream that has been read to its end. The server also reads
/// the log after each keep-alive, so an event that follows one proves nothing: the write is repeated.
pub async fn assert_a_write_wakes(admin: &Session<'_>, response: &mut reqwest::Response) {
    for attempt in 0..3 {
        let slug = format!("wake-{attempt}");
        admin.post("/tenants", json!({"slug": slug})).await.expect(201);
        let mut text = String::new();
        let read = async {
            while !text.contains(&slug) || !text.ends_with("\n\n") {
                let chunk = response.chunk().await.unwrap().expect("still open");
                text.push_str(std::str::from_utf8(&chunk).unwrap());
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, read).await.expect("the event");
        if keep_alives(&text) == 0 {
            return;
        }
    }
    panic!("events arrive only after a keep-alive");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_for_display_has_sentences_and_node_states() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let machine = Machine::new("nas");
    let given = machine.register(&controller, &admin.token(1).await).await;
    let node = format!("/tenants/acme/nodes/{}", given.node_id);
    let follow = admin.request(Method::GET, "/log/events?follow=true&display=true");
    let (mut response, mut text) = (follow.send().await.unwrap(), String::new());
    let mut received = Vec::new();
    let mut next = async |kind: &str| loop {
        if received.is_empty() {
            received = messages(&mut response, &mut text, 1).await;
        }
        let (_, found, data) = received.remove(0);
        if found == kind {
            break data;
        }
    };
    let sentence = |event: &Value| -> String {
        let parts = event["sentence"]["parts"].as_array().unwrap();
        parts.iter().map(|part| part["text"].as_str().unwrap()).collect()
    };

    // The event names only the route, but its offline router becomes an outage.
    let route = json!({"prefix": "192.168.1.0/24", "via": given.node_id});
    admin.post("/tenants/acme/routes", route).await.expect(201);
    let update = next("state").await;
    assert_eq!((&update["state"], &update["attention"]), (&json!("offline"), &json!("outage")));
    assert_eq!(admin.get(&node).await.expect(200).json()["attention"], "outage");
    let columns = admin.get("/tenants/acme/nodes:columns").await.expect(200).json();
    assert_eq!(columns["attentions"]["texts"], json!(["outage"]));

    admin.patch(&node, json!({"name": "storage", "status": "disabled"})).await.expect(200);
    let renamed = next("event").await;
    assert_eq!(sentence(&renamed), "node nas renamed to storage, disabled");
    let update = next("state").await;
    assert_eq!((&update["state"], &update["attention"]), (&json!("disabled"), &json!("")));

    // A page has the same sentence after the node is gone, and none unless it is requested.
    admin.delete(&node).await.expect(204);
    let page = format!("/log/events?from={}&limit=1", renamed["seq"].as_str().unwrap());
    assert_eq!(admin.get(&format!("{page}&display=true")).await.expect(200).json(), renamed);
    assert_eq!(admin.get(&page).await.expect(200).json().get("sentence"), None);
    admin.get("/log/events?display=maybe").await.problem(400, "query_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn events_live() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(2).await;
    let from = controller.seq() - 1;
    let follow = admin
        .request(Method::GET, &format!("/log/events?from={from}"))
        .header("accept", "text/event-stream");
    let mut response = follow.send().await.unwrap();
    assert_eq!(response.headers()["content-type"], "text/event-stream");
    let mut text = String::new();
    let past = messages(&mut response, &mut text, 2).await;
    assert_eq!(
        past.iter().map(|m| m.0.parse::<u64>().unwrap()).collect::<Vec<_>>(),
        [from, from + 1]
    );
    assert!(past.iter().all(|m| m.1 == "event" && m.0 == m.2["seq"].as_str().unwrap()));
    assert_a_write_wakes(&admin, &mut response).await;

    let machine = Machine::new("m");
    let given = machine.register(&controller, &token).await;
    let live = messages(&mut response, &mut text, 1).await;
    assert_eq!(live[0].2["node"]["created"]["nodeId"], *given.node_id);
    let stream = machine.sync(&controller, &given.certificate).await.unwrap();
    let presence = messages(&mut response, &mut text, 1).await;
    assert_eq!(
        (presence[0].1.as_str(), &presence[0].2),
        ("presence", &json!({"nodeId": given.node_id, "online": true}))
    );
    drop(stream);
    assert_eq!(messages(&mut response, &mut text, 1).await[0].2["online"], false);

    // A burst arrives complete and in order, across page boundaries.
    let (seq, member) = (controller.seq(), cvlan_core::id::MemberId::FOUNDER);
    let app = controller.running.app().clone();
    let writes = (0..600).map(|i| {
        let app = app.clone();
        async move {
            let urls = vec![format!("https://127.0.0.{i}:1")];
            let command = cvlan_core::system::SystemCommand::Advertise {
                member,
                node_urls: urls,
                api_urls: vec![],
            };
            app.command(Default::default(), cvlan_core::Command::System(command)).await.unwrap();
        }
    });
    futures_util::future::join_all(writes).await;
    let burst = messages(&mut response, &mut text, 600).await;
    let ids: Vec<u64> = burst.iter().map(|m| m.0.parse().unwrap()).collect();
    assert_eq!(ids, (seq + 1..=seq + 600).collect::<Vec<_>>());

    // After logout, the stream closes with the session.
    let body = json!({"refreshToken": admin.refresh});
    send(controller.request(Method::POST, "/api/v1/auth/logout").json(&body)).await.expect(204);
    let command = cvlan_core::system::SystemCommand::Advertise {
        member,
        node_urls: vec![],
        api_urls: vec![],
    };
    app.command(Default::default(), cvlan_core::Command::System(command)).await.unwrap();
    let rest = tokio::time::timeout(TEST_TIMEOUT, async {
        while let Some(chunk) = response.chunk().await.unwrap() {
            text.push_str(std::str::from_utf8(&chunk).unwrap());
        }
    });
    rest.await.expect("the stream ends");
    assert!(!text.contains("advertisementChanged"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn log_proofs_verify() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    nodes(&admin, 3).await;
    let made = send(admin.request(Method::POST, "/log/checkpoint")).await.expect(200).json();
    nodes_more(&admin).await;
    let found = send(admin.request(Method::POST, "/log/verify")).await.expect(200).json();
    assert_eq!(found["ok"], true, "{found}");
    assert_eq!(found["checkpointSeq"], made["seq"]);
    assert_eq!(
        (&found["checkpointDigest"], &found["replayedDigest"]),
        (&made["digest"], &made["digest"])
    );
    let listed = admin.get("/log/checkpoints").await.expect(200).json();
    assert_eq!(listed["items"][0], made);
    let status = admin.get("/cluster").await.expect(200).json();
    assert_eq!(
        (status["digest"].as_str(), status["nodes"].as_str()),
        (made["digest"].as_str(), Some("4"))
    );
    assert_eq!(
        (status["role"].as_str(), status["root"].as_str()),
        (Some("leader"), found["root"].as_str())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn bulk_node_creation_is_atomic() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let path = "/tenants/acme/nodes:bulk";
    let item = |n: usize| json!({"cvlan": "prod", "name": format!("b{n}"), "wgPublicKey": wg_key(), "tags": ["x"]});
    let items: Vec<_> = (0..3).map(item).collect();
    let before = controller.seq();
    let mut twice = items.clone();
    twice.push(items[0].clone());
    let refused = admin.post(path, json!({"items": twice})).await;
    assert!(
        refused.json()["detail"].as_str().unwrap().starts_with("device 4 of 4: "),
        "{}",
        refused.json()
    );
    refused.problem(409, "node_exists");
    let mut wrong = items.clone();
    wrong[1]["wgPublicKey"] = json!("x");
    let refused = admin.post(path, json!({"items": wrong})).await;
    assert!(
        refused.json()["detail"].as_str().unwrap().starts_with("device 2 of 3: "),
        "{}",
        refused.json()
    );
    refused.problem(400, "wg_key_invalid");
    admin.post(path, json!({"items": []})).await.problem(400, "devices_count");
    let many: Vec<_> = (0..1001).map(item).collect();
    admin.post(path, json!({"items": many})).await.problem(400, "devices_count");
    assert_eq!(controller.seq(), before, "nothing was written");

    let made = admin.post(path, json!({"items": items})).await.expect(201);
    assert_eq!(controller.seq(), before + 3);
    for (node, n) in made.json()["items"].as_array().unwrap().iter().zip(0..) {
        assert_eq!(node["name"], format!("b{n}"));
        let seen = admin.get(&format!("/tenants/acme/nodes/b{n}")).await.expect(200);
        assert_eq!(&seen.json(), node, "as it is read");
    }
    let all: Vec<_> = (10..1010).map(item).collect();
    let made = admin.post(path, json!({"items": all})).await;
    made.problem(409, "addresses_exhausted");
}

async fn nodes_more(admin: &Session<'_>) {
    let body = json!({"cvlan": "prod", "name": "more", "wgPublicKey": wg_key()});
    admin.post("/tenants/acme/nodes", body).await.expect(201);
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_metrics_and_web_ui() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let plain = |path: &str| {
        let url = format!("http://{}{path}", controller.running.metrics_address());
        async move { reqwest::get(url).await.unwrap() }
    };
    assert_eq!(
        (plain("/livez").await.status(), plain("/readyz").await.status()),
        (200.try_into().unwrap(), 200.try_into().unwrap())
    );
    assert_eq!(plain("/").await.status(), 404);
    let text = plain("/metrics").await.text().await.unwrap();
    for line in [
        format!("cvlan_applied_seq {}", controller.seq()),
        // Advertised, announced, tenant, CVLAN.
        "cvlan_writes_total{outcome=\"applied\"} 4".to_owned(),
        "cvlan_http_requests_total{method=\"POST\",route=\"/api/v1/tenants\",status=\"2xx\"} 1"
            .to_owned(),
        "cvlan_http_request_seconds_count{method=\"POST\",route=\"/api/v1/auth/login\"} 1"
            .to_owned(),
        "cvlan_nodes_online 0".to_owned(),
        "cvlan_voters_silent 0".to_owned(),
    ] {
        assert!(text.lines().any(|l| l == line), "{line}\n{text}");
    }
    for line in text.lines().filter(|l| !l.starts_with('#')) {
        let (_, value) = line.rsplit_once(' ').unwrap();
        assert!(value.parse::<f64>().is_ok(), "{line}");
    }
    let page = send(controller.request(Method::GET, "/")).await.expect(200);
    assert_eq!(
        page.header("content-security-policy"),
        cvlan_admin::http::admin::ui::CONTENT_SECURITY_POLICY
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_requests() {
    let dir = tempfile::tempdir().unwrap();
    let options = cvlan_controller::process::start::Options {
        rate_limits: true,
        ..crate::common::options(dir.path())
    };
    let running = cvlan_controller::process::start::start(options).await.unwrap();
    let http = crate::common::http_client(running.ca_pem());
    let url = format!("https://{}/client/register", running.node_address());
    let register = || send(http.post(&url).header("content-type", "application/json").body("{}"));
    for _ in 0..50 {
        register().await.problem(400, "token_malformed");
    }
    // Slow requests would never empty the bucket, which refills in real time.
    let app = running.app();
    let response = until("a request is limited", async || {
        while app.quotas.rate.register.check([127, 0, 0, 1].into(), &app.metrics).is_ok() {}
        let response = register().await;
        if response.status == 400 { Err(response.text) } else { Ok(response) }
    })
    .await;
    let response = response.problem(429, "rate_limited");
    assert!(response.header("retry-after").parse::<u64>().unwrap() >= 1);
    running.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unauthenticated_caller_is_rate_limited_before_its_body_is_read() {
    let limited = |data: &std::path::Path| Options { rate_limits: true, ..options(data) };
    let controller = Controller::with(limited).await;
    let post = || {
        let post = controller.request(Method::POST, "/api/v1/auth/refresh");
        post.header("content-type", "application/json")
    };
    // Another client at this address sends requests continuously.
    let app = controller.running.app().clone();
    let busy = tokio::spawn(async move {
        let mut pace = tokio::time::interval(Duration::from_millis(1));
        loop {
            while app.quotas.rate.unauthenticated.check([127, 0, 0, 1].into(), &app.metrics).is_ok()
            {
            }
            pace.tick().await;
        }
    });
    until("a request is refused before its body has arrived", async || {
        // The body never ends. A request that passes the rate limit waits for it and is abandoned.
        let body = futures_util::stream::pending::<Result<Vec<u8>, std::io::Error>>();
        let sent = post().body(reqwest::Body::wrap_stream(body)).timeout(Duration::from_secs(5));
        let status = sent.send().await.map_err(|error| error.to_string())?.status();
        if status == 429 { Ok(()) } else { Err(status.to_string()) }
    })
    .await;
    busy.abort();
}

#[tokio::test(flavor = "multi_thread")]
async fn one_tenant_cannot_take_all_request_slots() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let user = json!({"name": "ann", "role": "auditor", "password": PASSWORD});
    admin.post("/tenants/acme/users", user).await.expect(201);
    let ann = controller.session("acme", "ann", PASSWORD).await;
    let app = controller.running.app();
    let acme = app.log.head().state.slugs["acme"];
    let fetch = async |who: &Session<'_>, path| {
        who.request(Method::GET, path).send().await.unwrap().status().as_u16()
    };
    for (turns, share, path) in [
        (&app.quotas.exports, EXPORTS_SHARE, "/log/export"),
        (&app.quotas.followers, FOLLOWERS_SHARE, "/log/events?follow=true"),
    ] {
        let mut held: Vec<_> = (1..share).map(|_| turns.try_acquire(acme).unwrap()).collect();
        assert_eq!(fetch(&ann, path).await, 200, "{path}: her last one");
        until_true("her slot is free again", || {
            held.extend(turns.try_acquire(acme));
            held.len() == share
        })
        .await;
        ann.get(path).await.problem(503, "busy");
        assert_eq!(fetch(&admin, path).await, 200, "{path}: another tenant's");
        // A slot is reserved for a backup, regardless of other load. The previous request releases
        // its slot slightly later.
        let mut others = (1..).map(|n| TenantId(uuid::Uuid::from_u128(n)));
        until("all slots are taken", async || {
            held.extend(others.by_ref().map_while(|other| turns.try_acquire(other)));
            let status = fetch(&admin, path).await;
            if status == 503 { Ok(()) } else { Err(format!("{path}: {status}")) }
        })
        .await;
        assert_eq!(fetch(&admin, "/cluster/backup").await, 200);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tokens_are_deleted_a_month_after_expiry() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    for seconds in ["60", "864000"] {
        admin
            .post("/tenants/acme/tokens", json!({"cvlan": "prod", "expiresInSeconds": seconds}))
            .await
            .expect(201);
    }
    let app = controller.running.app();
    let (now_ms, day_ms) = (app.log.head().time_ms, 24 * 3_600_000);
    let mut left = Vec::new();
    for days in [0, 29, 31, 39, 41] {
        cvlan_admin::service::resources::token::sweep(app, now_ms + days * day_ms).await.unwrap();
        let listed = admin.get("/tenants/acme/tokens").await.expect(200).json();
        left.push(listed["items"].as_array().unwrap().len());
    }
    assert_eq!(left, [2, 2, 1, 1, 0]);
}
