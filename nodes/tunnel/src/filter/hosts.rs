//! Maps the addresses of a packet to the rules that apply to them.

use super::FastMap;
use crate::PublicKey;
use cvlan_base::id::NodeId;
use cvlan_base::policy::access::{Access, Class, Sides};
use cvlan_base::policy::external::ExternalSides;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// A machine, as rules see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FilterMember {
    pub node: NodeId,
    /// Identifies the peer for packets from the subnets behind it.
    pub public_key: PublicKey,
    pub addresses: Vec<IpAddr>,
    /// Encoded as the controller sent them.
    pub labels: Vec<u8>,
}

/// The endpoints that a filter knows.
pub(super) struct Hosts {
    /// This machine; `None` for a gateway, which forwards the packets of others.
    own: Option<(FilterMember, Sides)>,
    classes: Vec<Sides>,
    addresses: FastMap<IpAddr, usize>,
    keys: FastMap<PublicKey, (NodeId, usize)>,
    /// `None` if each external address has the rules of its router.
    externals: Option<ExternalSides>,
}

impl Hosts {
    /// If two members have the same address, the later one wins.
    pub fn new<'m>(
        access: &Access,
        own: Option<&FilterMember>,
        members: impl IntoIterator<Item = &'m FilterMember>,
    ) -> Self {
        let mut externals = ExternalSides::new(access);
        let mut class = |member: &FilterMember| {
            let class = access.class(member.node, &member.addresses, &member.labels);
            if let Some(externals) = &mut externals {
                externals.add_node(access, member.node, &class);
            }
            class
        };
        let own = own.map(|own| (own.clone(), access.sides(&class(own))));
        let (mut class_indexes, mut classes) = (BTreeMap::<Class, usize>::new(), Vec::new());
        let (mut addresses, mut keys) = (FastMap::default(), FastMap::default());
        for member in members {
            let index = *class_indexes.entry(class(member)).or_insert_with_key(|class| {
                classes.push(access.sides(class));
                classes.len() - 1
            });
            addresses.extend(member.addresses.iter().map(|address| (*address, index)));
            keys.insert(member.public_key, (member.node, index));
        }
        Self { own, classes, addresses, keys, externals }
    }

    /// An address on this side of the tunnel: this machine, or a host behind it.
    pub fn local(&self, ip: IpAddr) -> Option<&Sides> {
        let (own, sides) = self.own.as_ref()?;
        match &self.externals {
            // The public address of an exit node reaches its own ports, so it is not the internet.
            Some(externals) if !own.addresses.contains(&ip) && !externals.is_host(ip) => {
                externals.local(ip, own.node)
            }
            _ => Some(sides),
        }
    }

    /// Returns true if the machine at `member` may open some port of some internet address behind this machine.
    pub fn reaches_internet(&self, access: &Access, member: IpAddr) -> bool {
        let (Some((own, sides)), Some(from)) = (&self.own, self.remote(member, None)) else {
            return false;
        };
        let is_open = |to| access.allowing_rule(from, to).is_some();
        match &self.externals {
            Some(externals) => externals.internet(own.node).any(is_open),
            None => is_open(sides),
        }
    }

    pub fn retain_users(&self, access: &Access, route: IpNet, members: &mut Vec<IpAddr>) {
        if route.prefix_len() == 0 {
            return members.retain(|it| self.reaches_internet(access, *it));
        }
        let edges = access.addresses.iter().flat_map(|it| &it.ranges).map(|(first, _)| *first);
        let edges = edges.filter(|it| route.contains(it)).chain([route.network()]);
        let parts = BTreeSet::from_iter(edges.filter_map(|it| self.local(it)));
        let is_user = |from| parts.iter().any(|to| access.allowing_rule(from, to).is_some());
        let by_class = Vec::from_iter(self.classes.iter().map(is_user));
        members.retain(|it| self.addresses.get(it).and_then(|at| by_class.get(*at)) == Some(&true));
    }

    /// An address on the other side: a machine, or a host behind `peer`.
    pub fn remote(&self, ip: IpAddr, peer: Option<&PublicKey>) -> Option<&Sides> {
        if let Some(index) = self.addresses.get(&ip) {
            return self.classes.get(*index);
        }
        let (router, index) = self.keys.get(peer?)?;
        match &self.externals {
            Some(externals) => externals.remote(ip, *router),
            None => self.classes.get(*index),
        }
    }

    /// An address of a packet that a gateway forwards. `peer` finds the peer that routes an
    /// external address.
    pub fn forwarded(
        &self,
        ip: IpAddr,
        peer: impl FnOnce(IpAddr) -> Option<PublicKey>,
    ) -> Option<&Sides> {
        self.remote(ip, None).or_else(|| self.remote(ip, Some(&peer(ip)?)))
    }
}

#[cfg(test)]
mod tests;
