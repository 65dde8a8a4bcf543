//! `cvlancli whois` and its socket, with a real controller.

use crate::namespaces::Netns;
use crate::{Controller, Machine, net, wire};
use cvlan_testkit::until_blocking;
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::process::Command;

/// The request of nginx's `auth_request`. Returns the whole response.
fn get(machine: &Machine<'_>, address: &str) -> String {
    let socket = machine.dir.path().join("ctrl.whois");
    assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o666);
    let mut stream = UnixStream::connect(socket).unwrap();
    write!(stream, "GET /whois?addr={address} HTTP/1.0\r\nCvlan-Owner: forged\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Waits for this text and exit code, and returns the output.
fn whois(machine: &Machine<'_>, args: &[&str], code: i32, expected: &str) -> String {
    until_blocking(expected, || {
        let mut command = Command::new(env!("CARGO_BIN_EXE_cvlancli"));
        command.arg("whois").args(args).arg("--state-dir").arg(machine.dir.path().join("ctrl"));
        let output = command.output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.code() == Some(code) && text.contains(expected) {
            Ok(text)
        } else {
            Err(text)
        }
    })
}

#[test]
fn whois_names_only_current_peers_and_fails_without_a_controller_in_soak() {
    let Some(net) = net() else { return };
    let [laptop, web] = ["laptop", "web"].map(|name| Netns::new(name).unwrap());
    wire(&net, &laptop, "192.0.2.50/24");
    wire(&net, &web, "192.0.2.60/24");
    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    let _laptop = Machine::start(&laptop, "laptop", &token);
    let web = Machine::start(&web, "web", &token);
    controller.wait_for_nodes(2);
    controller.ctl("-t acme policy deny any node:web tcp/7 --name no-echo");
    controller.ctl("-t acme route add 192.168.7.0/24 --via laptop");
    controller.ctl("-t acme node update laptop --add-tag dev");
    let [address, own] = ["laptop", "web"].map(|name| controller.address(name));

    whois(&web, &[&address], 0, "tags       dev\n");
    let _silent = UnixStream::connect(web.dir.path().join("ctrl.whois")).unwrap();
    controller.add_owner("ann", &["laptop"]);
    let found = whois(&web, &[&format!("{address}:443"), "--json"], 0, "\"ann\"");
    let found: Value = serde_json::from_str(&found).unwrap();
    assert_eq!(
        json!([found["name"], found["tags"], found["owner"]]),
        json!(["laptop", ["dev"], "ann"])
    );
    let response = get(&web, &address);
    assert!(
        response.contains(" 200 OK") && response.contains("cvlan-owner: ann\r\n"),
        "{response}"
    );

    whois(&web, &["192.168.7.9"], 1, "is in a subnet behind laptop");
    whois(&web, &["10.20.0.200"], 1, "no peer of this machine");
    whois(&web, &["laptop"], 2, "expected an IP address");
    assert!(get(&web, "192.168.7.9").starts_with("HTTP/1.0 403 "));

    controller.ctl("-t acme user disable ann");
    whois(&web, &[&address], 1, "no peer of this machine");

    controller.process = None;
    whois(&web, &[&own], 1, "is the node web, but no controller confirms");
    let response = get(&web, &own);
    assert!(
        response.starts_with("HTTP/1.0 503 ") && !response.contains("cvlan-node"),
        "{response}"
    );
    controller.start();
    whois(&web, &[&own], 0, "owner      -\n");
}
