//! The input filter of every interface by which packets reach VPP: the operator's interfaces, and
//! the gateways' WireGuard interfaces.
//!
//! ```text
//!  gateways ─► Exposure ─┐
//!  VPP ──────► Underlay ─┴─► rules ─► Lists ─► our list, [the counters of sites], the operator's lists
//! ```
//! Our list only denies, so the operator's own lists still decide about everything else.

mod lists;
mod rules;
#[cfg(test)]
mod tests;
mod underlay;

use cvlan_vpp_plan::{Attachment, Indexes, Number, Parts, Site};
use ipnet::IpNet;
pub(super) use lists::Lists;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
pub(super) use underlay::Underlay;
use vpp_api_client::acl::{AclAction, AclRule};
use vpp_api_client::{Client, Error, Prefix};

/// What the gateways open to unencrypted packets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Exposure {
    /// The ranges that VPP's main table routes into a CVLAN, each with the sources that it accepts.
    ranges: BTreeMap<IpNet, BTreeSet<IpNet>>,
    /// The sites that may use IKE.
    sites: BTreeMap<(Number, Ipv4Addr), Site>,
    /// VPP listens for IKE on all its addresses once it has a site.
    listens_for_ike: bool,
    /// The addresses of VPP in each CVLAN.
    addresses: BTreeMap<Number, BTreeSet<IpAddr>>,
}

impl Exposure {
    pub fn of<'a>(gateways: impl IntoIterator<Item = (&'a Number, &'a Parts)>) -> Self {
        let mut exposure = Self::default();
        for (&number, parts) in gateways {
            let source_check = parts.acls.get(&Attachment::LAN).into_iter();
            let entries = source_check.flat_map(|acls| acls.input.iter());
            let permits = entries.filter(|entry| entry.is_permit == AclAction::Permit);
            let sources: BTreeSet<IpNet> = permits.map(|entry| network(entry.src_prefix)).collect();
            let ranges = parts.ranges.keys().map(|range| (network(*range), sources.clone()));
            exposure.ranges.extend(ranges);

            let sites = parts.sites.iter().map(|(remote, site)| ((number, *remote), site.clone()));
            exposure.sites.extend(sites);

            let interface = parts.interface.iter().flat_map(|interface| &interface.addresses);
            let own = interface.chain(parts.loopbacks.values().flatten().flatten());
            exposure.addresses.insert(number, own.map(|prefix| prefix.address).collect());
        }
        exposure.listens_for_ike = !exposure.sites.is_empty();
        exposure
    }

    /// The exposure while VPP changes to `next`. A site is shut out until its tunnel is complete,
    /// because strongSwan stops connecting after a failed authentication.
    pub fn during_change_to(mut self, next: Self) -> Self {
        self.sites.retain(|key, site| next.sites.get(key) == Some(site));
        self.listens_for_ike |= next.listens_for_ike;
        for (range, sources) in next.ranges {
            self.ranges.entry(range).or_default().extend(sources);
        }
        self
    }
}

/// The filters of one VPP.
#[derive(Default)]
pub(super) struct Entrances {
    /// `None` if VPP lacks the ACL plugin. It then has neither sites nor routes into a CVLAN.
    pub lists: Option<Lists>,
    /// As of the last call of [`Self::filter`].
    pub underlay: Underlay,
    /// The entries that count the packets of connected sites.
    pub counters: Vec<AclRule>,
}

impl Entrances {
    /// Reads the operator's interfaces, and brings all filters up to date.
    pub async fn filter(
        &mut self,
        vpp: &Client,
        indexes: &Indexes,
        exposure: &Exposure,
    ) -> Result<(), Error> {
        let Some(lists) = &mut self.lists else { return Ok(()) };
        self.underlay = Underlay::read(vpp, indexes, exposure).await?;

        let mut filters = BTreeMap::new();
        for &interface in self.underlay.interfaces.keys() {
            let denies = rules::for_operator_interface(interface, &self.underlay, exposure);
            let counts_sites = exposure.listens_for_ike;
            if !denies.is_empty() || counts_sites {
                filters.insert(interface, lists::Filter { denies, counts_sites });
            }
        }
        for &interface in self.underlay.other_tables.keys() {
            let denies = rules::for_ike(&self.underlay, exposure);
            if !denies.is_empty() {
                filters.entry(interface).or_insert(lists::Filter { denies, counts_sites: false });
            }
        }
        for (&number, &interface) in &indexes.interfaces {
            let denies = rules::for_wireguard(number, &self.underlay, exposure);
            filters.insert(interface, lists::Filter { denies, counts_sites: false });
        }
        lists.converge(vpp, &filters, &self.counters).await
    }
}

fn network(prefix: Prefix) -> IpNet {
    IpNet::new(prefix.address, prefix.len).unwrap_or(prefix.address.into())
}
