//! Each kind of machine reports, and only while the switch is on.

use super::{flow_list, items, report_now};
use crate::namespaces::{Netns, ip, wait_for};
use crate::rules::{connect, is_echo_closed, serve_echo};
use crate::{Controller, Machine, net, userspace, wire};
use cvlan_link::local::{FlowReports, Reply, Request};
use cvlan_testkit::until_blocking;
use serde_json::Value;

const WEBSITE: &str = "203.0.113.9";

/// `laptop > db tcp/7 allow by initiator+responder`
fn line(flow: &Value) -> String {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let [from, to, port, verdict] =
        [&flow["from"]["name"], &flow["to"]["name"], &flow["port"], &flow["verdict"]].map(text);
    let reporters = Vec::from_iter(flow["reportedBy"].as_array().unwrap().iter().map(text));
    format!("{from} > {to} {port} {verdict} by {}", reporters.join("+"))
}

#[track_caller]
fn wait_for_flow(controller: &Controller, start: &str) -> Value {
    until_blocking(start, || {
        let list = flow_list(controller)?;
        let found = items(&list).iter().find(|flow| line(flow).starts_with(start));
        found.cloned().ok_or_else(|| list.to_string())
    })
}

fn has_spool(machine: &Machine) -> bool {
    machine.dir.path().join("cvland/flows.open").exists()
}

fn wait_for_switch(machine: &Machine, is_on: bool) {
    wait_for("cvland has the switch", || has_spool(machine) == is_on);
    // The reply follows the configuration that is in progress.
    machine.public_key();
    wait_for("the status shows it", || {
        machine.cli(&["status"]).contains("flow logs    on") == is_on
    });
}

/// The LAN behind `router`, with an echo server at 192.168.7.9 and at [`WEBSITE`].
fn lan(router: &Netns) -> Netns {
    let lan = Netns::new("lan").unwrap();
    ip(&format!("-n {} link add lan type veth peer name lan netns {}", router.0, lan.0));
    for (netns, address) in [(router, "192.168.7.1/24"), (&lan, "192.168.7.9/24"), (&lan, WEBSITE)]
    {
        ip(&format!("-n {} addr add {address} dev lan", netns.0));
        ip(&format!("-n {} link set lan up", netns.0));
    }
    ip(&format!("-n {} route add default via 192.168.7.9", router.0));
    serve_echo(&lan);
    lan
}

#[test]
fn a_router_reports_published_addresses_and_the_internet_as_the_switch_allows_in_soak() {
    let Some(net) = net() else { return };
    let [laptop, nas] = ["laptop", "nas"].map(|name| Netns::new(name).unwrap());
    wire(&net, &laptop, "192.0.2.50/24");
    wire(&net, &nas, "192.0.2.60/24");
    let _lan = lan(&nas);
    let directory = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, directory.path(), 8444);
    let mut client = Machine::start(&laptop, "laptop", &token);
    let mut router = Machine::start(&nas, "nas", &token);
    controller.wait_for_nodes(2);
    controller.ctl("-t acme route add 192.168.7.0/24 --via nas --as 10.201.7.0/24");
    controller.ctl("-t acme route add 0.0.0.0/0 --via nas");
    wait_for("nas is the exit node", || client.cli(&["exit", "nas"]).is_empty());
    laptop.wait_until_reachable(WEBSITE);
    laptop.wait_until_reachable("10.201.7.9");
    assert_eq!(router.request(Request::Flows(())), Reply::Flows(FlowReports::default()));
    assert!(!has_spool(&router));

    for (switch, website) in [("on", "internet"), ("internet", WEBSITE)] {
        assert!(!flow_list(&controller).unwrap().to_string().contains(WEBSITE));
        controller.ctl(&format!("-t acme cvlan update office --flow-logs {switch}"));
        [&client, &router].into_iter().for_each(|machine| wait_for_switch(machine, true));
        connect(&laptop, "10.201.7.9").unwrap();
        connect(&laptop, WEBSITE).unwrap();
        report_now(&mut client, "laptop", &token);
        report_now(&mut router, "nas", &token);
        for to in ["10.201.7.9", website] {
            wait_for_flow(
                &controller,
                &format!("laptop > {to} tcp/7 allow by initiator+responder"),
            );
        }
        controller.ctl("-t acme cvlan update office --flow-logs off");
        [&client, &router].into_iter().for_each(|machine| wait_for_switch(machine, false));
    }
}

#[test]
fn an_attempt_to_reach_a_hidden_peer_is_reported_under_its_name() {
    let Some(net) = net() else { return };
    let laptop = Netns::new("laptop").unwrap();
    wire(&net, &laptop, "192.0.2.50/24");
    let directory = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, directory.path(), 8444);
    controller.ctl("-t acme cvlan update office --flow-logs on");
    controller.ctl("-t acme policy delete within-cvlan --yes");
    let key = cvlan_testkit::wg_key();
    controller.ctl(&format!("-t acme node create vault --cvlan office --wg-public-key {key}"));
    let machine = Machine::start(&laptop, "laptop", &token);
    wait_for_switch(&machine, true);

    assert!(is_echo_closed(&laptop, &controller.address("vault")));
    let flow = wait_for_flow(&controller, "laptop > vault tcp/7 deny by initiator");
    assert_eq!(flow["connections"], "1");
}

#[test]
fn an_ephemeral_machine_in_userspace_mode_reports_before_it_leaves() {
    let Some(net) = net() else { return };
    let [ci, db] = ["ci", "db"].map(|name| Netns::new(name).unwrap());
    wire(&net, &ci, "192.0.2.50/24");
    wire(&net, &db, "192.0.2.60/24");
    serve_echo(&db);
    let directory = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, directory.path(), 8444);
    controller.ctl("-t acme cvlan update office --flow-logs on");
    let ephemeral =
        controller.ctl("-t acme token create --cvlan office --ephemeral --expires 1h -o name");
    let _db = Machine::start(&db, "db", &token);
    let runner = userspace::start(&ci, "ci", &ephemeral);
    controller.wait_for_nodes(2);
    db.wait_until_reachable(&controller.address("ci"));

    assert_eq!(userspace::nc_response(&runner, &controller.address("db"), 7, b"hello"), "hello");
    runner.cli(&["leave", "--yes"]);
    controller.wait_for_nodes(1);
    wait_for_flow(&controller, "ci > db tcp/7 allow by initiator");
}
