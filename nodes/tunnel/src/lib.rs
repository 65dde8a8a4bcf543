//! The software data plane of a machine: WireGuard on a TUN device.
//!
//! ```text
//!   Config / Patch ──► Tunnel ──► difference ──► peers, AllowedIPs, addresses
//!                        │
//!   tick(now) ──────────►│── EndpointSearches: which endpoint of each plain peer (no I/O)
//!                        │── LostPeers: who is called again after an outage (no I/O)
//!   HostNetwork ────────►│── AddressPlan: which addresses lead into the tunnel (no I/O)
//!                        │     └─► Routing: the system keeps to it (cvlan-system)
//!                        ▼
//!         TunDevice ◄──► Plane (plane/) ◄──► UDP
//!                          │  │ Handshakes, Session (noise/, no I/O), Frame, Run (packet/, no I/O)
//!                          │  │ Filter: which packets the access rules let pass (filter/, no I/O)
//!                          │  ▼
//!          relay ◄── RelayPort ──► PeerTransport ── PeerPaths: direct or relayed (no I/O)
//! ```
//!
//! [`Tunnel`] is all that a machine's daemon knows of a data plane; [`WireGuard`] is the one there is. On a machine
//! without a TUN device, packets go to a [`UserStack`] of the same process. [`Hub`]
//! is that of a gateway: it has no TUN device, and passes packets from peer to peer.
//!
//! Invariants:
//! - A peer may send from, and is reached at, its own addresses only (/32 and /128), and those of the
//!   networks behind it.
//! - What did not change is not touched: a session outlives every configuration in which its peer
//!   stays as it is.
//! - An endpoint inside a tunnel's network is never used: it would carry one tunnel through another,
//!   or through itself.
//! - Packets for a peer go into the tunnel or nowhere, whatever networks the machine is on.
//! - The longest prefix of the CVLAN decides, also if no peer is its router. A wider route never takes its packets.
//! - While the machine uses an exit, so do packets for the internet, but for the tunnel's own.
//! - A [`Filter`] tracks each flow with a peer, and enforces the access rules at both of its ends.
//! - Path choice does no I/O and reads no clock.
//!
//! Start reading at [`Tunnel`], then `plain_peer.rs` for peers of any version, and `peer_path/mod.rs` for
//! those that are connected to the relay.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::panic,
        clippy::indexing_slicing,
        clippy::disallowed_methods
    )
)]

mod address_plan;
mod bounds;
mod called_address;
mod clock;
mod datagram;
mod direct_path;
mod drops;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod hub;
#[cfg(test)]
mod lab;
mod lost_peers;
mod message;
mod noise;
mod packet;
mod path_width;
mod peer_path;
mod peer_paths;
mod peer_transport;
mod plain_peer;
mod plane;
mod prefix_table;
mod public_address;
mod reachability;
mod wireguard;

use cvlan_system::routing::AddressRefused;
use ipnet::IpNet;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use address_plan::Conflict;
pub use called_address::HubPlace;
pub use clock::uptime_ms;
pub use drops::{DropCounters, DropReason};
pub use filter::{
    Dropped, Filter, FilterMember, FilterMemory, FilterReport, Port, RuleCount,
    SAVED_TABLE_BYTES_MAX, SavedTableError,
};
pub use hub::{Hub, Outlet, Switch};
pub use peer_transport::{RelayInbox, RelayPort};
pub use plane::{PacketPort, UserStack, Verdict};
pub use prefix_table::{PrefixAction, PrefixTable};
pub use wireguard::WireGuard;

/// MTU of the TUN device, usually: 1500 less IPv6, UDP and WireGuard's own 80 bytes.
pub const MTU: u16 = 1420;
/// IPv6 takes no less (RFC 8200, section 5).
pub const MTU_MIN: u16 = 1280;
/// For links that take 9000 bytes.
pub const MTU_MAX: u16 = 9000 - 80;
/// How often an idle peer is sent an empty packet, so that address translators between keep the way
/// open, in seconds. Peers at the relay need none.
pub const KEEPALIVE_S: u16 = 25;
/// Endpoint candidates of one peer that are looked at.
pub const ENDPOINTS_MAX: usize = 16;

/// An X25519 public key (RFC 7748): who a peer is.
pub type PublicKey = [u8; 32];

/// What stays the same while a data plane runs.
#[derive(Clone)]
pub struct Device {
    /// Name of the TUN device, at most 15 bytes.
    pub ifname: String,
    /// X25519 private key.
    pub private_key: [u8; 32],
    /// UDP port of the WireGuard socket.
    pub listen_port: u16,
    /// Longest packet inside the tunnel, bytes; outside it is up to 80 longer.
    pub mtu: u16,
    /// What the kernel does with many packets at a time.
    pub offloads: Offloads,
}

/// Many packets of one connection pass between kernel and tunnel in one piece, which is several times as fast.
/// Some kernels and drivers damage such pieces, so each kind can be switched off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Offloads {
    /// The kernel cuts datagrams that leave for a peer (UDP_SEGMENT).
    pub udp_send: bool,
    /// The kernel joins datagrams that come from a peer (UDP_GRO).
    pub udp_receive: bool,
    /// The kernel takes TCP packets in one piece from the tunnel.
    pub tun_tcp: bool,
    /// The same for UDP packets.
    pub tun_udp: bool,
}

impl Default for Offloads {
    fn default() -> Self {
        Self { udp_send: true, udp_receive: true, tun_tcp: true, tun_udp: true }
    }
}

impl Offloads {
    /// Those that both allow.
    pub(crate) fn and(self, other: Self) -> Self {
        Self {
            udp_send: self.udp_send && other.udp_send,
            udp_receive: self.udp_receive && other.udp_receive,
            tun_tcp: self.tun_tcp && other.tun_tcp,
            tun_udp: self.tun_udp && other.tun_udp,
        }
    }

    /// Names of all of them.
    pub const NAMES: [&str; 4] = ["udp-send", "udp-receive", "tun-tcp", "tun-udp"];

    /// All but those of `names`. An error has the first name that is none.
    pub fn without<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self, &'a str> {
        let mut offloads = Self::default();
        for name in names {
            let offload = match name {
                "udp-send" => &mut offloads.udp_send,
                "udp-receive" => &mut offloads.udp_receive,
                "tun-tcp" => &mut offloads.tun_tcp,
                "tun-udp" => &mut offloads.tun_udp,
                _ => return Err(name),
            };
            *offload = false;
        }
        Ok(offloads)
    }
}

impl fmt::Debug for Device {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Device")
            .field("ifname", &self.ifname)
            .field("listen_port", &self.listen_port)
            .finish_non_exhaustive()
    }
}

/// Everything that a data plane is told.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// The machine's own addresses, with the network's prefix length: that prefix is routed into
    /// the tunnel.
    pub addresses: Vec<IpNet>,
    /// The other machines; at most one of a key.
    pub peers: Vec<Peer>,
}

/// The networks that a machine is on without the tunnel, and what it needs there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostNetwork {
    /// Addresses of its interfaces, each with its network.
    pub networks: Vec<IpNet>,
    /// The same for other tunnels.
    pub tunnels: Vec<IpNet>,
    /// Routers and controllers.
    pub required: Vec<IpAddr>,
    /// Name servers; they may be in the CVLAN.
    pub name_servers: Vec<IpAddr>,
    /// The machine uses an exit: packets that none of its networks has go into the tunnel or nowhere.
    pub exit: bool,
}

/// Another machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// By which the peer is known.
    pub public_key: PublicKey,
    /// Its addresses in the network.
    pub addresses: Vec<IpAddr>,
    /// Other networks, which it forwards packets into. A network is behind one peer at a time. An exit
    /// that this machine uses has 0.0.0.0/0, ::/0 or both.
    pub networks: Vec<IpNet>,
    /// Where its WireGuard socket may be, best first; the first [`ENDPOINTS_MAX`] count.
    pub endpoints: Vec<SocketAddr>,
}

impl Peer {
    /// All that packets to and from it may have as its side's address: WireGuard's AllowedIPs.
    pub(crate) fn allowed(&self) -> Vec<IpNet> {
        let own = self.addresses.iter().map(|address| IpNet::from(*address));
        own.chain(self.networks.iter().map(IpNet::trunc)).collect()
    }

    /// True where that is the same for `other`.
    pub(crate) fn same_allowed(&self, other: &Self) -> bool {
        self.addresses == other.addresses && self.networks == other.networks
    }
}

/// A change of a [`Config`]. Removals come before upserts: an address may go from one peer to
/// another.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patch {
    /// Present where they changed.
    pub addresses: Option<Vec<IpNet>>,
    /// New peers, and all of a changed one.
    pub upserts: Vec<Peer>,
    /// Peers that are gone.
    pub removed: Vec<PublicKey>,
}

/// How a peer is doing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStats {
    /// By which the peer is known.
    pub public_key: PublicKey,
    /// Where packets to it go now.
    pub endpoint: Option<SocketAddr>,
    /// Age of the session; None where there is none.
    pub last_handshake: Option<Duration>,
    /// Bytes received from it.
    pub rx_bytes: u64,
    /// Bytes sent to it.
    pub tx_bytes: u64,
    /// By which way it is reached.
    pub reach: Reach,
    /// For how long that has been so.
    pub reach_for: Duration,
}

/// By which way a peer is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reach {
    /// Packets go straight to it.
    Direct,
    /// They go through a relay.
    Relayed,
    /// It is connected to the relay, and yet does not answer.
    Unanswered,
    /// Not at all, and nothing says that it is on.
    #[default]
    Absent,
}

/// Why a data plane does not run.
#[derive(Debug, thiserror::Error)]
pub enum TunnelError {
    /// The TUN device cannot be made.
    #[error(
        "cannot make the TUN device {ifname}: {source}; it needs /dev/net/tun, CAP_NET_ADMIN and a free name"
    )]
    Tun {
        /// Its name.
        ifname: String,
        /// What the kernel said.
        source: io::Error,
    },
    /// An address cannot be set on the TUN device.
    #[error(transparent)]
    Address(#[from] AddressRefused),
    /// The UDP port cannot be bound.
    #[error(
        "cannot listen on UDP port {port}: {source}; another WireGuard may hold it: choose another port, for cvland with CVLAN_LISTEN_PORT"
    )]
    Port {
        /// The port.
        port: u16,
        /// What the kernel said.
        source: io::Error,
    },
    /// WireGuard itself refused.
    #[error("WireGuard: {0}")]
    WireGuard(String),
    /// A patch without a configuration before it.
    #[error("the tunnel is down: a change needs a whole configuration first")]
    Down,
}

impl TunnelError {
    /// Stable name of the kind of error.
    pub fn code(&self) -> &'static str {
        match self {
            TunnelError::Tun { .. } => "tun_unavailable",
            TunnelError::Address(_) => "address_refused",
            TunnelError::Port { .. } => "port_unavailable",
            TunnelError::WireGuard(_) => "wireguard_failed",
            TunnelError::Down => "tunnel_down",
        }
    }
}

/// A data plane.
pub trait Tunnel: Send {
    /// Brings the tunnel to `config`, touching only what differs; brings it up where it is down. On
    /// an error it may be partly there: the next call goes on from where it is.
    fn configure(
        &mut self,
        config: &Config,
        now: Instant,
    ) -> impl Future<Output = Result<(), TunnelError>> + Send;

    /// Changes a running tunnel.
    fn patch(
        &mut self,
        patch: &Patch,
        now: Instant,
    ) -> impl Future<Output = Result<(), TunnelError>> + Send;

    /// Takes the tunnel down: no device, no socket, no peer.
    fn down(&mut self) -> impl Future<Output = ()> + Send;

    /// Takes the tunnel down until another process brings it up. Packets for subnets and for the exit are
    /// rejected meanwhile.
    fn hand_over(&mut self) -> impl Future<Output = ()> + Send {
        self.down()
    }

    /// Begins every session anew, each peer where it is. A handshake carries the time, and peers
    /// take none from before the last one that they took: to be called once the machine's clock was
    /// put right.
    fn restart(&mut self) -> impl Future<Output = ()> + Send;

    /// The machine has slept: peers may have ended their sessions, and routers forgotten paths. The next tick asks.
    fn slept(&mut self) {}

    /// How the peers are doing, ordered by key.
    fn stats(&self) -> impl Future<Output = Vec<PeerStats>> + Send;

    /// How one peer is doing; `None` where the tunnel has no such peer.
    fn peer_stats(&self, key: &PublicKey) -> impl Future<Output = Option<PeerStats>> + Send;

    /// Addresses that the CVLAN and the machine's own networks both have.
    fn conflicts(&self) -> Vec<Conflict>;

    /// Which packets the kernel may pass on in one piece from now on, of those that the device's settings allow.
    fn offloads_set(&mut self, offloads: Offloads) {
        let _ = offloads;
    }

    /// By what packets are judged, beginning with the next one; `None`: all pass.
    fn filter_set(&mut self, filter: Option<Arc<Filter>>) {
        let _ = filter;
    }

    /// Sets all prefixes of the CVLAN. Call this before the peers change; the system's routes follow with that change.
    fn prefixes_set(&mut self, prefixes: PrefixTable) {
        let _ = prefixes;
    }

    /// What the filter has done so far.
    fn filter_report(&self) -> FilterReport {
        FilterReport::default()
    }

    /// The packets discarded since the tunnel came up, by reason.
    fn drops(&self) -> Vec<(DropReason, u64)> {
        Vec::new()
    }

    /// Something about the machine's network has changed, perhaps what the tunnel has there: the
    /// next tick puts that back. A tunnel that is down remembers the network for when it comes up.
    fn host_network_set(&mut self, host_network: HostNetwork);

    /// Looks after the paths. Returns after how long it wants to be called again.
    fn tick(&mut self, now: Instant) -> impl Future<Output = Duration> + Send;
}
