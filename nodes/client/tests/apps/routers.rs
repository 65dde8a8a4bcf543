//! Subnet routers and exit nodes, used by an app and offered by one.
//!
//! ```text
//!  laptop (app) ─┬─ net: cvlan-api, DNS ── gw ── far: 192.168.7.9 with DNS, and 203.0.113.9 as the internet
//!  db (machine) ─┘
//! ```

use super::first_ping::wait_for_answer;
use crate::dns_kit::{NameServer, has_clients, set_name_servers, sysctl};
use crate::namespaces::{Netns, ip, wait_for};
use crate::rules::{connect, is_echo_closed, serve_echo};
use crate::{Controller, Machine, net, wire};
use cvlan_testkit::{Tailscale, TailscaleRelease, until_blocking};
use tempfile::TempDir;

const SUBNET: &str = "192.168.7.0/24";
const SERVER: &str = "192.168.7.9";
const INTERNET: &str = "203.0.113.9";
const GW_PUBLIC: &str = "198.51.100.1";

struct Lab {
    release: TailscaleRelease,
    net: Netns,
    laptop: Netns,
    db: Netns,
    gw: Netns,
    _far: Netns,
    dir: TempDir,
}

impl Lab {
    fn new() -> Option<Self> {
        let release = TailscaleRelease::newest()?;
        let net = net().filter(|_| has_clients())?;
        let [laptop, db, gw, far] = ["laptop", "db", "gw", "far"].map(|it| Netns::new(it).unwrap());
        wire(&net, &laptop, "192.0.2.40/24");
        wire(&net, &db, "192.0.2.50/24");
        wire(&net, &gw, "192.0.2.60/24");

        for (netns, command) in [
            (&gw, format!("link add lan type veth peer name lan netns {}", far.0)),
            (&gw, "addr add 192.168.7.1/24 dev lan".to_owned()),
            (&far, format!("addr add {SERVER}/24 dev lan")),
            (&far, format!("addr add {INTERNET}/32 dev lo")),
            (&gw, format!("addr add {GW_PUBLIC}/32 dev lan")),
            (&gw, "link set lan up".to_owned()),
            (&far, "link set lan up".to_owned()),
            (&gw, format!("route add default via {SERVER}")),
            (&laptop, "route add default via 192.0.2.1".to_owned()),
            (&db, "route add default via 192.0.2.1".to_owned()),
        ] {
            ip(&format!("-n {} {command}", netns.0));
        }

        set_name_servers(&gw, &[SERVER]);
        NameServer::start(&far, SERVER, INTERNET);
        serve_echo(&far);
        Some(Self { release, net, laptop, db, gw, _far: far, dir: tempfile::tempdir().unwrap() })
    }
}

/// Sends traffic and DNS queries through `gw` in both of its roles, and then closes a port behind it.
fn use_routes(controller: &Controller, laptop: &Tailscale) {
    laptop.run("set --accept-routes");
    laptop.netns.wait_until_reachable(SERVER);
    controller.ctl(&format!("-t acme domain add corp.example --servers {SERVER}"));
    wait_for_answer(laptop, "wiki.corp.example", INTERNET);

    assert!(!laptop.netns.pings(INTERNET));
    until_blocking("gw is an exit node", || laptop.try_run("set --exit-node gw"));
    laptop.netns.wait_until_reachable(INTERNET);
    wait_for_answer(laptop, "www.example", INTERNET);
    wait_for_answer(laptop, "gw.office.internal", &controller.address("gw"));

    connect(laptop.netns, SERVER).unwrap();
    controller
        .ctl(&format!("-t acme policy deny node:laptop subnet:{SUBNET} tcp/7 --name no-echo"));
    wait_for("the rule closes the port", || is_echo_closed(laptop.netns, SERVER));
    connect(laptop.netns, INTERNET).unwrap();
}

#[test]
fn an_app_uses_a_machine_as_router_and_exit_node_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let (controller, token) = Controller::with_apps(&lab.net, lab.dir.path());
    let _gw = Machine::start(&lab.gw, "gw", &token);
    let laptop = controller.join_app(&lab.release, &lab.laptop, "laptop", &token);
    controller.wait_for_nodes(2);

    controller.ctl(&format!("-t acme route add {SUBNET} --via gw"));
    controller.ctl("-t acme route add 0.0.0.0/0 --via gw");
    use_routes(&controller, &laptop);

    controller.ctl("-t acme policy delete no-echo --yes");
    controller.ctl(&format!("-t acme route delete {SUBNET} --yes"));
    controller.ctl(&format!("-t acme route add {SUBNET} --as 10.201.7.0/24 --via gw"));
    lab.laptop.wait_until_reachable("10.201.7.9");
}

#[test]
fn an_app_offers_a_subnet_and_an_exit_node_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let (controller, token) = Controller::with_apps(&lab.net, lab.dir.path());
    let db = Machine::start(&lab.db, "db", &token);
    let laptop = controller.join_app(&lab.release, &lab.laptop, "laptop", &token);

    sysctl(&lab.gw, "net.ipv4.ip_forward=1");
    let gw = controller.start_app(&lab.release, &lab.gw);
    std::fs::write(gw.file("etc/resolv.conf"), format!("nameserver {SERVER}\n")).unwrap();
    gw.up(&controller.login_server(), &token, "gw").unwrap();
    gw.run(&format!("set --advertise-routes {SUBNET} --advertise-exit-node"));

    let is_listed = || controller.ctl("-t acme route list").contains(SUBNET);
    wait_for("the subnet is offered", is_listed);
    lab.db.wait_until_reachable(&gw.address());
    assert!(!lab.db.pings(SERVER), "an offer needs approval");

    controller.ctl(&format!("-t acme route approve {SUBNET} --via gw"));
    controller.ctl("-t acme route approve 0.0.0.0/0 --via gw");
    use_routes(&controller, &laptop);
    lab.db.wait_until_reachable(SERVER);
    db.cli(&["exit", "gw"]);
    lab.db.wait_until_reachable(INTERNET);

    // The internet includes DNS whatever its ports, and never the exit node's own address.
    controller.ctl("-t acme policy deny node:laptop internet tcp/1-100 --name no-low-ports");
    wait_for("the rule closes the port", || is_echo_closed(&lab.laptop, INTERNET));
    wait_for_answer(&laptop, "later.example", INTERNET);
    assert!(lab.laptop.first_ping_succeeds(INTERNET) && !lab.laptop.pings(GW_PUBLIC));

    gw.run("set --advertise-routes=");
    wait_for("the offer is withdrawn", || !is_listed());
}
