//! Reads peer statistics from VPP, which reports each peer's session state and endpoint, and byte
//! counters for interfaces and routes.

use super::desired::{Gateway, Target};
use super::driver::{Connection, Driver, DriverError, with_timeout};
use crate::show::{GatewayView, PeerView, RouteView};
use cvlan_tunnel::{PeerStats, PublicKey, Reach};
use cvlan_vpp_plan::{FIRST_NUMBER, NextHop, Number, Parts};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::Instant;
use vpp_api_client::wireguard::{WireguardPeerFlags, WireguardPeersDump};
use vpp_api_client::{Counter, Prefix, Stat, StatsSegment};

/// How long VPP's peer list is cached, because each gateway polls separately.
const PEERS_CACHE_LIFETIME: Duration = Duration::from_secs(1);

impl Driver {
    /// Reads the peers' endpoints and the traffic counters.
    pub(super) async fn read_peers(
        &mut self,
        connection: &mut Connection,
    ) -> Result<(), DriverError> {
        if connection.peers_read.is_some_and(|read| read.elapsed() < PEERS_CACHE_LIFETIME) {
            return Ok(());
        }
        let found = with_timeout(connection.vpp.dump(WireguardPeersDump::default())).await?;
        let now = Instant::now();
        connection.peers_read = Some(now);
        let mut sessions = BTreeMap::new();
        for peer in found.into_iter().map(|found| found.peer) {
            let key = peer.public_key;
            if peer.flags.contains(WireguardPeerFlags::ESTABLISHED)
                && connection.indexes.peers.contains_key(&key)
            {
                sessions.insert(key, self.sessions.get(&key).copied().unwrap_or(now));
                if let Some(address) = peer.endpoint {
                    self.endpoints.insert(key, (address, peer.port).into());
                }
            }
        }
        self.sessions = sessions;
        self.read_counters(connection);
        Ok(())
    }

    /// Opens VPP's stats segment: shared memory, through a socket next to the API socket.
    pub(super) async fn open_counters(&self, connection: &mut Connection) {
        if connection.stats.is_some() {
            return;
        }
        let socket = self.settings.socket.with_file_name("stats.sock");
        // VPP may take a moment to hand the memory over.
        let opened = tokio::task::spawn_blocking(|| StatsSegment::connect(socket)).await;
        let reason = match opened {
            Ok(Ok(stats)) => {
                connection.stats = Some(stats);
                return;
            }
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        // Logged once per connection.
        if connection.is_new {
            tracing::warn!("traffic counters are unavailable: {reason}");
        }
    }

    fn read_counters(&mut self, connection: &mut Connection) {
        let Some(stats) = &mut connection.stats else { return };
        let mut counters = |name| match stats.read(name) {
            Ok(Some(Stat::Combined(counters))) => counters,
            Ok(_) => Vec::new(),
            Err(error) => {
                tracing::debug!("cannot read VPP counters {name}: {error}");
                Vec::new()
            }
        };
        let [rx, tx] = ["/if/rx", "/if/tx"].map(&mut counters);
        connection.to_routes = counters("/net/route/to");
        let interfaces = connection.indexes.interfaces.iter();
        let bytes = interfaces.map(|(number, index)| {
            (self.port(*number), [&rx, &tx].map(|counters| bytes_of(counters, *index)))
        });
        let bytes = bytes.collect();
        self.status(|news| news.bytes = bytes);
    }

    /// Returns one gateway's peers as last read, ordered by key. VPP does not count received bytes
    /// per peer.
    pub(super) fn peers(&self, number: Number, connection: Option<&Connection>) -> Vec<PeerStats> {
        let Some(Gateway { target: Target::Configured(config), .. }) =
            self.desired.gateways.get(&number)
        else {
            return Vec::new();
        };
        let sent = |address: &IpAddr| {
            let connection = connection?;
            let counter_index = connection.indexes.routes.get(&(number, Prefix::host(*address)))?;
            Some(bytes_of(&connection.to_routes, *counter_index))
        };
        let mut peers: Vec<PeerStats> = config
            .peers
            .iter()
            .map(|peer| {
                let session = self.sessions.get(&peer.public_key).map(Instant::elapsed);
                let last = self.endpoints.get(&peer.public_key);
                PeerStats {
                    public_key: peer.public_key,
                    endpoint: last.or(peer.endpoints.first()).copied(),
                    last_handshake: session,
                    rx_bytes: 0,
                    tx_bytes: peer.addresses.iter().filter_map(sent).sum(),
                    reach: if session.is_some() { Reach::Direct } else { Reach::Absent },
                    reach_for: session.unwrap_or_default(),
                }
            })
            .collect();
        peers.sort_unstable_by_key(|peer| peer.public_key);
        peers
    }

    /// Drops the endpoints of peers that no gateway has any more.
    pub(super) fn prune_endpoints(&mut self) {
        let gateways = self.desired.gateways.values();
        let configs = gateways.filter_map(|gateway| match &gateway.target {
            Target::Configured(config) => Some(config),
            Target::Unchanged | Target::Absent => None,
        });
        let peers = configs.flat_map(|config| &config.peers);
        let names = self.desired.gateways.values().map(Gateway::name_server_key);
        let known: BTreeSet<PublicKey> = peers.map(|peer| peer.public_key).chain(names).collect();
        self.endpoints.retain(|key, _| known.contains(key));
    }

    /// Returns all gateways as they exist in VPP.
    pub(super) fn views(&self, connection: &Connection) -> Vec<GatewayView> {
        let bytes = self.status(|news| news.bytes.clone());
        let gateways = connection.state.iter();
        let views = gateways.map(|(number, parts)| {
            let mut view = view(*number, parts);
            if let Some(names) = self.desired.gateways.get(number).map(Gateway::name_server_key) {
                view.peers.retain(|peer| peer.public_key != names);
                view.routes.retain(|route| route.public_key != Some(names));
            }
            [view.rx_bytes, view.tx_bytes] = bytes.get(&view.port).copied().unwrap_or_default();
            for peer in &mut view.peers {
                peer.endpoint = self.endpoints.get(&peer.public_key).copied().or(peer.endpoint);
                peer.session = self.sessions.get(&peer.public_key).map(Instant::elapsed);
            }
            view
        });
        views.collect()
    }
}

fn bytes_of(counters: &[Counter], index: u32) -> u64 {
    counters.get(index as usize).map_or(0, |counter| counter.bytes)
}

fn view(number: Number, parts: &Parts) -> GatewayView {
    let hosts = parts
        .peers
        .iter()
        .flat_map(|(key, peer)| peer.allowed_ips.iter().map(|prefix| (prefix.address, *key)));
    let hosts: BTreeMap<IpAddr, PublicKey> = hosts.collect();
    let peers = parts.peers.iter().map(|(public_key, peer)| PeerView {
        public_key: *public_key,
        addresses: peer.allowed_ips.iter().map(ToString::to_string).collect(),
        endpoint: peer.endpoint,
        session: None,
    });
    let routes = if parts.has_policy() { &parts.egress_routes } else { &parts.routes };
    let routes = routes.iter().map(|(prefix, next_hop)| RouteView {
        prefix: prefix.to_string(),
        public_key: match next_hop {
            Some(NextHop::Peer(host)) => hosts.get(host).copied(),
            Some(NextHop::Site(_) | NextHop::Main | NextHop::Policy) | None => None,
        },
    });
    let interface = parts.interface.as_ref();
    let addresses = interface.iter().flat_map(|interface| &interface.addresses);
    GatewayView {
        port: interface.map_or(0, |interface| interface.identity.port),
        interface: format!("wg{}", FIRST_NUMBER + number),
        is_up: interface.is_some_and(|interface| interface.is_up),
        addresses: addresses.map(ToString::to_string).collect(),
        peers: peers.collect(),
        routes: routes.collect(),
        rx_bytes: 0,
        tx_bytes: 0,
    }
}
