//! The domains that systemd-resolved routes to the tunnel.

use cvlan_system::resolved::{DOMAINS_MAX, ROOT};
use ipnet::IpNet;
use std::collections::BTreeSet;
use std::net::IpAddr;

/// Labels in a reverse name of an IPv6 address, the longest name that routing has to distinguish.
const LABELS_MAX: usize = 34;

/// Returns the link's domains in the notation of `resolvectl`: `search` as it is, and each of
/// `names` as a routing domain. A name may be a wildcard, or `.` for the root.
///
/// Above resolved's limit, names are replaced by their ancestors. That is safe, because `cvland`
/// forwards the queries that it does not answer.
pub fn link_domains(search: Option<&str>, names: &[String]) -> BTreeSet<String> {
    let with_labels = |count: usize| -> BTreeSet<String> {
        let names = names.iter().map(|name| last_labels(name.trim_start_matches("*."), count));
        let routing = names.filter(|name| Some(*name) != search).map(|name| match name {
            "" | "." => ROOT.to_owned(),
            name => format!("~{name}"),
        });
        routing.chain(search.map(str::to_owned)).collect()
    };
    let depths = names.iter().map(|name| name.split('.').count().min(LABELS_MAX));
    let mut candidates = (0..=depths.max().unwrap_or(0)).rev().map(with_labels);
    candidates.find(|domains| domains.len() <= DOMAINS_MAX).unwrap_or_default()
}

fn last_labels(name: &str, count: usize) -> &str {
    let dropped = name.split('.').count().saturating_sub(count);
    name.splitn(dropped + 1, '.').nth(dropped).unwrap_or_default()
}

/// The reverse zones that cover exactly this network: up to 128 for IPv4, and 8 for IPv6.
pub fn reverse_zones(network: IpNet) -> impl Iterator<Item = String> {
    let label_bits = if network.addr().is_ipv4() { 8 } else { 4 };
    let length = network.prefix_len().next_multiple_of(label_bits);
    network.trunc().subnets(length).into_iter().flatten().map(move |subnet| {
        let (labels, suffix): (Vec<String>, _) = match subnet.addr() {
            IpAddr::V4(ip) => (ip.octets().iter().map(u8::to_string).collect(), "in-addr.arpa"),
            IpAddr::V6(ip) => {
                (format!("{:032x}", ip.to_bits()).chars().map(String::from).collect(), "ip6.arpa")
            }
        };
        let labels = labels.iter().take(usize::from(length / label_bits)).rev();
        labels.map(String::as_str).chain([suffix]).collect::<Vec<_>>().join(".")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(search: Option<&str>, names: impl IntoIterator<Item = String>, expected: &str) {
        let domains = link_domains(search, &names.into_iter().collect::<Vec<_>>());
        assert_eq!(domains, expected.split_whitespace().map(str::to_owned).collect());
    }

    #[test]
    fn names_become_routing_domains() {
        let zone = Some("office.internal");
        for (search, names, expected) in [
            (None, "", ""),
            (None, "office.internal", "~office.internal"),
            (zone, "office.internal o.acme.internal", "office.internal ~o.acme.internal"),
            (None, "*.apps.example apps.example a.b.example", "~apps.example ~a.b.example"),
            (zone, ". corp.example", "office.internal ~. ~corp.example"),
        ] {
            check(search, names.split_whitespace().map(str::to_owned), expected);
        }
    }

    #[test]
    fn too_many_names_are_replaced_by_their_ancestors() {
        let names = |count, suffix| (0..count).map(move |n| format!("n{n}{suffix}"));
        let exact: Vec<_> = names(DOMAINS_MAX, ".example").map(|name| format!("~{name}")).collect();
        check(None, names(DOMAINS_MAX, ".example"), &exact.join(" "));
        check(Some("a.internal"), names(DOMAINS_MAX, ".example"), "a.internal ~example");
        let zone = ["a.internal".to_owned()];
        check(None, names(1000, ".corp.example").chain(zone), "~a.internal ~corp.example");
        check(Some("a.internal"), names(1000, ""), "a.internal ~.");
    }

    #[test]
    fn reverse_zones_cover_exactly_the_network() {
        for (network, expected) in [
            ("10.64.0.3/24", "0.64.10.in-addr.arpa"),
            ("10.64.9.3/16", "64.10.in-addr.arpa"),
            ("10.64.3.3/23", "2.64.10.in-addr.arpa 3.64.10.in-addr.arpa"),
            ("10.0.0.3/31", "2.0.0.10.in-addr.arpa 3.0.0.10.in-addr.arpa"),
            ("fd1a::3/16", "a.1.d.f.ip6.arpa"),
            ("fd1b::3/15", "a.1.d.f.ip6.arpa b.1.d.f.ip6.arpa"),
        ] {
            let zones: Vec<_> = reverse_zones(network.parse().unwrap()).collect();
            assert_eq!(zones.join(" "), expected);
        }
    }
}
