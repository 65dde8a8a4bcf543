//! The agent under its systemd units, beside the real Docker, firewalls and NetworkManager.
//!
//! ```text
//!   host 192.0.2.50 ── net 192.0.2.1: controller, default route, name server ── gw 192.0.2.60
//! ```

mod hotspot;
mod kernel_wireguard;
mod ordinary_use;
mod other_vpns;
mod restarts;
mod ssh;
mod unprivileged;

use crate::dns_kit::{NameServer, set_name_servers};
use crate::namespaces::{Netns, ip};
use crate::{Controller, Machine, filter, net, web_page, wire};
use cvlan_testkit::DebianHost;
use std::path::PathBuf;
use tempfile::TempDir;

const ROUTER: &str = "192.0.2.1";
const HOST: &str = "192.0.2.50";
/// The hosts file lacks this name.
const PING_PEER: &str = "ping -c1 -W1 gw.office.acme.internal";
const SUBNET_HOST: &str = "172.18.0.9";
const INTERNET_HOST: &str = "203.0.113.9";

struct Site {
    image: PathBuf,
    net: Netns,
    gw: Netns,
    server: NameServer,
    dir: TempDir,
}

impl Site {
    fn new() -> Option<Self> {
        Self::with_image(DebianHost::DEBIAN_13)
    }

    fn with_image(image: &str) -> Option<Self> {
        let net = net()?;
        let image = DebianHost::find_image(image)?;
        let gw = Netns::new("gw").unwrap();
        wire(&net, &gw, "192.0.2.60/24");
        ip(&format!("-n {} route add default via {ROUTER}", gw.0));
        set_name_servers(&gw, &[ROUTER]);
        for address in [SUBNET_HOST, INTERNET_HOST] {
            ip(&format!("-n {} addr add {address}/32 dev lo", net.0));
        }
        let server = NameServer::start(&net, ROUTER, INTERNET_HOST);
        Some(Self { image, net, gw, server, dir: tempfile::tempdir().unwrap() })
    }

    /// Each boot has a new namespace, so no route or rule survives. The host configures its own address.
    fn boot(&self) -> (Netns, DebianHost) {
        let netns = Netns::new("host").unwrap();
        wire(&self.net, &netns, &format!("{HOST}/24"));
        ip(&format!("-n {} addr flush dev wan", netns.0));
        let host = DebianHost::boot(&self.image, &self.dir.path().join("host"), &netns.0);
        (netns, host)
    }

    fn reboot(&self, mut host: DebianHost) -> (Netns, DebianHost) {
        host.power_off();
        ip(&format!("-n {} link delete to50", self.net.0));
        ip(&format!("-n {} neighbour flush all", self.net.0));
        ip(&format!("-n {} neighbour flush all", self.gw.0));
        self.boot()
    }

    /// Starts the controller, and `gw` as a subnet router and an exit node. Enrols the host.
    fn enrol(&self, host: &DebianHost) -> (Controller<'_>, Machine<'_>) {
        let (controller, token) = Controller::new(&self.net, self.dir.path(), 8444);
        let gw = Machine::start(&self.gw, "gw", &token);
        controller.wait_for_nodes(1);
        for prefix in ["172.18.0.0/16", "0.0.0.0/0"] {
            controller.ctl(&format!("-t acme route add {prefix} --via gw"));
        }
        host.run(&format!("mkdir -p /etc/cvlan; echo {token} >/etc/cvlan/token"));
        host.run("systemctl enable --now cvland cvlan-ctrl");
        host.wait_for(PING_PEER);
        (controller, gw)
    }
}

/// Configures the network at each boot, and uses it at once, as the hook of a DHCP client does.
fn enable_static_network(host: &DebianHost) {
    host.run(&format!(
        "echo nameserver {ROUTER} >/etc/resolv.conf
        echo '[Unit]
        Wants=network.target
        After=network-pre.target
        Before=network.target
        [Service]
        Type=oneshot
        RemainAfterExit=yes
        ExecStart=ip address add {HOST}/24 dev wan
        ExecStart=ip route add default via {ROUTER} dev wan
        ExecStart=-ping -c1 -W0.1 {INTERNET_HOST}
        ExecStart=-ping -c1 -W0.1 {SUBNET_HOST}
        ExecStart=-timeout 1 {PING_PEER}
        ExecStop=-ping -c1 -W0.1 {INTERNET_HOST}
        [Install]
        WantedBy=multi-user.target' >/etc/systemd/system/lan.service
        systemctl enable --now lan"
    ));
}

/// Checks that the firewall refuses a peer until the command from `cvlancli status` has run.
fn follow_firewall_advice(site: &Site, host: &DebianHost, address: &str) {
    assert!(!web_page::accepts(&site.gw, address));
    let warning = host.wait_for("cvlancli status -o json | grep 'firewall has no rule'");
    host.run(warning.split('`').nth(1).unwrap());
    assert!(web_page::downloads(&site.gw, address));
}

#[test]
fn a_server_with_docker_and_ufw_serves_only_its_peers_in_soak() {
    let Some(site) = Site::new() else { return };
    let (netns, host) = site.boot();
    enable_static_network(&host);
    host.run("ufw --force enable");
    let (controller, _gw) = site.enrol(&host);
    let address = controller.address("host");
    web_page::serve(&netns);
    follow_firewall_advice(&site, &host, &address);
    unprivileged::check_sandbox(&host);

    host.start_docker();
    host.run(
        "docker network create app; docker run -d --network app --name app box /busybox sleep 600",
    );
    host.wait_for(&format!("docker exec app /busybox {PING_PEER}"));
    host.wait_for("docker exec app /busybox ping -c1 -W1 gw 2>&1 | grep 'bad address'");
    for to in [SUBNET_HOST, &address] {
        host.wait_for(&format!("docker exec app /busybox ping -c1 -W1 {to}"));
    }

    ip(&format!("-n {} route add {address} via {HOST}", site.net.0));
    site.net.wait_until_reachable(HOST);
    assert!(!site.net.pings(&address));

    host.run("cvlancli leave --yes");
    host.wait_for("! { nft list tables; ip rule; ip -6 rule; } | grep 51820");
}

#[test]
fn a_laptop_with_network_manager_and_firewalld_reconnects_in_soak() {
    let Some(site) = Site::new() else { return };
    let (netns, host) = site.boot();
    host.run(&format!(
        "systemctl enable --now firewalld NetworkManager
        nmcli connection add type ethernet ifname wan con-name lan ip4 {HOST}/24 gw4 {ROUTER} ipv4.dns {ROUTER}
        nmcli connection up lan"
    ));
    let (controller, _gw) = site.enrol(&host);
    web_page::serve(&netns);
    follow_firewall_advice(&site, &host, &controller.address("host"));

    host.run("nmcli networking off; nmcli networking on");
    host.wait_for(PING_PEER);
    let (_netns, host) = site.reboot(host);
    host.wait_for(PING_PEER);
}

#[test]
fn the_lan_sees_no_private_packet_or_name_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    let _cvlan = site.enrol(&host);
    host.wait_for("cvlancli exit gw");
    host.wait_for(&format!(
        "ip route get {INTERNET_HOST} | grep cvlan0; nft list table inet cvlan-dns-51820"
    ));

    let rules = format!(
        "table ip leaks {{ chain wire {{ type filter hook prerouting priority 0; ip saddr != 192.0.2.60 \
         ip daddr {{ 10.20.0.0/24, {SUBNET_HOST}, {INTERNET_HOST} }} counter; }}; }}\n"
    );
    filter(&site.net, &rules);
    let has_leaked = || {
        let listing = site.net.command("nft").arg("list table ip leaks").output().unwrap().stdout;
        !String::from_utf8(listing).unwrap().contains("packets 0 ")
    };
    let earlier_queries = site.server.queried_names().len();

    let (_netns, host) = site.reboot(host);
    let traffic = format!("ping -c1 -W1 {SUBNET_HOST}; ping -c1 -W1 {INTERNET_HOST}; {PING_PEER}");
    host.run(&format!(
        "systemd-run -p RuntimeMaxSec=180 sh -c 'while sleep 0.05; do {traffic}; done'"
    ));
    // The rules of wg-quick. A device that nothing reads stands for its tunnel.
    let second_vpn =
        "ip tuntap add vpn mode tun; ip link set vpn up; ip route add default dev vpn table 777
        ip rule add not fwmark 777 table 777
        ip rule add table main suppress_prefixlength 0";
    for event in [
        ": the boot",
        "systemctl restart nftables; until nft list table inet cvlan-dns-51820; do sleep 0.1; done",
        "systemctl restart cvlan-ctrl",
        "systemctl restart cvland",
        "systemctl start docker; docker network create app",
        second_vpn,
    ] {
        host.run(event);
        host.wait_for(&traffic);
        assert!(!has_leaked(), "{event}");
        let names = site.server.queried_names().split_off(earlier_queries);
        assert!(!names.iter().any(|name| name.ends_with(".internal")), "{event}: {names:?}");
    }

    // A broken agent blocks private traffic, but neither the LAN nor the controller.
    host.run("echo CVLAN_MTU=wrong >/etc/cvlan/machine.env");
    let (_netns, host) = site.reboot(host);
    site.net.wait_until_reachable(HOST);
    host.run(&format!("! {PING_PEER}"));
    host.wait_for(r#"cvlan-ctrl status -o json | grep '"connected": true'"#);
    assert!(!has_leaked());
    let names = site.server.queried_names().split_off(earlier_queries);
    assert!(!names.iter().any(|name| name.ends_with(".internal")), "{names:?}");

    // This also shows that the counter works.
    host.run(&format!("cvlancli leave --yes; ping -c1 {INTERNET_HOST}"));
    assert!(has_leaked());
}

/// Selects the exit node, and then keeps `cvland` from starting.
fn break_cvland(host: &DebianHost) {
    host.wait_for("cvlancli exit gw");
    host.wait_for("grep -F 0.0.0.0/0 /var/lib/cvland/block.json");
    host.run("echo CVLAN_MTU=big >/etc/cvlan/machine.env; ! systemctl restart cvland");
    host.run(&format!("! ping -c1 -W1 {INTERNET_HOST}"));
}

fn check_repair_restores_no_tunnel(host: &DebianHost) {
    host.run("rm /etc/cvlan/machine.env; systemctl restart cvland");
    host.run("test ! -e /var/lib/cvland/config.json");
    host.run("! ip address | grep -F 10.20.0.");
    host.run(&format!("ping -c1 {INTERNET_HOST}"));
}

#[test]
fn a_machine_leaves_after_a_clean_up_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    let _cvlan = site.enrol(&host);
    break_cvland(&host);
    assert!(host.run("! cvlancli exit off 2>&1").contains("cvlancli down"));
    host.run(&format!("cvlancli down; ping -c1 {INTERNET_HOST}; ! cvlancli up"));

    host.run("cp -p /var/lib/cvland/config.json /root/");
    host.run("systemctl stop cvland && cvland --clean-up && cvlancli leave --yes");
    host.run("test ! -e /var/lib/cvland/config.json");

    // A repeated command removes what an earlier version has left.
    host.run("cp -p /root/config.json /var/lib/cvland/ && cvlancli leave --yes");
    check_repair_restores_no_tunnel(&host);
}

#[test]
fn a_node_deleted_while_cvland_is_down_restores_no_tunnel_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    let (controller, _gw) = site.enrol(&host);
    break_cvland(&host);

    controller.ctl("-t acme node delete host --yes");
    host.wait_for("! systemctl is-active cvlan-ctrl");
    check_repair_restores_no_tunnel(&host);
}

#[test]
fn the_compose_file_starts_three_voters_under_docker_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    host.run("systemctl start docker; /deploy/container/build.sh /usr/local/bin");
    host.run(&format!("/deploy/container/test-compose.sh {HOST}"));
}
