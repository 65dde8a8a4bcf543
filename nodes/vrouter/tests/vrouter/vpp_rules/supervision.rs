//! Sites heal, and a gateway leaves VPP when its standby takes over.

use super::office::{Lab, Office, Plane, SITE_HOST};
use crate::namespaces::{Netns, ip, wait_for};
use crate::phones::host;

fn run(netns: &Netns, program: &str, args: &[&str]) {
    let output = netns.command(program).args(args).output().unwrap();
    assert!(output.status.success(), "{program} {args:?}: {output:?}");
}

/// Returns a host behind `nat`, which has the address 192.0.2.70.
fn behind(nat: &Netns) -> Netns {
    let inside = Netns::new("inside").unwrap();
    ip(&format!("-n {} link add lan up type veth peer name eth0 netns {}", nat.0, inside.0));
    ip(&format!("-n {} addr add 192.168.9.1/24 dev lan", nat.0));
    ip(&format!("-n {} addr add 192.168.9.2/24 dev eth0", inside.0));
    ip(&format!("-n {} link set eth0 up", inside.0));
    ip(&format!("-n {} route add default via 192.168.9.1", inside.0));
    run(nat, "sysctl", &["-w", "net.ipv4.ip_forward=1"]);
    inside
}

/// Maps the host's IKE port for NAT traversal to this public port, without state. nftables would
/// corrupt the zero checksum of VPP's packets.
fn set_nat_port(nat: &Netns, port: u16) {
    let rules = format!(
        "flush ruleset
         table ip nat {{
           chain in {{
             type filter hook prerouting priority raw
             iifname eth0 udp dport 500 ip daddr set 192.168.9.2
             iifname eth0 udp dport {port} ip daddr set 192.168.9.2 udp dport set 4500 udp checksum set 0
           }}
           chain out {{
             type filter hook postrouting priority 0
             oifname eth0 udp sport 500 ip saddr set 192.0.2.70
             oifname eth0 udp sport 4500 ip saddr set 192.0.2.70 udp sport set {port}
           }}
         }}"
    );
    run(nat, "nft", &[&rules]);
}

#[test]
fn a_site_behind_nat_survives_a_new_port_a_reauthentication_and_a_restart() {
    let Some(lab) = Lab::new("the repair of sites") else { return };
    let office = Office::start(&lab, &[]);
    let [mut edge] = office.start_gateway([Plane::Vpp]);
    let nat = host(&lab.net, 70);
    let berlin = behind(&nat);
    set_nat_port(&nat, 20_000);
    let router = office.add_site_with(&berlin, "charon { make_before_break = yes }");
    let ann = office.add_device("ann", 20);
    ann.netns.wait_until_reachable(SITE_HOST);

    set_nat_port(&nat, 31_337);
    assert!(!ann.netns.pings(SITE_HOST));
    ann.netns.wait_until_reachable(SITE_HOST);

    // VPP installs the new SA with the old port.
    router.ctl(&["--rekey", "--child", "cvlan-berlin"]);
    wait_for("the router has a new SA", || router.log().contains("cvlan-berlin{2} established"));
    ann.netns.wait_until_reachable(SITE_HOST);

    router.ctl(&["--rekey", "--ike", "cvlan-berlin", "--reauth"]);
    wait_for("the old session is deleted", || router.log().contains("IKE_SA deleted"));
    ann.netns.wait_until_reachable(SITE_HOST);

    edge.kill_vpp();
    edge.start_vpp();
    ann.netns.wait_until_reachable(SITE_HOST);

    run(&nat, "nft", &["flush ruleset"]);
    wait_for("the silent site is down", || office.json("site get berlin")["state"] == "waiting");
}

#[test]
fn a_gateway_leaves_vpp_when_vrouterd_stops_crashes_or_hangs() {
    let Some(lab) = Lab::new("the withdrawal of a gateway from VPP") else { return };
    let office = Office::start(&lab, &[]);
    let [mut first, _second] = office.start_gateway([Plane::Vpp, Plane::Software]);
    let ann = office.add_device("ann", 20);
    let warning = "vrouter edge1 is offline, and its VPP may still forward";

    for signal in ["-TERM", "-KILL", "-STOP"] {
        first.signal_vrouterd(signal);
        wait_for(&format!("{signal}: VPP has no gateway"), || {
            !first.vppctl("show interface").contains("wg1000")
        });
        wait_for("the standby is active", || office.gateway()["active"] == "edge2");
        wait_for("the status warns", || office.ctl("status").contains(warning));

        if signal == "-STOP" {
            first.signal_vrouterd("-CONT");
        } else {
            first.kill_vrouterd();
            first.start_vrouterd(&[]);
        }
        office.ctl("vrouter drain edge2");
        wait_for("VPP has the gateway", || first.vppctl("show interface").contains("wg1000"));
        office.ctl("vrouter drain edge2 --off");
        ann.netns.wait_until_reachable("10.20.0.1");
        wait_for("the warning has ended", || !office.ctl("status").contains(warning));
    }
}
