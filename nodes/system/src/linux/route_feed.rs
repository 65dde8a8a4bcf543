//! Reads the routes of all tables, and their changes without a delay.

use super::interfaces::is_tunnel;
use super::netlink::{Netlink, output_interface};
use super::watch::{ADDRESSES, ROUTES, subscribe};
use ipnet::{IpNet, Ipv6Net};
use netlink_packet_core::{NetlinkMessage, NetlinkPayload};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage as Message;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteMessage, RouteNextHop, RouteNextHopAttribute, RouteProtocol,
    RouteType, RouteVia,
};
use rustix::io::Errno;
use rustix::net::netdevice::index_to_name;
use rustix::net::{RecvFlags, recv};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;

/// A longer notification counts as a change.
const NOTIFICATION_BYTES_MAX: usize = 512;
const LOOPBACK_INDEX: u32 = 1;

/// A route or reject route in any table of the kernel.
#[derive(Clone, Copy)]
pub(crate) struct FeedRoute {
    pub prefix: IpNet,
    pub next_hop: Option<IpAddr>,
    /// It is on-link, or leads into another VPN.
    pub is_attached: bool,
    pub(super) interface: u32,
    pub(super) table: u32,
    pub(super) protocol: RouteProtocol,
    /// It applies only to packets with a certain TOS or source address.
    pub(super) is_conditional: bool,
}

/// Omits the routes into the machine's own tunnel. Open a new feed after each change.
#[derive(Debug)]
pub(crate) struct RouteFeed {
    notifications: OwnedFd,
    ifname: String,
    /// Whether each interface is a tunnel, by its index; `None` if its routes are omitted.
    tunnels: BTreeMap<u32, Option<bool>>,
}

impl RouteFeed {
    pub fn open(ifname: &str) -> io::Result<Self> {
        let notifications = subscribe(ADDRESSES | ROUTES)?;
        Ok(Self { notifications, ifname: ifname.to_owned(), tunnels: BTreeMap::new() })
    }

    pub fn visit_routes(&mut self, mut visit: impl FnMut(&FeedRoute)) -> io::Result<()> {
        Netlink::open()?.visit_routes(|route| self.parse(route).iter().for_each(&mut visit))
    }

    /// Returns true if an interface, an address or a relevant route may have changed since [`Self::open`]. Never blocks.
    pub fn has_changed(&mut self, is_relevant: impl Fn(&FeedRoute) -> bool) -> bool {
        let mut buffer = [0; NOTIFICATION_BYTES_MAX];
        loop {
            let bytes = match recv(&self.notifications, &mut buffer[..], RecvFlags::DONTWAIT) {
                Ok((length, _)) => buffer.get(..length).unwrap_or_default(),
                Err(error) => return error != Errno::AGAIN,
            };
            let Ok(NetlinkPayload::InnerMessage(
                Message::NewRoute(route) | Message::DelRoute(route),
            )) = NetlinkMessage::deserialize(bytes).map(|it| it.payload)
            else {
                return true;
            };
            if self.parse(&route).iter().any(&is_relevant) {
                return true;
            }
        }
    }

    /// `None` for a reject route.
    pub(super) fn interface_name(&self, route: &FeedRoute) -> Option<String> {
        let index = Some(route.interface).filter(|index| *index != LOOPBACK_INDEX)?;
        index_to_name(&self.notifications, index).ok()
    }

    /// Returns a route for each next hop.
    fn parse(&mut self, route: &RouteMessage) -> Vec<FeedRoute> {
        use RouteType::{BlackHole, Prohibit, Unicast, Unreachable};
        if ![Unicast, BlackHole, Prohibit, Unreachable].contains(&route.header.kind) {
            return Vec::new();
        }
        let interface = route.attributes.iter().find_map(output_interface);
        let gateway = route.attributes.iter().find_map(next_hop);
        let mut hops = vec![(interface.unwrap_or(LOOPBACK_INDEX), gateway)];
        // The kernel omits the destination of a default route.
        let mut prefix = match route.header.address_family {
            AddressFamily::Inet6 => Ipv6Net::default().into(),
            _ => IpNet::default(),
        };
        let mut table = u32::from(route.header.table);
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Table(table) if super::dns_rules::is_capture_table(*table) => {
                    return Vec::new();
                }
                RouteAttribute::Table(id) => table = *id,
                RouteAttribute::Destination(address) => {
                    let length = route.header.destination_prefix_length;
                    prefix =
                        ip(address).and_then(|it| IpNet::new(it, length).ok()).unwrap_or(prefix);
                }
                RouteAttribute::MultiPath(all) => {
                    hops = all.iter().map(|it| (it.interface_index, multipath_hop(it))).collect();
                }
                _ => {}
            }
        }
        let routes = hops.into_iter().filter_map(|(index, next_hop)| {
            let is_tunneled = (*self.tunnels.entry(index).or_insert_with(|| {
                // An unknown interface counts as a tunnel, which closes the most.
                let Ok(name) = index_to_name(&self.notifications, index) else { return Some(true) };
                (name != self.ifname).then(|| is_tunnel(&name))
            }))?;
            let is_on_link = next_hop.is_none() && index != LOOPBACK_INDEX;
            Some(FeedRoute {
                prefix,
                next_hop,
                is_attached: is_tunneled || is_on_link,
                interface: index,
                table,
                protocol: route.header.protocol,
                is_conditional: route.header.tos != 0 || route.header.source_prefix_length != 0,
            })
        });
        routes.collect()
    }
}

fn next_hop(attribute: &RouteAttribute) -> Option<IpAddr> {
    match attribute {
        RouteAttribute::Gateway(address) => ip(address),
        RouteAttribute::Via(RouteVia::Inet6(address)) => Some((*address).into()),
        _ => None,
    }
}

fn multipath_hop(hop: &RouteNextHop) -> Option<IpAddr> {
    hop.attributes.iter().find_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(address) => ip(address),
        RouteNextHopAttribute::Via(RouteVia::Inet6(address)) => Some((*address).into()),
        _ => None,
    })
}

fn ip(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}
