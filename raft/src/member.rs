//! The handle of a member: opens a folder, takes commands, reads history, stops in order.

use crate::attest::Attested;
use crate::base_snapshot::{self, Base};
use crate::disk::{Lane, on_disk};
use crate::error::{HistoryError, MemberError, OpenError, SnapshotError, VerifyError, WriteError};
use crate::fault_injection::planted;
use crate::head::Head;
use crate::history_pins::Reading;
use crate::member_state::{MemberState, StartState};
use crate::options::{Options, Timing};
use crate::peer::codec::Change;
use crate::peer::limits::Known;
use crate::peer::network::Network;
use crate::peer::peers::Peers;
use crate::peer::snapshot_transfer::Incoming;
use crate::pipeline::Answer;
use crate::proofs::{self, Proof};
use crate::reading::{EntryFrame, Item};
use crate::recovery::{self, recover};
use crate::replica::{Raft, Replica};
use crate::running_member::{RunningMember, TaskContext};
use crate::server::serve;
use crate::status::{PeerStatus, Role, Stats, Status};
use crate::store::log::Log;
use crate::store::snapshot::LatestSnapshot;
use crate::sync::lock;
use crate::transport::{Pipe, Transport};
use crate::types::{Cfg, index};
use crate::verify::{self, VerifyReport};
use crate::{attest, backfill, fork, maintenance, membership, retain, step_down, upgrade};
use bytes::Bytes;
use cvlan_core::id::{Checkpoint, Epoch, Seq};
use cvlan_core::log::merkle::Hash;
use cvlan_core::machine::Machine;
use openraft::async_runtime::{OneshotSender, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, BasicNode, Config, RaftMetrics, ServerState, SnapshotPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Raft purges so many entries at once, at least.
const PURGE_BATCH: u64 = 10_000;

/// A stop waits so long for Raft, and for what still uses the log.
const STOP_LIMIT: Duration = Duration::from_secs(5);

/// A leader that stops waits so long for the next one.
const HAND_OVER_LIMIT: Duration = Duration::from_secs(1);

/// A linearizable read waits so long until what it must see is applied here.
const APPLY_LIMIT: Duration = Duration::from_secs(5);

/// How much longer a backup rests than it reads, and at most between two pages.
const BACKUP_REST: u64 = 4;
const BACKUP_REST_MAX: Duration = Duration::from_millis(100);

/// A member of the cluster; cheap to clone.
pub struct Member<M: Machine, RT: AsyncRuntime>(Arc<RunningMember<M, RT>>);

impl<M: Machine, RT: AsyncRuntime> Clone for Member<M, RT> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: Machine, RT: AsyncRuntime> Member<M, RT> {
    /// Recovers the state, starts Raft, the sequencer and the housekeeping.
    pub async fn open<T: Transport<RT>>(
        options: Options<M>,
        transport: T,
    ) -> Result<Self, OpenError> {
        let stats = Arc::new(Stats::default());
        let limits = options.limits.sane();
        let from = recovery::From {
            member: options.member,
            disk: options.disk.clone(),
            clock: options.clock.clone(),
            stats: stats.clone(),
            limits: limits.clone(),
            faults: options.faults,
            whole: false,
        };
        let recovered =
            on_disk::<RT, _>(&options.disk, Lane::Log, move |files| recover::<M>(files, from))
                .await;
        let recovered = recovered.map_err(OpenError::io("recovering"))??;
        let shared = MemberState::new(StartState {
            member: options.member,
            limits,
            disk: options.disk,
            clock: options.clock,
            wal: recovered.wal,
            stats,
            observers: options.observers,
            place: recovered.replay.place,
            head: recovered.replay.head,
            kept: recovered.kept,
            grown: recovered.grown,
            history_from: recovered.history_from,
            faults: options.faults,
        });
        let weak = Arc::downgrade(&shared);
        let epoch =
            Arc::new(move || weak.upgrade().map(|shared| shared.head().epoch).unwrap_or_default());
        let known = Known::of::<M>(&shared.limits);
        let peers = Peers::new(options.member, transport, shared.clock.clone(), epoch, known);
        let raft = start(&shared, options.timing, &peers).await?;
        lead(&shared, &raft, options.initialize.then_some(options.address)).await?;
        if raft.voter_ids().all(|id| id == shared.member) {
            // There is no other clock to compare with.
            shared.voters_clock.compare(Vec::new(), 1, true);
        }
        let shares =
            TaskContext { shared: shared.clone(), raft: raft.clone(), peers: peers.clone() };
        let _sequencer = Cfg::<RT>::spawn(crate::sequencer::run(shared.clone()));
        let _proposer = Cfg::<RT>::spawn(crate::proposer::run(shared.clone(), raft.clone()));
        let _forward = Cfg::<RT>::spawn(crate::forward::run(shares.clone()));
        let _confirm = Cfg::<RT>::spawn(crate::read_index::run(shares.clone()));
        let _ping = Cfg::<RT>::spawn(crate::ping::run(shares.clone()));
        let _watch = Cfg::<RT>::spawn(maintenance::watch(shares.clone()));
        let _backfill = Cfg::<RT>::spawn(backfill::run(shares.clone()));
        if !planted(shared.faults.passive_fork_checks) {
            let _fork = Cfg::<RT>::spawn(fork::watch(shares.clone()));
        }
        let _housekeeping = Cfg::<RT>::spawn(maintenance::keep(shares));
        let every = Duration::from_millis(shared.limits.checkpoint_ms);
        let inner = Arc::new(RunningMember {
            shared,
            raft,
            peers,
            incoming: Incoming::default(),
            changing: false.into(),
            level_wanted: false.into(),
        });
        if !every.is_zero() {
            let _attest = Cfg::<RT>::spawn(attest::keep(Arc::downgrade(&inner), every));
        }
        let _upgrade = Cfg::<RT>::spawn(upgrade::keep(Arc::downgrade(&inner)));
        let _retain = Cfg::<RT>::spawn(retain::keep(Arc::downgrade(&inner)));
        let _relief = Cfg::<RT>::spawn(step_down::keep(Arc::downgrade(&inner)));
        Ok(Self(inner))
    }

    /// Makes the connections to other members anew before they are next used: this one proves more
    /// than it did.
    pub fn connections_renew(&self) {
        self.0.peers.renew();
    }

    /// Serves one connection from another member, until it is lost or this one stops. `from`: the
    /// member that its certificate names; a hello in another's name is refused. `votes`: the
    /// certificate proves that it may vote and lead; entries, votes and snapshots are taken from
    /// such a member only.
    pub async fn accept(&self, from: Option<u64>, votes: bool, pipe: Pipe<RT>) {
        serve(&self.0, from, votes, pipe).await;
    }

    /// This member votes, by the membership that is applied here.
    pub fn votes(&self) -> bool {
        self.head().members.voters.iter().any(|set| set.contains(&self.0.shared.member))
    }

    /// Carries out a command, once it is durable on a majority; asked of any member, decided by the
    /// leader. What is applied here may be behind [`Answer::checkpoint`].
    pub fn write(
        &self,
        command: M::Command,
    ) -> impl Future<Output = Result<Answer<M>, WriteError<M::Rejection>>> + Send {
        self.0.decide(Box::new(command), None)
    }

    /// The first command of a log; its entry brings the epoch.
    pub async fn bootstrap(
        &self,
        epoch: Epoch,
        command: M::Command,
    ) -> Result<Answer<M>, WriteError<M::Rejection>> {
        self.0.decide(Box::new(command), Some(epoch)).await
    }

    /// The head as applied here.
    pub fn head(&self) -> Arc<Head<M::State>> {
        self.0.shared.head()
    }

    /// True once the log has its first entry.
    pub fn is_bootstrapped(&self) -> bool {
        self.head().seq.0 > 0
    }

    /// Waits until this member's term is open for commands; false after `limit`.
    pub async fn writable(&self, limit: Duration) -> bool {
        let wait = async {
            while !self.0.shared.pipeline.writable() {
                Cfg::<RT>::sleep(Duration::from_millis(1)).await;
            }
        };
        Cfg::<RT>::timeout(limit, wait).await.is_ok()
    }

    /// True where this member leads and its term is open for commands: what it has applied is the
    /// newest there is.
    pub fn leads(&self) -> bool {
        self.0.shared.pipeline.writable()
    }

    /// True while the older version may come back: the log is not yet at the level of features that this version knows.
    pub fn level_is_held(&self) -> bool {
        let (shared, known) = (&self.0.shared, self.0.shared.limits.known_level::<M>());
        self.0.is_alone() && shared.head().feature_level < known
    }

    /// Ends that: a new kind of event is needed. True once the log has the level.
    pub async fn level_raise(&self, limit: Duration) -> bool {
        self.0.level_wanted.store(true, Relaxed);
        let wait = async {
            while self.level_is_held() {
                Cfg::<RT>::sleep(Duration::from_millis(20)).await;
            }
        };
        Cfg::<RT>::timeout(limit, wait).await.is_ok()
    }

    /// Opens a checkpoint, digests the state there, and attests it in the log. Any member can be
    /// asked; the leader does it.
    pub async fn checkpoint(&self) -> Result<Attested, WriteError<M::Rejection>> {
        attest::checkpoint(&self.0).await
    }

    /// Attests a checkpoint that a command has opened here, where this member leads.
    pub async fn attest(&self, opened: Checkpoint) -> Result<Attested, WriteError<M::Rejection>> {
        attest::attest(&self.0, opened).await
    }

    /// At most `limit` events from `from` on, with their bytes; fewer where a page's bytes are
    /// full.
    pub async fn history(
        &self,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<(Seq, Bytes)>, HistoryError> {
        crate::reading::events(&self.0.shared, from, limit).await
    }

    /// At most `limit` entries, the first one the one that holds event `from`; fewer where a page's
    /// bytes are full.
    pub async fn entries_from(
        &self,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<EntryFrame>, HistoryError> {
        crate::reading::frames(&self.0.shared, from, limit).await
    }

    /// A page of a backup: everything in the log from event `from` on, at most `limit` entries, the
    /// last one with events. A page with many bytes has fewer entries. It rests several times as
    /// long as it reads, so that writers do not notice.
    pub async fn backup_from(&self, from: Seq, limit: usize) -> Result<Vec<Item>, HistoryError> {
        let clock = &self.0.shared.clock;
        let begin = clock.monotonic_us();
        let items = crate::reading::items(&self.0.shared, from, limit).await?;
        let took = clock.monotonic_us().saturating_sub(begin);
        Cfg::<RT>::sleep(Duration::from_micros(took * BACKUP_REST).min(BACKUP_REST_MAX)).await;
        Ok(items)
    }

    /// The state that a backup begins with, where history does not begin with the first event.
    pub async fn backup_base(&self) -> Result<Option<Base>, HistoryError> {
        let shared = &self.0.shared;
        Ok(base_snapshot::find(shared, shared.wal.oldest()).await?.map(Base::from))
    }

    /// Holds history from event `from` on, whatever need not be kept any longer; [`u64::MAX`]:
    /// holds nothing.
    pub fn history_hold(&self, from: Seq) {
        self.0.shared.history_held.store(from.0, Relaxed);
    }

    /// Begins to read history from event `from` on. The events that are here when this returns stay
    /// until the result is dropped, or is told that they were read.
    pub fn history_reading(&self, from: Seq) -> Reading {
        self.0.shared.readers.begin(from)
    }

    /// True where no other member that answers has history from before where it begins here.
    pub fn history_sought(&self) -> bool {
        self.0.shared.no_older_history.load(Relaxed)
    }

    /// The last event at or before a time (ms since 1970, UTC); 0 where there is none.
    pub async fn seq_at_time(&self, time_ms: u64) -> Result<Seq, HistoryError> {
        crate::reading::seq_at_time(&self.0.shared, time_ms).await
    }

    /// Proves of the tree of the first `size` events, which are applied here: its root, that
    /// `event` is in it, that it continues that of the first `old`. The first time, and after a
    /// restart, history is read for it.
    pub async fn prove(
        &self,
        size: Seq,
        event: Option<Seq>,
        old: Option<Seq>,
    ) -> Result<Proof, HistoryError> {
        proofs::prove(&self.0.shared, size, event, old).await
    }

    /// The hashes of a tile of the tree, as C2SP tlog-tiles has them: `width` of them, from the
    /// left; `None` where the tree has no such tile yet. The first time, and after a restart,
    /// history is read for it.
    pub async fn tile(
        &self,
        level: u32,
        index: u64,
        width: u32,
    ) -> Result<Option<Vec<Hash>>, HistoryError> {
        proofs::tile(&self.0.shared, level, index, width).await
    }

    /// The roots of subtrees, with their levels, that stand for the events up to `to`, none across
    /// a size of `since`.
    pub async fn hide(&self, to: Seq, since: Vec<Seq>) -> Result<Vec<(u32, Hash)>, HistoryError> {
        proofs::hide(&self.0.shared, to, since).await
    }

    /// Replays the log from its first event, or from the state that history begins with, up to
    /// event `to`, or to what is applied now.
    pub async fn log_verify(&self, to: Option<Seq>) -> Result<VerifyReport, VerifyError> {
        verify::live(&self.0.shared, to).await
    }

    /// Makes a snapshot of at least what is applied now, unless there is one; an error where only
    /// memory has it. Of nothing there is none: beside an empty log it would say that the log is
    /// gone, the next time that the folder is opened.
    pub async fn snapshot(&self) -> Result<(), SnapshotError> {
        let shared = &self.0.shared;
        let wanted = lock(&shared.place).last;
        if wanted.is_none() {
            return Ok(());
        }
        let made = || {
            let kept = lock(&shared.kept);
            kept.as_ref().filter(|kept| kept.meta.last_log_id >= wanted).map(|kept| kept.written)
        };
        let written = loop {
            if let Some(written) = made() {
                break written;
            }
            // Dropped by Raft where one is being made already.
            self.0.raft.trigger().snapshot().await.map_err(|_| SnapshotError::Stopped)?;
            Cfg::<RT>::sleep(Duration::from_millis(10)).await;
        };
        let why = || {
            lock(&shared.stats.snapshot_error)
                .clone()
                .unwrap_or_else(|| "it is older than the log".into())
        };
        if written { Ok(()) } else { Err(SnapshotError::NotWritten(why())) }
    }

    /// Waits until everything that was acknowledged before, anywhere in the cluster, is applied
    /// here.
    pub async fn linearize(&self) -> Result<(), MemberError> {
        let RunningMember { shared, raft, .. } = &*self.0;
        if planted(shared.faults.stale_read) {
            return Ok(());
        }
        // The leader's read index refers to another history.
        if shared.forked() {
            return Err(MemberError::NoLeader);
        }
        let until_us = shared.clock.monotonic_us() + shared.limits.leader_wait_ms * 1000;
        let index = loop {
            if let Ok(index) = shared.confirm.read().await {
                break index;
            }
            if shared.pipeline.is_stopped() {
                return Err(MemberError::Stopped);
            }
            if shared.removed() {
                return Err(MemberError::Removed);
            }
            if shared.clock.monotonic_us() > until_us {
                return Err(MemberError::NoLeader);
            }
            Cfg::<RT>::sleep(crate::peer::limits::RETRY_PAUSE).await;
        };
        let applied =
            raft.wait(Some(APPLY_LIMIT)).applied_index_at_least(Some(index), "linearize").await;
        applied.map(drop).map_err(|_| match shared.pipeline.is_stopped() {
            true => MemberError::Stopped,
            false => MemberError::TimedOut,
        })
    }

    /// The state in which a request looks up names: it has everything that was acknowledged before
    /// the call. A leader that was cut off would otherwise find the former owner of a name.
    pub async fn confirmed_head(&self) -> Result<Arc<Head<M::State>>, MemberError> {
        self.linearize().await?;
        Ok(self.head())
    }

    /// Takes a member in that has no vote yet, or changes a member's address.
    pub async fn learner_add(&self, id: u64, address: String) -> Result<(), MemberError> {
        membership::ask(&self.0, Change::Learner { id, address }).await.map(drop)
    }

    /// Checks whether a member could be given a vote now.
    pub async fn promotable(&self, id: u64) -> Result<(), MemberError> {
        membership::ask(&self.0, Change::Promotable { id }).await.map(drop)
    }

    /// Gives a member a vote, once it has caught up.
    pub async fn promote(&self, id: u64) -> Result<(), MemberError> {
        membership::ask(&self.0, Change::Promote { id }).await.map(drop)
    }

    /// Removes a member for good, the leader too: it hands over first.
    pub async fn member_remove(&self, id: u64) -> Result<(), MemberError> {
        membership::ask(&self.0, Change::Remove { id }).await.map(drop)
    }

    /// Hands the leadership to a voter, or to the most caught-up one; returns who leads then.
    pub async fn transfer(&self, to: Option<u64>) -> Result<u64, MemberError> {
        membership::ask(&self.0, Change::Transfer { to }).await
    }

    /// A summary, as of now.
    pub fn status(&self) -> Status {
        let shared = &self.0.shared;
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (log_bytes, segments) = shared.wal.size();
        let (queue, in_flight) = shared.pipeline.load();
        let about = |kept: &LatestSnapshot<M::State>| {
            (index(&kept.meta.last_log_id), kept.head.seq.0, kept.made_us)
        };
        let kept = lock(&shared.kept).as_ref().map(about);
        // Before the summary, which holds the same lock.
        let behind = shared.behind();
        let now_us = shared.clock.monotonic_us();
        let stopped = metrics.running_state.as_ref().err().map(ToString::to_string);
        let index = |id| index(id).unwrap_or_default();
        Status {
            role: match metrics.state {
                _ if stopped.is_some() => Role::Stopped,
                ServerState::Leader => Role::Leader,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Learner => Role::Learner,
                ServerState::Shutdown => Role::Stopped,
            },
            member: shared.member,
            term: metrics.current_term,
            leader: metrics.current_leader,
            led_ms: shared.led_ms(),
            removed: shared.removed(),
            history_from: shared.history_from().0,
            feature_level: shared.head().feature_level,
            known_level: shared.limits.known_level::<M>(),
            peers: self.peers(&metrics),
            writable: shared.pipeline.writable(),
            clock_offset_ms: shared.voters_clock.offset_ms(),
            last_index: metrics.last_log_index.unwrap_or_default(),
            committed_index: index(&shared.wal.marks().committed),
            applied_index: index(&lock(&shared.place).last),
            behind,
            regressed: shared.regressed(),
            forked: shared.forked(),
            lost_events: *lock(&shared.lost_events),
            purged_index: index(&metrics.purged),
            log_bytes,
            segments,
            snapshot_index: kept.map(|(last, ..)| last.unwrap_or_default()),
            snapshot_seq: kept.map(|(_, seq, _)| seq),
            snapshot_age_ms: kept
                .and_then(|(.., made_us)| made_us)
                .map(|made| now_us.saturating_sub(made) / 1000),
            snapshot_error: lock(&shared.stats.snapshot_error).clone(),
            queue,
            in_flight,
            disk_full: shared.wal.full(),
            disk_stalled: shared.wal.stalled(),
            diverged: shared.digests.diverged().map(|seq| seq.0),
            fatal: shared.fatal().or(shared.wal.closed()).or(stopped),
            sync_us: shared.stats.sync_us.counts(),
            sync_bytes: shared.stats.sync_bytes.counts(),
            entry_events: shared.stats.entry_events.counts(),
            commit_us: shared.stats.commit_us.counts(),
            entries: shared.stats.entries.load(Relaxed),
            commands: shared.stats.commands.load(Relaxed),
            skipped: shared.stats.skipped.load(Relaxed),
            not_allowed: shared.stats.not_allowed.load(Relaxed),
        }
    }

    fn peers(&self, metrics: &RaftMetrics<Cfg<RT>>) -> Vec<PeerStatus> {
        let RunningMember { shared, peers, .. } = &*self.0;
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let last = metrics.last_log_index.map_or(0, |last| last + 1);
        let status = |(id, node): (&u64, &BasicNode)| {
            let link = peers.known(*id);
            let heard = link.as_ref().map(|link| link.heard.clone());
            let replication = metrics.replication.as_ref();
            let matched =
                replication.map(|matched| matched.get(id).copied().flatten().map(|id| id.index));
            PeerStatus {
                id: *id,
                address: node.addr.clone(),
                voter: voters.contains(id),
                heard_ms: heard.as_ref().and_then(|heard| heard.ago_ms(&*shared.clock)),
                answered_ms: heard.as_ref().and_then(|heard| heard.answered_ms(&*shared.clock)),
                skew_ms: heard.and_then(|heard| heard.skew_ms()),
                matched: matched.flatten(),
                behind: matched.map(|matched| last.saturating_sub(matched.map_or(0, |at| at + 1))),
                lost_events: link.as_ref().and_then(|link| *lock(&link.lost_events)),
                regressed: replication.is_some()
                    && link.is_some_and(|link| link.acknowledged.regressed()),
            }
        };
        membership.nodes().filter(|(id, _)| **id != shared.member).map(status).collect()
    }

    /// Stops: a leader hands over to another voter if it can, commands that wait are answered as
    /// stopped, the log is synced and closed. Afterwards the folder is free, whoever still has a
    /// handle, unless the disk does not answer.
    pub async fn shutdown(&self) {
        let RunningMember { shared, raft, peers, .. } = &*self.0;
        if membership::can_hand_over(&self.0)
            && let Err(error) = membership::hand_over(&self.0, None, HAND_OVER_LIMIT).await
        {
            tracing::warn!(%error, "nobody took over");
        }
        shared.stop();
        peers.close();
        // Where the disk is full or stalled, Raft may wait for it.
        shared.wal.give_up();
        let _ = Cfg::<RT>::timeout(STOP_LIMIT, raft.shutdown()).await;
        let (tx, rx) = Cfg::<RT>::oneshot();
        shared.wal.close(Box::new(move |result| {
            let _ = tx.send(result);
        }));
        let wait = async {
            let _ = rx.await;
            while Arc::strong_count(&shared.wal) > 1 || Arc::strong_count(shared) > 1 {
                Cfg::<RT>::sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = Cfg::<RT>::timeout(STOP_LIMIT, wait).await;
        shared.wal.let_go();
        let (tx, rx) = Cfg::<RT>::oneshot();
        shared.disk.close(Box::new(move || {
            let _ = tx.send(());
        }));
        if Cfg::<RT>::timeout(STOP_LIMIT, rx).await.is_err() {
            tracing::warn!("the disk does not answer: the data folder stays locked until it does");
        }
    }
}

/// Starts Raft on what was recovered.
async fn start<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    timing: Timing,
    peers: &Arc<Peers<RT>>,
) -> Result<Raft<M, RT>, OpenError> {
    let config = Config {
        cluster_name: "cvlan".into(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: timing.election_min_ms,
        election_timeout_max: timing.election_max_ms,
        enable_pre_vote: Some(true),
        // A leader that crashed may have lost entries that it had sent: it must not lead again
        // without an election.
        enable_leader_restore: Some(planted(shared.faults.leader_restore)),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: shared.limits.purge_behind,
        purge_batch_size: PURGE_BATCH.min(shared.limits.purge_behind.max(1)),
        ..Config::default()
    };
    let config = config.validate().map_err(|error| OpenError::Raft(error.to_string()))?;
    let replica = Replica { shared: shared.clone() };
    let (disk, packed, part_bytes) =
        (shared.disk.clone(), Arc::default(), shared.limits.part_bytes);
    let network =
        Network::<M, RT> { peers: peers.clone(), disk, packed, part_bytes, _machine: PhantomData };
    let log = Log::<RT>(shared.wal.clone(), PhantomData);
    let raft = openraft::Raft::new(shared.member, Arc::new(config), network, log, replica).await;
    raft.map_err(|error| OpenError::Raft(error.to_string()))
}

/// Makes this member, at `address`, the only voter of a new log; the only voter of an old one need
/// not wait for a silent leader.
async fn lead<M: Machine, RT: AsyncRuntime>(
    shared: &Arc<MemberState<M, RT>>,
    raft: &Raft<M, RT>,
    address: Option<String>,
) -> Result<(), OpenError> {
    let failed = |error: &dyn ToString| OpenError::Raft(error.to_string());
    if !raft.is_initialized().await.map_err(|error| failed(&error))? {
        let Some(address) = address else { return Ok(()) };
        let members = BTreeMap::from([(shared.member, BasicNode::new(address))]);
        return raft.initialize(members).await.map_err(|error| failed(&error));
    }
    if raft.voter_ids().eq([shared.member]) {
        raft.trigger().elect(false).await.map_err(|error| failed(&error))?;
    }
    Ok(())
}
