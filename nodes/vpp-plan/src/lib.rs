//! Configures VPP for the CVLANs of a gateway, from any state, with as few calls as possible.
//!
//! ```text
//! map ──► desired ──┐
//!                   ├──► plan ──► steps ──► run ──► VPP
//! dumps ──► actual ─┘
//! ```
//!
//! [`desired`], [`actual`] and [`plan`] are pure functions. [`Dumps::read`] and [`run`] use VPP.
//! The same reconciliation runs at startup, on a network map change, after a VPP restart and
//! periodically.
//!
//! The call that creates a VPP object also marks it as ours. A crash between two calls therefore
//! leaves nothing that the next plan cannot find:
//! - tables by their name, `cvlan:7`, and all routes in them that were added through the API;
//! - WireGuard interfaces by their instance number, 1,000 plus the CVLAN's, and all their peers;
//! - loopbacks by their MAC address, and ACLs by their tag, `cvlan:7:policy`;
//! - routes in VPP's main table by their source, `cvlan`;
//! - site tunnels by their instance number, from 1,000,000 up, and their IKE profiles by name,
//!   `cvlan:7:203.0.113.9`. They share the table `cvlan:sites`, which is never deleted.
//!
//! Everything else belongs to VPP's operator and is never touched.
//!
//! A CVLAN with access rules has two tables. Without them, the ingress table leads to the peers.
//! No route leads to a loopback before its ACLs are bound.
//!
//! ```text
//! peers ─────────────────────┐
//! sites ─ ACL ───────────────┼─► ingress table ─► policy loopback ─► egress table ─► peers, sites,
//! main table ─ LAN loopback ─┘                                                       main table
//! ```
#![cfg_attr(
    test,
    allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, clippy::indexing_slicing)
)]

mod acl;
mod actual;
mod allowed_ips;
mod desired;
mod loopback;
mod plan;
mod run;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub use acl::{Acls, Attachment};
pub use actual::{Dumps, Indexes, actual};
pub use desired::{Cvlan, Member, desired};
pub use loopback::Loopback;
pub use plan::{Step, plan};
pub use run::{APIS, run};
pub use site::{Site, TUNNEL_MTU, announce_restart};
use vpp_api_client::{Prefix, Secret};

/// The number of a CVLAN on this gateway.
pub type Number = u32;

/// A WireGuard public key.
pub type PublicKey = [u8; 32];

/// The actual or desired VPP objects of each CVLAN.
pub type State = BTreeMap<Number, Parts>;

/// A CVLAN's table and interface are numbered 1,000 plus the CVLAN's number. VPP's operator must
/// use other numbers. VPP's own start at 0, and WireGuard instances end at 16,383.
pub const FIRST_NUMBER: u32 = 1000;

/// An egress table is numbered and named like the table of a CVLAN whose number is this much
/// higher. After a rollback, a version without ACLs therefore removes its routes.
const EGRESS_OFFSET: Number = 100_000;

/// One of a CVLAN's routing tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Table {
    /// Receives every packet. Without access rules it is the only table.
    Ingress,
    /// Receives the packets that the access rules allow.
    Egress,
}

impl Table {
    fn id(self, number: Number) -> u32 {
        FIRST_NUMBER + number + if self == Self::Egress { EGRESS_OFFSET } else { 0 }
    }

    fn identify(id: u32) -> Option<(Number, Self)> {
        let number = id.checked_sub(FIRST_NUMBER)?;
        let egress = number.checked_sub(EGRESS_OFFSET).map(|number| (number, Self::Egress));
        egress.or(Some((number, Self::Ingress)))
    }
}

/// The next hop of each prefix in a table. `None` marks a route that no CVLAN needs.
pub type Routes = BTreeMap<Prefix, Option<NextHop>>;

/// The VPP objects that belong to one CVLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Parts {
    /// Whether the IPv4 and IPv6 tables exist.
    pub tables: [bool; 2],
    pub interface: Option<Interface>,
    pub peers: BTreeMap<PublicKey, Peer>,
    /// The tunnels to sites, by the public address of each site's router.
    pub sites: BTreeMap<Ipv4Addr, Site>,
    /// Prefixes that VPP's main table routes to the CVLAN: `true` if through the LAN loopback.
    pub ranges: BTreeMap<Prefix, bool>,
    /// The routes of the ingress table.
    pub routes: Routes,
    pub egress_tables: [bool; 2],
    pub egress_routes: Routes,
    /// The addresses of each loopback; `None` if it is incomplete.
    pub loopbacks: BTreeMap<Loopback, Option<BTreeSet<Prefix>>>,
    pub acls: BTreeMap<Attachment, Acls>,
}

impl Parts {
    /// Returns true if forwarded packets cross the policy loopback.
    pub fn has_policy(&self) -> bool {
        self.acls.contains_key(&Attachment::POLICY)
    }

    /// Returns true if every forwarded packet passes the ACLs of `wanted`.
    pub fn enforces(&self, wanted: &Self) -> bool {
        let is_installed = |(attachment, acls): (&Attachment, &Acls)| match attachment {
            Attachment::Site(remote) if !self.sites.contains_key(remote) => true,
            _ => self.acls.get(attachment) == Some(acls),
        };
        let has_bypass = wanted.has_policy()
            && self.routes.values().any(|next_hop| *next_hop != Some(NextHop::Policy));
        // The ACLs' prefixes span unassigned addresses, so a leftover peer could gain access.
        let has_only_wanted_peers = self.peers.iter().all(|(key, peer)| {
            wanted.peers.get(key).is_some_and(|other| other.allowed_ips == peer.allowed_ips)
        });
        wanted.acls.is_empty()
            || (!has_bypass && has_only_wanted_peers && wanted.acls.iter().all(is_installed))
    }
}

/// The next hop of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextHop {
    /// The peer with this address.
    Peer(IpAddr),
    /// The site whose router has this public address.
    Site(Ipv4Addr),
    /// A lookup in VPP's main table.
    Main,
    /// The policy loopback.
    Policy,
}

/// A CVLAN's WireGuard interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Interface {
    /// Settings that can only be changed by recreating the interface.
    pub identity: Identity,
    /// Only set for an interface that is to be created.
    pub private_key: Secret<[u8; 32]>,
    /// The MTU in bytes.
    pub mtu: u32,
    /// The TCP MSS clamp in bytes; 0 disables it.
    pub mss: u16,
    /// The gateway's own addresses.
    pub addresses: BTreeSet<Prefix>,
    /// Whether the interface is admin up. A standby gateway is fully configured but down.
    pub is_up: bool,
}

/// Settings that can only be changed by recreating the interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The public key, derived from the private key.
    pub public_key: PublicKey,
    pub port: u16,
    /// The source address of outgoing packets.
    pub source: Option<IpAddr>,
    /// Whether the interface is in the CVLAN's tables. VPP can only move it while it has no
    /// address.
    pub is_in_tables: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's WireGuard allowed IPs.
    pub allowed_ips: Vec<Prefix>,
    /// VPP has an IPv4 prefix that also admits IPv6 sources, so the peer must be replaced.
    pub admits_other_family: bool,
    /// Persistent keepalive in seconds; 0 disables it.
    pub keepalive: u16,
    /// The initial endpoint. VPP follows a roaming peer, so this is never compared.
    pub endpoint: Option<SocketAddr>,
}
