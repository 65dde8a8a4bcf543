//! Tests rotation of the certificate authority.

use crate::common::{Controller, Machine, Session, options, tls_connect};
use cvlan_controller::process::start::start;
use cvlan_testkit::until_true;
use reqwest::Method;
use serde_json::{Value, json};

async fn status(admin: &Session<'_>) -> Value {
    admin.get("/cluster/ca").await.expect(200).json()
}

/// Lists everything that still depends on the previous CA.
async fn waiting(admin: &Session<'_>) -> Vec<String> {
    let status = status(admin).await;
    let items = status["waiting"].as_array().unwrap().iter();
    let names: Vec<String> = items.map(|item| item["name"].as_str().unwrap().to_owned()).collect();
    assert_eq!(status["waitingCount"], names.len());
    names
}

/// The use limit of each token that is listed as active.
async fn active_tokens(admin: &Session<'_>) -> Vec<u64> {
    let list = admin.get("/tenants/acme/tokens?status=active").await.expect(200).json();
    let items = list["items"].as_array().unwrap().iter();
    let mut uses: Vec<u64> = items.map(|token| token["maxUses"].as_u64().unwrap()).collect();
    uses.sort_unstable();
    uses
}

/// Renews a certificate and reports that the machine now trusts this CA.
async fn renew(controller: &Controller, machine: &Machine, certificate: &str, ca: &Value) -> Value {
    let mut body = machine.renewal(certificate);
    body["caFingerprint"] = ca.clone();
    controller
        .send_to_agent_listener(Method::POST, "/client/renew", body.to_string())
        .await
        .expect(200)
        .json()
}

#[tokio::test(flavor = "multi_thread")]
async fn previous_ca_is_kept_until_it_is_unused() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let token = admin.token(3).await;
    let (a, b) = (Machine::new("a"), Machine::new("b"));
    let (of_a, of_b) =
        (a.register(&controller, &token).await, b.register(&controller, &token).await);
    let vrouter = admin.vrouter("edge").await;
    let first = status(&admin).await;
    assert_eq!((&first["formerFingerprint"], waiting(&admin).await.len()), (&json!(""), 0));
    admin.post("/cluster/ca/retire", json!({"force": true})).await.problem(409, "ca_not_replaced");

    admin.post("/cluster/ca", Value::Null).await.expect(204);
    admin.post("/cluster/ca", Value::Null).await.problem(409, "ca_replaced_already");
    let second = status(&admin).await;
    assert_eq!(second["formerFingerprint"], first["fingerprint"]);
    assert_ne!(second["fingerprint"], first["fingerprint"]);
    // The controller needs no restart. The test's client trusts only the first CA.
    let shown = || controller.running.app().security.certificates.get().unwrap().len();
    assert!(shown() > 0);
    let learned = || {
        let ca = controller.running.app().log.head().state.system.ca.clone();
        ca.learned.len() == 1
    };
    until_true("the controller signs with the new one", learned).await;
    assert_eq!(waiting(&admin).await, ["edge", "a", "b"]);
    let login = controller.login("", "admin", &controller.password).await.expect(200).json();
    assert_eq!(login["caFingerprint"], second["fingerprint"], "cvlanctl learns it");

    // Certificates of both the old and the new CA are valid.
    assert!(a.sync(&controller, &of_a.certificate).await.is_ok());
    let renewed = renew(&controller, &a, &of_a.certificate, &second["fingerprint"]).await;
    let of_a = renewed["certificate"].as_str().unwrap().to_owned();
    assert!(a.sync(&controller, &of_a).await.is_ok());
    assert_eq!(renewed["ca"]["trusted"], json!([second["fingerprint"], first["fingerprint"]]));
    assert_eq!(renewed["caChain"].as_array().unwrap().len(), 2);
    let changes = controller.changes().await;
    renew(&controller, &a, &of_a, &second["fingerprint"]).await;
    assert_eq!(controller.changes().await, changes, "it is known already");
    // A released agent also renews, but does not learn of the new CA.
    let plain = b.renew(&controller, &of_b.certificate).await;
    assert!(b.sync(&controller, &plain.certificate).await.is_ok());
    assert_eq!(waiting(&admin).await, ["edge", "b"]);
    // A new token pins the new CA.
    let late = Machine::new("late");
    late.register(&controller, &admin.token(1).await).await;
    assert_eq!(waiting(&admin).await, ["edge", "b"]);
    drop(admin);

    // All of this survives a restart.
    let controller = controller.restart().await;
    let admin = controller.admin().await;
    assert_eq!(status(&admin).await["fingerprint"], second["fingerprint"]);
    let refused = admin.post("/cluster/ca/retire", json!({})).await;
    assert!(refused.text.contains("vrouter edge, node b"), "{}", refused.text);
    refused.problem(409, "ca_needed");
    let mut body = json!({"certificate": vrouter.certificate, "csr": csr(&vrouter.key)});
    body["caFingerprint"] = second["fingerprint"].clone();
    let renewal =
        controller.send_to_agent_listener(Method::POST, "/vrouter/renew", body.to_string()).await;
    renewal.expect(200);
    assert_eq!(waiting(&admin).await, ["b"]);

    admin.token(7).await;
    assert_eq!(active_tokens(&admin).await, [3, 7]);
    admin.post("/cluster/ca/retire", json!({"force": true})).await.expect(204);
    assert_eq!(active_tokens(&admin).await, [7], "the other one names the former authority");
    let retired = status(&admin).await;
    assert_eq!((&retired["formerFingerprint"], &retired["waitingCount"]), (&json!(""), &json!(0)));
    let alone = || controller.running.app().security.ca.now().former().is_none();
    until_true("the first one is not trusted", alone).await;
    assert!(a.sync(&controller, &of_a).await.is_ok());
    assert!(b.sync(&controller, &of_b.certificate).await.is_err(), "the first one signed it");
    assert!(b.sync(&controller, &plain.certificate).await.is_ok());
    // A machine is authenticated by its key, so it can reconnect with its existing certificate.
    let back = renew(&controller, &b, &of_b.certificate, &second["fingerprint"]).await;
    assert!(b.sync(&controller, back["certificate"].as_str().unwrap()).await.is_ok());
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unknown_issuer_needs_the_registered_key() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let machine = Machine::new("a");
    let node = machine.register(&controller, &admin.token(1).await).await.node_id;
    let vrouter = admin.vrouter("edge").await;
    drop(admin);
    let stranger = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let agents = [
        ("/client/renew", format!("node:{node}"), &machine.key),
        ("/vrouter/renew", format!("vrouter:{}", vrouter.id), &vrouter.key),
    ];
    for (path, uri, own) in &agents {
        let mut params = rcgen::CertificateParams::default();
        params.subject_alt_names = vec![rcgen::SanType::URI(uri.as_str().try_into().unwrap())];
        for (certified, requester, status) in [
            (*own, *own, 200),
            (*own, &stranger, 401),
            (&stranger, &stranger, 401),
            (&stranger, *own, 401),
        ] {
            let certificate = params.self_signed(certified).unwrap().pem();
            let body = json!({"certificate": certificate, "csr": csr(requester)});
            let response =
                controller.send_to_agent_listener(Method::POST, path, body.to_string()).await;
            assert_eq!(response.status, status, "{path}: {}", response.text);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_renewal_tells_a_stranger_nothing_about_an_id() {
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let node = Machine::new("a").register(&controller, &admin.token(1).await).await;
    let vrouter = admin.vrouter("edge").await;
    let stranger = Machine::new("stranger");
    let responses = async || {
        let mut responses = Vec::new();
        for (path, uri, genuine) in [
            ("/client/renew", format!("node:{}", node.node_id), &node.certificate),
            ("/vrouter/renew", format!("vrouter:{}", vrouter.id), &vrouter.certificate),
        ] {
            let mut params = rcgen::CertificateParams::default();
            params.subject_alt_names = vec![rcgen::SanType::URI(uri.try_into().unwrap())];
            for certificate in [genuine, &params.self_signed(&stranger.key).unwrap().pem()] {
                let body = stranger.renewal(certificate).to_string();
                let response = controller.send_to_agent_listener(Method::POST, path, body).await;
                responses.push((
                    response.status,
                    response.code(),
                    response.json()["detail"].take(),
                ));
            }
        }
        responses
    };
    let while_active = responses().await;
    admin.patch("/tenants/acme/nodes/a", json!({"status": "disabled"})).await.expect(200);
    assert_eq!(responses().await, while_active);
    admin.delete("/tenants/acme/nodes/a").await.expect(204);
    admin.delete("/vrouters/edge").await.expect(204);
    assert_eq!(responses().await, while_active);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_expired_certificate_is_renewed_unless_the_vrouter_was_removed() {
    let controller = Controller::new().await;
    let vrouter = controller.admin().await.vrouter("edge").await;

    let mut params = rcgen::CertificateParams::default();
    let uri = format!("vrouter:{}", vrouter.id);
    params.subject_alt_names = vec![rcgen::SanType::URI(uri.as_str().try_into().unwrap())];
    params.not_before = rcgen::date_time_ymd(2020, 1, 1);
    params.not_after = rcgen::date_time_ymd(2020, 1, 2);
    let certificate = params.self_signed(&vrouter.key).unwrap().pem();
    let body = json!({"certificate": certificate, "csr": csr(&vrouter.key)}).to_string();
    let renew = || controller.send_to_agent_listener(Method::POST, "/vrouter/renew", body.clone());

    renew().await.expect(200);
    controller.admin().await.delete("/vrouters/edge").await.expect(204);
    renew().await.problem(401, "vrouter_removed");
}

fn csr(key: &rcgen::KeyPair) -> String {
    rcgen::CertificateParams::default().serialize_request(key).unwrap().pem().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_that_crashed_between_two_files_starts_with_either_key() {
    let controller = Controller::new().await;
    let keys = controller.dir.path().join("keys");
    let read = |name: &str| std::fs::read_to_string(keys.join(name)).unwrap();
    let (first_key, first_pem) = (read("ca.key"), read("ca.pem"));
    let admin = controller.admin().await;
    admin.post("/cluster/ca", Value::Null).await.expect(204);
    let kept = || read("ca.key") != first_key && read("ca.pem") != first_pem;
    until_true("the new one is kept", kept).await;
    assert_eq!(read("ca.pem").matches("BEGIN").count(), 3);
    drop(admin);
    let Controller { running, dir, .. } = controller;
    running.stop().await;
    for (what, key, pem) in [
        ("only the certificate", first_key.clone(), read("ca.pem")),
        ("neither", first_key, first_pem),
    ] {
        std::fs::write(keys.join("ca.key"), key).unwrap();
        std::fs::write(keys.join("ca.pem"), pem).unwrap();
        let running = start(options(dir.path())).await.unwrap_or_else(|e| panic!("{what}: {e}"));
        let ca = running.app().security.ca.now();
        assert!(ca.former().is_some(), "{what}");
        assert_eq!(read("ca.pem"), ca.files_pem(), "{what}");
        assert!(tls_connect(&Listener(&running), None).await.is_ok(), "{what}");
        running.stop().await;
    }
}

struct Listener<'a>(&'a cvlan_controller::process::start::Running);

impl cvlan_testkit::AgentListener for Listener<'_> {
    fn node_address(&self) -> std::net::SocketAddr {
        self.0.node_address()
    }

    fn ca_pem(&self) -> String {
        self.0.ca_pem().to_owned()
    }
}
