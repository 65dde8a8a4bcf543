//! The approved routes of one CVLAN, as access rules see them: prefixes, their routers, and the exit nodes.

use crate::id::{CvlanId, NodeId, Seq};
use crate::net::internet::is_on_internet;
use crate::state::TenantState;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The routers of one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrefixRouters {
    /// The router that forwards the packets; `None` if all are disabled.
    pub active: Option<NodeId>,
    /// All routers with an approved route, oldest route first, including offline and disabled ones.
    pub all: Vec<NodeId>,
}

/// The routing table of one CVLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub cvlan: CvlanId,
    /// The prefixes of approved routes, without default routes.
    pub prefixes: BTreeMap<IpNet, PrefixRouters>,
    /// The default routes of enabled exit nodes.
    pub exits: Vec<(IpNet, NodeId)>,
    lengths: BTreeSet<u8>,
}

impl Topology {
    /// Collects the routes of a CVLAN.
    pub fn of(tenant: &TenantState, cvlan: CvlanId) -> Self {
        let mut topology = Self { cvlan, ..Self::default() };
        let index = tenant.route_prefixes.range((cvlan, IpNet::V4(Default::default()), Seq(0))..);
        let ids = index.take_while(|((owner, ..), _)| *owner == cvlan).map(|(_, id)| id);
        for route in
            ids.filter_map(|id| tenant.routes.get(id)).filter(|route| !route.awaits_approval)
        {
            let is_active = tenant.route_machines.get(&(route.via, route.id)) == Some(&true);
            if route.is_network() {
                let routers = topology.prefixes.entry(route.prefix).or_default();
                routers.all.push(route.via);
                routers.active = routers.active.or(is_active.then_some(route.via));
                topology.lengths.insert(route.prefix.prefix_len());
            } else if is_active {
                topology.exits.push((route.prefix, route.via));
            }
        }
        topology
    }

    /// The longest prefix that contains the address, with its routers.
    pub fn longest_match(&self, address: IpAddr) -> Option<(&IpNet, &PrefixRouters)> {
        self.lengths.iter().rev().find_map(|length| {
            self.prefixes.get_key_value(&IpNet::new(address, *length).ok()?.trunc())
        })
    }

    /// Whether the selector `internet` matches the external address.
    pub fn is_internet(&self, address: IpAddr) -> bool {
        self.longest_match(address).is_none() && is_on_internet(address)
    }

    /// The nodes that can forward packets to an external address: its active router, or each exit
    /// node of its family.
    pub fn carriers(&self, address: IpAddr) -> Vec<NodeId> {
        if let Some((_, routers)) = self.longest_match(address) {
            return routers.active.into_iter().collect();
        }
        let exits = self.exits.iter().filter(|(default, _)| default.contains(&address));
        if is_on_internet(address) { exits.map(|(_, exit)| *exit).collect() } else { Vec::new() }
    }
}
