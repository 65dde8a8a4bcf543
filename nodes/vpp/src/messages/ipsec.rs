//! The ESP security associations (SAs) that protect tunnels. IKEv2 installs them.

use std::net::IpAddr;

use crate::define::{api, flags, structure};
use crate::ipip::{TunnelEncapDecapFlags, TunnelMode};
use crate::types::Secret;

flags! {
    /// The options of an SA.
    IpsecSadFlags: u32 {
        USE_ESN = 1,
        USE_ANTI_REPLAY = 2,
        IS_TUNNEL = 4,
        IS_TUNNEL_V6 = 8,
        UDP_ENCAP = 16,
        IS_INBOUND = 64,
        ASYNC = 128,
    }
}

structure! {
    /// The outer header of an SA in tunnel mode.
    #[derive(Copy, Default, Eq)]
    Tunnel {
        instance: u32,
        src: Option<IpAddr>,
        dst: Option<IpAddr>,
        sw_if_index: u32,
        table_id: u32,
        encap_decap_flags: TunnelEncapDecapFlags,
        mode: TunnelMode,
        flags: u8,
        dscp: u8,
        hop_limit: u8,
    }

    /// A key: the first `length` bytes of `data`.
    #[derive(Eq)]
    Key {
        length: u8,
        data: Secret<[u8; 128]>,
    }

    /// An SA.
    #[derive(Eq)]
    IpsecSadEntryV4 {
        /// IKEv2 sets the highest bit.
        sad_id: u32,
        spi: u32,
        protocol: u32,
        crypto_algorithm: u32,
        crypto_key: Key,
        integrity_algorithm: u32,
        integrity_key: Key,
        flags: IpsecSadFlags,
        tunnel: Tunnel,
        salt: u32,
        /// Both ports are 0 without `UDP_ENCAP`.
        udp_src_port: u16,
        udp_dst_port: u16,
        anti_replay_window_size: u32,
    }

    /// The SAs of a tunnel interface, by id.
    #[derive(Eq)]
    IpsecTunnelProtect {
        sw_if_index: u32,
        nh: Option<IpAddr>,
        sa_out: u32,
        sa_in: Vec<u32> [n_sa_in: u8],
    }
}

api! {
    /// VPP's core: IPsec.
    "ipsec"

    /// Changes the outer header of an SA. The port 65535 leaves a port unchanged.
    #[derive(Copy, Eq)]
    call IpsecSadEntryUpdate = ipsec_sad_entry_update "1412af86" {
        sad_id: u32,
        /// Whether `tunnel` is set.
        is_tun: bool,
        tunnel: Tunnel,
        udp_src_port: u16,
        udp_dst_port: u16,
    }

    /// Lists SAs, including keys.
    #[derive(Copy, Default, Eq)]
    dump IpsecSaV5Dump = ipsec_sa_v5_dump "2076c2f4" {
        sa_id: Option<u32>,
    }
    -> #[derive(Eq)]
    IpsecSaV5Details = ipsec_sa_v5_details "3cfecfbd" {
        entry: IpsecSadEntryV4,
        sw_if_index: Option<u32>,
        seq_outbound: u64,
        last_seq_inbound: u64,
        replay_window: u64,
        thread_index: u32,
        stat_index: u32,
    }

    /// Lists the protected tunnel interfaces.
    #[derive(Copy, Default, Eq)]
    dump IpsecTunnelProtectDump = ipsec_tunnel_protect_dump "f9e6675e" {
        sw_if_index: Option<u32>,
    }
    -> #[derive(Eq)]
    IpsecTunnelProtectDetails = ipsec_tunnel_protect_details "21663a50" {
        tun: IpsecTunnelProtect,
    }
}
