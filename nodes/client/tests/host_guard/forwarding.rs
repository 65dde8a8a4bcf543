//! A masqueraded host gets the machine's access, unless root limits that to trusted interfaces.
//!
//! ```text
//!  192.168.7.9, fd07::9 ── lan ── a: masquerades like NetworkManager ── tunnel ── b
//! ```

use super::{has_nft, output};
use crate::host_routes::change_settings;
use crate::namespaces::{Netns, Pings, wait_for};
use crate::{Daemon, Lan, connected, routed, web_page};
use cvlan_link::local::Request;
use cvlan_testkit::skip;
use std::time::{Duration, Instant};

const PEER: [&str; 2] = ["10.77.0.2", "fd77::2"];
/// The rules of NetworkManager.
const SHARING: &str =
    "add rule inet shared out ip saddr 192.168.7.0/24 ip daddr != 192.168.7.0/24 masquerade
    add rule inet shared out ip6 saddr fd07::/64 ip6 daddr != fd07::/64 masquerade";
/// Without an event, the guard compares its rules this often.
const PERIODIC_CHECK: Duration = Duration::from_secs(30);
/// A minimal system lacks these files, and `nft` then knows only its built-in names.
const NFT_WITHOUT_NETBASE: &str = r#"#!/bin/sh
exec unshare -m sh -c 'for file in /etc/protocols /etc/services; do
    [ ! -e $file ] || mount --bind /dev/null $file || exit
done
PATH=${PATH#*:}; exec nft "$@"' sh "$@"
"#;
const ADVICE: &str = "--trusted-interfaces 'lan'";

fn set_nat_rules(machine: &Netns, rules: &str) {
    output(machine, &format!("nft 'flush chain inet shared out; {rules}'"));
}

fn start_router(machine: &Netns) -> Lan<'_> {
    let lan = Lan::new(machine);
    lan.join("192.168.7.1/24");
    lan.join("fd07::1/64");
    lan.others(&["192.168.7.9/24", "fd07::9/64"]);
    output(&lan.there, "ip route add default via 192.168.7.1; ip route add default via fd07::1");
    output(machine, "sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1");
    for gateway in ["192.168.7.1", "fd07::1"] {
        lan.there.wait_until_reachable(gateway);
    }
    lan
}

fn start_hotspot(machine: &Netns) -> Lan<'_> {
    let lan = start_router(machine);
    output(
        machine,
        "nft 'table inet shared { chain out { type nat hook postrouting priority 100; }; }'",
    );
    set_nat_rules(machine, SHARING);
    lan
}

fn limit(machine: &Netns, daemon: &Daemon) {
    change_settings(daemon, r#"{"forward_trusted_only": true}"#);
    wait_for("the limit", || output(machine, "nft list ruleset").contains("goto refused"));
}

fn wait_for_access(lan: &Lan<'_>, has_access: bool) {
    for address in PEER {
        wait_for(address, || lan.there.pings(address) == has_access);
    }
}

fn warns(daemon: &Daemon, text: &str) -> bool {
    let warnings = daemon.status().warnings;
    warnings.iter().any(|it| it.code == "forwarding_untrusted" && it.detail.contains(text))
}

#[test]
fn a_hotspots_client_needs_a_trusted_interface() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    limit(&a.netns, &daemon_a);
    assert!(!output(&a.netns, "nft list ruleset").contains(" ct "), "the guard starts no tracking");

    let lan = start_hotspot(&a.netns);
    for address in PEER {
        assert!(!lan.there.pings(address), "{address}");
    }
    wait_for("the advice", || !lan.there.pings(PEER[0]) && warns(&daemon_a, ADVICE));

    change_settings(&daemon_a, r#"{"trusted_interfaces": ["lan"]}"#);
    wait_for_access(&lan, true);
    assert!(!warns(&daemon_a, ""));
}

#[test]
fn every_nat_rule_makes_a_gateway_until_root_limits_it() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = start_hotspot(&a.netns);
    for rules in [
        SHARING,
        "add rule inet shared out oifname cvlan0 masquerade",
        "add rule inet shared out iifname lan masquerade",
        "add chain inet shared zone; add rule inet shared zone meta mark 0 masquerade
        add rule inet shared out oifname cvlan0 jump zone",
    ] {
        set_nat_rules(&a.netns, rules);
        wait_for_access(&lan, true);
        wait_for("the warning", || {
            output(&lan.there, "ping -c 2 -i 0.1 10.77.0.2");
            warns(&daemon_a, "--forward-trusted-only") && warns(&daemon_a, ADVICE)
        });
        limit(&a.netns, &daemon_a);
        for address in PEER {
            assert!(!lan.there.pings(address), "{rules}: {address}");
        }
        change_settings(&daemon_a, r#"{"forward_trusted_only": false}"#);
    }
}

#[test]
fn lost_settings_keep_a_hotspot_out() {
    let Some((a, _b, mut daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = start_hotspot(&a.netns);
    let file = a.dir.path().join("state/preferences.json");
    for is_limited in [true, false] {
        let change =
            format!(r#"{{"forward_trusted_only": {is_limited}, "strict_routes": {is_limited}}}"#);
        change_settings(&daemon_a, &change);
        wait_for_access(&lan, !is_limited);
        for remainder in [None, Some("{")] {
            daemon_a.terminate();
            remainder
                .map_or_else(|| std::fs::remove_file(&file), |it| std::fs::write(&file, it))
                .unwrap();
            daemon_a = a.start();
            a.netns.wait_until_reachable(PEER[0]);
            assert_eq!(lan.there.pings(PEER[0]), !is_limited, "{remainder:?}");
            // Any change saves all settings.
            change_settings(&daemon_a, r#"{"exit_lan_access": false}"#);
            let saved = std::fs::read_to_string(&file).unwrap();
            assert!(saved.contains(&format!(r#""strict_routes": {is_limited}"#)), "{saved}");
        }
    }
}

#[test]
fn a_saved_ruleset_does_not_lift_the_limit() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = start_hotspot(&a.netns);
    wait_for_access(&lan, true);
    let saved = a.dir.path().join("saved.nft");
    let ruleset = output(&a.netns, "nft list ruleset");
    std::fs::write(&saved, format!("flush ruleset\n{ruleset}")).unwrap();
    limit(&a.netns, &daemon_a);

    output(&a.netns, &format!("nft -f {}", saved.display()));
    let loaded = Instant::now();
    wait_for("the limit", || output(&a.netns, "nft list ruleset").contains("goto refused"));
    // Real time: only the time tells the two wake-ups apart, and the event needs a fraction of a second.
    assert!(loaded.elapsed() < PERIODIC_CHECK / 2, "the load itself must wake the guard");
    assert!(!lan.there.pings(PEER[0]));
}

#[test]
fn a_rule_of_iptables_legacy_brings_the_warning_without_another_change() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let listing = a.netns.command("iptables-legacy").args(["-t", "nat", "-S"]).output();
    if !listing.is_ok_and(|it| it.status.success()) {
        return skip("it needs iptables-legacy, and its NAT table in the kernel");
    }
    let lan = start_router(&a.netns);
    wait_for("the guard", || output(&a.netns, "nft list ruleset").contains("hook forward"));
    assert!(!lan.there.pings(PEER[0]));
    assert!(!warns(&daemon_a, ""), "nothing masquerades yet");

    output(&a.netns, "iptables-legacy -t nat -A POSTROUTING -j MASQUERADE");
    wait_for("the warning", || {
        output(&lan.there, "ping -c 2 -i 0.1 10.77.0.2");
        warns(&daemon_a, "--forward-trusted-only")
    });
}

#[test]
fn the_guard_precedes_the_tunnel_after_up_and_after_a_restart() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = start_hotspot(&a.netns);
    limit(&a.netns, &daemon_a);
    output(
        &a.netns,
        "nft 'table ip leaks { chain out { type filter hook postrouting priority 300; iifname lan oifname cvlan0 counter; }; }'",
    );
    let _pings = Pings::start(&lan.there, PEER[0]);
    for _ in 0..3 {
        daemon_a.request(Request::Query(r#"{"Down": {"seconds": null}}"#.to_owned()));
        wait_for("no guard", || !output(&a.netns, "nft list tables").contains("cvlan-host"));
        daemon_a.request(Request::Query(r#""Up""#.to_owned()));
        a.netns.wait_until_reachable(PEER[0]);
    }
    daemon_a.terminate();
    let _daemon_a = a.start();
    a.netns.wait_until_reachable(PEER[0]);
    let leaks = output(&a.netns, "nft list table ip leaks");
    assert!(leaks.contains("packets 0 "), "{leaks}");
}

#[test]
fn a_limited_router_passes_the_replies_without_netbase() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let nft = a.dir.path().join("nft");
    let draft = nft.with_extension("new");
    std::fs::write(&draft, NFT_WITHOUT_NETBASE).unwrap();
    output(&a.netns, &format!("install {} {}", draft.display(), nft.display()));
    let _lan = start_router(&a.netns);
    limit(&a.netns, &daemon_a);
    let subnets = ["192.168.7.0/24", "fd07::/64"];
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&[], &subnets), false));
    let router = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    daemon_b.apply_config(routed(&b, &router, (&subnets, &[]), false));
    for host in ["192.168.7.9", "fd07::9"] {
        b.netns.wait_until_reachable(host);
    }
}

#[test]
fn a_hotspot_that_is_an_inbound_subnet_keeps_its_addresses() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = start_hotspot(&a.netns);
    output(
        &a.netns,
        "nft 'table inet early { chain out { type nat hook postrouting priority 0; iifname lan masquerade; }; }'",
    );
    let inbound = ["192.168.7.0/24 inbound", "fd07::/64 inbound"];
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&[], &inbound), false));
    limit(&a.netns, &daemon_a);
    wait_for("the rules", || output(&a.netns, "nft list ruleset").contains("to ip6 saddr"));
    // The peer lacks the subnet, and would accept only masqueraded packets.
    for address in PEER {
        assert!(!lan.there.pings(address), "{address}");
    }
    assert!(!warns(&daemon_a, ""), "the guard has dropped nothing");

    change_settings(&daemon_a, r#"{"forward_trusted_only": false}"#);
    wait_for_access(&lan, true);
    wait_for("the warning", || {
        output(&lan.there, "ping -c 2 -i 0.1 10.77.0.2");
        warns(&daemon_a, "--forward-trusted-only")
    });
    change_settings(&daemon_a, r#"{"forward_trusted_only": true}"#);
    wait_for_access(&lan, false);
}

#[test]
fn a_bridge_of_containers_is_forwarded_until_it_gets_a_shared_port() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = start_hotspot(&a.netns);
    limit(&a.netns, &daemon_a);
    output(
        &a.netns,
        "ip addr flush dev lan; ip link add br0 up type bridge; ip link set lan master br0
        ip addr add 192.168.7.1/24 dev br0; ip addr add fd07::1/64 dev br0 nodad",
    );
    output(&lan.there, "ip neigh flush all");
    wait_for_access(&lan, true);
    output(&a.netns, "ip route add 10.96.0.0/12 via 192.168.7.9");
    wait_for("the bridge is an uplink", || {
        !output(&a.netns, "nft list chain inet cvlan-host-51820 from_trusted").contains("br0")
    });
    wait_for_access(&lan, true);

    output(&a.netns, "ip link add port link veth up master br0 type macvlan");
    wait_for_access(&lan, false);
}

#[test]
fn forwarded_ports_work_in_both_directions() {
    let Some((a, b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = start_hotspot(&a.netns);
    limit(&a.netns, &daemon_a);
    web_page::serve(&lan.there);
    web_page::serve(&b.netns);
    output(
        &a.netns,
        "nft 'table ip ports { chain in { type nat hook prerouting priority -100
          iifname cvlan0 tcp dport 80 dnat to 192.168.7.9; ip daddr 192.168.7.1 tcp dport 80 dnat to 10.77.0.2; }; }'",
    );

    wait_for("the peer reaches the LAN's port", || web_page::downloads(&b.netns, "10.77.0.1"));
    assert!(web_page::downloads(&lan.there, "192.168.7.1"));
    assert!(!lan.there.pings(PEER[0]));
}
