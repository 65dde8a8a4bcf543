//! A gateway's data plane as the feed sees it. It keeps what the data plane learns.

use crate::gateway::Gateway;
use crate::gateway_plane::{ExternalNetworks, GatewayPlane};
use crate::status::GatewayStatus;
use cvlan_dataplane::access::AccessTable;
use cvlan_dataplane::connections::ConnectionFile;
use cvlan_dataplane::report::{connection_counts, drop_counters, dropped};
use cvlan_link::feed::{Change, DataPlane, FeedError};
use cvlan_link::network_map::{MapPeer, SharedMap};
use cvlan_link::networks;
use cvlan_link::store::{Position, StoreError};
use cvlan_proto::v1;
use cvlan_tunnel::{Config, Patch, Peer, PeerStats, PrefixAction, PublicKey, TunnelError};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Interval, interval};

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
    /// Shared with the data plane.
    map: SharedMap,
    /// Where each peer's packets last came from, as it is stored.
    endpoints: BTreeMap<PublicKey, SocketAddr>,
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
        let diff = self.map.apply_full(position.own.as_ref(), &peers);
        self.access.invalidate(&diff);
        self.update_filter();
        if self.exits_fail() {
            tracing::warn!(cvlan = %self.gateway.name(), "{EXITS_NEED_SOFTWARE}");
        }
        let addresses = self.map.read().own_addresses();
        let config =
            Config { addresses, peers: diff.upserts().map(|peer| self.peer(peer)).collect() };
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
        let diff = self.map.apply_delta(None, &change.upserts, &change.removed);
        self.access.invalidate(&diff);
        self.update_filter();
        let upserts = diff.upserts().map(|peer| self.peer(peer)).collect();
        let patch = Patch { addresses: None, upserts, removed: diff.revoked_keys().collect() };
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
        let map = plane.network_map().clone();
        Self {
            gateway,
            plane,
            is_up: false,
            access: AccessTable::of_gateway(map.clone()),
            map,
            endpoints,
            ignores_rules: false,
            error: String::new(),
            look: interval(LOOK),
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

    /// Packets of a device should go to an exit, and cannot.
    fn exits_fail(&self) -> bool {
        !self.plane.supports_exit_nodes() && self.map.read().has_exit_users()
    }

    /// Where its packets last came from goes before where it says it is.
    fn peer(&self, peer: &MapPeer) -> Peer {
        let last = self.endpoints.get(&peer.public_key);
        let mut networks = peer.subnets.clone();
        if self.plane.supports_exit_nodes() {
            networks.extend(&peer.default_routes);
        }
        Peer {
            public_key: peer.public_key,
            addresses: peer.addresses.clone(),
            networks,
            endpoints: last.into_iter().chain(&peer.endpoints).copied().collect(),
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
            let session = |key: &PublicKey| {
                let place =
                    peers.binary_search_by_key(key, |peer: &PeerStats| peer.public_key).ok();
                peers.get(place?)?.last_handshake
            };
            let age = |device: &MapPeer| (device.id, session(&device.public_key));
            self.gateway.devices_found(self.map.read().devices().map(age));
        }
        self.gateway.sites_found(self.plane.sites_connected());
        let report = self.plane.filter_report();
        let addresses = self.map.read().own_addresses();
        self.gateway.publish_status(GatewayStatus {
            addresses: addresses.iter().map(|own| own.addr().to_string()).collect(),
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
