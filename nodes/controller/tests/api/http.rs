//! Tests HTTP conformance: RFC 9110 for methods, headers and status codes, RFC 9457 for errors, and
//! clients behind a proxy.

use crate::common::{Controller, Machine, Response, Session, options, send};
use crate::rest::{assert_a_write_wakes, keep_alives};
use cvlan_controller::process::start::Options;
use cvlan_operations::routes;
use cvlan_runtime::http::proxied::TrustedProxies;
use cvlan_testkit::{TEST_TIMEOUT, until};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A route's path, with placeholders that name nonexistent resources.
fn path(route: &str) -> String {
    let path = route.replace("{t}", "acme").replace("{level}", "0").replace("{*tile}", "000.p/1");
    path.split('/')
        .map(|part| if part.starts_with('{') { "none" } else { part })
        .collect::<Vec<_>>()
        .join("/")
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_names_its_methods_in_soak() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let paths: BTreeSet<&str> = routes().map(|r| r.path).collect();
    for route in paths {
        let lines = routes().filter(|r| r.path == route);
        let mut due: BTreeSet<String> = lines.map(|r| r.method.to_string()).collect();
        due.insert("OPTIONS".to_owned());
        if due.contains("GET") {
            due.insert("HEAD".to_owned());
        }
        let allowed = |response: &Response| -> BTreeSet<String> {
            response.header("allow").split(", ").map(str::to_owned).collect()
        };
        let ask = async |method: &[u8]| {
            let method = Method::from_bytes(method).unwrap();
            send(controller.request(method, &format!("/api/v1{}", path(route)))).await
        };
        let options = ask(b"OPTIONS").await.expect(204);
        assert_eq!(allowed(&options), due, "OPTIONS {route}");
        for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "PROPFIND"] {
            let response = ask(method.as_bytes()).await;
            assert_eq!(response.status == 405, !due.contains(method), "{method} {route}");
            if response.status == 405 {
                assert_eq!(allowed(&response), due, "{method} {route}");
            }
            // RFC 9110, section 11.6.1.
            let challenged = !response.header("www-authenticate").is_empty();
            assert_eq!(response.status == 401, challenged, "{method} {route}");
        }
    }
}

/// One request and its expected response.
struct Case<'a> {
    method: Method,
    path: &'a str,
    headers: Vec<(&'a str, &'a str)>,
    body: &'a str,
    status: u16,
    /// Header name and expected prefix; an empty prefix means that the header is absent.
    responses: Vec<(&'a str, &'a str)>,
}

async fn check(session: &Session<'_>, case: Case<'_>) {
    let Case { method, path, headers, body, status, responses } = case;
    let what = format!("{method} {path} {headers:?}");
    let mut request = session.controller.request(method, path);
    if !headers.iter().any(|(name, _)| *name == "authorization") {
        request = request.bearer_auth(&session.token);
    }
    for (name, value) in &headers {
        request = request.header(*name, *value);
    }
    if !body.is_empty() {
        request = request.body(body.to_owned());
    }
    let response = send(request).await;
    assert_eq!(response.status, status, "{what}: {}", response.text);
    for (name, begin) in responses {
        let value = response.header(name);
        assert!(
            value.starts_with(begin) && value.is_empty() == begin.is_empty(),
            "{what}: {name}: {value}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn methods_and_headers_are_those_of_rfc_9110() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let (get, head, patch, post) = (Method::GET, Method::HEAD, Method::PATCH, Method::POST);
    let tenant = "/api/v1/tenants/acme";
    let etag = admin.get("/tenants/acme").await.expect(200).header("etag").to_owned();
    let (other, json_type) = ("\"1\"", ("content-type", "application/json"));
    let list = format!("{other}, {etag}");
    let weak = format!("W/{etag}");
    let lower = format!("bearer {}", admin.token);
    let basic = "Basic YTpi";
    let line = |method: &Method, path, headers, body, status, responses| Case {
        method: method.clone(),
        path,
        headers,
        body,
        status,
        responses,
    };
    for line in [
        line(&get, tenant, vec![("authorization", lower.as_str())], "", 200, vec![]),
        line(
            &get,
            tenant,
            vec![("authorization", basic)],
            "",
            401,
            vec![("www-authenticate", "Bearer")],
        ),
        line(
            &head,
            tenant,
            vec![],
            "",
            200,
            vec![("etag", &etag), ("content-type", "application/json")],
        ),
        line(&head, "/api/v1/tenants/none", vec![], "", 404, vec![]),
        line(
            &get,
            tenant,
            vec![("if-none-match", &etag)],
            "",
            304,
            vec![("etag", &etag), ("content-type", "")],
        ),
        line(&get, tenant, vec![("if-none-match", &weak)], "", 304, vec![]),
        line(&get, tenant, vec![("if-none-match", "*")], "", 304, vec![]),
        line(&get, tenant, vec![("if-none-match", other)], "", 200, vec![("etag", &etag)]),
        line(&get, tenant, vec![("if-match", other)], "", 412, vec![]),
        line(&get, tenant, vec![("if-match", &list)], "", 200, vec![]),
        // Rejected requests change nothing.
        line(&patch, tenant, vec![json_type, ("if-match", &weak)], r#"{"name":"a"}"#, 412, vec![]),
        line(
            &patch,
            tenant,
            vec![json_type, ("if-match", "\"x\", \"1\"")],
            r#"{"name":"a"}"#,
            412,
            vec![],
        ),
        line(
            &patch,
            tenant,
            vec![json_type, ("if-none-match", "*")],
            r#"{"name":"a"}"#,
            412,
            vec![],
        ),
        line(
            &patch,
            "/api/v1/tenants/none",
            vec![json_type, ("if-match", "*")],
            r#"{"name":"a"}"#,
            404,
            vec![],
        ),
        line(&patch, tenant, vec![json_type, ("if-match", &list)], r#"{"name":"b"}"#, 200, vec![]),
        line(&patch, tenant, vec![json_type, ("if-match", "*")], r#"{"name":"c"}"#, 200, vec![]),
        line(
            &post,
            "/api/v1/tenants",
            vec![("content-type", "Application/JSON; charset=\"utf-8\"")],
            r#"{"slug":"b"}"#,
            201,
            vec![("location", "/api/v1/tenants/")],
        ),
        line(
            &post,
            "/api/v1/tenants",
            vec![("content-type", "text/json")],
            "{}",
            415,
            vec![("accept", "application/json")],
        ),
        line(
            &post,
            "/api/v1/tenants",
            vec![json_type, ("content-encoding", "gzip")],
            "x",
            415,
            vec![("accept-encoding", "identity")],
        ),
        line(
            &get,
            "/api/v1/log/events",
            vec![],
            "",
            200,
            vec![("content-type", "application/x-ndjson"), ("vary", "accept")],
        ),
        line(
            &get,
            "/api/v1/log/events",
            vec![("accept", "Application/Json;q=0.9, text/event-stream;q=0")],
            "",
            200,
            vec![("content-type", "application/json")],
        ),
        line(&post, "/", vec![], "", 405, vec![("allow", "GET")]),
        line(&get, "/", vec![], "", 200, vec![("strict-transport-security", ""), ("etag", "\"")]),
    ] {
        check(&admin, line).await;
    }
    let node = async |method: Method, path: &str| {
        controller.send_to_agent_listener(method, path, "").await
    };
    assert_eq!(node(Method::HEAD, "/client/discover?tenant=acme").await.status, 200);
    assert_eq!(
        node(Method::OPTIONS, "/client/register").await.expect(204).header("allow"),
        "POST, OPTIONS"
    );
    assert_eq!(
        node(Method::GET, "/client/sync").await.expect(401).header("www-authenticate"),
        "Bearer"
    );
}

/// Opens a stream, and returns it with the ids and data of its first events.
async fn events(
    request: reqwest::RequestBuilder,
    count: usize,
) -> (reqwest::Response, Vec<(u64, Value)>) {
    let request = request.header("accept", "text/event-stream");
    let open = async || {
        let mut response = request.try_clone().unwrap().send().await.unwrap();
        assert_eq!(response.status(), 200);
        let mut text = String::new();
        while text.matches("event: event\n").count() < count || !text.ends_with("\n\n") {
            let chunk =
                tokio::time::timeout(TEST_TIMEOUT, response.chunk()).await.expect("an event");
            text.push_str(std::str::from_utf8(&chunk.unwrap().expect("still open")).unwrap());
        }
        // Every stream starts with one keep-alive.
        if keep_alives(&text) == 1 { Ok((response, text)) } else { Err(text) }
    };
    let (response, text) = until("past events arrive without the keep-alive timer", open).await;
    let event = |message: &str| {
        let field = |name: &str| message.lines().find_map(|line| line.strip_prefix(name));
        Some((field("id: ")?.parse().unwrap(), serde_json::from_str(field("data: ")?).unwrap()))
    };
    (response, text.split("\n\n").filter_map(event).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn event_stream_resumes_where_it_stopped() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let from = controller.seq() - 1;
    let stream =
        |query: &str| admin.request(Method::GET, &format!("/log/events?follow=true{query}"));
    let (_, seen) = events(stream(&format!("&from={from}")), 2).await;
    let last = seen.last().unwrap().0;
    // Events written while no stream is open.
    for slug in ["b", "c"] {
        admin.post("/tenants", json!({"slug": slug})).await.expect(201);
    }
    // A browser reconnects with the original URL.
    for query in ["", &format!("&from={from}")] {
        let (_, again) = events(stream(query).header("last-event-id", last.to_string()), 2).await;
        let ids: Vec<u64> = again.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, [last + 1, last + 2], "{query}");
    }
    // A resumed stream continues with live events.
    let (mut resumed, _) = events(stream("").header("last-event-id", last.to_string()), 2).await;
    assert_a_write_wakes(&admin, &mut resumed).await;
    send(stream("").header("last-event-id", "x")).await.problem(400, "query_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn lockout_behind_a_proxy_does_not_affect_other_clients() {
    let trusted = || TrustedProxies::parse(&["127.0.0.0/8".to_owned()]).unwrap();
    for proxied in [true, false] {
        let trusted_proxies = if proxied { trusted() } else { TrustedProxies::default() };
        let with = |dir: &std::path::Path| Options {
            trusted_proxies: trusted_proxies.clone(),
            ..options(dir)
        };
        let controller = Controller::with(with).await;
        let login = async |from: &str, password: &str| {
            let body = json!({"name": "admin", "password": password, "tenant": ""});
            let request = controller.request(Method::POST, "/api/v1/auth/login").json(&body);
            send(request.header("x-forwarded-for", from)).await.status
        };
        for _ in 0..5 {
            assert_eq!(login("203.0.113.9", "wrong").await, 401);
        }
        assert_eq!(login("203.0.113.9", &controller.password).await, 429);
        let elsewhere = login("198.51.100.7", &controller.password).await;
        assert_eq!(elsewhere, if proxied { 200 } else { 429 }, "trusted: {proxied}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_machine_is_recorded() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(1).await;
    let first = Machine::new("first");
    first.register(&controller, &token).await;
    let second = Machine::new("second").request(&controller, &token).await;
    let refused = controller.register(&second).await;
    let code = refused.code();
    controller.register(&json!({"token": "nonsense"})).await;
    let list = admin.get("/tenants/acme/refusals").await.expect(200).json();
    let items = list["items"].as_array().unwrap();
    assert_eq!(items.len(), 1, "a stranger's is counted, and not shown: {list}");
    assert_eq!(
        (items[0]["code"].as_str(), items[0]["source"].as_str()),
        (Some(&*code), Some("127.0.0.1"))
    );
    assert_eq!(items[0]["hostname"], second["hostname"]);
    let line = format!("cvlan_registrations_refused_total{{code=\"{code}\"}} 1\n");
    assert!(controller.metrics().contains(&line), "{line}");
}

#[tokio::test(flavor = "multi_thread")]
async fn checkpoint_records_its_actor() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let from = controller.seq() + 1;
    let request = admin.request(Method::POST, "/log/checkpoint").header("cvlan-reason", "audit");
    send(request).await.expect(200);
    let events = admin.get(&format!("/log/events?from={from}")).await.expect(200).text;
    let opened = events.lines().find(|line| line.contains("checkpointOpened")).unwrap();
    let opened: Value = serde_json::from_str(opened).unwrap();
    assert_eq!(
        (opened["reason"].as_str(), opened["source"].as_str()),
        (Some("audit"), Some("127.0.0.1"))
    );
    assert!(opened["actor"].to_string().contains("admin"), "{opened}");
}
