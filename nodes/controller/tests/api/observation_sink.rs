//! Tests the sinks of logins, flows and gaps.

use crate::common::{Controller, PASSWORD, options};
use crate::sink::{collector, messages, syslog};
use cvlan_controller::process::start::Options;
use cvlan_proto::v1;
use cvlan_runtime::service::sinks::Target;
use cvlan_testkit::{FlowReporter, flow_batch, flow_record, until, until_true};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

fn with_sinks(sinks: &[String]) -> impl Fn(&Path) -> Options {
    |data| Options {
        sinks: sinks.iter().map(|it| Target::parse(it).unwrap()).collect(),
        ..options(data)
    }
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn summary(line: &Value) -> String {
    let fields = "/type /tenant /login/user /reporter/name /flow/to/name /flow/to/owner /flow/port /flow/connections /gap/cause";
    let values = fields.split(' ').filter_map(|field| line.pointer(field)?.as_str());
    values.filter(|value| !value.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Waits until a receiver that keeps the last line of each id has exactly these records.
async fn until_received(lines: impl Fn() -> String, expected: &[&str]) {
    until("the sink has the records", async || {
        let text = lines();
        // The last line may still be incomplete.
        let parsed = text.lines().map_while(|line| serde_json::from_str::<Value>(line).ok());
        let by_id: BTreeMap<_, _> = parsed.map(|it| (it["id"].to_string(), summary(&it))).collect();
        let mut found: Vec<_> = by_id.into_values().collect();
        found.sort();
        if found == expected { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn each_sink_receives_its_kinds_and_a_later_line_replaces_the_earlier() {
    let dir = tempfile::tempdir().unwrap();
    let (http_address, posted) = collector(vec!["HTTP/1.1 503 Busy"]).await;
    let (syslog_address, framed, _hang_up) = syslog(None).await;
    let sinks = [
        format!("file:{}/events", dir.path().display()),
        format!("logins+file:{}/logins", dir.path().display()),
        format!("flows+http://{http_address}/in"),
        format!("logins+flows+syslog+tcp://{syslog_address}"),
    ];
    let controller = Controller::with(with_sinks(&sinks)).await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(2).await;
    let web = FlowReporter::enrol(&controller, &token, "web").await;
    let db = FlowReporter::enrol(&controller, &token, "db").await;
    let ann = json!({"name": "ann", "role": "basic", "password": PASSWORD});
    let ann = admin.post("/tenants/acme/users", ann).await.expect(201).json();
    admin.patch("/tenants/acme/nodes/db", json!({"owner": ann["id"]})).await.expect(200);
    admin.patch("/tenants/acme/cvlans/prod", json!({"flowLogs": "on"})).await.expect(200);

    let mut batch =
        flow_batch([22, 5432].map(|port| flow_record(web.end(), db.end(), port)).to_vec());
    web.send(&controller, &batch).await;
    let posted = || posted.lock().unwrap().clone();
    until_received(posted, &["flow acme web db ann tcp/22 1", "flow acme web db ann tcp/5432 1"])
        .await;

    let loss = v1::FlowLoss {
        cause: "limit".into(),
        since_ms: batch.sent_ms,
        until_ms: batch.sent_ms,
        connections: 2,
    };
    batch.reports[0].losses.push(loss);
    batch.reports[0].records[1].connections = 7;
    web.send(&controller, &batch).await;
    controller.login("acme", "ann", "wrong").await.expect(401);

    let all = [
        "flow acme web db ann tcp/22 1",
        "flow acme web db ann tcp/5432 7",
        "gap acme web limit",
        "login acme ann",
        "login admin",
    ];
    let framed = || messages(&framed.lock().unwrap());
    until_received(posted, &all[..3]).await;
    until_received(|| read(&dir.path().join("logins")), &all[3..]).await;
    until_received(
        || framed().iter().flat_map(|it| [it.split_once("] ").unwrap().1, "\n"]).collect(),
        &all,
    )
    .await;
    assert!(framed()[0].contains(" login [cvlan@32473 id=\""), "{:?}", framed());

    let events = &controller.running.app().copies.sinks[0];
    until_true("the events are delivered", || events.seq() == controller.seq()).await;
    assert!(!read(&dir.path().join("events")).contains("lastAt"));
    let metrics = controller.metrics();
    assert_eq!(metrics.matches("cvlan_sink_seq{").count(), 1, "only events have a lag");
    assert_eq!(metrics.matches("cvlan_sink_failing{").count(), sinks.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sink_of_logins_starts_with_the_oldest_and_resumes_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("logins");
    let sinks = [format!("logins+file:{}", path.display())];
    let controller = Controller::new().await;
    controller.admin().await.acme().await;

    let controller = controller.restart_with(with_sinks(&sinks)).await;
    until_received(|| read(&path), &["login admin"]).await;
    until_true("the position is stored", || controller.running.app().copies.sinks[0].seq() > 0)
        .await;

    controller.login("acme", "unknown", "wrong").await.expect(401);
    let _controller = controller.restart_with(with_sinks(&sinks)).await;
    until_received(|| read(&path), &["login acme", "login admin"]).await;
    assert_eq!(read(&path).matches("\"admin\"").count(), 1);
}
