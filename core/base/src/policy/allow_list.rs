//! Access rules for packet filters that know only addresses, and have no deny rules: allows minus denies, as
//! source prefixes × destination prefixes × ports. Everything else is denied.

use crate::policy::access::{Access, Sides};
use crate::policy::port::{Port, Ports};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum size of a list: its source prefixes, and its pairs of destination prefix and port range.
pub const ALLOW_ENTRIES_MAX: usize = 100_000;

/// Addresses that no rule distinguishes.
#[derive(Clone, Debug)]
pub struct AddressClass {
    pub sides: Sides,
    pub prefixes: Vec<IpNet>,
}

/// The aggregated sources for each set of ports that is open at one destination.
pub type SourcesByPorts = Vec<(Ports, Arc<[IpNet]>)>;

/// Evaluates each class of sources once. No set of ports or of sources in the result is empty.
pub fn sources_by_ports(
    access: &Access,
    sources: &[AddressClass],
    destination: &Sides,
) -> SourcesByPorts {
    let mut grouped = BTreeMap::<Ports, Vec<IpNet>>::new();
    for source in sources.iter().filter(|source| !source.prefixes.is_empty()) {
        let ports = access.open_ports(&source.sides, destination);
        if !ports.is_empty() {
            grouped.entry(ports).or_default().extend(&source.prefixes);
        }
    }
    grouped.into_iter().map(|(ports, all)| (ports, IpNet::aggregate(&all).into())).collect()
}

/// Allows new connections to these ports, and ping. Both lists may mix IPv4 and IPv6.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AllowRule {
    pub sources: Arc<[IpNet]>,
    pub destinations: Vec<IpNet>,
    pub ports: Ports,
}

impl AllowRule {
    fn entry_count(&self) -> usize {
        let others = usize::from(self.ports.contains(Port::Other));
        let ranges = self.ports.tcp().len() + self.ports.udp().len() + others;
        self.sources.len() + self.destinations.len() * ranges
    }
}

/// The default denies everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowList {
    pub rules: Vec<AllowRule>,
    /// Rules beyond [`ALLOW_ENTRIES_MAX`] are missing, so the list allows less than the policy.
    pub is_truncated: bool,
    /// When the next access rule expires, in milliseconds since 1970. The list is stale from then on.
    pub expires_ms: Option<u64>,
}

impl AllowList {
    /// Keeps the first rules, up to [`ALLOW_ENTRIES_MAX`].
    pub fn bounded(rules: impl Iterator<Item = AllowRule>, expires_ms: Option<u64>) -> Self {
        let mut list = Self { expires_ms, ..Self::default() };
        let mut entry_count = 0;
        for rule in rules {
            entry_count += rule.entry_count();
            if entry_count > ALLOW_ENTRIES_MAX {
                list.is_truncated = true;
                break;
            }
            list.rules.push(rule);
        }
        list
    }
}
