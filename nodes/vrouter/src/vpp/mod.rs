//! The VPP data plane: one VPP instance forwards the packets of all gateways.
//!
//! ```text
//!  gateways ─ requests ─► Driver ─ desired, actual, plan ─► VPP ◄── WireGuard ──► peers
//! ```
//!
//! Invariants:
//! - VPP keeps forwarding while `vrouterd` is down, and starting `vrouterd` changes nothing in VPP
//!   that is already correct.
//! - A gateway's objects in VPP are identified by its number on this vrouter, which a controller
//!   assigns.
//! - A gateway whose access rules cannot be installed is removed from VPP.
//! - Everything else in VPP, including the uplink, belongs to the operator.

mod desired;
mod driver;
mod name_server;
mod peers;
mod rules;
mod uplink;

use crate::dns::Resolvers;
use crate::dns_only::with_dns_only_devices;
use crate::endpoint::Endpoint;
use crate::gateway_plane::{ExternalNetworks, GatewayPlane};
use crate::show::GatewayView;
use cvlan_link::network_map::{NetworkMap, SharedMap};
use cvlan_tunnel::{Config, Filter, Patch, PeerStats, PublicKey, TunnelError};
use cvlan_vpp_plan::{Number, Step};
use driver::{Driver, Request};
use ipnet::IpNet;
use name_server::NameServer;
use parking_lot::Mutex;
use rules::{CompiledRules, RulesError, RulesInput};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::future::pending;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Instant, SystemTime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use vpp_api_client::Prefix;

/// How to connect to VPP.
#[derive(Clone, Debug)]
pub struct VppSettings {
    /// Its API socket.
    pub socket: PathBuf,
    /// VPP's address on the uplink; `None` to read it from VPP.
    pub address: Option<IpAddr>,
    /// Where peers reach the first gateway.
    pub endpoint: Endpoint,
}

/// A handle to the running driver, shared between clones.
#[derive(Clone)]
pub struct Vpp {
    first_port: u16,
    requests: mpsc::UnboundedSender<Request>,
    status: Arc<Mutex<VppStatus>>,
    /// `vrouterd` is shutting down, and VPP must keep forwarding.
    is_detached: Arc<AtomicBool>,
    /// Upstream resolvers for names outside the CVLANs.
    resolvers: Resolvers,
    serves_dns: watch::Sender<bool>,
}

/// The driver's latest view of VPP, for tools.
#[derive(Clone, Debug, Default)]
pub struct VppStatus {
    /// The version that VPP reports; empty until the first connection.
    pub version: String,
    /// Why VPP is out of sync; empty if it is in sync.
    pub error: String,
    /// When VPP was last reconciled with the desired state, and how many API calls that took.
    pub last_reconciled: Option<(Instant, usize)>,
    /// Errors of the gateways that VPP rejected, by UDP port.
    pub rejected: BTreeMap<u16, String>,
    /// The rejected gateways that are absent from VPP because their rules could not be installed.
    pub rules_rejected: BTreeSet<u16>,
    pub lacks_acl_plugin: bool,
    /// Bytes from and to the peers of each gateway, by UDP port.
    pub bytes: BTreeMap<u16, [u64; 2]>,
    /// VPP's address on the uplink, once it is known.
    pub address: Option<IpAddr>,
    /// Sites whose tunnels are up, by id.
    pub connected: BTreeSet<String>,
    /// Why the other sites have no tunnel, by id.
    pub no_tunnel: BTreeMap<String, String>,
}

impl VppStatus {
    fn reject_rules(&mut self, port: u16, cause: impl Display) {
        self.rejected.insert(port, rules_detail(cause));
        self.rules_rejected.insert(port);
    }
}

fn rules_detail(cause: impl Display) -> String {
    format!("the gateway forwards nothing, because its access rules cannot be installed: {cause}")
}

/// Compiles on another thread, because a large policy must not delay heartbeats.
async fn compile(input: RulesInput) -> Result<CompiledRules, RulesError> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    spawn_blocking(move || input.compile(now.as_millis() as u64))
        .await
        .unwrap_or(Err(RulesError::Aborted))
}

/// Returns why this map's rules do not compile, or `None` if they do. It does not use VPP.
pub(crate) async fn compile_error(map: &NetworkMap, external: &ExternalNetworks) -> Option<String> {
    compile(RulesInput::new(map, external)?).await.err().map(rules_detail)
}

impl Vpp {
    /// Connects in the background, retrying indefinitely. Requires a Tokio runtime.
    pub fn start(settings: VppSettings, resolvers: Resolvers) -> Self {
        let (requests, queue) = mpsc::unbounded_channel();
        let (first_port, status) = (settings.endpoint.port, Arc::<Mutex<VppStatus>>::default());
        tokio::spawn(Driver::new(settings, queue, status.clone()).run());
        let (is_detached, serves_dns) = (Arc::default(), watch::Sender::new(true));
        Self { first_port, requests, status, is_detached, resolvers, serves_dns }
    }

    /// Signals that all listed gateways are present, so that leftovers of others can be removed
    /// from VPP.
    pub fn mark_settled(&self) {
        self.send(Request::Settled);
    }

    /// Stops tearing gateways down, so that VPP keeps forwarding after `vrouterd` exits.
    pub fn detach(&self) {
        self.is_detached.store(true, Ordering::Relaxed);
    }

    /// False while a gateway cannot reach its DNS server, which is then not advertised to devices.
    pub fn serves_dns(&self) -> watch::Receiver<bool> {
        self.serves_dns.subscribe()
    }

    fn address(&self) -> Option<IpAddr> {
        self.status.lock().address
    }

    pub fn status(&self) -> VppStatus {
        self.status.lock().clone()
    }

    /// Returns why VPP is not forwarding for the gateway with this port, or `None` if it is.
    pub fn fault(&self, port: u16) -> Option<String> {
        let status = self.status.lock();
        let global_error = Some(&status.error).filter(|error| !error.is_empty());
        global_error.or_else(|| status.rejected.get(&port)).cloned()
    }

    /// Returns why the gateway with this port cannot install its access rules. A missing plugin is
    /// also reported on standby, which prevents a failover to this vrouter.
    pub fn rules_fault(&self, port: u16, has_rules: impl FnOnce() -> bool) -> Option<String> {
        let status = self.status.lock();
        if status.lacks_acl_plugin && has_rules() {
            return Some(rules_detail(RulesError::NoPlugin));
        }
        status.rejected.get(&port).filter(|_| status.rules_rejected.contains(&port)).cloned()
    }

    /// Reads the gateways' state from VPP.
    pub async fn read_gateways(&self) -> Result<Vec<GatewayView>, String> {
        self.call_driver(|response| Request::ReadGateways { reply: response }).await
    }

    /// Returns the steps that would bring VPP to the desired state.
    pub async fn compare(&self) -> Result<Vec<Step>, String> {
        self.call_driver(|response| Request::Compare { reply: response }).await
    }

    /// Brings VPP to the desired state. Returns the number of API calls.
    pub async fn resync(&self) -> Result<usize, String> {
        self.call_driver(|response| Request::Resync { reply: response }).await
    }

    fn number(&self, listen_port: u16) -> Number {
        listen_port.saturating_sub(self.first_port).into()
    }

    fn send(&self, request: Request) {
        // The driver runs until the process exits.
        let _ = self.requests.send(request);
    }

    async fn call_driver<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, String>>) -> Request,
    ) -> Result<T, String> {
        let (response, response_rx) = oneshot::channel();
        self.send(request(response));
        response_rx.await.unwrap_or_else(|_| Err("the connection to VPP is closed".to_owned()))
    }
}

pub struct VppGateway {
    number: Number,
    vpp: Vpp,
    names: NameServer,
    is_up: bool,
    external: ExternalNetworks,
    /// As of the last configuration. Without the plugin, DNS-only devices get no session.
    has_acl_plugin: bool,
    /// The subnets of each subnet router, as of the last compilation.
    subnets: Vec<(PublicKey, Vec<IpNet>)>,
    /// `None` if the rules must be compiled again.
    rules: Option<Result<CompiledRules, RulesError>>,
}

impl VppGateway {
    /// Creates a gateway, initially down.
    pub(crate) fn new(vpp: &Vpp, private_key: [u8; 32], listen_port: u16) -> Self {
        let number = vpp.number(listen_port);
        vpp.send(Request::Expect { number, private_key, listen_port });
        let names = NameServer::new(&private_key, listen_port, vpp.resolvers.clone());
        Self {
            number,
            vpp: vpp.clone(),
            names,
            is_up: false,
            external: ExternalNetworks::default(),
            has_acl_plugin: true,
            subnets: Vec::new(),
            rules: None,
        }
    }

    /// Returns the rules for the current network map.
    async fn compile_rules(&mut self) -> Result<CompiledRules, RulesError> {
        let map = self.names.network_map();
        let subnets = map
            .read()
            .subnet_routers()
            .map(|peer| (peer.public_key, peer.subnets.clone()))
            .collect();
        let has_same_subnets = std::mem::replace(&mut self.subnets, subnets) == self.subnets;
        if let Some(rules) = self.rules.take().filter(|_| has_same_subnets) {
            return self.rules.insert(rules).clone();
        }

        let input = RulesInput::new(&map.read(), &self.external);
        let rules = match input.filter(|input| self.has_acl_plugin || input.has_rules()) {
            Some(input) => compile(input).await,
            None => Ok(CompiledRules::default()),
        };
        self.rules.insert(rules).clone()
    }

    /// Checks whether devices can resolve names.
    async fn check_names(&mut self) {
        let is_serving = match self.names.check_connection(&self.vpp).await {
            Ok(is_serving) => is_serving,
            Err(error) => return tracing::warn!("DNS for devices: {error}"),
        };
        self.vpp.serves_dns.send_if_modified(|current| {
            let was = std::mem::replace(current, is_serving);
            if was && !is_serving {
                tracing::warn!(
                    "devices cannot resolve names: VPP's uplink does not respond to vrouterd"
                );
            }
            was != is_serving
        });
    }
}

impl GatewayPlane for VppGateway {
    async fn configure(&mut self, desired: &Config) -> Result<(), TunnelError> {
        self.names.set_addresses(&desired.addresses);
        self.has_acl_plugin = !self.vpp.status.lock().lacks_acl_plugin;
        self.rules = None;
        let rules = self.compile_rules().await;
        let mut config = desired.clone();
        if rules.as_ref().is_ok_and(|rules| !rules.acls.is_empty()) {
            config = with_dns_only_devices(config, &self.names.network_map().read());
        }

        let done = self
            .vpp
            .call_driver(|done| Request::Configure {
                number: self.number,
                config,
                external: self.external.clone(),
                rules,
                done,
            })
            .await;
        self.is_up = done.is_ok();
        done.map_err(TunnelError::WireGuard)
    }

    async fn patch(&mut self, patch: &Patch) -> Result<(), TunnelError> {
        if let Some(addresses) = &patch.addresses {
            self.names.set_addresses(addresses);
        }
        let rules = self.compile_rules().await;
        let (number, patch) = (self.number, patch.clone());
        let done = self.vpp.call_driver(|done| Request::Patch { number, patch, rules, done }).await;
        done.map_err(TunnelError::WireGuard)
    }

    fn network_map(&self) -> &SharedMap {
        self.names.network_map()
    }

    fn set_external_networks(&mut self, networks: ExternalNetworks) {
        self.external = networks;
    }

    /// The ACLs are compiled from the network map, and change together with the peers.
    fn set_filter(&mut self, filter: Option<Arc<Filter>>) {
        self.names.set_filter(filter);
        self.rules = None;
    }

    fn has_pending_filter(&self) -> bool {
        self.rules.is_none()
    }

    fn sites_connected(&self) -> BTreeSet<String> {
        self.vpp.status.lock().connected.clone()
    }

    /// VPP itself initiates a handshake with each new peer whose endpoint is known.
    async fn initiate_handshakes(&self, _: &[PublicKey]) {}

    async fn reinitiate_handshakes(&self, _: &[PublicKey]) {
        self.vpp.send(Request::InitiateHandshakes { number: self.number });
    }

    async fn stats(&mut self) -> Vec<PeerStats> {
        if self.is_up {
            self.check_names().await;
        }
        let number = self.number;
        self.vpp
            .call_driver(|response| Request::Peers { number, reply: response })
            .await
            .unwrap_or_default()
    }

    /// The driver repairs VPP itself.
    async fn failed(&mut self) {
        pending().await
    }

    async fn down(&mut self) {
        self.is_up = false;
        self.names.down().await;
        if self.vpp.is_detached.load(Ordering::Relaxed) {
            return;
        }
        let number = self.number;
        // If VPP does not respond now, the driver removes the gateway later.
        let _ = self.vpp.call_driver(|done| Request::Remove { number, done }).await;
    }
}

fn prefix(net: IpNet) -> Prefix {
    Prefix { address: net.addr(), len: net.prefix_len() }
}
