//! The kernel's ARP and NDP caches.

use super::interfaces::interface_index;
use super::netlink::{Netlink, family};
use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

/// The kernel reports ages in units of `USER_HZ`.
const TICK: Duration = Duration::from_millis(10);
/// Time for neighbours to answer. The kernel repeats its request after a second.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Maximum number of neighbours that are asked at once. By default the kernel holds 1,024 of each family.
const ASKED_MAX: usize = 512;

/// The MAC address of a host on this interface, as confirmed within `age_max`. If the kernel lacks that, this starts its
/// resolution and returns `None`.
pub fn resolve_neighbour(interface: &str, host: IpAddr, age_max: Duration) -> Option<String> {
    let netlink = Netlink::open().ok()?;
    let index = interface_index(interface)?;
    let entry = read_entries(&netlink, index).remove(&host);
    let entry = entry.as_ref();
    let mac = entry.and_then(|entry| entry.attributes.iter().find_map(mac_text));
    if mac.is_some() && entry.is_some_and(|entry| !is_older(entry, age_max)) {
        return mac;
    }

    // These need CAP_NET_ADMIN. Without it, the next packet for the host resolves it.
    if mac.is_some() {
        let _ = netlink.change(Message::DelNeighbour(request(index, host)), 0);
    }
    start_resolution(&netlink, index, host);
    None
}

/// Asks the known neighbours in this network and these `others` now, and returns those that answer.
pub async fn confirm_neighbours(
    interface: &str,
    network: IpNet,
    others: BTreeSet<IpAddr>,
) -> BTreeSet<IpAddr> {
    let (Ok(netlink), Some(index)) = (Netlink::open(), interface_index(interface)) else {
        return BTreeSet::new();
    };
    let entries = read_entries(&netlink, index);
    let is_resolved =
        |entry: &NeighbourMessage| entry.attributes.iter().any(|it| mac_text(it).is_some());
    // An IPv6 router is known by its link-local address.
    let is_member = |host: &IpAddr, entry: &NeighbourMessage| {
        network.contains(host)
            || network.addr().is_ipv6() && entry.header.flags.contains(NeighbourFlags::Router)
    };
    let known = entries.iter().filter(|(host, entry)| is_resolved(entry) && is_member(host, entry));
    let asked = Vec::from_iter(known.map(|(host, _)| *host).chain(others).take(ASKED_MAX));
    for host in &asked {
        match entries.get(host) {
            Some(entry) if is_static(entry) => {}
            // The kernel would trust this entry for up to 45 seconds.
            Some(entry) if is_resolved(entry) => {
                let mut request = request(index, *host);
                request.header.state = NeighbourState::Probe;
                request.header.flags = entry.header.flags & NeighbourFlags::Router;
                let _ = netlink.change(Message::NewNeighbour(request), NLM_F_REPLACE);
            }
            _ => start_resolution(&netlink, index, *host),
        }
    }

    tokio::time::sleep(CONFIRM_TIMEOUT).await;
    let mut entries = read_entries(&netlink, index);
    entries.retain(|_, entry| entry.header.state == NeighbourState::Reachable);
    asked.into_iter().filter(|host| entries.contains_key(host)).collect()
}

fn read_entries(netlink: &Netlink, index: u32) -> BTreeMap<IpAddr, NeighbourMessage> {
    let host = |attribute: &NeighbourAttribute| match attribute {
        NeighbourAttribute::Destination(NeighbourAddress::Inet(host)) => Some((*host).into()),
        NeighbourAttribute::Destination(NeighbourAddress::Inet6(host)) => Some((*host).into()),
        _ => None,
    };
    let entries = netlink.dump(Message::GetNeighbour(NeighbourMessage::default()));
    let entries = entries.into_iter().flatten().filter_map(|entry| match entry {
        Message::NewNeighbour(entry) if entry.header.ifindex == index => {
            Some((entry.attributes.iter().find_map(host)?, entry))
        }
        _ => None,
    });
    entries.collect()
}

fn request(index: u32, host: IpAddr) -> NeighbourMessage {
    let mut request = NeighbourMessage::default();
    (request.header.family, request.header.ifindex) = (family(host.is_ipv6()), index);
    request.attributes.push(NeighbourAttribute::Destination(match host {
        IpAddr::V4(host) => NeighbourAddress::Inet(host),
        IpAddr::V6(host) => NeighbourAddress::Inet6(host),
    }));
    request
}

fn start_resolution(netlink: &Netlink, index: u32, host: IpAddr) {
    let mut request = request(index, host);
    request.header.flags = NeighbourFlags::Use;
    let _ = netlink.change(Message::NewNeighbour(request), NLM_F_CREATE);
}

/// A static entry belongs to the administrator or to a routing daemon, and does not age.
fn is_static(entry: &NeighbourMessage) -> bool {
    [NeighbourState::Permanent, NeighbourState::NoArp].contains(&entry.header.state)
}

fn is_older(entry: &NeighbourMessage, age_max: Duration) -> bool {
    let is_old = |attribute: &NeighbourAttribute| matches!(attribute, NeighbourAttribute::CacheInfo(ages) if TICK * ages.confirmed > age_max);
    !is_static(entry) && entry.attributes.iter().any(is_old)
}

/// The kernel reports the address only for a valid entry.
fn mac_text(attribute: &NeighbourAttribute) -> Option<String> {
    let NeighbourAttribute::LinkLayerAddress(bytes) = attribute else { return None };
    let is_set = bytes.iter().any(|byte| *byte != 0);
    is_set.then(|| Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).join(":"))
}
