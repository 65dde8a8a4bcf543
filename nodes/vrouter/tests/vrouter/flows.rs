//! A software gateway reports the conversations of two phones, which have no agent.

use crate::namespaces::{Netns, wait_for};
use crate::phones::{Controller, Phone, gateway_at, host, net};
use crate::probe::inside;
use cvlan_testkit::capture::Capture;
use cvlan_testkit::{TEST_TIMEOUT, until_blocking};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

const ENDPOINT: &str = "192.0.2.10:51820";

/// Sends bursts that the hub forwards on one verdict. They overflow no queue, so no packet is lost.
fn exchange(from: &Netns, to: &Netns, address: Ipv4Addr) {
    let listener = inside(to, || TcpListener::bind((address, 7)).unwrap());
    for length in [1, 9_000, 30_000] {
        let connect = || TcpStream::connect_timeout(&(address, 7).into(), TEST_TIMEOUT).unwrap();
        let ends = [inside(from, connect), listener.accept().unwrap().0];
        let mut bytes = vec![7; length];
        for [mut sender, mut receiver] in [[&ends[0], &ends[1]], [&ends[1], &ends[0]]] {
            receiver.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
            sender.write_all(&bytes).unwrap();
            receiver.read_exact(&mut bytes).unwrap();
        }
    }
    for netns in [from, to] {
        wait_for("the connections are closed", || {
            netns.command("ss").arg("-Htn").output().unwrap().stdout.is_empty()
        });
    }
    from.wait_until_reachable(&address.to_string());
}

#[test]
fn a_gateway_reports_what_a_capture_sees_across_its_restart() {
    let Some(net) = net() else { return };
    let [edge, one, other] = [10, 20, 30].map(|n| host(&net, n));
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let controller = Controller::start(&net, dir);
    let json = |args: &str| serde_json::from_str::<Value>(&controller.ctl(args)).unwrap();
    controller.ctl("tenant create acme");
    controller.ctl("-t acme cvlan create office --ipv4 10.20.0.0/24");
    controller.ctl("-t acme cvlan update office --flow-logs on");
    let printed = controller.ctl("vrouter add edge1 -o name");
    let token = printed.split_whitespace().find(|word| word.starts_with("cvr_")).unwrap();
    let mut vrouterd = gateway_at(ENDPOINT, &edge, dir, &["--join-token", token]);
    wait_for("it has joined", || {
        controller.ctl("vrouter get edge1 -o json").contains("\"joined\"")
    });
    controller.ctl("-t acme gateway set --cvlan office edge1");
    wait_for("the gateway has a key", || {
        let gateway = json("-t acme gateway get --cvlan office -o json");
        gateway["wgPublicKey"].as_str().is_some_and(|key| !key.is_empty())
    });
    let phones = [(&one, "a"), (&other, "b")].map(|(netns, name)| {
        let settings = controller.ctl(&format!("-t acme node create {name} --cvlan office"));
        let phone = Phone::start(netns, dir, name, &settings);
        netns.wait_until_reachable("10.20.0.1");
        phone
    });

    let address = phones[1].address.parse().unwrap();
    let mut capture = inside(&one, || Capture::start(address));
    exchange(&one, &other, address);
    vrouterd.signal("-TERM");
    assert!(vrouterd.0.wait().unwrap().success());
    let _vrouterd = gateway_at(ENDPOINT, &edge, dir, &[]);
    let list = until_blocking("the flows equal the capture", || {
        let list = json("-t acme flows -o json");
        capture.compare(list["items"].as_array().map_or(&[], Vec::as_slice))?;
        Ok(list)
    });
    assert_eq!(list["items"][0]["from"]["name"], "a");
    assert_eq!(list["items"][0]["reportedBy"][0], "gateway");
    assert!(!list["coverage"]["gaps"].to_string().contains("crash"), "{list}");
}
