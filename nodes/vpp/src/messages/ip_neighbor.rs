//! ARP and neighbour discovery entries.

use std::net::IpAddr;

use crate::define::{api, flags, structure};

flags! {
    /// The options of an entry.
    IpNeighborFlags: u8 {
        NONE = 0,
        STATIC = 1,
        /// VPP adds no host route for the neighbour.
        NO_FIB_ENTRY = 2,
    }
}

structure! {
    /// The MAC address of an on-link host.
    #[derive(Copy, Eq)]
    IpNeighbor {
        sw_if_index: u32,
        flags: IpNeighborFlags,
        mac_address: [u8; 6],
        ip_address: IpAddr,
    }
}

api! {
    /// VPP's core: neighbours.
    "ip_neighbor"

    /// Adds or removes an entry. Remove it before deleting its interface, or VPP 24.10 may crash.
    #[derive(Copy, Eq)]
    call IpNeighborAddDel = ip_neighbor_add_del "0607c257" {
        is_add: bool,
        neighbor: IpNeighbor,
    }
    -> #[derive(Copy, Default, Eq)]
    IpNeighborAddDelReply = ip_neighbor_add_del_reply "1992deab" {
        retval: i32,
        stats_index: u32,
    }
}
