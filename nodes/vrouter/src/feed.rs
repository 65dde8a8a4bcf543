//! A gateway's data plane as the feed sees it. It keeps what the data plane learns.

use crate::exits::Exits;
use crate::gateway::Gateway;
use crate::gateway_plane::{ExternalNetworks, GatewayPlane};
use crate::status::GatewayStatus;
use cvlan_client::cvland::{
    AccessTable, ConnectionFile, connection_counts, drop_counters, dropped,
};
use cvlan_link::feed::{Change, DataPlane, FeedError};
use cvlan_link::networks;
use cvlan_link::store::{Position, StoreError};
use cvlan_proto::v1;
use cvlan_tunnel::{Config, Patch, Peer, PeerStats, PrefixAction, PublicKey, TunnelError};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Interval, interval};
use uuid::Uuid;

/// How often the data plane is asked where the peers are.
const LOOK: Duration = Duration::from_secs(2);
/// How soon a data plane that refused is asked again: a port may be held for a moment.
const RETRY: Duration = Duration::from_secs(1);
/// Said where devices use an exit and VPP carries their packets.
const EXITS_NEED_SOFTWARE: &str = "devices use an exit, which needs the software data plane: start vrouterd without \
    --vpp; `cvlanctl node list -o wide` shows the exits";
/// Said where there are access rules and VPP carries the packets.
const RULES_NEED_SOFTWARE: &str = "packets between devices pass whatever the access rules say, which need the software \
    data plane: start vrouterd without --vpp";

/// One gateway's data plane, and what it was told.
pub(crate) struct Feeder<'a, G> {
    gateway: &'a Gateway,
    plane: G,
    is_up: bool,
    /// The keys of its peers, by node.
    keys: BTreeMap<Uuid, PublicKey>,
    /// The plain devices among them.
    devices: BTreeSet<Uuid>,
    /// Where each peer's packets last came from, as it is stored.
    endpoints: BTreeMap<PublicKey, SocketAddr>,
    addresses: Vec<IpNet>,
    /// The data plane's, if it can use them.
    exits: Exits,
    uses_exits: bool,
    access: AccessTable,
    /// The data plane cannot keep to them.
    ignores_rules: bool,
    error: String,
    look: Interval,
}

/// Work beside the changes of the store.
pub(crate) enum Event {
    /// The data plane has failed.
    Failed,
    /// Peers may have gone to another vrouter.
    CallAgain,
    /// It is time to ask where the peers are.
    Look,
}

/// Plays the gateway until `stopped`.
pub(crate) async fn play(
    gateway: Rc<Gateway>,
    plane: impl GatewayPlane,
    directory: PathBuf,
    stopped: oneshot::Receiver<()>,
) {
    let mut feeder = Feeder::new(&gateway, plane);
    let connections = ConnectionFile::load(&directory, feeder.access.memory());
    tokio::select! {
        never = gateway.run(&mut feeder) => match never {},
        _ = stopped => {}
    }
    if let Err(error) = feeder.learn().await {
        tracing::warn!(cvlan = %gateway.name(), "where its peers are was not stored: {error}");
    }
    feeder.stop().await;
    connections.save();
}

impl<G: GatewayPlane> DataPlane for Feeder<'_, G> {
    type Event = Event;

    fn is_wanted(&self) -> bool {
        self.gateway.plays()
    }

    async fn configure(
        &mut self,
        position: &Position,
        peers: Vec<v1::Peer>,
    ) -> Result<(), FeedError> {
        self.gateway.active_set(true);
        if !self.is_up {
            // The vrouter that played the gateway until now has told where its peers are.
            self.endpoints = self.gateway.store.borrow().endpoints()?;
        }
        self.plane.external_networks_set(self.external_networks(position));
        self.plane.place_set(self.gateway.place());
        // A gateway sees every router, so its peers alone decide which prefixes have one.
        let prefixes = networks::parse(position.own.as_ref().and_then(|own| own.prefixes.as_ref()));
        self.plane.prefixes_set(
            prefixes.into_iter().map(|prefix| (prefix, PrefixAction::Route)).collect(),
        );
        self.access.whole(position.own.as_ref(), &peers);
        self.update_filter();
        let config = self.config(position, &peers);
        let done = self.plane.configure(&config).await;
        self.checked(done)?;
        if !std::mem::replace(&mut self.is_up, true) {
            self.plane.call(&self.known()).await;
        }
        Ok(())
    }

    async fn patch(&mut self, change: Change) -> Result<(), FeedError> {
        if change.own.is_some() {
            return Err(FeedError::OutOfStep);
        }
        self.access.patch(None, &change.upserts, &change.removed);
        self.update_filter();
        let patch = self.patch_of(change);
        let done = self.plane.patch(&patch).await;
        self.checked(done)
    }

    async fn down(&mut self) -> Result<(), FeedError> {
        self.gateway.active_set(self.gateway.plays());
        // What kept it from playing may not matter when it is its turn again.
        self.gateway.fault_set(None);
        self.stop().await;
        Ok(())
    }

    async fn event(&mut self) -> Event {
        tokio::select! {
            () = self.plane.failed() => Event::Failed,
            () = self.gateway.call_again.notified() => Event::CallAgain,
            _ = self.look.tick() => Event::Look,
        }
    }

    async fn handle(&mut self, event: Event) -> Result<(), FeedError> {
        match event {
            Event::Failed => {
                tracing::error!(cvlan = %self.gateway.name(), "WireGuard failed; it starts again");
                self.stop().await;
                Err(FeedError::OutOfStep)
            }
            Event::CallAgain => {
                self.plane.call_again(&self.known()).await;
                Ok(())
            }
            Event::Look => Ok(self.learn().await?),
        }
    }

    fn trouble_set(&mut self, trouble: &str) {
        if self.error != trouble {
            if !trouble.is_empty() {
                tracing::error!(cvlan = %self.gateway.name(), "{trouble}");
            }
            self.error = trouble.to_owned();
            // The status says so at once.
            self.look.reset_immediately();
        }
    }
}

impl<'a, G: GatewayPlane> Feeder<'a, G> {
    pub fn new(gateway: &'a Gateway, plane: G) -> Self {
        let endpoints = gateway.store.borrow().endpoints().unwrap_or_else(|error| {
            tracing::warn!(cvlan = %gateway.name(), "its peers have to call first: {error}");
            BTreeMap::new()
        });
        let (keys, devices, addresses, ignores_rules, error) = Default::default();
        let (exits, uses_exits) =
            (plane.exits().cloned().unwrap_or_default(), plane.exits().is_some());
        let look = interval(LOOK);
        Self {
            gateway,
            plane,
            is_up: false,
            keys,
            devices,
            endpoints,
            addresses,
            exits,
            uses_exits,
            access: AccessTable::of_gateway(),
            ignores_rules,
            error,
            look,
        }
    }

    /// Has packets judged by the access rules of this moment.
    fn update_filter(&mut self) {
        let before = self.ignores_rules;
        self.access.update_filter(|filter| self.ignores_rules = !self.plane.filter_set(filter));
        if self.ignores_rules && !before {
            tracing::warn!(cvlan = %self.gateway.name(), "{RULES_NEED_SOFTWARE}");
        }
    }

    /// Has the controller told why the data plane does not run.
    fn checked(&self, done: Result<(), TunnelError>) -> Result<(), FeedError> {
        self.gateway.fault_set(done.as_ref().err());
        done.map_err(|error| FeedError::Failed { detail: error.to_string(), again: RETRY })
    }

    /// Peers whose endpoints are known.
    fn known(&self) -> Vec<PublicKey> {
        self.endpoints.keys().copied().collect()
    }

    /// The sites, and the networks of the gateway's own: controllers name both as networks behind it.
    fn external_networks(&self, position: &Position) -> ExternalNetworks {
        let sites = self.gateway.sites_wanted();
        let is_site = |network: &IpNet| {
            let mut networks = sites.iter().map(|site| site.network.parse::<IpNet>());
            networks.any(|site| site.as_ref() == Ok(network))
        };
        let lists = position.own.iter().flat_map(|own| [&own.networks, &own.networks_plain]);
        let mut networks: Vec<IpNet> =
            lists.flat_map(|list| networks::parse(list.as_ref())).collect();
        networks.retain(|network| !is_site(network));
        ExternalNetworks { sites, networks }
    }

    fn config(&mut self, position: &Position, peers: &[v1::Peer]) -> Config {
        if let Some(names) = self.plane.names() {
            names.replace(position.own.as_ref(), peers);
        }
        self.exits.replace(peers);
        if self.exits_fail() {
            tracing::warn!(cvlan = %self.gateway.name(), "{EXITS_NEED_SOFTWARE}");
        }
        self.addresses = position.own.as_ref().map(addresses_of).unwrap_or_default();
        self.keys = peers.iter().map(|peer| (id_of(peer), key_of(peer))).collect();
        self.devices = peers.iter().filter(|peer| peer.behind_gateway()).map(id_of).collect();
        let peers = peers.iter().map(|peer| self.peer(peer)).collect();
        Config { addresses: self.addresses.clone(), peers }
    }

    fn patch_of(&mut self, change: Change) -> Patch {
        if let Some(names) = self.plane.names() {
            names.change(None, &change.upserts, &change.removed);
        }
        self.exits.change(&change.upserts, &change.removed);
        let mut removed: Vec<PublicKey> =
            change.removed.iter().filter_map(|node| self.keys.remove(node)).collect();
        self.devices.retain(|node| !change.removed.contains(node));
        for peer in &change.upserts {
            match peer.behind_gateway() {
                true => self.devices.insert(id_of(peer)),
                false => self.devices.remove(&id_of(peer)),
            };
            let before = self.keys.insert(id_of(peer), key_of(peer));
            removed.extend(before.filter(|before| *before != key_of(peer)));
        }
        let upserts = change.upserts.iter().map(|peer| self.peer(peer)).collect();
        Patch { addresses: None, upserts, removed }
    }

    /// Packets of a device should go to an exit, and cannot.
    fn exits_fail(&self) -> bool {
        !self.uses_exits && self.exits.are_used()
    }

    /// Where its packets last came from goes before where it says it is.
    fn peer(&self, peer: &v1::Peer) -> Peer {
        let last = self.endpoints.get(&key_of(peer)).copied();
        let said = peer.endpoints.iter().filter_map(|text| text.parse().ok());
        let internet = if self.uses_exits { networks::internet_behind(peer) } else { Vec::new() };
        Peer {
            public_key: key_of(peer),
            addresses: [&peer.ipv4, &peer.ipv6].iter().filter_map(|ip| ip.parse().ok()).collect(),
            networks: networks::behind(peer).into_iter().chain(internet).collect(),
            endpoints: last.into_iter().chain(said).collect(),
        }
    }

    /// Stores where the peers are by now, and says how the gateway is doing.
    pub async fn learn(&mut self) -> Result<(), StoreError> {
        self.update_filter();
        self.gateway.ignores_rules.set(self.is_up && self.ignores_rules);
        self.plane.place_set(self.gateway.place());
        let peers = self.plane.stats().await;
        let connected = peers.iter().filter(|peer| peer.last_handshake.is_some());
        let moved: Vec<(PublicKey, SocketAddr)> = connected
            .clone()
            .filter_map(|peer| Some((peer.public_key, peer.endpoint?)))
            .filter(|(key, endpoint)| self.endpoints.get(key) != Some(endpoint))
            .collect();
        let known =
            |key: &PublicKey| peers.binary_search_by_key(key, |peer| peer.public_key).is_ok();
        let gone = self.endpoints.keys().filter(|key| self.is_up && !known(key));
        let gone: Vec<PublicKey> = gone.copied().collect();
        if !moved.is_empty() || !gone.is_empty() {
            self.gateway.store.borrow_mut().endpoints_change(&moved, &gone)?;
            self.gateway.moved_add(&moved);
            self.endpoints.extend(moved);
            self.endpoints.retain(|key, _| !gone.contains(key));
        }
        if self.is_up {
            let session = |key| {
                let place =
                    peers.binary_search_by_key(key, |peer: &PeerStats| peer.public_key).ok();
                peers.get(place?)?.last_handshake
            };
            let age = |id: &Uuid| (*id, self.keys.get(id).and_then(session));
            self.gateway.devices_found(self.devices.iter().map(age));
        }
        self.gateway.sites_found(self.plane.sites_connected());
        let report = self.plane.filter_report();
        self.gateway.publish_status(GatewayStatus {
            addresses: self.addresses.iter().map(|own| own.addr().to_string()).collect(),
            peers: peers.len(),
            peers_connected: connected.count(),
            rx_bytes: peers.iter().map(|peer| peer.rx_bytes).sum(),
            tx_bytes: peers.iter().map(|peer| peer.tx_bytes).sum(),
            error: match self.error.as_str() {
                "" if self.exits_fail() => EXITS_NEED_SOFTWARE.to_owned(),
                "" if self.ignores_rules => RULES_NEED_SOFTWARE.to_owned(),
                error => error.to_owned(),
            },
            dropped: report.dropped.iter().map(dropped).collect(),
            connections: connection_counts(&report),
            drop_counters: drop_counters(&self.plane.drops()),
            ..GatewayStatus::default()
        });
        Ok(())
    }

    /// Takes the data plane down.
    pub async fn stop(&mut self) {
        self.plane.down().await;
        self.is_up = false;
    }
}

fn addresses_of(own: &v1::Self_) -> Vec<IpNet> {
    own.addresses.iter().filter_map(|text| text.parse().ok()).collect()
}

// The session has left out peers whose id or key makes no sense.
fn id_of(peer: &v1::Peer) -> Uuid {
    Uuid::parse_str(&peer.node_id).unwrap_or_default()
}

fn key_of(peer: &v1::Peer) -> PublicKey {
    peer.wg_public_key.as_slice().try_into().unwrap_or_default()
}
