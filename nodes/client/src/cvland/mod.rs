//! The data daemon: owns the WireGuard key and the tunnel, and persists the last configuration it
//! received.
//!
//! ```text
//!  socket ─► Request ─► Daemon::handle ─► saved (atomic file) ─► Tunnel ─► Reply
//!  start  ─► saved ─────────────────────────────────────────────► Tunnel
//! ```

mod config;
mod consent;
mod consent_status;
mod devices;
mod dns;
mod exit_dns;
mod exit_failover;
mod fail_closed;
mod files;
mod forward;
mod gateway_name;
mod host_firewall;
mod host_guard;
mod inherited_routes;
mod isolation;
mod known_networks;
mod listed_routes;
mod local_parts;
mod monitor;
mod name_guard;
mod networks;
mod overlap;
mod own_networks;
pub mod port_owner;
mod preference_file;
mod proof;
mod relay;
mod routes;
mod run_mark;
mod save;
mod saved_names;
pub mod serve;
mod ssh;
mod status;
mod tailscale;
mod translation;
mod user_control;
pub mod watchdog;

use crate::lock::{Admission, LockWatch};
use crate::userspace::Stack;
use cvlan_link::local::{self, Reply, Request, Warning};
use cvlan_link::network_map::{MapDiff, SharedMap};
use cvlan_system::host_routes::RouteReader;
use cvlan_system::own_networks::OwnNetworks;
use cvlan_tunnel::{self as tunnel, HostNetwork, Tunnel, TunnelError};
use cvlan_tunnel_state::access::AccessTable;
use cvlan_tunnel_state::connections::ConnectionFile;
use cvlan_tunnel_state::files::{FileError, key_load};
use cvlan_tunnel_state::flow_log::FlowLog;
use ipnet::IpNet;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;
use uuid::Uuid;
use x25519_dalek::{PublicKey, StaticSecret};

pub use dns::SearchMode;
pub use fail_closed::{block_private_traffic, clean_up, release_other_block};
pub(crate) use fail_closed::{read_service_tunnel, release_service_block, remove_service_tunnel};
pub use forward::{Forwarder, ForwardingRefusal};
pub use host_guard::HostGuard;
pub use name_guard::remove_name_guard;
pub use preference_file::Variables;
pub use relay::Connector;
pub use run_mark::RunMark;
pub use tailscale::Coexistence;
pub use user_control::DOWN_DURATION_MAX;

use crate::preferences::RelayTransport;
use config::{Config, Patch, Peer, Routes};
use dns::Dns;
use exit_dns::ExitDnsState;
use files::{ConfigFile, SavedState};
use forward::{CounterRequests, Forwarding};
use host_guard::HostGuardHandle;
use preference_file::{PreferenceFile, SavedPreferences};
use relay::Relays;
use routes::{ByRouter, by_router, prefix_table};

/// Delay before retrying a tunnel that failed to come up.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of controller addresses.
const CONTROLLERS_MAX: usize = 256;

/// The daemon, without its socket.
pub struct Daemon<T> {
    key: StaticSecret,
    ifname: String,
    listen_port: u16,
    config_file: ConfigFile,
    config: Option<RunningConfig>,
    /// Since when the file's peer endpoints and checkpoint have been stale.
    unsaved: Option<Instant>,
    /// The file lacks more than endpoints: a save failed, or it has no delta for the change.
    needs_save: bool,
    up: bool,
    /// A full configuration has been received since startup.
    was_configured: bool,
    /// The tunnel failed to come up, and is not retried before this time.
    retry_at: Option<Instant>,
    /// The relays that the controller has named.
    relays: Option<Relays>,
    /// The same, unless the machine is down.
    active_relays: watch::Sender<Option<Relays>>,
    /// The connected relay; empty if there is none.
    relay: watch::Receiver<String>,
    relay_round_trips: watch::Receiver<Vec<local::RelayRoundTrip>>,
    /// Subnet routes and the exit node.
    routes: Routes,
    /// The prefixes that `cvlan-ctrl` offers to the controller.
    offers: Vec<IpNet>,
    lock_watch: Option<LockWatch>,
    /// `None` after a change of the lock or the map, until the next status request.
    admission: Option<Admission>,
    /// Until the first configuration since the start, it has only what the filter and DNS need.
    map: SharedMap,
    access: AccessTable,
    connections: ConnectionFile,
    flow_log: FlowLog,
    dns: Dns,
    /// The subnets that the [`Forwarder`] must forward to.
    forwarding: watch::Sender<Forwarding>,
    /// Warnings from the [`Forwarder`].
    forwarding_warnings: watch::Receiver<Vec<Warning>>,
    /// Lets a status request wait until the [`Forwarder`] has refreshed its warnings.
    counters: Option<CounterRequests>,
    /// The host's network, not including the controllers' addresses.
    host_network: HostNetwork,
    host_routes: RouteReader,
    own_networks: Arc<OwnNetworks>,
    /// See [`SavedState::closes_own_networks`].
    closes_own_networks: bool,
    /// See [`SavedState::inherited_routes`].
    inherited_routes: Option<BTreeSet<inherited_routes::InheritedRoute>>,
    preferences: SavedPreferences,
    preference_file: PreferenceFile,
    down_until: Option<user_control::Deadline>,
    /// Why the block or the preferences are not saved.
    save_error: Option<String>,
    run_mark: Option<RunMark>,
    location: overlap::Location,
    /// `None` in userspace mode.
    block_file: Option<fail_closed::BlockFile>,
    controllers: Vec<IpAddr>,
    /// The DNS names of the controllers and of the control daemon's proxy.
    control_names: Vec<String>,
    gateway_name: gateway_name::GatewayName,
    exit_dns: Option<ExitDnsState>,
    failover: exit_failover::Failover,
    host_guard: HostGuardHandle,
    coexistence: tailscale::CoexistenceHandle,
    ssh: ssh::SshHandle,
    firewall_warnings: watch::Sender<Vec<Warning>>,
    checked_status: monitor::CheckedStatus,
    /// Replaces the TUN device in userspace mode.
    proxy: Option<SocketAddr>,
    stack: Option<Arc<Stack>>,
    tunnel: T,
}

struct RunningConfig {
    checkpoint: String,
    addresses: Vec<IpNet>,
    peers: BTreeMap<Uuid, Peer>,
}

/// Returns true if the peers are equal apart from their endpoints.
fn is_same_peer(a: &Peer, b: &Peer) -> bool {
    a.public_key == b.public_key && a.addresses == b.addresses
}

impl<T: Tunnel> Daemon<T> {
    /// Creates a daemon on `state_dir` and loads its last configuration. `tunnel` builds the tunnel
    /// from the key. Nothing runs until [`Daemon::tick`] brings it up.
    pub fn new(
        state_dir: &Path,
        ifname: &str,
        listen_port: u16,
        tunnel: impl FnOnce(tunnel::Device) -> T,
    ) -> Result<Self, FileError> {
        let key = key_load(state_dir)?;
        let mut config_file = ConfigFile::new(state_dir);
        // Start anyway: the controller resends the configuration, and the tunnel may be the only
        // access to a machine with a failing disk.
        let loaded = config_file.load().or_else(|error| match error {
            FileError::Config { .. } => {
                let aside = config_file.set_aside();
                aside
                    .map(|()| {
                        tracing::error!(
                            "{error}; cvland moved the file aside, and the tunnel stays down \
                             until cvlan-ctrl automatically resends the configuration"
                        )
                    })
                    .map(|()| None)
            }
            error => Err(error),
        })?;
        let SavedState {
            config,
            controllers,
            control_names,
            routes,
            access,
            names,
            map_deltas,
            closes_own_networks,
            inherited_routes,
        } = loaded.unwrap_or(SavedState {
            closes_own_networks: true,
            inherited_routes: Some(BTreeSet::new()),
            ..SavedState::default()
        });
        let preference_file = PreferenceFile::open(state_dir)?;
        let device = tunnel::Device {
            ifname: ifname.to_owned(),
            private_key: key.to_bytes(),
            listen_port,
            mtu: tunnel::MTU,
            offloads: tunnel::Offloads::default(),
            workers: tunnel::Workers::ONE,
        };
        let mut tunnel = tunnel(device);
        tunnel.prefixes_set(prefix_table(&routes));
        // Cannot fail: loading the file has already validated it.
        let mut access = AccessTable::from_bytes(&access).unwrap_or_default();
        saved_names::restore(access.network_map(), &names);
        for delta in map_deltas {
            let diff = saved_names::replay(access.network_map(), delta);
            access.invalidate(&diff);
        }
        let connections = ConnectionFile::load(state_dir, access.memory());
        let own = config.iter().flat_map(|config| &config.addresses).map(IpNet::addr);
        connections.adopt_sockets(&own.collect::<Vec<_>>());
        let flow_log = FlowLog::new(state_dir);
        access.set_flow_log(flow_log.clone());
        let dns = Dns::new(access.network_map().clone());
        access.update_filter(|filter| tunnel.filter_set(filter));
        Ok(Self {
            key,
            ifname: ifname.to_owned(),
            listen_port,
            config_file,
            config: config.map(RunningConfig::from),
            unsaved: None,
            needs_save: false,
            up: false,
            was_configured: false,
            retry_at: None,
            relays: None,
            active_relays: watch::channel(None).0,
            relay: watch::channel(String::new()).1,
            relay_round_trips: watch::channel(Vec::new()).1,
            offers: routes.consent.offers.clone().unwrap_or_default(),
            lock_watch: None,
            admission: None,
            routes,
            map: access.network_map().clone(),
            access,
            connections,
            flow_log,
            dns,
            forwarding: watch::Sender::default(),
            forwarding_warnings: watch::channel(Vec::new()).1,
            counters: None,
            host_network: HostNetwork::default(),
            host_routes: RouteReader::default(),
            own_networks: Arc::new(OwnNetworks::new(ifname)),
            closes_own_networks,
            inherited_routes,
            preferences: preference_file.saved.clone().unwrap_or_default(),
            preference_file,
            down_until: None,
            save_error: None,
            run_mark: None,
            location: overlap::Location::default(),
            block_file: None,
            controllers,
            control_names,
            gateway_name: gateway_name::GatewayName::default(),
            exit_dns: None,
            failover: exit_failover::Failover::default(),
            host_guard: HostGuardHandle::default(),
            coexistence: tailscale::CoexistenceHandle::default(),
            ssh: ssh::SshHandle::default(),
            firewall_warnings: watch::Sender::default(),
            checked_status: watch::Sender::default(),
            proxy: None,
            stack: None,
            tunnel,
        })
    }

    /// Returns the task that connects the tunnel's `port` to the configured relays.
    pub fn connector(&mut self, port: tunnel::RelayPort) -> Connector {
        let (connected, relay) = watch::channel(String::new());
        self.relay = relay;
        let round_trips = watch::Sender::new(Vec::new());
        self.relay_round_trips = round_trips.subscribe();
        let relays = self.active_relays.subscribe();
        Connector { port, key: self.key.clone(), relays, connected, round_trips }
    }

    /// Returns the task that forwards packets to this machine's subnets. It exits after the daemon
    /// is dropped.
    pub fn forwarder(&mut self) -> Forwarder {
        let (warnings_tx, forwarding_warnings) = watch::channel(Vec::new());
        self.forwarding_warnings = forwarding_warnings;
        // Must come first: without subnets, the forwarder would remove the previous process's
        // rules.
        self.update_forwarding();
        let desired = self.forwarding.subscribe();
        let forwarder = Forwarder::new(&self.ifname, self.listen_port, desired, warnings_tx);
        self.counters = Some(forwarder.counter_requests());
        forwarder
    }

    /// Returns the forwarder's replacement for userspace mode, which forwards nothing.
    pub fn forwarding_refusal(&mut self) -> ForwardingRefusal {
        let (warnings_tx, forwarding_warnings) = watch::channel(Vec::new());
        self.forwarding_warnings = forwarding_warnings;
        ForwardingRefusal::new(self.forwarding.subscribe(), warnings_tx)
    }

    /// The DNS server, with which the proxy resolves names.
    pub fn dns_server(&self) -> cvlan_dns::Server {
        self.dns.server.clone()
    }

    /// Programs of this machine reach the CVLAN by a proxy at `address`.
    pub fn set_proxy(&mut self, address: SocketAddr, stack: Arc<Stack>) {
        (self.proxy, self.stack) = (Some(address), Some(stack));
        self.share_consent();
    }

    /// Call this before the first tick.
    pub fn set_run_mark(&mut self, run_mark: RunMark) {
        self.run_mark = Some(run_mark);
    }

    /// Handles a request. [`Reply::Done`] means that the change is applied and, except for peer
    /// endpoints, durable.
    pub async fn handle(&mut self, request: Request, now: Instant) -> Reply {
        if matches!(request, Request::Configure(_) | Request::Down(()) | Request::Isolate(_)) {
            self.admission = None;
            self.checked_status.send_replace(None);
        }
        let reply = match request {
            Request::Status(query) => Reply::Status(Box::new(self.answer_status(query, now).await)),
            // The connection's own task serves it.
            Request::WaitForChange(()) => Reply::unknown(),
            Request::Prove(challenge) => self.prove(&challenge),
            Request::Configure(config) => to_reply(self.apply_config(*config, now).await),
            Request::Down(()) => to_reply(self.remove_tunnel().await),
            Request::Isolate(config) => to_reply(self.isolate(*config, now).await),
            Request::Query(json) => self.handle_user_request(&json, now).await,
            Request::Flows(()) => Reply::Flows(self.flow_log.read()),
            Request::FlowsDelivered(delivered) => {
                self.flow_log.mark_delivered(&delivered.reports);
                Reply::Done(())
            }
        };
        self.update_relays();
        self.update_host_guard();
        self.update_coexistence();
        self.save_host_state();
        reply
    }

    /// Applies a full configuration, or a delta to the running one.
    async fn apply_config(
        &mut self,
        config: local::Config,
        now: Instant,
    ) -> Result<(), ConfigError> {
        let local::Config {
            base,
            checkpoint,
            own,
            peers,
            removed,
            exit,
            standby_exits,
            relays,
            controllers,
            names,
            control_hosts,
            offers,
            has_run_0_5,
            gateway_endpoint,
            probed_dns_servers,
        } = config;
        self.coexistence.upgrade.has_run_0_5 = has_run_0_5;
        self.inherit_exemption(now).await;
        // The first configuration after startup must be a full one, because the saved state lacks
        // some peer data.
        if base.as_ref().is_some_and(|base| !self.was_configured || !self.is_running(base)) {
            return Err(ConfigError::OutOfSync);
        }
        self.set_control_hosts(&control_hosts);
        if let Some(endpoint) = gateway_endpoint {
            self.gateway_name.set(endpoint);
        }
        self.dns.server.set_probed_servers(probed_dns_servers.iter().flat_map(|it| it.parse()));
        self.offers = offers.iter().filter_map(|it| it.parse().ok()).collect();
        let known = self.set_controllers(&controllers);
        if let Some(relays) = relays {
            self.set_relays(&relays);
        }
        let exits = Vec::from_iter(exit.iter().chain(&standby_exits).flat_map(|id| id.parse()));
        let removed_ids: Vec<Uuid> = removed.iter().filter_map(|id| id.parse().ok()).collect();
        let names = names.unwrap_or_default();
        let may_change_rows = base.is_none() || names != Default::default();
        let rows = may_change_rows.then(|| Vec::from_iter(self.map.read().names().cloned()));
        let diff = match base {
            Some(_) => self.map.apply_delta_with_names(own.as_ref(), &peers, &removed_ids, &names),
            None => self.map.apply_full_with_names(own.as_ref(), &peers, &names),
        };
        self.access.invalidate(&diff);
        let is_map_changed = saved_names::is_changed(&diff)
            || rows.is_some_and(|rows| self.map.read().names().ne(&rows));
        // Under a lock, the sources also depend on the keys.
        if is_map_changed || base.is_none() || self.lock().is_some() {
            self.ssh.invalidate();
        }
        self.update_filter();
        if self.lock().is_some() {
            self.share_consent();
        }
        let routes = self.routes_of_map(&exits);
        self.update_stack(&diff, &routes);
        let addresses = self.map.read().own_addresses();
        if base.is_none() {
            self.needs_save |= is_map_changed;
            // The full configuration below repairs any failure here.
            let _ = self.set_routes(routes, now).await;
            let peers = devices::tunnel_peers(&self.map.read());
            let peers = self.with_gateway_endpoints(peers);
            self.configure(Config { checkpoint, addresses, peers }, now).await?;
        } else {
            let upserts = devices::tunnel_upserts(&self.map.read(), &diff);
            let upserts = self.with_gateway_endpoints(upserts);
            let map =
                local::Config { own, peers, removed, names: Some(names), ..Default::default() };
            let removed = devices::tunnel_removals(&diff);
            let is_new = |new: &Vec<IpNet>| self.config.iter().any(|known| known.addresses != *new);
            let addresses = Some(addresses).filter(is_new);
            let patch = Patch { checkpoint, addresses, upserts, removed };
            self.patch(patch, &map, is_map_changed, now).await?;
            self.set_routes(routes, now).await?;
        }
        Ok(known?)
    }

    /// In userspace mode, closes the connections of removed peers and routes.
    fn update_stack(&self, diff: &MapDiff, routes: &Routes) {
        if let Some(stack) = &self.stack {
            let networks = by_router(routes).into_values().flatten().collect();
            stack.update_peers(&self.map.read(), diff, networks);
        }
    }

    /// Installs a filter with the current rules. Call it before adding peers, so that none of their
    /// packets goes unfiltered. Returns the delay until the next call.
    fn update_filter(&mut self) -> Duration {
        self.access.update_filter(|filter| self.tunnel.filter_set(filter))
    }

    fn is_running(&self, checkpoint: &str) -> bool {
        (self.up || self.is_down())
            && self.config.as_ref().is_some_and(|config| config.checkpoint == checkpoint)
    }

    /// The configuration that the host runs; `None` while the machine is down.
    fn active_config(&self) -> Option<&RunningConfig> {
        self.config.as_ref().filter(|_| !self.is_down())
    }

    fn set_relays(&mut self, relays: &local::Relays) {
        // A newer controller may name offloads that this version does not support.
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
        let epoch = relays.epoch().parse().ok();
        self.relays = Some(Relays { node_id, ca_pin, urls: relays.urls.clone(), epoch });
        self.update_relays();
    }

    fn update_relays(&mut self) {
        let allows_udp = self.preferences.values.relay_transport == RelayTransport::Auto;
        self.tunnel.allow_udp_relays(allows_udp);
        let relays = self.relays.clone().filter(|_| !self.is_down());
        self.active_relays.send_if_modified(|known| {
            let changed = *known != relays;
            *known = relays;
            changed
        });
    }

    /// Updates the host's network. Call it before the first tick, because it determines which
    /// endpoint of a peer is tried first.
    pub fn set_host_network(&mut self, host_network: HostNetwork) {
        self.host_network = host_network;
        // IPv6 may have been turned on or off.
        self.admission = None;
        match cvlan_system::interfaces::host_addresses() {
            Ok(addresses) if addresses == *self.access.host_addresses() => {}
            Ok(addresses) => {
                self.access.set_host_addresses(addresses);
                // An exit node opens a new address only after its filter knows the address.
                self.update_filter();
                self.share_consent();
            }
            Err(error) => tracing::warn!(
                "cannot read the addresses of the interfaces: {error}; cvland keeps the last \
                 known addresses, and retries at the next network change"
            ),
        }
        self.update_host_network();
    }

    /// Passes the host's network to the tunnel, with the addresses that must stay reachable on it.
    fn update_host_network(&mut self) {
        let mut host_network = self.host_network.clone();
        host_network.controllers.clone_from(&self.controllers);
        let scope = self.route_scope();
        let routes = self.host_routes.read(&self.ifname, scope);
        self.record_inherited_routes();
        host_network.routes = self.mark_inherited_routes(routes);
        self.remove_own_name_server(&mut host_network);
        host_network.exit = self.routes.exit.is_some();
        host_network.former_peers.clone_from(&self.routes.former_peers);
        host_network.lock = self.intact_lock().map(|it| it.table.clone());
        self.apply_preferences(&mut host_network);
        self.tunnel.host_network_set(host_network);
    }

    /// An empty list keeps the previous addresses.
    fn set_controllers(&mut self, addresses: &[String]) -> Result<(), FileError> {
        let addresses = addresses.iter().filter_map(|address| address.parse().ok());
        let addresses: Vec<IpAddr> = addresses.take(CONTROLLERS_MAX).collect();
        if !addresses.is_empty() && addresses != self.controllers {
            self.controllers = addresses;
            self.update_host_network();
            self.save()?;
        }
        Ok(())
    }

    /// Call before the first tick. Cleans up the rules of a killed process if there is no
    /// configuration, since no tunnel would come up to do so.
    pub async fn clean_up_stale_rules(&mut self) {
        if self.active_config().is_none() {
            self.tunnel.down().await;
            self.release_names().await;
        }
    }

    /// Runs the tunnel's periodic work. Returns the delay until the next call.
    pub async fn tick(&mut self, now: Instant) -> Duration {
        let until_up = self.expire_down(now);
        self.stack.iter().for_each(|stack| stack.set_down(self.is_down()));
        if let Some(run_mark) = &mut self.run_mark {
            self.tunnel.set_timestamp_floor(run_mark.update(SystemTime::now(), now));
        }
        self.update_relays();
        self.update_forwarding();
        self.update_exit_dns();
        self.save_endpoints_if_due(now);
        self.flow_log.save_if_due(now);
        let until_location = self.update_location(now).await;
        let backoff = self
            .retry_at
            .filter(|_| !self.up)
            .map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        if !backoff.is_zero() {
            self.update_host_guard();
            return backoff.min(until_up);
        }
        self.wait_for_host_guard().await;
        if let (false, Some(config)) = (self.up || self.is_down(), &self.config) {
            let desired = tunnel_config(&self.key, config, &self.routes);
            match self.tunnel.configure(&desired, now).await {
                Ok(()) => {
                    self.up = true;
                    tracing::info!(checkpoint = %config.checkpoint, peers = config.peers.len(), "up");
                }
                Err(error) => {
                    tracing::error!(
                        "cannot bring the tunnel up: {error}; retrying in {} s",
                        RETRY_INTERVAL.as_secs()
                    );
                    self.retry_at = Some(now + RETRY_INTERVAL);
                    self.block_until_up().await;
                    return RETRY_INTERVAL;
                }
            }
        }
        self.end_block_once_up();
        let until_round = self.update_failover(now).await;
        self.update_dns();
        let until_rule_expiry = self.update_filter();
        let until_lookup = self.resolve_gateway(now).await;
        let until_tick = self.tunnel.tick(now).await.min(until_lookup);
        self.inherit_exemption(now).await;
        self.update_host_guard();
        self.update_coexistence();
        self.save_host_state();
        until_tick.min(until_rule_expiry).min(until_up).min(until_location).min(until_round)
    }

    /// Handles a resume from suspend.
    pub fn slept(&mut self) {
        self.tunnel.resume_from_sleep();
        self.expire_location(Instant::now());
    }

    /// Handles a forward jump of the system clock.
    pub async fn clock_jumped(&mut self) {
        self.tunnel.restart().await;
    }

    /// Takes the tunnel down, keeping the saved state for the next start.
    pub async fn stop(&mut self) {
        self.release_host().await;
        match self.config {
            Some(_) => self.connections.save(),
            None => self.connections.clear(),
        }
        self.flow_log.close();
    }

    /// Stops for a restart, without letting internet traffic bypass the exit node in the meantime.
    pub async fn hand_over(&mut self) {
        self.block_names_for_restart().await;
        self.allow_replies_for_restart().await;
        self.prepare_stop().await;
        self.keep_host_guard();
        self.tunnel.hand_over().await;
        self.connections.save();
        self.flow_log.close();
    }

    /// Removes the device, and ends every block.
    async fn release_host(&mut self) {
        self.release_exit_dns();
        self.release_names().await;
        self.prepare_stop().await;
        self.tunnel.down().await;
    }

    async fn prepare_stop(&mut self) {
        if let Some(run_mark) = &mut self.run_mark {
            run_mark.update(SystemTime::now(), Instant::now());
            run_mark.write();
        }
        self.remember_endpoints().await;
        self.save_endpoints(Instant::now());
        self.up = false;
        self.update_dns();
    }

    fn public_key(&self) -> [u8; 32] {
        PublicKey::from(&self.key).to_bytes()
    }

    async fn configure(&mut self, config: Config, now: Instant) -> Result<(), ConfigError> {
        let mut config = RunningConfig::from(config);
        if !std::mem::replace(&mut self.was_configured, true) || self.is_ahead_of(&config) {
            self.restore_endpoints(&mut config);
        }
        let is_endpoints_only =
            self.config.as_ref().is_some_and(|before| before.eq_ignoring_endpoints(&config));
        let desired = tunnel_config(&self.key, &config, &self.routes);
        tracing::info!(checkpoint = %config.checkpoint, peers = config.peers.len(), "configured");
        (self.config, self.up) = (Some(config), false);
        self.share_consent();
        let saved = self.save_change(is_endpoints_only, now);
        if !self.is_down() {
            self.wait_for_host_guard().await;
            self.tunnel.configure(&desired, now).await?;
            self.up = true;
        }
        Ok(saved?)
    }

    /// `map` is the delta that the patch derives from. `is_map_changed`: it changes the saved rules or names.
    async fn patch(
        &mut self,
        patch: Patch,
        map: &local::Config,
        is_map_changed: bool,
        now: Instant,
    ) -> Result<(), ConfigError> {
        let (own, networks) = (self.public_key(), by_router(&self.routes));
        let Some(config) = &mut self.config else { return Err(ConfigError::OutOfSync) };
        let mut change =
            tunnel::Patch { addresses: patch.addresses.clone(), ..tunnel::Patch::default() };
        let is_unchanged = |peer: &Peer| {
            config.peers.get(&peer.node_id).is_some_and(|before| is_same_peer(before, peer))
        };
        let is_endpoints_only = !is_map_changed
            && patch.addresses.is_none()
            && patch.removed.is_empty()
            && patch.upserts.iter().all(is_unchanged);
        for id in &patch.removed {
            change.removed.extend(config.peers.remove(id).map(|peer| peer.public_key));
        }
        for peer in &patch.upserts {
            let before = config.peers.insert(peer.node_id, peer.clone());
            change.removed.extend(
                before.map(|before| before.public_key).filter(|key| *key != peer.public_key),
            );
            let upsert = tunnel_peer(peer, &networks);
            change.upserts.extend(Some(upsert).filter(|peer| peer.public_key != own));
        }
        config.checkpoint.clone_from(&patch.checkpoint);
        if let Some(addresses) = &patch.addresses {
            config.addresses.clone_from(addresses);
        }
        tracing::debug!(
            checkpoint = %config.checkpoint,
            upserts = change.upserts.len(),
            removed = change.removed.len(),
            "patched"
        );
        if patch.addresses.is_some() {
            self.share_consent();
        }
        // From here on, an error leaves the tunnel marked down and not at this checkpoint. A full
        // configuration repairs that.
        self.up = false;
        let saved = self.save_delta(&patch, map, is_endpoints_only, now);
        if !self.is_down() {
            self.tunnel.patch(&change, now).await?;
            self.up = true;
        }
        Ok(saved?)
    }

    /// The machine has left its CVLAN, or its node was deleted.
    async fn remove_tunnel(&mut self) -> Result<(), ConfigError> {
        if self.config.is_some() {
            tracing::info!("down");
        }
        self.relays = None;
        // The next CVLAN has other routers.
        self.preferences.values.known_networks.retain(|known| known.is_trusted);
        self.preferences.prepare_enrolment();
        self.gateway_name = gateway_name::GatewayName::default();
        self.closes_own_networks = true;
        self.inherited_routes = Some(BTreeSet::new());
        self.bring_up();
        self.routes = Routes::default();
        self.tunnel.prefixes_set(prefix_table(&self.routes));
        self.update_host_network();
        let removed = self.config_file.remove();
        (self.config, self.unsaved, self.needs_save) = (None, None, false);
        self.stop().await;
        // Clear the rules only after the tunnel is down; otherwise packets would pass unfiltered.
        let diff = self.map.apply_full(None, &[]);
        self.ssh.invalidate();
        self.access.invalidate(&diff);
        self.update_filter();
        self.update_stack(&diff, &self.routes);
        Ok(removed?)
    }
}

impl From<Config> for RunningConfig {
    fn from(config: Config) -> Self {
        let Config { checkpoint, addresses, peers } = config;
        Self {
            checkpoint,
            addresses,
            peers: peers.into_iter().map(|peer| (peer.node_id, peer)).collect(),
        }
    }
}

impl RunningConfig {
    fn eq_ignoring_endpoints(&self, other: &Self) -> bool {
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

/// Excludes a peer with our own key, which would be a tunnel to ourselves. If two peers share a
/// key, the later one wins.
fn tunnel_config(key: &StaticSecret, config: &RunningConfig, routes: &Routes) -> tunnel::Config {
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
enum ConfigError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Tunnel(#[from] TunnelError),
    #[error(
        "this incremental update does not match the running configuration; send the full \
         configuration"
    )]
    OutOfSync,
}

impl ConfigError {
    fn code(&self) -> &'static str {
        match self {
            ConfigError::File(error) => error.code(),
            ConfigError::Tunnel(error) => error.code(),
            ConfigError::OutOfSync => "out_of_step",
        }
    }
}

fn to_reply(result: Result<(), ConfigError>) -> Reply {
    match result {
        Ok(()) => Reply::Done(()),
        Err(error) => Reply::error(error.code(), error),
    }
}

#[cfg(test)]
mod tests;
