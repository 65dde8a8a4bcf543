//! Generates hosts file lines for custom records. No I/O.
//!
//! The file can express neither wildcards nor a choice among targets, so only DNS has those.

use super::machine_names::Zones;
use cvlan_link::network_map::{MapName, MapPeer};
use cvlan_proto::v1;
use cvlan_system::name_table::{entries, is_hosts_name};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use uuid::Uuid;

/// The part of the local state that decides the lines.
pub(super) struct Records<'a> {
    pub own: &'a v1::Self_,
    pub peers: &'a [v1::Peer],
    pub rows: &'a [v1::Name],
    /// The host names of controllers, relays and the proxy. A record must not redirect them.
    pub control_names: &'a [String],
}

impl Records<'_> {
    /// Returns the lines of the exact records with one visible target. `others` is the rest of the
    /// file, and keeps its names.
    pub fn lines(&self, others: &[u8]) -> Vec<String> {
        let rows = self.rows.iter().filter_map(MapName::parse);
        let records: Vec<MapName> =
            rows.filter(|row| !row.is_domain() && !row.name.starts_with('*')).collect();
        let Some(zones) = Zones::new(self.own, others).filter(|_| !records.is_empty()) else {
            return Vec::new();
        };
        let nodes = self.nodes();
        let node_names: BTreeSet<&str> = nodes.values().map(|(name, _)| name.as_str()).collect();
        let foreign: BTreeSet<String> = entries(others).map(|entry| entry.name).collect();
        let mut lines = BTreeMap::new();
        for record in &records {
            let label = record.name.strip_suffix(&zones.short);
            let name = match label {
                Some(label) if node_names.contains(label) => continue,
                Some(label) if zones.is_shared() || foreign.contains(&record.name) => {
                    format!("{label}{}", zones.long)
                }
                _ => record.name.clone(),
            };
            let visible = record.nodes.iter().filter_map(|id| Some(nodes.get(id)?.1.clone()));
            let mut targets = visible.chain(record.addresses.iter().map(|address| vec![*address]));
            if let (Some(addresses), None) = (targets.next(), targets.next())
                && is_hosts_name(&name)
                && !foreign.contains(&name)
                && !self.is_control_name(&name)
            {
                lines.entry(name).or_insert(addresses);
            }
        }
        let of_record = |(name, addresses): (String, Vec<IpAddr>)| {
            addresses.into_iter().map(move |address| format!("{address} {name}"))
        };
        lines.into_iter().flat_map(of_record).collect()
    }

    fn is_control_name(&self, name: &str) -> bool {
        self.control_names.iter().any(|it| it.trim_end_matches('.').eq_ignore_ascii_case(name))
    }

    /// The name and the addresses of this machine and of each peer.
    fn nodes(&self) -> BTreeMap<Uuid, (String, Vec<IpAddr>)> {
        let peers = self.peers.iter().map(MapPeer::from);
        let mut nodes: BTreeMap<_, _> = peers.map(|it| (it.id, (it.name, it.addresses))).collect();
        let addresses = self.own.addresses.iter().filter_map(|text| text.parse::<IpNet>().ok());
        let own = (self.own.name.clone(), addresses.map(|network| network.addr()).collect());
        nodes.insert(self.own.node_id.parse().unwrap_or_default(), own);
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(n: u128) -> String {
        Uuid::from_u128(n).to_string()
    }

    /// Node 1 is this machine, 2 is its peer, and 3 is hidden.
    fn lines(name: &str, nodes: &[u128], addresses: &[&str], others: &str) -> String {
        let own = v1::Self_ {
            node_id: id(1),
            name: "web".into(),
            addresses: vec!["10.0.0.1/24".into(), "fd00::1/64".into()],
            tenant: "acme".into(),
            cvlan: "lab".into(),
            ..v1::Self_::default()
        };
        let peer = v1::Peer {
            node_id: id(2),
            name: "db".into(),
            ipv4: "10.0.0.2".into(),
            ..Default::default()
        };
        let record = v1::Name {
            id: id(9),
            name: name.into(),
            nodes: nodes.iter().copied().map(id).collect(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
            ..v1::Name::default()
        };
        let domain = v1::Name { servers: vec!["10.0.0.53".into()], ..record.clone() };
        let control_names = &["VPN.corp.test.".to_owned()];
        let records = Records { own: &own, peers: &[peer], rows: &[domain, record], control_names };
        records.lines(others.as_bytes()).join(", ")
    }

    #[test]
    fn exact_records_with_one_visible_target_have_lines() {
        for (name, nodes, addresses, expected) in [
            ("wiki.lab.internal", &[2][..], &[][..], "10.0.0.2 wiki.lab.internal"),
            ("a.corp.test", &[1], &[], "10.0.0.1 a.corp.test, fd00::1 a.corp.test"),
            ("a.corp.test", &[2, 3], &[], "10.0.0.2 a.corp.test"),
            ("a.corp.test", &[], &["192.0.2.7"], "192.0.2.7 a.corp.test"),
            ("a.corp.test", &[3], &[], ""),
            ("a.corp.test", &[1, 2], &[], ""),
            ("a.corp.test", &[2], &["192.0.2.7"], ""),
            ("*.corp.test", &[2], &[], ""),
            ("vpn.corp.test", &[2], &[], ""),
            ("web.lab.internal", &[2], &[], ""),
            ("localhost", &[2], &[], ""),
            ("a.test\n192.0.2.9 bank.test", &[2], &[], ""),
        ] {
            assert_eq!(lines(name, nodes, addresses, ""), expected, "{name} {nodes:?}");
        }
    }

    #[test]
    fn other_lines_of_the_file_keep_their_names() {
        let another = "# BEGIN cvlan1 - names of a CVLAN, kept by cvlan-ctrl\n\
                       10.9.0.1 mail.lab.internal\n# END cvlan1\n";
        for (name, others, expected) in [
            ("a.corp.test", "192.0.2.1 A.corp.test", ""),
            ("a.corp.test", "192.0.2.1 b.corp.test", "10.0.0.2 a.corp.test"),
            ("wiki.lab.internal", "192.0.2.1 wiki.lab.internal", "10.0.0.2 wiki.lab.acme.internal"),
            ("wiki.lab.internal", another, "10.0.0.2 wiki.lab.acme.internal"),
        ] {
            assert_eq!(lines(name, &[2], &[], others), expected, "{others}");
        }
    }
}
