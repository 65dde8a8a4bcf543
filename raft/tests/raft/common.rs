//! A cluster in one process: members on real files, connections as channels that can be cut.
//! Its tests run with `start_paused`.

use crate::disk::{Faults, TestDisk};
use crate::runtime::{Process, Rt, TokioClock};
use bytes::Bytes;
use cvlan_base::id::Epoch;
use cvlan_raft::counter::{Command, Counter};
use cvlan_raft::types::{Cfg, Rx, Tx};
use cvlan_raft::{Disk, Limits, Member, Options, Pipe, Timing, Transport, WriteError};
use cvlan_testkit::{TEST_TIMEOUT, until, until_true};
use openraft::AsyncRuntime;
use openraft::async_runtime::{MpscReceiver, MpscSender};
use openraft::type_config::TypeConfigExt;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;

pub type Counting = Member<Counter, Rt>;
pub const EPOCH: Epoch = Epoch([7; 16]);

/// The options of a single member on tokio's clock. It writes checkpoints only on request.
/// Its segments are small, because each is filled with zeros and is scanned at every start.
pub fn single(disk: Arc<dyn Disk>) -> Options<Counter> {
    let limits = Limits { segment_bytes: 1 << 20, checkpoint_ms: 0, ..Limits::default() };
    Options { clock: TokioClock::exact(), limits, ..Options::single(disk) }
}

/// Number of frames that a connection buffers in each direction.
const DEPTH: usize = 64;

/// Both ends of a connection.
pub fn pipes() -> (Pipe<Rt>, Pipe<Rt>) {
    let (to, from) = (Cfg::<Rt>::mpsc(DEPTH), Cfg::<Rt>::mpsc(DEPTH));
    (Pipe { tx: to.0, rx: from.1 }, Pipe { tx: from.0, rx: to.1 })
}

#[derive(Default)]
struct Wires {
    members: BTreeMap<u64, Up>,
    cut: BTreeSet<u64>,
    /// Blocked connection attempts, as (from, to). The reverse direction still works.
    blocked: BTreeSet<(u64, u64)>,
    /// The bandwidth of a connection in bytes per second, in each direction.
    rate: Option<u64>,
    /// The member that is partitioned by a leadership transfer request, which is itself lost.
    fail_on_transfer: Option<u64>,
}

/// Connects members by their addresses.
#[derive(Clone)]
pub struct Net {
    me: u64,
    wires: Arc<Mutex<Wires>>,
}

impl Net {
    fn is_reachable(&self, to: u64) -> bool {
        let wires = self.wires.lock().unwrap();
        !wires.cut.contains(&self.me)
            && !wires.cut.contains(&to)
            && !wires.blocked.contains(&(self.me, to))
    }

    fn partition_on_transfer(&self, frame: &Bytes, to: u64) {
        let mut wires = self.wires.lock().unwrap();
        if wires.fail_on_transfer == Some(to) && is_transfer(frame) {
            wires.fail_on_transfer = None;
            wires.cut.insert(to);
        }
    }

    /// Forwards frames unless an end is partitioned. Then they are dropped silently, as on a real
    /// network.
    async fn forward(self, to: u64, mut from: Rx<Rt, Bytes>, into: Tx<Rt, Bytes>) {
        while let Some(frame) = from.recv().await {
            self.partition_on_transfer(&frame, to);
            let rate = self.wires.lock().unwrap().rate;
            if let Some(rate) = rate {
                tokio::time::sleep(Duration::from_micros(frame.len() as u64 * 1_000_000 / rate))
                    .await;
            }
            if self.is_reachable(to) && into.send(frame).await.is_err() {
                return;
            }
        }
    }
}

/// A frame is the protocol's version, then bincode: Message::Request (2) with its id, of
/// Request::Transfer (2).
fn is_transfer(frame: &Bytes) -> bool {
    let head = bincode::serde::decode_from_slice::<(u32, u64, u32), _>(
        &frame[1..],
        bincode::config::standard(),
    );
    head.is_ok_and(|((message, _, request), _)| (message, request) == (2, 2))
}

impl Transport<Rt> for Net {
    async fn connect(&self, to: u64, address: &str) -> io::Result<Pipe<Rt>> {
        if !self.is_reachable(to) {
            std::future::pending::<()>().await;
        }
        let member = self.wires.lock().unwrap().members.get(&to).cloned();
        let member = member
            .filter(|_| address == Cluster::address(to))
            .ok_or(io::ErrorKind::ConnectionRefused)?;
        let ((ours, near), (far, theirs)) = (pipes(), pipes());
        Rt::spawn(self.clone().forward(to, near.rx, far.tx));
        Rt::spawn(self.clone().forward(to, far.rx, near.tx));
        let me = self.me;
        member.process.spawn(async move { member.member.accept(Some(me), true, theirs).await });
        Ok(ours)
    }
}

/// A member in a process of its own, which can be killed.
#[derive(Clone)]
struct Up {
    member: Counting,
    process: Process,
}

type Edit = Arc<dyn Fn(&mut Options<Counter>) + Send + Sync>;

/// Members 1, 2, …, all reachable by their address.
pub struct Cluster {
    wires: Arc<Mutex<Wires>>,
    dirs: Mutex<BTreeMap<u64, TempDir>>,
    faults: Mutex<BTreeMap<u64, Arc<Faults>>>,
    edit: Edit,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.wires.lock().unwrap().members.clear();
    }
}

impl Cluster {
    /// Bootstraps a cluster with this many voters.
    pub async fn of(voters: u64) -> Self {
        Self::with(voters, |_| {}).await
    }

    /// The same, with other options.
    pub async fn with(
        voters: u64,
        edit: impl Fn(&mut Options<Counter>) + Send + Sync + 'static,
    ) -> Self {
        let cluster = Self {
            wires: Arc::default(),
            dirs: Mutex::default(),
            faults: Mutex::default(),
            edit: Arc::new(edit),
        };
        cluster.open(1, |options| options.initialize = true).await;
        assert!(cluster.member(1).writable(TEST_TIMEOUT).await);
        cluster.member(1).bootstrap(EPOCH, Command::add(1)).await.unwrap();
        for id in 2..=voters {
            cluster.join(id).await;
            until_true("it may be promoted", || {
                let peers = cluster.member(1).status().peers;
                peers.iter().any(|peer| {
                    peer.id == id && peer.last_response_ms.is_some() && peer.behind == Some(0)
                })
            })
            .await;
            cluster.member(cluster.leader().await).promote(id).await.unwrap();
        }
        cluster
    }

    /// Opens a member and adds it as a learner.
    pub async fn join(&self, id: u64) {
        self.open(id, |_| {}).await;
        let leader = self.leader().await;
        self.member(leader).learner_add(id, Self::address(id)).await.unwrap();
        until_true("the learner has caught up", || {
            self.member(id).head().seq == self.member(leader).head().seq
                && self.member(id).status().leader.is_some()
        })
        .await;
    }

    pub fn address(id: u64) -> String {
        format!("member-{id}:1")
    }

    pub fn ids(&self) -> Vec<u64> {
        self.wires.lock().unwrap().members.keys().copied().collect()
    }

    pub fn member(&self, id: u64) -> Counting {
        self.wires.lock().unwrap().members[&id].member.clone()
    }

    /// The options to open a member on its existing directory.
    pub async fn options(&self, id: u64) -> Options<Counter> {
        self.dirs.lock().unwrap().entry(id).or_insert_with(|| tempfile::tempdir().unwrap());
        let disk = TestDisk::open(&self.path(id)).await;
        self.faults.lock().unwrap().insert(id, disk.faults.clone());
        let mut options = single(disk);
        options.member = id;
        options.address = Self::address(id);
        options.initialize = false;
        options.limits = Limits {
            segment_bytes: 64 << 10,
            tail_bytes: 16 << 10,
            snapshot_events: 500,
            part_bytes: 300,
            ..options.limits
        };
        options.timing = Timing { heartbeat_ms: 60, election_min_ms: 200, election_max_ms: 400 };
        (self.edit)(&mut options);
        options
    }

    /// The faults of the disk that was last opened for a member.
    pub fn faults(&self, id: u64) -> Arc<Faults> {
        self.faults.lock().unwrap()[&id].clone()
    }

    /// A member's data directory.
    pub fn path(&self, id: u64) -> std::path::PathBuf {
        self.dirs.lock().unwrap()[&id].path().to_owned()
    }

    /// Opens a member.
    pub async fn open(&self, id: u64, edit: impl FnOnce(&mut Options<Counter>)) {
        let mut options = self.options(id).await;
        edit(&mut options);
        let (process, net) = (Process::default(), Net { me: id, wires: self.wires.clone() });
        let member = process.spawn(Counting::open(options, net)).await.unwrap().unwrap();
        self.wires.lock().unwrap().members.insert(id, Up { member, process });
    }

    pub async fn start(&self, id: u64) {
        self.open(id, |_| {}).await;
    }

    /// Kills a member's process immediately.
    pub async fn kill(&self, id: u64) {
        let up = self.wires.lock().unwrap().members.remove(&id).unwrap();
        up.process.kill().await;
    }

    /// Shuts a member down cleanly.
    pub async fn stop(&self, id: u64) {
        let up = self.wires.lock().unwrap().members.get(&id).cloned().unwrap();
        up.process.spawn(async move { up.member.shutdown().await }).await.unwrap();
        self.kill(id).await;
    }

    /// Partitions a member from all others.
    pub fn cut(&self, id: u64) {
        self.wires.lock().unwrap().cut.insert(id);
    }

    /// Limits connections to `rate` bytes per second from now on.
    pub fn slow(&self, rate: u64) {
        self.wires.lock().unwrap().rate = Some(rate);
    }

    pub fn heal(&self) {
        let mut wires = self.wires.lock().unwrap();
        wires.cut.clear();
        wires.blocked.clear();
    }

    /// Blocks and drops the connections from `from` to `to`. The reverse direction still works.
    pub fn block(&self, from: u64, to: u64) {
        self.wires.lock().unwrap().blocked.insert((from, to));
    }

    /// Partitions this member as soon as leadership is transferred to it.
    pub fn fail_on_transfer(&self, id: u64) {
        self.wires.lock().unwrap().fail_on_transfer = Some(id);
    }

    pub fn is_partitioned(&self, id: u64) -> bool {
        self.wires.lock().unwrap().cut.contains(&id)
    }

    /// The leader, according to a member that is not partitioned.
    pub async fn leader(&self) -> u64 {
        let mut leader = None;
        until_true("a leader is elected", || {
            let ids =
                self.ids().into_iter().filter(|id| !self.wires.lock().unwrap().cut.contains(id));
            leader = ids.into_iter().find(|id| self.member(*id).status().writable);
            leader.is_some()
        })
        .await;
        leader.unwrap()
    }

    /// The voters, according to one member.
    pub fn voters(&self, id: u64) -> Vec<u64> {
        self.member(id).head().members.voters.iter().flatten().copied().collect()
    }

    /// Writes an addition through a member. Waits for a leader; any other error fails the test.
    pub async fn write(&self, id: u64, by: u64) {
        self.submit(id, Command::add(by)).await;
    }

    /// Like [`Self::write`], for any command.
    pub async fn submit(&self, id: u64, command: Command) {
        let member = self.member(id);
        until("a leader takes the command", async || match member.write(command.clone()).await {
            Ok(_) => Ok(()),
            Err(WriteError::NoLeader) => Err(format!("{:?}", member.status())),
            Err(error) => panic!("{error}: {:?}", member.status()),
        })
        .await;
    }

    /// The sum in the leader's state.
    pub fn sum(&self) -> u64 {
        self.ids().into_iter().map(|id| self.member(id).head().state.sum).max().unwrap()
    }

    /// Waits until all members have the same state.
    pub async fn wait_for_same_state(&self) {
        until_true("all members are the same", || {
            let heads: Vec<_> = self.ids().into_iter().map(|id| self.member(id).head()).collect();
            let leads = self.ids().into_iter().any(|id| self.member(id).status().writable);
            leads
                && heads
                    .iter()
                    .all(|head| head.seq == heads[0].seq && head.members == heads[0].members)
        })
        .await;
        let digests: BTreeSet<_> =
            self.ids().into_iter().map(|id| self.member(id).head().digest::<Counter>()).collect();
        assert_eq!(digests.len(), 1);
    }
}
