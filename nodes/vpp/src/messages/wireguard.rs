//! WireGuard interfaces and their peers.
//!
//! Quirks of VPP 24.10:
//! - Remove an interface's peers before the interface. VPP can crash if it has many.
//! - Give each interface its own port. Interfaces may share one, but once one of them is deleted,
//!   the others accept no new handshakes.
//! - A peer cannot be changed: remove it and add it again. Remove its routes first and restore them
//!   afterwards, or packets go to its old address.
//! - VPP drops packets to an on-link host until it has resolved the host's MAC address. A peer
//!   there misses the first handshake and waits 5 s for the next. Add a route to
//!   [`FibPath::host`](crate::ip::FibPath::host) before the interface goes up, so that VPP resolves
//!   the address.
//! - Routes to a peer's addresses are not created automatically: see
//!   [`ip::IpRouteAddDel`](crate::ip).
//! - Preshared keys are not supported.

use std::net::IpAddr;

use crate::define::{api, flags, structure};
use crate::types::{Prefix, Secret};

flags! {
    /// A peer's state.
    WireguardPeerFlags: u8 {
        /// The peer does not respond.
        STATUS_DEAD = 1,
        /// The peer has a session.
        ESTABLISHED = 2,
    }
}

structure! {
    /// A WireGuard interface.
    #[derive(Default, Eq)]
    WireguardInterface {
        /// The number in its name, as in `wg7`; at most 16,383. `None` lets VPP choose.
        user_instance: Option<u32>,
        /// Ignored on creation.
        sw_if_index: Option<u32>,
        private_key: Secret<[u8; 32]>,
        /// VPP derives it from the private key.
        public_key: [u8; 32],
        port: u16,
        /// The source address of its packets.
        src_ip: Option<IpAddr>,
    }

    /// A peer of a WireGuard interface.
    #[derive(Default, Eq)]
    WireguardPeer {
        /// Ignored when the peer is added.
        peer_index: Option<u32>,
        /// Must be unique across all of a VPP's interfaces.
        public_key: [u8; 32],
        /// If `endpoint` is `None`, this is 0 until the peer initiates a handshake.
        port: u16,
        /// In seconds; 0 disables it.
        persistent_keepalive: u16,
        /// The table in which the endpoint is looked up.
        table_id: u32,
        /// The peer's address. VPP follows a roaming peer.
        endpoint: Option<IpAddr>,
        sw_if_index: u32,
        flags: WireguardPeerFlags,
        /// At least one.
        allowed_ips: Vec<Prefix> [n_allowed_ips: u8],
    }
}

api! {
    /// The plugin `wireguard`.
    "wireguard"

    /// Creates a WireGuard interface, initially down.
    #[derive(Default, Eq)]
    call WireguardInterfaceCreate = wireguard_interface_create "a530137e" {
        interface: WireguardInterface,
        /// Lets VPP generate the private key.
        generate_key: bool,
    }
    -> #[derive(Copy, Default, Eq)]
    WireguardInterfaceCreateReply = wireguard_interface_create_reply "5383d31f" {
        retval: i32,
        sw_if_index: u32,
    }

    /// Deletes a WireGuard interface. Remove its peers first: VPP 24.10 can crash otherwise.
    #[derive(Copy, Default, Eq)]
    call WireguardInterfaceDelete = wireguard_interface_delete "f9e6675e" {
        sw_if_index: u32,
    }

    /// Lists the WireGuard interfaces. The default lists all, without private keys.
    #[derive(Copy, Default, Eq)]
    dump WireguardInterfaceDump = wireguard_interface_dump "2c954158" {
        show_private_key: bool,
        sw_if_index: Option<u32>,
    }
    -> #[derive(Default, Eq)]
    WireguardInterfaceDetails = wireguard_interface_details "0dd4865d" {
        interface: WireguardInterface,
    }

    /// Adds a peer.
    #[derive(Default, Eq)]
    call WireguardPeerAdd = wireguard_peer_add "9b8aad61" {
        peer: WireguardPeer,
    }
    -> #[derive(Copy, Default, Eq)]
    WireguardPeerAddReply = wireguard_peer_add_reply "084a0cd3" {
        retval: i32,
        peer_index: u32,
    }

    /// Removes a peer.
    #[derive(Copy, Default, Eq)]
    call WireguardPeerRemove = wireguard_peer_remove "3b74607a" {
        peer_index: u32,
    }

    /// Lists the peers of all interfaces, or one peer.
    #[derive(Copy, Default, Eq)]
    dump WireguardPeersDump = wireguard_peers_dump "3b74607a" {
        peer_index: Option<u32>,
    }
    -> #[derive(Default, Eq)]
    WireguardPeersDetails = wireguard_peers_details "6a9f6bc3" {
        peer: WireguardPeer,
    }

    /// Enables or disables a [`WireguardPeerEvent`] for each peer state change. It applies only to
    /// existing peers, so repeat it after adding peers.
    #[derive(Copy, Default, Eq)]
    call WantWireguardPeerEvents = want_wireguard_peer_events "3bc666c8" {
        sw_if_index: Option<u32>,
        peer_index: Option<u32>,
        /// 1 or 0.
        enable_disable: u32,
        pid: u32,
    }

    /// A peer's state changed.
    #[derive(Copy, Default, Eq)]
    event WireguardPeerEvent = wireguard_peer_event "4e1b5d67" {
        pid: u32,
        peer_index: u32,
        flags: WireguardPeerFlags,
    }

    /// Moves encryption and decryption off the receiving thread.
    #[derive(Copy, Default, Eq)]
    call WgSetAsyncMode = wg_set_async_mode "a6465f7c" {
        async_enable: bool,
    }
}
