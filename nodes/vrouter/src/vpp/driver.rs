//! The task that owns the connection to VPP.
//!
//! ```text
//!  connect, every 20 ms ─► read all of VPP's state ─► plan ─► run ─► requests, each with a plan of its own
//!        ▲                        ▲                                      │ refused, or 5 minutes later
//!        └────── VPP ended ───────┴──────────────────────────────────────┘
//! ```

use super::uplink;
use super::wanted::{Endpoints, Gateway, Wanted, Wish};
use super::{News, VppSettings};
use crate::gateway_plane::ExternalNetworks;
use crate::show::GatewayView;
use cvlan_tunnel::{Config, Patch, PeerStats, PublicKey, TunnelError};
use cvlan_vpp_plan::{APIS, Dumps, Indexes, Number, State, Step, actual, plan, run};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use vpp_api_client::control::ShowVersion;
use vpp_api_client::{Client, Counter, Error, StatsSegment};

/// Delay between connection attempts.
const RECONNECT: Duration = Duration::from_millis(20);
/// Retry delay if VPP responded but is unusable, or rejected a request.
const RETRY: Duration = Duration::from_secs(2);
/// Delay of the first check after connecting. It is short because VPP's operator may still be
/// configuring it.
const FIRST_CHECK: Duration = Duration::from_secs(10);
const CHECK: Duration = Duration::from_secs(300);
/// Timeout for one plan. 10,000 peers take 2 s.
const ANSWER_MAX: Duration = Duration::from_secs(30);

type Done<T> = oneshot::Sender<Result<T, String>>;

/// A request from a gateway or a local tool.
pub(super) enum Request {
    Expect { number: Number, private_key: [u8; 32], listen_port: u16 },
    Settled,
    ExternalNetworks { number: Number, networks: ExternalNetworks },
    Configure { number: Number, config: Config, done: Done<()> },
    Patch { number: Number, patch: Patch, done: Done<()> },
    Remove { number: Number, done: Done<()> },
    Call { number: Number },
    Peers { number: Number, answer: Done<Vec<PeerStats>> },
    ReadGateways { answer: Done<Vec<GatewayView>> },
    Compare { answer: Done<Vec<Step>> },
    Resync { answer: Done<usize> },
}

/// Why VPP is not in the desired state.
#[derive(Debug, thiserror::Error)]
pub(super) enum Trouble {
    #[error("{0}")]
    Vpp(#[from] Error),
    #[error("{0}")]
    Uplink(String),
    #[error("VPP has not responded for {} s", ANSWER_MAX.as_secs())]
    Stuck,
}

pub(super) struct Driver {
    pub settings: VppSettings,
    requests: mpsc::UnboundedReceiver<Request>,
    news: Arc<Mutex<News>>,
    pub wanted: Wanted,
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
}

impl Driver {
    pub fn new(
        settings: VppSettings,
        requests: mpsc::UnboundedReceiver<Request>,
        news: Arc<Mutex<News>>,
    ) -> Self {
        let (wanted, source, endpoints, sessions) = Default::default();
        Self { settings, requests, news, wanted, source, endpoints, sessions }
    }

    /// Runs until all request senders are dropped.
    pub async fn run(mut self) {
        while let Some(connection) = self.connect().await {
            let Some(ended) = self.serve(connection).await else { return };
            self.sessions.clear();
            // The site tunnels went down with VPP.
            self.news(|news| news.connected.clear());
            self.fail(&ended);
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
                let version = in_time(vpp.call(ShowVersion {})).await?.version;
                if let Some(address) = address {
                    in_time(uplink::wait(&vpp, address)).await?;
                }
                Ok::<_, Trouble>((vpp, version))
            };
            tokio::pin!(attempt);
            let connected = loop {
                tokio::select! {
                    connected = &mut attempt => break connected,
                    request = self.requests.recv() => self.refuse(request?),
                }
            };
            match connected {
                Ok((vpp, version)) => {
                    tracing::info!("connected to VPP {version}");
                    self.news(|news| news.version = version);
                    let (state, indexes, to_routes) = Default::default();
                    let (stats, peers_read) = (None, None);
                    let is_new = true;
                    return Some(Connection {
                        is_new,
                        vpp,
                        state,
                        indexes,
                        stats,
                        to_routes,
                        peers_read,
                    });
                }
                Err(error) => {
                    let is_absent = matches!(
                        error,
                        Trouble::Vpp(Error::Unreachable { .. } | Error::Gone { .. })
                    );
                    wait = if is_absent { RECONNECT } else { RETRY };
                    self.fail(&error);
                }
            }
        }
    }

    /// Returns why the connection ended, or `None` if all request senders are dropped.
    async fn serve(&mut self, mut connection: Connection) -> Option<Trouble> {
        let vpp = connection.vpp.clone();
        let mut check_at = Instant::now();
        let mut next_check = FIRST_CHECK;
        loop {
            let done = tokio::select! {
                biased;
                error = vpp.closed() => return Some(error.into()),
                () = until(check_at) => {
                    let done = self.sync(&mut connection).await;
                    let is_right = done.is_ok() && self.news(|news| news.refused.is_empty());
                    let wait = if is_right { std::mem::replace(&mut next_check, CHECK) } else { RETRY };
                    check_at = Instant::now() + wait;
                    done.map(drop)
                }
                request = self.requests.recv() => self.answer(&mut connection, request?).await,
            };
            match done {
                Ok(()) => {}
                Err(ended @ (Trouble::Stuck | Trouble::Vpp(Error::Gone { .. }))) => {
                    return Some(ended);
                }
                Err(error) => {
                    self.fail(&error);
                    check_at = check_at.min(Instant::now() + RETRY);
                }
            }
        }
    }

    /// Converges VPP to the desired state from any state. Returns the number of API calls.
    async fn sync(&mut self, connection: &mut Connection) -> Result<usize, Trouble> {
        self.open_counters(connection).await;
        let is_check = !std::mem::replace(&mut connection.is_new, false);
        let source = self.read(connection, is_check).await?;
        self.endpoints_forget();
        let wanted = self.wanted.state(&connection.state, source, &self.endpoints);
        let steps = plan(&wanted, &connection.state);
        let calls = steps.len();
        match in_time(run(&connection.vpp, &mut connection.indexes, steps)).await {
            Ok(()) => {
                connection.state = wanted;
                self.news(|news| news.refused.clear());
                if calls > 0 {
                    tracing::info!("VPP differed from the gateways' desired state: {calls} API calls");
                }
            }
            Err(Trouble::Vpp(Error::Refused { .. } | Error::Invalid { .. })) => {
                self.sync_each(connection, wanted.keys().copied()).await?;
            }
            Err(error) => return Err(error),
        }
        self.news(|news| {
            news.error.clear();
            news.compared = Some((std::time::Instant::now(), calls));
        });
        Ok(calls)
    }

    /// Syncs the gateways one by one, so that a rejection for one does not block the others.
    async fn sync_each(
        &mut self,
        connection: &mut Connection,
        wanted: impl Iterator<Item = Number>,
    ) -> Result<(), Trouble> {
        self.read(connection, false).await?;
        let before = self.news(|news| news.refused.clone());
        let numbers: BTreeSet<Number> = connection.state.keys().copied().chain(wanted).collect();
        for number in numbers {
            self.change(connection, number).await?;
        }
        for (port, error) in self.news(|news| news.refused.clone()) {
            if before.get(&port) != Some(&error) {
                tracing::error!(port, "{error}");
            }
        }
        Ok(())
    }

    /// Converges one gateway with the minimum of API calls. A rejection by VPP is recorded in the
    /// shared status.
    async fn change(&mut self, connection: &mut Connection, number: Number) -> Result<(), Trouble> {
        let source = match self.source {
            Some(source) => source,
            None => self.read(connection, false).await?,
        };
        let wanted = self.wanted.parts(number, &connection.state, source, &self.endpoints);
        let found = connection.state.remove(&number);
        let only = |parts: &Option<_>| parts.clone().map(|parts| (number, parts)).into_iter();
        let steps = plan(&only(&wanted).collect(), &only(&found).collect());
        let done = in_time(run(&connection.vpp, &mut connection.indexes, steps)).await;
        let port = self.port(number);
        match done {
            Ok(()) => {
                connection.state.extend(only(&wanted));
                self.news(|news| news.refused.remove(&port));
                Ok(())
            }
            Err(Trouble::Vpp(error @ (Error::Refused { .. } | Error::Invalid { .. }))) => {
                self.news(|news| news.refused.insert(port, error.to_string()));
                self.read(connection, false).await.map(drop)
            }
            Err(error) => Err(error),
        }
    }

    /// Toggles the interface, because VPP initiates handshakes with its peers when it comes up.
    async fn call(&self, connection: &mut Connection, number: Number) -> Result<(), Trouble> {
        let parts = connection.state.get(&number);
        let Some(parts) = parts.filter(|parts| parts.interface.is_some()) else { return Ok(()) };
        let endpoints = parts.peers.keys().filter_map(|key| self.endpoints.get(key));
        let hosts = endpoints.map(SocketAddr::ip).collect();
        let off = Step::SetUp { number, is_up: false, hosts: BTreeSet::new() };
        let steps = vec![off, Step::SetUp { number, is_up: true, hosts }];
        in_time(run(&connection.vpp, &mut connection.indexes, steps)).await
    }

    /// Reads VPP's entire state, and returns the uplink address. A periodic check selects the
    /// address again, because the operator's interfaces may still be coming up after a restart.
    async fn read(
        &mut self,
        connection: &mut Connection,
        is_check: bool,
    ) -> Result<IpAddr, Trouble> {
        let vpp = &connection.vpp;
        let dumps = in_time(Dumps::read(vpp)).await?;
        let refused = std::mem::take(&mut connection.indexes.refused);
        (connection.state, connection.indexes) = actual(&dumps);
        connection.indexes.refused = refused;
        let known = self.settings.address.or(self.source.filter(|_| !is_check));
        let source = match known {
            Some(source) => source,
            None => {
                let addresses = in_time(uplink::addresses(vpp, &dumps)).await?;
                let chosen = uplink::choose(&self.settings, &addresses).await;
                chosen.or_else(|error| self.source.ok_or(Trouble::Uplink(error)))?
            }
        };
        self.source = Some(source);
        self.news(|news| news.address = Some(source));
        Ok(source)
    }

    async fn answer(
        &mut self,
        connection: &mut Connection,
        request: Request,
    ) -> Result<(), Trouble> {
        match self.want(request) {
            RemainingWork::Nothing => Ok(()),
            RemainingWork::Change(number, done) => {
                let changed = self.change(connection, number).await;
                let port = self.port(number);
                let refused = self.news(|news| news.refused.get(&port).cloned());
                send_answer(done, &changed, |()| refused.map_or(Ok(()), Err));
                changed
            }
            RemainingWork::Call(number) => self.call(connection, number).await,
            RemainingWork::Peers(number, done) => {
                let read = self.read_peers(connection).await;
                // Even after an error, the last known endpoints are available.
                let _ = done.send(Ok(self.peers(number, Some(connection))));
                read
            }
            RemainingWork::ReadGateways(done) => {
                let read = self.read(connection, false).await.map(drop);
                let read = read.and(self.read_peers(connection).await);
                send_answer(done, &read, |()| Ok(self.views(connection)));
                read
            }
            RemainingWork::Compare(done) => {
                let read = self.read(connection, false).await;
                let steps = |source: &IpAddr| {
                    let wanted = self.wanted.state(&connection.state, *source, &self.endpoints);
                    Ok(plan(&wanted, &connection.state))
                };
                send_answer(done, &read, steps);
                read.map(drop)
            }
            RemainingWork::Resync(done) => {
                let calls = self.sync(connection).await;
                let refused = self.news(|news| news.refused.values().next().cloned());
                send_answer(done, &calls, |calls| refused.map_or(Ok(*calls), Err));
                calls.map(drop)
            }
        }
    }

    /// Handles a request while disconnected.
    fn refuse(&mut self, request: Request) {
        let error = self.news(|news| match news.error.is_empty() {
            true => "not yet connected to VPP".to_owned(),
            false => news.error.clone(),
        });
        // The caller may have stopped waiting.
        let _ = match self.want(request) {
            RemainingWork::Nothing | RemainingWork::Call(_) => true,
            RemainingWork::Change(_, done) => done.send(Err(error)).is_ok(),
            RemainingWork::Peers(number, done) => done.send(Ok(self.peers(number, None))).is_ok(),
            RemainingWork::ReadGateways(done) => done.send(Err(error)).is_ok(),
            RemainingWork::Compare(done) => done.send(Err(error)).is_ok(),
            RemainingWork::Resync(done) => done.send(Err(error)).is_ok(),
        };
    }

    /// Updates the desired state from a request, and returns the remaining work.
    fn want(&mut self, request: Request) -> RemainingWork {
        let gateways = &mut self.wanted.gateways;
        let mut wish = |number, wish| {
            if let Some(gateway) = gateways.get_mut(&number) {
                gateway.wish = wish;
            }
        };
        match request {
            Request::Expect { number, private_key, listen_port } => {
                // A new gateway must not inherit the VPP objects of a removed one with the same
                // number.
                let is_successor = gateways.contains_key(&number);
                let wish = if is_successor { Wish::Nothing } else { Wish::Same };
                let external = ExternalNetworks::default();
                gateways.insert(number, Gateway { private_key, listen_port, wish, external });
                RemainingWork::Nothing
            }
            Request::ExternalNetworks { number, networks } => {
                if let Some(gateway) = gateways.get_mut(&number) {
                    gateway.external = networks;
                }
                RemainingWork::Nothing
            }
            Request::Settled => {
                self.wanted.is_settled = true;
                RemainingWork::Resync(oneshot::channel().0)
            }
            Request::Configure { number, config, done } => {
                wish(number, Wish::All(config));
                RemainingWork::Change(number, done)
            }
            Request::Patch { number, patch, done } => {
                match gateways.get_mut(&number).is_some_and(|gateway| gateway.patch(patch)) {
                    true => RemainingWork::Change(number, done),
                    false => {
                        let _ = done.send(Err(TunnelError::Down.to_string()));
                        RemainingWork::Nothing
                    }
                }
            }
            Request::Remove { number, done } => {
                wish(number, Wish::Nothing);
                RemainingWork::Change(number, done)
            }
            Request::Call { number } => RemainingWork::Call(number),
            Request::Peers { number, answer } => RemainingWork::Peers(number, answer),
            Request::ReadGateways { answer } => RemainingWork::ReadGateways(answer),
            Request::Compare { answer } => RemainingWork::Compare(answer),
            Request::Resync { answer } => RemainingWork::Resync(answer),
        }
    }

    pub fn port(&self, number: Number) -> u16 {
        self.wanted.gateways.get(&number).map_or(0, |gateway| gateway.listen_port)
    }

    pub fn news<T>(&self, change: impl FnOnce(&mut News) -> T) -> T {
        change(&mut self.news.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Records an error, and logs it unless it is a repeat.
    fn fail(&self, trouble: &Trouble) {
        let text = trouble.to_string();
        if self.news(|news| std::mem::replace(&mut news.error, text.clone()) != text) {
            tracing::error!("{text}");
        }
    }
}

/// The part of a request that needs VPP.
enum RemainingWork {
    Nothing,
    Change(Number, Done<()>),
    Call(Number),
    Peers(Number, Done<Vec<PeerStats>>),
    ReadGateways(Done<Vec<GatewayView>>),
    Compare(Done<Vec<Step>>),
    Resync(Done<usize>),
}

fn send_answer<T, A>(
    done: Done<A>,
    result: &Result<T, Trouble>,
    answer: impl FnOnce(&T) -> Result<A, String>,
) {
    // The caller may have stopped waiting.
    let _ = done.send(result.as_ref().map_err(ToString::to_string).and_then(answer));
}

/// Returns immediately if the deadline has passed. A timer can be a millisecond late, which would
/// let a request run before VPP's state is first read.
async fn until(at: Instant) {
    if Instant::now() < at {
        sleep_until(at).await;
    }
}

/// Fails if VPP does not respond in time.
pub(super) async fn in_time<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Trouble> {
    Ok(timeout(ANSWER_MAX, call).await.map_err(|_| Trouble::Stuck)??)
}
