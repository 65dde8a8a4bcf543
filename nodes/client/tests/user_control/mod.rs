//! `cvlancli down`, `up` and `set`, and the blocks that they end.
//!
//! ```text
//!   laptop 192.0.2.50 ── net 192.0.2.1: controller, default route, name server ── gw 192.0.2.60
//! ```
//! `gw` is a subnet router and an exit node. `net` also has the subnet's host and the internet, so it replies to every leak.

mod known_networks;

use crate::dns_kit::{NameServer, has_clients, resolve, set_name_servers, wait_for_address};
use crate::namespaces::{Netns, ip, wait_for};
use crate::{Controller, Machine, net, web_page, wire};
use cvlan_testkit::until_blocking;
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;
use tempfile::TempDir;

const ROUTER: &str = "192.0.2.1";
const SUBNET_HOST: &str = "172.18.0.9";
const INTERNET_HOST: &str = "203.0.113.9";
const NEIGHBOUR: &str = "192.0.2.77";

struct Site {
    net: Netns,
    laptop: Netns,
    gw: Netns,
    server: NameServer,
    dir: TempDir,
}

struct Office<'a> {
    controller: Controller<'a>,
    token: String,
    laptop: Machine<'a>,
    gw: Machine<'a>,
    gw_address: String,
}

impl Site {
    fn new() -> Option<Self> {
        let net = net().filter(|_| has_clients())?;
        let [laptop, gw] = [("laptop", 50), ("gw", 60)].map(|(name, host)| {
            let netns = Netns::new(name).unwrap();
            wire(&net, &netns, &format!("192.0.2.{host}/24"));
            ip(&format!("-n {} route add default via {ROUTER}", netns.0));
            set_name_servers(&netns, &[ROUTER]);
            netns
        });
        for address in [SUBNET_HOST, INTERNET_HOST, NEIGHBOUR] {
            ip(&format!("-n {} addr add {address}/32 dev lo", net.0));
        }
        let server = NameServer::start(&net, ROUTER, INTERNET_HOST);
        Some(Self { net, laptop, gw, server, dir: tempfile::tempdir().unwrap() })
    }

    fn start(&self) -> Office<'_> {
        let (controller, token) = Controller::new(&self.net, self.dir.path(), 8444);
        let laptop = Machine::start(&self.laptop, "laptop", &token);
        let gw = Machine::start(&self.gw, "gw", &token);
        controller.wait_for_nodes(2);
        for prefix in ["172.18.0.0/16", "0.0.0.0/0"] {
            controller.ctl(&format!("-t acme route add {prefix} --via gw"));
        }
        let gw_address = controller.address("gw");
        wait_for_address(&self.laptop, "gw", &gw_address);
        Office { controller, token, laptop, gw, gw_address }
    }

    fn start_with_exit(&self) -> Office<'_> {
        let office = self.start();
        wait_for("the exit node", || office.laptop.cli(&["exit", "gw"]).is_empty());
        self.wait_for_device(INTERNET_HOST, "cvlan0");
        self.laptop.wait_until_reachable(INTERNET_HOST);
        // The controller records a new machine's DNS service a moment after its routes.
        wait_for_text("cvlan-dns-51820", || self.output("nft list tables"));
        office
    }

    fn output(&self, line: &str) -> String {
        let output = self.laptop.command("sh").args(["-c", line]).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    /// The laptop's egress device for an address; empty if its packets are rejected.
    fn device(&self, address: &str) -> String {
        let route = self.output(&format!("ip route get {address}"));
        route.split_whitespace().skip_while(|word| *word != "dev").nth(1).unwrap_or("").to_owned()
    }

    #[track_caller]
    fn wait_for_device(&self, address: &str, expected: &str) {
        until_blocking(&format!("{address} leaves by {expected:?}"), || {
            let device = self.device(address);
            if device == expected { Ok(()) } else { Err(device) }
        });
    }

    fn host_state(&self) -> String {
        self.output(
            "ip rule; ip -6 rule; nft list ruleset; ip -4 route show table all; ls /sys/class/net",
        )
    }
}

#[track_caller]
pub fn wait_for_text(part: &str, mut read: impl FnMut() -> String) {
    until_blocking(part, || {
        let text = read();
        if text.contains(part) { Ok(()) } else { Err(text) }
    });
}

/// Runs `cvlancli set`, which prints nothing unless it fails.
#[track_caller]
pub fn set(machine: &Machine<'_>, flag: &str) {
    assert_eq!(machine.cli(&["set", flag]), "");
}

#[test]
fn down_releases_the_host_across_a_restart_and_up_restores_no_revoked_peer_in_soak() {
    let Some(site) = Site::new() else { return };
    let untouched = site.host_state();
    let mut office = site.start_with_exit();
    let is_released = || {
        until_blocking("the host is as it was", || {
            let state = site.host_state();
            if state == untouched { Ok(()) } else { Err(state) }
        });
        assert_eq!(resolve(&site.laptop, "bank.example"), INTERNET_HOST);
    };

    office.laptop.cli(&["down"]);
    assert_eq!(site.device(INTERNET_HOST), "wan");
    is_released();
    wait_for_text("down", || office.controller.ctl("-t acme node list laptop"));
    office.laptop.restart("laptop", &office.token);
    wait_for_text("down; `cvlancli up`", || office.laptop.cli(&["status"]));
    is_released();
    let state_dir = office.laptop.dir.path().join("cvland");
    office.laptop.cli(&["service", "block", "--cvland-state-dir", state_dir.to_str().unwrap()]);
    is_released();

    office.controller.ctl("-t acme node disable gw");
    wait_for("the revocation is saved", || {
        let saved = std::fs::read_to_string(office.laptop.dir.path().join("cvland/config.json"));
        saved.unwrap().contains(r#""peers":[]"#)
    });
    assert_eq!(office.laptop.cli(&["up"]), "");
    for address in [&*office.gw_address, SUBNET_HOST, INTERNET_HOST] {
        assert!(!site.laptop.pings(address), "{address}");
    }
    office.controller.ctl("-t acme node enable gw");
    site.laptop.wait_until_reachable(INTERNET_HOST);
    assert_eq!(site.device(INTERNET_HOST), "cvlan0");
    wait_for_text("online", || office.controller.ctl("-t acme node list laptop"));
}

#[test]
fn a_timed_down_ends_by_itself_without_the_control_daemon_and_at_a_restart_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_with_exit();
    office.laptop.cli(&["down", "--for", "1h"]);
    assert_eq!(site.device(SUBNET_HOST), "wan");
    office.laptop.daemons.clear();
    office.laptop.start_cvland(&[]);
    site.wait_for_device(SUBNET_HOST, "cvlan0");

    assert!(office.laptop.cli(&["down", "--for", "1s"]).contains("down for 1 s"));
    site.wait_for_device(INTERNET_HOST, "cvlan0");
    site.laptop.wait_until_reachable(INTERNET_HOST);
}

#[test]
fn private_traffic_is_blocked_if_the_tunnel_fails_to_come_up_again_in_soak() {
    let Some(site) = Site::new() else { return };
    let office = site.start_with_exit();
    office.laptop.cli(&["down"]);
    let bind = || {
        until_blocking("the port", || UdpSocket::bind("0.0.0.0:51820").map_err(|it| it.to_string()))
    };
    let port = web_page::run(&site.laptop, bind).join().unwrap();
    assert!(office.laptop.cli(&["up"]).contains("failed to come up"));
    assert_eq!(
        [SUBNET_HOST, INTERNET_HOST, NEIGHBOUR].map(|host| site.device(host)),
        ["", "", "wan"]
    );
    assert!(site.host_state().contains("cvlan-names"));

    drop(port);
    site.laptop.wait_until_reachable(INTERNET_HOST);
    wait_for("the names are released", || !site.host_state().contains("cvlan-names"));
}

#[test]
fn the_proxy_of_userspace_mode_uses_the_hosts_network_while_it_is_down() {
    let Some(site) = Site::new() else { return };
    let (controller, token) = Controller::new(&site.net, site.dir.path(), 8444);
    let laptop =
        Machine::start_with(&site.laptop, "laptop", &token, &[("CVLAN_USERSPACE", "true")]);
    controller.wait_for_nodes(1);
    wait_for_text("The tunnel is down", || laptop.cli(&["down"]));
    assert_eq!(laptop.cli(&["nc", ROUTER, "53"]), "");
    assert_eq!(laptop.cli(&["up"]), "");
    assert_eq!(laptop.cli(&["nc", ROUTER, "53"]), "");
}

#[test]
fn a_disabled_machine_leaks_nothing_until_its_user_ends_the_block_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_with_exit();
    office.controller.ctl("-t acme node disable laptop");
    for _ in ["running", "restarted"] {
        wait_for_text("run `cvlancli down`", || office.laptop.cli(&["status"]));
        wait_for("the capture", || {
            site.output("ip rule")
                .lines()
                .any(|rule| rule.contains("dport 53") && !rule.contains("sport"))
        });
        let before = site.server.queried_names().len();
        for address in [&*office.gw_address, SUBNET_HOST, INTERNET_HOST] {
            assert!(!site.laptop.pings(address), "{address}");
        }
        site.output("dig +tries=1 +time=1 gw.office.internal; dig +tries=1 +time=1 bank.example");
        assert_eq!(site.server.queried_names().split_off(before), [""; 0]);
        site.laptop.wait_until_reachable(NEIGHBOUR);
        office.laptop.restart("laptop", &office.token);
    }

    wait_for("the choice is accepted", || office.laptop.cli(&["exit", "off"]).is_empty());
    site.laptop.wait_until_reachable(INTERNET_HOST);
    assert!(!site.laptop.pings(SUBNET_HOST));
    office.controller.ctl("-t acme node enable laptop");
    site.laptop.wait_until_reachable(&office.gw_address);
}

#[test]
fn each_setting_applies_at_once_and_survives_a_restart_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start_with_exit();
    ip(&format!("-n {} addr add fd07::50/64 dev wan nodad", site.laptop.0));
    ip(&format!("-n {} addr add fd07::77/64 dev br0 nodad", site.net.0));
    site.laptop.wait_until_reachable("fd07::77");
    set(&office.laptop, "--exit-lan-access=false");
    assert!(!site.laptop.pings(NEIGHBOUR) && !site.laptop.pings("fd07::77"));
    assert_eq!([NEIGHBOUR, ROUTER].map(|host| site.device(host)), ["", "wan"]);
    site.net.wait_until_reachable("192.0.2.50");
    site.laptop.wait_until_reachable(INTERNET_HOST);
    assert!(office.laptop.cli(&["status"]).contains("`cvlancli set --exit-lan-access`"));
    office.laptop.cli(&["exit", "off"]);
    site.wait_for_device(NEIGHBOUR, "wan");

    set(&office.laptop, "--accept-routes=false");
    set(&office.laptop, "--accept-dns=false");
    office.laptop.cli(&["set", "--offer-routes", "10.9.0.0/24"]);
    for _ in ["running", "restarted"] {
        site.laptop.wait_until_reachable(&office.gw_address);
        assert_eq!(site.device(SUBNET_HOST), "wan");
        wait_for_address(&site.laptop, "gw", "");
        wait_for_text("10.9.0.0/24", || office.controller.ctl("-t acme route list"));
        office.laptop.restart("laptop", &office.token);
    }

    wait_for_text("10.9.0.0/24", || office.laptop.cli(&["set"]));
    set(&office.laptop, "--accept-routes");
    set(&office.laptop, "--accept-dns");
    set(&office.laptop, "--offer-routes=");
    assert_eq!(site.device(SUBNET_HOST), "cvlan0");
    wait_for_address(&site.laptop, "gw", &office.gw_address);
    wait_for("the offer ends", || {
        !office.controller.ctl("-t acme route list").contains("10.9.0.0")
    });
}

#[test]
fn a_list_of_prefixes_limits_the_routes_and_why_names_what_stays_local_in_soak() {
    let Some(site) = Site::new() else { return };
    let mut office = site.start();
    let why = |office: &Office<'_>, to: &str, expected: &str| {
        let mut command = office.controller.command(&format!("-t acme why laptop {to} tcp/80"));
        wait_for_text(expected, || String::from_utf8(command.output().unwrap().stdout).unwrap());
    };
    site.wait_for_device(SUBNET_HOST, "cvlan0");
    ip(&format!("-n {} route add 172.18.7.0/24 via {ROUTER}", site.laptop.0));
    why(&office, "172.18.7.9", "laptop cannot reach 172.18.7.9");
    why(&office, "172.18.0.0/16", "laptop has its own route for 172.18.7.0/24");
    why(&office, SUBNET_HOST, "laptop can reach");
    assert!(office.laptop.cli(&["status"]).contains("172.18.7.0/24 on wan stay local"));

    set(&office.laptop, "--accept-routes=172.18.0.0/24,fd18::/48");
    for _ in ["running", "restarted"] {
        site.wait_for_device(SUBNET_HOST, "cvlan0");
        assert_eq!(site.device("172.18.1.9"), "wan");
        why(&office, "172.18.1.9", "laptop does not accept the route to 172.18.0.0/16");
        assert!(office.laptop.cli(&["status"]).contains("only for 172.18.0.0/24, fd18::/48"));
        wait_for_text("lists fd18::/48, but", || office.laptop.cli(&["status"]));
        office.laptop.restart("laptop", &office.token);
    }
    set(&office.laptop, "--accept-routes=yes");
    site.wait_for_device("172.18.1.9", "cvlan0");
}

#[test]
fn only_the_operator_needs_no_root_and_cannot_widen_that_in_soak() {
    let Some(site) = Site::new() else { return };
    let office = site.start();
    let dir = office.laptop.dir.path();
    std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o755)).unwrap();
    // The build directory may be inaccessible to other users.
    let program = dir.join("cvlancli");
    let install = ["-m", "755", env!("CARGO_BIN_EXE_cvlancli")];
    assert!(Command::new("install").args(install).arg(&program).status().unwrap().success());
    let succeeds = |uid: u32, line: &str| {
        let mut command = Command::new(&program);
        command.uid(uid).gid(uid).args(line.split(' '));
        command.arg("--state-dir").arg(dir.join("ctrl"));
        let output = command.arg("--ctrl-socket").arg(dir.join("ctrl.sock")).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() || error.contains("sudo"), "{line}: {error}");
        output.status.success()
    };
    let [nobody, other] = [65_534, 65_533];

    assert!(office.laptop.cli(&["set", "--operator", "no-such-user"]).contains("has no user"));
    assert!(!succeeds(nobody, "down"));
    set(&office.laptop, "--operator=nobody");
    for line in
        ["down", "up", "set --accept-routes=false", "set --offer-routes=", "exit off", "set"]
    {
        assert!(!succeeds(other, line), "{line}");
        assert!(succeeds(nobody, line), "{line}");
    }
    assert_eq!(site.device(SUBNET_HOST), "wan");
    for line in [
        "set --operator daemon",
        "set --trusted-interfaces *",
        "set --forward-trusted-only=false",
        "set --offered-routes-only=false",
        "leave --yes",
        "config",
    ] {
        assert!(!succeeds(nobody, line), "{line}");
    }
    set(&office.laptop, "--operator=");
    assert!(!succeeds(nobody, "down"));
}
