//! The configuration that the data daemon runs and saves, derived from the network map.

use cvlan_base::net::translation::PrefixMap;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use uuid::Uuid;

/// This machine and its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Config {
    /// Opaque identifier of this configuration; only compared for equality.
    pub checkpoint: String,
    /// The machine's own addresses, with the network's prefix length.
    pub addresses: Vec<IpNet>,
    pub peers: Vec<Peer>,
}

/// Another node in the CVLAN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Peer {
    pub node_id: Uuid,
    /// X25519.
    pub public_key: [u8; 32],
    /// Its addresses in the CVLAN.
    pub addresses: Vec<IpAddr>,
    /// Candidate WireGuard endpoints, best first.
    pub endpoints: Vec<SocketAddr>,
}

/// A delta to a [`Config`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Patch {
    /// Checkpoint of the resulting configuration.
    pub checkpoint: String,
    /// Present only if they changed.
    pub addresses: Option<Vec<IpNet>>,
    /// New and changed peers, each in full.
    pub upserts: Vec<Peer>,
    /// Removed peers.
    pub removed: Vec<Uuid>,
}

/// Subnet routes and the exit node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Routes {
    /// Subnets routed through other machines, by prefix. `limit_routes` leaves one router for each.
    pub behind: Vec<RemoteSubnet>,
    /// Subnets for which this machine is the router.
    pub forwarded: Vec<Forwarded>,
    /// The exit node that this machine uses.
    #[serde(default)]
    pub exit: Option<Exit>,
    /// All selected exit nodes, the preferred one first. It includes `exit`, and is empty without standbys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exit_list: Vec<Exit>,
    /// Prefixes without a visible router.
    #[serde(default)]
    pub rejected: Vec<IpNet>,
    /// Prefixes for which this machine is a standby router.
    #[serde(default)]
    pub standby: Vec<IpNet>,
    /// Longer prefixes of other routers inside `forwarded`. This machine does not forward their packets.
    #[serde(default)]
    pub excluded: Vec<IpNet>,
    /// Separate from `forwarded`, so that an earlier version does not forward these subnets untranslated.
    #[serde(default)]
    pub translation: Translation,
    /// The addresses of the peers that an isolated machine had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_peers: Vec<IpAddr>,
    #[serde(default, skip_serializing_if = "SavedConsent::is_default")]
    pub consent: SavedConsent,
}

/// The limits under which the routes were computed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedConsent {
    /// Present if the machine forwards only these prefixes.
    pub offers: Option<Vec<IpNet>>,
    /// A copy of the setting, which outlasts a lost `preferences.json`.
    pub forward_trusted_only: bool,
    /// Likewise.
    pub strict_routes: bool,
    /// The routes that the lock does not list, each with its local prefix.
    pub unlisted: BTreeMap<IpNet, IpNet>,
    /// The same for the routes that the machine does not offer.
    pub unoffered: BTreeMap<IpNet, IpNet>,
    /// The routes of other routers that the lock omits, wholly or partly.
    pub ignored: BTreeSet<IpNet>,
    /// The listed prefixes whose current router the lock does not list for them.
    pub unlisted_routers: BTreeMap<IpNet, Uuid>,
    /// The public subnets that have entered the tunnel by an exit node's line. They count as listed while they have a route.
    pub exit_subnets: BTreeSet<IpNet>,
}

impl SavedConsent {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl Routes {
    /// All subnets for which this machine is the router, by the addresses that its kernel sees.
    pub fn local_subnets(&self) -> impl Iterator<Item = &Forwarded> {
        self.forwarded.iter().chain(self.translation.subnets.iter().map(|it| &it.local))
    }

    /// The subnets of which this machine is the active router or a standby.
    pub fn served_subnets(&self) -> impl Iterator<Item = IpNet> {
        let active = self.local_subnets().map(|own| own.network).filter(|own| own.prefix_len() > 0);
        active.chain(self.standby.iter().copied())
    }
}

/// The subnets that this machine translates, and the translated subnets of other routers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Translation {
    pub subnets: Vec<TranslatedSubnet>,
    /// The local prefixes of the translated subnets for which this machine is a standby router.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standby: Vec<IpNet>,
    /// Published prefixes to which the hosts of an inbound subnet may connect.
    pub remote: Vec<IpNet>,
    /// Published prefixes whose hosts may connect to `subnets`.
    pub remote_inbound: Vec<IpNet>,
}

impl Translation {
    /// The maps from published prefixes to local ones.
    pub fn maps(&self) -> impl Iterator<Item = PrefixMap> {
        self.subnets.iter().map(|it| PrefixMap { from: it.published, to: it.local.network })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TranslatedSubnet {
    pub published: IpNet,
    pub local: Forwarded,
}

/// A selected exit node. Internet traffic goes through it or is blocked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Exit {
    pub router: Uuid,
    /// The default routes that it forwards: 0.0.0.0/0, ::/0. Traffic of the other address family is
    /// rejected.
    pub internet: Vec<IpNet>,
    /// It resolves this machine's DNS queries. Older agents do not.
    #[serde(default)]
    pub answers_dns: bool,
}

/// A subnet routed through another machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RemoteSubnet {
    pub network: IpNet,
    /// The subnet router.
    pub router: Uuid,
}

/// A subnet for which this machine is the router.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub network: IpNet,
    /// Source-NAT packets to this machine's address in the subnet, so that the subnet needs no
    /// return route.
    pub masquerade: bool,
    /// Hosts in the subnet may initiate connections to the CVLAN. Otherwise only replies pass.
    #[serde(default)]
    pub inbound: bool,
}
