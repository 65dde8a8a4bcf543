//! The rules and names on VPP follow address changes, offboarding, approval and key expiry.

use super::flow::Service::{self, Ping, Tcp, Udp};
use super::office::{Device, Lab, Office, Plane};
use crate::devices::public;
use crate::namespaces::wait_for;
use crate::phones::host;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cvlan_testkit::until_blocking;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const SERVICES: [Service; 4] = [Tcp(80), Tcp(81), Udp(80), Ping];
const PASSWORD: &str = "a password for tests";
/// Minimum lifetime of the key that expires during a test.
const KEY_LIFETIME_MIN_S: u64 = 40;

/// Waits until the gateway's answer has this address, or none, over UDP and TCP.
#[track_caller]
fn wait_for_answer(device: &Device, name: &str, address: Option<&str>) {
    for transport in ["+notcp", "+tcp"] {
        until_blocking(&format!("{name} resolves to {address:?} with {transport}"), || {
            let query = ["@10.20.0.254", "+short", "+tries=1", "+time=1", transport, name];
            let output = device.netns.command("dig").args(query).output().unwrap();
            let answer = String::from_utf8(output.stdout).unwrap();
            let is_expected =
                address.map_or(answer.is_empty(), |at| answer.lines().any(|line| line == at));
            if is_expected { Ok(()) } else { Err(answer) }
        });
    }
}

#[test]
fn rules_and_names_follow_an_address_change_and_offboarding() {
    let Some(lab) = Lab::new("address changes and offboarding on VPP") else { return };
    let office = Office::start(&lab, &[]);
    let _edges = office.start_gateway([Plane::Vpp]);
    let db = host(&lab.net, 40);
    let _daemons = office.add_machine(&db);
    let ann = office.add_device("ann", 20);
    let bob = office.add_device("bob", 30);

    office.add_user("ann", PASSWORD);
    office.ctl("node update ann --owner ann");
    office.apply_rules(&["allow: [tcp/80, udp/80], from: user:ann, to: [node:db, node:bob]"]);
    let check_ann = || {
        let targets = [bob.ends(), office.machine_ends(&db)].concat();
        office.check_flows(&ann.ends(), &targets, &SERVICES)
    };
    assert_eq!(check_ann(), 12);

    for address in ["10.20.0.77", "fd20::77"] {
        office.ctl(&format!("node update db --address {address}"));
    }
    assert_eq!(check_ann(), 12);
    wait_for_answer(&ann, "db.office.internal", Some("10.20.0.77"));
    wait_for_answer(&bob, "db.office.internal", None);
    wait_for_answer(&bob, "big.example", Some("192.0.2.7"));

    office.ctl("user disable ann --yes");
    assert_eq!(check_ann(), 0);
    wait_for_answer(&bob, "ann.office.internal", None);
    assert!(!ann.netns.pings("10.20.0.1"));

    office.ctl("user enable ann");
    assert_eq!(check_ann(), 12);
}

/// Sends a request as the user `ann`, after a new login.
fn post_as_ann(lab: &Lab, path: &str, body: &Value) -> Value {
    let post = |path: &str, token: &str, body: &Value| -> Value {
        let mut curl = lab.net.command("curl");
        curl.args([
            "-sS",
            "--fail-with-body",
            "--oauth2-bearer",
            token,
            "--json",
            &body.to_string(),
        ]);
        curl.arg("--cacert").arg(lab.dir.path().join("data/ca.pem"));
        let output = curl.arg(format!("https://127.0.0.1:8443/api/v1{path}")).output().unwrap();
        assert!(output.status.success(), "{path}: {output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    };

    let login = json!({"tenant": "acme", "name": "ann", "password": PASSWORD});
    post(path, post("/auth/login", "none", &login)["accessToken"].as_str().unwrap(), body)
}

fn compile_past_clock(dir: &Path) -> PathBuf {
    let source = dir.join("past_clock.c");
    let library = dir.join("past_clock.so");
    std::fs::write(&source, include_str!("past_clock.c")).unwrap();
    let compiled =
        Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]).status();
    assert!(compiled.unwrap().success());
    library
}

/// Adds ann's device `tablet`, and returns the time at which its key expires.
///
/// A key expires at the last 4 a.m. within 30 days. So ann adds it 29.5 days ago, in a time zone where it is almost 4 a.m. now.
fn add_expiring_device(office: &Office<'_>, clock_file: &Path) -> (Device, SystemTime) {
    let minute = (UNIX_EPOCH.elapsed().unwrap().as_secs() + KEY_LIFETIME_MIN_S).div_ceil(60);
    let utc_offset = ((4 + 12) * 60 - minute as i64).rem_euclid(24 * 60) - 12 * 60;
    let key = [7; 32];
    let request = json!({"name": "tablet", "wgPublicKey": BASE64.encode(public(key)), "utcOffset": utc_offset});

    std::fs::write(clock_file, "").unwrap();
    let created = post_as_ann(office.lab, "/me/nodes", &request);
    std::fs::remove_file(clock_file).unwrap();

    let parts = ["beforeKey", "afterKey"].map(|part| created["file"][part].as_str().unwrap());
    let device = office.start_device("tablet", 20, &parts.join(&BASE64.encode(key)));
    (device, UNIX_EPOCH + Duration::from_secs(minute * 60))
}

/// The tenant has only its initial rule, so the device's status alone must close its connections.
#[test]
fn a_waiting_or_expired_device_only_resolves_public_names_in_soak() {
    let Some(lab) = Lab::new("approval and key expiry on VPP") else { return };
    let library = compile_past_clock(lab.dir.path());
    let clock_file = lab.dir.path().join("past");
    let office = Office::start(&lab, &[("LD_PRELOAD", &library), ("PAST_CLOCK_FILE", &clock_file)]);
    let _edges = office.start_gateway([Plane::Vpp]);
    let bob = office.add_device("bob", 30);
    office.ctl("cvlan update office --self-service on --approval users");
    office.add_user("ann", PASSWORD);

    let (tablet, expiry) = add_expiring_device(&office, &clock_file);
    let check = |status: &str| {
        println!("{status}");
        wait_for(status, || office.json("node get tablet")["status"] == status);
        let is_active = status == "active";
        wait_for_answer(
            &tablet,
            "bob.office.internal",
            is_active.then_some(bob.phone.address.as_str()),
        );
        wait_for_answer(&tablet, "big.example", Some("192.0.2.7"));
        for (from, to) in [(&tablet, &bob), (&bob, &tablet)] {
            assert_eq!(
                office.check_flows(&from.ends(), &to.ends(), &SERVICES),
                if is_active { 8 } else { 0 }
            );
        }
    };
    check("pending_approval");

    let node = office.json("node get tablet");
    office.ctl(&format!("node approve {}", node["id"].as_str().unwrap()));
    check("active");

    // Real time: the key stays expired after any longer pause.
    std::thread::sleep(expiry.duration_since(SystemTime::now()).unwrap_or_default());
    check("expired");

    post_as_ann(&lab, "/me/nodes/tablet/renew", &json!({}));
    check("active");
}
