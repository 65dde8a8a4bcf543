//! The prefixes of a CVLAN's routes, with longest-prefix matching. No I/O.

use crate::packet::Translator;
use cvlan_base::net::translation::PrefixMap;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// What a machine does with the packets of a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrefixAction {
    /// Sends them to the peer that is its router.
    Route,
    /// Returns an error to the sender. They never fall back to a less specific route.
    Reject,
    /// Sends them on its local network, because it is a router of the prefix.
    Local,
}

/// The routing table of a CVLAN, as one machine or gateway uses it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixTable {
    actions: BTreeMap<IpNet, PrefixAction>,
    /// The prefix lengths in use, each with `is_ipv6`.
    lengths: BTreeSet<(bool, u8)>,
    pub(crate) translator: Option<Arc<Translator>>,
    /// The machine's addresses outside the CVLAN.
    host_addresses: BTreeSet<IpAddr>,
    /// Its CVLAN addresses, with their ranges.
    ranges: Vec<IpNet>,
}

impl PrefixTable {
    /// Adds the subnets that this machine translates, each mapped from its published prefix to its local one.
    pub fn with_translations(self, to_local: Vec<PrefixMap>) -> Self {
        Self {
            translator: (!to_local.is_empty()).then(|| Arc::new(Translator::new(to_local))),
            ..self
        }
    }

    /// Adds the machine's addresses. The CVLAN's ranges count as routed: a packet may be waiting for a peer that is about to join.
    pub(crate) fn add_addresses(&mut self, ranges: &[IpNet], host: impl Iterator<Item = IpAddr>) {
        self.extend(ranges.iter().map(|own| (*own, PrefixAction::Route)));
        self.host_addresses.extend(host.filter(|it| ranges.iter().all(|own| own.addr() != *it)));
        self.ranges = ranges.to_vec();
    }

    /// Returns true if a connection between these addresses may exist outside the tunnel.
    pub(crate) fn may_be_outside(&self, local: IpAddr, remote: IpAddr) -> bool {
        self.host_addresses.contains(&local) && !self.ranges.iter().any(|it| it.contains(&remote))
    }

    /// The length and action of the longest prefix that contains the address.
    pub fn longest_match(&self, address: IpAddr) -> Option<(u8, PrefixAction)> {
        self.match_from(address, 0)
    }

    /// Returns true if a prefix longer than `length` contains the address.
    pub fn has_longer_match(&self, address: IpAddr, length: u8) -> bool {
        self.match_from(address, length.saturating_add(1)).is_some()
    }

    fn match_from(&self, address: IpAddr, shortest: u8) -> Option<(u8, PrefixAction)> {
        let is_ipv6 = address.is_ipv6();
        let lengths = self.lengths.range((is_ipv6, shortest)..=(is_ipv6, u8::MAX));
        lengths.rev().find_map(|(_, length)| {
            Some((*length, *self.actions.get(&IpNet::new(address, *length).ok()?.trunc())?))
        })
    }

    /// The prefixes with this action.
    pub(crate) fn with_action(&self, action: PrefixAction) -> impl Iterator<Item = IpNet> {
        self.actions.iter().filter(move |(_, has)| **has == action).map(|(prefix, _)| *prefix)
    }
}

impl Extend<(IpNet, PrefixAction)> for PrefixTable {
    fn extend<I: IntoIterator<Item = (IpNet, PrefixAction)>>(&mut self, entries: I) {
        for (prefix, action) in entries {
            self.lengths.insert((prefix.addr().is_ipv6(), prefix.prefix_len()));
            self.actions.insert(prefix.trunc(), action);
        }
    }
}

/// If two entries have the same prefix, the later one wins.
impl FromIterator<(IpNet, PrefixAction)> for PrefixTable {
    fn from_iter<I: IntoIterator<Item = (IpNet, PrefixAction)>>(entries: I) -> Self {
        let mut table = Self::default();
        table.extend(entries);
        table
    }
}
