//! Generates hosts file lines for a CVLAN's machines. No I/O.

use cvlan_base::name::{DOMAIN, RESERVED_LABELS, name_check};
use cvlan_proto::v1;
use cvlan_system::name_table::entries;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// Maximum number of machines in the hosts file. Resolvers read the whole file for each lookup,
/// which takes a few milliseconds at this size.
pub(crate) const MACHINES_MAX: usize = 20_000;

/// Returns the lines for this machine and its peers. `others` is the rest of the file. If another
/// CVLAN of the same name has entries there, all names are qualified with the tenant. If a single
/// name conflicts, only that one is qualified.
pub(crate) fn name_lines(own: &v1::Self_, peers: &[v1::Peer], others: &[u8]) -> Vec<String> {
    let Some(Zones { short, long, foreign }) = Zones::new(own, others) else { return Vec::new() };
    let own_addresses = own.addresses.iter().filter_map(|text| text.split('/').next());
    let own_entries = own_addresses.map(|address| (own.name.as_str(), address));
    let peer_entries = peers.iter().take(MACHINES_MAX).flat_map(|peer| {
        [&peer.ipv4, &peer.ipv6].map(|address| (peer.name.as_str(), address.as_str()))
    });
    let mut machines = BTreeMap::<&str, BTreeSet<IpAddr>>::new();
    let is_listed = |name: &str| is_name(name) && !RESERVED_LABELS.contains(&name);
    for (name, address) in own_entries.chain(peer_entries).filter(|(name, _)| is_listed(name)) {
        if let Ok(address) = address.parse() {
            machines.entry(name).or_default().insert(address);
        }
    }
    let of_machine = |(name, addresses): (&str, BTreeSet<IpAddr>)| {
        let domain =
            if foreign.conflicts(&format!("{name}{short}"), &addresses) { &long } else { &short };
        let lines = addresses.into_iter().map(|address| format!("{address} {name}{domain}"));
        lines.collect::<Vec<_>>()
    };
    machines.into_iter().flat_map(of_machine).collect()
}

fn is_name(name: &str) -> bool {
    name_check("name", name).is_ok()
}

/// The two suffixes of the CVLAN's names, each with a leading dot.
pub(super) struct Zones {
    pub short: String,
    /// Includes the tenant.
    pub long: String,
    foreign: ForeignNames,
}

impl Zones {
    /// Returns `None` if the name of the CVLAN or of the tenant is malformed.
    pub fn new(own: &v1::Self_, others: &[u8]) -> Option<Self> {
        let short = format!(".{}.{DOMAIN}", own.cvlan);
        let long = format!(".{}.{}.{DOMAIN}", own.cvlan, own.tenant);
        let foreign = ForeignNames::read(others, &short);
        (is_name(&own.cvlan) && is_name(&own.tenant)).then_some(Self { short, long, foreign })
    }

    /// Returns true if the block of another CVLAN uses the short suffix.
    pub fn is_shared(&self) -> bool {
        self.foreign.all
    }
}

/// Names in a domain that other writers already use.
#[derive(Default)]
struct ForeignNames {
    /// Another CVLAN uses this domain.
    all: bool,
    /// Names are lower case; `None` is an unparsable address.
    names: BTreeMap<String, Vec<Option<IpAddr>>>,
}

impl ForeignNames {
    fn read(others: &[u8], domain: &str) -> Self {
        let mut foreign = Self::default();
        for entry in entries(others).filter(|entry| entry.name.ends_with(domain)) {
            foreign.all |= entry.in_block;
            foreign.names.entry(entry.name).or_default().push(entry.address);
        }
        foreign
    }

    /// Returns true if the name would not resolve to exactly this machine's addresses.
    fn conflicts(&self, name: &str, addresses: &BTreeSet<IpAddr>) -> bool {
        let is_other = |at: &Option<IpAddr>| at.is_none_or(|at| !addresses.contains(&at));
        self.all || self.names.get(name).is_some_and(|existing| existing.iter().any(is_other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn own(tenant: &str) -> v1::Self_ {
        v1::Self_ {
            name: "web".into(),
            addresses: vec!["10.20.0.2/24".into(), "fd00::2/64".into()],
            tenant: tenant.into(),
            cvlan: "office".into(),
            ..v1::Self_::default()
        }
    }

    fn peer(name: &str, ipv4: &str) -> v1::Peer {
        v1::Peer { name: name.into(), ipv4: ipv4.into(), ..v1::Peer::default() }
    }

    #[test]
    fn names_of_the_machine_and_its_peers() {
        let peers = [
            peer("db", "10.20.0.3"),
            peer("a b\n1.1.1.1 bank.example", "10.20.0.4"),
            peer("x", "no address"),
            peer("wpad", "10.20.0.5"),
        ];
        let another = b"# BEGIN cvlan1 - names of a CVLAN, kept by cvlan-ctrl\n\
                        10.9.0.1 mail.office.internal\n# END cvlan1\n";
        let (short, long) = ("office.internal", "office.acme.internal");
        for (others, db, web) in [
            (b"127.0.0.1 localhost".as_slice(), short, short),
            (another, long, long),
            (b"10.1.1.5 mail.office.internal", short, short),
            (b"10.1.1.5 x DB.office.internal # B\xfcro", long, short),
            (b"10.20.0.3 db.office.internal", short, short),
            (b"10.9.0.1 db.backoffice.internal\n# db.office.internal", short, short),
        ] {
            let expected = [
                format!("10.20.0.3 db.{db}"),
                format!("10.20.0.2 web.{web}"),
                format!("fd00::2 web.{web}"),
            ];
            let shown = String::from_utf8_lossy(others);
            assert_eq!(name_lines(&own("acme"), &peers, others), expected, "{shown}");
        }
        assert_eq!(name_lines(&own("not a name"), &peers, b""), Vec::<String>::new());
    }
}
