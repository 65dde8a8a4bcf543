//! Tables, routes and the addresses of interfaces.

use std::net::IpAddr;

use crate::define::{api, enumeration, flags, structure};
use crate::types::Prefix;
use crate::wire::{Invalid, Layout, Malformed, Reader, Wire, address_bytes, address_from, join};

enumeration! {
    /// The type of a path.
    FibPathType: u32 {
        #[default]
        Normal = 0,
        /// To VPP itself.
        Local = 1,
        Drop = 2,
        UdpEncap = 3,
        BierImp = 4,
        IcmpUnreach = 5,
        IcmpProhibit = 6,
        SourceLookup = 7,
        Dvr = 8,
        InterfaceRx = 9,
        Classify = 10,
    }

    /// The protocol of a path's next hop.
    FibPathNhProto: u32 {
        #[default]
        Ip4 = 0,
        Ip6 = 1,
        Mpls = 2,
        Ethernet = 3,
        Bier = 4,
    }
}

flags! {
    /// How a path must resolve.
    FibPathFlags: u32 {
        RESOLVE_VIA_ATTACHED = 1,
        RESOLVE_VIA_HOST = 2,
        POP_PW_CW = 4,
    }
}

structure! {
    /// A routing table. Table 0 always exists.
    #[derive(Default, Eq)]
    IpTable {
        table_id: u32,
        is_ip6: bool,
        name: String [64],
    }

    /// An MPLS label.
    #[derive(Copy, Default, Eq)]
    FibMplsLabel {
        is_uniform: u8,
        label: u32,
        ttl: u8,
        exp: u8,
    }

    /// The next hop of a path.
    #[derive(Copy, Default, Eq)]
    FibPathNh {
        /// In the address family of the path's `proto`: see [`FibPath::next_hop`].
        address: [u8; 16],
        via_label: u32,
        obj_id: u32,
        classify_table_index: u32,
    }

    /// One path to a route's destination.
    #[derive(Copy, Default, Eq)]
    FibPath {
        /// `None`: the next hop is looked up in `table_id`.
        sw_if_index: Option<u32>,
        table_id: u32,
        rpf_id: Option<u32>,
        /// This path's share of the packets, among paths of equal preference.
        weight: u8,
        /// The lowest number is used.
        preference: u8,
        r#type: FibPathType,
        flags: FibPathFlags,
        proto: FibPathNhProto,
        nh: FibPathNh,
        n_labels: u8,
        label_stack: [FibMplsLabel; 16],
    }

    /// A route.
    #[derive(Default, Eq)]
    IpRoute {
        table_id: u32,
        /// Assigned by VPP: the route's index in the counters `/net/route/to`.
        stats_index: u32,
        prefix: Prefix,
        paths: Vec<FibPath> [n_paths: u8],
    }
}

impl FibPath {
    /// To a neighbour of an interface, or into a tunnel.
    pub fn via(sw_if_index: u32, next_hop: IpAddr) -> Self {
        Self {
            sw_if_index: Some(sw_if_index),
            weight: 1,
            proto: protocol(next_hop),
            nh: FibPathNh { address: address_bytes(next_hop), ..FibPathNh::default() },
            ..Self::default()
        }
    }

    /// Into another table, where the packet's destination is looked up again. `prefix` is the
    /// route's own: the path must have its family.
    pub fn table(table_id: u32, prefix: Prefix) -> Self {
        Self { table_id, weight: 1, proto: protocol(prefix.address), ..Self::default() }
    }

    /// To a next hop that is resolved in table `table_id`.
    pub fn host(table_id: u32, next_hop: IpAddr) -> Self {
        Self { sw_if_index: None, table_id, ..Self::via(0, next_hop) }
    }

    /// The address of the next hop, if it has one.
    pub fn next_hop(&self) -> Option<IpAddr> {
        let family = match self.proto {
            FibPathNhProto::Ip4 => 0,
            FibPathNhProto::Ip6 => 1,
            _ => return None,
        };
        address_from(family, self.nh.address).filter(|address| !address.is_unspecified())
    }
}

fn protocol(address: IpAddr) -> FibPathNhProto {
    if address.is_ipv4() { FibPathNhProto::Ip4 } else { FibPathNhProto::Ip6 }
}

/// A route and its source: see [`fib`](crate::fib).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IpRouteV2 {
    /// The prefix and its paths.
    pub route: IpRoute,
    /// The source's id.
    pub src: u8,
}

// On the wire, the source is between the number of paths and the paths.
impl Wire for IpRouteV2 {
    fn put(&self, to: &mut Vec<u8>) -> Result<(), Invalid> {
        let mut paths = Vec::new();
        crate::wire::put_list::<u8>(&self.route.paths, "paths", &mut paths)?;
        paths.insert(1, self.src);
        self.route.table_id.put(to)?;
        self.route.stats_index.put(to)?;
        self.route.prefix.put(to)?;
        to.append(&mut paths);
        Ok(())
    }

    fn get(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (table_id, stats_index) = (u32::get(from)?, u32::get(from)?);
        let prefix = Prefix::get(from)?;
        let (count, src) = (u8::get(from)?, u8::get(from)?);
        let paths = (0..count).map(|_| FibPath::get(from)).collect::<Result<_, _>>()?;
        Ok(Self { route: IpRoute { table_id, stats_index, prefix, paths }, src })
    }

    fn layout(path: &str, to: &mut Layout) {
        let count = join(path, "n_paths");
        IpRoute::layout(path, to);
        let position =
            to.iter().position(|(field, _)| *field == count).map_or(0, |position| position + 1);
        to.insert(position, (join(path, "src"), "u8".to_owned()));
    }
}

api! {
    /// VPP's core: tables, routes, addresses.
    "ip"

    /// Creates or deletes a table; both are idempotent. Remove its routes first, because VPP does
    /// not. VPP keeps the table while an interface is bound to it.
    #[derive(Default, Eq)]
    call IpTableAddDel = ip_table_add_del "0ffdaec0" {
        is_add: bool,
        table: IpTable,
    }

    /// Lists the tables of both IP versions.
    #[derive(Copy, Default, Eq)]
    dump IpTableDump = ip_table_dump "51077d14" {}
    -> #[derive(Default, Eq)]
    IpTableDetails = ip_table_details "c79fca0f" {
        table: IpTable,
    }

    /// Marks all routes of a table as stale. Adding a route again clears its mark.
    #[derive(Default, Eq)]
    call IpTableReplaceBegin = ip_table_replace_begin "b9d2e09e" {
        table: IpTable,
    }

    /// Deletes the routes that are still marked as stale.
    #[derive(Default, Eq)]
    call IpTableReplaceEnd = ip_table_replace_end "b9d2e09e" {
        table: IpTable,
    }

    /// Adds or removes a route. Adding it again replaces its paths, and removing a missing route is
    /// not an error.
    #[derive(Default, Eq)]
    call IpRouteAddDel = ip_route_add_del "b8ecfe0d" {
        is_add: bool,
        /// Adds or removes these paths and leaves the route's others as they are.
        is_multipath: bool,
        route: IpRoute,
    }
    -> #[derive(Copy, Default, Eq)]
    IpRouteAddDelReply = ip_route_add_del_reply "1992deab" {
        retval: i32,
        stats_index: u32,
    }

    /// Lists the routes of a table, including VPP's built-in ones.
    #[derive(Default, Eq)]
    dump IpRouteDump = ip_route_dump "b9d2e09e" {
        /// The name is ignored.
        table: IpTable,
    }
    -> #[derive(Default, Eq)]
    IpRouteDetails = ip_route_details "bda8f315" {
        route: IpRoute,
    }

    /// Like [`IpRouteAddDel`], with a client-defined source. VPP may change this message.
    #[derive(Default, Eq)]
    call IpRouteAddDelV2 = ip_route_add_del_v2 "521ef330" {
        is_add: bool,
        is_multipath: bool,
        route: IpRouteV2,
    }
    -> #[derive(Copy, Default, Eq)]
    IpRouteAddDelV2Reply = ip_route_add_del_v2_reply "1992deab" {
        retval: i32,
        stats_index: u32,
    }

    /// Lists the routes of a table from one source. VPP may change this message.
    #[derive(Default, Eq)]
    dump IpRouteV2Dump = ip_route_v2_dump "d16f72e6" {
        /// The source's id; 0 for all.
        src: u8,
        table: IpTable,
    }
    -> #[derive(Default, Eq)]
    IpRouteV2Details = ip_route_v2_details "b09aa6c0" {
        route: IpRouteV2,
    }

    /// Lists an interface's addresses of one IP version.
    #[derive(Copy, Default, Eq)]
    dump IpAddressDump = ip_address_dump "2d033de4" {
        sw_if_index: u32,
        is_ipv6: bool,
    }
    -> #[derive(Copy, Default, Eq)]
    IpAddressDetails = ip_address_details "ee29b797" {
        sw_if_index: u32,
        prefix: Prefix,
    }

    /// Lists the interfaces that borrow the addresses of another one.
    #[derive(Copy, Default, Eq)]
    dump IpUnnumberedDump = ip_unnumbered_dump "f9e6675e" {
        sw_if_index: Option<u32>,
    }
    -> #[derive(Copy, Default, Eq)]
    IpUnnumberedDetails = ip_unnumbered_details "cc59bd42" {
        sw_if_index: u32,
        ip_sw_if_index: u32,
    }

    /// Reads an interface's link-local address. VPP rejects this if IPv6 is disabled there.
    #[derive(Copy, Default, Eq)]
    call SwInterfaceIp6GetLinkLocalAddress = sw_interface_ip6_get_link_local_address "f9e6675e" {
        sw_if_index: u32,
    }
    -> #[derive(Copy, Default, Eq)]
    SwInterfaceIp6GetLinkLocalAddressReply = sw_interface_ip6_get_link_local_address_reply "d16b7130" {
        retval: i32,
        ip: [u8; 16],
    }

    /// Enables or disables IPv6 on an interface that has no IPv6 address.
    #[derive(Copy, Default, Eq)]
    call SwInterfaceIp6EnableDisable = sw_interface_ip6_enable_disable "ae6cfcfb" {
        sw_if_index: u32,
        enable: bool,
    }
}
