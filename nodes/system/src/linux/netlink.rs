//! Changes addresses, routes and rules through rtnetlink(7). Each call blocks until the kernel
//! responds, which takes microseconds.

use super::raw_netlink::{FINAL_TYPES, field};
use crate::dns_capture::QuerySource;
use crate::routing::RouteTarget;
use ipnet::IpNet;
use netlink_packet_core::{
    Emitable, NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_EXCL, NLM_F_REQUEST, NetlinkHeader,
    NetlinkMessage, NetlinkPayload,
};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use netlink_packet_route::link::{LinkFlags, LinkMessage};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{
    RuleAction, RuleAttribute, RuleFlags, RuleMessage, RulePortRange,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage as Message};
use netlink_sys::{Socket, SocketAddr};
use rustix::net::netdevice::index_to_name;
use rustix::net::{SocketType, socket};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const NETLINK_ROUTE: i32 = 0;
/// The kernel's built-in routing tables.
pub(crate) const DEFAULT: u32 = 253;
pub(crate) const MAIN: u32 = 254;
pub(crate) const LOCAL: u32 = 255;
/// IP protocol numbers.
const TCP: i32 = 6;
const UDP: i32 = 17;
const DNS_PORT: RulePortRange = RulePortRange::new(53, 53);
/// The bits that the tunnel's own marks have in common. A packet with one of them is not captured.
const DNS_MARK_MASK: u32 = 0x1074;
/// The input interface of packets from local programs.
const LOOPBACK: &str = "lo";
/// Metric that the kernel gives the route of an IPv6 address (`IP6_RT_PRIO_ADDRCONF`).
const IPV6_METRIC: u32 = 256;
/// DSCP 63, which is for experiments (RFC 2474, section 6).
const RESERVATION_TOS: u8 = 0xfc;

/// A connected rtnetlink socket.
pub(crate) struct Netlink(Socket);

/// A route of the tunnel's device.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KernelRoute {
    pub table: u32,
    pub range: IpNet,
    pub kind: RouteKind,
}

/// What a route does with packets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RouteKind {
    To(RouteTarget),
    /// A local route: the address belongs to this machine.
    Local,
    /// An IPv4 route that other programs see, but that ordinary packets do not match.
    Reservation,
}

/// A policy routing rule, which selects a table before the main one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub table: u32,
    pub priority: u32,
    pub selector: RuleSelector,
    /// Ignores the table's routes with a prefix of this length or less.
    pub suppress_length: Option<u8>,
}

/// The packets that a rule matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RuleSelector {
    /// Packets received on this device.
    InputInterface(String),
    /// All packets without this firewall mark.
    Unmarked(u32),
    /// Packets with exactly this mark.
    Marked(u32),
    /// Packets with this source address.
    Source(IpAddr),
    /// Packets for this prefix. The rule has a mark, which its mask hides.
    Destination(IpNet),
    /// Packets from this address to its network.
    OnLink(IpNet),
    /// Packets with this source address and exactly this mark.
    MarkedSource(IpAddr, u32),
    /// Unmarked UDP packets from this port. The kernel's reverse-path check looks up the return
    /// route in this form.
    ReversePath(u16),
    /// The same, excluding forwarded packets.
    LocalReversePath(u16),
    /// Unmarked TCP packets of local sockets to this prefix. The lookup for a socket without a port does not match.
    OpenTcp(IpNet),
    Dns(DnsSelector),
}

/// Packets for port 53, except those with a mark of the tunnel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DnsSelector {
    pub source: QuerySource,
    pub is_tcp: bool,
}

/// The interface through which packets with this source and mark leave.
pub fn interface_to(to: IpAddr, from: IpAddr, mark: u32) -> io::Result<Option<u32>> {
    Netlink::open()?.interface_to(to, from, mark)
}

/// The source address that the kernel selects for packets with this mark.
pub fn source_to(to: IpAddr, mark: u32) -> io::Result<Option<IpAddr>> {
    Netlink::open()?.source_to(to, mark)
}

impl Netlink {
    pub fn open() -> io::Result<Self> {
        let socket = Socket::new(NETLINK_ROUTE)?;
        socket.bind_auto()?;
        socket.connect(&SocketAddr::new(0, 0))?;
        // An old kernel ignores the filter and dumps all tables.
        let _ = socket.set_netlink_strict_chk(true);
        Ok(Self(socket))
    }

    /// Brings a device up.
    pub fn set_link_up(&self, device: u32) -> io::Result<()> {
        let mut message = LinkMessage::default();
        message.header.index = device;
        (message.header.flags, message.header.change_mask) = (LinkFlags::Up, LinkFlags::Up);
        self.change(Message::SetLink(message), 0)
    }

    /// Adds an address without a prefix route. Succeeds if it already exists.
    pub fn address_add(&self, device: u32, address: &IpNet) -> io::Result<()> {
        let message = Message::NewAddress(address_message(device, address));
        ignore_error(self.change(message, NLM_F_CREATE | NLM_F_EXCL), io::ErrorKind::AlreadyExists)
    }

    /// Removes an address. Succeeds if it does not exist.
    pub fn address_remove(&self, device: u32, address: &IpNet) -> io::Result<()> {
        let message = Message::DelAddress(address_message(device, address));
        ignore_error(self.change(message, 0), io::ErrorKind::AddrNotAvailable)
    }

    /// Names of the other interfaces whose network contains this address.
    pub fn interfaces_containing(
        &self,
        address: IpAddr,
        device: u32,
    ) -> io::Result<BTreeSet<String>> {
        let mut message = AddressMessage::default();
        message.header.family = family(address.is_ipv6());
        let read_replies = self.dump(Message::GetAddress(message))?;
        let query_socket = socket(rustix::net::AddressFamily::INET, SocketType::DGRAM, None)?;
        let names = read_replies.iter().filter_map(|response| match response {
            Message::NewAddress(found) if found.header.index != device => {
                let network = network_read(found).filter(|network| network.contains(&address));
                network.and_then(|_| index_to_name(&query_socket, found.header.index).ok())
            }
            _ => None,
        });
        Ok(names.collect())
    }

    /// Adds a route. Succeeds if it already exists.
    pub fn route_add(
        &self,
        device: u32,
        route: &KernelRoute,
        source: Option<IpAddr>,
    ) -> io::Result<()> {
        let mut message = route_message(device, route);
        message.attributes.extend(source.map(|ip| RouteAttribute::PrefSource(ip.into())));
        let added = self.change(Message::NewRoute(message), NLM_F_CREATE | NLM_F_EXCL);
        ignore_error(added, io::ErrorKind::AlreadyExists)
    }

    /// Removes a route. Succeeds if it does not exist.
    pub fn route_remove(&self, device: u32, route: &KernelRoute) -> io::Result<()> {
        let mut message = route_message(device, route);
        // Match any scope and protocol.
        (message.header.scope, message.header.protocol) =
            (RouteScope::Nowhere, RouteProtocol::Unspec);
        match self.change(Message::DelRoute(message), 0) {
            // ESRCH
            Err(error) if error.raw_os_error() == Some(3) => Ok(()),
            removed => removed,
        }
    }

    /// Lists the routes in a table that belongs to the tunnel.
    pub fn routes(&self, table: u32, ipv6: bool) -> io::Result<BTreeMap<IpNet, RouteTarget>> {
        let routes = self.dump_routes(table, ipv6)?;
        Ok(routes.iter().filter_map(|route| route_read(route, table)).collect())
    }

    /// The device that the routes of such a table lead into; `None` if it is gone.
    pub fn table_device(&self, table: u32, ipv6: bool) -> io::Result<Option<u32>> {
        let mut routes = self.dump_routes(table, ipv6)?;
        routes.retain(|route| matches!(route_read(route, table), Some((_, RouteTarget::Tunnel))));
        Ok(routes.iter().flat_map(|route| &route.attributes).find_map(output_interface))
    }

    /// Visits the routes of all tables and families. A BGP router has too many to collect them.
    pub fn visit_routes(&self, mut visit: impl FnMut(&RouteMessage)) -> io::Result<()> {
        self.send(Message::GetRoute(RouteMessage::default()), NLM_F_DUMP)?;
        self.visit_replies(|reply| {
            if let Message::NewRoute(route) = reply {
                visit(&route);
            }
        })
    }

    fn dump_routes(&self, table: u32, ipv6: bool) -> io::Result<Vec<RouteMessage>> {
        let mut message = RouteMessage::default();
        message.header.address_family = family(ipv6);
        message.attributes.push(RouteAttribute::Table(table));
        let read_replies = match self.dump(Message::GetRoute(message)) {
            // No table yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            read_replies => read_replies?,
        };
        let routes = read_replies.into_iter().filter_map(|response| match response {
            Message::NewRoute(route) => Some(route),
            _ => None,
        });
        Ok(routes.collect())
    }

    fn interface_to(&self, to: IpAddr, from: IpAddr, mark: u32) -> io::Result<Option<u32>> {
        let mut message = RouteMessage::default();
        let (header, bits) = (&mut message.header, if to.is_ipv6() { 128 } else { 32 });
        header.address_family = family(to.is_ipv6());
        (header.destination_prefix_length, header.source_prefix_length) = (bits, bits);
        message.attributes = vec![
            RouteAttribute::Destination(to.into()),
            RouteAttribute::Source(from.into()),
            RouteAttribute::Mark(mark),
        ];
        self.send(Message::GetRoute(message), NLM_F_ACK)?;
        let read_replies = self.read_replies()?;
        let routes = read_replies.iter().filter_map(|response| match response {
            Message::NewRoute(route) => Some(&route.attributes),
            _ => None,
        });
        Ok(routes.flatten().find_map(output_interface))
    }

    fn source_to(&self, to: IpAddr, mark: u32) -> io::Result<Option<IpAddr>> {
        let mut message = RouteMessage::default();
        message.header.address_family = family(to.is_ipv6());
        message.header.destination_prefix_length = if to.is_ipv6() { 128 } else { 32 };
        message.attributes =
            vec![RouteAttribute::Destination(to.into()), RouteAttribute::Mark(mark)];
        self.send(Message::GetRoute(message), NLM_F_ACK)?;
        let read_replies = self.read_replies()?;
        let routes = read_replies.iter().filter_map(|response| match response {
            Message::NewRoute(route) => Some(&route.attributes),
            _ => None,
        });
        let source = |attribute: &RouteAttribute| match attribute {
            RouteAttribute::PrefSource(RouteAddress::Inet(ip)) => Some(IpAddr::from(*ip)),
            RouteAttribute::PrefSource(RouteAddress::Inet6(ip)) => Some(IpAddr::from(*ip)),
            _ => None,
        };
        Ok(routes.flatten().find_map(source))
    }

    /// The table that routes packets for `to` with this mark, if they leave by another interface than `device`.
    pub fn table_bypassing(&self, device: u32, to: IpAddr, mark: u32) -> Option<u32> {
        let mut message = RouteMessage::default();
        message.header.address_family = family(to.is_ipv6());
        message.header.destination_prefix_length = IpNet::from(to).prefix_len();
        // IPv6 always reports the table, and rejects this flag.
        message.header.flags.set(RouteFlags::LookupTable, to.is_ipv4());
        message.attributes =
            vec![RouteAttribute::Destination(to.into()), RouteAttribute::Mark(mark)];
        self.send(Message::GetRoute(message), NLM_F_ACK).ok()?;

        let Message::NewRoute(route) = self.read_replies().ok()?.pop()? else { return None };
        let is_bypassing = route.header.kind == RouteType::Unicast
            && !route.attributes.contains(&RouteAttribute::Oif(device));
        route.attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Table(table) if is_bypassing => Some(*table),
            _ => None,
        })
    }

    /// Adds a rule for one family. Succeeds if it already exists.
    pub fn rule_add(&self, rule: &Rule, ipv6: bool) -> io::Result<()> {
        self.rule_create(rule, ipv6).map(drop)
    }

    /// Adds a rule, and returns true if it was missing.
    pub fn rule_create(&self, rule: &Rule, ipv6: bool) -> io::Result<bool> {
        let message = Message::NewRule(rule_message(rule, ipv6));
        has_changed(self.change(message, NLM_F_CREATE | NLM_F_EXCL), io::ErrorKind::AlreadyExists)
    }

    /// Removes a rule. Succeeds if it does not exist.
    pub fn rule_remove(&self, rule: &Rule, ipv6: bool) -> io::Result<()> {
        self.rule_delete(rule, ipv6).map(drop)
    }

    /// Removes a rule, and returns true if it existed.
    pub fn rule_delete(&self, rule: &Rule, ipv6: bool) -> io::Result<bool> {
        let removed = self.change(Message::DelRule(rule_message(rule, ipv6)), 0);
        has_changed(removed, io::ErrorKind::NotFound)
    }

    pub fn dump_rules(&self, ipv6: bool) -> io::Result<Vec<RuleMessage>> {
        let mut message = RuleMessage::default();
        message.header.family = family(ipv6);
        let read_replies = self.dump(Message::GetRule(message))?;
        let rules = read_replies.into_iter().filter_map(|response| match response {
            Message::NewRule(rule) if rule.header.family == family(ipv6) => Some(rule),
            _ => None,
        });
        Ok(rules.collect())
    }

    /// The rules with a [`DnsSelector`].
    pub fn dns_rules(&self, ipv6: bool) -> io::Result<Vec<Rule>> {
        Ok(self.dump_rules(ipv6)?.iter().filter_map(|rule| dns_rule_read(rule, ipv6)).collect())
    }

    /// The source address of each rule that selects this table.
    pub fn rule_sources(&self, table: u32, ipv6: bool) -> io::Result<Vec<IpAddr>> {
        let rules = self.dump_rules(ipv6)?;
        let rules = rules.iter().map(|rule| &rule.attributes);
        let source = |attribute: &RuleAttribute| match attribute {
            RuleAttribute::Source(address) => Some(*address),
            _ => None,
        };
        let rules = rules.filter(|attributes| attributes.contains(&RuleAttribute::Table(table)));
        Ok(rules.flatten().filter_map(source).collect())
    }

    fn send(&self, message: Message, flags: u16) -> io::Result<()> {
        let header = NetlinkHeader::new(NLM_F_REQUEST | flags, 0, 0);
        let message = NetlinkMessage::new(header, NetlinkPayload::InnerMessage(message));
        let mut bytes = Vec::new();
        message.emit(&mut bytes).map_err(io::Error::other)?;
        self.0.send(&bytes, 0).map(drop)
    }

    pub fn change(&self, message: Message, flags: u16) -> io::Result<()> {
        self.send(message, NLM_F_ACK | flags)?;
        self.read_replies().map(drop)
    }

    pub fn dump(&self, message: Message) -> io::Result<Vec<Message>> {
        self.send(message, NLM_F_DUMP)?;
        self.read_replies()
    }

    /// Reads all responses to one request.
    fn read_replies(&self) -> io::Result<Vec<Message>> {
        let mut replies = Vec::new();
        self.visit_replies(|reply| replies.push(reply))?;
        Ok(replies)
    }

    fn visit_replies(&self, mut visit: impl FnMut(Message)) -> io::Result<()> {
        loop {
            let (bytes, _) = self.0.recv_from_full()?;
            let mut rest = &bytes[..];
            while let Some(length) = rest.first_chunk().map(|head| u32::from_ne_bytes(*head)) {
                match NetlinkMessage::<Message>::deserialize(rest).map(|message| message.payload) {
                    Ok(NetlinkPayload::InnerMessage(response)) => visit(response),
                    Ok(NetlinkPayload::Done(done)) => return check_code(done.code.unwrap_or(0)),
                    Ok(NetlinkPayload::Error(error)) => return check_code(error.code),
                    // No further message follows.
                    Err(error) if is_last(rest) => return Err(io::Error::other(error.to_string())),
                    // A newer kernel sent a message that this version does not know.
                    Ok(_) | Err(_) => {}
                }
                // Messages are aligned to 4 bytes.
                let length = (length as usize).next_multiple_of(4).max(16);
                rest = rest.get(length..).unwrap_or_default();
            }
        }
    }
}

pub(super) fn output_interface(attribute: &RouteAttribute) -> Option<u32> {
    match attribute {
        RouteAttribute::Oif(interface) => Some(*interface),
        _ => None,
    }
}

fn is_last(message: &[u8]) -> bool {
    field(message, 4).is_some_and(|kind| FINAL_TYPES.contains(&u16::from_ne_bytes(kind)))
}

/// The kernel reports an error as its negative number.
fn check_code(code: i32) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code.saturating_abs())) }
}

/// Treats an error of this kind as success.
pub(super) fn ignore_error(result: io::Result<()>, kind: io::ErrorKind) -> io::Result<()> {
    has_changed(result, kind).map(drop)
}

/// Returns false for an error of this kind, which means that no change was needed.
fn has_changed(result: io::Result<()>, kind: io::ErrorKind) -> io::Result<bool> {
    result.map(|()| true).or_else(|error| if error.kind() == kind { Ok(false) } else { Err(error) })
}

pub(super) fn family(ipv6: bool) -> AddressFamily {
    if ipv6 { AddressFamily::Inet6 } else { AddressFamily::Inet }
}

fn address_message(device: u32, address: &IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address.addr().is_ipv6());
    (message.header.prefix_len, message.header.index) = (address.prefix_len(), device);
    message.attributes = vec![
        AddressAttribute::Local(address.addr()),
        AddressAttribute::Address(address.addr()),
        AddressAttribute::Flags(AddressFlags::NoPrefixRoute),
    ];
    message
}

pub(super) fn network_read(found: &AddressMessage) -> Option<IpNet> {
    let address = found.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(address) => Some(*address),
        _ => None,
    });
    IpNet::new(address?, found.header.prefix_len).ok()
}

/// Marked as kernel routes, so that network managers do not clean them up.
fn route_message(device: u32, route: &KernelRoute) -> RouteMessage {
    let KernelRoute { table, range, kind } = route;
    let mut message = RouteMessage::default();
    let header = &mut message.header;
    let ipv6 = range.addr().is_ipv6();
    (header.address_family, header.destination_prefix_length) = (family(ipv6), range.prefix_len());
    header.protocol = RouteProtocol::Kernel;
    (header.kind, header.scope) = match kind {
        // The kernel resolves a next hop only through routes of link scope. It thus finds a gateway on the local
        // network, even if the CVLAN routes the same prefix.
        RouteKind::To(RouteTarget::Tunnel) if *table != MAIN => {
            (RouteType::Unicast, RouteScope::Universe)
        }
        RouteKind::To(RouteTarget::Tunnel) | RouteKind::Reservation => {
            (RouteType::Unicast, RouteScope::Link)
        }
        RouteKind::To(RouteTarget::Outside) => (RouteType::Throw, RouteScope::Universe),
        RouteKind::To(RouteTarget::Unreachable) => (RouteType::Unreachable, RouteScope::Universe),
        RouteKind::Local => (RouteType::Local, RouteScope::Host),
    };
    message.attributes = vec![
        RouteAttribute::Table(*table),
        RouteAttribute::Destination(RouteAddress::from(range.network())),
    ];
    if matches!(
        kind,
        RouteKind::To(RouteTarget::Tunnel) | RouteKind::Local | RouteKind::Reservation
    ) {
        message.attributes.push(RouteAttribute::Oif(device));
    }
    if *kind == RouteKind::Reservation {
        message.header.tos = RESERVATION_TOS;
    }
    if ipv6 && *table == MAIN {
        message.attributes.push(RouteAttribute::Priority(IPV6_METRIC));
    }
    message
}

/// The table and the prefix of a route.
pub(super) fn route_destination(route: &RouteMessage) -> Option<(u32, IpNet)> {
    let mut table = u32::from(route.header.table);
    // The kernel omits the destination of a default route.
    let mut address: IpAddr = match route.header.address_family {
        AddressFamily::Inet6 => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    for attribute in &route.attributes {
        match attribute {
            RouteAttribute::Table(id) => table = *id,
            RouteAttribute::Destination(RouteAddress::Inet(ip)) => address = IpAddr::V4(*ip),
            RouteAttribute::Destination(RouteAddress::Inet6(ip)) => address = IpAddr::V6(*ip),
            _ => {}
        }
    }
    Some((table, IpNet::new(address, route.header.destination_prefix_length).ok()?))
}

fn route_read(route: &RouteMessage, wanted: u32) -> Option<(IpNet, RouteTarget)> {
    let target = match route.header.kind {
        RouteType::Throw => RouteTarget::Outside,
        RouteType::Unreachable => RouteTarget::Unreachable,
        RouteType::Unicast => RouteTarget::Tunnel,
        _ => return None,
    };
    let (table, range) = route_destination(route)?;
    (table == wanted).then_some((range, target))
}

fn dns_rule_read(rule: &RuleMessage, ipv6: bool) -> Option<Rule> {
    let required =
        [RuleAttribute::DestinationPortRange(DNS_PORT), RuleAttribute::FwMask(DNS_MARK_MASK)];
    if !required.iter().all(|attribute| rule.attributes.contains(attribute)) {
        return None;
    }
    let (mut table, mut priority, mut interface, mut port) = (None, None, None, None);
    let mut address: IpAddr =
        if ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    for attribute in &rule.attributes {
        match attribute {
            RuleAttribute::Table(id) => table = Some(*id),
            RuleAttribute::Priority(number) => priority = Some(*number),
            RuleAttribute::IifName(name) if name != LOOPBACK => interface = Some(name.clone()),
            RuleAttribute::Source(source) => address = *source,
            RuleAttribute::SourcePortRange(range) => port = Some(range.start),
            _ => {}
        }
    }
    let network = IpNet::new(address, rule.header.src_len).ok()?;
    let is_tcp = rule.attributes.contains(&RuleAttribute::IpProtocol(TCP.into()));
    let source = QuerySource { interface, network, port };
    let selector = RuleSelector::Dns(DnsSelector { source, is_tcp });
    Some(Rule { table: table?, priority: priority?, selector, suppress_length: None })
}

fn rule_message(rule: &Rule, ipv6: bool) -> RuleMessage {
    let mut message = RuleMessage::default();
    (message.header.family, message.header.action) = (family(ipv6), RuleAction::ToTable);
    message.attributes = vec![
        RuleAttribute::Table(rule.table),
        RuleAttribute::Priority(rule.priority),
        RuleAttribute::Protocol(RouteProtocol::Kernel),
    ];
    match &rule.selector {
        RuleSelector::InputInterface(device) => {
            message.attributes.push(RuleAttribute::IifName(device.clone()))
        }
        RuleSelector::Source(address) => {
            message.header.src_len = IpNet::from(*address).prefix_len();
            message.attributes.push(RuleAttribute::Source(*address));
        }
        RuleSelector::Destination(prefix) => {
            message.header.dst_len = prefix.prefix_len();
            let destination = RuleAttribute::Destination(prefix.network());
            message.attributes.extend([
                destination,
                RuleAttribute::FwMark(1),
                RuleAttribute::FwMask(0),
            ]);
        }
        RuleSelector::OnLink(own) => {
            (message.header.src_len, message.header.dst_len) =
                (own.max_prefix_len(), own.prefix_len());
            message.attributes.push(RuleAttribute::Source(own.addr()));
            message.attributes.push(RuleAttribute::Destination(own.network()));
        }
        RuleSelector::MarkedSource(address, mark) => {
            message.header.src_len = IpNet::from(*address).prefix_len();
            message.attributes.push(RuleAttribute::Source(*address));
            message.attributes.push(RuleAttribute::FwMark(*mark));
            message.attributes.push(RuleAttribute::FwMask(u32::MAX));
        }
        RuleSelector::Marked(mark) => {
            message.attributes.push(RuleAttribute::FwMark(*mark));
            message.attributes.push(RuleAttribute::FwMask(u32::MAX));
        }
        RuleSelector::Unmarked(mark) => {
            message.header.flags = RuleFlags::Invert;
            message.attributes.push(RuleAttribute::FwMark(*mark));
            message.attributes.push(RuleAttribute::FwMask(u32::MAX));
        }
        RuleSelector::ReversePath(port) | RuleSelector::LocalReversePath(port) => {
            if matches!(rule.selector, RuleSelector::LocalReversePath(_)) {
                message.attributes.push(RuleAttribute::IifName(LOOPBACK.to_owned()));
            }
            message.attributes.push(RuleAttribute::FwMark(0));
            message.attributes.push(RuleAttribute::FwMask(u32::MAX));
            message.attributes.push(RuleAttribute::IpProtocol(UDP.into()));
            let range = RulePortRange::new(*port, *port);
            message.attributes.push(RuleAttribute::SourcePortRange(range));
        }
        RuleSelector::OpenTcp(prefix) => {
            message.header.dst_len = prefix.prefix_len();
            message.attributes.extend([
                RuleAttribute::Destination(prefix.network()),
                RuleAttribute::IifName(LOOPBACK.to_owned()),
                RuleAttribute::IpProtocol(TCP.into()),
                RuleAttribute::SourcePortRange(RulePortRange::new(1, u16::MAX - 1)),
                // The mask hides the value. See `reply_rules::allow_blocked_replies`.
                RuleAttribute::FwMark(1),
                RuleAttribute::FwMask(!1),
            ]);
        }
        RuleSelector::Dns(DnsSelector { source, is_tcp }) => {
            let QuerySource { interface, network, port } = source;
            message.header.src_len = network.prefix_len();
            message.attributes.extend([
                RuleAttribute::FwMark(0),
                RuleAttribute::FwMask(DNS_MARK_MASK),
                RuleAttribute::IpProtocol(if *is_tcp { TCP } else { UDP }.into()),
                RuleAttribute::DestinationPortRange(DNS_PORT),
            ]);
            // A source address identifies local programs too. It is preferred, because the kernel's reverse-path
            // check reads no ports for rules with `iif lo`.
            let any_source = (network.prefix_len() == 0).then(|| LOOPBACK.to_owned());
            message.attributes.extend(interface.clone().or(any_source).map(RuleAttribute::IifName));
            if network.prefix_len() > 0 {
                message.attributes.push(RuleAttribute::Source(network.network()));
            }
            let range = port.map(|port| RulePortRange::new(port, port));
            message.attributes.extend(range.map(RuleAttribute::SourcePortRange));
        }
    }
    if let Some(length) = rule.suppress_length {
        message.attributes.push(RuleAttribute::SuppressPrefixLen(length.into()));
    }
    message
}
