//! The kernel's ARP and NDP caches.

use super::interfaces::interface_index;
use super::netlink::{Netlink, family};
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage,
};
use std::net::IpAddr;

/// The MAC address of a host on this interface. If the kernel lacks it, this starts its resolution and returns `None`.
pub fn resolve_neighbour(interface: &str, host: IpAddr) -> Option<String> {
    let netlink = Netlink::open().ok()?;
    let index = interface_index(interface)?;
    let destination = NeighbourAttribute::Destination(match host {
        IpAddr::V4(host) => NeighbourAddress::Inet(host),
        IpAddr::V6(host) => NeighbourAddress::Inet6(host),
    });
    let mut request = NeighbourMessage::default();
    request.header.family = family(host.is_ipv6());

    let entries = netlink.dump(Message::GetNeighbour(request.clone())).ok()?;
    let mac = entries.iter().find_map(|entry| match entry {
        Message::NewNeighbour(entry)
            if entry.header.ifindex == index && entry.attributes.contains(&destination) =>
        {
            entry.attributes.iter().find_map(mac_text)
        }
        _ => None,
    });
    if mac.is_none() {
        request.header.ifindex = index;
        request.header.flags = NeighbourFlags::Use;
        request.attributes.push(destination);
        // This needs CAP_NET_ADMIN. Without it, the next packet for the host resolves it.
        let _ = netlink.change(Message::NewNeighbour(request), NLM_F_CREATE);
    }
    mac
}

/// The kernel reports the address only for a valid entry.
fn mac_text(attribute: &NeighbourAttribute) -> Option<String> {
    let NeighbourAttribute::LinkLocalAddress(bytes) = attribute else { return None };
    let is_set = bytes.iter().any(|byte| *byte != 0);
    is_set.then(|| Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(":"))
}
