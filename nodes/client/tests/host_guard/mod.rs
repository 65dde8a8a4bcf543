//! Private traffic uses the tunnel or fails, whatever the local network and other programs do.

mod forwarding;

use crate::namespaces::{Netns, ip, tool, wait_for};
use crate::{Lan, connected, connected_with_clocks, device, routed};
use cvlan_link::local::{Reply, Request, StatusQuery, Warning};
use cvlan_proto::v1;
use cvlan_testkit::{skip, until_blocking};

pub fn output(netns: &Netns, line: &str) -> String {
    let output = netns.command("sh").args(["-ec", line]).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

pub fn has_nft() -> bool {
    let is_installed = tool("nft", &["--version"]);
    if !is_installed {
        skip("nft is missing (apt-get install nftables)");
    }
    is_installed
}

/// The daemon's clocks stand still, so only the kernel's notification can bring the rules back.
#[test]
fn cvlan_addresses_are_closed_to_the_lan_also_after_a_firewall_reload() {
    if !has_nft() {
        return;
    }
    let Some((a, b, daemon_a, daemon_b, clocks)) = connected_with_clocks() else { return };
    let lan = Lan::new(&a.netns);
    lan.join("192.168.7.1/24");
    lan.join("fd07::1/64");
    lan.others(&["192.168.7.9/24", "fd07::9/64"]);
    ip(&format!("-n {} route add 10.77.0.1 via 192.168.7.1", lan.there.0));
    ip(&format!("-n {} route add fd77::1 via fd07::1", lan.there.0));
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let addresses = ["10.77.0.1", "fd77::1"];
    let ruleset = || output(&a.netns, "nft list ruleset");
    // The daemon schedules a tick after it has replied. A second request shows that it has done so.
    let tick = || {
        daemon_a.request(Request::Status(StatusQuery {
            without_peers: true,
            ..StatusQuery::default()
        }));
        clocks.add(1, 1);
    };

    let inbound = ["192.168.7.0/24 inbound", "fd07::/64 inbound"];
    daemon_a.apply_config(routed(&a, &peer, (&[], &inbound), false));
    tick();
    for address in addresses {
        lan.there.wait_until_reachable(address);
    }

    daemon_a.apply_config(routed(&a, &peer, (&[], &["192.168.7.0/24"]), false));
    tick();
    wait_for("the exceptions are gone", || !ruleset().contains("saddr fd07::/64"));
    for reload in ["true", "nft flush ruleset", "nft flush ruleset"] {
        output(&a.netns, reload);
        for rule in ["jump from_outside", "masquerade"] {
            wait_for(rule, || ruleset().contains(rule));
        }
        for address in addresses {
            assert!(!lan.there.pings(address), "{address} after {reload}");
            a.netns.wait_until_reachable(address);
        }
        lan.there.wait_until_reachable("192.168.7.1");
    }
    wait_for("the fault", || {
        let reply = daemon_a.request(Request::Status(StatusQuery {
            without_peers: true,
            ..StatusQuery::default()
        }));
        matches!(reply, Reply::Status(status) if status.warnings.iter().any(|it| it.code == "host_unprotected"))
    });

    daemon_a.request(Request::Down(()));
    tick();
    wait_for("no table is left", || ruleset().is_empty());
}

#[test]
fn a_second_vpn_gets_no_packet_for_a_routed_subnet() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&["192.168.7.0/24", "fd07::/64"], &[]), false));
    let run = |line: &str| output(&a.netns, line);
    run("ip tuntap add vpn mode tun; ip link set vpn up");
    run("ip addr add 10.8.0.2/24 dev vpn; ip addr add fd08::2/64 dev vpn nodad");
    let is_reported = || {
        let warnings = daemon_a.status().warnings;
        warnings.iter().any(|it| it.code == "route_shadowed" && it.detail.contains("rule 100 "))
    };
    let can_send = |to: &str| {
        let line = format!("echo >/dev/udp/{to}/9");
        a.netns.command("bash").args(["-c", &line]).output().unwrap().status.success()
    };

    for (ip, private, public) in
        [("ip -4", "192.168.7.9", "203.0.113.9"), ("ip -6", "fd07::9", "2001:db8::9")]
    {
        // The commands of wg-quick.
        run(&format!("{ip} route add default dev vpn table 777"));
        run(&format!("{ip} rule add not fwmark 777 table 777"));
        run(&format!("{ip} rule add table main suppress_prefixlength 0"));
        wait_for("the subnet has precedence", || device(&a.netns, private) == "cvlan0");
        assert_eq!(device(&a.netns, public), "vpn");
        assert_eq!(device(&a.netns, "192.0.2.2"), "veth");

        run(&format!("{ip} rule add priority 100 table 777"));
        wait_for("status names the rule", is_reported);
        wait_for("the packets are dropped", || !can_send(private));
        assert!(can_send(public));
        run(&format!("{ip} rule delete priority 100"));
        wait_for("the warning ends", || !is_reported());
    }
}

#[test]
fn a_longer_prefix_overrides_the_lan_whose_hosts_still_get_replies() {
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let lan = Lan::new(&a.netns);
    lan.join("192.168.7.1/24");
    lan.join("fd07::1/64");
    lan.others(&["192.168.7.9/24", "fd07::9/64"]);
    output(&a.netns, "sysctl -w net.ipv4.conf.all.rp_filter=1");
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&["192.168.7.8/30", "fd07::9/128"], &[]), false));
    let check = |expected: &str| {
        for (own, other) in [("192.168.7.1", "192.168.7.9"), ("fd07::1", "fd07::9")] {
            lan.there.wait_until_reachable(own);
            wait_for(other, || device(&a.netns, other) == expected);
        }
    };

    check("cvlan0");
    assert!(output(&a.netns, "ip route show scope link").contains("192.168.7.8/30"));
    daemon_a.kill();
    check("");

    let daemon_a = a.start();
    check("cvlan0");
    daemon_a.request(Request::Down(()));
    check("lan");
    assert!(!output(&a.netns, "ip rule; ip -6 rule").contains("5178:"));
}

#[test]
fn a_lan_with_the_subnets_prefix_gets_no_packet_unless_the_router_is_there() {
    let Some((a, b, daemon_a, _daemon_b)) = connected() else { return };
    let lan = Lan::new(&a.netns);
    lan.join("192.168.7.1/24");
    lan.join("fd07::1/64");
    lan.others(&["192.168.7.9/24", "fd07::9/64"]);
    let absent = b.peer(vec![9; 32], &[]);
    daemon_a.apply_config(a.config("x.0", Vec::new()));
    daemon_a.apply_config(routed(&a, &absent, (&["192.168.7.0/24", "fd07::/64"], &[]), false));

    for (own, other) in [("192.168.7.1", "192.168.7.9"), ("fd07::1", "fd07::9")] {
        lan.there.wait_until_reachable(own);
        assert_eq!(device(&a.netns, other), "cvlan0");
    }
    wait_for("the remedy", || {
        daemon_a.status().warnings.iter().any(|it| it.code == "network_overridden")
    });

    // As the LAN's gateway, the machine keeps forwarding to it.
    output(&a.netns, "sysctl -w net.ipv4.ip_forward=1; ip route replace default via 192.0.2.2");
    wait_for("the LAN", || device(&a.netns, "192.168.7.9") == "lan");
    assert!(daemon_a.status().warnings.iter().any(|it| it.code == "route_shadowed"));
}

/// Adds another VPN's device, and a default route on the physical network.
fn add_vpn(netns: &Netns) {
    output(
        netns,
        "ip tuntap add vpn mode tun; ip link set vpn up
        ip addr add 10.8.0.2/24 dev vpn; ip addr add fd08::2/64 dev vpn nodad
        ip route replace default via 192.0.2.2; ip -6 route replace default via fe80::2 dev veth",
    );
}

#[test]
fn an_exit_node_runs_inside_a_full_tunnel_whichever_starts_first() {
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&["0.0.0.0/0", "::/0"], &[]), true));
    let run = |line: &str| output(&a.netns, line);
    add_vpn(&a.netns);

    for (ip, public, half) in
        [("ip -4", "203.0.113.9", "128.0.0.0/1"), ("ip -6", "2001:db8::9", "::/1")]
    {
        let leaves_by = |mark: &str, name: &str| {
            wait_for(name, || {
                run(&format!("{ip} route get {public} mark {mark}"))
                    .contains(&format!("dev {name} "))
            });
        };
        run(&format!("{ip} route add default dev vpn table 777"));
        for priority in ["priority 32765", ""] {
            run(&format!("{ip} rule add {priority} not fwmark 777 table 777"));
            leaves_by("0", "cvlan0");
            leaves_by("0x1076", "vpn");
            leaves_by("777", "veth");
            run(&format!("{ip} rule delete table 777"));
            leaves_by("777", "cvlan0");
        }

        let is_reported =
            || daemon_a.status().warnings.iter().any(|it| it.code == "route_shadowed");
        run(&format!("{ip} route add {half} dev vpn"));
        wait_for("OpenVPN's route is reported", is_reported);
        run(&format!("{ip} route delete {half}"));
        wait_for("the warning ends", || !is_reported());
    }
}

#[test]
fn source_routing_rules_move_behind_the_tunnel_in_their_order() {
    let Some((a, _b, _daemon_a, _daemon_b)) = connected() else { return };
    for (ip, source) in [("ip -4", "10.8.0.2"), ("ip -6", "fd08::2")] {
        for (table, priority) in [(701, 32765), (702, 32764)] {
            output(&a.netns, &format!("{ip} rule add from {source} table {table}"));
            let moved = format!("{priority}:\tfrom {source} lookup {table}");
            wait_for(&moved, || {
                output(&a.netns, &format!("{ip} rule show table {table}")).trim() == moved
            });
        }
    }
}

/// The reply is the reset of a closed port. It leaves by the VPN, although its request has arrived on the LAN.
#[test]
fn tcp_replies_leave_by_a_management_vpn() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let run = |line: &str| output(&a.netns, line);
    add_vpn(&a.netns);
    daemon_a.apply_config(routed(&a, &peer, (&["192.168.7.0/24"], &[]), false));
    run("sysctl -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.veth.rp_filter=0
        ip route add 192.168.7.0/24 dev vpn table 777; ip rule add priority 100 table 777
        nft 'table ip sent { chain out { type filter hook postrouting priority 9; oifname vpn tcp dport > 0 counter; }; }'");
    for rule in ["saddr 10.8.0.2", "192.168.7.0/24"] {
        wait_for(rule, || run("nft list ruleset").contains(rule));
    }
    output(
        &b.netns,
        "ip addr add 192.168.7.9 dev lo; ip route add 10.8.0.2 via 192.0.2.1 src 192.168.7.9",
    );
    let sends_after_connect = |from: &Netns, to: &str| {
        output(from, &format!("timeout 0.5 bash -c 'echo >/dev/tcp/{to}/22' || true"));
        !run("nft list table ip sent").contains("packets 0 ")
    };

    assert!(!sends_after_connect(&a.netns, "192.168.7.9"));
    wait_for("the reply", || sends_after_connect(&b.netns, "10.8.0.2"));
}

#[test]
fn pods_without_a_bridge_reach_the_cvlan_address() {
    let Some((a, _b, daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = Lan::new(&a.netns);
    lan.join("192.168.7.1/24");
    lan.others(&["192.168.7.9/24"]);
    output(&lan.there, "ip route add default via 192.168.7.1");
    wait_for("the guard", || !lan.there.pings("10.77.0.1"));
    let advice = |it: &Warning| it.detail.contains("--trusted-interfaces 'lan'");
    assert!(daemon_a.status().warnings.iter().any(advice));
    for (trusted, is_reachable) in [(r#"["la*"]"#, true), ("[]", false)] {
        daemon_a
            .request(Request::Query(format!(r#"{{"Set": {{"trusted_interfaces": {trusted}}}}}"#)));
        wait_for(trusted, || lan.there.pings("10.77.0.1") == is_reachable);
    }

    for (old, new) in [("lan", "eni1"), ("eni1", "gke1"), ("gke1", "azv1")] {
        output(&a.netns, &format!("ip link set {old} down; ip link set {old} name {new} up"));
        lan.there.wait_until_reachable("10.77.0.1");
    }
}

/// Peers that learnt the address of `cilium_host` would send the tunnel's packets through the tunnel.
#[test]
fn an_interface_stays_internal_if_its_next_hop_is_the_host_itself() {
    let Some((a, _b, _daemon_a, _daemon_b)) = connected().filter(|_| has_nft()) else { return };
    output(
        &a.netns,
        "ip link add pods0 up type bridge; ip addr add 172.17.0.1/16 dev pods0
        ip route add 10.8.0.0/24 via 172.17.0.1
        ip link add docker1 up type bridge; ip addr add 172.18.0.1/16 dev docker1",
    );
    let is_trusted = |bridge: &str| {
        let chain = output(&a.netns, "nft list chain inet cvlan-host-51820 from_trusted || true");
        chain.contains(&format!("iifname \"{bridge}\" accept"))
    };
    wait_for("both bridges are trusted", || is_trusted("docker1") && is_trusted("pods0"));

    output(&a.netns, "ip route add 10.9.0.0/24 via 172.17.0.2");
    wait_for("the uplink is not trusted", || is_trusted("docker1") && !is_trusted("pods0"));
}

#[test]
fn ipv6_passes_a_strict_reverse_path_filter_while_an_exit_node_is_used() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = Lan::new(&a.netns);
    lan.join("2001:db8:7::1/64");
    lan.others(&["2001:db8:7::9/64", "2001:db8:8::9/128"]);
    output(&a.netns, "ip route add default via 2001:db8:7::9");
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    daemon_a.apply_config(routed(&a, &peer, (&["0.0.0.0/0", "::/0"], &[]), true));
    wait_for("the exit is used", || device(&a.netns, "2001:db8:8::9") == "cvlan0");

    // The first chain is firewalld's. The second counts the packets from a remote host, such as the exit node.
    output(
        &a.netns,
        "nft 'table ip6 strict {
            chain prerouting {
                type filter hook prerouting priority 10;
                icmpv6 type { nd-router-advert, nd-neighbor-solicit } accept
                fib saddr . mark . iif oif missing drop
            }
            chain input { type filter hook input priority 0; ip6 saddr 2001:db8:8::9 meta mark 0 counter; }
        }'",
    );
    lan.there.wait_until_reachable("2001:db8:7::1");
    wait_for("a remote host's packet arrives without a mark", || {
        output(&lan.there, "ping -c 1 -W 0.2 -I 2001:db8:8::9 2001:db8:7::1 || true");
        !output(&a.netns, "nft list chain ip6 strict input").contains("packets 0 ")
    });
}

/// An administrator saves the firewall with `nft list ruleset`, and the host boots without any of the devices.
#[test]
fn the_tables_of_each_phase_load_on_a_bare_host_and_leave_it_working() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let lan = Lan::new(&a.netns);
    lan.join("192.168.7.1/24");
    output(
        &a.netns,
        "ip link add br-0123456789ab type bridge; ip link set br-0123456789ab up
        ip addr add 172.18.0.1/16 dev br-0123456789ab; ip route add default via 192.0.2.2",
    );
    let mut saved = Vec::new();
    let mut save_with = |parts: &[&str]| {
        saved.push(until_blocking(&parts.join(", "), || {
            let rules = output(&a.netns, "nft list ruleset");
            if parts.iter().all(|part| rules.contains(part)) { Ok(rules) } else { Err(rules) }
        }));
    };
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let peer = v1::Peer { answers_dns: Some(true), ..peer };
    let configure = |has_exit: bool| {
        let mut config =
            routed(&a, &peer, (&["0.0.0.0/0", "10.8.0.0/16"], &["192.168.7.0/24"]), has_exit);
        let own = config.own.as_mut().unwrap();
        own.cvlan = "office".to_owned();
        own.tenant = "acme".to_owned();
        daemon_a.apply_config(config);
    };

    configure(true);
    save_with(&["cvlan-dns-51820", "cvlan-host-51820", "cvlan-51820", "chain docker_dns"]);
    configure(false);
    daemon_a.signal("-USR1");
    save_with(&["cvlan-names-51820", "timeout 15s"]);
    daemon_a.kill();
    let state = a.dir.path().join("state");
    output(
        &a.netns,
        &format!(
            "{} service block --cvland-state-dir {}",
            env!("CARGO_BIN_EXE_cvlancli"),
            state.display()
        ),
    );
    save_with(&["cvlan-names-51820", "{ ipv4, ipv6 }"]);

    for (phase, rules) in saved.iter().enumerate() {
        let host = Netns::new(&format!("bare{phase}")).unwrap();
        let file = a.dir.path().join("saved.nft");
        std::fs::write(&file, rules).unwrap();
        output(&host, &format!("nft -f {}", file.display()));
        let lan = Lan::new(&host);
        lan.join("192.168.7.1/24");
        lan.others(&["192.168.7.9/24"]);
        lan.there.wait_until_reachable("192.168.7.1");
        // The rules of an exit node expire within their lease.
        wait_for("a DNS query leaves", || {
            let query = host.command("bash").args(["-c", "echo >/dev/udp/192.168.7.9/53"]).output();
            query.unwrap().status.success()
        });
    }
}

/// The daemon is dead, so nothing restores the packet filter.
#[test]
fn routing_alone_keeps_lans_apart_and_cvlan_addresses_off_the_uplink() {
    let Some((a, b, daemon_a, daemon_b)) = connected().filter(|_| has_nft()) else { return };
    let peer = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let run = |line: &str| output(&a.netns, line);
    let lan = Lan::new(&a.netns);
    lan.join("192.168.7.1/24");
    add_vpn(&a.netns);
    daemon_a.apply_config(routed(&a, &peer, (&[], &["192.168.7.0/24"]), false));
    wait_for("forwarding", || run("sysctl -n net.ipv4.conf.lan.forwarding").trim() == "1");
    daemon_a.kill();
    run("nft flush ruleset");
    let lookups = ["192.0.2.2 from 192.168.7.9 iif lan", "10.77.0.2", "fd77::2"];

    for lookup in lookups {
        run(&format!("! ip route get {lookup}"));
    }
    run(&format!(
        "{} --clean-up --state-dir {}/state",
        env!("CARGO_BIN_EXE_cvland"),
        a.dir.path().display()
    ));
    for lookup in lookups {
        run(&format!("ip route get {lookup}"));
    }
}
