//! Tests routes: the API's responses, and the deltas sent to machines when a route is added, fails
//! over or is deleted.

use crate::common::{Controller, IdleStream, Machine, Session, Sync, send};
use cvlan_proto::v1::{self, sync_frame::Frame};
use cvlan_testkit::{request_as, until, until_true};
use reqwest::Method;
use serde_json::{Value, json};

const LAN: &str = "192.168.1.0/24";
const ROUTES: &str = "/tenants/acme/routes";

/// The subnets of each changed machine in a delta, by name.
async fn networks(stream: &mut Sync) -> Vec<(String, Vec<String>)> {
    let peer = |peer: v1::Peer| (peer.name, peer.routes.unwrap_or_default().into());
    let mut changed: Vec<_> = stream.delta().await.upserts.into_iter().map(peer).collect();
    changed.sort();
    changed
}

fn entry(name: &str, networks: &[&str]) -> (String, Vec<String>) {
    (name.to_owned(), networks.iter().map(|&network| network.to_owned()).collect())
}

async fn states(admin: &Session<'_>, query: &str) -> Value {
    let listed = admin.get(&format!("{ROUTES}?sort=created{query}")).await.expect(200).json();
    let items = listed["items"].as_array().unwrap().iter();
    items.map(|route| json!([route["via"], route["state"]])).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn subnet_is_routed_through_the_first_online_router() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(3).await;
    let machines = ["nas", "nas-2", "web"].map(Machine::new);
    let mut given = Vec::new();
    for machine in &machines {
        given.push(machine.register(&controller, &token).await);
    }
    let open = async |n: usize| {
        let mut stream = machines[n].sync(&controller, &given[n].certificate).await.unwrap();
        stream.hello_with_features("", &["gateways"]).await;
        let own = stream.map().await.self_.unwrap();
        until_true("it is online", || controller.online(&given[n].node_id)).await;
        (stream, own)
    };
    let (mut nas, _) = open(0).await;
    let (backup, _) = open(1).await;
    let (mut web, _) = open(2).await;

    let route = json!({"prefix": LAN, "via": "nas", "description": "office"});
    let made = admin.post(ROUTES, route).await.expect(201).json();
    assert_eq!((&made["state"], &made["masquerade"]), (&json!("active"), &json!(true)));
    assert_eq!((&made["via"], &made["cvlan"]), (&json!("nas"), &json!("prod")));
    assert_eq!(networks(&mut web).await, [entry("nas", &[LAN])]);
    let own = nas.delta().await.self_.unwrap();
    assert_eq!((own.networks.map(Vec::from), own.networks_plain), (Some(vec![LAN.into()]), None));

    admin.post(ROUTES, json!({"prefix": LAN, "via": "nas-2"})).await.expect(201);
    assert_eq!(states(&admin, "").await, json!([["nas", "active"], ["nas-2", "standby"]]));
    assert_eq!(states(&admin, "&cvlan=prod&q=office").await, json!([["nas", "active"]]));
    let several = format!("{ROUTES}/{}", LAN.replace('/', "%2F"));
    admin.get(&several).await.problem(409, "name_ambiguous");
    let query = "/tenants/acme/chain?from=web.prod.internal&to=192.168.1.20";
    let chain = admin.get(query).await.expect(200).json();
    let route_link =
        chain["links"].as_array().unwrap().iter().find(|link| link["kind"] == "network");
    assert_eq!(
        route_link.unwrap()["text"],
        format!("192.168.1.20 is behind nas, through the route to {LAN}")
    );
    assert_eq!(chain["summary"], "web can reach 192.168.1.20, as far as the controller knows");
    let query = "/tenants/acme/policy/explain?from=web&to=192.168.1.20";
    let found = admin.get(query).await.expect(200).json();
    assert_eq!(
        found["warnings"],
        json!(["192.168.1.20 is behind nas, so the rules for that machine apply"])
    );
    let away = "/tenants/acme/chain?from=web&to=198.51.100.1";
    admin.get(away).await.problem(404, "node_not_found");

    // nas disconnects and reconnects.
    drop(nas);
    assert_eq!(networks(&mut web).await, [entry("nas", &[]), entry("nas-2", &[LAN])]);
    assert_eq!(states(&admin, "").await, json!([["nas", "standby"], ["nas-2", "active"]]));
    let (nas, _) = open(0).await;
    assert_eq!(networks(&mut web).await, [entry("nas", &[LAN]), entry("nas-2", &[])]);
    drop((nas, backup));

    // An agent of the released version rejects unknown fields.
    let poll = async |features: &str| {
        let head = format!("POST /client/poll HTTP/1.1\r\ncvlan-features: {features}");
        let identity = (given[0].certificate.as_str(), &machines[0].key);
        request_as(&controller, identity, &head, r#"{"checkpoint": ""}"#).await.1
    };
    let (old, new) = (poll("relay").await.to_string(), poll("gateways").await);
    assert!(!old.contains("routes") && !old.contains("networks"), "{old}");
    assert!(new["map"]["self"].get("networksPlain").is_none(), "{new}");

    // Deleting a node also removes its routes from the list.
    admin.delete("/tenants/acme/nodes/nas").await.expect(204);
    assert_eq!(states(&admin, "").await[0][0], "nas-2");
    admin.delete(&several).await.expect(204);
    assert_eq!(states(&admin, "").await, json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_machine_that_cannot_forward_packets_is_not_the_router() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(3).await;
    let machines = ["nas", "nas-2", "web"].map(Machine::new);
    let mut given = Vec::new();
    for machine in &machines {
        given.push(machine.register(&controller, &token).await);
    }
    let open = async |n: usize, features: &[&str]| {
        let mut stream = machines[n].sync(&controller, &given[n].certificate).await.unwrap();
        stream.hello_with_features("", features).await;
        stream.map().await;
        until_true("it is online", || controller.online(&given[n].node_id)).await;
        stream
    };
    let mut nas = open(0, &["gateways", "health"]).await;
    let backup = open(1, &["gateways", "health"]).await;
    let mut web = open(2, &["gateways"]).await;
    for via in ["nas", "nas-2"] {
        admin.post(ROUTES, json!({"prefix": LAN, "via": via})).await.expect(201);
    }
    assert_eq!(networks(&mut web).await, [entry("nas", &[LAN])]);

    let detail = "cvland does not run; start it";
    let fault = cvlan_core::fault::new_fault("tunnel_down", detail);
    let report_faults = async |stream: &mut Sync, faults: Vec<v1::Fault>| {
        let health = Some(v1::Health { faults, ..v1::Health::default() });
        let checkpoint = given[0].checkpoint.clone();
        let beat = v1::Heartbeat { checkpoint, health, ..v1::Heartbeat::default() };
        stream.send(Frame::Heartbeat(beat)).await;
    };
    report_faults(&mut nas, vec![fault]).await;
    assert_eq!(networks(&mut web).await, [entry("nas", &[]), entry("nas-2", &[LAN])]);
    assert_eq!(states(&admin, "").await, json!([["nas", "standby"], ["nas-2", "active"]]));
    let node = admin.get("/tenants/acme/nodes/nas").await.expect(200).json();
    assert_eq!((&node["online"], &node["faults"][0]["detail"]), (&json!(true), &json!(detail)));
    assert_eq!(node["faults"][0]["severity"], "critical");
    let listed = admin.get(&format!("{ROUTES}?sort=created")).await.expect(200).json();
    assert_eq!(listed["items"][0]["fault"]["code"], "tunnel_down");
    let metrics = controller.metrics();
    for line in [
        "cvlan_machines{state=\"online\"} 2\n",
        "cvlan_machines{state=\"faulty\"} 1\n",
        "cvlan_networks_unreachable{tenant=\"acme\"} 0\n",
    ] {
        assert!(metrics.contains(line), "{line}{metrics}");
    }
    report_faults(&mut nas, Vec::new()).await;
    assert_eq!(networks(&mut web).await, [entry("nas", &[LAN]), entry("nas-2", &[])]);

    // Its heartbeat is due before the presence sweep, which would also report the fault.
    let idle = IdleStream::open(&admin).await;
    // An agent without route support cannot be a subnet router, and the first response reports
    // that.
    drop((nas, backup));
    let _old = open(1, &[]).await;
    let is_old = async || {
        let node = admin.get("/tenants/acme/nodes/nas-2").await.expect(200).json();
        let code = node["faults"][0]["code"].clone();
        if code == "agent_old" { Ok(()) } else { Err(code.to_string()) }
    };
    until("the log has it", is_old).await;
    idle.assert_no_heartbeat();
    let other = json!({"prefix": "192.168.2.0/24", "via": "nas-2"});
    let made = admin.post(ROUTES, other).await.expect(201).json();
    assert_eq!((&made["state"], &made["fault"]["code"]), (&json!("offline"), &json!("agent_old")));
    let made = admin.post(ROUTES, json!({"prefix": "192.168.3.0/24", "via": "web"})).await;
    assert_eq!(made.expect(201).json()["state"], "active");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_are_repeated_and_checked_as_for_any_noun() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    Machine::new("nas").register(&controller, &admin.token(1).await).await;
    let create = || {
        let body = json!({"prefix": LAN, "via": "nas", "masquerade": false});
        admin.request(Method::POST, ROUTES).header("idempotency-key", "r1").json(&body)
    };
    let made = send(create()).await.expect(201);
    let path = made.header("location").strip_prefix("/api/v1").unwrap().to_owned();
    let seq = controller.seq();
    let again = send(create()).await.expect(201);
    assert_eq!((again.header("idempotency-replayed"), controller.seq()), ("true", seq));
    assert_eq!((made.json(), made.header("etag")), (again.json(), again.header("etag")));

    let change = async |revision: &str| {
        let body = json!({"masquerade": true, "description": "office"});
        send(admin.request(Method::PATCH, &path).header("if-match", revision).json(&body)).await
    };
    change("\"1\"").await.problem(412, "revision_mismatch");
    let changed = change(made.header("etag")).await.expect(200).json();
    assert_eq!((&changed["masquerade"], &changed["description"]), (&json!(true), &json!("office")));
    let wrong = admin.post(ROUTES, json!({"prefix": "192.168.2.7/24", "via": "nas"})).await;
    assert!(wrong.text.contains("192.168.2.0/24"), "{}", wrong.text);
    wrong.problem(400, "cidr_not_network");
    let device = json!({"cvlan": "prod", "name": "tv", "wgPublicKey": crate::common::wg_key()});
    admin.post("/tenants/acme/nodes", device).await.expect(201);
    let device = admin.post(ROUTES, json!({"prefix": LAN, "via": "tv"})).await;
    device.problem(409, "node_without_agent");
    admin.delete(&path).await.expect(204);
    admin.get(&path).await.problem(404, "route_not_found");
}

#[tokio::test(flavor = "multi_thread")]
async fn advertised_subnet_is_approved_by_an_administrator() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let machine = Machine::new("nas");
    let given = machine.register(&controller, &admin.token(1).await).await;
    let offer = async |prefixes: Value| {
        let identity = (given.certificate.as_str(), &machine.key);
        let body = json!({ "prefixes": prefixes }).to_string();
        request_as(&controller, identity, "POST /client/offers HTTP/1.1", &body).await
    };
    assert_eq!(offer(json!([LAN])).await, (200, json!({"prefixes": [LAN]})));
    for (to, status) in [("192.168.1.7", 404), ("subnet:192.168.1.0/24", 200)] {
        let query = format!("/tenants/acme/chain?from=nas&to={to}");
        let body = admin.get(&query).await.expect(status).json().to_string();
        assert!(body.contains("`cvlanctl route approve 192.168.1.0/24 --via nas`"), "{body}");
    }
    assert_eq!(states(&admin, "").await, json!([["nas", "offered"]]));
    let seq = controller.seq();
    assert_eq!(offer(json!([LAN])).await.0, 200);
    assert_eq!(controller.seq(), seq, "a repeated advertisement writes no event");
    let (status, refused) = offer(json!(["192.168.1.7/24"])).await;
    assert_eq!((status, &refused["code"]), (400, &json!("cidr_not_network")));

    let path = format!("{ROUTES}/{}", LAN.replace('/', "%2F"));
    let approve = |approved: bool| {
        send(admin.request(Method::PATCH, &path).json(&json!({ "approved": approved })))
    };
    approve(false).await.problem(400, "approval_invalid");
    assert_eq!(approve(true).await.expect(200).json()["state"], "offline");
    let without_certificate =
        controller.send_to_agent_listener(Method::POST, "/client/offers", "{}").await;
    without_certificate.problem(401, "certificate_missing");
}
