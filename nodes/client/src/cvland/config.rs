//! What the data daemon runs and saves, made of what it was told.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};
use uuid::Uuid;

/// This machine and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Config {
    /// Names this configuration; compared, not understood.
    pub checkpoint: String,
    /// The machine's own addresses, with the network's prefix length.
    pub addresses: Vec<IpNet>,
    /// The other machines.
    pub peers: Vec<Peer>,
}

/// Another machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub node_id: Uuid,
    /// X25519.
    pub public_key: [u8; 32],
    /// Its addresses in the network.
    pub addresses: Vec<IpAddr>,
    /// Where its WireGuard socket may be, best first.
    pub endpoints: Vec<SocketAddr>,
}

/// A change of a [`Config`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Patch {
    /// The configuration it leads to.
    pub checkpoint: String,
    /// Present where they changed.
    pub addresses: Option<Vec<IpNet>>,
    /// New peers, and all of a changed one.
    pub upserts: Vec<Peer>,
    /// Peers that are gone.
    pub removed: Vec<Uuid>,
}

/// Networks behind machines of the CVLAN.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Routes {
    /// Networks behind other machines; at most one router of each.
    pub behind: Vec<Behind>,
    /// Networks that this machine forwards packets into.
    pub forwarded: Vec<Forwarded>,
    /// The exit that this machine uses.
    #[serde(default)]
    pub exit: Option<Exit>,
    /// Prefixes without a visible router.
    #[serde(default)]
    pub rejected: Vec<IpNet>,
    /// Prefixes for which this machine is a standby router.
    #[serde(default)]
    pub standby: Vec<IpNet>,
    /// Longer prefixes of other routers inside `forwarded`. This machine does not forward their packets.
    #[serde(default)]
    pub excluded: Vec<IpNet>,
}

/// The machine that this one sends its internet traffic through, or nowhere.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exit {
    pub router: Uuid,
    /// The parts of the internet that it forwards packets into: 0.0.0.0/0, ::/0. Packets for the rest
    /// are refused.
    pub internet: Vec<IpNet>,
}

/// A network behind another machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Behind {
    pub network: IpNet,
    /// The node that forwards packets into it.
    pub router: Uuid,
}

/// A network that this machine forwards packets into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub network: IpNet,
    /// Packets get this machine's own address there, so that the network needs no route back.
    pub masquerade: bool,
    /// Hosts there may open connections to machines of the CVLAN. Otherwise they only answer.
    #[serde(default)]
    pub inbound: bool,
}
