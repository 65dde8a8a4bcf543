//! Rules as `nft` lists them.

use super::SourceNat;

const HOTSPOT: &str = "ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 masquerade";

fn has_shared_network(rules: &str) -> bool {
    let ranges = ["10.77.0.1/24", "fd77::1/64"].map(|it| it.parse().unwrap());
    let shared = SourceNat::parse(rules).shared_networks("cvlan0", &ranges);
    assert!(shared.iter().all(|it| it.to_string() == "10.42.0.0/24"), "{shared:?}");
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
    ] {
        assert_eq!(has_shared_network(&format!("\t{HOTSPOT}\n\t{rule}")), !is_gateway, "{rule}");
    }
}
