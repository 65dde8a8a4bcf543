//! Benchmarks durable writes: the real state machine on the log, a counter on the log, and bare
//! group commits. All use the same callers and payload size.

use super::cluster::Cluster;
use super::load::Latencies;
use super::{Bench, Sample, on_tokio};
use anyhow::anyhow;
use bytes::Bytes;
use cvlan_core::cvlan::CvlanCommand;
use cvlan_core::generator::{Generator, Rng};
use cvlan_core::id::{CvlanId, Epoch, KeyId, NodeId, TenantId};
use cvlan_core::machine::StateMachine;
use cvlan_core::node::{Device, NodeCommand, TENANT_NODES_MAX};
use cvlan_core::tenant::{SigningKey, TenantCommand};
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, Rules};
use cvlan_proto::v1::Sealed;
use cvlan_raft::counter::{self, Counter};
use cvlan_raft::{FileDisk, Member, NoTransport, OpenError, Options};
use futures_util::future::join_all;
use openraft_rt_tokio::TokioRuntime;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// Number of nodes in a bulk command.
const BULK: u64 = 64;

/// Number of callers that send bulk commands.
const BULK_CALLERS: usize = 64;

const WARM_UP: Duration = Duration::from_millis(300);
/// A disk that completes no operation within this time is not measured.
const FIRST_OPERATION_TIMEOUT: Duration = Duration::from_secs(30);

/// Timeout for a member to become the leader.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(10);

/// A member on real files.
pub(super) type RealMember<M> = Member<M, TokioRuntime>;

/// Opens a member in `path`, without snapshots if `snapshots` is false.
pub(super) async fn open<M: StateMachine>(
    path: &Path,
    snapshots: bool,
) -> anyhow::Result<RealMember<M>> {
    let end = Instant::now() + START_TIMEOUT;
    let disk = loop {
        match FileDisk::open(path) {
            // The previous owner's threads are still exiting.
            Err(OpenError::Locked { .. }) if Instant::now() < end => {
                tokio::time::sleep(Duration::from_millis(1)).await
            }
            disk => break disk?,
        }
    };
    let mut options = Options::<M>::single(disk);
    if !snapshots {
        (options.limits.snapshot_bytes, options.limits.snapshot_events) = (u64::MAX, u64::MAX);
    }
    Ok(Member::open(options, NoTransport).await?)
}

/// Nodes in a CVLAN of a fleet.
const CVLAN_NODES: u64 = 200_000;

/// One tenant with large CVLANs that are filled in turn. It generates the commands for the
/// benchmarks.
pub(super) struct Fleet {
    tenant: TenantId,
    cvlans: Vec<CvlanId>,
    next: AtomicU64,
    /// Number of nodes to create. After that, commands only change their endpoints.
    nodes: u64,
}

impl Fleet {
    /// Bootstraps an empty log, and creates the tenant and its CVLANs.
    pub(super) async fn bootstrap(member: &RealMember<Rules>) -> anyhow::Result<Arc<Self>> {
        let result = member.bootstrap(Epoch(Rng(1).bytes()), Generator::new(1).bootstrap()).await;
        result.map_err(|error| anyhow!("{error}"))?;
        Self::create_tenant(member).await
    }

    /// Creates the tenant and its CVLANs.
    async fn create_tenant(member: &RealMember<Rules>) -> anyhow::Result<Arc<Self>> {
        let mut rng = Rng(2);
        let tenant = TenantId(rng.uuid());
        let seed = Sealed { key_id: "k1".into(), nonce: vec![3; 24], ciphertext: vec![4; 48] };
        let key = SigningKey { id: KeyId(rng.uuid()), public_key: rng.bytes(), seed: Some(seed) };
        let command = Command::Tenant(TenantCommand::Create {
            id: tenant,
            slug: "acme".into(),
            name: String::new(),
            key,
        });
        let created = member.write(CommandEnvelope { meta: Meta::default(), command }).await;
        created.map_err(|error| anyhow!("{error}"))?;
        Self::in_tenant(member, u64::MAX).await
    }

    /// Creates the CVLANs in the existing tenant `acme`.
    pub(super) async fn in_tenant(
        member: &RealMember<Rules>,
        nodes: u64,
    ) -> anyhow::Result<Arc<Self>> {
        let head = member.head();
        let tenant = head.state.tenant_find("acme").ok_or_else(|| anyhow!("no tenant"))?.record.id;
        let mut rng = Rng(3);
        let nodes = nodes.min(TENANT_NODES_MAX as u64);
        let cvlans: Vec<_> =
            (0..nodes.div_ceil(CVLAN_NODES)).map(|_| CvlanId(rng.uuid())).collect();
        let cvlan_commands = cvlans.iter().zip(0..).map(|(id, n)| {
            let (name, ipv4) = (format!("net-{n}"), format!("10.{}.0.0/12", n * 16));
            let (ipv6, global_id) = ("auto".into(), rng.bytes());
            Command::Cvlan(CvlanCommand::Create { tenant, id: *id, name, ipv4, ipv6, global_id })
        });
        for command in cvlan_commands {
            member
                .write(CommandEnvelope { meta: Meta::default(), command })
                .await
                .map_err(|error| anyhow!("{error}"))?;
        }
        Ok(Arc::new(Self { tenant, cvlans, next: AtomicU64::new(0), nodes }))
    }

    /// Creates a node, or changes the endpoint of one. It has no deduplication number, like a
    /// command from the leader's own listeners: only forwarded commands have one.
    pub(super) fn command(&self) -> CommandEnvelope {
        let number = self.next.fetch_add(1, Relaxed);
        let command = if number < self.nodes {
            NodeCommand::Create { tenant: self.tenant, devices: vec![self.device(number)] }
        } else {
            let Device { id, endpoints, .. } = self.device(number);
            NodeCommand::Endpoints { tenant: self.tenant, id, endpoints }
        };
        envelope(number, command)
    }

    /// Creates `nodes` nodes in one command.
    fn bulk(&self, nodes: u64) -> CommandEnvelope {
        let first = self.next.fetch_add(nodes, Relaxed);
        let devices = (first..first + nodes).map(|number| self.device(number)).collect();
        envelope(first, NodeCommand::Create { tenant: self.tenant, devices })
    }

    fn device(&self, number: u64) -> Device {
        let mut rng = Rng(number % self.nodes);
        // Time-ordered, as the API generates them (UUIDv7): about thirty per millisecond.
        let id =
            uuid::Builder::from_unix_timestamp_millis(number % self.nodes / 32, &random(&mut rng))
                .into_uuid();
        let endpoints = vec![format!("192.0.2.1:{}", 1024 + number / self.nodes)];
        let (name, wg_key) = (format!("node-{number}"), random(&mut rng));
        let cvlan = self
            .cvlans
            .get((number % self.nodes / CVLAN_NODES) as usize)
            .copied()
            .unwrap_or_default();
        Device { cvlan, id: NodeId(id), name, wg_key, tags: Vec::new(), endpoints }
    }
}

/// Random bytes, generated eight at a time so that building a command does not distort the
/// measurement.
fn random<const N: usize>(rng: &mut Rng) -> [u8; N] {
    let mut bytes = [0; N];
    for word in bytes.chunks_mut(8) {
        word.iter_mut().zip(rng.next().to_le_bytes()).for_each(|(slot, byte)| *slot = byte);
    }
    bytes
}

fn envelope(number: u64, command: NodeCommand) -> CommandEnvelope {
    let id = cvlan_core::id::CommandId(uuid::Uuid::from_bytes(random(&mut Rng(!number))));
    CommandEnvelope {
        meta: Meta { id, actor: Actor::System, ..Meta::default() },
        command: Command::Node(command),
    }
}

/// Every caller runs operations back to back. After a warm-up, counts those that complete within
/// `length`.
async fn closed_loop<F, R>(
    callers: usize,
    length: Duration,
    operation: F,
) -> anyhow::Result<Latencies>
where
    F: Fn() -> R + Send + Sync + 'static,
    R: Future<Output = anyhow::Result<()>> + Send,
{
    let (operation, counting, stop) =
        (Arc::new(operation), Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let counted = Arc::new(AtomicBool::new(false));
    let tasks: Vec<_> = (0..callers)
        .map(|_| {
            let (operation, counting, stop) = (operation.clone(), counting.clone(), stop.clone());
            let counted = counted.clone();
            tokio::spawn(async move {
                let mut took_us = Vec::new();
                loop {
                    let started = Instant::now();
                    operation().await?;
                    if stop.load(Relaxed) {
                        break;
                    }
                    if counting.load(Relaxed) {
                        took_us.push(started.elapsed().as_micros() as u64);
                        // Read first: a write would invalidate the cache line for all other
                        // callers.
                        if !counted.load(Relaxed) {
                            counted.store(true, Relaxed);
                        }
                    }
                }
                anyhow::Ok(took_us)
            })
        })
        .collect();
    tokio::time::sleep(WARM_UP).await;
    let started = Instant::now();
    counting.store(true, Relaxed);
    tokio::time::sleep(length).await;
    // A slow disk gets more time: a rate needs at least one operation.
    while !counted.load(Relaxed) && started.elapsed() < FIRST_OPERATION_TIMEOUT {
        tokio::time::sleep(length).await;
    }
    stop.store(true, Relaxed);
    let time = started.elapsed();
    let mut took_us = Vec::new();
    for task in tasks {
        took_us.append(&mut task.await??);
    }
    Latencies::new(took_us, time)
}

/// `seq_write_m{voters}`: `NodeCommand::Create` from all callers through the rules and the log.
pub(super) fn seq_write<const VOTERS: u64>(bench: &Bench) -> anyhow::Result<Sample> {
    on_tokio(async {
        let dir = bench.dir()?;
        let (cluster, fleet) = Cluster::<Rules>::open(dir.path(), VOTERS, Fleet::bootstrap).await?;
        let (writer, before) = (cluster.first.clone(), cluster.first.head().seq.0);
        let took = closed_loop(bench.callers(), bench.length(), move || {
            let (writer, command) = (writer.clone(), fleet.command());
            async move { writer.write(command).await.map(|_| ()).map_err(|e| anyhow!("{e}")) }
        });
        let took = took.await?;
        let (entries, events) =
            (cluster.first.status().entries, cluster.first.head().seq.0 - before);
        cluster.shutdown().await?;
        let keys = vec![
            ("callers", bench.callers().to_string()),
            ("events", events.to_string()),
            ("events_per_entry", format!("{:.1}", events as f64 / entries.max(1) as f64)),
        ];
        Ok(took.sample(1.0, keys))
    })
}

/// `bulk_m{voters}`: commands of many nodes each, from a few callers.
pub(super) fn bulk<const VOTERS: u64>(bench: &Bench) -> anyhow::Result<Sample> {
    on_tokio(async {
        let dir = bench.dir()?;
        let (cluster, fleet) = Cluster::<Rules>::open(dir.path(), VOTERS, Fleet::bootstrap).await?;
        let writer = cluster.first.clone();
        let took = closed_loop(BULK_CALLERS, bench.length(), move || {
            let (writer, command) = (writer.clone(), fleet.bulk(BULK));
            async move { writer.write(command).await.map(|_| ()).map_err(|e| anyhow!("{e}")) }
        });
        let took = took.await?;
        cluster.shutdown().await?;
        Ok(took.sample(
            BULK as f64,
            vec![("callers", BULK_CALLERS.to_string()), ("bulk", BULK.to_string())],
        ))
    })
}

/// Writes [`BULK`] commands concurrently.
pub(super) async fn write_batch(member: &RealMember<Rules>, fleet: &Fleet) -> anyhow::Result<()> {
    for result in join_all((0..BULK).map(|_| member.write(fleet.command()))).await {
        result.map_err(|error| anyhow!("{error}"))?;
    }
    Ok(())
}

/// Approximate size of the event for a [`Fleet::device`] (`bytes_per_event` of `disk_per_event`).
/// The baselines write as many bytes.
const EVENT_BYTES: usize = 288;

/// Size of a counter event without its note.
const COUNTER_BYTES: usize = 49;

/// `floor_log`, `floor_log_m3`: a counter on the same log.
pub(super) fn floor_log<const VOTERS: u64>(bench: &Bench) -> anyhow::Result<Sample> {
    on_tokio(async {
        let dir = bench.dir()?;
        let (cluster, ()) = Cluster::<Counter>::open(dir.path(), VOTERS, async |member| {
            let result = member.bootstrap(Epoch([1; 16]), counter::Command::add(1)).await;
            result.map(|_| ()).map_err(|error| anyhow!("{error}"))
        })
        .await?;
        let (writer, note) =
            (cluster.first.clone(), Bytes::from(vec![7; EVENT_BYTES - COUNTER_BYTES]));
        let took = closed_loop(bench.callers(), bench.length(), move || {
            let (writer, note) = (writer.clone(), note.clone());
            let command = counter::Command::Add { by: 1, times: 1, note, once: None };
            async move { writer.write(command).await.map(|_| ()).map_err(|e| anyhow!("{e}")) }
        });
        let took = took.await?;
        cluster.shutdown().await?;
        Ok(took.sample(1.0, vec![("callers", bench.callers().to_string())]))
    })
}

/// Bare group commits: one thread, one write and one sync for whatever has arrived.
pub(super) fn floor_disk(bench: &Bench) -> anyhow::Result<Sample> {
    on_tokio(async {
        let dir = bench.dir()?;
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .open(dir.path().join("segment"))?;
        // Zero the file before timing starts, because the log's segments are preallocated too.
        file.write_all_at(&vec![0; SEGMENT_BYTES], 0)?;
        file.sync_all()?;
        let (tx, rx) = mpsc::channel::<oneshot::Sender<()>>(4096);
        let writer = std::thread::spawn(move || group_commits(&file, rx));
        let took = closed_loop(bench.callers(), bench.length(), move || {
            let tx = tx.clone();
            async move {
                let (done, durable) = oneshot::channel();
                tx.send(done).await?;
                Ok(durable.await?)
            }
        });
        let took = took.await?;
        writer.join().map_err(|_| anyhow!("the writer panicked"))??;
        Ok(took.sample(
            1.0,
            vec![("callers", bench.callers().to_string()), ("bytes", EVENT_BYTES.to_string())],
        ))
    })
}

/// Length of the file that the bare group commits go to.
const SEGMENT_BYTES: usize = 64 << 20;

/// Writes to the segment, and wraps around at its end.
fn group_commits(file: &File, mut rx: mpsc::Receiver<oneshot::Sender<()>>) -> std::io::Result<()> {
    let (mut waiting, mut at) = (Vec::new(), 0);
    while rx.blocking_recv_many(&mut waiting, 4096) > 0 {
        let bytes = vec![7; waiting.len() * EVENT_BYTES];
        if at + bytes.len() > SEGMENT_BYTES {
            at = 0;
        }
        file.write_all_at(&bytes, at as u64)?;
        file.sync_data()?;
        at += bytes.len();
        for done in waiting.drain(..) {
            let _ = done.send(());
        }
    }
    Ok(())
}
