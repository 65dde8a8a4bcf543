//! The data daemon: owns the WireGuard key and the tunnel, and keeps the last configuration it was
//! given.
//!
//! ```text
//!  socket ─► Request ─► Daemon::handle ─► saved (atomic file) ─► Tunnel ─► Reply
//!  start  ─► saved ─────────────────────────────────────────────► Tunnel
//! ```

mod config;
mod devices;
mod files;
mod forward;
mod networks;
mod proof;
mod relay;
mod routes;
mod run_mark;
mod save;
pub mod serve;
mod status;

use crate::userspace::{MachineNames, Stack};
use cvlan_dataplane::access::AccessTable;
use cvlan_dataplane::connections::ConnectionFile;
use cvlan_dataplane::files::{FileError, key_load};
use cvlan_link::local::{self, Reply, Request, Warning};
use cvlan_link::network_map::{MapDiff, SharedMap};
use cvlan_tunnel::{self as tunnel, HostNetwork, Tunnel, TunnelError};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use uuid::Uuid;
use x25519_dalek::{PublicKey, StaticSecret};

pub use forward::{Forwarder, ForwardingRefusal};
pub use relay::Connector;
pub use run_mark::RunMark;

use config::{Config, Patch, Peer, Routes};
use files::{ConfigFile, SavedState};
use forward::{CounterRequests, Forwarding};
use relay::Relays;
use routes::{ByRouter, by_router, prefix_table};

/// How soon a tunnel that did not come up is tried again.
const RETRY: Duration = Duration::from_secs(5);

/// Addresses of controllers that are kept.
const CONTROLLERS_MAX: usize = 256;

/// The daemon, without its socket.
pub struct Daemon<T> {
    key: StaticSecret,
    ifname: String,
    listen_port: u16,
    config_file: ConfigFile,
    config: Option<Running>,
    /// Since when the file has older places of peers, and an older checkpoint.
    unsaved: Option<Instant>,
    /// The file lacks more than that: a save failed, or access rules have changed.
    behind: bool,
    up: bool,
    /// A whole configuration came since the start.
    was_configured: bool,
    /// It did not come up, and is not tried again before.
    again: Option<Instant>,
    /// For the connection to a relay.
    relays: watch::Sender<Option<Relays>>,
    /// The relay that it goes to; empty = none.
    relay: watch::Receiver<String>,
    /// Networks behind machines.
    routes: Routes,
    /// Until the first configuration since the start, it has only what the filter needs.
    map: SharedMap,
    access: AccessTable,
    connections: ConnectionFile,
    /// Networks behind this machine, for the [`Forwarder`].
    forwarding: watch::Sender<Forwarding>,
    /// Problems of the [`Forwarder`].
    troubles: watch::Receiver<Vec<Warning>>,
    /// Lets a status wait until the [`Forwarder`] has looked for them.
    counters: Option<CounterRequests>,
    /// The machine's network, but for the controllers.
    host_network: HostNetwork,
    controllers: Vec<IpAddr>,
    /// In the place of a TUN device.
    proxy: Option<SocketAddr>,
    stack: Option<Arc<Stack>>,
    tunnel: T,
}

struct Running {
    checkpoint: String,
    addresses: Vec<IpNet>,
    peers: BTreeMap<Uuid, Peer>,
}

/// True where a peer is what it was, wherever it is.
fn is_same_peer(a: &Peer, b: &Peer) -> bool {
    a.public_key == b.public_key && a.addresses == b.addresses
}

impl<T: Tunnel> Daemon<T> {
    /// A daemon on `state_dir`, whose tunnel is made by `tunnel` from the key; it has read its last
    /// configuration, but runs nothing yet: [`Daemon::tick`] brings it up.
    pub fn new(
        state_dir: &Path,
        ifname: &str,
        listen_port: u16,
        tunnel: impl FnOnce(tunnel::Device) -> T,
    ) -> Result<Self, FileError> {
        let key = key_load(state_dir)?;
        let config_file = ConfigFile::new(state_dir);
        // The controller's word comes again; the tunnel may be the way in to a machine whose disk
        // fails.
        let loaded = config_file.load().or_else(|error| match error {
            FileError::Config { .. } => {
                let aside = config_file.set_aside();
                aside.map(|()| tracing::error!("{error}: set aside")).map(|()| None)
            }
            error => Err(error),
        })?;
        let SavedState { config, controllers, routes, access } = loaded.unwrap_or_default();
        let device = tunnel::Device {
            ifname: ifname.to_owned(),
            private_key: key.to_bytes(),
            listen_port,
            mtu: tunnel::MTU,
            offloads: tunnel::Offloads::default(),
        };
        let mut tunnel = tunnel(device);
        tunnel.prefixes_set(prefix_table(&routes));
        // It was read before, or the file would be damaged.
        let mut access = AccessTable::from_bytes(&access).unwrap_or_default();
        let connections = ConnectionFile::load(state_dir, access.memory());
        let own = config.iter().flat_map(|config| &config.addresses).map(IpNet::addr);
        connections.adopt_sockets(&own.collect::<Vec<_>>());
        access.update_filter(|filter| tunnel.filter_set(filter));
        Ok(Self {
            key,
            ifname: ifname.to_owned(),
            listen_port,
            config_file,
            config: config.map(Running::from),
            unsaved: None,
            behind: false,
            up: false,
            was_configured: false,
            again: None,
            relays: watch::channel(None).0,
            relay: watch::channel(String::new()).1,
            routes,
            map: access.network_map().clone(),
            access,
            connections,
            forwarding: watch::Sender::default(),
            troubles: watch::channel(Vec::new()).1,
            counters: None,
            host_network: HostNetwork::default(),
            controllers,
            proxy: None,
            stack: None,
            tunnel,
        })
    }

    /// What connects the tunnel's `port` to the relays that this daemon is told of.
    pub fn connector(&mut self, port: tunnel::RelayPort) -> Connector {
        let (connected, relay) = watch::channel(String::new());
        self.relay = relay;
        Connector { port, key: self.key.clone(), relays: self.relays.subscribe(), connected }
    }

    /// The task that forwards packets into the networks behind this machine. It ends after the daemon.
    pub fn forwarder(&mut self) -> Forwarder {
        let (troubles_tx, troubles) = watch::channel(Vec::new());
        self.troubles = troubles;
        // First: without networks it would remove the rules of the process before.
        self.update_forwarding();
        let wanted = self.forwarding.subscribe();
        let forwarder = Forwarder::new(&self.ifname, self.listen_port, wanted, troubles_tx);
        self.counters = Some(forwarder.counter_requests());
        forwarder
    }

    /// The same on a machine without a TUN device, which forwards nothing.
    pub fn forwarding_refusal(&mut self) -> ForwardingRefusal {
        let (troubles_tx, troubles) = watch::channel(Vec::new());
        self.troubles = troubles;
        ForwardingRefusal::new(self.forwarding.subscribe(), troubles_tx)
    }

    /// The resolver of the proxy. It follows the network map.
    pub fn machine_names(&self) -> MachineNames {
        MachineNames::new(self.map.clone())
    }

    /// Programs of this machine reach the CVLAN by a proxy at `address`.
    pub fn proxy_set(&mut self, address: SocketAddr, stack: Arc<Stack>) {
        (self.proxy, self.stack) = (Some(address), Some(stack));
    }

    /// Answers a request. [`Reply::Done`] means running, and durable but for where peers are.
    pub async fn handle(&mut self, request: Request, now: Instant) -> Reply {
        match request {
            Request::Status(question) => Reply::Status(Box::new(self.status(question).await)),
            Request::Prove(challenge) => self.prove(&challenge),
            Request::Configure(config) => done(self.run(*config, now).await),
            Request::Down(()) => done(self.down().await),
            Request::Ask(_) => Reply::unknown(),
        }
    }

    /// Runs a configuration, or a change of the one that runs.
    async fn run(&mut self, config: local::Config, now: Instant) -> Result<(), Refusal> {
        let local::Config { base, checkpoint, own, peers, removed, exit, relays, controllers } =
            config;
        // The first one since the start is whole: what is saved says less of the peers.
        if base.as_ref().is_some_and(|base| !self.was_configured || !self.runs(base)) {
            return Err(Refusal::OutOfStep);
        }
        let known = self.controllers_set(&controllers);
        if let Some(relays) = relays {
            self.relays_set(&relays);
        }
        let exit = exit.and_then(|exit| exit.parse().ok());
        let removed: Vec<Uuid> = removed.iter().filter_map(|id| id.parse().ok()).collect();
        let diff = match base {
            Some(_) => self.map.apply_delta(own.as_ref(), &peers, &removed),
            None => self.map.apply_full(own.as_ref(), &peers),
        };
        self.behind |= self.access.invalidate(&diff);
        self.update_filter();
        let routes = networks::routes(&self.map.read(), exit);
        self.update_stack(&diff, &routes);
        let addresses = self.map.read().own_addresses();
        if base.is_none() {
            // Whatever fails here, the whole configuration mends.
            let _ = self.routes_set(routes, now).await;
            let peers = devices::tunnel_peers(&self.map.read());
            self.configure(Config { checkpoint, addresses, peers }, now).await?;
        } else {
            let upserts = devices::tunnel_upserts(&self.map.read(), &diff);
            let removed = devices::tunnel_removals(&diff);
            let is_new = |new: &Vec<IpNet>| self.config.iter().any(|known| known.addresses != *new);
            let addresses = Some(addresses).filter(is_new);
            self.patch(Patch { checkpoint, addresses, upserts, removed }, now).await?;
            self.routes_set(routes, now).await?;
        }
        Ok(known?)
    }

    /// In userspace mode, ends the connections of peers and routes that are gone.
    fn update_stack(&self, diff: &MapDiff, routes: &Routes) {
        if let Some(stack) = &self.stack {
            let networks = by_router(routes).into_values().flatten().collect();
            stack.update_peers(&self.map.read(), diff, networks);
        }
    }

    /// Has packets judged by the rules of this moment; before the tunnel has new peers, so that none of their packets
    /// slips through. Returns after how long to call again.
    fn update_filter(&mut self) -> Duration {
        self.access.update_filter(|filter| self.tunnel.filter_set(filter))
    }

    fn runs(&self, checkpoint: &str) -> bool {
        self.up && self.config.as_ref().is_some_and(|config| config.checkpoint == checkpoint)
    }

    fn relays_set(&mut self, relays: &local::Relays) {
        // A later controller may name more than this version knows.
        let names = relays.offloads_off.iter().map(String::as_str);
        let known = names.filter(|name| tunnel::Offloads::NAMES.contains(name));
        if let Ok(offloads) = tunnel::Offloads::without(known) {
            self.tunnel.offloads_set(offloads);
        }
        let (Ok(node_id), Ok(ca_pin)) =
            (relays.node_id.parse(), relays.ca_pin.as_slice().try_into())
        else {
            return;
        };
        let relays = Some(Relays { node_id, ca_pin, urls: relays.urls.clone() });
        self.relays.send_if_modified(|known| {
            let changed = *known != relays;
            *known = relays;
            changed
        });
    }

    /// The machine's network may have changed. Where the machine is decides which endpoint of a peer
    /// is tried first, so this is to be called before the first tick.
    pub fn host_network_set(&mut self, host_network: HostNetwork) {
        self.host_network = host_network;
        match cvlan_system::interfaces::host_addresses() {
            Ok(addresses) => self.access.set_host_addresses(addresses),
            Err(error) => tracing::warn!("cannot read the addresses of the interfaces: {error}"),
        }
        self.update_host_network();
    }

    /// Tells the tunnel about the machine's network, and what the machine needs there.
    fn update_host_network(&mut self) {
        let mut host_network = self.host_network.clone();
        host_network.required.extend(&self.controllers);
        host_network.exit = self.routes.exit.is_some();
        self.tunnel.host_network_set(host_network);
    }

    /// Where none is told, those before still count.
    fn controllers_set(&mut self, addresses: &[String]) -> Result<(), FileError> {
        let addresses = addresses.iter().filter_map(|address| address.parse().ok());
        let addresses: Vec<IpAddr> = addresses.take(CONTROLLERS_MAX).collect();
        if !addresses.is_empty() && addresses != self.controllers {
            self.controllers = addresses;
            self.update_host_network();
            self.save()?;
        }
        Ok(())
    }

    /// To be called before the first tick. Without a configuration no tunnel comes up that would remove
    /// the rules of a process that was killed.
    pub async fn begin(&mut self) {
        if self.config.is_none() {
            self.tunnel.down().await;
        }
    }

    /// Looks after the tunnel. Returns when to call again.
    pub async fn tick(&mut self, now: Instant) -> Duration {
        self.update_forwarding();
        self.save_old_endpoints(now);
        let again = self
            .again
            .filter(|_| !self.up)
            .map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        if !again.is_zero() {
            return again;
        }
        if let (false, Some(config)) = (self.up, &self.config) {
            let wanted = tunnel_config(&self.key, config, &self.routes);
            match self.tunnel.configure(&wanted, now).await {
                Ok(()) => {
                    self.up = true;
                    tracing::info!(checkpoint = %config.checkpoint, peers = config.peers.len(), "up");
                }
                Err(error) => {
                    tracing::error!("{error}; trying again in {} s", RETRY.as_secs());
                    self.again = Some(now + RETRY);
                    return RETRY;
                }
            }
        }
        let rule_ends = self.update_filter();
        self.tunnel.tick(now).await.min(rule_ends)
    }

    /// The machine has slept.
    pub fn slept(&mut self) {
        self.tunnel.slept();
    }

    /// The machine's clock was put ahead.
    pub async fn clock_jumped(&mut self) {
        self.tunnel.restart().await;
    }

    /// Takes the tunnel down; what is saved stays for the next start.
    pub async fn stop(&mut self) {
        self.stop_prepare().await;
        self.tunnel.down().await;
        match self.config {
            Some(_) => self.connections.save(),
            None => self.connections.clear(),
        }
    }

    /// The same before a restart: internet traffic does not leave beside the exit meanwhile.
    pub async fn hand_over(&mut self) {
        self.stop_prepare().await;
        self.tunnel.hand_over().await;
        self.connections.save();
    }

    async fn stop_prepare(&mut self) {
        self.remember_endpoints().await;
        self.save_endpoints(Instant::now());
        self.up = false;
    }

    fn public_key(&self) -> [u8; 32] {
        PublicKey::from(&self.key).to_bytes()
    }

    async fn configure(&mut self, config: Config, now: Instant) -> Result<(), Refusal> {
        let mut config = Running::from(config);
        if !std::mem::replace(&mut self.was_configured, true) {
            self.restore_endpoints(&mut config);
        }
        let is_of_endpoints =
            self.config.as_ref().is_some_and(|before| before.same_but_endpoints(&config));
        let wanted = tunnel_config(&self.key, &config, &self.routes);
        tracing::info!(checkpoint = %config.checkpoint, peers = config.peers.len(), "configured");
        (self.config, self.up) = (Some(config), false);
        let saved = self.save_change(is_of_endpoints, now);
        self.tunnel.configure(&wanted, now).await?;
        self.up = true;
        Ok(saved?)
    }

    async fn patch(&mut self, patch: Patch, now: Instant) -> Result<(), Refusal> {
        let (own, networks) = (self.public_key(), by_router(&self.routes));
        let Some(config) = &mut self.config else { return Err(Refusal::OutOfStep) };
        let mut change =
            tunnel::Patch { addresses: patch.addresses.clone(), ..tunnel::Patch::default() };
        let known = |peer: &Peer| {
            config.peers.get(&peer.node_id).is_some_and(|before| is_same_peer(before, peer))
        };
        let is_of_endpoints = patch.addresses.is_none()
            && patch.removed.is_empty()
            && patch.upserts.iter().all(known);
        for id in &patch.removed {
            change.removed.extend(config.peers.remove(id).map(|peer| peer.public_key));
        }
        for peer in patch.upserts {
            let before = config.peers.insert(peer.node_id, peer.clone());
            change.removed.extend(
                before.map(|before| before.public_key).filter(|key| *key != peer.public_key),
            );
            let upsert = tunnel_peer(&peer, &networks);
            change.upserts.extend(Some(upsert).filter(|peer| peer.public_key != own));
        }
        config.checkpoint = patch.checkpoint;
        if let Some(addresses) = patch.addresses {
            config.addresses = addresses;
        }
        tracing::debug!(
            checkpoint = %config.checkpoint,
            upserts = change.upserts.len(),
            removed = change.removed.len(),
            "patched"
        );
        // From here on an error means: not up, not this checkpoint; a whole configuration mends it.
        self.up = false;
        let saved = self.save_change(is_of_endpoints, now);
        self.tunnel.patch(&change, now).await?;
        self.up = true;
        Ok(saved?)
    }

    async fn down(&mut self) -> Result<(), Refusal> {
        if self.config.is_some() {
            tracing::info!("down");
        }
        self.relays.send_replace(None);
        self.routes = Routes::default();
        self.tunnel.prefixes_set(prefix_table(&self.routes));
        self.update_host_network();
        let removed = self.config_file.remove();
        (self.config, self.unsaved, self.behind) = (None, None, false);
        self.stop().await;
        // Not before: packets would pass until then.
        let diff = self.map.apply_full(None, &[]);
        self.access.invalidate(&diff);
        self.update_filter();
        self.update_stack(&diff, &self.routes);
        Ok(removed?)
    }
}

impl From<Config> for Running {
    fn from(config: Config) -> Self {
        let Config { checkpoint, addresses, peers } = config;
        Self {
            checkpoint,
            addresses,
            peers: peers.into_iter().map(|peer| (peer.node_id, peer)).collect(),
        }
    }
}

impl Running {
    fn same_but_endpoints(&self, other: &Self) -> bool {
        let same = |(a, b): (&Peer, &Peer)| a.node_id == b.node_id && is_same_peer(a, b);
        self.addresses == other.addresses
            && self.peers.len() == other.peers.len()
            && self.peers.values().zip(other.peers.values()).all(same)
    }

    fn to_config(&self) -> Config {
        Config {
            checkpoint: self.checkpoint.clone(),
            addresses: self.addresses.clone(),
            peers: self.peers.values().cloned().collect(),
        }
    }
}

/// Own key among the peers would be a tunnel to oneself; of two peers with one key the later
/// counts.
fn tunnel_config(key: &StaticSecret, config: &Running, routes: &Routes) -> tunnel::Config {
    let (own, networks) = (PublicKey::from(key).to_bytes(), by_router(routes));
    let peers = config.peers.values().map(|peer| tunnel_peer(peer, &networks));
    let peers = peers.filter(|peer| peer.public_key != own);
    tunnel::Config { addresses: config.addresses.clone(), peers: peers.collect() }
}

fn tunnel_peer(peer: &Peer, networks: &ByRouter) -> tunnel::Peer {
    tunnel::Peer {
        public_key: peer.public_key,
        addresses: peer.addresses.clone(),
        networks: networks.get(&peer.node_id).cloned().unwrap_or_default(),
        endpoints: peer.endpoints.clone(),
    }
}

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
    #[error("this change is not for the configuration that runs; send all of it")]
    OutOfStep,
}

impl Refusal {
    fn code(&self) -> &'static str {
        match self {
            Refusal::File(error) => error.code(),
            Refusal::Tunnel(error) => error.code(),
            Refusal::OutOfStep => "out_of_step",
        }
    }
}

fn done(result: Result<(), Refusal>) -> Reply {
    match result {
        Ok(()) => Reply::Done(()),
        Err(refusal) => Reply::error(refusal.code(), refusal),
    }
}

#[cfg(test)]
mod tests;
