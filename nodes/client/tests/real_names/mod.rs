//! A controller and a gateway that share a DNS name, behind NAT.
//!
//! ```text
//!  vpn.example 10.0.1.2 ── router 192.0.2.10 ─┬─ router 192.0.2.20 ── nas
//!                                             ├─ routers 192.0.2.30 and .40 ── laptop, at one of them
//!                                             └─ net 192.0.2.1: public DNS, and 203.0.113.9
//! ```

use crate::dns_kit::{NameServer, has_clients, sysctl};
use crate::namespaces::{Netns, ip, wait_for};
use crate::{Controller, Machine, Running, filter, net, program, router};
use cvlan_testkit::{Tailscale, TailscaleRelease, skip, until_blocking};
use std::time::Instant;
use tempfile::TempDir;

const NAME: &str = "vpn.example";
const PUBLIC: &str = "192.0.2.10";
const INSIDE: &str = "10.0.1.2";
const INTERNET: &str = "203.0.113.9";

struct Lab {
    _net: Netns,
    public_dns: NameServer,
    office_router: Netns,
    server: Netns,
    home_router: Netns,
    nas: Netns,
    hotspots: [Netns; 2],
    laptop: Netns,
    dir: TempDir,
}

impl Lab {
    fn new() -> Option<Self> {
        let net = net().filter(|_| has_clients())?;
        if !program("vrouterd").exists() {
            skip("it needs vrouterd (make build)");
            return None;
        }
        let [(office_router, server), (home_router, nas), (cafe, laptop), (hotel, _)] =
            [1, 2, 3, 4].map(|n| router(&net, n, "").unwrap());
        ip(&format!("-n {} addr add {INTERNET}/32 dev lo", net.0));
        for router in [&office_router, &home_router, &cafe, &hotel] {
            ip(&format!("-n {} route add default via 192.0.2.1", router.0));
        }
        filter(
            &office_router,
            &format!(
                "table ip ports {{ chain pre {{ type nat hook prerouting priority dstnat; iifname wan \
                 meta l4proto {{ tcp, udp }} th dport {{ 8444, 51820 }} dnat to {INSIDE}; }}; }}\n"
            ),
        );

        for host in [&server, &nas, &laptop] {
            host.etc("resolv.conf", "nameserver 192.0.2.1\n");
        }
        // As Debian's installer and cloud-init write it.
        server.etc("hosts", &format!("127.0.0.1 localhost\n127.0.1.1 {NAME} vpn\n"));
        Some(Self {
            public_dns: NameServer::start(&net, "192.0.2.1", PUBLIC),
            _net: net,
            office_router,
            server,
            home_router,
            nas,
            hotspots: [cafe, hotel],
            laptop,
            dir: tempfile::tempdir().unwrap(),
        })
    }

    /// The office's own name server answers with the server's private address.
    fn split_horizon(&self) {
        NameServer::start(&self.office_router, "10.0.1.1", INSIDE);
        self.server.etc("resolv.conf", "nameserver 10.0.1.1\n");
    }

    fn start_controller(&self) -> (Controller<'_>, String) {
        let dir = self.dir.path();
        let mut controller =
            Controller { net: &self.server, dir, host: NAME, port: 8444, process: None };
        controller.start();
        controller.login();
        let token = controller.create_app_tenant("acme");
        (controller, token)
    }

    fn start_gateway(&self, controller: &Controller<'_>, name: &str) -> Running {
        let token = controller.ctl("vrouter add edge -o name");
        let mut vrouter = self.server.command(program("vrouterd").to_str().unwrap());
        vrouter.env("CVLAN_JOIN_TOKEN", token).args(["--endpoint", &format!("{name}:51820")]);
        vrouter.arg("--state-dir").arg(self.dir.path().join("vrouter"));
        vrouter.arg("--socket").arg(self.dir.path().join("vrouter.sock"));
        let vrouter = Running(vrouter.spawn().unwrap());
        until_blocking("the vrouter has joined", || {
            controller.try_ctl("-t acme gateway set --cvlan office edge")
        });
        until_blocking("the gateway has a node", || controller.try_ctl("-t acme node get gateway"));
        vrouter
    }

    fn start_app(
        &self,
        controller: &Controller<'_>,
        release: &TailscaleRelease,
        token: &str,
    ) -> Tailscale<'_> {
        let app = Tailscale::start(release, &self.laptop, &self.dir.path().join("data/ca.pem"));
        std::fs::write(app.file("etc/resolv.conf"), "nameserver 192.0.2.1\n").unwrap();
        app.up(&format!("https://{}:{}", controller.host, controller.port), token, "laptop")
            .unwrap();
        app
    }

    /// The laptop leaves its network. Each move gives it a new address, at the other hotspot.
    fn move_laptop(&self, count: usize) {
        let (hotspot, laptop) = (&self.hotspots[count % 2].0, &self.laptop.0);
        let lan = format!("10.0.{}", 10 + count);
        for command in [
            format!("-n {laptop} link delete eth0"),
            format!("-n {hotspot} link add lan{count} up type veth peer name eth0 netns {laptop}"),
            format!("-n {hotspot} addr add {lan}.1/24 dev lan{count}"),
            format!("-n {laptop} addr add {lan}.2/24 dev eth0"),
            format!("-n {laptop} link set eth0 up"),
            format!("-n {laptop} route add default via {lan}.1"),
        ] {
            ip(&command);
        }
    }
}

fn wait_for_output(controller: &Controller<'_>, args: &str, expected: &str) {
    until_blocking(&format!("`{args}` prints {expected:?}"), || {
        let output = controller.command(args).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        if text.contains(expected) { Ok(()) } else { Err(text) }
    });
}

/// The app's map stream works if it learns of a change.
fn wait_for_map(controller: &Controller<'_>, app: &Tailscale<'_>, device: &str) {
    controller.ctl(&format!("-t acme node create {device} --cvlan office --endpoint 192.0.2.9:1"));
    wait_for("the app has a new map", || app.peer(device).is_some());
}

fn roam_with_exit_node(release: Option<TailscaleRelease>, moves: usize) {
    let Some((release, lab)) = release.zip(Lab::new()) else { return };
    let (controller, token) = lab.start_controller();
    let _nas = Machine::start(&lab.nas, "nas", &token);
    let app = lab.start_app(&controller, &release, &token);
    controller.wait_for_nodes(2);
    controller.ctl("-t acme route add 0.0.0.0/0 --via nas");
    until_blocking("nas is an exit node", || app.try_run("set --exit-node nas"));
    let nas = controller.address("nas");
    lab.laptop.wait_until_reachable(&nas);

    for count in 1..=moves {
        let started = Instant::now();
        lab.move_laptop(count);
        lab.laptop.wait_until_reachable(&nas);
        lab.laptop.wait_until_reachable(INTERNET);
        eprintln!("move {count}: back after {:.1?}", started.elapsed());
    }
    wait_for_map(&controller, &app, "printer");
}

#[test]
fn an_app_with_an_exit_node_changes_networks_in_soak() {
    roam_with_exit_node(TailscaleRelease::newest(), 1);
}

#[test]
fn an_app_with_an_exit_node_changes_networks_ten_times_in_soak() {
    roam_with_exit_node(TailscaleRelease::newest(), 10);
}

#[test]
fn the_oldest_app_with_an_exit_node_changes_networks_ten_times_in_soak() {
    roam_with_exit_node(TailscaleRelease::oldest(), 10);
}

#[test]
fn a_stated_address_serves_an_app_whose_split_dns_returns_the_inside_one_in_soak() {
    let Some((release, lab)) = TailscaleRelease::newest().zip(Lab::new()) else { return };
    lab.split_horizon();
    let (mut controller, token) = lab.start_controller();
    let _nas = Machine::start(&lab.nas, "nas", &token);
    let app = lab.start_app(&controller, &release, &token);
    let remedy = format!("--public-address {NAME}=ADDRESS");
    wait_for_output(&controller, "status", &remedy);

    // An outdated address does no harm.
    controller.process = None;
    controller.start_with(&["--public-address", &format!("{NAME}=192.0.2.99")]);
    wait_for_map(&controller, &app, "scanner");
    lab.move_laptop(1);
    lab.laptop.wait_until_reachable(&controller.address("nas"));
    wait_for_map(&controller, &app, "plotter");

    controller.process = None;
    controller.start_with(&["--public-address", &format!("{NAME}={PUBLIC}")]);
    let nas = controller.address("nas");
    NameServer::start(&lab.nas, &nas, INSIDE);
    controller.ctl(&format!("-t acme domain add example --servers {nas}"));
    wait_for_map(&controller, &app, "camera");
    lab.move_laptop(2);
    lab.laptop.wait_until_reachable(&nas);
    wait_for_map(&controller, &app, "printer");
    let status = controller.command("status").output().unwrap().stdout;
    assert!(!String::from_utf8(status).unwrap().contains(&remedy));
}

#[test]
fn a_gateway_publishes_the_address_that_its_hosts_file_hides() {
    let Some(lab) = Lab::new() else { return };
    let (controller, _) = lab.start_controller();
    let _vrouter = lab.start_gateway(&controller, NAME);
    wait_for_output(&controller, "-t acme node get gateway -o json", &format!("{PUBLIC}:51820"));
}

#[test]
fn a_machine_resolves_the_gateway_although_its_exit_node_is_down_in_soak() {
    let Some(lab) = Lab::new() else { return };
    lab.split_horizon();
    let (controller, token) = lab.start_controller();
    let nas = Machine::start(&lab.nas, "nas", &token);
    let laptop = Machine::start(&lab.laptop, "laptop", &token);
    controller.wait_for_nodes(2);
    controller.ctl("-t acme route add 0.0.0.0/0 --via nas");
    wait_for("the exit node is selected", || {
        laptop.cli(&["exit", "nas"]);
        laptop.cli(&["status", "-o", "json"]).contains(r#""exit": "nas""#)
    });
    lab.laptop.wait_until_reachable(INTERNET);
    drop(nas);
    wait_for("the internet is blocked", || !lab.laptop.pings(INTERNET));

    let _vrouter = lab.start_gateway(&controller, "gateway.example");
    lab.laptop.wait_until_reachable(&controller.address("gateway"));
    assert!(!controller.ctl("-t acme node get gateway -o json").contains(PUBLIC));
}

#[test]
fn a_machine_follows_dynamic_dns_without_a_controller_in_soak() {
    let Some(lab) = Lab::new() else { return };
    lab.split_horizon();
    let (mut controller, token) = lab.start_controller();
    let _vrouter = lab.start_gateway(&controller, NAME);
    let _nas = Machine::start(&lab.nas, "nas", &token);
    let gateway = controller.address("gateway");
    lab.nas.wait_until_reachable(&gateway);

    controller.process = None;
    let router = &lab.office_router.0;
    ip(&format!("-n {router} addr flush dev wan"));
    ip(&format!("-n {router} addr add 192.0.2.11/24 dev wan"));
    // The router's old NAT mappings would keep the former address alive.
    ip(&format!("-n {} route add blackhole {PUBLIC}", lab.home_router.0));
    sysctl(&lab.home_router, "net.ipv4.conf.all.rp_filter=1");
    lab.public_dns.set_answer("192.0.2.11");
    let started = Instant::now();
    lab.nas.wait_until_reachable(&gateway);
    eprintln!("back after {:.1?}", started.elapsed());
}

#[test]
fn a_gateway_whose_name_has_no_address_has_a_fault_in_soak() {
    let Some(lab) = Lab::new() else { return };
    let (mut controller, _) = lab.start_controller();
    let _vrouter = lab.start_gateway(&controller, "gateway.invalid");
    wait_for_output(&controller, "-t acme gateway list -o json", "gateway_no_endpoint");

    controller.process = None;
    controller.start_with(&["--public-address", &format!("gateway.invalid={PUBLIC}")]);
    wait_for_output(&controller, "-t acme node get gateway -o json", &format!("{PUBLIC}:51820"));
    wait_for_output(&controller, "-t acme gateway list", "ready");
}
