//! End-to-end tests of subnet routes, starting from an administrator's command.
//!
//! ```text
//!   laptop 192.0.2.50 ─┐                    ┌─ nas 192.168.7.1 ───┐
//!                      ├── net, cvlan-api ──┤                     ├── printer 192.168.7.9
//!                      │                    └─ spare 192.168.7.2 ─┘
//! ```
//! The printer knows nothing of the CVLAN.

mod translation;

use crate::namespaces::{Netns, ip, wait_for};
use crate::rules::{connect, echoes, is_echo_closed, serve_echo, wait_for_reset};
use crate::{Controller, Machine, net, web_page, wire};
use cvlan_testkit::until_blocking;

const LAN: &str = "192.168.7.0/24";
const PRINTER: &str = "192.168.7.9";
/// Another host of the LAN.
const SCANNER: &str = "192.168.7.10";

/// Connects a machine to the LAN's bridge.
fn join_lan(lan: &Netns, machine: &Netns, n: u8) {
    ip(&format!("-n {} link add lan type veth peer name to{n} netns {}", machine.0, lan.0));
    ip(&format!("-n {} link set to{n} master br0 up", lan.0));
    ip(&format!("-n {} addr add 192.168.7.{n}/24 dev lan", machine.0));
    ip(&format!("-n {} link set lan up", machine.0));
}

pub fn has_rules(machine: &Netns) -> bool {
    let list = ["list", "table", "inet", "cvlan-51820"];
    machine.command("nft").args(list).output().unwrap().status.success()
}

/// The laptop reaches the printer's echo port, and no other port, host or address of the active router.
fn check_only_printing(laptop: &Netns, router: [&str; 2]) {
    let mut stream = until_blocking("the printer accepts", || connect(laptop, PRINTER));
    echoes(&mut stream).unwrap();
    assert!(!web_page::accepts(laptop, PRINTER), "another port is open");
    for address in router.into_iter().chain([SCANNER]) {
        assert!(is_echo_closed(laptop, address) && !laptop.pings(address), "{address} is open");
    }
}

#[test]
fn lan_is_reached_through_router_then_standby_then_not_at_all() {
    let Some(net) = net() else { return };
    let [laptop, nas, spare, printer] =
        ["laptop", "nas", "spare", "printer"].map(|name| Netns::new(name).unwrap());
    for (machine, address) in
        [(&laptop, "192.0.2.50"), (&nas, "192.0.2.60"), (&spare, "192.0.2.70")]
    {
        wire(&net, machine, &format!("{address}/24"));
    }
    ip(&format!("-n {} link add br0 type bridge", printer.0));
    ip(&format!("-n {} addr add {PRINTER}/24 dev br0", printer.0));
    ip(&format!("-n {} link set br0 up", printer.0));
    join_lan(&printer, &nas, 1);
    join_lan(&printer, &spare, 2);
    web_page::serve(&printer);
    ip(&format!("-n {} addr add {SCANNER}/24 dev br0", printer.0));
    [&printer, &nas, &spare].into_iter().for_each(serve_echo);
    // The destination of packets that bypass the tunnel.
    ip(&format!("-n {} route add default via 192.0.2.1", laptop.0));

    let dir = tempfile::tempdir().unwrap();
    let (mut controller, token) = Controller::new(&net, dir.path(), 8444);
    let machine = |netns, name| Machine::start(netns, name, &token);
    let mut client = machine(&laptop, "laptop");
    let router = machine(&nas, "nas");
    let mut standby = machine(&spare, "spare");
    controller.wait_for_nodes(3);
    assert!(!laptop.pings(PRINTER));

    controller.ctl(&format!("-t acme route add {LAN} --via nas"));
    laptop.wait_until_reachable(PRINTER);
    assert!(web_page::downloads(&laptop, PRINTER));
    assert!(has_rules(&nas) && !has_rules(&spare));

    controller.ctl(&format!("-t acme route add {LAN} --via spare"));
    assert!(laptop.first_ping_succeeds(PRINTER));

    // A rule for one host holds after a failover, and after both ends restart without a controller.
    let [nas_address, spare_address] = ["nas", "spare"].map(|name| controller.address(name));
    for address in [SCANNER, &nas_address, "192.168.7.1"] {
        until_blocking("the echo port is open", || connect(&laptop, address));
    }
    controller
        .ctl(&format!("-t acme policy allow node:laptop subnet:{PRINTER} tcp/7 --name print"));
    controller.ctl("-t acme policy delete within-cvlan --yes");
    wait_for("the laptop has the rule", || {
        let status = client.cli(&["status"]);
        is_echo_closed(&laptop, SCANNER) && status.contains(&format!("to {SCANNER}, tcp/7"))
    });
    check_only_printing(&laptop, [&nas_address, "192.168.7.1"]);
    drop(router);
    laptop.wait_until_reachable(PRINTER);
    check_only_printing(&laptop, [&spare_address, "192.168.7.2"]);
    controller.process = None;
    client.restart("laptop", &token);
    standby.restart("spare", &token);
    laptop.wait_until_reachable(PRINTER);
    check_only_printing(&laptop, [&spare_address, "192.168.7.2"]);
    controller.start();
    controller.ctl("-t acme policy allow any same-cvlan all --name within-cvlan");
    controller.ctl("-t acme policy delete print --yes");
    laptop.wait_until_reachable(SCANNER);
    assert!(web_page::downloads(&laptop, PRINTER));
    assert!(has_rules(&spare));

    // Packets of a connection that a rule or a route's removal has closed do not leak to another
    // network.
    let mut stream = connect(&laptop, PRINTER).unwrap();
    echoes(&mut stream).unwrap();
    controller.ctl("-t acme policy deny node:laptop node:nas,node:spare all --name shut");
    wait_for_reset(stream);
    // A second deny hides both routers. The prefix is then a reject route.
    controller.ctl("-t acme policy deny node:nas,node:spare node:laptop all --name hide");
    let blocked = format!("blocked      {LAN}: denied by access rules");
    wait_for("status names the prefix", || client.cli(&["status"]).contains(&blocked));
    assert!(connect(&laptop, PRINTER).unwrap_err().contains("refused"));
    controller.ctl("-t acme policy delete hide --yes");
    controller.ctl("-t acme policy delete shut --yes");
    let mut stream = until_blocking("the network is reached again", || connect(&laptop, PRINTER));
    echoes(&mut stream).unwrap();
    for via in ["nas", "spare"] {
        controller.ctl(&format!("-t acme route delete {LAN} --via {via} --yes"));
    }
    wait_for_reset(stream);
    wait_for("the rules are gone", || !has_rules(&spare));
    assert!(!laptop.pings(PRINTER));
    assert!(!web_page::accepts(&laptop, PRINTER));
}

/// ```text
///   laptop 192.0.2.50 ─┬─ gw 192.168.7.1 ── the internet: 203.0.113.9, with a web server
///                      └─ the default route: 203.0.113.9, without one
/// ```
#[test]
fn machine_advertises_routes_and_serves_as_exit_node_in_soak() {
    const SERVER: &str = "203.0.113.9";
    let Some(net) = net() else { return };
    let [laptop, gw, internet] = ["laptop", "gw", "internet"].map(|name| Netns::new(name).unwrap());
    wire(&net, &laptop, "192.0.2.50/24");
    wire(&net, &gw, "192.0.2.60/24");
    ip(&format!("-n {} link add br0 type bridge", internet.0));
    ip(&format!("-n {} addr add {PRINTER}/24 dev br0", internet.0));
    ip(&format!("-n {} link set br0 up", internet.0));
    join_lan(&internet, &gw, 1);
    for netns in [&internet, &net] {
        ip(&format!("-n {} addr add {SERVER}/32 dev br0", netns.0));
    }
    ip(&format!("-n {} route add default via 192.0.2.1", laptop.0));
    ip(&format!("-n {} route add default via {PRINTER}", gw.0));
    web_page::serve(&internet);

    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let machine = Machine::start(&laptop, "laptop", &token);
    let offers = [("CVLAN_OFFER_ROUTE", "192.168.7.0/24,0.0.0.0/0")];
    let mut router = Machine::start_with(&gw, "gw", &token, &offers);
    let offered = || controller.ctl("-t acme route list").matches("offered").count();
    wait_for("gw offers two routes", || offered() == 2);
    assert!(!has_rules(&gw) && !laptop.pings(PRINTER));
    controller.ctl(&format!("-t acme route approve {LAN} --via gw"));
    laptop.wait_until_reachable(PRINTER);
    assert!(machine.cli(&["exit", "gw"]).contains("gw is not an exit node"));
    controller.ctl("-t acme route approve 0.0.0.0/0 --via gw");
    wait_for("gw is an exit", || machine.cli(&["exit"]).starts_with("NAME"));
    assert!(
        laptop.first_ping_succeeds(SERVER) && !web_page::accepts(&laptop, SERVER),
        "the exit node is not selected yet"
    );

    assert_eq!(machine.cli(&["exit", "gw"]), "");
    wait_for("the web server accepts", || web_page::accepts(&laptop, SERVER));
    assert!(web_page::downloads(&laptop, SERVER));
    let status_contains = |what: &str| machine.cli(&["status"]).contains(what);
    wait_for("status names the exit", || status_contains("internet     through gw"));

    // gw restarts, and no longer advertises any route.
    router.daemons.pop();
    router.start_ctrl("gw", &token, &[]);
    wait_for("its routes end", || !controller.ctl("-t acme route list").contains("gw"));
    wait_for("the laptop's traffic is blocked", || status_contains("internet traffic is blocked"));
    // The status comes from cvlan-ctrl, which may not have configured cvland yet.
    wait_for("no ping has a reply", || !laptop.pings(SERVER) && !laptop.pings(PRINTER));
    assert_eq!(machine.cli(&["exit", "off"]), "");
    laptop.wait_until_reachable(SERVER);
    assert!(!web_page::accepts(&laptop, SERVER));
}

#[test]
fn why_names_a_rule_that_diverts_the_route_in_soak() {
    let Some(net) = net() else { return };
    let [laptop, nas] = ["laptop", "nas"].map(|name| Netns::new(name).unwrap());
    wire(&net, &laptop, "192.0.2.50/24");
    wire(&net, &nas, "192.0.2.60/24");
    ip(&format!("-n {} route add {LAN} via 192.0.2.1 table 7", laptop.0));
    ip(&format!("-n {} rule add priority 100 table 7", laptop.0));
    let dir = tempfile::tempdir().unwrap();
    let (controller, token) = Controller::new(&net, dir.path(), 8444);
    let _machines =
        [Machine::start(&laptop, "laptop", &token), Machine::start(&nas, "nas", &token)];
    controller.wait_for_nodes(2);
    controller.ctl(&format!("-t acme route add {LAN} --via nas"));

    let names_rule = |to: &str| {
        let mut why = net.command(crate::program("cvlanctl").to_str().unwrap());
        why.env("CVLAN_CONTEXT_DIR", dir.path())
            .args(["-t", "acme", "why", "laptop", to, "-o", "json"]);
        String::from_utf8(why.output().unwrap().stdout).unwrap().contains("routing rule 100")
    };
    wait_for("why names the rule", || names_rule(PRINTER));
    assert!(!names_rule("nas"));
}
