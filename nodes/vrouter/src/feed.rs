//! Connects a gateway's data plane to the feed, and persists the peer endpoints that it learns.

use crate::gateway::Gateway;
use crate::gateway_plane::{ExternalNetworks, GatewayPlane};
use crate::status::GatewayStatus;
use crate::vpp::compile_error;
use cvlan_link::feed::{Change, DataPlane, FeedError};
use cvlan_link::network_map::{MapPeer, NetworkMap, SharedMap};
use cvlan_link::networks;
use cvlan_link::store::{Position, StoreError};
use cvlan_proto::v1;
use cvlan_tunnel::{Config, Patch, Peer, PeerStats, PrefixAction, PublicKey, TunnelError};
use cvlan_tunnel_state::access::AccessTable;
use cvlan_tunnel_state::connections::ConnectionFile;
use cvlan_tunnel_state::flow_log::FlowLog;
use cvlan_tunnel_state::report::{connection_counts, drop_counters, dropped};
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until};

/// Interval for polling the data plane's peer endpoints.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Retry delay after the data plane fails to configure, for example because its port is briefly in
/// use.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Time after a takeover by which the other vrouter has stopped. Its last packets can arrive after
/// this one's handshake, and make a peer roam back.
const HANDOVER_DELAY: Duration = Duration::from_secs(2);
/// Reported if devices use an exit node while VPP is the data plane.
const EXITS_NEED_SOFTWARE: &str = "devices use an exit node, which requires the software data plane: start vrouterd without \
     --vpp; `cvlanctl node list -o wide` shows the exit nodes";

/// One gateway's data plane and its applied configuration.
pub(crate) struct Feeder<'a, G> {
    gateway: &'a Gateway,
    plane: G,
    is_up: bool,
    /// The gateway has been down on request, so another vrouter may serve its peers.
    was_standby: bool,
    handover: Option<Handover>,
    /// Shared with the data plane.
    map: SharedMap,
    /// The last seen endpoint of each peer, as stored.
    endpoints: BTreeMap<PublicKey, SocketAddr>,
    access: AccessTable,
    /// `None` with VPP, whose packets bypass the filter.
    flow_log: Option<FlowLog>,
    error: String,
    poll_timer: Interval,
}

/// The handshakes of a takeover, which are initiated again once the other vrouter has stopped.
struct Handover {
    ends: Instant,
    /// The peers of the other vrouter. A peer that connects later has never had a session with it.
    peers: Vec<PublicKey>,
}

/// Events other than changes of the store.
pub(crate) enum Event {
    /// The data plane has failed.
    Failed,
    /// These peers may have moved to another vrouter.
    Rehandshake(Vec<PublicKey>),
    /// It is time to poll the peer endpoints.
    Poll,
}

/// Runs the gateway until `stopped` resolves.
pub(crate) async fn run_gateway(
    gateway: Rc<Gateway>,
    plane: impl GatewayPlane,
    directory: PathBuf,
    stopped: oneshot::Receiver<()>,
) {
    let flow_log = gateway.common.vpp.is_none().then(|| FlowLog::new(&directory));
    let mut feeder = Feeder::new(&gateway, plane, flow_log.clone());
    let mut backup_dns = gateway.backup_dns_server();
    let connections = ConnectionFile::load(&directory, feeder.access.memory());
    tokio::select! {
        never = gateway.run(&mut feeder, &mut backup_dns) => match never {},
        never = gateway.report_flows(flow_log.as_ref()) => match never {},
        _ = stopped => {}
    }
    if let Err(error) = feeder.poll_data_plane().await {
        tracing::warn!(
            cvlan = %gateway.name(),
            "cannot store peer endpoints, so reconnecting to peers may take longer after the next \
             start: {error}"
        );
    }
    feeder.stop().await;
    backup_dns.stop().await;
    connections.save();
    flow_log.iter().for_each(FlowLog::close);
}

impl<G: GatewayPlane> DataPlane for Feeder<'_, G> {
    type Event = Event;

    fn is_wanted(&self) -> bool {
        self.gateway.should_forward()
    }

    async fn configure(
        &mut self,
        position: &Position,
        peers: Vec<v1::Peer>,
        names: v1::Names,
    ) -> Result<(), FeedError> {
        self.gateway.set_active(true);
        if !self.is_up {
            // The previously active vrouter has reported its peers' endpoints.
            self.endpoints = self.gateway.store.borrow().endpoints()?;
        }
        self.plane.set_external_networks(self.external_networks(position));
        self.plane.set_location(self.gateway.location());
        // A gateway sees every router, so its peers alone decide which prefixes have one.
        let prefixes = networks::parse(position.own.as_ref().and_then(|own| own.prefixes.as_ref()));
        self.plane.set_prefixes(
            prefixes.into_iter().map(|prefix| (prefix, PrefixAction::Route)).collect(),
        );
        let diff = self.map.apply_full_with_names(position.own.as_ref(), &peers, &names);
        self.access.invalidate(&diff);
        self.update_filter();
        if self.exits_unsupported() {
            tracing::warn!(cvlan = %self.gateway.name(), "{EXITS_NEED_SOFTWARE}");
        }
        let addresses = self.map.read().own_addresses();
        let config =
            Config { addresses, peers: diff.upserts().map(|peer| self.peer(peer)).collect() };
        let result = self.plane.configure(&config).await;
        self.record_result(result)?;
        if !std::mem::replace(&mut self.is_up, true) {
            self.plane.initiate_handshakes(&self.peers_with_endpoints()).await;
        }
        if std::mem::take(&mut self.was_standby) {
            let ends = Instant::now() + HANDOVER_DELAY;
            self.handover = Some(Handover { ends, peers: self.peers_with_endpoints() });
            self.poll_timer.reset_immediately();
        }
        Ok(())
    }

    async fn patch(&mut self, change: Change) -> Result<(), FeedError> {
        if change.own.is_some() {
            return Err(FeedError::OutOfStep);
        }
        let Change { upserts, removed, names, .. } = change;
        let diff = self.map.apply_delta_with_names(None, &upserts, &removed, &names);
        self.access.invalidate(&diff);
        self.update_filter();
        let upserts = diff.upserts().map(|peer| self.peer(peer)).collect();
        let patch = Patch { addresses: None, upserts, removed: diff.revoked_keys().collect() };
        let result = self.plane.patch(&patch).await;
        self.record_result(result)
    }

    async fn down(&mut self) -> Result<(), FeedError> {
        self.gateway.set_active(self.gateway.should_forward());
        // Other faults may no longer apply when this vrouter becomes active again.
        let detail = self.recheck_rules().await?;
        self.gateway.set_rules_fault(detail);
        self.stop().await;
        self.was_standby = true;
        // A standby has no map, but must deliver or drop its spool.
        if let Some(flow_log) = &self.flow_log
            && let Some(own) = self.gateway.store.borrow().position()?.own
        {
            flow_log.update_scope(&NetworkMap::new(Some(&own), &[]));
        }
        Ok(())
    }

    async fn event(&mut self) -> Event {
        let handover_ends = self.handover.as_ref().map_or_else(Instant::now, |it| it.ends);
        tokio::select! {
            () = sleep_until(handover_ends), if self.handover.is_some() => {
                Event::Rehandshake(self.handover.take().map(|it| it.peers).unwrap_or_default())
            }
            () = self.plane.failed() => Event::Failed,
            () = self.gateway.rehandshake.notified() => {
                Event::Rehandshake(self.peers_with_endpoints())
            }
            _ = self.poll_timer.tick() => Event::Poll,
        }
    }

    async fn handle(&mut self, event: Event) -> Result<(), FeedError> {
        match event {
            Event::Failed => {
                tracing::error!(cvlan = %self.gateway.name(), "WireGuard failed; restarting it");
                self.stop().await;
                Err(FeedError::OutOfStep)
            }
            Event::Rehandshake(peers) => {
                self.plane.reinitiate_handshakes(&peers).await;
                Ok(())
            }
            Event::Poll => {
                self.poll_data_plane().await?;
                // A rule has expired.
                match self.is_up && self.plane.has_pending_filter() {
                    true => Err(FeedError::OutOfStep),
                    false => Ok(()),
                }
            }
        }
    }

    fn set_error(&mut self, error: &str) {
        if self.error != error {
            if !error.is_empty() {
                tracing::error!(cvlan = %self.gateway.name(), "{error}");
            }
            self.error = error.to_owned();
            // Update the status immediately.
            self.poll_timer.reset_immediately();
        }
    }
}

impl<'a, G: GatewayPlane> Feeder<'a, G> {
    pub fn new(gateway: &'a Gateway, plane: G, flow_log: Option<FlowLog>) -> Self {
        let endpoints = gateway.store.borrow().endpoints().unwrap_or_else(|error| {
            tracing::warn!(cvlan = %gateway.name(), "cannot load the saved endpoints of peers: {error}; the gateway learns them again \
                 when the peers initiate handshakes");
            BTreeMap::new()
        });
        let map = plane.network_map().clone();
        let mut access = AccessTable::of_gateway(map.clone());
        if let Some(flow_log) = &flow_log {
            access.set_flow_log(flow_log.clone());
        }
        let mut poll_timer = interval(POLL_INTERVAL);
        poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Self {
            gateway,
            plane,
            is_up: false,
            was_standby: false,
            handover: None,
            access,
            flow_log,
            map,
            endpoints,
            error: String::new(),
            poll_timer,
        }
    }

    /// Applies the current access rules to the packet filter.
    fn update_filter(&mut self) {
        self.access.update_filter(|filter| self.plane.set_filter(filter));
    }

    /// Records the result as the gateway's fault, which is reported to the controller.
    fn record_result(&self, result: Result<(), TunnelError>) -> Result<(), FeedError> {
        self.gateway.set_fault(result.as_ref().err());
        result.map_err(|error| FeedError::Failed {
            detail: error.to_string(),
            retry_after: RETRY_DELAY,
        })
    }

    /// Returns why rules that failed to install still do not compile. A standby keeps reporting
    /// that, or the gateway would fail back to it.
    async fn recheck_rules(&self) -> Result<Option<String>, StoreError> {
        if !self.gateway.has_rules_fault() {
            return Ok(None);
        }

        let position = self.gateway.store.borrow().position()?;
        let peers = self.gateway.store.borrow().peers()?;
        let map = NetworkMap::new(position.own.as_ref(), &peers);
        let external = self.external_networks(&position);
        Ok(compile_error(&map, &external).await)
    }

    /// Returns the peers with a known endpoint.
    fn peers_with_endpoints(&self) -> Vec<PublicKey> {
        self.endpoints.keys().copied().collect()
    }

    /// Returns the keys that have an endpoint and are not in the network map. The data plane cannot
    /// tell: VPP lists no peer after it has lost the gateway, and then needs every endpoint.
    fn former_peers(&self) -> Vec<PublicKey> {
        let map = self.map.read();
        let peers = map.peers().map(|peer| &peer.public_key);
        let current: BTreeSet<_> = peers.chain(map.dns_only_devices().values()).collect();
        self.endpoints.keys().filter(|key| self.is_up && !current.contains(key)).copied().collect()
    }

    /// Returns the gateway's sites and own subnets. Controllers before 0.3 list sites as subnets too.
    fn external_networks(&self, position: &Position) -> ExternalNetworks {
        let sites = self.gateway.desired_sites();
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

    /// Returns true if devices use an exit node but the data plane does not support that.
    fn exits_unsupported(&self) -> bool {
        !self.plane.supports_exit_nodes() && self.map.read().has_exit_users()
    }

    /// The peer's last seen endpoint takes precedence over the advertised ones.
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

    /// Stores the current peer endpoints, and publishes the gateway's status.
    pub async fn poll_data_plane(&mut self) -> Result<(), StoreError> {
        self.update_filter();
        self.flow_log.iter().for_each(|flow_log| flow_log.save_if_due(Instant::now().into_std()));
        self.plane.set_location(self.gateway.location());
        let peers = self.plane.stats().await;
        let connected = peers.iter().filter(|peer| peer.last_handshake.is_some());
        let moved: Vec<(PublicKey, SocketAddr)> = connected
            .clone()
            .filter_map(|peer| Some((peer.public_key, peer.endpoint?)))
            .filter(|(key, endpoint)| self.endpoints.get(key) != Some(endpoint))
            .collect();
        let removed = self.former_peers();
        if !moved.is_empty() || !removed.is_empty() {
            self.gateway.store.borrow_mut().update_endpoints(&moved, &removed)?;
            self.gateway.queue_moved_endpoints(&moved);
            self.endpoints.extend(moved);
            self.endpoints.retain(|key, _| !removed.contains(key));
        }
        if self.is_up {
            let session = |key: &PublicKey| {
                let index =
                    peers.binary_search_by_key(key, |peer: &PeerStats| peer.public_key).ok();
                peers.get(index?)?.last_handshake
            };
            let age = |device: &MapPeer| (device.id, session(&device.public_key));
            self.gateway.update_devices(self.map.read().devices().map(age));
        }
        self.gateway.update_sites(self.plane.sites_connected());
        let report = self.plane.filter_report();
        let addresses = self.map.read().own_addresses();
        self.gateway.publish_status(GatewayStatus {
            addresses: addresses.iter().map(|own| own.addr().to_string()).collect(),
            peers: peers.len(),
            peers_connected: connected.count(),
            rx_bytes: peers.iter().map(|peer| peer.rx_bytes).sum(),
            tx_bytes: peers.iter().map(|peer| peer.tx_bytes).sum(),
            error: match self.error.as_str() {
                "" if self.exits_unsupported() => EXITS_NEED_SOFTWARE.to_owned(),
                error => error.to_owned(),
            },
            dropped: report.dropped.iter().map(dropped).collect(),
            connections: connection_counts(&report),
            drop_counters: drop_counters(&self.plane.drops()),
            silent_dns_servers: self.plane.check_dns_servers(),
            ..GatewayStatus::default()
        });
        Ok(())
    }

    /// Takes the data plane down.
    pub async fn stop(&mut self) {
        self.plane.down().await;
        self.is_up = false;
        self.handover = None;
    }
}
