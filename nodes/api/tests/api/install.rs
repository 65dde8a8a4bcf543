//! Tests the installation files that a new machine downloads from its controller.

use crate::common::{Controller, options, send};
use cvlan_api::process::start::Options;
use reqwest::Method;
use serde_json::json;
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn both_doors_serve_the_files_of_one_folder() {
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
    let people = |method, path: &str| controller.request(method, &format!("/install/{path}"));
    for answer in [
        send(people(Method::GET, "machine.sh")).await.expect(200),
        controller.node_door(Method::GET, "/install/machine.sh", "").await.expect(200),
    ] {
        assert_eq!(answer.text, "echo hello\n".repeat(10_000));
        assert_eq!(answer.header("content-length"), "110000");
    }
    assert_eq!(send(people(Method::HEAD, "machine.sh")).await.expect(200).text, "");
    send(people(Method::POST, "machine.sh")).await.problem(405, "method_not_allowed");
    for path in ["", "nothing", "folder", ".hidden", "..%2fkeys%2fca.key", "%2e%2e/keys/ca.key"] {
        let answer = send(people(Method::GET, path)).await;
        assert!(answer.status == 404 || !answer.text.contains("secret"), "{path}: {answer:?}");
        let answer = controller.node_door(Method::GET, &format!("/install/{path}"), "").await;
        assert_eq!(answer.status, 404, "{path}: {answer:?}");
    }
}
