//! The kernel's ARP and NDP caches.

use super::interfaces::interface_index;
use super::netlink::{Netlink, family};
use netlink_packet_core::NLM_F_CREATE;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use std::net::IpAddr;
use std::time::Duration;

/// The kernel reports ages in units of `USER_HZ`.
const TICK: Duration = Duration::from_millis(10);

/// The MAC address of a host on this interface, as confirmed within `age_max`. If the kernel lacks that, this starts its
/// resolution and returns `None`.
pub fn resolve_neighbour(interface: &str, host: IpAddr, age_max: Duration) -> Option<String> {
    let netlink = Netlink::open().ok()?;
    let index = interface_index(interface)?;
    let destination = NeighbourAttribute::Destination(match host {
        IpAddr::V4(host) => NeighbourAddress::Inet(host),
        IpAddr::V6(host) => NeighbourAddress::Inet6(host),
    });
    let mut request = NeighbourMessage::default();
    request.header.family = family(host.is_ipv6());

    let entries = netlink.dump(Message::GetNeighbour(request.clone())).ok()?;
    let entry = entries.iter().find_map(|entry| match entry {
        Message::NewNeighbour(entry) if entry.header.ifindex == index => {
            entry.attributes.contains(&destination).then_some(entry)
        }
        _ => None,
    });
    let mac = entry.and_then(|entry| entry.attributes.iter().find_map(mac_text));
    if mac.is_some() && entry.is_some_and(|entry| !is_older(entry, age_max)) {
        return mac;
    }

    // These need CAP_NET_ADMIN. Without it, the next packet for the host resolves it.
    request.header.ifindex = index;
    request.attributes.push(destination);
    if mac.is_some() {
        let _ = netlink.change(Message::DelNeighbour(request.clone()), 0);
    }
    request.header.flags = NeighbourFlags::Use;
    let _ = netlink.change(Message::NewNeighbour(request), NLM_F_CREATE);
    None
}

/// A static entry belongs to the administrator, and does not age.
fn is_older(entry: &NeighbourMessage, age_max: Duration) -> bool {
    let is_old = |attribute: &NeighbourAttribute| matches!(attribute, NeighbourAttribute::CacheInfo(ages) if TICK * ages.confirmed > age_max);
    ![NeighbourState::Permanent, NeighbourState::Noarp].contains(&entry.header.state)
        && entry.attributes.iter().any(is_old)
}

/// The kernel reports the address only for a valid entry.
fn mac_text(attribute: &NeighbourAttribute) -> Option<String> {
    let NeighbourAttribute::LinkLocalAddress(bytes) = attribute else { return None };
    let is_set = bytes.iter().any(|byte| *byte != 0);
    is_set.then(|| Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(":"))
}
