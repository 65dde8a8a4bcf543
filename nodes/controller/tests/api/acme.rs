//! Tests obtaining the web UI's certificate from an ACME server, here a real step-ca.

use crate::common::{Controller, Session, options};
use cvlan_controller::process::start::Options;
use cvlan_runtime::security::acme::AcmeSettings;
use cvlan_testkit::{StepCa, free_ports, http_client, until, web_certificate};
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;

fn acme(ca: &StepCa, dir: &Path) -> Option<AcmeSettings> {
    let file = dir.join("acme-ca.pem");
    std::fs::write(&file, &ca.root_pem).unwrap();
    Some(AcmeSettings {
        // This name also resolves to loopback for step-ca.
        names: vec!["localhost".to_owned()],
        directory: format!("{}/acme/acme/directory", ca.url()),
        contact: Some("mailto:page@cvlan.example".to_owned()),
        ca: Some(file),
        listen: ([127, 0, 0, 1], ca.challenge_port).into(),
        initial_retry_delay: Duration::from_millis(100),
    })
}

async fn served_certificate(controller: &Controller, ca_pem: &str) -> Result<Vec<u8>, String> {
    web_certificate(controller.running.rest_address().port(), ca_pem).await
}

async fn warnings(admin: &Session<'_>) -> Vec<String> {
    let cluster = admin.get("/cluster").await.expect(200).json();
    serde_json::from_value(cluster["warnings"].clone()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn browser_certificate_is_obtained_stored_and_renewed_in_soak() {
    let dir = tempfile::tempdir().unwrap();
    let provisioners = |life: &str| {
        let claims = json!({"minTLSCertDuration": "1s", "defaultTLSCertDuration": life});
        json!([{"type": "ACME", "name": "acme", "claims": claims}])
    };
    let Some(mut ca) = StepCa::new(dir.path(), provisioners("1h")) else { return };
    let settings = acme(&ca, dir.path());
    let with = |data: &Path| Options { acme: settings.clone(), ..options(data) };

    // While the ACME server is down, the controller keeps serving and warns about the missing
    // certificate.
    let controller = Controller::with(with).await;
    let admin = controller.admin().await;
    let check = async || {
        let reported = warnings(&admin).await;
        let names_it = reported.iter().any(|reported| {
            reported.contains("cannot obtain a certificate for localhost")
                && reported.contains("check --acme-directory")
        });
        if names_it { Ok(()) } else { Err(format!("{reported:?}")) }
    };
    until("the failure is reported", check).await;
    served_certificate(&controller, controller.running.ca_pem())
        .await
        .expect("the cluster's own certificate");

    ca.start().await;
    let is_shown = async || served_certificate(&controller, &ca.root_pem).await;
    let first = until("the certificate is there", is_shown).await;
    let is_clear = async || warnings(&admin).await.pop().map_or(Ok(()), Err);
    until("the warning is gone", is_clear).await;
    // Clients that trust the cluster's CA connect by address, or name that CA.
    let url = controller.url("/");
    assert!(http_client(controller.running.ca_pem()).get(url).send().await.is_ok());

    // A restart does not order a new certificate.
    ca.stop();
    let controller = controller.restart_with(with).await;
    assert_eq!(served_certificate(&controller, &ca.root_pem).await.unwrap(), first);

    // A certificate that is valid for a few seconds is renewed while the controller runs.
    ca.set_provisioners(provisioners("3s"));
    ca.start().await;
    std::fs::remove_file(controller.dir.path().join("keys/page")).unwrap();
    let controller = controller.restart_with(with).await;
    let is_shown = async || served_certificate(&controller, &ca.root_pem).await;
    let short = until("a short one is there", is_shown).await;
    let is_renewed = async || match served_certificate(&controller, &ca.root_pem).await? {
        same if same == short => Err("the same".to_owned()),
        _ => Ok(()),
    };
    until("it is renewed", is_renewed).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn port_80_serves_challenges_and_redirects_to_the_web_ui() {
    let [port] = free_ports();
    let settings = AcmeSettings {
        names: vec!["vpn.example".to_owned()],
        // No ACME server listens on this port.
        directory: "https://127.0.0.1:1/directory".to_owned(),
        contact: None,
        ca: None,
        listen: ([127, 0, 0, 1], port).into(),
        initial_retry_delay: Duration::from_secs(3600),
    };
    let page = vec!["https://10.0.0.1:8443".to_owned(), "https://vpn.example:8443".to_owned()];
    let with = |data: &Path| Options {
        acme: Some(settings.clone()),
        advertise_api: page.clone(),
        ..options(data)
    };
    let taken = std::net::TcpListener::bind(("127.0.0.1", port)).unwrap();
    let controller = Controller::with(with).await;
    let admin = controller.admin().await;
    let check = async || {
        let reported = warnings(&admin).await;
        let is_reported =
            reported.iter().any(|reported| reported.starts_with("--acme-listen 127.0.0.1"));
        if is_reported { Ok(()) } else { Err(format!("{reported:?}")) }
    };
    until("the port conflict is reported", check).await;
    drop(taken);

    let policy = reqwest::redirect::Policy::none();
    let client = reqwest::Client::builder().redirect(policy).no_proxy().build().unwrap();
    let ask = async |path: &str| {
        let response = client.get(format!("http://127.0.0.1:{port}{path}")).send().await;
        let response = response.map_err(|e| e.to_string())?;
        let to = response.headers().get("location").map(|to| to.to_str().unwrap().to_owned());
        Ok::<_, String>((response.status().as_u16(), to, response.text().await.unwrap()))
    };
    let challenge = "/.well-known/acme-challenge/a-token_1";
    let response = until("the port is taken up", async || ask(challenge).await).await;
    let (status, _, text) = response;
    assert!(status == 200 && text.starts_with("a-token_1."), "{status}: {text}");
    // A proxy may forward port 80 to the web UI's port.
    let same = controller.request(reqwest::Method::GET, challenge).send().await.unwrap();
    assert_eq!(same.text().await.unwrap(), text);
    assert_eq!(ask("/.well-known/acme-challenge/a.b").await.unwrap().0, 404);
    let (status, to, _) = ask("/tenants?q=1").await.unwrap();
    assert_eq!((status, to.as_deref()), (307, Some("https://vpn.example:8443/tenants?q=1")));
}

#[tokio::test(flavor = "multi_thread")]
async fn controller_without_acme_settings_serves_no_challenge() {
    let controller = Controller::new().await;
    let path = "/.well-known/acme-challenge/a";
    let response = controller.request(reqwest::Method::GET, path).send().await.unwrap();
    assert_eq!(response.status(), 404);
    let problem: Value = response.json().await.unwrap();
    assert_eq!(problem["code"], "challenge_not_found");
}
