//! Decides the addresses of a CVLAN's nodes after a change of its ranges.
//!
//! A node keeps an address that the new range can assign. Otherwise it keeps its offset in the range, so 10.64.0.7 becomes
//! 100.64.0.7, or else gets the next free address.

use super::range_choice::Ranges;
use crate::machine::Context;
use crate::net::address::{address_at, to_number};
use crate::nouns::node::address::Pools;
use crate::rejection::Rejection;
use crate::state::{CvlanState, Node, Reached, TenantState};
use cvlan_proto::v1;
use ipnet::IpNet;
use std::net::IpAddr;

/// Maximum number of addresses that one command changes. Their events have to fit into one log entry.
pub const RENUMBERED_MAX: usize = 10_000;

/// `target` is the CVLAN with its new ranges, and without nodes. No two nodes share an address after any of the events.
pub(super) fn renumber(
    tenant: &TenantState,
    ctx: &Context,
    before: Ranges,
    target: &CvlanState,
) -> Result<Vec<v1::NodeAddressChanged>, Rejection> {
    let after = Ranges::of(&target.record);
    let mut nodes = Vec::from_iter(tenant.nodes_in(target).map(|node| &**node));
    nodes.sort_by_key(|node| node.ipv4);
    let mut pools = Pools::new(tenant, target, ctx);
    let families = [
        (Some(IpNet::V4(before.ipv4)), Some(IpNet::V4(after.ipv4))),
        (before.ipv6.map(IpNet::V6), after.ipv6.map(IpNet::V6)),
    ];

    let mut events = Vec::new();
    let event = |node: &Node, address| v1::NodeAddressChanged { node_id: node.id.text(), address };
    for (old, new) in families {
        match (old, new) {
            (None, None) => {}
            (Some(old), Some(new)) if new.contains(&old) => {}
            (Some(_), None) => events.extend(nodes.iter().map(|node| event(node, String::new()))),
            (_, Some(new)) => {
                let oldest = target.record.ipv4_ranges().next().map(IpNet::V4);
                let gateway = address_at(oldest.filter(|it| new.contains(it)).unwrap_or(new), 1);
                let family = Family { old, new, gateway, ipv4: before.ipv4.into() };
                let moves = family.moves(&nodes, &mut pools, ctx)?;
                events.extend(moves.into_iter().map(|(node, to)| event(node, to.to_string())));
            }
        }
    }
    if events.len() > RENUMBERED_MAX {
        let detail = format!(
            "this would change {} addresses, and the maximum is {RENUMBERED_MAX}; change one family at a time, or widen the range instead",
            events.len()
        );
        return Err(Rejection::invalid("changes_count", detail));
    }
    Ok(events)
}

/// The change of one address family.
struct Family {
    old: Option<IpNet>,
    new: IpNet,
    /// The address of a gateway that has to move.
    gateway: IpAddr,
    /// A node's first IPv6 address has the offset of its address in this range.
    ipv4: IpNet,
}

impl Family {
    fn moves<'n>(
        &self,
        nodes: &[&'n Node],
        pools: &mut Pools<'_>,
        ctx: &Context,
    ) -> Result<Vec<(&'n Node, IpAddr)>, Rejection> {
        let current = |node: &Node| node.address_in_family_of(self.new.addr());
        let (gateways, mut moving): (Vec<&Node>, Vec<&Node>) =
            nodes.iter().partition(|node| node.reached == Reached::AsGateway);
        let mut keeps = |node: &Node| current(node).is_some_and(|it| pools.remove(ctx, it));
        let gateway = gateways.first().copied().filter(|node| {
            !keeps(node) && !current(node).is_some_and(|address| self.new.contains(&address))
        });
        moving.retain(|node| !keeps(node));

        let mut moves = Vec::new();
        moving.retain(|node| {
            let from = self.old.zip(current(node)).unwrap_or((self.ipv4, node.ipv4.into()));
            let address = address_at(self.new, to_number(from.1) - to_number(from.0.network()));
            let is_free = pools.remove_free(ctx, address);
            moves.extend(is_free.then_some((*node, address)));
            !is_free
        });
        for node in moving {
            let address = pools.allocate_in(ctx, self.new).ok_or_else(|| self.too_small(nodes))?;
            moves.push((node, address));
        }
        // Another node may have had this address until now.
        moves.extend(gateway.map(|node| (node, self.gateway)));
        Ok(moves)
    }

    fn too_small(&self, nodes: &[&Node]) -> Rejection {
        let detail =
            format!("{} is too small for {} nodes; choose a larger range", self.new, nodes.len());
        Rejection::conflict("addresses_exhausted", detail)
    }
}
