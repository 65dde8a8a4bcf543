//! Reads what the previous daemon has left on a device, so that the first plan removes the parts that it lacks.
//!
//! The tunnel's own tables need no reading, because each plan replaces their content. The addresses and routes of other
//! programs stay: the daemon's addresses have the flag `noprefixroute`, and its routes have the protocol `kernel`.

use super::netlink::{LOCAL, MAIN, Netlink, network_read, route_destination};
use crate::routing::RoutingPlan;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use netlink_packet_route::route::{RouteAttribute, RouteProtocol, RouteType};
use std::io;

pub(super) fn read(netlink: &Netlink, device: u32) -> io::Result<RoutingPlan> {
    let mut plan = RoutingPlan::default();
    // The kernel adds the routes of these prefixes itself.
    let mut foreign_prefixes = Vec::new();
    for reply in netlink.dump(Message::GetAddress(AddressMessage::default()))? {
        let Message::NewAddress(found) = reply else { continue };
        let Some(address) = network_read(&found).filter(|_| found.header.index == device) else {
            continue;
        };
        let is_own = |attribute: &AddressAttribute| match attribute {
            AddressAttribute::Flags(flags) => flags.contains(AddressFlags::NoPrefixRoute),
            _ => false,
        };
        match found.attributes.iter().any(is_own) {
            true => plan.addresses.push(address),
            false => foreign_prefixes.push(address.trunc()),
        }
    }

    // An address is yielded unless it has its local route.
    plan.yielded = plan.addresses.iter().map(|address| address.addr()).collect();
    netlink.visit_routes(|route| {
        let is_own = route.header.protocol == RouteProtocol::Kernel
            && route.attributes.contains(&RouteAttribute::Oif(device));
        match (route_destination(route).filter(|_| is_own), route.header.kind) {
            (Some((LOCAL, host)), RouteType::Local) => _ = plan.yielded.remove(&host.addr()),
            (Some((MAIN, range)), _) if route.header.tos != 0 => _ = plan.reserved.insert(range),
            (Some((MAIN, range)), _) if !foreign_prefixes.contains(&range) => {
                plan.ranges.push(range)
            }
            _ => {}
        }
    })?;
    Ok(plan)
}
