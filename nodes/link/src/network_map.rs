//! The network map: this node and its peers, as the controller describes them.
//!
//! ```text
//!  full map, delta ─► SharedMap ─► NetworkMap ─► names, routes, exit nodes, packet filter
//!                         └──────► MapDiff ────► the tunnel's patch; whether the filter is stale
//! ```
//! A data daemon has one map, and derives its other tables from it. The content of a map does not depend on the order
//! of the updates that built it. A delta costs `O(log n)` for each peer that it names.

pub(crate) mod names;
#[cfg(test)]
mod tests;

use crate::networks::{default_routes, is_gateway, routed_subnets};
use cvlan_base::net::address::dns_ipv4;
use cvlan_proto::v1;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use tokio::sync::watch;
use uuid::Uuid;

pub use names::MapName;
use names::NameRows;

/// A parsed [`v1::Peer`]. It omits values that do not parse, such as an endpoint with a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapPeer {
    /// Nil if the id is malformed. The sync session discards such a peer, and one with a malformed key.
    pub id: Uuid,
    /// The first label of its DNS name.
    pub name: String,
    /// Its WireGuard key.
    pub public_key: [u8; 32],
    /// Its addresses in the CVLAN, IPv4 first.
    pub addresses: Vec<IpAddr>,
    /// Best first.
    pub endpoints: Vec<SocketAddr>,
    /// The prefixes for which it is the active subnet router.
    pub subnets: Vec<IpNet>,
    /// An exit node has 0.0.0.0/0, ::/0 or both.
    pub default_routes: Vec<IpNet>,
    /// Decides whether a machine has a tunnel to it.
    pub kind: PeerKind,
    /// The exit node that a device uses.
    pub exit_node: Option<Uuid>,
    /// Its tags and groups, in the encoding of access rules.
    pub labels: Vec<u8>,
    /// It is an exit node whose agent answers DNS queries for its users.
    pub answers_dns: bool,
    /// The account that `own-name` stands for when it logs in.
    pub own_name: Option<String>,
    /// Its SSH connections have its identity only if it vouches for them. For a device, the gateway's flag decides.
    pub must_vouch: bool,
    /// It is an app that may serve SSH by identity, and never asks this machine to vouch.
    pub trusts_address: bool,
}

/// How a machine reaches a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerKind {
    /// Through a tunnel to that peer.
    Direct,
    /// Through a tunnel that also carries the traffic of the devices.
    Gateway,
    /// Through the gateway.
    Device,
}

impl From<&v1::Peer> for MapPeer {
    fn from(peer: &v1::Peer) -> Self {
        let kind = if peer.behind_gateway() {
            PeerKind::Device
        } else if is_gateway(peer) {
            PeerKind::Gateway
        } else {
            PeerKind::Direct
        };
        Self {
            id: peer.node_id.parse().unwrap_or_default(),
            name: peer.name.clone(),
            public_key: peer.wg_public_key.as_slice().try_into().unwrap_or_default(),
            addresses: [&peer.ipv4, &peer.ipv6].iter().filter_map(|ip| ip.parse().ok()).collect(),
            endpoints: peer.endpoints.iter().filter_map(|text| text.parse().ok()).collect(),
            subnets: routed_subnets(peer),
            default_routes: default_routes(peer),
            kind,
            exit_node: peer.exit_id.as_ref().and_then(|id| id.parse().ok()),
            labels: peer.labels.clone().unwrap_or_default(),
            answers_dns: peer.answers_dns(),
            own_name: peer.own_name.clone(),
            must_vouch: peer.must_vouch(),
            trusts_address: peer.trusts_address(),
        }
    }
}

/// The peers by id, with the indexes that keep lookups independent of their number.
#[derive(Debug, Default, PartialEq)]
pub struct NetworkMap {
    own: Option<Arc<v1::Self_>>,
    peers: BTreeMap<Uuid, Arc<MapPeer>>,
    by_name: Index<String>,
    by_address: Index<IpAddr>,
    by_kind: Index<PeerKind>,
    subnet_routers: BTreeSet<Uuid>,
    exit_users: BTreeSet<Uuid>,
    /// The keys of a gateway's DNS-only devices, by address.
    dns_only: BTreeMap<IpAddr, [u8; 32]>,
    names: NameRows,
}

/// Two peers share a key for a moment when they swap names or addresses. The lower id wins.
type Index<K> = BTreeSet<(K, Uuid)>;

fn lookup<K: Ord + Clone>(index: &Index<K>, key: K) -> impl Iterator<Item = &Uuid> {
    index.range((key.clone(), Uuid::nil())..=(key, Uuid::max())).map(|(_, id)| id)
}

fn dns_only_keys(own: &v1::Self_) -> BTreeMap<IpAddr, [u8; 32]> {
    let devices = own.dns_only.iter().flat_map(|list| &list.devices);
    let addresses =
        devices.flat_map(|it| [(&it.ipv4, &it.wg_public_key), (&it.ipv6, &it.wg_public_key)]);
    addresses
        .filter_map(|(ip, key)| Some((ip.parse().ok()?, key.as_slice().try_into().ok()?)))
        .collect()
}

fn set_membership<T: Ord>(set: &mut BTreeSet<T>, entry: T, is_member: bool) {
    if is_member {
        set.insert(entry);
    } else {
        set.remove(&entry);
    }
}

impl NetworkMap {
    /// Builds the map from a controller's full map.
    pub fn new(own: Option<&v1::Self_>, peers: &[v1::Peer]) -> Self {
        let mut map = Self::default();
        map.apply_delta(own, peers, &[]);
        map
    }

    /// This node; `None` while it is in no CVLAN.
    pub fn own(&self) -> Option<&v1::Self_> {
        self.own.as_deref()
    }

    /// The addresses of this node, with the prefix lengths of the CVLAN.
    pub fn own_addresses(&self) -> Vec<IpNet> {
        let texts = self.own.iter().flat_map(|own| &own.addresses);
        texts.filter_map(|text| text.parse().ok()).collect()
    }

    /// The DNS addresses of the ranges from which the CVLAN has grown, oldest first. Devices' files and containers still use them.
    pub fn former_dns_addresses(&self) -> Vec<IpAddr> {
        let texts = self.own().and_then(|own| own.former_ranges.clone()).map(Vec::<String>::from);
        let ranges = texts.into_iter().flatten().filter_map(|text| text.parse().ok());
        ranges.map(|range| dns_ipv4(range).into()).collect()
    }

    /// The former DNS addresses, and then that of the current range.
    pub fn dns_addresses(&self) -> Vec<IpAddr> {
        let current = self.own_addresses().into_iter().filter_map(|own| match own {
            IpNet::V4(range) => Some(dns_ipv4(range).into()),
            IpNet::V6(_) => None,
        });
        self.former_dns_addresses().into_iter().chain(current).collect()
    }

    /// All peers, ordered by id like every list of this map.
    pub fn peers(&self) -> impl Iterator<Item = &MapPeer> {
        self.peers.values().map(Arc::as_ref)
    }

    /// Looks a peer up by its node id.
    pub fn peer(&self, id: &Uuid) -> Option<&MapPeer> {
        self.peers.get(id).map(Arc::as_ref)
    }

    /// The peer with this address in the CVLAN. Subnets do not count.
    pub fn peer_at(&self, address: IpAddr) -> Option<&MapPeer> {
        self.peer(lookup(&self.by_address, address).next()?)
    }

    /// A CVLAN has at most one gateway.
    pub fn gateway(&self) -> Option<&MapPeer> {
        self.peer(lookup(&self.by_kind, PeerKind::Gateway).next()?)
    }

    /// The peers behind the gateway.
    pub fn devices(&self) -> impl Iterator<Item = &MapPeer> {
        lookup(&self.by_kind, PeerKind::Device).filter_map(|id| self.peer(id))
    }

    /// The addresses and keys of the devices that are expired or await approval. They are not peers.
    pub fn dns_only_devices(&self) -> &BTreeMap<IpAddr, [u8; 32]> {
        &self.dns_only
    }

    /// The peers with at least one subnet.
    pub fn subnet_routers(&self) -> impl Iterator<Item = &MapPeer> {
        self.subnet_routers.iter().filter_map(|id| self.peer(id))
    }

    /// Returns true if a device is set to use an exit node, even one that is gone.
    pub fn has_exit_users(&self) -> bool {
        !self.exit_users.is_empty()
    }

    /// The exit node of the device with this address, while it has a default route.
    pub fn exit_node_of(&self, device: IpAddr) -> Option<&MapPeer> {
        let exit_node = self.peer(&self.peer_at(device)?.exit_node?)?;
        (!exit_node.default_routes.is_empty()).then_some(exit_node)
    }

    /// The DNS zones of the CVLAN: `office.internal`, then `office.acme.internal`.
    pub fn zones(&self) -> Vec<String> {
        let Some(v1::Self_ { cvlan, tenant, .. }) = self.own() else { return Vec::new() };
        let domain = cvlan_base::name::DOMAIN;
        vec![format!("{cvlan}.{domain}"), format!("{cvlan}.{tenant}.{domain}")]
    }

    /// The addresses of the node with this name, which may be this node.
    pub fn resolve_name(&self, name: &str) -> Option<Vec<IpAddr>> {
        if self.own().is_some_and(|own| own.name == name) {
            return Some(self.own_addresses().iter().map(IpNet::addr).collect());
        }
        let peer = self.peer(lookup(&self.by_name, name.to_owned()).next()?)?;
        Some(peer.addresses.clone())
    }

    /// The name of the node with this address, which may be this node.
    pub fn resolve_address(&self, address: IpAddr) -> Option<&str> {
        if self.own_addresses().iter().any(|own| own.addr() == address) {
            return self.own().map(|own| own.name.as_str());
        }
        self.peer_at(address).map(|peer| peer.name.as_str())
    }

    /// All custom records and split DNS domains.
    pub fn names(&self) -> impl Iterator<Item = &MapName> {
        self.names.iter()
    }

    /// The custom record with exactly this name. `*.apps.example` finds the wildcard itself.
    pub fn record(&self, name: &str) -> Option<&MapName> {
        self.names.record(name)
    }

    /// The split DNS domain with exactly this name. The root is `.`.
    pub fn domain(&self, name: &str) -> Option<&MapName> {
        self.names.domain(name)
    }

    /// Returns true if a custom record, which may be a wildcard, is a descendant of this name.
    pub fn has_records_below(&self, name: &str) -> bool {
        self.names.has_records_below(name)
    }

    fn apply_delta(
        &mut self,
        own: Option<&v1::Self_>,
        upserts: &[v1::Peer],
        removed: &[Uuid],
    ) -> MapDiff {
        let mut diff = MapDiff::default();
        if let Some(own) = own {
            self.dns_only = dns_only_keys(own);
            let before = self.own.replace(Arc::new(own.clone()));
            diff.own = Some(Transition { before, after: self.own.clone() });
        }
        for id in removed {
            if let Some(before) = self.remove_peer(id) {
                diff.peers.push(Transition { before: Some(before), after: None });
            }
        }
        for peer in upserts {
            let peer = Arc::new(MapPeer::from(peer));
            let before = self.remove_peer(&peer.id);
            self.set_indexed(&peer, true);
            self.peers.insert(peer.id, peer.clone());
            diff.peers.push(Transition { before, after: Some(peer) });
        }
        diff
    }

    fn remove_peer(&mut self, id: &Uuid) -> Option<Arc<MapPeer>> {
        let peer = self.peers.remove(id)?;
        self.set_indexed(&peer, false);
        Some(peer)
    }

    /// Adds a peer to all indexes, or removes it from them.
    fn set_indexed(&mut self, peer: &MapPeer, is_present: bool) {
        let id = peer.id;
        set_membership(&mut self.by_name, (peer.name.clone(), id), is_present);
        set_membership(&mut self.by_kind, (peer.kind, id), is_present);
        for address in &peer.addresses {
            set_membership(&mut self.by_address, (*address, id), is_present);
        }
        set_membership(&mut self.subnet_routers, id, is_present && !peer.subnets.is_empty());
        set_membership(&mut self.exit_users, id, is_present && peer.exit_node.is_some());
    }

    fn diff_to(&self, next: &Self) -> MapDiff {
        let transition = |id| Transition {
            before: self.peers.get(id).cloned(),
            after: next.peers.get(id).cloned(),
        };
        let removed = self.peers.keys().filter(|id| !next.peers.contains_key(id));
        MapDiff {
            own: Some(Transition { before: self.own.clone(), after: next.own.clone() }),
            peers: removed.chain(next.peers.keys()).map(transition).collect(),
        }
    }
}

/// An entry before and after an update. The two may be equal.
#[derive(Debug)]
pub struct Transition<T> {
    /// `None` if the update added the entry.
    pub before: Option<Arc<T>>,
    /// `None` if the update removed the entry.
    pub after: Option<Arc<T>>,
}

impl<T> Transition<T> {
    /// Returns true if the update changed the part of the entry that `part` selects.
    pub fn changes<'a, P: PartialEq>(&'a self, part: impl Fn(&'a T) -> P) -> bool {
        self.before.as_deref().map(&part) != self.after.as_deref().map(&part)
    }
}

/// The entries that an update touched. A full map touches every entry.
#[derive(Debug, Default)]
pub struct MapDiff {
    /// `None` if a delta did not mention this node.
    pub own: Option<Transition<v1::Self_>>,
    /// Removals first, then upserts in the order of the delta.
    pub peers: Vec<Transition<MapPeer>>,
}

impl MapDiff {
    /// The new and changed peers.
    pub fn upserts(&self) -> impl Iterator<Item = &MapPeer> {
        self.peers.iter().filter_map(|peer| peer.after.as_deref())
    }

    /// The keys of removed peers, and the old keys of peers that have a new one.
    pub fn revoked_keys(&self) -> impl Iterator<Item = [u8; 32]> {
        let changed = self.peers.iter().filter(|peer| peer.changes(|peer| peer.public_key));
        changed.filter_map(|peer| Some(peer.before.as_ref()?.public_key))
    }
}

/// A map that one task updates and any thread reads. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct SharedMap(watch::Sender<NetworkMap>);

impl SharedMap {
    /// The guard blocks updates, so it must not live across an `await`.
    pub fn read(&self) -> watch::Ref<'_, NetworkMap> {
        self.0.borrow()
    }

    /// Lets a task wait for a state of the map.
    pub fn subscribe(&self) -> watch::Receiver<NetworkMap> {
        self.0.subscribe()
    }

    /// Replaces the map with one that has no records or domains.
    pub fn apply_full(&self, own: Option<&v1::Self_>, peers: &[v1::Peer]) -> MapDiff {
        self.apply_full_with_names(own, peers, &v1::Names::default())
    }

    /// Replaces the peers and the names in one step. Readers are blocked only for the swap.
    pub fn apply_full_with_names(
        &self,
        own: Option<&v1::Self_>,
        peers: &[v1::Peer],
        names: &v1::Names,
    ) -> MapDiff {
        let next = NetworkMap { names: NameRows::new(names), ..NetworkMap::new(own, peers) };
        let diff = self.read().diff_to(&next);
        self.0.send_replace(next);
        diff
    }

    /// Applies the removals, then the upserts. `own` is `None` if this node has not changed.
    pub fn apply_delta(
        &self,
        own: Option<&v1::Self_>,
        upserts: &[v1::Peer],
        removed: &[Uuid],
    ) -> MapDiff {
        self.apply_delta_with_names(own, upserts, removed, &v1::Names::default())
    }

    /// Applies a delta of the peers and of the names in one step.
    pub fn apply_delta_with_names(
        &self,
        own: Option<&v1::Self_>,
        upserts: &[v1::Peer],
        removed: &[Uuid],
        names: &v1::Names,
    ) -> MapDiff {
        let mut diff = MapDiff::default();
        self.0.send_modify(|map| {
            diff = map.apply_delta(own, upserts, removed);
            map.names.apply_delta(names);
        });
        diff
    }

    /// Replaces the records and domains, or applies a delta to them. The peers stay.
    pub fn apply_names(&self, is_full: bool, names: &v1::Names) {
        self.0.send_modify(|map| match is_full {
            true => map.names = NameRows::new(names),
            false => map.names.apply_delta(names),
        });
    }
}
