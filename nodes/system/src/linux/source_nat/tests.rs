//! Which rules are meant for the tunnel, as `nft` lists them.

use super::SourceNat;

const ANYWHERE: &str = "[0.0.0.0/0, ::/0]";
const NOWHERE: &str = "[]";
/// Two zones of firewalld. Only the second masquerades.
const ZONES: &str = "\tchain nat_POST_trusted {\n\t\tjump nat_POST_trusted_allow\n\t}
\tchain nat_POST_vpn {\n\t\tjump nat_POST_vpn_allow\n\t}
\tchain nat_POST_vpn_allow {\n\t\toifname != \"lo\" masquerade\n\t}";

fn destinations(nat: &SourceNat) -> String {
    let own = ["10.77.0.1", "fd77::1"].map(|it| it.parse().unwrap());
    format!("{:?}", nat.intended_destinations("cvlan0", &own))
}

#[test]
fn a_rule_counts_if_it_names_the_device_its_address_or_a_destination() {
    for (rule, expected) in [
        (r#"oifname "cvlan0" counter masquerade"#, ANYWHERE),
        (r#"ip saddr 10.8.0.0/24 oif "cvlan0" snat to 10.77.0.9"#, ANYWHERE),
        (r#"oifname { "eth0", "cvlan0" } masquerade"#, ANYWHERE),
        (r#"oifname "cvlan*" counter xt target "MASQUERADE""#, ANYWHERE),
        (r#"oifname "cvlan0" goto nat_POST_vpn"#, ANYWHERE),
        ("ip saddr 10.8.0.0/24 counter snat to 10.77.0.1", ANYWHERE),
        ("meta nfproto ipv6 snat ip6 to fd77::1", ANYWHERE),
        ("ip daddr 10.77.0.0/24 counter masquerade", "[10.77.0.0/24]"),
        ("ip6 daddr { fd77::2, fd99::/64 } masquerade", "[fd77::2/128, fd99::/64]"),
        ("ip saddr 10.8.0.0/24 snat to 192.0.2.1", NOWHERE),
        ("ip saddr 10.77.0.0/24 masquerade", NOWHERE),
        ("ip daddr 10.77.0.2 dnat to 10.77.0.1", NOWHERE),
        (r#"oifname "eth0" ip daddr 10.0.0.0/8 masquerade"#, NOWHERE),
        (r#"oifname "cvlan0" goto nat_POST_trusted"#, NOWHERE),
        ("ip saddr 10.42.0.0/24 ip daddr != 10.42.0.0/24 masquerade", NOWHERE),
        ("ip daddr != { 10.77.0.0/24, 10.42.0.0/24 } masquerade", NOWHERE),
        (r#"oifname != "cvlan0" masquerade"#, NOWHERE),
        (r#"iifname "cvlan0" oifname "eth0" masquerade"#, NOWHERE),
        (r#"oifname "eth0" iifname "cvlan0" masquerade"#, NOWHERE),
        (r#"oifname "cvlan0" accept comment "no masquerade""#, NOWHERE),
    ] {
        let chain = format!("\t\ttype nat hook postrouting priority srcnat;\n\t\t{rule}\n{ZONES}");
        assert_eq!(destinations(&SourceNat::parse(&chain)), expected, "{rule}");
    }
}

#[test]
fn the_rules_of_iptables_legacy_count_but_a_failed_listing_does_not() {
    assert_eq!(destinations(&SourceNat::parse("table inet filter {\n}")), ANYWHERE);
    assert_eq!(destinations(&SourceNat::default()), NOWHERE);
}
