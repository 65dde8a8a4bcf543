//! Reads the routes that the operator's rules select for forwarded packets, outside the main table.

use super::netlink::{LOCAL, MAIN, Netlink, family, output_interface};
use ipnet::IpNet;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteProtocol, RouteType,
};
use netlink_packet_route::rule::{RuleAttribute, RuleMessage};
use rustix::net::netdevice::index_to_name;
use rustix::net::{AddressFamily, SocketType, socket};
use std::collections::BTreeSet;
use std::io;

/// The interfaces to which such routes send packets for `network` that arrive on `ifname` from these `ranges`.
pub fn policy_egress(
    network: &IpNet,
    ifname: &str,
    ranges: &[IpNet],
) -> io::Result<BTreeSet<String>> {
    let (netlink, ipv6) = (Netlink::open()?, network.addr().is_ipv6());
    let rules = netlink.dump_rules(ipv6)?;
    let tables = rules.iter().filter_map(|rule| selected_table(rule, ifname, ranges));
    let mut devices = BTreeSet::new();
    for table in BTreeSet::from_iter(tables) {
        let mut request = RouteMessage::default();
        request.header.address_family = family(ipv6);
        request.attributes.push(RouteAttribute::Table(table));
        // A rule may name a table that does not exist.
        for reply in netlink.dump(Message::GetRoute(request)).unwrap_or_default() {
            let Message::NewRoute(route) = reply else { continue };
            if route.attributes.contains(&RouteAttribute::Table(table)) && covers(&route, network) {
                devices.extend(route.attributes.iter().flat_map(route_devices));
            }
        }
    }

    let socket = socket(AddressFamily::INET, SocketType::DGRAM, None)?;
    let names = devices.into_iter().filter_map(|device| index_to_name(&socket, device).ok());
    Ok(names.filter(|name| name != ifname).collect())
}

/// Returns `None` for a tunnel's own rules, and for those that cannot match. A firewall may set any mark.
fn selected_table(rule: &RuleMessage, ifname: &str, ranges: &[IpNet]) -> Option<u32> {
    let mut table = None;
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::Table(id) => table = Some(*id),
            RuleAttribute::Protocol(RouteProtocol::Kernel) | RuleAttribute::OifName(_) => {
                return None;
            }
            RuleAttribute::IifName(name) if name != ifname => return None,
            RuleAttribute::Source(address) => {
                let sources = IpNet::new(*address, rule.header.src_len).ok()?;
                ranges.iter().find(|range| sources.contains(&range.trunc()))?;
            }
            _ => {}
        }
    }
    table.filter(|table| ![MAIN, LOCAL].contains(table))
}

/// VPNs split a default route into two halves.
fn covers(route: &RouteMessage, network: &IpNet) -> bool {
    let length = route.header.destination_prefix_length;
    let contains = |attribute: &RouteAttribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(ip)) => {
            IpNet::new((*ip).into(), length).is_ok_and(|it| it.contains(network))
        }
        RouteAttribute::Destination(RouteAddress::Inet6(ip)) => {
            IpNet::new((*ip).into(), length).is_ok_and(|it| it.contains(network))
        }
        _ => false,
    };
    route.header.kind == RouteType::Unicast
        && (length <= 1 || route.attributes.iter().any(contains))
}

fn route_devices(attribute: &RouteAttribute) -> Vec<u32> {
    match attribute {
        RouteAttribute::MultiPath(hops) => hops.iter().map(|hop| hop.interface_index).collect(),
        other => Vec::from_iter(output_interface(other)),
    }
}
