//! The controller's outgoing HTTP clients use the proxy of its environment.

use cvlan_testkit::{Member, free_ports, start, until};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;

#[tokio::test(flavor = "multi_thread")]
async fn acme_step_ca_and_sinks_use_the_proxy() {
    let proxy = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", proxy.local_addr().unwrap());
    let requests = Arc::new(Mutex::new(BTreeSet::new()));
    let seen = requests.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = proxy.accept().await {
            let line = BufReader::new(stream).lines().next_line().await;
            seen.lock().unwrap().extend(line.unwrap_or_default());
        }
    });
    let dir = tempfile::tempdir().unwrap();
    let ca = dir.path().join("ca.pem");
    std::fs::write(&ca, rcgen::generate_simple_self_signed([]).unwrap().cert.pem()).unwrap();
    let mut command = Member::command(&dir.path().join("data"), free_ports(), None);
    command.env("HTTPS_PROXY", &url).env("HTTP_PROXY", &url);
    command.args(["--acme-domain=vpn.test", "--acme-directory=https://acme.test/directory"]);
    command.arg("--acme-listen=127.0.0.1:0").arg("--acme-ca").arg(&ca).arg("--sink-ca").arg(&ca);
    command.args(["--step-ca=https://step.test", "--step-ca-root", &"0".repeat(64)]);
    command.args(["--sink=https://sink.test/events", "--sink=http://plain.test/events"]);
    let _controller = start(&mut command).unwrap();
    let wanted = [
        "CONNECT acme.test:443",
        "CONNECT step.test:443",
        "CONNECT sink.test:443",
        "POST http://plain.test/events",
    ];
    let wanted = BTreeSet::from(wanted.map(|request| format!("{request} HTTP/1.1")));
    let check = async || match requests.lock().unwrap().clone() {
        seen if seen == wanted => Ok(()),
        seen => Err(format!("{seen:?}")),
    };
    until("every client has asked the proxy", check).await;
}
