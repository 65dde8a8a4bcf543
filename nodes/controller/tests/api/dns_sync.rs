//! Tests what agents receive about DNS: the rows of a poll, and which exit nodes answer queries.

use crate::common::{Controller, Machine, Sync};
use cvlan_testkit::{request_as, until_true};
use serde_json::json;

const CURRENT: &[&str] = &["gateways", "names"];

/// Reads deltas until one has a peer whose `answers_dns` is as expected.
async fn until_answers_dns(stream: &mut Sync, expected: Option<bool>) {
    for _ in 0..4 {
        if stream.delta().await.upserts.iter().any(|peer| peer.answers_dns == expected) {
            return;
        }
    }
    panic!("no delta has answers_dns = {expected:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exit_node_answers_dns_while_offline_but_not_after_a_rollback() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(2).await;
    let (exit, laptop) = (Machine::new("exit"), Machine::new("laptop"));
    let exit_node = exit.register(&controller, &token).await;
    let laptop_node = laptop.register(&controller, &token).await;
    let open = async |machine: &Machine, certificate: &str, features: &[&str]| {
        let mut stream = machine.sync(&controller, certificate).await.unwrap();
        stream.hello_with_features("", features).await;
        let map = stream.map().await;
        (stream, map.peers[0].answers_dns)
    };
    let exit_stream = open(&exit, &exit_node.certificate, CURRENT).await;
    until_true("it is online", || controller.online(&exit_node.node_id)).await;
    let (mut stream, before) = open(&laptop, &laptop_node.certificate, CURRENT).await;
    assert_eq!(before, None);
    let route = json!({"prefix": "0.0.0.0/0", "via": "exit"});
    admin.post("/tenants/acme/routes", route).await.expect(201);
    until_answers_dns(&mut stream, Some(true)).await;

    drop(exit_stream);
    until_true("it is offline", || !controller.online(&exit_node.node_id)).await;
    assert_eq!(open(&laptop, &laptop_node.certificate, &["gateways"]).await.1, None);
    let (mut stream, offline) = open(&laptop, &laptop_node.certificate, CURRENT).await;
    assert_eq!(offline, Some(true));

    let _rolled_back = open(&exit, &exit_node.certificate, &["gateways"]).await;
    until_answers_dns(&mut stream, None).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_has_rows_only_for_an_agent_with_the_feature() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let record = json!({"cvlan": "prod", "name": "printer", "to": ["192.168.1.40"]});
    let id = admin.post("/tenants/acme/names", record).await.expect(201).json()["id"].clone();
    let machine = Machine::new("web");
    let given = machine.register(&controller, &admin.token(1).await).await;
    assert_eq!(given.map, None, "a map without the rows would hide them from later deltas");
    let poll = async |features: &str, checkpoint: &str| {
        let head = format!("POST /client/poll HTTP/1.1\r\ncvlan-features: {features}");
        let body = json!({"checkpoint": checkpoint}).to_string();
        request_as(&controller, (given.certificate.as_str(), &machine.key), &head, &body).await.1
    };
    assert_eq!(poll("gateways", "").await["map"].as_object().unwrap().get("names"), None);
    let first = poll("names", "").await;
    assert_eq!(first["map"]["names"]["upserts"][0]["name"], "printer.prod.internal");
    admin.delete(&format!("/tenants/acme/names/{}", id.as_str().unwrap())).await.expect(204);
    let next = poll("names", first["checkpoint"].as_str().unwrap()).await;
    assert_eq!(next["delta"]["names"]["removed"], json!([id]));
}
