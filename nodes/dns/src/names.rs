//! Looks names up in the network map. No I/O.
//!
//! The order is: a node's name, an exact record, the closest wildcard (RFC 4592), NXDOMAIN inside
//! the CVLAN's zones, the longest split DNS domain. Reverse lookups in the CVLAN's ranges are
//! answered too, because no other server knows private addresses (RFC 6303).
//!
//! In the tenant's public zone, records answer only A and AAAA. ACME clients need its public SOA, NS and TXT records.

use cvlan_base::name::RESERVED_LABELS;
use cvlan_link::network_map::{MapName, NetworkMap};
use domain::base::iana::Rtype;
use ipnet::IpNet;
use std::iter::successors;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use uuid::Uuid;

/// The split DNS domain that covers all names.
pub(crate) const ROOT: &str = ".";
/// Firefox does not enable DNS over HTTPS by default if this name does not exist.
pub const DOH_CANARY: &str = "use-application-dns.net";

/// RFC 6761, section 6.3.
pub(crate) const LOCALHOST: &str = "localhost";

/// The result of a lookup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The name belongs to another domain.
    OtherDomain,
    /// The name does not exist, or the client may not see its nodes.
    NxDomain,
    /// The addresses of a node or a record. An empty non-terminal has none.
    Addresses(Vec<IpAddr>),
    /// The name of the node with the queried address.
    Ptr(String),
    /// The name is in a split DNS domain.
    Split { domain: String, servers: Vec<IpAddr> },
}

/// The names that one client sees. All names are in lower case and have no trailing dot.
pub(crate) struct View<'a> {
    map: &'a NetworkMap,
    zones: Vec<String>,
    /// Returns true if the node with this address does not exist for the client.
    is_hidden: &'a dyn Fn(IpAddr) -> bool,
}

impl<'a> View<'a> {
    pub fn new(map: &'a NetworkMap, is_hidden: &'a dyn Fn(IpAddr) -> bool) -> Self {
        Self { map, zones: map.zones(), is_hidden }
    }

    /// Looks up a single label as a node or an exact record of the zone.
    pub fn find_short(&self, label: &str) -> Option<Lookup> {
        let zone = self.zones.first().filter(|_| !label.contains('.') && label != LOCALHOST)?;
        let record = || Some(self.targets(self.map.record(&format!("{label}.{zone}"))?));
        let addresses = self.node(label).or_else(record)?;
        (!addresses.is_empty()).then_some(Lookup::Addresses(addresses))
    }

    /// Looks up an absolute name.
    pub fn find(&self, name: &str, qtype: Rtype) -> Lookup {
        if is_public_question(self.map, name, qtype) {
            return self.find_domain(name);
        }
        if let Some(found) = parse_reverse_name(name).and_then(|network| self.find_reverse(network))
        {
            return found;
        }
        // Both zones match if the CVLAN has the name of its tenant.
        let in_zone: Vec<String> =
            self.zones.iter().filter_map(|it| self.rename(name, it)).collect();
        if let Some(most_specific) = in_zone.last() {
            let exact = in_zone.iter().find_map(|name| self.find_in_zone(name));
            return exact.or_else(|| self.find_wildcard(most_specific)).unwrap_or(Lookup::NxDomain);
        }
        // Outside the zones, an empty non-terminal has its records at another server.
        let found = match self.map.record(name) {
            Some(record) => Some(self.find_record(record)),
            None if self.map.has_records_below(name) => None,
            None => self.find_wildcard(name),
        };
        found.unwrap_or_else(|| self.find_domain(name))
    }

    /// Returns true if only the map has this name's addresses, so that a recursive resolver finds them nowhere else.
    pub fn is_own(&self, name: &str) -> bool {
        let public_zone = self.map.own().and_then(|own| own.public_zone.as_ref());
        let is_zone = |name| self.zones.iter().chain(public_zone).any(|zone| zone == name);
        name == DOH_CANARY
            || suffixes(name).any(is_zone)
            || parse_reverse_name(name).is_some_and(|it| self.find_reverse(it).is_some())
    }

    /// Moves a name from `zone` to the first zone, in which records are stored.
    fn rename(&self, name: &str, zone: &str) -> Option<String> {
        let prefix = name.strip_suffix(zone).filter(|it| it.is_empty() || it.ends_with('.'))?;
        Some(format!("{prefix}{}", self.zones.first()?))
    }

    /// Returns `None` if nothing exists at or below this name of the first zone.
    fn find_in_zone(&self, name: &str) -> Option<Lookup> {
        if let Some(addresses) = self.node_named(name) {
            return Some(Lookup::Addresses(addresses));
        }
        let is_non_terminal = || self.is_apex(name) || self.map.has_records_below(name);
        match self.map.record(name).map(|record| self.find_record(record)) {
            None | Some(Lookup::NxDomain) if is_non_terminal() => {
                Some(Lookup::Addresses(Vec::new()))
            }
            found => found,
        }
    }

    /// Only the wildcard at the closest encloser matches (RFC 4592, section 3.3.1).
    fn find_wildcard(&self, name: &str) -> Option<Lookup> {
        let exists = |name: &&str| {
            self.is_apex(name)
                || self.map.has_records_below(name)
                || self.map.record(name).is_some()
                || self.node_named(name).is_some()
        };
        let closest_encloser = suffixes(name).skip(1).find(exists)?;
        Some(self.find_record(self.map.record(&format!("*.{closest_encloser}"))?))
    }

    /// Looks up the split DNS domain of a name, even if a record hides it.
    pub fn find_domain(&self, name: &str) -> Lookup {
        if name == DOH_CANARY && !self.zones.is_empty() {
            return Lookup::NxDomain;
        }
        match suffixes(name).chain([ROOT]).find_map(|suffix| self.map.domain(suffix)) {
            Some(row) => Lookup::Split { domain: row.name.clone(), servers: row.servers.clone() },
            None => Lookup::OtherDomain,
        }
    }

    fn find_record(&self, record: &MapName) -> Lookup {
        let addresses = self.targets(record);
        // NXDOMAIN would deny the names below it (RFC 8020).
        let exists = !addresses.is_empty() || self.map.has_records_below(&record.name);
        if exists { Lookup::Addresses(addresses) } else { Lookup::NxDomain }
    }

    /// The addresses of a record's visible targets. Offline nodes count only if it has no others.
    fn targets(&self, record: &MapName) -> Vec<IpAddr> {
        let nodes = |is_offline: bool| {
            let ids =
                record.nodes.iter().filter(move |id| record.offline.contains(id) == is_offline);
            ids.filter_map(|id| self.node_with_id(id)).flatten()
        };
        let online: Vec<IpAddr> = nodes(false).chain(record.addresses.iter().copied()).collect();
        if online.is_empty() { nodes(true).collect() } else { online }
    }

    fn is_apex(&self, name: &str) -> bool {
        self.zones.first().is_some_and(|zone| zone == name)
    }

    fn node_named(&self, name: &str) -> Option<Vec<IpAddr>> {
        let (label, _) = name.split_once('.').filter(|(_, parent)| self.is_apex(parent))?;
        self.node(label)
    }

    fn node(&self, label: &str) -> Option<Vec<IpAddr>> {
        let addresses = self.map.resolve_name(label).filter(|_| !RESERVED_LABELS.contains(&label));
        addresses.filter(|addresses| self.is_visible(addresses))
    }

    fn node_with_id(&self, id: &Uuid) -> Option<Vec<IpAddr>> {
        if let Some(peer) = self.map.peer(id) {
            return self.is_visible(&peer.addresses).then(|| peer.addresses.clone());
        }
        let is_own = self.map.own()?.node_id.parse::<Uuid>().is_ok_and(|own| own == *id);
        is_own.then(|| self.map.own_addresses().iter().map(IpNet::addr).collect())
    }

    fn is_visible(&self, addresses: &[IpAddr]) -> bool {
        !addresses.first().is_some_and(|address| (self.is_hidden)(*address))
    }

    /// Returns `None` outside the CVLAN's ranges. A partial reverse name is an empty non-terminal.
    fn find_reverse(&self, network: IpNet) -> Option<Lookup> {
        let ranges = self.map.own_addresses();
        let range = ranges.iter().find(|range| range.contains(&network))?;
        if network.prefix_len() < network.max_prefix_len() {
            return Some(Lookup::Addresses(Vec::new()));
        }
        // Clients look up the name of their DNS server.
        let is_server = self.map.dns_addresses().contains(&network.addr());
        let address = if is_server { range.addr() } else { network.addr() };
        let node = self.map.resolve_address(address).filter(|_| self.is_visible(&[address]));
        let name = node.zip(self.zones.first()).map(|(node, zone)| format!("{node}.{zone}"));
        Some(name.map_or(Lookup::NxDomain, Lookup::Ptr))
    }
}

/// Returns true if the controllers answer this question in public DNS, so that no record may hide their answer.
pub(crate) fn is_public_question(map: &NetworkMap, name: &str, qtype: Rtype) -> bool {
    let zone = map.own().and_then(|own| own.public_zone.as_deref());
    ![Rtype::A, Rtype::AAAA].contains(&qtype)
        && zone.is_some_and(|zone| suffixes(name).any(|suffix| suffix == zone))
}

/// The name and its ancestors, longest first, without the root.
fn suffixes(name: &str) -> impl Iterator<Item = &str> {
    successors(Some(name), |name| Some(name.split_once('.')?.1))
}

/// Parses a reverse lookup name into the network it denotes (RFC 1035, section 3.5; RFC 3596,
/// section 2.5).
pub(crate) fn parse_reverse_name(name: &str) -> Option<IpNet> {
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

    fn find(map: &NetworkMap, name: &str) -> Lookup {
        View::new(map, &|_| false).find(name, Rtype::A)
    }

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
