//! Classifies external addresses: those behind subnet routers, gateways and exit nodes.
//!
//! ```text
//!  routes, `subnet:` prefixes ─► address ranges, cut at every edge ─► External ─► Sides
//! ```
//! Controllers and agents use the same table, so visibility and packet filters agree.

use crate::id::NodeId;
use crate::net::internet::non_internet_ranges;
use crate::policy::access::{Access, Class, INTERNET_TERM, Label, Sides, label, unpack_labels};
use cvlan_proto::v1;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Values of `AccessPrefix.route`. Agents treat an unknown value as [`NO_ROUTER`].
pub const LOCAL_ROUTER: &str = "local";
/// Another node is the active router.
pub const REMOTE_ROUTER: &str = "remote";
/// No node forwards to the prefix.
pub const NO_ROUTER: &str = "none";

/// How packets reach an external address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Path {
    /// Through an exit node.
    Internet,
    /// Through the node that has this table.
    Local,
    /// Through another subnet router.
    Remote,
}

/// External addresses that no rule distinguishes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct External {
    pub path: Path,
    /// Of the `subnet:` and `internet` selectors that match.
    labels: BTreeSet<Label>,
    /// The labels of each router, the active router first.
    routers: Vec<Vec<u8>>,
}

impl External {
    /// The rules that match these addresses. `exit` is the class of the exit node whose selectors
    /// they inherit.
    pub fn sides(&self, access: &Access, exit: &Class) -> Sides {
        let labels = || self.labels.iter().copied();
        let mut classes =
            self.routers.iter().map(|own| Class::of(labels().chain(unpack_labels(own))));
        let active = classes.next().unwrap_or_else(|| Class::of(labels().chain(exit.labels())));
        let mut sides = access.sides(&active);
        classes.for_each(|standby| access.add_denies(&mut sides, &standby));
        sides
    }
}

/// The table's data for one prefix.
#[derive(Default)]
struct Entry<'t> {
    labels: Vec<Label>,
    route: Option<&'t v1::AccessPrefix>,
    is_non_internet: bool,
}

/// The whole address space, in ranges.
#[derive(Debug, Default)]
pub struct AddressTable {
    /// The first address of each range, sorted, with its index in `externals`; `None` if nothing forwards to it.
    pub ranges: Vec<(IpAddr, Option<usize>)>,
    pub externals: Vec<External>,
    exits: BTreeSet<NodeId>,
    is_separate: bool,
    /// The addresses of this machine's network interfaces.
    pub host_addresses: BTreeSet<IpAddr>,
}

impl AddressTable {
    /// Reads everything but the rules.
    pub fn read(subnets: &v1::AccessSubnets) -> Self {
        let entries = entries(&subnets.prefixes);
        let edges = entries.keys().flat_map(|net| [Some(net.network()), address_after(net)]);
        let edges: BTreeSet<IpAddr> = edges.flatten().collect();
        let mut table = Self {
            exits: subnets.exits.iter().map(|id| NodeId::of(id)).collect(),
            is_separate: subnets.separate,
            ..Self::default()
        };
        let (mut pending, mut indexes) = (entries.iter().peekable(), BTreeMap::new());
        // The prefixes that contain the edge, shortest first.
        let mut containing: Vec<(&IpNet, &Entry<'_>)> = Vec::new();
        for edge in edges {
            containing.retain(|(net, _)| net.contains(&edge));
            while let Some(entry) = pending.next_if(|(net, _)| net.network() == edge) {
                containing.push(entry);
            }
            let index = external_in(&containing).map(|external| {
                *indexes.entry(external).or_insert_with_key(|external: &External| {
                    table.externals.push(external.clone());
                    table.externals.len() - 1
                })
            });
            table.ranges.push((edge, index));
        }
        table
    }

    /// The ranges that a router or an exit node can forward to, each with its first address and its prefixes.
    pub fn forwarded_ranges(&self) -> impl Iterator<Item = (IpAddr, Vec<IpNet>, &External)> {
        let ends = self.ranges.iter().skip(1).map(|(next, _)| Some(*next)).chain([None]);
        self.ranges.iter().zip(ends).filter_map(|((first, index), end)| {
            let external = self.externals.get((*index)?)?;
            Some((*first, prefixes_before(*first, end), external))
        })
    }

    fn find(&self, address: IpAddr) -> Option<(usize, Path)> {
        let after = self.ranges.partition_point(|(first, _)| *first <= address);
        let index = self.ranges.get(after.checked_sub(1)?)?.1?;
        Some((index, self.externals.get(index)?.path))
    }

    /// The class that internet addresses inherit from an exit node.
    pub fn inherited_class(&self, exit: Class) -> Class {
        if self.is_separate { Class::default() } else { exit }
    }
}

fn entries(prefixes: &[v1::AccessPrefix]) -> BTreeMap<IpNet, Entry<'_>> {
    let everything = [IpNet::V4(Ipv4Net::default()), IpNet::V6(Ipv6Net::default())];
    let mut entries = BTreeMap::from(everything.map(|net| (net, Entry::default())));
    for net in non_internet_ranges() {
        entries.entry(net).or_default().is_non_internet = true;
    }
    for prefix in prefixes {
        let Ok(net) = prefix.prefix.parse::<IpNet>() else { continue };
        let entry = entries.entry(net.trunc()).or_default();
        entry.labels.extend(unpack_labels(&prefix.labels));
        if !prefix.route.is_empty() {
            entry.route = Some(prefix);
        }
    }
    entries
}

fn address_after(net: &IpNet) -> Option<IpAddr> {
    match net.broadcast() {
        IpAddr::V4(last) => u32::from(last).checked_add(1).map(|next| IpAddr::V4(next.into())),
        IpAddr::V6(last) => u128::from(last).checked_add(1).map(|next| IpAddr::V6(next.into())),
    }
}

/// Covers the addresses from `first` until just before `end`, or else until the last of its family.
fn prefixes_before(first: IpAddr, end: Option<IpAddr>) -> Vec<IpNet> {
    let widest_at = |start: IpAddr| {
        let fits =
            |net: &IpNet| net.network() == start && end.is_none_or(|end| !net.contains(&end));
        std::iter::successors(Some(IpNet::from(start)), IpNet::supernet).take_while(fits).last()
    };
    std::iter::successors(widest_at(first), |net| widest_at(address_after(net)?)).collect()
}

/// Every `subnet:` prefix counts, but only the longest route.
fn external_in(containing: &[(&IpNet, &Entry<'_>)]) -> Option<External> {
    let entries = || containing.iter().map(|(_, entry)| *entry);
    let mut labels: BTreeSet<Label> = entries().flat_map(|entry| &entry.labels).copied().collect();
    let Some(route) = entries().rev().find_map(|entry| entry.route) else {
        labels.insert(label(INTERNET_TERM));
        let internet = External { path: Path::Internet, labels, routers: Vec::new() };
        return entries().all(|entry| !entry.is_non_internet).then_some(internet);
    };
    let path = match route.route.as_str() {
        LOCAL_ROUTER => Path::Local,
        REMOTE_ROUTER => Path::Remote,
        _ => return None,
    };
    Some(External { path, labels, routers: route.routers.clone() })
}

/// The rules that match each external address, for one packet filter.
#[derive(Debug)]
pub struct ExternalSides {
    table: Arc<AddressTable>,
    /// For addresses behind subnet routers, by the index of their [`External`].
    routed: BTreeMap<usize, Sides>,
    /// The same for the internet, once for each class of exit nodes.
    internet: Vec<BTreeMap<usize, Sides>>,
    /// Indexes of `internet`.
    exits: BTreeMap<NodeId, usize>,
}

impl ExternalSides {
    /// Returns `None` if the rules treat each external address as its router. Add the nodes with [`Self::add_node`].
    pub fn new(access: &Access) -> Option<Self> {
        let table = access.addresses.clone()?;
        let routed = sides_of(&table, access, false, &Class::default());
        Some(Self { table, routed, internet: Vec::new(), exits: BTreeMap::new() })
    }

    /// Adds this machine or a peer. Only exit nodes matter.
    pub fn add_node(&mut self, access: &Access, node: NodeId, class: &Class) {
        if !self.table.exits.contains(&node) {
            return;
        }
        if !self.table.is_separate || self.internet.is_empty() {
            let class = self.table.inherited_class(class.clone());
            self.internet.push(sides_of(&self.table, access, true, &class));
        }
        self.exits.insert(node, self.internet.len() - 1);
    }

    /// Whether the address belongs to an interface of this machine, and to no route.
    pub fn is_host(&self, address: IpAddr) -> bool {
        self.table.host_addresses.contains(&address)
            && self.table.find(address).is_none_or(|(_, path)| path == Path::Internet)
    }

    /// An address behind this machine, which is `own`. Returns `None` if the machine does not
    /// forward to it.
    pub fn local(&self, address: IpAddr, own: NodeId) -> Option<&Sides> {
        self.behind(address, own, Path::Local)
    }

    /// An address that the tunnel reaches through `peer`.
    pub fn remote(&self, address: IpAddr, peer: NodeId) -> Option<&Sides> {
        self.behind(address, peer, Path::Remote)
    }

    /// The parts of the internet behind an exit node that the rules distinguish.
    pub fn internet(&self, exit: NodeId) -> impl Iterator<Item = &Sides> {
        let parts = self.exits.get(&exit).and_then(|index| self.internet.get(*index));
        parts.into_iter().flat_map(BTreeMap::values)
    }

    fn behind(&self, address: IpAddr, carrier: NodeId, wanted: Path) -> Option<&Sides> {
        match self.table.find(address)? {
            (index, Path::Internet) => self.internet.get(*self.exits.get(&carrier)?)?.get(&index),
            (index, path) => self.routed.get(&index).filter(|_| path == wanted),
        }
    }
}

fn sides_of(
    table: &AddressTable,
    access: &Access,
    is_internet: bool,
    exit: &Class,
) -> BTreeMap<usize, Sides> {
    let externals = table.externals.iter().enumerate();
    let wanted = externals.filter(|(_, external)| (external.path == Path::Internet) == is_internet);
    wanted.map(|(index, external)| (index, external.sides(access, exit))).collect()
}
