//! OpenVPN, wg-quick and Docker keep their networks, although the CVLAN routes all of 172.16.0.0/12.

use super::{HOST, SUBNET_HOST, Site, enable_static_network};
use crate::namespaces::{Netns, ip, wait_for};
use crate::wire;
use cvlan_testkit::DebianHost;

const SERVER: &str = "192.0.2.70";
/// A host without an agent, which the machine reaches by its default route.
const DESK: &str = "172.24.0.9";

/// Each program with the commands that start, check and stop it.
const PROGRAMS: [[&str; 3]; 4] = [
    [
        "systemctl start cvland",
        "ip route get $SUBNET_HOST | grep cvlan0; ping -c1 -W1 $SUBNET_HOST; ip route get 172.22.0.9 | grep cvlan0",
        "systemctl stop cvland",
    ],
    [
        "systemctl start openvpn-client@office",
        "ip route get 172.21.0.9 | grep tun0; ping -c1 -W1 172.21.0.9; ping -c1 -W1 172.20.0.1",
        "systemctl stop openvpn-client@office",
    ],
    [
        "systemctl start wg-quick@wg0",
        "ip route get 172.23.0.9 | grep wg0; ping -c1 -W1 172.23.0.9",
        "systemctl stop wg-quick@wg0",
    ],
    [
        "docker network create --subnet 172.25.0.0/24 app
        docker run -d --init --network app --name app -p 8080:80 box /busybox httpd -f",
        "ping -c1 -W1 $(docker exec app /busybox hostname -i)",
        "docker rm -f app; docker network rm app",
    ],
];

/// Returns the certificate's fingerprint and the WireGuard public key.
fn create_keys(host: &DebianHost) -> (String, String) {
    let keys = host.run(
        "cd /etc/openvpn; umask 077; wg genkey >wg.key
        openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout tls.key -out tls.crt 2>/dev/null
        echo $(openssl x509 -in tls.crt -noout -fingerprint -sha256 | cut -d= -f2) $(wg pubkey <wg.key)",
    );
    let (fingerprint, key) = keys.trim().split_once(' ').unwrap();
    (fingerprint.to_owned(), key.to_owned())
}

fn configure_vpns(server: &DebianHost, client: &DebianHost) {
    let (server_fingerprint, server_key) = create_keys(server);
    let (client_fingerprint, client_key) = create_keys(client);
    let common = "dev tun\ncert /etc/openvpn/tls.crt\nkey /etc/openvpn/tls.key";
    server.run(&format!(
        "ip address add {SERVER}/24 dev wan; for net in 21 23; do ip address add 172.$net.0.9 dev lo; done
        echo '{common}\npeer-fingerprint {client_fingerprint}\ndh none\ntopology subnet\nserver 172.20.0.0 255.255.255.0
        push \"route 172.21.0.0 255.255.255.0\"' >/etc/openvpn/server/office.conf
        echo \"[Interface]\nListenPort = 51000\nPrivateKey = $(cat /etc/openvpn/wg.key)
        [Peer]\nPublicKey = {client_key}\nAllowedIPs = 172.22.0.2/32\" >/etc/wireguard/wg0.conf
        systemctl start openvpn-server@office wg-quick@wg0"
    ));
    client.run(&format!(
        "echo '{common}\npeer-fingerprint {server_fingerprint}\nclient\nnobind\nremote {SERVER}' >/etc/openvpn/client/office.conf
        echo \"[Interface]\nAddress = 172.22.0.2/32\nPrivateKey = $(cat /etc/openvpn/wg.key)
        [Peer]\nPublicKey = {server_key}\nEndpoint = {SERVER}:51000\nAllowedIPs = 172.23.0.0/24\" >/etc/wireguard/wg0.conf"
    ));
}

#[test]
fn each_vpn_and_docker_keep_their_networks_whichever_starts_first_in_soak() {
    let Some(site) = Site::new() else { return };
    let (_netns, host) = site.boot();
    enable_static_network(&host);
    let server_netns = Netns::new("vpn").unwrap();
    wire(&site.net, &server_netns, &format!("{SERVER}/24"));
    ip(&format!("-n {} addr flush dev wan", server_netns.0));
    let server = DebianHost::boot(&site.image, &site.dir.path().join("vpn"), &server_netns.0);
    configure_vpns(&server, &host);
    host.start_docker();
    ip(&format!("-n {} addr add {DESK} dev lo", site.net.0));
    let (controller, _gw) = site.enrol(&host);
    controller.ctl("-t acme route add 172.16.0.0/12 --via gw");
    host.wait_for("ip route get 172.22.0.9 | grep cvlan0");
    host.run("systemctl stop cvland");

    for first in 0..PROGRAMS.len() {
        let mut programs = PROGRAMS;
        programs.rotate_left(first);
        for [start, ..] in programs {
            host.run(start);
        }
        for [_, check, _] in programs {
            host.wait_for(&format!("SUBNET_HOST={SUBNET_HOST}; {check}"));
        }
        let url = format!("http://{HOST}:8080/busybox");
        let fetch = ["-fsS", "--max-time", "2", "-o", "/dev/null", "--interface", DESK, &url];
        wait_for("the published port", || {
            site.net.command("curl").args(fetch).status().unwrap().success()
        });
        programs.iter().for_each(|[.., stop]| drop(host.run(stop)));
    }
}
