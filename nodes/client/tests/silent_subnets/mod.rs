//! A router reports a subnet as silent only if it cannot reach the subnet.
//!
//! ```text
//!   a ── veth ── b: the router ─┬─ lan: a healthy subnet
//!                               └─ cut: a subnet that has a carrier, but answers nothing
//! ```
//! The lost subnets are pinged last, and no probe takes longer than theirs, so a wrong warning would come first.

use super::*;
use std::collections::BTreeSet;
use std::net::{TcpListener, TcpStream};

/// A subnet, and two addresses in it that no host has.
type Subnet = (&'static str, [&'static str; 2]);

const ON_LINK: [Subnet; 2] =
    [("192.168.7.0/24", ["192.168.7.50", "192.168.7.51"]), ("fd07::/64", ["fd07::50", "fd07::51"])];
const BEHIND_NEXT_HOP: [Subnet; 2] =
    [("192.168.8.0/24", ["192.168.8.50", "192.168.8.51"]), ("fd08::/64", ["fd08::50", "fd08::51"])];
const LOST: [Subnet; 3] = [
    ("192.168.9.0/24", ["192.168.9.50", "192.168.9.51"]),
    ("fd09::/64", ["fd09::50", "fd09::51"]),
    // Its next hop, in the healthy subnet, answers.
    ("192.168.10.0/24", ["192.168.10.50", "192.168.10.51"]),
];
const DROP_ALL_BUT_SSH: &str = "table inet wall { chain input { type filter hook input priority 0; \
                                meta l4proto tcp tcp dport != 22 drop; icmp type echo-request drop; }; }";

/// Pings hosts of the `healthy` subnets that do not reply. `prepare` gets the client, the router and the healthy LAN.
fn check(healthy: &[Subnet], prepare: impl FnOnce(&Netns, &Netns, &Lan<'_>)) {
    check_then(healthy, prepare, drop);
}

/// `meanwhile` gets the result of `prepare` while the pings run.
fn check_then<T>(
    healthy: &[Subnet],
    prepare: impl FnOnce(&Netns, &Netns, &Lan<'_>) -> T,
    meanwhile: impl FnOnce(T),
) {
    if !tool("nft", &["--version"]) {
        return skip("nft is missing (apt-get install nftables)");
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let forwarding = ["-qw", "net.ipv6.conf.all.forwarding=1"];
    assert!(b.netns.command("sysctl").args(forwarding).status().unwrap().success());
    let (lan, cut) = (Lan::new(&b.netns), Netns::new("cut").unwrap());
    lan.join("192.168.7.1/24");
    lan.join("fd07::1/64");
    lan.others(&["192.168.7.9/24", "fd07::9/64"]);
    for command in [
        &format!("link add cut type veth peer name cut netns {}", cut.0),
        "link set cut up",
        "addr add 192.168.9.1/24 dev cut",
        "addr add fd09::1/64 dev cut nodad",
        "neigh add 192.168.9.9 lladdr 02:00:00:00:00:09 dev cut nud reachable",
        "route add 192.168.8.0/24 via 192.168.7.9",
        "route add fd08::/64 via fd07::9",
        "route add 192.168.10.0/24 via 192.168.7.9",
    ] {
        ip(&format!("-n {} {command}", b.netns.0));
    }
    ip(&format!("-n {} link set cut up", cut.0));
    wait_for("both links have a carrier", || {
        let links = b.netns.command("ip").args(["link", "show", "up"]).output().unwrap();
        !String::from_utf8(links.stdout).unwrap().contains("NO-CARRIER")
    });

    let networks = Vec::from_iter(healthy.iter().chain(&LOST).map(|(network, _)| *network));
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer_b, (&networks, &[]), false));
    daemon_b.apply_config(routed(&b, &peer_a, (&[], &networks), false));
    wait_for("the router forwards", || {
        let switch = "/proc/sys/net/ipv4/conf/lan/forwarding";
        b.netns.command("cat").arg(switch).output().unwrap().stdout.starts_with(b"1")
    });
    let prepared = prepare(&a.netns, &b.netns, &lan);

    let hosts = healthy.iter().chain(&LOST).flat_map(|(_, hosts)| hosts);
    let _pings = Vec::from_iter(hosts.map(|host| Pings::start(&a.netns, host)));
    meanwhile(prepared);
    let lost = BTreeSet::from(LOST.map(|(network, _)| network.to_owned()));
    let silent = until_blocking("the lost subnets are silent", || {
        let mut warnings = daemon_b.status().warnings;
        warnings.retain(|warning| warning.code == "network_silent");
        let silent = BTreeSet::from_iter(warnings.into_iter().flat_map(|it| it.networks));
        if silent.is_superset(&lost) { Ok(silent) } else { Err(format!("{silent:?}")) }
    });
    assert_eq!(silent, lost);
}

fn nft(netns: &Netns, rules: &str) {
    assert!(netns.command("nft").arg(rules).status().unwrap().success());
}

#[test]
fn an_empty_neighbour_table_does_not_hide_a_running_host_in_soak() {
    check(&ON_LINK, |_, router, lan| {
        nft(&lan.there, DROP_ALL_BUT_SSH);
        ip(&format!("-n {} neigh flush dev lan", router.0));
    });
}

#[test]
fn hosts_that_drop_pings_say_nothing_about_their_subnet_in_soak() {
    check(&ON_LINK[..1], |_, _, lan| {
        lan.others(&["192.168.7.50/24", "192.168.7.51/24"]);
        nft(
            &lan.there,
            "table ip wall { chain input { type filter hook input priority 0; \
                         ip daddr { 192.168.7.50, 192.168.7.51 } drop; }; }",
        );
    });
}

#[test]
fn the_gateway_of_a_subnet_behind_a_next_hop_confirms_it_in_soak() {
    check(&BEHIND_NEXT_HOP, |_, _, lan| lan.others(&["192.168.8.254/32", "fd08::1/128"]));
}

#[test]
fn the_server_of_an_idle_session_confirms_its_subnet_in_soak() {
    const SERVERS: [&str; 2] = ["192.168.8.77", "fd08::77"];
    let prepare = |client: &Netns, _: &Netns, lan: &Lan<'_>| {
        lan.others(&SERVERS);
        nft(&lan.there, DROP_ALL_BUT_SSH);
        let listen = || SERVERS.map(|host| TcpListener::bind((host, 22)).unwrap());
        let listeners = web_page::run(&lan.there, listen).join().unwrap();
        let connect = || SERVERS.map(|host| TcpStream::connect((host, 22)).unwrap());
        (listeners, web_page::run(client, connect).join().unwrap())
    };
    // A subnet is probed again only if the previous probe has confirmed it.
    let mut open = Vec::new();
    let mut kept = None;
    check_then(&BEHIND_NEXT_HOP, prepare, |(listeners, sessions)| {
        for listener in &listeners {
            listener.set_nonblocking(true).unwrap();
            for what in ["the session", "a probe", "a second probe"] {
                wait_for(what, || listener.accept().map(|(stream, _)| open.push(stream)).is_ok());
            }
        }
        open.extend(sessions);
        kept = Some(listeners);
    });
}
