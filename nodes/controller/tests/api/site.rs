//! Tests sites, from the administrator's request to the configuration sent to the gateway's
//! vrouter.

use crate::common::{Controller, Session, VRouter, random, send};
use serde_json::{Value, json};
use x25519_dalek::StaticSecret;

const SITES: &str = "/tenants/acme/sites";

/// A valid request.
pub fn berlin(cvlan: &str) -> Value {
    json!({
        "name": "berlin",
        "cvlan": cvlan,
        "remote": "203.0.113.9",
        "network": "10.77.0.0/24",
        "secret": "0123456789abcdef",
    })
}

/// Creates a CVLAN and a VPP vrouter that hosts its gateway.
pub async fn gateway(admin: &Session<'_>, vrouter: &str, cvlan: &str) -> (VRouter, String) {
    let controller = admin.controller;
    let edge = admin.vrouter(vrouter).await;
    let about = r#"{"version": "1", "connectsSites": true, "answersNames": true}"#;
    assert_eq!(edge.request(controller, "POST /vrouter/about HTTP/1.1", about).await.0, 200);
    let made = admin.post("/tenants/acme/cvlans", json!({ "name": cvlan })).await.expect(201);
    let id = made.json()["id"].as_str().unwrap().to_owned();
    let path = format!("/tenants/acme/cvlans/{cvlan}/gateway");
    admin.put(&path, json!({"vrouters": [vrouter]})).await.expect(200);
    let (status, keyed) = edge.offer(controller, &id, &StaticSecret::from(random::<32>())).await;
    assert_eq!(status, 200, "{keyed}");
    (edge, id)
}

#[tokio::test(flavor = "multi_thread")]
async fn vrouter_receives_the_secret_and_reports_connected_sites() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let (edge, cvlan) = gateway(&admin, "edge1", "office").await;
    let made = admin.post(SITES, berlin("office")).await.expect(201);
    let site = made.json();
    let named = |name: &str| site[name].as_str().unwrap();
    assert_eq!((named("state"), named("gateway")), ("offline", "192.0.2.7"));
    let settings = named("strongswan");
    for part in ["local_ts = 10.77.0.0/24", named("gatewayNetwork"), named("id"), "\"SECRET\""] {
        assert!(settings.contains(part), "{part}: {settings}");
    }

    let list = async || {
        let (status, list) = edge.request(&controller, "GET /vrouter/gateways HTTP/1.1", "").await;
        assert_eq!(status, 200, "{list}");
        list
    };
    let received = list().await["items"][0]["sites"][0].clone();
    assert_eq!(
        (&received["secret"], &received["remote"], &received["network"]),
        (&json!("0123456789abcdef"), &json!("203.0.113.9"), &json!("10.77.0.0/24"))
    );
    let metric = r#"cvlan_site_connected{tenant="acme",cvlan="office",site="berlin"} 0"#;
    assert!(controller.metrics().contains(metric), "{}", controller.metrics());
    let head = format!("POST /vrouter/gateways/{cvlan}/sites HTTP/1.1");
    let report = json!({"siteIds": [site["id"]]});
    assert_eq!(edge.request(&controller, &head, &report.to_string()).await, (200, report));
    let again = edge.request(&controller, &head, "{}").await;
    assert_eq!(again, (200, json!({"siteIds": [site["id"]]})), "it has just connected");

    // No response contains the secret. Other tenants do not see the site.
    for path in [SITES.to_owned(), format!("{SITES}/berlin"), "/log/events?noun=site".to_owned()] {
        let text = admin.get(&path).await.expect(200).text;
        assert!(text.contains("203.0.113.9") && !text.contains("0123456789abcdef"), "{text}");
    }
    admin.post("/tenants", json!({"slug": "globex"})).await.expect(201);
    admin.get("/tenants/globex/sites/berlin").await.problem(404, "site_not_found");

    admin.delete("/tenants/acme/routes/10.77.0.0%2F24").await.problem(409, "route_of_site");
    admin.delete(&format!("{SITES}/berlin")).await.expect(204);
    assert_eq!(list().await["items"][0]["sites"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_cannot_work_is_refused() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let (edge, _) = gateway(&admin, "edge1", "office").await;
    let with = |name: &str, value: &str| {
        let mut body = berlin("office");
        body[name] = value.into();
        body
    };
    admin.post(SITES, with("secret", "short")).await.problem(400, "secret_invalid");
    admin.post(SITES, with("cvlan", "prod")).await.problem(404, "gateway_not_found");
    admin.post(SITES, with("cvlan", "lab")).await.problem(404, "cvlan_not_found");
    admin.post(SITES, with("remote", "berlin.example")).await.problem(400, "remote_invalid");
    // Retry the request, as after a lost response.
    let request = || admin.request(reqwest::Method::POST, SITES).header("idempotency-key", "k1");
    let first = send(request().json(&berlin("office"))).await.expect(201).json();
    assert_eq!(send(request().json(&berlin("office"))).await.expect(201).json(), first);
    edge.request(&controller, "POST /vrouter/about HTTP/1.1", r#"{"version": "1"}"#).await;
    let mut other = with("name", "paris");
    other["remote"] = "203.0.113.8".into();
    admin.post(SITES, other).await.problem(409, "vrouter_without_vpp");
}
