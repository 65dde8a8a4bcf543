//! Tests issuing machine and gateway certificates with a real step-ca.

use crate::common::{Controller, Machine, VRouter, options, tls_connect};
use cvlan_controller::process::start::Options;
use cvlan_core::id::VRouterId;
use cvlan_runtime::security::ca::Csr;
use cvlan_runtime::service::maintenance::certificates::step_ca::{Holder, StepCaSettings, token};
use cvlan_testkit::{StepCa, http_client, until};
use reqwest::Method;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::path::Path;

/// The template that the manual gives to operators.
fn template() -> String {
    let docs = include_str!("../../../../docs/certificates.md");
    let block = docs.split("```").find(|block| block.contains(".AuthorizationCrt"));
    block.unwrap().trim().to_owned()
}

/// The provisioner for a cluster with this CA.
fn provisioners(ca_pem: &str) -> Value {
    use base64::Engine as _;
    let roots = base64::engine::general_purpose::STANDARD.encode(ca_pem);
    let claims = json!({"maxTLSCertDuration": "2160h", "defaultTLSCertDuration": "2160h", "enableSSHCA": false});
    json!([{
        "type": "X5C", "name": "cvlan", "roots": roots, "claims": claims,
        "options": {"x509": {"template": template()}},
    }])
}

fn settings(ca: &StepCa) -> StepCaSettings {
    let root_sha256 = Sha256::digest(der(&ca.root_pem)).into();
    StepCaSettings { url: ca.url(), root_sha256, provisioner: "cvlan".to_owned() }
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()
}

/// The issuer's common name and the validity in hours.
fn issued(pem: &str) -> (String, i64) {
    let der = der(pem);
    let (_, read) = x509_parser::parse_x509_certificate(&der).unwrap();
    let issuer = read.issuer().iter_common_name().next().unwrap().as_str().unwrap().to_owned();
    let validity = read.validity();
    (issuer, (validity.not_after.timestamp() - validity.not_before.timestamp()) / 3600)
}

const OUTSIDE: &str = "Company Intermediate";

async fn warnings(controller: &Controller) -> Vec<String> {
    let cluster = controller.admin().await.get("/cluster").await.expect(200).json();
    serde_json::from_value(cluster["warnings"].clone()).unwrap()
}

/// Returns true if a machine can connect with this certificate and chain.
async fn connects(controller: &Controller, machine: &Machine, pem: &str, chain: &[String]) -> bool {
    let shown = [pem, &chain.concat()].concat();
    machine.sync(controller, &shown).await.is_ok()
}

#[test]
fn the_manual_adds_the_provisioner_without_ssh() {
    let docs = include_str!("../../../../docs/certificates.md");
    let command = docs.split("```").find(|block| block.contains("step ca provisioner add"));
    assert!(command.unwrap().contains(" --ssh=false"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_provisioner_that_may_sign_for_ssh_is_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut ca) = StepCa::new(dir.path(), json!([])) else { return };
    let settings = settings(&ca);
    let with = |data: &Path| Options { step_ca: Some(settings.clone()), ..options(data) };
    let mut controller = Controller::new().await;
    for (claim, finding) in
        [(json!(true), "has SSH signing enabled"), (Value::Null, "does not disable SSH signing")]
    {
        let mut ours = provisioners(controller.running.ca_pem())[0].take();
        ours["claims"]["enableSSHCA"] = claim;
        // These fill the first page of step-ca's list.
        let others = (0..100).map(|n| json!({"type": "ACME", "name": format!("other{n}")}));
        ca.stop();
        ca.set_provisioners(others.chain([ours]).collect());
        ca.start().await;
        controller = controller.restart_with(with).await;
        let admin = controller.admin().await;
        let check = async || {
            let warnings = admin.get("/cluster").await.expect(200).json()["warnings"].to_string();
            let is_named =
                warnings.contains(finding) && warnings.contains("update cvlan --ssh=false");
            if is_named { Ok(()) } else { Err(warnings) }
        };
        until(finding, check).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn step_ca_issues_machine_and_gateway_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let Some(mut ca) = StepCa::new(dir.path(), json!([])) else { return };
    let settings = settings(&ca);
    let with = |data: &Path| Options { step_ca: Some(settings.clone()), ..options(data) };

    // An existing machine with a certificate from the cluster's CA.
    let controller = Controller::new().await;
    let admin = controller.admin().await;
    admin.acme().await;
    let tokens = admin.token(9).await;
    let old = Machine::new("old");
    let of_old = old.register(&controller, &tokens).await;
    let early = admin.vrouter("early").await;
    assert_eq!(issued(&of_old.certificate).0, "CVLAN CA");
    ca.set_provisioners(provisioners(controller.running.ca_pem()));
    drop(admin);

    // While step-ca is down, existing machines keep working, new ones must wait, and the operator
    // gets a warning.
    let controller = controller.restart_with(with).await;
    assert!(connects(&controller, &old, &of_old.certificate, &[]).await);
    let new = Machine::new("new");
    let body = new.request(&controller, &tokens).await;
    let refused = controller.register(&body).await;
    assert!(refused.header("retry-after").parse::<u32>().unwrap() > 0);
    refused.problem(503, "step_ca_fails");
    let reported = warnings(&controller).await;
    assert!(reported.len() == 1 && reported[0].contains("check --step-ca"), "{reported:?}");

    // The same request again.
    ca.start().await;
    let response = controller.register(&body).await.expect(200).json();
    let text = |response: &Value, key: &str| response[key].as_str().unwrap().to_owned();
    let (of_new, chain): (String, Vec<String>) = (
        text(&response, "certificate"),
        serde_json::from_value(response["caChain"].clone()).unwrap(),
    );
    let (issuer, hours) = issued(&of_new);
    assert_eq!(issuer, OUTSIDE, "{}", ca.log());
    assert!((2100..=2160).contains(&hours), "as long as the voter's certificate: {hours}");
    assert!(connects(&controller, &new, &of_new, &chain).await);
    assert_eq!(warnings(&controller).await, Vec::<String>::new());
    // The existing machine gets its next certificate from step-ca, and so does a gateway.
    let next = old.renew(&controller, &of_old.certificate).await;
    assert_eq!(issued(&next.certificate).0, OUTSIDE);
    assert!(connects(&controller, &old, &next.certificate, &next.ca_chain).await);
    let next = old.renew(&controller, &next.certificate).await;
    assert_eq!(issued(&next.certificate).0, OUTSIDE);
    let gateway: VRouter = controller.admin().await.vrouter("edge").await;
    assert_eq!(issued(&gateway.certificate), (OUTSIDE.to_owned(), 8));
    // Controllers keep their certificates from the cluster's CA.
    let url = controller.url("/");
    assert!(http_client(controller.running.ca_pem()).get(url).send().await.is_ok());

    // A machine and a gateway return years after step-ca's certificates have expired.
    let expired = ca.sign_expired(&format!("node:{}", text(&response, "nodeId")), &new.key);
    let refused = new.sync(&controller, &expired).await.err().unwrap();
    assert!(refused.contains("certificate_expired"), "{refused}");
    let next = new.renew(&controller, &expired).await;
    assert_eq!(issued(&next.certificate).0, OUTSIDE);
    assert!(connects(&controller, &new, &next.certificate, &next.ca_chain).await);
    let expired = ca.sign_expired(&format!("vrouter:{}", gateway.id), &gateway.key);
    let request = rcgen::CertificateParams::default().serialize_request(&gateway.key).unwrap();
    let body = json!({"certificate": expired, "csr": request.pem().unwrap()}).to_string();
    let renew = || controller.send_to_agent_listener(Method::POST, "/vrouter/renew", body.clone());
    assert_eq!(issued(&text(&renew().await.expect(200).json(), "certificate")).0, OUTSIDE);
    controller.admin().await.delete("/vrouters/edge").await.expect(204);
    renew().await.problem(401, "vrouter_removed");

    // A certificate that names a machine proves nothing without that machine's key.
    let stranger = Machine::new("stranger");
    let forged = ca.sign(&format!("node:{}", text(&response, "nodeId")), &stranger.key);
    let tls = tls_connect(&controller, Some((&forged, &stranger.key))).await;
    assert!(tls.is_ok(), "TLS alone cannot tell");
    let refused = stranger.sync(&controller, &forged).await.err().unwrap();
    assert!(refused.contains("certificate_invalid"), "{refused}");

    // Only voters may request certificates from step-ca. A gateway may not, although the cluster's
    // CA signed its certificate.
    let csr = Csr::read(old.renewal("")["csr"].as_str().unwrap()).unwrap();
    let assert_refused = async |certificate: &str, key| {
        let holder = Holder::VRouter(VRouterId::of("0"));
        let ott = token(&settings, holder, &csr, &[der(certificate)], key).unwrap();
        let ask = http_client(&ca.root_pem).request(Method::POST, format!("{}/1.0/sign", ca.url()));
        let count = || ca.log().matches("only voters of CVLAN may ask").count();
        let before = count();
        let response = ask.json(&json!({"csr": csr.pem, "ott": ott})).send().await.unwrap();
        assert!(!response.status().is_success());
        let is_logged = async || if count() > before { Ok(()) } else { Err(ca.log()) };
        until("the template refuses", is_logged).await;
    };
    assert_refused(&early.certificate, &early.key).await;
    // The template runs only after Go's crypto/x509 has parsed and verified the machine's certificate.
    assert_refused(&of_old.certificate, &old.key).await;

    // Machines keep working after a restart without step-ca, and also without the setting.
    ca.stop();
    let controller = controller.restart_with(with).await;
    assert!(connects(&controller, &new, &of_new, &chain).await);
    let controller = controller.restart().await;
    assert!(connects(&controller, &new, &of_new, &chain).await);
    let back = new.renew(&controller, &of_new).await;
    assert_eq!(issued(&back.certificate).0, "CVLAN CA");
    assert!(connects(&controller, &new, &back.certificate, &[]).await);
}
