//! An exit node whose own network has public addresses.

use super::{WEBSITE, assert_dropped, enrol, hosts, lan, lock, wait_for_status};
use crate::dns_kit::sysctl;
use crate::namespaces::{ip, wait_for};
use crate::rules::connect;
use crate::user_control::wait_for_text;
use crate::{Controller, net};

#[test]
fn an_exit_node_forwards_to_its_own_networks_only_with_a_subnet_route_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<2>(&net);
    let home = lan(&hosts[0], 7);
    let add = |host: &str, address: &str| {
        let flag = if address.contains(':') { " nodad" } else { "" };
        ip(&format!("-n {host} addr add {address} dev lan{flag}"));
    };
    add(&home.0, "fd07::9/64");
    add(&hosts[0].0, "fd07::1/64");
    ip(&format!("-n {} route add ::/0 via fd07::9", hosts[0].0));
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    controller.ctl("-t acme cvlan update office --ipv6 fd20::/64 --yes");
    let [gw, laptop] = enrol(&controller, &token, &hosts, ["gw", "laptop"]);
    controller.ctl("-t acme route add 0.0.0.0/0 --via gw");
    controller.ctl("-t acme route add ::/0 --via gw");
    wait_for("gw is the exit node", || laptop.cli(&["exit", "gw"]).is_empty());

    let why = |to: &str| controller.ctl(&format!("-t acme why laptop {to} -o name"));
    for (forwarding, verdict) in [(0, "stops"), (1, "passes")] {
        sysctl(&hosts[0], &format!("net.ipv6.conf.all.forwarding={forwarding}"));
        for (to, verdict) in [("2001:db8::9", verdict), ("internet", verdict), (WEBSITE, "passes")]
        {
            wait_for_text(verdict, || why(to));
        }
    }

    // Even the first packet after the change is refused.
    ip(&format!("-n {} tuntap add vpn mode tun", hosts[0].0));
    ip(&format!("-n {} link set vpn up", hosts[0].0));
    ip(&format!("-n {} route add 128.0.0.0/1 dev vpn table 7", hosts[0].0));
    for target in ["dev lan", "dev vpn", "via 10.9.0.1 dev vpn onlink"] {
        laptop.netns.wait_until_reachable(WEBSITE);
        ip(&format!("-n {} route add 203.0.113.0/24 {target} table 7", hosts[0].0));
        assert!(!laptop.netns.pings(WEBSITE), "{target}");
        assert_dropped(laptop.netns, WEBSITE, &gw, "not_offered");
        ip(&format!("-n {} route del 203.0.113.0/24 table 7", hosts[0].0));
    }

    // Each printer is on the internet until the provider gives its prefix to the home.
    let printers = ["2001:db8:7::9", "198.51.100.9"];
    let networks =
        [("2001:db8:7::1/64", "2001:db8:7::/64"), ("198.51.100.1/24", "198.51.100.0/24")];
    for (printer, (own, network)) in printers.into_iter().zip(networks) {
        add(&home.0, &format!("{printer}/{}", own.split_once('/').unwrap().1));
        laptop.netns.wait_until_reachable(printer);
        add(&hosts[0].0, own);
        wait_for_status(&gw, network);
        gw.netns.wait_until_reachable(printer);
        assert_dropped(laptop.netns, printer, &gw, "not_offered");
        assert!(connect(laptop.netns, printer).unwrap_err().contains("refused"));
        let why = || controller.ctl(&format!("-t acme why laptop {printer}"));
        wait_for_text(&format!("does not forward to its own network {network}"), why);
    }

    let why_wider = || controller.ctl("-t acme why laptop subnet:198.51.100.0/23");
    wait_for_text("does not forward to the part 198.51.100.0/24", why_wider);

    // A DHCPv6 client reserves its delegated prefix with such a route.
    ip(&format!("-n {} route add unreachable 2001:db8:7::/56", hosts[0].0));
    wait_for_status(&gw, "2001:db8:7::/56");

    controller.ctl("-t acme route add 198.51.100.0/24 --via gw");
    laptop.netns.wait_until_reachable(printers[1]);
    lock(&gw, "on laptop");
    assert_dropped(laptop.netns, printers[0], &gw, "not_offered");
    for open in [WEBSITE, printers[1], "2001:db8:7::1"] {
        laptop.netns.wait_until_reachable(open);
    }
}

#[test]
fn a_longer_route_that_the_locks_omit_hangs_no_peer_in_soak() {
    let Some(net) = net() else { return };
    let hosts = hosts::<3>(&net);
    let _lan = lan(&hosts[0], 7);
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let [gw, laptop, _other] = enrol(&controller, &token, &hosts, ["gw", "laptop", "other"]);
    controller.ctl("-t acme route add 0.0.0.0/0 --via gw");
    wait_for("gw is the exit node", || laptop.cli(&["exit", "gw"]).is_empty());
    laptop.netns.wait_until_reachable(WEBSITE);
    lock(&gw, "on laptop");
    lock(&laptop, "on gw");
    laptop.netns.wait_until_reachable(WEBSITE);
    let why = || controller.ctl(&format!("-t acme why laptop {WEBSITE} -o name"));
    wait_for_text("passes", why);

    controller.ctl("-t acme route add 203.0.113.0/24 --via other");
    for machine in [&gw, &laptop] {
        wait_for_status(machine, "the route to 203.0.113.0/24");
    }
    assert_dropped(laptop.netns, WEBSITE, &gw, "not_offered");
    assert!(connect(laptop.netns, WEBSITE).unwrap_err().contains("refused"));
    wait_for_text("stops", why);
}
