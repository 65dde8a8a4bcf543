//! Tests what streams and polls receive for rules and routes, and that a revocation comes first.

use crate::common::{Controller, Machine};
use cvlan_core::sync::self_delta::apply_self_delta;
use cvlan_core::sync::{SUPPORTED_FEATURES, own_features};
use cvlan_proto::v1;
use cvlan_testkit::request_as;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_missed_route_is_a_small_delta_and_a_missed_revocation_precedes_it() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(3).await;
    let machines = ["laptop", "router", "stolen"].map(Machine::new);
    let mut given = Vec::new();
    for machine in &machines {
        given.push(machine.register(&controller, &token).await);
    }
    let rule = |n| json!({"name": format!("r{n}"), "allow": [format!("tcp/{n}")], "from": ["any"], "to": ["any"]});
    let mut rules = Vec::from_iter((1..=50).map(rule));
    rules.push(
        json!({"name": "lan", "allow": ["udp"], "from": ["any"], "to": ["subnet:192.168.7.0/24"]}),
    );
    admin.put("/tenants/acme/policy", json!({"rules": rules})).await.expect(200);

    let poll = async |features: &[&str], checkpoint: &str| {
        // A large response to HTTP/1.1 would be chunked.
        let head = format!("POST /client/poll HTTP/1.0\r\ncvlan-features: {}", features.join(","));
        let identity = (given[0].certificate.as_str(), &machines[0].key);
        let body = json!({"checkpoint": checkpoint}).to_string();
        let response = request_as(&controller, identity, &head, &body).await.1;
        serde_json::from_value::<v1::PollResponse>(response).unwrap()
    };
    let mut features = Vec::from_iter(SUPPORTED_FEATURES.into_iter().filter(|it| *it != "relay"));
    let before = poll(&features, "").await.map.unwrap();

    let route = json!({"prefix": "192.168.7.0/24", "via": "router"});
    admin.post("/tenants/acme/routes", route).await.expect(201);
    admin.patch("/tenants/acme/nodes/stolen", json!({"status": "disabled"})).await.expect(200);
    let after = poll(&features, "").await.map.unwrap();
    assert_ne!(after.self_, before.self_);

    let checksums = Vec::from_iter(own_features(before.self_.clone()));
    features.extend(checksums.iter().map(String::as_str));
    let polled = poll(&features, &before.checkpoint).await.delta.unwrap();

    let mut stream = machines[0].sync(&controller, &given[0].certificate).await.unwrap();
    stream.hello_with_features(&before.checkpoint, &features).await;
    let ahead = stream.delta().await;
    assert_eq!(
        (&ahead.checkpoint, &ahead.removed),
        (&before.checkpoint, &vec![given[2].node_id.clone()])
    );
    assert!(ahead.upserts.is_empty() && ahead.revoked_through.is_some());

    for delta in [polled, stream.delta().await] {
        assert_eq!((delta.self_, delta.removed), (None, ahead.removed.clone()));
        let edits = *delta.self_delta.unwrap();
        assert!(prost::Message::encoded_len(&edits) < 500, "{edits:?}");
        assert_eq!(apply_self_delta(before.self_.clone().unwrap(), edits), after.self_);
    }
}
