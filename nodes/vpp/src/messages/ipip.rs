//! IP-in-IP tunnels; IPsec protects them.

use std::net::{IpAddr, Ipv4Addr};

use crate::define::{api, enumeration, flags, structure};

flags! {
    /// Which parts of the inner header are copied to the outer one, and back.
    TunnelEncapDecapFlags: u8 {
        ENCAP_COPY_DF = 1,
        ENCAP_SET_DF = 2,
        ENCAP_COPY_DSCP = 4,
        ENCAP_COPY_ECN = 8,
        DECAP_COPY_ECN = 16,
        ENCAP_INNER_HASH = 32,
        ENCAP_COPY_HOP_LIMIT = 64,
        ENCAP_COPY_FLOW_LABEL = 128,
    }
}

enumeration! {
    /// How many remote ends a tunnel has.
    TunnelMode: u8 {
        #[default]
        PointToPoint = 0,
        MultiPoint = 1,
    }
}

structure! {
    /// An IP-in-IP tunnel.
    #[derive(Copy, Eq)]
    IpipTunnel {
        /// The number in its name, `ipip7`. `None`: VPP chooses one.
        instance: Option<u32>,
        src: IpAddr,
        dst: IpAddr,
        /// Ignored on creation.
        sw_if_index: Option<u32>,
        /// The table in which `dst` is looked up.
        table_id: u32,
        flags: TunnelEncapDecapFlags,
        mode: TunnelMode,
        /// The DSCP value, 0 to 63.
        dscp: u8,
    }
}

impl Default for IpipTunnel {
    fn default() -> Self {
        Self {
            instance: None,
            src: Ipv4Addr::UNSPECIFIED.into(),
            dst: Ipv4Addr::UNSPECIFIED.into(),
            sw_if_index: None,
            table_id: 0,
            flags: TunnelEncapDecapFlags::default(),
            mode: TunnelMode::default(),
            dscp: 0,
        }
    }
}

api! {
    /// VPP's core: IP-in-IP tunnels.
    "ipip"

    /// Creates a tunnel, initially down.
    #[derive(Copy, Default, Eq)]
    call IpipAddTunnel = ipip_add_tunnel "2ac399f5" {
        tunnel: IpipTunnel,
    }
    -> #[derive(Copy, Default, Eq)]
    IpipAddTunnelReply = ipip_add_tunnel_reply "5383d31f" {
        retval: i32,
        sw_if_index: u32,
    }

    /// Deletes a tunnel.
    #[derive(Copy, Default, Eq)]
    call IpipDelTunnel = ipip_del_tunnel "f9e6675e" {
        sw_if_index: u32,
    }

    /// Lists the tunnels.
    #[derive(Copy, Default, Eq)]
    dump IpipTunnelDump = ipip_tunnel_dump "f9e6675e" {
        sw_if_index: Option<u32>,
    }
    -> #[derive(Copy, Default, Eq)]
    IpipTunnelDetails = ipip_tunnel_details "d31cb34e" {
        tunnel: IpipTunnel,
    }
}
