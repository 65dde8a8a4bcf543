//! Prefixes without a visible router, and connections that outlive their route.
//!
//! ```text
//!   default route ── lan ── a ── veth ── b: router of 192.168.0.0/16 ── lan ── 192.168.7.9, 192.168.8.9
//! ```

use crate::namespaces::{Netns, ip, tool, wait_for};
use crate::{Lan, connected, device, list, routed, set, web_page};
use cvlan_link::local::Config;
use cvlan_testkit::{TEST_TIMEOUT, skip};
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};

const WIDE: &str = "192.168.0.0/16";
const HIDDEN: [&str; 2] = ["192.168.7.0/24", "fd07::/64"];

fn with_prefixes(mut config: Config) -> Config {
    config.own.as_mut().unwrap().prefixes = list(&[WIDE, HIDDEN[0], HIDDEN[1]]);
    config
}

fn is_rejected(netns: &Netns, address: &str) -> bool {
    let server = SocketAddr::new(address.parse().unwrap(), 80);
    let result = web_page::run(netns, move || TcpStream::connect_timeout(&server, TEST_TIMEOUT));
    result.join().unwrap().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}

fn ip_output(netns: &Netns, args: &str) -> String {
    let output = netns.command("ip").args(args.split(' ')).output().unwrap();
    String::from_utf8(output.stdout).unwrap()
}

/// The device that a query of `ip route get` finds; empty if it is rejected.
fn device_for(netns: &Netns, query: &str) -> String {
    let text = ip_output(netns, &format!("route get {query}"));
    text.split_whitespace().skip_while(|word| *word != "dev").nth(1).unwrap_or_default().to_owned()
}

#[test]
fn a_hidden_prefix_takes_no_other_route_even_across_a_crash() {
    if !tool("nft", &["--version"]) {
        skip("nft is missing (apt-get install nftables)");
        return;
    }
    let Some((a, b, daemon_a, daemon_b)) = connected() else { return };
    let (uplink, lan) = (Lan::new(&a.netns), Lan::new(&b.netns));
    for (address, router) in [("198.51.100.5/24", "198.51.100.1"), ("fd51::5/64", "fd51::1")] {
        uplink.join(address);
        ip(&format!("-n {} route add default via {router}", a.netns.0));
    }
    set(&a.netns, "net.ipv4.conf.all.rp_filter=1");
    lan.join("192.168.0.1/16");
    lan.others(&["192.168.7.9/16", "192.168.8.9/16"]);
    web_page::serve(&lan.there);
    let peer_a = a.peer(daemon_a.public_key(), &["192.0.2.1:51820"]);
    let peer_b = b.peer(daemon_b.public_key(), &["192.0.2.2:51820"]);
    let sender = routed(&a, &peer_b, (&[WIDE], &[]), false);
    let router = routed(&b, &peer_a, (&[], &[WIDE]), false);
    daemon_a.apply_config(sender.clone());
    daemon_b.apply_config(router.clone());
    a.netns.wait_until_reachable("192.168.7.9");

    // Only the router knows the longer prefix, as with an older sender.
    daemon_b.apply_config(with_prefixes(router.clone()));
    wait_for("the router excludes the prefix", || !a.netns.pings("192.168.7.9"));
    a.netns.wait_until_reachable("192.168.8.9");
    daemon_b.apply_config(router);
    a.netns.wait_until_reachable("192.168.7.9");

    // Only the sender knows it, as with an older router.
    daemon_a.apply_config(with_prefixes(sender));
    let check_rejected = || {
        a.netns.wait_until_reachable("192.168.8.9");
        assert!(is_rejected(&a.netns, "192.168.7.9") && is_rejected(&a.netns, "fd07::9"));
        let wait = TEST_TIMEOUT.as_secs().to_string();
        let ping = a.netns.command("ping").args(["-nc1", "-W", &wait, "192.168.7.9"]).output();
        assert!(String::from_utf8(ping.unwrap().stdout).unwrap().contains("+1 errors"));
    };
    check_rejected();
    // A peer's endpoint may be inside the prefix. The reverse-path check uses the second query.
    assert_eq!(device_for(&a.netns, "192.168.7.9 mark 0x1076"), "lan");
    assert_eq!(device_for(&a.netns, "192.168.7.9 ipproto udp sport 51820"), "lan");

    daemon_a.kill();
    for query in ["192.168.7.9", "fd07::9", "2001:db8::9 from fd77::1"] {
        assert_eq!(device_for(&a.netns, query), "", "{query}");
    }
    // An older version leaves such a rule, here for an address that the machine has lost.
    ip(&format!(
        "-n {} rule add from 10.77.0.99 lookup 4051820 pref 5181 protocol kernel",
        a.netns.0
    ));
    let daemon_a = a.start();
    check_rejected();
    assert!(!ip_output(&a.netns, "rule").contains("10.77.0.99"));

    // All routes are removed. Only packets from the CVLAN addresses still enter the tunnel.
    daemon_a.apply_config(routed(&a, &peer_b, (&[], &[]), false));
    for route in ["172.17.0.2/32 dev veth", "172.18.1.0/24 via 172.17.0.2 dev veth onlink"] {
        ip(&format!("-n {} route add {route}", a.netns.0));
    }
    ip(&format!("-n {} route add 172.20.0.0/16 via 172.17.0.2 dev veth onlink", a.netns.0));
    for (query, expected) in [
        ("192.168.8.9 from 10.77.0.1", "cvlan0"),
        ("fd07::9 from fd77::1", "cvlan0"),
        ("192.168.8.9", "lan"),
        ("fd07::9", "lan"),
        ("192.168.8.9 from 10.77.0.1 mark 0x1076", "lan"),
        ("192.168.8.9 from 10.77.0.1 mark 0x2", "cvlan0"),
        ("172.18.1.5 from 10.77.0.1", "veth"),
        ("172.20.1.5 from 10.77.0.1", "cvlan0"),
        ("198.51.100.1 from 10.77.0.1", "lan"),
        ("172.17.0.2 from 10.77.0.1", "veth"),
    ] {
        wait_for(query, || device_for(&a.netns, query) == expected);
    }

    daemon_a.apply_config(with_prefixes(routed(&a, &peer_b, (&[], &[]), false)));
    assert_eq!(device(&a.netns, "192.168.7.9"), "cvlan0");
    assert_eq!(daemon_a.terminate(), Some(0));
    for args in ["rule", "-6 rule", "route show table all", "-6 route show table all"] {
        let left = ip_output(&a.netns, args);
        assert!(!left.contains("51820") && !left.contains("5181:"), "{left}");
    }
}
