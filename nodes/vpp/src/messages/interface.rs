//! Interfaces: state, addresses, tables, MTU, tags and loopbacks.
//!
//! VPP numbers its interfaces. Nearly every message takes that number, `sw_if_index`; number 0 is
//! the interface `local0`, which always exists and carries nothing.

use crate::define::{api, enumeration, flags};
use crate::types::Prefix;

flags! {
    /// An interface's state.
    IfStatusFlags: u32 {
        ADMIN_UP = 1,
        LINK_UP = 2,
    }

    /// How a sub-interface matches its packets.
    SubIfFlags: u32 {
        NO_TAGS = 1,
        ONE_TAG = 2,
        TWO_TAGS = 4,
        DOT1AD = 8,
        EXACT_MATCH = 16,
        DEFAULT = 32,
        OUTER_VLAN_ID_ANY = 64,
        INNER_VLAN_ID_ANY = 128,
        MASK_VNET = 254,
        DOT1AH = 256,
    }
}

enumeration! {
    /// An interface's kind.
    IfType: u32 {
        #[default]
        Hardware = 0,
        Sub = 1,
        P2p = 2,
        Pipe = 3,
    }

    /// The duplex mode of a link.
    LinkDuplex: u32 {
        #[default]
        Unknown = 0,
        Half = 1,
        Full = 2,
    }
}

api! {
    /// VPP's core: interfaces.
    "interface"

    /// Lists the interfaces. The default lists all.
    #[derive(Default, Eq)]
    dump SwInterfaceDump = sw_interface_dump "aa610c27" {
        /// VPP treats 0 like `None`: all interfaces.
        sw_if_index: Option<u32>,
        name_filter_valid: bool,
        /// A case-insensitive substring of the name. It applies if `name_filter_valid` is set.
        name_filter: String [..],
    }
    -> #[derive(Default, Eq)]
    SwInterfaceDetails = sw_interface_details "6c221fc7" {
        sw_if_index: u32,
        /// The parent of a sub-interface, or else the interface itself.
        sup_sw_if_index: u32,
        l2_address: [u8; 6],
        flags: IfStatusFlags,
        r#type: IfType,
        link_duplex: LinkDuplex,
        /// In kbit/s; 0 if unknown.
        link_speed: u32,
        link_mtu: u16,
        /// The L3, IPv4, IPv6 and MPLS MTUs. 0 means the L3 MTU.
        mtu: [u32; 4],
        sub_id: u32,
        sub_number_of_tags: u8,
        sub_outer_vlan_id: u16,
        sub_inner_vlan_id: u16,
        sub_if_flags: SubIfFlags,
        vtr_op: u32,
        vtr_push_dot1q: u32,
        vtr_tag1: u32,
        vtr_tag2: u32,
        outer_tag: u16,
        b_dmac: [u8; 6],
        b_smac: [u8; 6],
        b_vlanid: u16,
        i_sid: u32,
        interface_name: String [64],
        interface_dev_type: String [64],
        /// A text that clients may set: see [`SwInterfaceTagAddDel`].
        tag: String [64],
    }

    /// Sets an interface up ([`IfStatusFlags::ADMIN_UP`]) or down (the default).
    #[derive(Copy, Default, Eq)]
    call SwInterfaceSetFlags = sw_interface_set_flags "f5aec1b8" {
        sw_if_index: u32,
        flags: IfStatusFlags,
    }

    /// Sets the L3, IPv4, IPv6 and MPLS MTUs, in bytes. 0 means the L3 MTU.
    #[derive(Copy, Default, Eq)]
    call SwInterfaceSetMtu = sw_interface_set_mtu "5cbe85e5" {
        sw_if_index: u32,
        mtu: [u32; 4],
    }

    /// Adds or removes an address. VPP rejects one that an interface of the same table has.
    #[derive(Copy, Default, Eq)]
    call SwInterfaceAddDelAddress = sw_interface_add_del_address "5463d73b" {
        sw_if_index: u32,
        is_add: bool,
        del_all: bool,
        prefix: Prefix,
    }

    /// Binds an interface to a table, for one IP version. VPP rejects this if the interface has an
    /// address.
    #[derive(Copy, Default, Eq)]
    call SwInterfaceSetTable = sw_interface_set_table "df42a577" {
        sw_if_index: u32,
        is_ipv6: bool,
        vrf_id: u32,
    }

    /// Returns the table that an interface is bound to.
    #[derive(Copy, Default, Eq)]
    call SwInterfaceGetTable = sw_interface_get_table "2d033de4" {
        sw_if_index: u32,
        is_ipv6: bool,
    }
    -> #[derive(Copy, Default, Eq)]
    SwInterfaceGetTableReply = sw_interface_get_table_reply "a6eb0109" {
        retval: i32,
        vrf_id: u32,
    }

    /// Makes an interface unnumbered, so that it uses the addresses of another one.
    #[derive(Copy, Default, Eq)]
    call SwInterfaceSetUnnumbered = sw_interface_set_unnumbered "154a6439" {
        /// The interface that has the addresses.
        sw_if_index: u32,
        /// The unnumbered interface.
        unnumbered_sw_if_index: u32,
        is_add: bool,
    }

    /// Sets or removes a client-defined tag on an interface.
    #[derive(Default, Eq)]
    call SwInterfaceTagAddDel = sw_interface_tag_add_del "426f8bc1" {
        is_add: bool,
        sw_if_index: u32,
        tag: String [64],
    }

    /// Subscribes to or unsubscribes from a [`SwInterfaceEvent`] for each change of an interface.
    #[derive(Copy, Default, Eq)]
    call WantInterfaceEvents = want_interface_events "476f5a08" {
        /// 1 or 0.
        enable_disable: u32,
        /// Returned in each event.
        pid: u32,
    }

    /// An interface changed or was deleted.
    #[derive(Copy, Default, Eq)]
    event SwInterfaceEvent = sw_interface_event "2d3d95a7" {
        pid: u32,
        sw_if_index: u32,
        flags: IfStatusFlags,
        deleted: bool,
    }

    /// Creates a loopback interface: `loop0`, `loop1`, …
    #[derive(Copy, Default, Eq)]
    call CreateLoopbackInstance = create_loopback_instance "d36a3ee2" {
        /// All zeros: VPP chooses.
        mac_address: [u8; 6],
        /// Whether `user_instance` applies; otherwise VPP chooses the number.
        is_specified: bool,
        user_instance: u32,
    }
    -> #[derive(Copy, Default, Eq)]
    CreateLoopbackInstanceReply = create_loopback_instance_reply "5383d31f" {
        retval: i32,
        sw_if_index: u32,
    }

    /// Deletes a loopback interface.
    #[derive(Copy, Default, Eq)]
    call DeleteLoopback = delete_loopback "f9e6675e" {
        sw_if_index: u32,
    }
}
