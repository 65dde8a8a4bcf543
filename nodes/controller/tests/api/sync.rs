//! Tests machine registration, the sync stream, presence and restarts.

use crate::common::{Controller, IdleStream, Machine, tls_connect};
use cvlan_core::id::{NodeId, TenantId};
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_runtime::base::clock::now_ms;
use cvlan_runtime::base::counters::Sent;
use cvlan_runtime::http::agent::poll::WAIT_MAX_S;
use cvlan_runtime::security::ca::Csr;
use cvlan_testkit::{AgentListener, TEST_TIMEOUT, until, until_true};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

fn names(peers: &[v1::Peer]) -> Vec<&str> {
    peers.iter().map(|p| p.name.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_follows_its_network() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(10).await;
    let (a, b) = (Machine::new("a"), Machine::new("b"));

    let idle = IdleStream::open(&admin).await;
    let first = a.register(&controller, &token).await;
    assert_eq!(first.addresses[0], "10.64.0.2/24");
    assert!(first.addresses[1].ends_with("::2/64"), "{:?}", first.addresses);
    let map = first.map.as_ref().unwrap();
    assert_eq!((map.peers.len(), map.more, &map.checkpoint), (0, false, &first.checkpoint));
    assert_eq!(map.self_.as_ref().unwrap().name, "a");

    let mut stream = a.sync(&controller, &first.certificate).await.unwrap();
    stream.hello("").await;
    let map = stream.map().await;
    assert_eq!((names(&map.peers), map.more), (vec![], false));
    until_true("a is online", || controller.online(&first.node_id)).await;

    let second = b.register(&controller, &token).await;
    assert_eq!(names(&second.map.as_ref().unwrap().peers), ["a"]);
    let delta = stream.delta().await;
    assert_eq!((names(&delta.upserts), delta.removed.len()), (vec!["b"], 0));
    assert_eq!(delta.upserts[0].endpoints, ["192.0.2.1:51820"]);

    // A machine's endpoints become a separate event, and a delta for its peers.
    let mut other = b.sync(&controller, &second.certificate).await.unwrap();
    other.hello(&second.checkpoint).await;
    other.send(Frame::Endpoints(v1::Endpoints { endpoints: vec!["198.51.100.7:1".into()] })).await;
    let delta = stream.delta().await;
    assert_eq!(delta.upserts[0].endpoints, ["198.51.100.7:1"]);
    let events =
        admin.get(&format!("/log/events?noun=node&id={}", second.node_id)).await.expect(200).text;
    let last: serde_json::Value = serde_json::from_str(events.lines().last().unwrap()).unwrap();
    assert_eq!(
        (last["actor"]["kind"].as_str(), last["actor"]["name"].as_str()),
        (Some("node"), Some("b"))
    );

    // Deletion closes the node's stream and notifies its peers immediately.
    admin.delete("/tenants/acme/nodes/b").await.expect(204);
    let delta = stream.delta().await;
    assert_eq!(delta.removed, [second.node_id.as_str()]);
    // b may first have been sent the delta of its own endpoints.
    let bye = loop {
        match other.next().await {
            Some(Frame::Bye(bye)) => break bye,
            Some(Frame::Delta(_) | Frame::Heartbeat(_)) => {}
            end => panic!("expected a bye, got {end:?}"),
        }
    };
    assert_eq!(bye.code, "node_deleted");
    assert!(other.next().await.is_none());
    idle.assert_no_heartbeat();
    let refused = b.sync(&controller, &second.certificate).await.err().unwrap();
    assert!(refused.starts_with("HTTP/1.1 401") && refused.contains("node_deleted"), "{refused}");

    // Disabling has the same effect, and the node can reconnect once enabled.
    admin.patch("/tenants/acme/nodes/a", json!({"status": "disabled"})).await.expect(200);
    assert_eq!(stream.bye().await.code, "node_disabled");
    let refused = a.sync(&controller, &first.certificate).await.err().unwrap();
    assert!(refused.starts_with("HTTP/1.1 403") && refused.contains("node_disabled"), "{refused}");
    admin.patch("/tenants/acme/nodes/a", json!({"status": "active"})).await.expect(200);
    assert!(a.sync(&controller, &first.certificate).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_resumes_with_a_delta_after_a_restart() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(10).await;
    let (a, b) = (Machine::new("a"), Machine::new("b"));
    let given = a.register(&controller, &token).await;
    let mut stream = a.sync(&controller, &given.certificate).await.unwrap();
    stream.hello(&given.checkpoint).await;
    until_true("a is online", || controller.online(&given.node_id)).await;

    let changes = controller.changes().await;
    drop(admin);
    let redirect = tokio::spawn(async move { stream.next().await });
    let controller = controller.restart().await;
    match redirect.await.unwrap() {
        Some(Frame::Redirect(r)) => {
            assert_eq!((r.urls.len(), (500..=1000).contains(&r.after_ms)), (1, true))
        }
        other => panic!("expected a redirect, got {other:?}"),
    }
    assert_eq!(controller.changes().await, changes, "all is there, nothing was added");
    until_true("the previous session has ended", || !controller.online(&given.node_id)).await;

    // The password and the token still work. b registers while a is offline.
    b.register(&controller, &token).await;
    let mut stream = a.sync(&controller, &given.certificate).await.unwrap();
    stream.hello(&given.checkpoint).await;
    assert_eq!(names(&stream.delta().await.upserts), ["b"]);
    until_true("a is back", || controller.online(&given.node_id)).await;
    let metrics = &controller.running.app().metrics;
    assert_eq!((metrics.sent_count(Sent::Map), metrics.sent_count(Sent::Delta)), (0, 1));
    // A checkpoint of another log gets the full map.
    let mut lost = a.sync(&controller, &given.certificate).await.unwrap();
    lost.hello(&format!("{}.1", "ab".repeat(16))).await;
    assert_eq!(names(&lost.map().await.peers), ["b"]);
    // A node has only one stream; the newer one wins.
    assert_eq!(stream.bye().await.code, "superseded");
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_registration_can_be_retried() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(1).await;
    let mut machine = Machine::new("laptop");

    // The machine disconnects before it can read the response.
    let body = machine.request(&controller, &token).await.to_string();
    let mut io = tls_connect(&controller, None).await.unwrap();
    let head = format!(
        "POST /client/register HTTP/1.1\r\nhost: localhost\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    tokio::io::AsyncWriteExt::write_all(&mut io, (head + &body).as_bytes()).await.unwrap();
    tokio::io::AsyncWriteExt::flush(&mut io).await.unwrap();
    until_true("the node is in the log", || {
        controller.running.app().log.head().state.node_count() == 1
    })
    .await;
    drop(io);
    let seq = controller.seq();
    drop(admin);
    let controller = controller.restart().await;

    let again = machine.register(&controller, &token).await;
    machine.nonce = crate::common::random();
    let third = machine.register(&controller, &token).await;
    assert_eq!(again.node_id, third.node_id, "with any nonce");
    assert_eq!(controller.seq(), seq, "nothing new in the log");
    let head = controller.running.app().log.head();
    let tenant = head.state.tenant_find("acme").unwrap();
    assert_eq!(
        (tenant.nodes.len(), tenant.tokens.values().map(|t| t.uses).sum::<u32>()),
        (1, 1),
        "not counted again"
    );
    assert!(machine.sync(&controller, &third.certificate).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn certificate_is_renewed_for_the_same_key() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(2).await;
    let (a, b) = (Machine::new("a"), Machine::new("b"));
    let (first, other) =
        (a.register(&controller, &token).await, b.register(&controller, &token).await);
    let renew = async |body: Value| {
        controller.send_to_agent_listener(Method::POST, "/client/renew", body.to_string()).await
    };

    // Issues a one-year certificate dated this many days ago.
    let of_before = |days: u64| {
        let secrets = controller.running.app().security.cluster_keys.require().unwrap();
        let csr = Csr::read(a.renewal("")["csr"].as_str().unwrap()).unwrap();
        let made_ms = now_ms() - days * 24 * 3_600_000;
        secrets.signer.node(first.node_id.parse().unwrap(), &csr, &[0; 32], made_ms, 0).unwrap()
    };
    // The streams below write presence events, which do not count.
    let changes = controller.changes().await;
    let over = of_before(3_650);
    let refusal = async || a.sync(&controller, &over).await.err().unwrap();
    assert!(refusal().await.contains("certificate_expired"));
    for certificate in [&first.certificate, &over] {
        let next = a.renew(&controller, certificate).await;
        assert_eq!(next.ca_chain, first.ca_chain);
        assert_ne!(next.certificate, first.certificate);
        let stream = a.sync(&controller, &next.certificate).await;
        assert!(stream.is_ok(), "{:?}", stream.err());
    }

    let stranger = Controller::new().await;
    for (what, body, status, code) in [
        ("another machine's key", b.renewal(&first.certificate), 401, "csr_other_key"),
        ("no certificate", a.renewal("x"), 401, "certificate_invalid"),
        ("the CA's own", a.renewal(&controller.ca_pem()), 401, "certificate_invalid"),
        ("of another CA", a.renewal(&stranger.ca_pem()), 401, "certificate_invalid"),
        ("no request", json!({"certificate": first.certificate, "csr": "x"}), 400, "csr_invalid"),
        ("nothing", json!({}), 401, "certificate_invalid"),
    ] {
        let refused = renew(body).await;
        assert_eq!(
            (refused.status, refused.code().as_str()),
            (status, code),
            "{what}: {}",
            refused.text
        );
    }
    assert_eq!(controller.changes().await, changes, "nothing of it is in the log");
    admin.patch("/tenants/acme/nodes/a", json!({"status": "disabled"})).await.expect(200);
    renew(a.renewal(&first.certificate)).await.problem(403, "node_disabled");
    renew(a.renewal(&over)).await.problem(403, "node_disabled");
    assert!(refusal().await.contains("node_disabled"));
    admin.delete("/tenants/acme/nodes/a").await.expect(204);
    assert!(refusal().await.contains("node_deleted"));
    admin.delete("/tenants/acme/nodes/b").await.expect(204);
    renew(b.renewal(&other.certificate)).await.problem(401, "node_deleted");
}

#[tokio::test(flavor = "multi_thread")]
async fn presence_is_logged_but_is_not_configuration() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(1).await;
    // Its heartbeat is due before the presence sweep, which would also find that a is offline.
    let idle = IdleStream::open(&admin).await;
    until("the idle machine is online", async || {
        let online = admin.get("/cluster").await.expect(200).json()["nodesOnline"].clone();
        if online == "1" { Ok(()) } else { Err(online.to_string()) }
    })
    .await;
    let a = Machine::new("a");
    let given = a.register(&controller, &token).await;
    let (changes, seq) = (controller.changes().await, controller.seq());

    let node = admin.get("/tenants/acme/nodes/a").await.expect(200);
    assert_eq!(
        (node.json()["online"].as_bool(), node.json().get("lastSeenAt")),
        (Some(false), None)
    );
    let mut stream = a.sync(&controller, &given.certificate).await.unwrap();
    until_true("a is online", || controller.online(&given.node_id)).await;
    let listed = admin.get("/tenants/acme/nodes").await.expect(200).json();
    assert_eq!(listed["items"][0]["online"], true);
    assert_eq!(admin.get("/cluster").await.expect(200).json()["nodesOnline"], "2");
    // A newer stream takes over: the node stays online and nothing is written.
    let newer = a.sync(&controller, &given.certificate).await.unwrap();
    assert_eq!(stream.bye().await.code, "superseded");
    drop(stream);
    // Real time: the report that the takeover started should end first, or it also covers the
    // disconnect. The test passes with a pause of any length.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    drop(newer);
    until_true("a is offline", || !controller.online(&given.node_id)).await;
    let _still_online = idle.assert_no_heartbeat();
    let gone = admin.get("/tenants/acme/nodes/a").await.expect(200);
    assert_eq!(gone.json()["online"], false);
    assert!(gone.json()["lastSeenAt"].as_str().is_some());
    assert_eq!(
        (gone.header("etag"), &gone.json()["updatedAt"]),
        (node.header("etag"), &node.json()["updatedAt"])
    );
    assert_eq!((controller.changes().await, controller.seq()), (changes, seq + 2));

    // Presence events are in the log, but are omitted unless requested.
    let events = async |query: &str| {
        let path = format!("/log/events?from={seq}{query}");
        let text = admin.get(&path).await.expect(200).text;
        text.lines().map(|l| serde_json::from_str::<Value>(l).unwrap()).collect::<Vec<_>>()
    };
    let (plain, all, of_it) =
        (events("").await, events("&noun=all").await, events("&noun=presence").await);
    assert_eq!((plain.len(), all.len(), of_it.len()), (1, 3, 2));
    let changed = |event: &Value| event["presence"]["changed"]["transitions"][0].clone();
    let (came, went) = (changed(&of_it[0]), changed(&of_it[1]));
    assert_eq!(
        (&came["nodeId"], &came["online"], &went["online"]),
        (&json!(given.node_id), &json!(true), &json!(false))
    );
    assert_eq!(came["session"], went["session"]);
    assert_eq!(events(&format!("&id={}", given.node_id)).await.len(), 1);
    assert_ne!(TenantId::of(gone.json()["tenantId"].as_str().unwrap()), TenantId::default());
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoint_updates_are_limited_to_one_per_ten_seconds() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(1).await;
    let a = Machine::new("a");
    let given = a.register(&controller, &token).await;
    let endpoints = || {
        let head = controller.running.app().log.head();
        head.state.node_find(NodeId::of(&given.node_id)).unwrap().1.endpoints.to_vec()
    };
    let report_endpoint = async |endpoint: &str| {
        let mut stream = a.sync(&controller, &given.certificate).await.unwrap();
        let (checkpoint, endpoints) = (given.checkpoint.clone(), vec![endpoint.to_owned()]);
        stream
            .send(Frame::Hello(v1::Hello { checkpoint, endpoints, ..v1::Hello::default() }))
            .await;
        stream
    };
    let first = report_endpoint("198.51.100.1:1").await;
    until_true("the first is taken", || endpoints() == ["198.51.100.1:1"]).await;
    let taken = controller.changes().await;
    drop(first);
    // Two more streams in a row: the latest endpoints win once the interval has passed.
    for endpoint in ["198.51.100.2:1", "198.51.100.3:1"] {
        drop(report_endpoint(endpoint).await);
    }
    let _last = report_endpoint("198.51.100.4:1").await;
    until_true("newer endpoints are taken", || endpoints() != ["198.51.100.1:1"]).await;
    assert_eq!(
        (endpoints(), controller.changes().await),
        (vec!["198.51.100.4:1".to_owned()], taken + 1)
    );
}

fn seq_of(checkpoint: &str) -> u64 {
    checkpoint.split_once('.').unwrap().1.parse().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn machine_reports_its_status_and_queries_online_peers() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(3).await;
    let machines = ["a", "b", "c"].map(Machine::new);
    let mut given = Vec::new();
    for machine in &machines {
        given.push(machine.register(&controller, &token).await);
    }
    let [a, b, _] = &machines;
    let mut stream = a.sync(&controller, &given[0].certificate).await.unwrap();
    // A stream without a hello would close after a few seconds.
    let mut other = b.sync(&controller, &given[1].certificate).await.unwrap();
    other.hello(&given[1].checkpoint).await;
    let node = async || admin.get("/tenants/acme/nodes/a").await.expect(200);
    let before = node().await;

    // Self-reported status is shown, but cannot conflict with an edit.
    let hello = v1::Hello {
        checkpoint: given[0].checkpoint.clone(),
        hostname: "a.example".into(),
        os: "Linux 9".into(),
        agent_version: "7".into(),
        ..v1::Hello::default()
    };
    stream.send(Frame::Hello(hello)).await;
    let health = v1::Health {
        direct: 1,
        unreached: vec!["c\u{202e}".into(); 99],
        warnings: vec!["w".repeat(9_000)],
        ..v1::Health::default()
    };
    let checkpoint = given[0].checkpoint.clone();
    let beat = v1::Heartbeat { checkpoint, health: Some(health), ..v1::Heartbeat::default() };
    stream.send(Frame::Heartbeat(beat)).await;
    let shown = until("the node shows its report", async || {
        let shown = node().await;
        let is_shown =
            shown.json()["hostname"] == "a.example" && shown.json()["health"]["direct"] == 1;
        if is_shown { Ok(shown) } else { Err(shown.text) }
    })
    .await;
    assert_eq!(
        (&shown.json()["os"], &shown.json()["agentVersion"]),
        (&json!("Linux 9"), &json!("7"))
    );
    assert_eq!(shown.header("etag"), before.header("etag"));
    let health = &shown.json()["health"];
    assert_eq!(health["unreached"].as_array().unwrap().len(), 16);
    assert_eq!(health["unreached"][0], "c\u{fffd}");
    assert!(health["warnings"][0].as_str().unwrap().len() < 1_000);

    // The response lists only requested nodes that are online peers.
    let ids: Vec<String> = given.iter().map(|given| format!("node={}", given.node_id)).collect();
    let ask = format!(
        "GET /client/online?{}&node=x HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n",
        ids[1..].join("&")
    );
    let expected = json!({"nodeIds": [given[1].node_id], "faults": []});
    until("b is reported as online", async || {
        let (status, response) = request(&controller, a, &given[0].certificate, &ask).await;
        assert_eq!(status, 200, "{response}");
        if response == expected { Ok(()) } else { Err(response.to_string()) }
    })
    .await;
}

/// Polls once and returns status and body.
async fn poll(
    controller: &Controller,
    machine: &Machine,
    certificate: &str,
    body: &Value,
) -> (u16, Value) {
    let body = body.to_string();
    let ask = format!(
        "POST /client/poll HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    request(controller, machine, certificate, &ask).await
}

/// Sends one request and returns status and body.
async fn request(
    controller: &Controller,
    machine: &Machine,
    certificate: &str,
    ask: &str,
) -> (u16, Value) {
    let mut tls = tls_connect(controller, Some((certificate, &machine.key))).await.unwrap();
    tls.write_all(ask.as_bytes()).await.unwrap();
    let mut text = String::new();
    let read = tokio::time::timeout(TEST_TIMEOUT, tls.read_to_string(&mut text));
    // The server may close without a TLS close_notify.
    let _ = read.await.expect("a response");
    let (head, body) =
        text.split_once("\r\n\r\n").unwrap_or_else(|| panic!("no response: {text:?}"));
    (
        head[9..12].parse().unwrap(),
        serde_json::from_str(body).unwrap_or_else(|e| panic!("{e}: {body}")),
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn poll_returns_the_same_data_as_the_stream() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(10).await;
    let (a, b) = (Machine::new("a"), Machine::new("b"));
    let idle = IdleStream::open(&admin).await;
    let first = a.register(&controller, &token).await;
    let ask = async |checkpoint: &str, wait: u32| {
        poll(&controller, &a, &first.certificate, &json!({"checkpoint": checkpoint, "wait": wait}))
            .await
    };

    // No checkpoint, or one from another epoch, gets the full map.
    let other_epoch = format!("{}.5", "0".repeat(32));
    for checkpoint in ["", other_epoch.as_str()] {
        let (status, all) = ask(checkpoint, 30).await;
        assert_eq!(
            (status, &all["map"]["self"]["name"], &all["map"]["more"]),
            (200, &json!("a"), &json!(false))
        );
        assert_eq!(
            (&all["checkpoint"], &all["keepalive"]),
            (&all["map"]["checkpoint"], &json!(false))
        );
    }
    assert!(
        controller.running.app().streams.session(NodeId::of(&first.node_id)).is_some(),
        "between two polls it is there"
    );

    // With no change before the timeout, the response has this member's position.
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    let (status, still) = ask(&first.checkpoint, 0).await;
    assert_eq!((status, &still["keepalive"]), (200, &json!(true)));
    let now = still["checkpoint"].as_str().unwrap().to_owned();
    assert!(seq_of(&now) > seq_of(&first.checkpoint) && seq_of(&now) <= controller.seq(), "{now}");
    // An agent that is ahead of this member is not rewound.
    let (epoch, seq) = now.split_once('.').unwrap();
    let ahead = format!("{epoch}.{}", seq.parse::<u64>().unwrap() + 100);
    assert_eq!(ask(&ahead, 1).await.1["checkpoint"], json!(ahead));

    // A long poll returns when something changes. Its self-reported data becomes an event.
    let register = async {
        until_true("a waits", || controller.running.app().quotas.polls.waiting() == 1).await;
        b.register(&controller, &token).await
    };
    let ((status, delta), second) = tokio::join!(ask(&now, WAIT_MAX_S), register);
    assert_eq!((status, &delta["delta"]["upserts"][0]["name"]), (200, &json!("b")));
    let report = json!({"checkpoint": now, "endpoints": ["198.51.100.9:1"], "wait": 0});
    let (status, _) = poll(&controller, &a, &first.certificate, &report).await;
    assert_eq!(status, 200);
    let endpoints = || {
        let head = controller.running.app().log.head();
        head.state.node_find(NodeId::of(&first.node_id)).unwrap().1.endpoints.to_vec()
    };
    until_true("its endpoints are known", || endpoints() == ["198.51.100.9:1"]).await;
    let by_stream = {
        let mut stream = b.sync(&controller, &second.certificate).await.unwrap();
        stream.hello("").await;
        stream.map().await
    };
    let (_, by_poll) = poll(&controller, &b, &second.certificate, &json!({})).await;
    assert_eq!(
        serde_json::from_value::<v1::Map>(by_poll["map"].clone()).unwrap().peers,
        by_stream.peers
    );

    // A newer poll replaces it.
    let now = controller.running.app().log.head().checkpoint().to_string();
    let newer = async {
        until_true("the older one waits", || controller.running.app().quotas.polls.waiting() == 1)
            .await;
        ask("", 0).await
    };
    let (older, newer) = tokio::join!(ask(&now, WAIT_MAX_S), newer);
    assert_eq!((older.0, &older.1["code"], newer.0), (409, &json!("superseded"), 200));

    // Invalid and oversized requests.
    for body in [json!({"wait": WAIT_MAX_S + 1}), json!({"checkpoint": "x"})] {
        let (status, refused) = poll(&controller, &a, &first.certificate, &body).await;
        assert_eq!((status, &refused["code"]), (400, &json!("poll_invalid")), "{body}");
    }
    let (status, refused) = poll(&controller, &a, &first.certificate, &json!({"waits": 1})).await;
    assert_eq!((status, &refused["code"]), (400, &json!("body_invalid")));
    controller
        .send_to_agent_listener(reqwest::Method::POST, "/client/poll", "{}")
        .await
        .problem(401, "certificate_missing");
    controller
        .send_to_agent_listener(reqwest::Method::GET, "/client/poll", "")
        .await
        .problem(405, "method_not_allowed");

    // Polls are rejected like streams, including a pending long poll.
    let disable = async {
        until_true("a waits", || controller.running.app().quotas.polls.waiting() == 1).await;
        admin.patch("/tenants/acme/nodes/a", json!({"status": "disabled"})).await.expect(200);
    };
    let now = controller.running.app().log.head().checkpoint().to_string();
    let ((status, refused), ()) = tokio::join!(ask(&now, WAIT_MAX_S), disable);
    assert_eq!((status, &refused["code"]), (403, &json!("node_disabled")));
    idle.assert_no_heartbeat();
    assert_eq!(ask(&now, 0).await.1["code"], json!("node_disabled"));
    admin.delete("/tenants/acme/nodes/a").await.expect(204);
    let (status, refused) = ask(&now, 0).await;
    assert_eq!((status, &refused["code"]), (401, &json!("node_deleted")));
}

#[tokio::test(flavor = "multi_thread")]
async fn long_poll_is_redirected_by_an_isolated_or_stopping_controller() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(1).await;
    let a = Machine::new("a");
    let given = a.register(&controller, &token).await;
    let app = controller.running.app();
    let cut_off = || {
        app.lifecycle.redirects.send_replace(Some(Default::default()));
    };
    let stops = || {
        app.lifecycle.draining.send_replace(true);
    };
    let happens: [(&str, &dyn Fn()); 2] = [("cut off", &cut_off), ("stops", &stops)];
    for (what, happen) in happens {
        until_true("no poll is waiting", || app.lifecycle.redirects.receiver_count() == 0).await;
        let happens = async {
            until_true("a waits", || app.lifecycle.redirects.receiver_count() == 1).await;
            happen();
        };
        let body = json!({"checkpoint": given.checkpoint, "wait": WAIT_MAX_S});
        let ((status, response), ()) =
            tokio::join!(poll(&controller, &a, &given.certificate, &body), happens);
        assert_eq!((status, &response["checkpoint"]), (200, &json!(given.checkpoint)), "{what}");
        assert_eq!(response["redirect"]["urls"], json!(["https://127.0.0.1:8444"]), "{what}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_between_two_polls_is_redirected_once_in_each_round() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let a = Machine::new("a");
    let given = a.register(&controller, &admin.token(1).await).await;
    let is_redirected = async |wait: u32| {
        let body = json!({"checkpoint": given.checkpoint, "wait": wait});
        let (status, response) = poll(&controller, &a, &given.certificate, &body).await;
        assert_eq!(status, 200, "{response}");
        response["redirect"].is_object()
    };
    for _ in 0..2 {
        controller.running.app().lifecycle.redirects.send_replace(Some(Default::default()));
        assert!(is_redirected(WAIT_MAX_S).await);
        assert!(!is_redirected(1).await);
    }
}
