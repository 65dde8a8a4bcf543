//! Configures VPP for the CVLANs of a gateway, from any state, with as few calls as possible.
//!
//! ```text
//! map ──► desired ──┐
//!                   ├──► plan ──► steps ──► run ──► VPP
//! dumps ──► actual ─┘
//! ```
//!
//! [`desired`], [`actual`] and [`plan`] are pure functions. [`Dumps::read`] and [`run`] use VPP.
//! There is one way for every occasion: a start, a change of the map, a restart of VPP, and a
//! regular check.
//!
//! A part of VPP is ours if the call that makes it says so. A crash between two calls therefore
//! leaves nothing that the next plan does not find:
//! - tables by their name, `cvlan:7`, and all routes in them that came by the API;
//! - WireGuard interfaces by their number, 1,000 and the CVLAN's, and all their peers;
//! - routes in VPP's main table by their source, `cvlan`;
//! - tunnels to sites by their number, from 1,000,000 on, and their IKE profiles by name,
//!   `cvlan:7:203.0.113.9`.
//!
//! Everything else belongs to VPP's operator and is never touched.
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod actual;
mod desired;
mod plan;
mod run;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub use actual::{Dumps, Indexes, actual};
pub use desired::{Cvlan, Member, desired};
pub use plan::{Step, plan};
pub use run::{APIS, run};
pub use site::{Site, TUNNEL_MTU};
use vpp_api_client::{Prefix, Secret};

/// The number of a CVLAN on this gateway.
pub type Number = u32;

/// A WireGuard public key.
pub type PublicKey = [u8; 32];

/// The parts of VPP that belong to each CVLAN, as they are or as they should be.
pub type State = BTreeMap<Number, Parts>;

/// A CVLAN's table and interface have the number 1,000 and the CVLAN's own. VPP's operator must use
/// other numbers. VPP's own begin at 0, and WireGuard interfaces end at 16,383.
pub const FIRST_NUMBER: u32 = 1000;

/// The parts of VPP that belong to one CVLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// Whether there is a table, for IPv4 and for IPv6.
    pub tables: [bool; 2],
    /// The WireGuard interface.
    pub interface: Option<Interface>,
    /// The peers of the interface.
    pub peers: BTreeMap<PublicKey, Peer>,
    /// The tunnels to sites, by the public address of each site's router.
    pub sites: BTreeMap<Ipv4Addr, Site>,
    /// Prefixes that VPP's main table leads into the CVLAN's.
    pub ranges: BTreeSet<Prefix>,
    /// Where each prefix of the table leads. `None` is a route that no CVLAN needs.
    pub routes: BTreeMap<Prefix, Option<NextHop>>,
}

/// Where the packets of a route go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextHop {
    /// To the peer that has this address.
    Peer(IpAddr),
    /// To the site whose router has this public address.
    Site(Ipv4Addr),
    /// Where VPP's main table says.
    Main,
}

/// A CVLAN's WireGuard interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// The settings that only a new interface can change.
    pub identity: Identity,
    /// Only known of an interface that is to be made.
    pub private_key: Secret<[u8; 32]>,
    /// The largest packet, in bytes.
    pub mtu: u32,
    /// The largest segment of TCP, in bytes; 0 for no limit.
    pub mss: u16,
    /// The gateway's own addresses.
    pub addresses: BTreeSet<Prefix>,
    /// Whether it works. A standby gateway has everything, switched off.
    pub is_up: bool,
}

/// The settings that only a new interface can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The public key, which follows from the private one.
    pub public_key: PublicKey,
    /// The UDP port.
    pub port: u16,
    /// The address that packets come from.
    pub source: Option<IpAddr>,
    /// Whether it is in the CVLAN's tables. VPP can put it there only while it has no address.
    pub is_in_tables: bool,
}

/// A peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The addresses that it may send from and is reached at.
    pub allowed_ips: Vec<Prefix>,
    /// In seconds; 0 for none.
    pub keepalive: u16,
    /// Where it is called first. VPP follows a peer that moves, so this is never compared.
    pub endpoint: Option<SocketAddr>,
}
