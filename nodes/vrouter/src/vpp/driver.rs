//! The task that owns the connection to VPP.
//!
//! ```text
//!  connect, every 20 ms ─► read all of VPP's state ─► plan ─► run ─► requests, each with a plan of its own
//!        ▲                        ▲                                      │ refused, or 5 minutes later
//!        └────── VPP ended ───────┴──────────────────────────────────────┘
//! ```

use super::desired::{DesiredState, Endpoints, Gateway, Target};
use super::entrances::{Entrances, Exposure};
use super::rules::{CompiledRules, RulesError};
use super::site_watch::SiteWatches;
use super::uplink;
use super::{VppSettings, VppStatus};
use crate::gateway_plane::ExternalNetworks;
use crate::show::GatewayView;
use cvlan_tunnel::{Config, Patch, PeerStats, PublicKey, TunnelError};
use cvlan_vpp_plan::{APIS, Dumps, Indexes, Number, Parts, State, Step, actual, plan, run};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use vpp_api_client::control::ShowVersion;
use vpp_api_client::{Client, Counter, Error, StatsSegment};

/// Delay between connection attempts.
const RECONNECT_DELAY: Duration = Duration::from_millis(20);
/// Retry delay if VPP responded but is unusable, or rejected a request.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay of the first check after connecting. It is short because VPP's operator may still be
/// configuring it.
const FIRST_CHECK_DELAY: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// With a large main table or many gateways, supervision pauses for nine times its own duration.
const SUPERVISION_INTERVAL: Duration = Duration::from_secs(1);
const SUPERVISION_INTERVAL_MAX: Duration = Duration::from_secs(30);
const SUPERVISION_PAUSE_FACTOR: u32 = 9;
/// Timeout for one plan. 10,000 peers take 2 s.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// Stands for the port of a gateway that exists only in VPP.
const UNLISTED_PORT: u16 = 0;

type Responder<T> = oneshot::Sender<Result<T, String>>;

/// A request from a gateway or a local tool.
pub(super) enum Request {
    Expect {
        number: Number,
        private_key: [u8; 32],
        listen_port: u16,
    },
    Settled,

    Configure {
        number: Number,
        config: Config,
        external: ExternalNetworks,
        rules: Result<CompiledRules, RulesError>,
        done: Responder<()>,
    },
    Patch {
        number: Number,
        patch: Patch,
        rules: Result<CompiledRules, RulesError>,
        done: Responder<()>,
    },
    Remove {
        number: Number,
        done: Responder<()>,
    },
    InitiateHandshakes {
        number: Number,
        peers: Vec<PublicKey>,
    },
    Peers {
        number: Number,
        reply: Responder<Vec<PeerStats>>,
    },
    ReadGateways {
        reply: Responder<Vec<GatewayView>>,
    },
    Compare {
        reply: Responder<Vec<Step>>,
    },
    Resync {
        reply: Responder<usize>,
    },
}

/// Why VPP is not in the desired state.
#[derive(Debug, thiserror::Error)]
pub(super) enum DriverError {
    #[error("{0}")]
    Vpp(#[from] Error),
    #[error("{0}")]
    Uplink(String),
    #[error("VPP has not responded for {} s", RESPONSE_TIMEOUT.as_secs())]
    Timeout,
}

impl DriverError {
    /// Returns true if one request failed, and VPP still accepts others.
    pub fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::Vpp(Error::Refused { .. } | Error::Invalid { .. } | Error::Incompatible { .. })
        )
    }
}

pub(super) struct Driver {
    pub settings: VppSettings,
    requests: mpsc::UnboundedReceiver<Request>,
    status: Arc<Mutex<VppStatus>>,
    pub desired: DesiredState,
    /// VPP's address on the uplink.
    source: Option<IpAddr>,
    /// The last known peer endpoints. They survive a restart of VPP.
    pub endpoints: Endpoints,
    /// Peers with a session, and when it was first observed.
    pub sessions: BTreeMap<PublicKey, Instant>,
}

/// A connection, and VPP's state as of the last call.
pub(super) struct Connection {
    /// VPP's state has not been compared yet.
    pub is_new: bool,
    pub vpp: Client,
    pub state: State,
    pub indexes: Indexes,
    pub stats: Option<StatsSegment>,
    /// Bytes sent to each destination, indexed by its route's counter index.
    pub to_routes: Vec<Counter>,
    pub peers_read: Option<Instant>,
    pub entrances: Entrances,
    pub sites: SiteWatches,
    /// A gateway's ranges have changed, on which the routes of the others depend.
    pub needs_sync: bool,
}

impl Connection {
    fn new(vpp: Client) -> Self {
        Self {
            is_new: true,
            vpp,
            state: State::new(),
            indexes: Indexes::default(),
            stats: None,
            to_routes: Vec::new(),
            peers_read: None,
            entrances: Entrances::default(),
            sites: SiteWatches::default(),
            needs_sync: false,
        }
    }

    /// Brings the input filters up to date for the current state.
    pub async fn filter_entrances(&mut self) -> Result<(), DriverError> {
        let exposure = Exposure::of(&self.state);
        with_timeout(self.entrances.filter(&self.vpp, &self.indexes, &exposure)).await
    }

    /// Closes the entrances that a change to `next` is about to create.
    async fn prepare_entrances(&mut self, next: Exposure) -> Result<(), DriverError> {
        let exposure = Exposure::of(&self.state).during_change_to(next);
        with_timeout(self.entrances.filter(&self.vpp, &self.indexes, &exposure)).await
    }

    /// Brings one gateway to this state. After an error, VPP's state must be read again.
    async fn converge(
        &mut self,
        number: Number,
        desired: Option<Parts>,
    ) -> Result<(), DriverError> {
        let desired: State = desired.map(|parts| (number, parts)).into_iter().collect();
        let before = Exposure::of(self.state.get_key_value(&number));
        let changes_entrances = before != Exposure::of(&desired);
        // A removal opens nothing, and must not depend on the filters.
        if changes_entrances && !desired.is_empty() {
            let others = self.state.iter().filter(|(other, _)| **other != number);
            self.prepare_entrances(Exposure::of(others.chain(&desired))).await?;
        }

        let found: State = self.state.remove_entry(&number).into_iter().collect();
        let ranges =
            |state: &State| state.values().flat_map(|it| it.ranges.clone()).collect::<Vec<_>>();
        self.needs_sync |= ranges(&found) != ranges(&desired);
        with_timeout(run(&self.vpp, &mut self.indexes, plan(&desired, &found))).await?;
        let is_removed = desired.is_empty();
        self.state.extend(desired);
        if changes_entrances && !is_removed {
            self.filter_entrances().await?;
        }
        Ok(())
    }

    /// Brings all gateways to this state. After an error, VPP's state must be read again.
    async fn converge_all(&mut self, desired: &State, steps: Vec<Step>) -> Result<(), DriverError> {
        self.prepare_entrances(Exposure::of(desired)).await?;
        with_timeout(run(&self.vpp, &mut self.indexes, steps)).await?;
        self.state = desired.clone();
        self.filter_entrances().await
    }
}

impl Driver {
    pub fn new(
        settings: VppSettings,
        requests: mpsc::UnboundedReceiver<Request>,
        status: Arc<Mutex<VppStatus>>,
    ) -> Self {
        let (desired, source, endpoints, sessions) = Default::default();
        Self { settings, requests, status, desired, source, endpoints, sessions }
    }

    /// Runs until all request senders are dropped.
    pub async fn run(mut self) {
        while let Some(connection) = self.connect().await {
            let Some(cause) = self.serve(connection).await else { return };
            self.sessions.clear();
            // The site tunnels went down with VPP.
            self.status(|status| status.connected.clear());
            self.record_error(&cause);
        }
    }

    /// Connects to VPP. Requests that arrive meanwhile still update the desired state.
    async fn connect(&mut self) -> Option<Connection> {
        let mut wait = Duration::ZERO;
        loop {
            let socket = self.settings.socket.clone();
            let address = self.settings.address.or(self.source);
            let attempt = async move {
                sleep(wait).await;
                let vpp = Client::connect(&socket, APIS).await?;
                let version = with_timeout(vpp.call(ShowVersion {})).await?.version;
                with_timeout(uplink::wait(&vpp, address)).await?;
                Ok::<_, DriverError>((vpp, version))
            };
            tokio::pin!(attempt);
            let connected = loop {
                tokio::select! {
                    connected = &mut attempt => break connected,
                    request = self.requests.recv() => self.handle_disconnected(request?),
                }
            };
            match connected {
                Ok((vpp, version)) => {
                    tracing::info!("connected to VPP {version}");
                    self.status(|status| status.version = version);
                    return Some(Connection::new(vpp));
                }
                Err(error) => {
                    let is_absent = matches!(
                        error,
                        DriverError::Vpp(Error::Unreachable { .. } | Error::Disconnected { .. })
                    );
                    wait = if is_absent { RECONNECT_DELAY } else { RETRY_DELAY };
                    self.record_error(&error);
                }
            }
        }
    }

    /// Returns why the connection ended, or `None` if all request senders are dropped.
    async fn serve(&mut self, mut connection: Connection) -> Option<DriverError> {
        let vpp = connection.vpp.clone();
        let mut check_at = Instant::now();
        let mut next_check = FIRST_CHECK_DELAY;
        let mut supervise_at = Instant::now();
        loop {
            let done = tokio::select! {
                biased;
                error = vpp.closed() => return Some(error.into()),
                () = wait_until(supervise_at) => {
                    let started = Instant::now();
                    let done = self.supervise(&mut connection).await;
                    let pause = started.elapsed() * SUPERVISION_PAUSE_FACTOR;
                    supervise_at = Instant::now() + pause.clamp(SUPERVISION_INTERVAL, SUPERVISION_INTERVAL_MAX);
                    done
                }
                () = wait_until(check_at) => {
                    let done = self.sync(&mut connection).await;
                    let is_in_sync = done.is_ok() && self.status(|status| status.rejected.is_empty());
                    let wait = if is_in_sync { std::mem::replace(&mut next_check, CHECK_INTERVAL) } else { RETRY_DELAY };
                    check_at = Instant::now() + wait;
                    done.map(drop)
                }
                request = self.requests.recv() => self.handle_request(&mut connection, request?).await,
            };
            match done {
                Ok(()) => {}
                Err(
                    cause @ (DriverError::Timeout | DriverError::Vpp(Error::Disconnected { .. })),
                ) => {
                    return Some(cause);
                }
                Err(error) => {
                    self.record_error(&error);
                    check_at = check_at.min(Instant::now() + RETRY_DELAY);
                }
            }
        }
    }

    /// Converges VPP to the desired state from any state. Returns the number of API calls.
    pub async fn sync(&mut self, connection: &mut Connection) -> Result<usize, DriverError> {
        self.open_counters(connection).await;
        let is_check = !std::mem::replace(&mut connection.is_new, false);
        let source = self.read(connection, is_check).await?;
        self.prune_endpoints();
        let desired = self.desired.state(&connection.state, source, &self.endpoints);
        let steps = plan(&desired, &connection.state);
        let calls = steps.len();
        match connection.converge_all(&desired, steps).await {
            Ok(()) => {
                self.status(|status| status.rejected.remove(&UNLISTED_PORT));
                self.desired.gateways.keys().for_each(|number| self.record_converged(*number));
                if calls > 0 {
                    tracing::info!(
                        "VPP differed from the gateways' desired state: {calls} API calls"
                    );
                }
            }
            Err(error) if error.is_rejection() => {
                self.sync_each(connection, desired.keys().copied()).await?;
                connection.filter_entrances().await?;
            }
            Err(error) => return Err(error),
        }
        connection.needs_sync = false;
        self.status(|status| {
            status.error.clear();
            status.last_reconciled = Some((std::time::Instant::now(), calls));
        });
        Ok(calls)
    }

    /// Syncs the gateways one by one, so that a rejection for one does not block the others.
    async fn sync_each(
        &mut self,
        connection: &mut Connection,
        desired: impl Iterator<Item = Number>,
    ) -> Result<(), DriverError> {
        self.read(connection, false).await?;
        let before = self.status(|status| status.rejected.clone());
        let numbers: BTreeSet<Number> = connection.state.keys().copied().chain(desired).collect();
        for number in numbers {
            self.sync_gateway(connection, number).await?;
        }
        for (port, error) in self.status(|status| status.rejected.clone()) {
            if before.get(&port) != Some(&error) {
                tracing::error!(port, "{error}");
            }
        }
        Ok(())
    }

    /// Converges one gateway with the minimum of API calls. A rejection by VPP is recorded in the
    /// shared status.
    pub async fn sync_gateway(
        &mut self,
        connection: &mut Connection,
        number: Number,
    ) -> Result<(), DriverError> {
        let source = match self.source {
            Some(source) => source,
            None => self.read(connection, false).await?,
        };
        let desired = self.desired.parts(number, &connection.state, source, &self.endpoints);
        let error = match connection.converge(number, desired.clone()).await {
            Err(error) if error.is_rejection() => error,
            done => return done.map(|()| self.record_converged(number)),
        };

        let port = self.port(number);
        self.read(connection, false).await?;
        let found = connection.state.get(&number).cloned().unwrap_or_default();
        if desired.is_none_or(|desired| found.enforces(&desired)) {
            self.status(|status| {
                status.rules_rejected.remove(&port);
                status.rejected.insert(port, error.to_string());
            });
            return Ok(());
        }

        self.status(|status| match status.lacks_acl_plugin {
            true => status.reject_rules(port, RulesError::NoPlugin),
            false => status.reject_rules(port, error),
        });
        connection.converge(number, None).await
    }

    /// Clears a gateway's error, unless its rules did not compile.
    fn record_converged(&self, number: Number) {
        let port = self.port(number);
        let error =
            self.desired.gateways.get(&number).and_then(|gateway| gateway.rules.as_ref().err());
        self.status(|status| match error {
            Some(error) => status.reject_rules(port, error),
            None => {
                status.rejected.remove(&port);
                status.rules_rejected.remove(&port);
            }
        });
    }

    /// Removes these peers and adds them again, because VPP initiates a handshake with a new peer.
    async fn initiate_handshakes(
        &self,
        connection: &mut Connection,
        number: Number,
        peers: &[PublicKey],
    ) -> Result<(), DriverError> {
        let Some(mut found) = connection.state.get(&number).cloned() else { return Ok(()) };
        let mut desired = found.clone();
        for key in peers {
            let (Some(old), Some(new)) = (found.peers.get_mut(key), desired.peers.get_mut(key))
            else {
                continue;
            };
            old.allowed_ips.clear();
            new.endpoint = self.endpoints.get(key).copied().or(new.endpoint);
        }

        let mut steps = plan(&[(number, desired)].into(), &[(number, found)].into());
        // No address changes its owner, so the ACLs' sessions stay.
        steps.retain(|step| !matches!(step, Step::SetAcls { .. }));
        with_timeout(run(&connection.vpp, &mut connection.indexes, steps)).await
    }

    /// Reads VPP's entire state, and returns the uplink address. A periodic check selects the
    /// address again, because the operator's interfaces may still be coming up after a restart.
    async fn read(
        &mut self,
        connection: &mut Connection,
        is_check: bool,
    ) -> Result<IpAddr, DriverError> {
        let vpp = &connection.vpp;
        let dumps = with_timeout(Dumps::read(vpp)).await?;
        self.status(|status| status.lacks_acl_plugin = dumps.acls.is_none());
        if let Some(acls) = &dumps.acls {
            connection.entrances.lists.get_or_insert_default().update(acls);
        }
        let refused = std::mem::take(&mut connection.indexes.refused);
        (connection.state, connection.indexes) = actual(&dumps);
        connection.indexes.refused = refused;
        let known = self.settings.address.or(self.source.filter(|_| !is_check));
        let source = match known {
            Some(source) => source,
            None => {
                let addresses = with_timeout(uplink::addresses(vpp, &dumps)).await?;
                let chosen = uplink::choose(&self.settings, &addresses).await;
                chosen.or_else(|error| self.source.ok_or(DriverError::Uplink(error)))?
            }
        };
        self.source = Some(source);
        self.status(|status| status.address = Some(source));
        Ok(source)
    }

    async fn handle_request(
        &mut self,
        connection: &mut Connection,
        request: Request,
    ) -> Result<(), DriverError> {
        match self.update_desired(request) {
            RemainingWork::Nothing => Ok(()),
            RemainingWork::Change(number, done) => {
                let changed = self.sync_gateway(connection, number).await;
                let port = self.port(number);
                let refused = self.status(|status| status.rejected.get(&port).cloned());
                send_response(done, &changed, |()| refused.map_or(Ok(()), Err));
                changed
            }
            RemainingWork::InitiateHandshakes(number, peers) => {
                self.initiate_handshakes(connection, number, &peers).await
            }
            RemainingWork::Peers(number, done) => {
                let read = self.read_peers(connection).await;
                // Even after an error, the last known endpoints are available.
                let _ = done.send(Ok(self.peers(number, Some(connection))));
                read
            }
            RemainingWork::ReadGateways(done) => {
                let read = self.read(connection, false).await.map(drop);
                let read = read.and(self.read_peers(connection).await);
                send_response(done, &read, |()| Ok(self.views(connection)));
                read
            }
            RemainingWork::Compare(done) => {
                let read = self.read(connection, false).await;
                let steps = |source: &IpAddr| {
                    let desired = self.desired.state(&connection.state, *source, &self.endpoints);
                    Ok(plan(&desired, &connection.state))
                };
                send_response(done, &read, steps);
                read.map(drop)
            }
            RemainingWork::Resync(done) => {
                let calls = self.sync(connection).await;
                let refused = self.status(|status| status.rejected.values().next().cloned());
                send_response(done, &calls, |calls| refused.map_or(Ok(*calls), Err));
                calls.map(drop)
            }
        }
    }

    /// Handles a request while disconnected.
    fn handle_disconnected(&mut self, request: Request) {
        let error = self.status(|status| match status.error.is_empty() {
            true => "not yet connected to VPP".to_owned(),
            false => status.error.clone(),
        });
        // The caller may have stopped waiting.
        let _ = match self.update_desired(request) {
            RemainingWork::Nothing | RemainingWork::InitiateHandshakes(..) => true,
            RemainingWork::Change(_, done) => done.send(Err(error)).is_ok(),
            RemainingWork::Peers(number, done) => done.send(Ok(self.peers(number, None))).is_ok(),
            RemainingWork::ReadGateways(done) => done.send(Err(error)).is_ok(),
            RemainingWork::Compare(done) => done.send(Err(error)).is_ok(),
            RemainingWork::Resync(done) => done.send(Err(error)).is_ok(),
        };
    }

    /// Updates the desired state from a request, and returns the remaining work.
    fn update_desired(&mut self, request: Request) -> RemainingWork {
        let gateways = &mut self.desired.gateways;
        let mut set_target = |number, target| {
            if let Some(gateway) = gateways.get_mut(&number) {
                gateway.target = target;
            }
        };
        match request {
            Request::Expect { number, private_key, listen_port } => {
                // A new gateway must not inherit the VPP objects of a removed one with the same
                // number.
                let is_successor = gateways.contains_key(&number);
                let target = if is_successor { Target::Absent } else { Target::Unchanged };
                let external = ExternalNetworks::default();
                let rules = Ok(CompiledRules::default());
                gateways
                    .insert(number, Gateway { private_key, listen_port, target, external, rules });
                RemainingWork::Nothing
            }

            Request::Settled => {
                self.desired.is_settled = true;
                RemainingWork::Resync(oneshot::channel().0)
            }
            Request::Configure { number, config, external, rules, done } => {
                set_target(number, Target::Configured(config));
                gateways.entry(number).and_modify(|gateway| gateway.external = external);
                self.desired.set_rules(number, rules);
                RemainingWork::Change(number, done)
            }
            Request::Patch { number, patch, rules, done } => {
                match gateways.get_mut(&number).is_some_and(|gateway| gateway.patch(patch)) {
                    true => {
                        self.desired.set_rules(number, rules);
                        RemainingWork::Change(number, done)
                    }
                    false => {
                        let _ = done.send(Err(TunnelError::Down.to_string()));
                        RemainingWork::Nothing
                    }
                }
            }
            Request::Remove { number, done } => {
                set_target(number, Target::Absent);
                self.desired.set_rules(number, Ok(CompiledRules::default()));
                RemainingWork::Change(number, done)
            }
            Request::InitiateHandshakes { number, peers } => {
                RemainingWork::InitiateHandshakes(number, peers)
            }
            Request::Peers { number, reply } => RemainingWork::Peers(number, reply),
            Request::ReadGateways { reply } => RemainingWork::ReadGateways(reply),
            Request::Compare { reply } => RemainingWork::Compare(reply),
            Request::Resync { reply } => RemainingWork::Resync(reply),
        }
    }

    pub fn port(&self, number: Number) -> u16 {
        self.desired.gateways.get(&number).map_or(UNLISTED_PORT, |gateway| gateway.listen_port)
    }

    pub fn status<T>(&self, change: impl FnOnce(&mut VppStatus) -> T) -> T {
        change(&mut self.status.lock())
    }

    /// Records an error, and logs it unless it is a repeat.
    fn record_error(&self, error: &DriverError) {
        let text = error.to_string();
        if self.status(|status| std::mem::replace(&mut status.error, text.clone()) != text) {
            tracing::error!("{text}");
        }
    }
}

/// The part of a request that needs VPP.
enum RemainingWork {
    Nothing,
    Change(Number, Responder<()>),
    InitiateHandshakes(Number, Vec<PublicKey>),
    Peers(Number, Responder<Vec<PeerStats>>),
    ReadGateways(Responder<Vec<GatewayView>>),
    Compare(Responder<Vec<Step>>),
    Resync(Responder<usize>),
}

fn send_response<T, A>(
    done: Responder<A>,
    result: &Result<T, DriverError>,
    respond: impl FnOnce(&T) -> Result<A, String>,
) {
    // The caller may have stopped waiting.
    let _ = done.send(result.as_ref().map_err(ToString::to_string).and_then(respond));
}

/// Returns immediately if the deadline has passed. A timer can be a millisecond late, which would
/// let a request run before VPP's state is first read.
async fn wait_until(at: Instant) {
    if Instant::now() < at {
        sleep_until(at).await;
    }
}

/// Fails if VPP does not respond in time.
pub(super) async fn with_timeout<T>(
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, DriverError> {
    Ok(timeout(RESPONSE_TIMEOUT, call).await.map_err(|_| DriverError::Timeout)??)
}
