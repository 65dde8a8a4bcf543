//! Resolves the names of a CVLAN's machines, as `cvlan-ctrl` writes them to hosts files:
//! `MACHINE.CVLAN.internal` and `MACHINE.CVLAN.TENANT.internal`. It also serves reverse lookups,
//! because no other server knows private addresses (RFC 6303).

use cvlan_core::net::address::dns_ipv4;
use cvlan_link::network_map::NetworkMap;
use ipnet::IpNet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The name belongs to another domain.
    OtherDomain,
    /// The name is in this CVLAN's domain, but no such machine exists.
    NxDomain,
    /// The addresses of a machine. The domain itself has none.
    Addresses(Vec<IpAddr>),
    /// The name of the machine with the queried address.
    Ptr(String),
}

/// Like [`find`], but a machine with a hidden address does not exist.
pub(super) fn find_visible(
    map: &NetworkMap,
    name: &str,
    is_hidden: impl Fn(IpAddr) -> bool,
) -> Lookup {
    let found = find(map, name);
    let address = match &found {
        Lookup::Addresses(addresses) => addresses.first().copied(),
        Lookup::Ptr(_) => parse_reverse_name(name).map(|network| network.addr()),
        Lookup::OtherDomain | Lookup::NxDomain => None,
    };
    if address.is_some_and(is_hidden) { Lookup::NxDomain } else { found }
}

/// Looks up a name, which must be in lower case and have no trailing dot.
fn find(map: &NetworkMap, name: &str) -> Lookup {
    if let Some(network) = parse_reverse_name(name) {
        return find_reverse(map, network);
    }
    let mut found = Lookup::OtherDomain;
    for zone in map.zones() {
        let Some(rest) = name.strip_suffix(zone.as_str()) else { continue };
        if rest.is_empty() {
            return Lookup::Addresses(Vec::new());
        }
        let Some(machine) = rest.strip_suffix('.') else { continue };
        if let Some(addresses) = map.resolve_name(machine) {
            return Lookup::Addresses(addresses);
        }
        found = Lookup::NxDomain;
    }
    found
}

/// A partial reverse name is an empty non-terminal.
fn find_reverse(map: &NetworkMap, network: IpNet) -> Lookup {
    let ranges = map.own_addresses();
    if !ranges.iter().any(|range| range.contains(&network)) {
        return Lookup::OtherDomain;
    }
    if network.prefix_len() < network.max_prefix_len() {
        return Lookup::Addresses(Vec::new());
    }
    // Devices look up the name of their DNS server.
    let is_server = |range: &&IpNet| match range {
        IpNet::V4(range) => network.addr() == dns_ipv4(*range),
        IpNet::V6(_) => false,
    };
    let address = ranges.iter().find(is_server).unwrap_or(&network).addr();
    match map.resolve_address(address).zip(map.zones().first()) {
        Some((name, zone)) => Lookup::Ptr(format!("{name}.{zone}")),
        None => Lookup::NxDomain,
    }
}

/// Parses a reverse lookup name into the network it denotes (RFC 1035, section 3.5; RFC 3596,
/// section 2.5).
fn parse_reverse_name(name: &str) -> Option<IpNet> {
    let (labels, radix, bits, count) = match name.strip_suffix(".in-addr.arpa") {
        Some(labels) => (labels, 10, 8, 4),
        None => (name.strip_suffix(".ip6.arpa")?, 16, 4, 32),
    };
    let (mut address, mut length) = (0_u128, 0);
    for label in labels.rsplit('.') {
        let part = u128::from_str_radix(label, radix).ok().filter(|part| part >> bits == 0)?;
        length += 1;
        address |= part << (bits * (count.max(length) - length));
    }
    let prefix = u8::try_from(length * bits).ok().filter(|_| length <= count)?;
    let address = match radix {
        10 => Ipv4Addr::from(u32::try_from(address).ok()?).into(),
        _ => Ipv6Addr::from(address).into(),
    };
    IpNet::new(address, prefix).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_link::network_map::SharedMap;
    use cvlan_proto::v1;
    use uuid::Uuid;

    fn own(cvlan: &str) -> v1::Self_ {
        v1::Self_ {
            node_id: Uuid::from_u128(1).to_string(),
            name: "gateway".into(),
            addresses: vec!["10.9.0.1/24".into(), "fd09::1/64".into()],
            tenant: "acme".into(),
            cvlan: cvlan.into(),
            ..v1::Self_::default()
        }
    }

    fn peer(node: u128, name: &str, ipv4: &str) -> v1::Peer {
        let (node_id, name) = (Uuid::from_u128(node).to_string(), name.into());
        v1::Peer { node_id, name, ipv4: ipv4.into(), ..v1::Peer::default() }
    }

    fn check(names: &SharedMap, name: &str, wanted: Option<&[&str]>) {
        let wanted = match wanted {
            Some(all) => Lookup::Addresses(all.iter().map(|ip| ip.parse().unwrap()).collect()),
            None => Lookup::NxDomain,
        };
        assert_eq!(find(&names.read(), name), wanted, "{name}");
    }

    #[test]
    fn names_match_the_hosts_file() {
        let names = SharedMap::default();
        assert_eq!(find(&names.read(), "db.office.internal"), Lookup::OtherDomain);
        names.apply_full(Some(&own("office")), &[peer(2, "db", "10.9.0.2")]);
        check(&names, "db.office.internal", Some(&["10.9.0.2"]));
        check(&names, "db.office.acme.internal", Some(&["10.9.0.2"]));
        check(&names, "gateway.office.internal", Some(&["10.9.0.1", "fd09::1"]));
        check(&names, "office.internal", Some(&[]));
        check(&names, "web.office.internal", None);
        check(&names, "a.db.office.internal", None);
        for name in ["db.backoffice.internal", "db.lab.internal", "internal", "example.com", ""] {
            assert_eq!(find(&names.read(), name), Lookup::OtherDomain, "{name}");
        }
    }

    #[test]
    fn reverse_lookups_return_names() {
        let names = SharedMap::default();
        names.apply_full(
            Some(&own("office")),
            &[v1::Peer { ipv6: "fd09::2".into(), ..peer(2, "db", "10.9.0.2") }],
        );
        let nibbles = |last: char| format!("{last}{}.9.0.d.f.ip6.arpa", ".0".repeat(27));
        let named = |name: &str| Lookup::Ptr(format!("{name}.office.internal"));
        for (name, wanted) in [
            ("2.0.9.10.in-addr.arpa", named("db")),
            ("1.0.9.10.in-addr.arpa", named("gateway")),
            ("254.0.9.10.in-addr.arpa", named("gateway")),
            (&nibbles('2'), named("db")),
            ("3.0.9.10.in-addr.arpa", Lookup::NxDomain),
            (&nibbles('3'), Lookup::NxDomain),
            ("0.9.10.in-addr.arpa", Lookup::Addresses(Vec::new())),
            ("9.10.in-addr.arpa", Lookup::OtherDomain),
            ("2.1.9.10.in-addr.arpa", Lookup::OtherDomain),
            ("256.0.9.10.in-addr.arpa", Lookup::OtherDomain),
            ("1.2.0.9.10.in-addr.arpa", Lookup::OtherDomain),
            ("in-addr.arpa", Lookup::OtherDomain),
        ] {
            assert_eq!(find(&names.read(), name), wanted, "{name}");
        }
        names.apply_delta(None, &[peer(2, "web", "10.9.0.3")], &[]);
        assert_eq!(find(&names.read(), "2.0.9.10.in-addr.arpa"), Lookup::NxDomain);
        assert_eq!(find(&names.read(), "3.0.9.10.in-addr.arpa"), named("web"));
    }

    #[test]
    fn changes_move_names_between_machines() {
        let names = SharedMap::default();
        names.apply_full(
            Some(&own("office")),
            &[peer(2, "db", "10.9.0.2"), peer(3, "web", "10.9.0.3")],
        );
        names.apply_delta(None, &[peer(3, "db", "10.9.0.3"), peer(2, "old", "10.9.0.2")], &[]);
        check(&names, "db.office.internal", Some(&["10.9.0.3"]));
        check(&names, "old.office.internal", Some(&["10.9.0.2"]));
        check(&names, "web.office.internal", None);
        names.apply_delta(Some(&own("lab")), &[], &[Uuid::from_u128(2)]);
        check(&names, "db.lab.internal", Some(&["10.9.0.3"]));
        check(&names, "old.lab.internal", None);
        assert_eq!(find(&names.read(), "db.office.internal"), Lookup::OtherDomain);
    }

    #[test]
    fn a_cvlan_may_have_the_name_of_its_tenant() {
        let names = SharedMap::default();
        names.apply_full(Some(&own("acme")), &[peer(2, "db", "10.9.0.2")]);
        check(&names, "db.acme.internal", Some(&["10.9.0.2"]));
        check(&names, "db.acme.acme.internal", Some(&["10.9.0.2"]));
    }
}
