//! Tests what a controller accepts of flow logs, and its queries of them.

use crate::common::{Controller, PASSWORD, Session, options, send};
use cvlan_core::flows::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, End};
use cvlan_proto::{Message, v1};
use cvlan_testkit::{FlowReporter, flow_batch, flow_record, skip, until_true, wg_key};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

const FLOWS: &str = "/tenants/acme/flows";

async fn switch(admin: &Session<'_>, value: &str) {
    admin.patch("/tenants/acme/cvlans/prod", json!({"flowLogs": value})).await.expect(200);
}

async fn machines(admin: &Session<'_>) -> [FlowReporter; 3] {
    admin.acme().await;
    let token = admin.token(3).await;
    let enrol = |name| FlowReporter::enrol(admin.controller, &token, name);
    [enrol("web").await, enrol("db").await, enrol("nas").await]
}

fn address(text: &str) -> End {
    End::Address(text.parse().unwrap())
}

/// The fields of each item, joined and sorted.
fn rows(items: &Value, fields: &str) -> Vec<String> {
    let row = |item: &Value| {
        let values = fields.split(' ').map(|field| item.pointer(field).unwrap().to_string());
        Vec::from_iter(values).join(" ").replace('"', "")
    };
    let mut rows = Vec::from_iter(items.as_array().unwrap().iter().map(row));
    rows.sort();
    rows
}

async fn list(admin: &Session<'_>, query: &str) -> Value {
    admin.get(&format!("{FLOWS}?{query}")).await.expect(200).json()
}

async fn conversations(admin: &Session<'_>, query: &str) -> Vec<String> {
    rows(&list(admin, query).await["items"], "/from/name /to/name /port")
}

/// Omits the time before the switch, which every test has.
async fn gaps(admin: &Session<'_>) -> Vec<String> {
    let mut gaps = rows(&list(admin, "").await["coverage"]["gaps"], "/name /cause /connections");
    gaps.retain(|gap| gap != "prod off 0");
    gaps
}

#[tokio::test(flavor = "multi_thread")]
async fn flows_have_names_filters_and_pages_also_after_a_deletion_and_a_restart() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [web, db, nas] = machines(&admin).await;
    let ann = json!({"name": "ann", "role": "basic", "password": PASSWORD});
    let ann = admin.post("/tenants/acme/users", ann).await.expect(201).json();
    admin.patch("/tenants/acme/nodes/web", json!({"owner": ann["id"]})).await.expect(200);
    let tagged = admin.patch("/tenants/acme/nodes/db", json!({"tags": ["sql"]})).await;
    let db_address = tagged.expect(200).json()["ipv4"].as_str().unwrap().to_owned();
    let phone = json!({"name": "phone", "cvlan": "prod", "wgPublicKey": wg_key()});
    admin.post("/tenants/acme/nodes", phone).await.expect(201);
    switch(&admin, "on").await;

    let query = flow_record(web.end(), db.end(), 5432);
    let changes = controller.changes().await;
    web.report(&controller, vec![query.clone(), flow_record(web.end(), nas.end(), 445)]).await;
    let denied =
        v1::FlowRecord { denied: true, ..flow_record(nas.end(), address(&db_address), 22) };
    nas.report(&controller, vec![denied]).await;
    assert_eq!(controller.changes().await, changes, "flows are no events");
    admin.delete("/tenants/acme/nodes/web").await.expect(204);
    db.report(&controller, vec![query]).await;

    let controller = controller.restart().await;
    let admin = controller.admin().await;
    let found = list(&admin, "port=5432").await;
    let fields = "/from/name /from/owner /from/deleted /to/tags /rule /connections /reportedBy";
    assert_eq!(
        rows(&found["items"], fields),
        ["web ann true [sql] within-cvlan 1 [initiator,responder]"]
    );
    assert!(
        rows(&found["coverage"]["unobserved"], "/name /cause").contains(&"phone no_gateway".into())
    );

    let all = ["nas db tcp/22", "web db tcp/5432", "web nas tcp/445"];
    for (query, expected) in [
        ("", &all[..]),
        ("to=db.prod", &all[..2]),
        ("to=tag:sql", &all[..2]),
        (&format!("to={db_address}"), &all[..2]),
        ("from=user:ann", &all[1..]),
        ("involving=web", &all[1..]),
        ("rule=within-cvlan", &all[1..]),
        ("verdict=deny", &all[..1]),
        ("until=1h", &[]),
    ] {
        assert_eq!(conversations(&admin, query).await, expected, "{query}");
    }
    for query in
        "to=dbb from=user: to=tag:x to=x:y rule=x port=x since=12 since=1h&until=2h cursor=x"
            .split(' ')
    {
        admin.get(&format!("{FLOWS}?{query}")).await.expect(400);
    }

    let cursor = list(&admin, "limit=2").await["nextCursor"].as_str().unwrap().to_owned();
    let mut pages = conversations(&admin, "limit=2").await;
    pages.extend(conversations(&admin, &format!("cursor={cursor}")).await);
    pages.sort();
    assert_eq!(pages, all);

    let graph = admin.get(&format!("{FLOWS}/graph?to=db")).await.expect(200).json();
    let edges = ["node:nas tag:sql deny [tcp/22]", "user:ann tag:sql allow [tcp/5432]"];
    assert_eq!(rows(&graph["edges"], "/from /to /verdict /ports"), edges);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_reports_only_what_it_sends_receives_or_forwards() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [web, db, nas] = machines(&admin).await;
    admin.post("/tenants", json!({"slug": "other"})).await.expect(201);
    admin.post("/tenants/other/cvlans", json!({"name": "lab"})).await.expect(201);
    admin.patch("/tenants/other/cvlans/lab", json!({"flowLogs": "on"})).await.expect(200);
    let foreign = json!({"name": "secret", "cvlan": "lab", "wgPublicKey": wg_key()});
    let foreign = admin.post("/tenants/other/nodes", foreign).await.expect(201).json();
    let foreign = End::Node(foreign["id"].as_str().unwrap().parse().unwrap());
    let route = json!({"prefix": "192.168.1.0/24", "via": "nas"});
    admin.post("/tenants/acme/routes", route).await.expect(201);
    switch(&admin, "on").await;

    let public = flow_record(nas.end(), address("1.2.3.4"), 443);
    let records = vec![
        flow_record(web.end(), address("192.168.1.7"), 80),
        flow_record(web.end(), address("192.168.2.7"), 80),
        flow_record(web.end(), db.end(), 80),
        flow_record(web.end(), End::Internet, 80),
        flow_record(nas.end(), foreign, 80),
        public.clone(),
    ];
    nas.report(&controller, records).await;
    assert_eq!(conversations(&admin, "").await, ["web 192.168.1.7 tcp/80"]);
    assert_eq!(gaps(&admin).await, ["nas refused 5"]);
    let other = admin.get("/tenants/other/flows").await.expect(200);
    assert!(other.json()["items"] == json!([]) && !other.text.contains("nas"), "{}", other.text);

    switch(&admin, "internet").await;
    nas.report(&controller, vec![public]).await;
    assert_eq!(conversations(&admin, "to=internet").await, ["nas 1.2.3.4 tcp/443"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_stored_without_the_switch_and_a_bad_batch_leaves_a_gap() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [web, db, _] = machines(&admin).await;
    let record = flow_record(web.end(), db.end(), 22);
    let batch = |records| flow_batch(records).encode_to_vec();
    assert_eq!(web.post(&controller, batch(vec![record.clone()])).await.1["code"], "flow_logs_off");
    assert_eq!(list(&admin, "").await["coverage"]["cvlansOff"], json!(["prod"]));
    assert_eq!(controller.running.app().observations.store().unwrap().tenants(), []);

    switch(&admin, "on").await;
    for (body, code) in [
        (b"{}".to_vec(), "flow_batch_invalid"),
        (batch(vec![v1::FlowRecord { port: 65_536, ..record.clone() }]), "flow_batch_invalid"),
        (batch(vec![record.clone(); BATCH_RECORDS_MAX + 1]), "flow_batch_invalid"),
        (vec![0; BATCH_BYTES_MAX + 1], "body_too_large"),
    ] {
        assert_eq!(web.post(&controller, body).await.1["code"], code);
    }
    let mut future = flow_batch(vec![record]);
    future.reports[0].hour = u32::MAX;
    future.sent_ms = u64::MAX;
    db.send(&controller, &future).await;

    assert_eq!(conversations(&admin, "").await, [""; 0]);
    assert_eq!(gaps(&admin).await, ["db clock 0", "db refused 0", "web refused 0"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offline_reporter_keeps_its_gap_when_it_is_deleted_or_flow_logs_end() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [web, db, _] = machines(&admin).await;
    switch(&admin, "on").await;
    for machine in [web, db] {
        let stream = machine.connect(&controller).await;
        until_true("it is online", || controller.online(&machine.id.text())).await;
        drop(stream);
        until_true("it is offline", || !controller.online(&machine.id.text())).await;
    }
    assert_eq!(gaps(&admin).await, ["db offline 0", "web offline 0"]);

    admin.delete("/tenants/acme/nodes/web").await.expect(204);
    assert_eq!(gaps(&admin).await, ["db offline 0", "web unsent 0"]);
    let coverage: v1::FlowCoverage =
        serde_json::from_value(list(&admin, "").await["coverage"].take()).unwrap();
    let started = coverage.starts[0].since.unwrap().seconds;
    for gap in coverage.gaps.iter().filter(|gap| !gap.node_id.is_empty()) {
        assert!(gap.since.unwrap().seconds >= started, "before the switch: {gap:?}");
    }
    switch(&admin, "off").await;
    assert!(gaps(&admin).await.contains(&"db unsent 0".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_time_before_the_switch_is_a_gap_but_only_a_lost_store_makes_usage_unknown() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    machines(&admin).await;
    switch(&admin, "on").await;
    let controller = controller.restart().await;
    let admin = controller.admin().await;
    let usage = admin.get("/tenants/acme/policy/usage").await.expect(200).json();
    let young = "unused flow logs have been on for less than 7 days";
    assert_eq!(rows(&usage["rules"], "/state /detail"), [young]);
    assert_eq!(usage["rules"][0]["tooEarly"], true);
    let coverage = &usage["coverage"];
    assert_eq!(rows(&coverage["starts"], "/cvlan"), ["prod"]);
    assert_eq!(rows(&coverage["gaps"], "/name /cause"), ["prod off"]);
    assert_eq!(coverage["gapCount"], 1);
    assert_eq!(coverage["gaps"][0]["since"], coverage["since"]);
    assert_eq!(coverage["gaps"][0]["until"], coverage["starts"][0]["since"]);
    assert!(coverage["warnings"][0].as_str().unwrap().starts_with("prod has no flow logs"));

    let data = controller.running.app().site.data.clone();
    std::fs::rename(data.join("observations"), data.join("lost")).unwrap();
    let controller = controller.restart().await;
    let admin = controller.admin().await;
    let usage = admin.get("/tenants/acme/policy/usage").await.expect(200).json();
    let lost = "unknown flow logs are missing for a part of this period";
    assert_eq!(rows(&usage["rules"], "/state /detail"), [lost]);
    assert_eq!(gaps(&admin).await, ["prod store_lost 0"]);
    let logins = admin.get("/log/logins").await.expect(200);
    assert!(logins.text.contains("may have been lost"), "{}", logins.text);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_clock_is_corrected() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let [web, db, _] = machines(&admin).await;
    switch(&admin, "on").await;
    for (port, hours) in [(1, -5), (2, 5)] {
        let mut batch = flow_batch(vec![flow_record(web.end(), db.end(), port)]);
        batch.reports[0].hour = batch.reports[0].hour.saturating_add_signed(hours);
        batch.sent_ms = batch.sent_ms.saturating_add_signed(i64::from(hours) * 3_600_000);
        web.send(&controller, &batch).await;
    }
    assert_eq!(conversations(&admin, "since=1h").await, ["web db tcp/1", "web db tcp/2"]);
    assert_eq!(conversations(&admin, "until=1h").await, [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_for_a_released_cvlanctl_lacks_the_switch() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    switch(&admin, "on").await;
    for (version, has_switch) in [("0.2.0", false), ("0.3.0", false), ("0.4.0", true)] {
        let request = admin.request(reqwest::Method::GET, "/tenants/acme/settings");
        let export = send(request.header("user-agent", format!("cvlanctl/{version}"))).await;
        assert_eq!(export.expect(200).text.contains("flowLogs"), has_switch, "{version}");
    }
}

/// A small file system.
struct Tmpfs<'p>(&'p Path);

impl Tmpfs<'_> {
    fn mount(&self, options: &str) -> bool {
        let args = ["-t", "tmpfs", "-o", options, "tmpfs"];
        Command::new("mount").args(args).arg(self.0).status().is_ok_and(|status| status.success())
    }
}

impl Drop for Tmpfs<'_> {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(self.0).status());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flows_leave_the_last_free_space_to_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Tmpfs(dir.path());
    if !disk.mount("size=120m") {
        return skip("mounting a file system needs root");
    }
    let controller = Controller::with(|_| options(&dir.path().join("data"))).await;
    let admin = controller.admin().await;
    let [web, db, _] = machines(&admin).await;
    switch(&admin, "on").await;

    let batch = flow_batch(vec![flow_record(web.end(), db.end(), 22)]);
    let (_, problem) = web.post(&controller, batch.encode_to_vec()).await;
    assert_eq!(problem["code"], "observations_unavailable");
    admin.patch("/tenants/acme/nodes/nas", json!({"tags": ["files"]})).await.expect(200);
    assert_eq!(gaps(&admin).await, [" catching_up 0"]);
    assert!(controller.metrics().contains("cvlan_observations_failing 1"));

    assert!(disk.mount("remount,size=1g"));
    web.send(&controller, &batch).await;
    assert_eq!(conversations(&admin, "").await, ["web db tcp/22"]);
    assert!(controller.metrics().contains("cvlan_observations_failing 0"));
}
