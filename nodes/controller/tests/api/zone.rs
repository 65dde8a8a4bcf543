//! A tenant's public zone: its API, what apps receive and may publish, and the name server's sockets.

use crate::app_protocol::{JoinedApp, create_network, next_with};
use crate::common::{Controller, Session, options};
use cvlan_controller::process::config::Options;
use cvlan_testkit::{TEST_TIMEOUT, free_ports, until, until_true};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

const ZONE: &str = "/tenants/acme/zone";
const NAMES: &str = "/tenants/acme/names";
const NAS: &str = "nas.vpn.example.net";
const VALUE: &str = "-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA_";

async fn set_zone(admin: &Session<'_>) {
    let zone = json!({"name": "vpn.example.net", "nameServers": ["ctl.example.net"]});
    admin.put(ZONE, zone).await.expect(204);
}

fn record(name: &str, to: &str) -> Value {
    json!({"cvlan": "office", "name": name, "to": [to]})
}

/// `fields` replace those of a valid request for [`NAS`]. A refusal has the status and the text.
async fn set_dns(app: &JoinedApp, mut fields: Value) -> Result<(), String> {
    let valid = json!({"Name": format!("_acme-challenge.{NAS}"), "Type": "TXT", "Value": VALUE});
    for (name, value) in valid.as_object().unwrap() {
        fields.as_object_mut().unwrap().entry(name).or_insert(value.clone());
    }
    app.client.post("/machine/set-dns", fields).await.map(drop).map_err(|error| error.to_string())
}

async fn with_name_server(address: SocketAddr) -> Controller {
    Controller::with(|dir| Options { dns_listen: vec![address], ..options(dir) }).await
}

/// The controller's other listeners get ephemeral ports at each start, and would keep this one if it were among them.
fn free_address() -> SocketAddr {
    let [ephemeral] = free_ports();
    let mut below = (1_024..=ephemeral / 2).rev().map(|it| SocketAddr::from(([127, 0, 0, 1], it)));
    below.find(|it| std::net::TcpListener::bind(it).is_ok()).unwrap()
}

/// A query for the TXT record of the challenge for [`NAS`].
fn txt_query() -> Vec<u8> {
    b"\0\x07\0\0\0\x01\0\0\0\0\0\0\x0f_acme-challenge\x03nas\x03vpn\x07example\x03net\0\0\x10\0\x01"
        .to_vec()
}

/// Repeats the query as a resolver does, until the server has an answer. Returns true if that has the challenge.
async fn is_served(address: SocketAddr) -> bool {
    let response = until("the name server answers", async || {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.send_to(&txt_query(), address).await.unwrap();
        let mut response = vec![0; 512];
        let received = timeout(Duration::from_secs(1), socket.recv_from(&mut response)).await;
        let (length, source) = received.map_err(|error| error.to_string())?.unwrap();
        assert_eq!(source, address);
        response.truncate(length);
        if response[3] & 0xf == 0 { Ok(response) } else { Err(format!("{response:?}")) }
    });
    String::from_utf8_lossy(&response.await).contains(VALUE)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_in_the_zone_is_announced_as_a_grant() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let token = create_network(&admin, "acme").await;
    let _nas = JoinedApp::new(&controller, &token, "nas").await;
    admin.get(ZONE).await.problem(404, "zone_not_found");
    let earlier = admin.post(NAMES, record("old.vpn.example.net", "nas")).await.expect(201);
    assert!(earlier.json()["certificates"].is_null() && earlier.header("cvlan-notice").is_empty());

    let without_zone = controller.seq();
    set_zone(&admin).await;
    assert!(admin.get("/cluster").await.expect(200).text.contains("has no --dns-listen"));
    let revert = json!({"to": without_zone.to_string(), "dryRun": true});
    assert!(
        admin
            .post("/tenants/acme/revert", revert)
            .await
            .expect(200)
            .text
            .contains("tenant zone set")
    );
    let zone = admin.get(ZONE).await.expect(200).json();
    assert_eq!(zone["records"][0]["certificates"]["nodes"], json!(["nas"]));
    let added = admin.post(NAMES, record("wiki.vpn.example.net", "nas")).await.expect(201);
    assert!(
        added.header("cvlan-notice").starts_with("note: nas can obtain certificates for wiki.")
    );

    let before = controller.seq();
    admin.delete(&format!("{NAMES}/wiki.vpn.example.net")).await.expect(204);
    let deletion = controller.seq().to_string();
    let revert = json!({"to": before.to_string(), "dryRun": true, "overwrite": [deletion]});
    let plan = admin.post("/tenants/acme/revert", revert).await.expect(200);
    assert_eq!(plan.text.matches("grants_certificates").count(), 1, "{}", plan.text);
    assert!(
        !admin.get("/tenants/acme/settings").await.expect(200).text.contains("ctl.example.net")
    );

    let ann = admin.api_key("acme", "ann", "tenantadmin").await;
    ann.get(&format!("{ZONE}/check?resolver=127.0.0.1")).await.problem(403, "forbidden");
    admin.get(&format!("{ZONE}/check?resolver=dns.example")).await.problem(400, "query_invalid");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_apps_own_name_and_certificate_names_follow_the_zone_and_its_records() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    let token = create_network(&admin, "acme").await;
    let mut nas = JoinedApp::new(&controller, &token, "nas").await;
    assert!(!nas.first.to_string().contains("CertDomains"));
    for name in [NAS, "files.vpn.example.net", "*.apps.vpn.example.net", "nas.example.org"] {
        admin.post(NAMES, record(name, "nas")).await.expect(201);
    }
    next_with(&mut nas.map, "nas.example.org").await;

    set_zone(&admin).await;
    let map = next_with(&mut nas.map, "CertDomains").await;
    assert_eq!(map["DNSConfig"]["CertDomains"], json!([NAS, "files.vpn.example.net"]));
    assert_eq!(map["Node"]["Name"], format!("{NAS}."));
    assert!(map["Node"]["CapMap"].get("https").is_some());
    assert!(map["DNSConfig"]["ExtraRecords"].to_string().contains("nas.office.internal"));

    let laptop = JoinedApp::new(&controller, &token, "laptop").await;
    assert_eq!(laptop.first["Peers"][0]["Name"], "nas.office.internal.");
    let refusal = laptop.client.post("/machine/feature/query", json!({"Feature": "serve"})).await;
    let refusal = refusal.map(drop).unwrap_err().to_string();
    assert!(refusal.ends_with("cvlanctl name add laptop.vpn.example.net --to laptop"), "{refusal}");

    admin.patch("/tenants/acme/nodes/nas", json!({"name": "store"})).await.expect(200);
    let map = next_with(&mut nas.map, "store.office.internal.").await;
    assert!(map["Node"]["CapMap"].get("https").is_none());
    assert!(!map["DNSConfig"]["ExtraRecords"].to_string().contains("office.internal"), "{map}");
    assert_eq!(map["DNSConfig"]["CertDomains"], json!(["files.vpn.example.net", NAS]));

    admin.delete(ZONE).await.expect(204);
    assert!(next_with(&mut nas.map, "DNSConfig").await["DNSConfig"]["CertDomains"].is_null());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_app_publishes_only_its_own_challenge_which_outlasts_a_restart() {
    let address = free_address();
    let controller = with_name_server(address).await;
    let admin = controller.admin().await;
    let token = create_network(&admin, "acme").await;
    let nas = JoinedApp::new(&controller, &token, "nas").await;
    let laptop = JoinedApp::new(&controller, &token, "laptop").await;
    let stranger = JoinedApp::new(&controller, &create_network(&admin, "other").await, "nas").await;
    set_zone(&admin).await;
    for tenant in ["acme", "other"] {
        admin.post(&format!("/tenants/{tenant}/names"), record(NAS, "nas")).await.expect(201);
    }

    for (app, fields, refusal) in [
        (&laptop, json!({}), "403: no record nas.vpn.example.net has laptop as its target"),
        (&laptop, json!({"NodeKey": nas.first["Node"]["Key"]}), "401: this app is not registered"),
        (&stranger, json!({}), "404: this tenant has no public DNS zone"),
        (&nas, json!({"Value": "v=spf1 -all"}), "400: the value"),
        (&nas, json!({"Type": "A"}), "400: an app can publish only TXT"),
    ] {
        let error = set_dns(app, fields).await.unwrap_err();
        assert!(error.starts_with(refusal), "{error}");
    }
    assert!(!is_served(address).await);

    set_dns(&nas, json!({})).await.unwrap();
    assert!(is_served(address).await);
    let controller =
        controller.restart_with(|dir| Options { dns_listen: vec![address], ..options(dir) }).await;
    assert!(is_served(address).await);

    let admin = controller.admin().await;
    let shown = admin.get(&format!("{NAMES}/{NAS}")).await.expect(200).json();
    assert_eq!(shown["certificates"]["lastChallengeNode"], "nas");
    admin.patch("/tenants/acme/nodes/nas", json!({"status": "disabled"})).await.expect(200);
    assert!(!is_served(address).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wildcard_listener_responds_from_the_queried_address() {
    for wildcard in ["0.0.0.0", "::"] {
        let port = free_address().port();
        let controller = with_name_server(SocketAddr::new(wildcard.parse().unwrap(), port)).await;
        let admin = controller.admin().await;
        create_network(&admin, "acme").await;
        set_zone(&admin).await;
        assert!(!is_served(SocketAddr::from(([127, 0, 0, 9], port))).await);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_busy_port_is_a_warning_until_it_is_free() {
    let address = free_address();
    let other_server = UdpSocket::bind(address).await.unwrap();
    let controller = with_name_server(address).await;
    let admin = controller.admin().await;
    let has_warning =
        async || admin.get("/cluster").await.expect(200).text.contains("--dns-listen");
    until("a warning", async || has_warning().await.then_some(()).ok_or(String::new())).await;

    create_network(&admin, "acme").await;
    set_zone(&admin).await;
    drop(other_server);
    assert!(!is_served(address).await);
    assert!(!has_warning().await);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_and_queries_succeed_amid_garbage_a_flood_and_idle_connections() {
    let address = free_address();
    let controller = with_name_server(address).await;
    let admin = controller.admin().await;
    let nas = JoinedApp::new(&controller, &create_network(&admin, "acme").await, "nas").await;
    set_zone(&admin).await;
    admin.post(NAMES, record(NAS, "nas")).await.expect(201);
    assert!(!is_served(address).await);

    let flood = std::thread::spawn(move || {
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        let query = txt_query();
        for n in 0..30_000 {
            socket
                .send_to(&query[..if n % 2 == 0 { query.len() } else { n % query.len() }], address)
                .unwrap();
        }
    });
    let mut idle = Vec::new();
    for _ in 0..200 {
        idle.push(TcpStream::connect(address).await.unwrap());
    }
    set_dns(&nas, json!({})).await.unwrap();
    until_true("the flood has ended", || flood.is_finished()).await;
    assert!(is_served(address).await);

    let mut connection = TcpStream::connect(address).await.unwrap();
    let query = [&(txt_query().len() as u16).to_be_bytes()[..], &txt_query()].concat();
    connection.write_all(&query.repeat(2)).await.unwrap();
    connection.shutdown().await.unwrap();
    let mut responses = Vec::new();
    timeout(TEST_TIMEOUT, connection.read_to_end(&mut responses)).await.unwrap().unwrap();
    assert_eq!(String::from_utf8_lossy(&responses).matches(VALUE).count(), 2);
}
