//! Rules as `nft` lists them.

use super::{Hotspot, SourceNat, nat_rules, shared_interfaces};

const HOTSPOT: &str = "ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 masquerade";

fn has_shared_network(rules: &str) -> bool {
    let ranges = ["10.77.0.1/24", "fd77::1/64"].map(|it| it.parse().unwrap());
    let nat = SourceNat { rules: nat_rules(rules), ..SourceNat::default() };
    let shared = nat.hotspots("cvlan0", &ranges);
    let expected = Hotspot::Network("10.42.0.0/24".parse().unwrap());
    assert!(shared.iter().all(|it| *it == expected), "{shared:?}");
    !shared.is_empty()
}

#[test]
fn only_the_rule_of_internet_sharing_marks_a_network() {
    for (rule, expected) in [
        (HOTSPOT, true),
        (r#"ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 counter xt target "MASQUERADE""#, true),
        (&format!(r#"{HOTSPOT} comment "nm-shared-wlan0""#), true),
        ("ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 accept", false),
        ("ip saddr 10.42.0.0/24 ip daddr != 10.0.0.0/8 masquerade", false),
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
        assert_eq!(has_shared_network(&format!("\t{HOTSPOT}\n\t{rule}")), !is_gateway, "{rule}");
    }
}

#[test]
fn network_managers_dhcp_server_marks_an_interface_unless_a_rule_names_the_cvlan() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["nm-dnsmasq-wlan0.pid", "nm-dnsmasq-eth0.conf", "dnsmasq-eth1.pid"] {
        std::fs::write(directory.path().join(name), "1").unwrap();
    }
    let mut nat =
        SourceNat { rules: Vec::new(), shared_interfaces: shared_interfaces(directory.path()) };
    assert_eq!(nat.hotspots("cvlan0", &[]), [Hotspot::Interface("wlan0".to_owned())]);

    nat.rules = nat_rules(r#"oifname "cvlan0" masquerade"#);
    assert_eq!(nat.hotspots("cvlan0", &[]), []);
}
