//! Tests the installation files that a new machine downloads from its controller.

use crate::common::{Controller, options, send};
use cvlan_controller::process::start::Options;
use reqwest::Method;
use serde_json::json;
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn both_listeners_serve_the_install_directory() {
    let controller = Controller::with(|dir| {
        let install_dir = dir.join("install");
        fs::create_dir(&install_dir).unwrap();
        fs::create_dir(install_dir.join("folder")).unwrap();
        fs::write(install_dir.join("machine.sh"), "echo hello\n".repeat(10_000)).unwrap();
        fs::write(install_dir.join(".hidden"), "secret").unwrap();
        Options { install_dir, ..options(dir) }
    })
    .await;
    // A new token comes with the install command that fetches the script.
    let admin = controller.admin().await;
    admin.acme().await;
    let token = json!({"cvlan": "prod", "expiresInSeconds": 600});
    let made = admin.post("/tenants/acme/tokens", token).await.expect(201).json();
    let [line, secret] = ["installLine", "secret"].map(|field| made[field].as_str().unwrap());
    assert!(line.contains("/install/machine.sh") && line.contains(secret), "{line}");
    let admin_request =
        |method, path: &str| controller.request(method, &format!("/install/{path}"));
    for response in [
        send(admin_request(Method::GET, "machine.sh")).await.expect(200),
        controller.send_to_agent_listener(Method::GET, "/install/machine.sh", "").await.expect(200),
    ] {
        assert_eq!(response.text, "echo hello\n".repeat(10_000));
        assert_eq!(response.header("content-length"), "110000");
    }
    assert_eq!(send(admin_request(Method::HEAD, "machine.sh")).await.expect(200).text, "");
    send(admin_request(Method::POST, "machine.sh")).await.problem(405, "method_not_allowed");
    for path in ["", "nothing", "folder", ".hidden", "..%2fkeys%2fca.key", "%2e%2e/keys/ca.key"] {
        let response = send(admin_request(Method::GET, path)).await;
        assert!(
            response.status == 404 || !response.text.contains("secret"),
            "{path}: {response:?}"
        );
        let response =
            controller.send_to_agent_listener(Method::GET, &format!("/install/{path}"), "").await;
        assert_eq!(response.status, 404, "{path}: {response:?}");
    }
}
