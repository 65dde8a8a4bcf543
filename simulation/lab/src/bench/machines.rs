//! Benchmarks many machines on one controller: registration, fan-out of a change, reconnection
//! after a crash, and memory per machine.
//!
//! ```text
//!  keys, proofs ─► register, 64 at once ─► a stream each ─► one change ─► kill -9, start ─► all are back ─► one change
//!   not timed       value, cpu_ms           kib       │      change_ms             back_s, resumed_percent
//!                                                     └────► with access rules: another rule, another tag
//! ```
//! The machines share the CPUs with the controller and use about as much CPU time.

use super::https::IDLE_TIME;
use super::process::{Controller, headers, post};
use super::{Bench, Sample, on_tokio};
use crate::https::{Connection, connector};
use anyhow::{Context, anyhow, ensure};
use cvlan_core::sync::{HEARTBEAT_MS, SUPPORTED_FEATURES};
use cvlan_core::token::token_parse;
use cvlan_proto::Message;
use cvlan_proto::v1::{self, SyncFrame, sync_frame::Frame};
use cvlan_testkit::{Machine, Sync, poll};
use futures_util::{StreamExt, TryStreamExt, stream};
use rustls::HandshakeKind;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use sha2::{Digest, Sha256};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Number of concurrent registrations.
const CONCURRENT_REGISTRATIONS: usize = 64;
/// Deadline for all machines to connect or to receive a change.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Names of the devices created before and after the crash, of an access rule and of a DNS record.
const CHANGES: [&str; 4] = ["change-before", "change-after", "change-of-rules", "change-of-names"];
/// The default rule of every tenant, plus one that names a tag. Without the latter, machines would
/// not be sent the tag's holders.
pub(super) const RULES: &str = r#"{"rules":[
    {"name":"within-cvlan","allow":["all"],"from":["any"],"to":["same-cvlan"]},
    {"name":"db","allow":["tcp/5432"],"from":["any"],"to":["tag:db"]}]}"#;
/// Maximum random delay before an agent first reconnects after its stream broke.
const RECONNECT_JITTER: Duration = Duration::from_millis(1_500);
/// Initial and maximum backoff of later attempts; it doubles each time.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(10));

/// `machines_{COUNT}`: registrations per second.
pub(super) fn machines<const COUNT: usize>(bench: &Bench) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    let mut controller = Controller::start(dir.path(), "127.0.0.1")?;
    on_tokio(async {
        let connected = ConnectedFleet::connect(&controller, COUNT, None).await?;
        let change = connected.create_device(&controller, 0).await?;
        let asked = Instant::now();
        controller
            .target()?
            .once("GET", "/api/v1/status", &headers(&connected.bearer), b"")
            .await?;
        let status = asked.elapsed();

        let crashed = Instant::now();
        tokio::task::block_in_place(|| controller.crash_and_restart())?;
        let ready = async || controller.ready().then_some(()).ok_or_else(|| "not yet".to_owned());
        poll("the controller is ready", TIMEOUT, ready).await?;
        let ready = crashed.elapsed();
        let fleet = &connected.fleet;
        fleet.wait_for_count(&fleet.opened, 2 * COUNT).await?;
        let reconnected = crashed.elapsed();
        let resumed = fleet.resumed.load(Relaxed) * 100 / COUNT;
        connected.create_device(&controller, 1).await?;

        let keys = vec![
            ("machines", COUNT.to_string()),
            ("cpu_ms", format!("{:.2}", connected.cpu.as_secs_f64() * 1000.0 / COUNT as f64)),
            ("change_ms", change.as_millis().to_string()),
            ("status_ms", status.as_millis().to_string()),
            ("ready_s", format!("{:.2}", ready.as_secs_f64())),
            ("back_s", format!("{:.2}", reconnected.as_secs_f64())),
            ("kib", format!("{:.1}", connected.kib)),
            ("resumed_percent", resumed.to_string()),
        ];
        Ok(Sample::new(COUNT as f64 / connected.registered.as_secs_f64(), keys))
    })
}

/// `policy_streams`: milliseconds until all `COUNT` machines have received a new access rule.
/// `cpu_ms`: CPU time of the controller alone, which shares the cores with the machines.
/// `tag_bytes`: bytes sent to each machine when one node's tags change.
pub(super) fn rules<const COUNT: usize>(bench: &Bench) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    let controller = Controller::start(dir.path(), "127.0.0.1")?;
    on_tokio(async {
        let connected = ConnectedFleet::connect(&controller, COUNT, Some(RULES)).await?;
        let (fleet, target) = (&connected.fleet, controller.target()?);
        connected.create_device(&controller, 0).await?;
        let patch = async |path: &str, body: String| {
            let path = format!("/api/v1/tenants/acme/{path}");
            target.once("PATCH", &path, &headers(&connected.bearer), body.as_bytes()).await
        };

        let [device, _, name, _] = CHANGES;
        let rule = format!(
            r#"{{"setRules":[{{"name":"{name}","allow":["tcp/22"],"from":["any"],"to":["any"]}}]}}"#
        );
        let (cpu, started) = (controller.process.cpu()?, Instant::now());
        patch("policy", rule).await?;
        fleet.wait_for_count(&fleet.received[2], COUNT).await?;
        let (elapsed, cpu) = (started.elapsed(), controller.process.cpu()? - cpu);

        let (before, labelled) = (fleet.bytes.load(Relaxed), fleet.labelled.load(Relaxed));
        patch(&format!("nodes/{device}"), r#"{"tags":["db"]}"#.to_owned()).await?;
        fleet.wait_for_count(&fleet.labelled, labelled + COUNT).await?;
        let bytes = (fleet.bytes.load(Relaxed) - before) / COUNT;
        let keys = vec![
            ("machines", COUNT.to_string()),
            ("cpu_ms", cpu.as_millis().to_string()),
            ("tag_bytes", bytes.to_string()),
        ];
        Ok(Sample::new(elapsed.as_secs_f64() * 1000.0, keys))
    })
}

/// `dns_streams`: milliseconds until all `COUNT` machines have received a new DNS record.
/// `cpu_ms`: as in [`rules`].
pub(super) fn record<const COUNT: usize>(bench: &Bench) -> anyhow::Result<Sample> {
    let dir = bench.dir()?;
    let controller = Controller::start(dir.path(), "127.0.0.1")?;
    on_tokio(async {
        let connected = ConnectedFleet::connect(&controller, COUNT, Some(RULES)).await?;
        let (fleet, target) = (&connected.fleet, controller.target()?);
        connected.create_device(&controller, 0).await?;
        let [device, .., name] = CHANGES;
        let record = format!(r#"{{"cvlan":"net","name":"{name}","to":["{device}"]}}"#);
        let before = fleet.bytes.load(Relaxed);
        let (cpu, started) = (controller.process.cpu()?, Instant::now());
        post(&target, "/tenants/acme/names", &connected.bearer, &record).await?;
        fleet.wait_for_count(&fleet.received[3], COUNT).await?;
        let (elapsed, cpu) = (started.elapsed(), controller.process.cpu()? - cpu);
        let bytes = (fleet.bytes.load(Relaxed) - before) / COUNT;
        let keys = vec![
            ("machines", COUNT.to_string()),
            ("cpu_ms", cpu.as_millis().to_string()),
            ("bytes", bytes.to_string()),
        ];
        Ok(Sample::new(elapsed.as_secs_f64() * 1000.0, keys))
    })
}

/// Machines connected to their sync streams, and the cost of connecting them.
pub(super) struct ConnectedFleet {
    fleet: Arc<Fleet>,
    bearer: String,
    registered: Duration,
    /// The controller's CPU time for the registrations.
    cpu: Duration,
    /// The controller's memory per machine.
    kib: f64,
}

impl ConnectedFleet {
    /// `rules`: the tenant's access rules, in the API's format.
    pub(super) async fn connect(
        controller: &Controller,
        count: usize,
        rules: Option<&str>,
    ) -> anyhow::Result<Self> {
        let fleet = Arc::new(Fleet {
            address: controller.node_address(),
            tls: connector(&controller.ca(), None, b"http/1.1")?,
            ca: CertificateDer::from_pem_file(controller.ca())?,
            features: rules.iter().flat_map(|_| SUPPORTED_FEATURES).map(str::to_owned).collect(),
            opened: AtomicUsize::new(0),
            resumed: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            received: Default::default(),
            label: Sha256::digest("tag:db").into(),
            labelled: AtomicUsize::new(0),
        });
        let target = controller.target()?;
        let bearer = controller.bootstrap(&target).await?;
        if let Some(rules) = rules {
            let path = "/api/v1/tenants/acme/policy";
            target.once("PUT", path, &headers(&bearer), rules.as_bytes()).await?;
        }
        let token_request =
            format!(r#"{{"cvlan":"net","expiresInSeconds":"3600","maxUses":{count}}}"#);
        let token = post(&target, "/tenants/acme/tokens", &bearer, &token_request).await?;
        let token: v1::TokenCreateResponse = serde_json::from_slice(&token)?;

        let requests = fleet.requests(&token.secret, count).await?;
        let (cpu, started) = (controller.process.cpu()?, Instant::now());
        let members: Vec<EnrolledMachine> = stream::iter(requests)
            .map(|request| fleet.register(request))
            .buffer_unordered(CONCURRENT_REGISTRATIONS)
            .try_collect()
            .await?;
        let (registered, cpu) = (started.elapsed(), controller.process.cpu()? - cpu);

        // In a large network, registration returns no network map, and therefore no checkpoint.
        let status = target.once("GET", "/api/v1/cluster", &headers(&bearer), b"").await?;
        let status: v1::ClusterStatus = serde_json::from_slice(&status)?;
        let checkpoint: Arc<str> = status.checkpoint.into();
        let empty = controller.process.resident_mib()?;
        for member in members {
            tokio::spawn(fleet.clone().run_agent(member, checkpoint.clone()));
        }
        fleet.wait_for_count(&fleet.opened, count).await?;
        tokio::time::sleep(IDLE_TIME).await;
        let kib = (controller.process.resident_mib()? - empty) * 1024.0 / count as f64;
        Ok(Self { fleet, bearer, registered, cpu, kib })
    }

    /// The bytes that all machines have read from their streams, without TLS.
    pub(super) fn received_bytes(&self) -> usize {
        self.fleet.bytes.load(Relaxed)
    }

    /// Creates a device with the `nth` name of [`CHANGES`] and returns the time until all machines
    /// have received it.
    async fn create_device(&self, controller: &Controller, nth: usize) -> anyhow::Result<Duration> {
        let (name, received) = CHANGES
            .get(nth)
            .zip(self.fleet.received.get(nth))
            .context("change index out of range")?;
        let (target, key) = (controller.target()?, cvlan_testkit::wg_key());
        let count = self.fleet.opened.load(Relaxed) / (nth + 1);
        let body = format!(r#"{{"cvlan":"net","name":"{name}","wgPublicKey":"{key}"}}"#);
        let started = Instant::now();
        post(&target, "/tenants/acme/nodes", &self.bearer, &body).await?;
        self.fleet.wait_for_count(received, count).await?;
        Ok(started.elapsed())
    }
}

/// The simulated machines and the controller that they connect to.
struct Fleet {
    address: SocketAddr,
    /// Connects without a client certificate.
    tls: TlsConnector,
    ca: CertificateDer<'static>,
    /// The features that the machines advertise.
    features: Vec<String>,
    /// Streams opened: one per machine, and another after the crash.
    opened: AtomicUsize,
    /// Streams with a resumed TLS session, using tickets issued before the crash.
    resumed: AtomicUsize,
    /// Total bytes sent to all machines.
    bytes: AtomicUsize,
    /// Number of machines that received each of [`CHANGES`].
    received: [AtomicUsize; CHANGES.len()],
    /// The hash whose prefix is the label of the tag `db`; `labelled` counts how often machines
    /// received it.
    label: [u8; 32],
    labelled: AtomicUsize,
}

/// A machine with its prepared registration request.
struct Request {
    machine: Machine,
    /// A distinct source address, because registrations are rate-limited per address.
    from: Ipv4Addr,
    body: Vec<u8>,
}

/// The only fields of a `RegisterResponse` needed here. The others are skipped: they can hold
/// hundreds of KiB of peers.
#[derive(serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Registered {
    pub(super) node_id: String,
    pub(super) certificate: String,
}

/// A machine with a certificate.
struct EnrolledMachine {
    tls: TlsConnector,
    from: Ipv4Addr,
}

impl Fleet {
    async fn requests(&self, token: &str, count: usize) -> anyhow::Result<Vec<Request>> {
        let tenant = token_parse(token).map_err(|error| anyhow!("{error}"))?.claims.tenant_slug;
        let from = Ipv4Addr::LOCALHOST;
        let path = format!("/client/discover?tenant={tenant}");
        let discovered = self.send_request(from, "GET", &path, b"").await?;
        let discovered: v1::DiscoverResponse = serde_json::from_slice(&discovered)?;
        let requests = (0..count).map(|n| {
            let machine = Machine::new(&format!("machine-{n}"));
            let body = machine.request_for(token, &discovered.challenge_key).to_string().into();
            // 127.1.0.0 and up.
            let from = Ipv4Addr::from_bits(0x7f01_0000 + n as u32);
            Request { machine, from, body }
        });
        Ok(requests.collect())
    }

    async fn send_request(
        &self,
        from: Ipv4Addr,
        method: &str,
        path: &str,
        body: &[u8],
    ) -> anyhow::Result<Vec<u8>> {
        let mut connection = Connection::new(self.connect(from, &self.tls).await?);
        connection.request(method, path, "", body).await?.success()
    }

    async fn connect(
        &self,
        from: Ipv4Addr,
        tls: &TlsConnector,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let socket = TcpSocket::new_v4()?;
        socket.bind((from, 0).into())?;
        let tcp = socket.connect(self.address).await?;
        tcp.set_nodelay(true)?;
        Ok(tls.connect(ServerName::try_from("localhost")?, tcp).await?)
    }

    async fn register(&self, request: Request) -> anyhow::Result<EnrolledMachine> {
        let Request { machine, from, body } = request;
        let response = self.send_request(from, "POST", "/client/register", &body).await?;
        let response: Registered = serde_json::from_slice(&response)?;
        let key = PrivateKeyDer::try_from(machine.key.serialize_der())
            .map_err(|error| anyhow!("{error}"))?;
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.ca.clone())?;
        let provider = Arc::new(cvlan_testkit::crypto_provider());
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let chain = vec![CertificateDer::from_pem_slice(response.certificate.as_bytes())?];
        let tls = TlsConnector::from(Arc::new(config.with_client_auth_cert(chain, key)?));
        Ok(EnrolledMachine { tls, from })
    }

    /// Follows the sync stream like an agent, and reconnects when it closes.
    async fn run_agent(self: Arc<Self>, member: EnrolledMachine, checkpoint: Arc<str>) {
        let mut wait = BACKOFF.0;
        loop {
            match self.open(&member, &checkpoint).await {
                Ok(stream) => {
                    self.opened.fetch_add(1, Relaxed);
                    self.listen(stream).await;
                    wait = BACKOFF.0;
                    tokio::time::sleep(RECONNECT_JITTER.mul_f64(random_fraction())).await;
                }
                Err(_) => {
                    tokio::time::sleep(wait.mul_f64(0.5 + random_fraction() / 2.0)).await;
                    wait = (wait * 2).min(BACKOFF.1);
                }
            }
        }
    }

    async fn open(
        &self,
        member: &EnrolledMachine,
        checkpoint: &str,
    ) -> anyhow::Result<TlsStream<TcpStream>> {
        let tls = self.connect(member.from, &member.tls).await?;
        let resumed = tls.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
        let upgraded = Sync::upgrade_to(tls, "/client/sync", "cvlan-sync/1").await;
        let (mut stream, _) = upgraded.map_err(|error| anyhow!("{error}"))?;
        let (checkpoint, features) = (checkpoint.to_owned(), self.features.clone());
        let agent_version = if features.is_empty() { "" } else { "0" }.to_owned();
        let hello = v1::Hello { checkpoint, features, agent_version, ..v1::Hello::default() };
        let hello = SyncFrame { frame: Some(Frame::Hello(hello)) };
        stream.write_all(&hello.encode_length_delimited_to_vec()).await?;
        self.resumed.fetch_add(usize::from(resumed), Relaxed);
        Ok(stream)
    }

    /// Reads until the stream closes. The controller closes a stream without heartbeats.
    async fn listen(&self, mut stream: TlsStream<TcpStream>) {
        let (mut buffer, mut filled) = ([0; 2048], 0);
        let mut last_heartbeat = Instant::now();
        loop {
            let read = stream.read(buffer.get_mut(filled..).unwrap_or_default()).await;
            let Ok(n @ 1..) = read else { return };
            if last_heartbeat.elapsed() > Duration::from_millis(HEARTBEAT_MS / 2) {
                last_heartbeat = Instant::now();
                let heartbeat = SyncFrame { frame: Some(Frame::Heartbeat(Default::default())) };
                let Ok(()) = stream.write_all(&heartbeat.encode_length_delimited_to_vec()).await
                else {
                    return;
                };
            }

            filled += n;
            self.bytes.fetch_add(n, Relaxed);
            let bytes = buffer.get(..filled).unwrap_or_default();
            let name = |name: &str| bytes.windows(name.len()).any(|part| part == name.as_bytes());
            let (label, _) = self.label.split_at(8);
            let mut named = bytes.windows(label.len()).any(|part| part == label);
            self.labelled.fetch_add(usize::from(named), Relaxed);
            for (_, received) in
                CHANGES.iter().zip(&self.received).filter(|(change, _)| name(change))
            {
                received.fetch_add(1, Relaxed);
                named = true;
            }
            // A name may be split across two reads.
            let carry_over = if named { 0 } else { filled.min(32) };
            buffer.copy_within(filled - carry_over..filled, 0);
            filled = carry_over;
        }
    }

    async fn wait_for_count(&self, counter: &AtomicUsize, count: usize) -> anyhow::Result<()> {
        let end = Instant::now() + TIMEOUT;
        while counter.load(Relaxed) < count {
            let so_far = counter.load(Relaxed);
            ensure!(Instant::now() < end, "{so_far} of {count} within {TIMEOUT:?}");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }
}

/// Returns a random number between 0 and 1.
fn random_fraction() -> f64 {
    f64::from(u32::from_le_bytes(cvlan_testkit::random())) / f64::from(u32::MAX)
}
