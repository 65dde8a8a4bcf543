//! Rules as `nft` lists them.

use super::{SharedLinks, SourceNat};
use crate::interfaces::Interfaces;
use std::collections::BTreeSet;

const HOTSPOT: &str = "ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 masquerade";

fn has_shared_network(rules: &str) -> bool {
    let shared = SourceNat::parse(rules).shared_networks();
    assert!(shared.iter().all(|it| it.to_string() == "10.42.0.0/24"), "{shared:?}");
    !shared.is_empty()
}

fn gateway_conditions(rules: &str) -> Vec<String> {
    let ranges = ["10.77.0.1/24", "fd77::1/64"].map(|it| it.parse().unwrap());
    SourceNat::parse(rules).gateway_conditions("cvlan0", &ranges)
}

#[test]
fn only_the_rule_of_internet_sharing_marks_a_network() {
    for (rule, expected) in [
        (HOTSPOT, true),
        (r#"ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 counter xt target "MASQUERADE""#, true),
        (&format!(r#"{HOTSPOT} comment "nm-shared-wlan0""#), true),
        ("ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 accept", false),
        ("ip saddr 10.42.0.0/24 ip daddr != 10.0.0.0/8 masquerade", false),
        (&format!(r#"oifname "eth0" {HOTSPOT}"#), false),
        (&format!(r#"oifname != "wlan0" {HOTSPOT}"#), true),
        ("ip saddr 10.42.0.0/24 masquerade", false),
        ("meta mark 0x00000001 masquerade", false),
        ("masquerade", false),
    ] {
        assert_eq!(has_shared_network(&format!("\t\t{rule}")), expected, "{rule}");
    }
}

#[test]
fn a_nat_rule_that_names_the_cvlan_makes_a_gateway() {
    for (rule, is_gateway) in [
        (r#"oifname "cvlan0" counter masquerade"#, true),
        (r#"ip saddr 10.8.0.0/24 oif "cvlan0" snat to 192.0.2.1"#, true),
        (r#"oifname { "eth0", "cvlan0" } masquerade"#, true),
        (r#"oifname "cvlan*" counter xt target "MASQUERADE""#, true),
        ("meta nfproto ipv6 snat ip6 to fd77::1", true),
        ("ip daddr 10.77.0.0/24 counter masquerade", true),
        ("ip saddr 10.77.0.0/24 masquerade", false),
        ("ip daddr != 10.77.0.0/24 masquerade", false),
        ("ip daddr 0.0.0.0/0 masquerade", false),
        ("ip daddr 10.77.0.2 dnat to 10.77.0.1", false),
        (r#"oifname != "cvlan0" ip daddr 10.0.0.0/8 masquerade"#, false),
        (r#"iifname "cvlan0" oifname "eth0" masquerade"#, false),
        (r#"oifname "cvlan0" goto nat_POST_trusted"#, false),
        (r#"oifname "cvlan0" ct status snat accept"#, false),
        (r#"oifname "cvlan0" accept comment "no masquerade""#, false),
        (r#"oifname "cvlan0" log prefix "no snat " accept"#, false),
        (r#"oifname "cvlan0" log prefix "out " masquerade"#, true),
    ] {
        let conditions = gateway_conditions(&format!("\t{HOTSPOT}\n\t{rule}"));
        assert_eq!(conditions.len(), usize::from(is_gateway), "{rule}");
    }
}

#[test]
fn a_gateway_serves_no_more_than_its_rule_does() {
    for (own, expected) in [
        ("ip saddr 10.8.0.0/24 counter", Some("ip saddr 10.8.0.0/24")),
        (r#"iif "eth1" tcp dport 80"#, Some(r#"iifname "eth1" tcp dport 80"#)),
        (
            "ip saddr != { 10.8.0.0/24, 10.9.0.1-10.9.0.7 }",
            Some("ip saddr != { 10.8.0.0/24, 10.9.0.1-10.9.0.7 }"),
        ),
        ("ip saddr @clients", None),
        ("iif 17", None),
        ("meta mark 0x00000001", None),
        ("ip saddr & 255.0.255.0 == 10.0.8.0", None),
    ] {
        let found = gateway_conditions(&format!(r#"oif "cvlan0" {own} masquerade"#));
        assert_eq!(found, Vec::from_iter(expected.map(|it| format!(r#"oifname "cvlan0" {it}"#))));
    }

    let ruleset = r#"table ip6 nat {
        chain POSTROUTING {
            type nat hook postrouting priority srcnat; policy accept;
            oifname "cvlan0" masquerade
            iifname "wg0" jump from_vpn
        }
        chain from_vpn {
            oifname "cvlan0" masquerade
        }
    }"#;
    assert_eq!(gateway_conditions(ruleset), [r#"meta nfproto ipv6 oifname "cvlan0""#]);
}

fn with_links(links: &[(&str, &str)]) -> Interfaces {
    let on_link = links.iter().map(|(name, net)| ((*name).to_owned(), net.parse().unwrap()));
    Interfaces { on_link: on_link.collect(), ..Interfaces::default() }
}

#[tokio::test(start_paused = true)]
async fn a_new_network_is_unshared_only_after_a_while_without_network_managers_dnsmasq() {
    let directory = tempfile::tempdir().unwrap();
    let old = ("eth0", "192.0.2.0/24");
    let mut links = SharedLinks::in_directory(directory.path(), &with_links(&[old]));
    // A further network does not interrupt a gateway.
    let all = with_links(&[
        old,
        ("eth0", "10.1.0.0/24"),
        ("eth1", "10.2.0.0/24"),
        ("wlan0", "10.42.0.0/24"),
    ]);
    links.update(&all);
    assert_eq!(links.unshared(), BTreeSet::from(["eth0"]));

    let pid_file = directory.path().join("nm-dnsmasq-wlan0.pid");
    std::fs::write(&pid_file, "1").unwrap();
    // The new file and the timeout.
    for _ in 0..2 {
        links.changed().await;
        links.update(&all);
    }
    assert_eq!(links.unshared(), BTreeSet::from(["eth0", "eth1"]));

    std::fs::remove_file(&pid_file).unwrap();
    links.changed().await;
    links.update(&all);
    assert!(!links.unshared().contains("wlan0"), "NetworkManager may be restarting");

    let station = with_links(&[("wlan0", "198.51.100.0/24")]);
    links.update(&station);
    links.changed().await;
    assert_eq!(links.unshared(), BTreeSet::from(["wlan0"]));
}
