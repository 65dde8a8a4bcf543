//! A simulated agent. It has a real one's certificate, features, acknowledgements, timeouts and backoff, but discards its
//! peers and has no relay connection.

use super::frames::{Envelope, Subject};
use super::generator::{Arrival, Progress, Setup};
use super::reporter::Enrolled;
use crate::https::connector;
use crate::lock;
use anyhow::{Context, anyhow, bail, ensure};
use cvlan_core::id::{Checkpoint, NodeId};
use cvlan_core::policy::access::merge_self_entries;
use cvlan_core::sync::self_delta::apply_self_delta;
use cvlan_core::sync::{SUPPORTED_FEATURES, own_features};
use cvlan_link::backoff::Backoff;
use cvlan_proto::Message;
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use rustls::client::Resumption;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

/// Controllers classify a machine by its version until it reports its SSH state.
pub(super) const AGENT_VERSION: &str = env!("CARGO_PKG_VERSION");
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum number of a generator's agents that wait for their first map. Reconnections have no such limit.
const STARTING_MAX: usize = 32;
/// Each agent has its own address, because controllers limit the rate and the connections of one.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 1, 0, 0);
/// Below the ephemeral ports. Linux gives no port that any socket has bound to an outgoing connection, so a fleet
/// on ephemeral ports would leave the host none.
const SOURCE_PORTS: Range<u16> = 20_000..32_000;

type Stream = tokio_rustls::client::TlsStream<TcpStream>;

/// One agent's checkpoint has passed these events.
struct Receipt {
    events: Range<u64>,
    time: SystemTime,
    content: Content,
}

enum Content {
    Map,
    /// A delta about these subjects, or a heartbeat without any.
    Subjects(Box<[Subject]>),
}

impl Content {
    fn has(&self, subject: Subject) -> bool {
        match self {
            Self::Map => true,
            Self::Subjects(subjects) => subjects.contains(&subject),
        }
    }
}

/// What the agents of one generator share.
pub(super) struct Fleet {
    pub(super) setup: Setup,
    /// Connects without a client certificate.
    pub(super) anonymous: TlsConnector,
    pub(super) progress: Mutex<Progress>,
    /// By tenant.
    receipts: Mutex<BTreeMap<usize, Vec<Receipt>>>,
}

impl Fleet {
    pub(super) fn new(setup: Setup) -> anyhow::Result<Self> {
        let anonymous = connector(&setup.ca, None, b"http/1.1")?;
        Ok(Self { setup, anonymous, progress: Mutex::default(), receipts: Mutex::default() })
    }

    pub(super) fn progress(&self) -> Progress {
        lock(&self.progress).clone()
    }

    pub(super) fn arrival(&self, tenant: usize, seq: u64, subject: Subject) -> Arrival {
        let receipts = lock(&self.receipts);
        let receipts =
            receipts.get(&tenant).into_iter().flatten().filter(|it| it.events.contains(&seq));
        let arrival = |receipt: &Receipt| {
            let last = receipt.content.has(subject).then_some(receipt.time);
            Arrival { machines: 1, affected: usize::from(last.is_some()), last }
        };
        receipts.map(arrival).fold(Arrival::default(), Arrival::with)
    }

    pub(super) async fn start_agents(self: Arc<Self>, agents: Vec<Agent>) -> anyhow::Result<()> {
        let starting = Arc::new(Semaphore::new(STARTING_MAX));
        for mut agent in agents {
            agent.starting = Some(starting.clone().acquire_owned().await?);
            tokio::spawn(agent.run(self.clone()));
        }
        Ok(())
    }

    pub(super) async fn connect(
        &self,
        agent: usize,
        controller: usize,
        tls: &TlsConnector,
    ) -> anyhow::Result<Stream> {
        let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + agent as u32);
        let port = SOURCE_PORTS.start + random_below(SOURCE_PORTS.len()) as u16;
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((address, port).into())?;

        let controller = *self.setup.controllers.get(controller).context("no such controller")?;
        let connecting = async {
            let tcp = socket.connect(controller).await?;
            tcp.set_nodelay(true)?;
            anyhow::Ok(tls.connect("localhost".try_into()?, tcp).await?)
        };
        timeout(CONNECT_TIMEOUT, connecting).await?
    }
}

pub(super) struct Agent {
    number: usize,
    tenant: usize,
    id: NodeId,
    identity: Arc<SingleCertAndKey>,
    checkpoint: Option<Checkpoint>,
    /// Its own entry, encoded as a real agent stores it.
    own: Vec<u8>,
    /// The next two are those of an incomplete map or delta.
    next_own: Option<Box<v1::Self_>>,
    subjects: Vec<Subject>,
    /// It counts in [`Progress::connected`].
    is_connected: bool,
    starting: Option<OwnedSemaphorePermit>,
}

impl Agent {
    pub(super) fn new(number: usize, tenant: usize, id: NodeId, identity: CertifiedKey) -> Self {
        Self {
            number,
            tenant,
            id,
            identity: Arc::new(identity.into()),
            checkpoint: None,
            own: Vec::new(),
            next_own: None,
            subjects: Vec::new(),
            is_connected: false,
            starting: None,
        }
    }

    pub(super) fn enrolled(&self) -> Enrolled {
        Enrolled { number: self.number, id: self.id, identity: self.identity.clone() }
    }

    /// Runs until the generator exits.
    async fn run(mut self, fleet: Arc<Fleet>) {
        let controllers = fleet.setup.controllers.len();
        let mut backoff = Backoff::new(controllers);
        let mut controller = self.number % controllers;
        loop {
            let Err(error) = self.follow(&fleet, controller).await;
            lock(&fleet.progress).last_error = Some(format!("{error:#}"));
            let delay = if std::mem::take(&mut self.is_connected) {
                let mut progress = lock(&fleet.progress);
                progress.connected -= 1;
                progress.broken += 1;
                backoff.reset(controllers);
                Backoff::wait_spread()
            } else {
                lock(&fleet.progress).failed += 1;
                backoff.wait()
            };

            controller = (controller + 1 + random_below(controllers - 1)) % controllers;
            sleep(delay).await;
        }
    }

    async fn open(&self, fleet: &Fleet, controller: usize) -> anyhow::Result<Stream> {
        let mut config = rustls::ClientConfig::clone(fleet.anonymous.config());
        config.client_auth_cert_resolver = self.identity.clone();
        // Real controllers have distinct names, so a failover needs a full handshake.
        config.resumption = Resumption::disabled();
        let tls = TlsConnector::from(Arc::new(config));

        let stream = fleet.connect(self.number, controller, &tls).await?;
        let upgrade = cvlan_testkit::Sync::upgrade_to(stream, "/client/sync", "cvlan-sync/1");
        let (mut stream, _) =
            timeout(RESPONSE_TIMEOUT, upgrade).await?.map_err(|error| anyhow!(error))?;
        let hello = v1::Hello {
            checkpoint: self.checkpoint.map(|it| it.to_string()).unwrap_or_default(),
            agent_version: AGENT_VERSION.to_owned(),
            features: SUPPORTED_FEATURES
                .into_iter()
                .map(str::to_owned)
                .chain(own_features(self.checkpoint.and(v1::Self_::decode(&*self.own).ok())))
                .collect(),
            ..v1::Hello::default()
        };
        let health = v1::Heartbeat { health: Some(health_report()), ..v1::Heartbeat::default() };
        stream
            .write_all(&[Frame::Hello(hello), Frame::Heartbeat(health)].map(encode).concat())
            .await?;
        Ok(stream)
    }

    async fn follow(&mut self, fleet: &Fleet, controller: usize) -> anyhow::Result<Infallible> {
        let mut stream = Box::pin(self.open(fleet, controller)).await?;
        let mut buffer = Vec::new();
        self.subjects.clear();
        self.next_own = None;
        loop {
            let received = stream.fill_buf().await?;
            let length = received.len();
            ensure!(length > 0, "the controller closed the stream");
            buffer.extend_from_slice(received);
            stream.consume(length);

            while let Some(frame) = frame_range(&buffer) {
                let ack = self.handle(fleet, buffer.get(frame.clone()).unwrap_or_default())?;
                buffer = buffer.split_off(frame.end);
                if let Some(ack) = ack {
                    stream.write_all(&ack).await?;
                }
            }
        }
    }

    fn add_own_part(&mut self, part: Option<v1::Self_>) {
        self.next_own = merge_self_entries(self.next_own.take().map(|it| *it), part).map(Box::new);
    }

    /// Returns the acknowledgement to send.
    fn handle(&mut self, fleet: &Fleet, frame: &[u8]) -> anyhow::Result<Option<Vec<u8>>> {
        let mut progress = lock(&fleet.progress);
        progress.bytes += frame.len();
        let envelope = Envelope::decode(frame)?;
        let is_map = envelope.map.is_some();
        let is_acked = envelope.heartbeat.is_some() || !self.is_connected;
        let reached = match envelope {
            Envelope { bye: Some(bye), .. } => bail!("{}", bye.detail),
            Envelope { map: Some(map), .. } => {
                self.add_own_part(map.own);
                progress.maps += usize::from(!map.more);
                (!map.more).then_some(map.checkpoint)
            }
            Envelope { delta: Some(delta), .. } => {
                self.subjects.extend(delta.subjects());
                self.add_own_part(delta.own);
                if let Some(edits) = delta.own_delta {
                    let own = apply_self_delta(v1::Self_::decode(&*self.own)?, edits);
                    self.add_own_part(Some(own.context("a delta for another entry")?));
                }
                (!delta.more).then_some(delta.checkpoint)
            }
            Envelope { heartbeat, .. } => heartbeat.map(|it| it.checkpoint),
        };

        if let Some(text) = &reached {
            let checkpoint: Checkpoint =
                text.parse().map_err(|_| anyhow!("invalid checkpoint {text}"))?;
            if let Some(own) = self.next_own.take() {
                self.own = own.encode_to_vec();
            }
            let first = self.checkpoint.replace(checkpoint).map_or(0, |it| it.seq.0 + 1);
            let subjects = std::mem::take(&mut self.subjects).into();
            let content = if is_map { Content::Map } else { Content::Subjects(subjects) };
            let receipt =
                Receipt { events: first..checkpoint.seq.0 + 1, time: SystemTime::now(), content };
            lock(&fleet.receipts).entry(self.tenant).or_default().push(receipt);
        }
        if self.checkpoint.is_some() && !std::mem::replace(&mut self.is_connected, true) {
            progress.connected += 1;
            progress.last_connected = Some(SystemTime::now());
            self.starting = None;
        }
        Ok(reached
            .filter(|_| is_acked)
            .map(|checkpoint| encode(Frame::Ack(v1::Ack { checkpoint }))))
    }
}

/// The report of an unlocked machine in a tenant without SSH rules. Controllers write its SSH state to the log.
fn health_report() -> v1::Health {
    let ssh = v1::SshReport {
        vouches: true,
        lacks_rule: true,
        server: "off".to_owned(),
        detail: String::new(),
    };
    v1::Health { ssh: Some(ssh), lock: Some(v1::LockReport::default()), ..v1::Health::default() }
}

/// The position of the first frame after its length, if it is complete.
fn frame_range(buffer: &[u8]) -> Option<Range<usize>> {
    let length = prost::decode_length_delimiter(buffer).ok()?;
    let start = prost::length_delimiter_len(length);
    (start + length <= buffer.len()).then_some(start..start + length)
}

fn encode(frame: Frame) -> Vec<u8> {
    SyncFrame { frame: Some(frame) }.encode_length_delimited_to_vec()
}

fn random_below(limit: usize) -> usize {
    usize::from_le_bytes(cvlan_testkit::random()) % limit
}
