//! The public handle of a cluster member: opens a data directory, accepts commands, reads history
//! and shuts down cleanly.

use crate::attest::Attested;
use crate::base_snapshot::{self, BaseSnapshot};
use crate::disk::{Lane, on_disk};
use crate::error::{
    HistoryError, MemberError, OpenError, PastError, SnapshotError, VerifyError, WriteError,
};
use crate::fault_injection::is_injected;
use crate::head::Head;
use crate::history_pins::HistoryPin;
use crate::member_state::{MemberState, StartState};
use crate::options::{Options, Timing};
use crate::peer::codec::Change;
use crate::peer::limits::Capabilities;
use crate::peer::network::Network;
use crate::peer::peers::Peers;
use crate::peer::snapshot_transfer::IncomingSnapshot;
use crate::pipeline::CommandResponse;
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
use crate::{attest, backfill, fork, maintenance, membership, retention, step_down, upgrade};
use crate::{past_state, past_time};
use bytes::Bytes;
use cvlan_base::id::{Checkpoint, Epoch, Seq};
use cvlan_base::log::merkle::Hash;
use cvlan_base::machine::StateMachine;
use openraft::async_runtime::{OneshotSender, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use openraft::{AsyncRuntime, BasicNode, Config, RaftMetrics, ServerState, SnapshotPolicy};
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// Minimum number of entries that Raft purges at once.
const PURGE_BATCH: u64 = 10_000;

/// How long a shutdown waits for Raft, and for remaining users of the log.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a stopping leader waits for its successor.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a linearizable read waits for its read index to be applied locally.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// A backup pauses for this multiple of its read time between pages, up to the maximum.
const BACKUP_PAUSE_FACTOR: u64 = 4;
const BACKUP_PAUSE_MAX: Duration = Duration::from_millis(100);

/// A member of the cluster; cheap to clone.
pub struct Member<M: StateMachine, RT: AsyncRuntime>(Arc<RunningMember<M, RT>>);

impl<M: StateMachine, RT: AsyncRuntime> Clone for Member<M, RT> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M: StateMachine, RT: AsyncRuntime> Member<M, RT> {
    /// Recovers the state, then starts Raft, the sequencer and the background tasks.
    pub async fn open<T: Transport<RT>>(
        options: Options<M>,
        transport: T,
    ) -> Result<Self, OpenError> {
        let stats = Arc::new(Stats::default());
        let limits = options.limits.clamped();
        let from = recovery::RecoveryParams {
            member: options.member,
            disk: options.disk.clone(),
            clock: options.clock.clone(),
            stats: stats.clone(),
            limits: limits.clone(),
            faults: options.faults,
            include_uncommitted: false,
        };
        let recovered =
            on_disk::<RT, _>(&options.disk, Lane::Log, move |files| recover::<M>(files, from))
                .await;
        let recovered = recovered.map_err(OpenError::io("recovering"))??;
        recovered.repair::<RT>().await?;
        let shared = MemberState::new(StartState {
            member: options.member,
            limits,
            disk: options.disk,
            clock: options.clock,
            wal: recovered.wal,
            stats,
            observers: options.observers,
            position: recovered.replay.position,
            head: recovered.replay.head,
            latest_snapshot: recovered.latest_snapshot,
            growth: recovered.log_growth,
            history_from: recovered.history_from,
            faults: options.faults,
        });
        let weak = Arc::downgrade(&shared);
        let epoch =
            Arc::new(move || weak.upgrade().map(|shared| shared.head().epoch).unwrap_or_default());
        let known = Capabilities::of::<M>(&shared.limits);
        let peers = Peers::new(options.member, transport, shared.clock.clone(), epoch, known);
        let raft = start(&shared, options.timing, &peers).await?;
        await_start(&raft, shared.member, options.initialize.then_some(options.address)).await?;
        if raft.voter_ids().all(|id| id == shared.member) {
            // There is no other clock to compare with.
            shared.voters_clock.compare(Vec::new(), 1, true);
        }
        let task_context =
            TaskContext { shared: shared.clone(), raft: raft.clone(), peers: peers.clone() };
        let _sequencer = Cfg::<RT>::spawn(crate::sequencer::run(shared.clone()));
        let _proposer = Cfg::<RT>::spawn(crate::proposer::run(shared.clone(), raft.clone()));
        let _forward = Cfg::<RT>::spawn(crate::forward::run(task_context.clone()));
        let _confirm = Cfg::<RT>::spawn(crate::read_index::run(task_context.clone()));
        let _ping = Cfg::<RT>::spawn(crate::ping::run(task_context.clone()));
        let _watch = Cfg::<RT>::spawn(maintenance::watch(task_context.clone()));
        let _backfill = Cfg::<RT>::spawn(backfill::run(task_context.clone()));
        if !is_injected(shared.faults.passive_fork_checks) {
            let _fork = Cfg::<RT>::spawn(fork::watch(task_context.clone()));
        }
        let _housekeeping = Cfg::<RT>::spawn(maintenance::run_housekeeping(task_context));
        let checkpoint_interval = Duration::from_millis(shared.limits.checkpoint_ms);
        let inner = Arc::new(RunningMember {
            shared,
            raft,
            peers,
            incoming: IncomingSnapshot::default(),
            changing: false.into(),
            level_wanted: false.into(),
        });
        if !checkpoint_interval.is_zero() {
            let _attest = Cfg::<RT>::spawn(attest::run_periodic_checkpoints(
                Arc::downgrade(&inner),
                checkpoint_interval,
            ));
        }
        let _upgrade = Cfg::<RT>::spawn(upgrade::run_level_upgrade(Arc::downgrade(&inner)));
        let _retain = Cfg::<RT>::spawn(retention::run_retention(Arc::downgrade(&inner)));
        let _step_down = Cfg::<RT>::spawn(step_down::run(Arc::downgrade(&inner)));
        Ok(Self(inner))
    }

    /// Reconnects to the other members on next use, because this member's certificate now grants
    /// more.
    pub fn connections_renew(&self) {
        self.0.peers.reconnect_all();
    }

    /// Serves one connection from another member until it is lost or this member stops. `from` is
    /// the member in the peer's certificate; a hello with another id is rejected. `votes` is true
    /// if the certificate allows voting and leading; entries, votes and snapshots are accepted only
    /// from such a peer.
    pub async fn accept(&self, from: Option<u64>, votes: bool, pipe: Pipe<RT>) {
        serve(&self.0, from, votes, pipe).await;
    }

    /// Returns true if this member is a voter in the locally applied membership.
    pub fn votes(&self) -> bool {
        self.head().members.voters.iter().any(|set| set.contains(&self.0.shared.member))
    }

    /// Executes a command and returns once it is durable on a quorum. Any member accepts it; the
    /// leader decides it. The local state may still be behind [`CommandResponse::checkpoint`].
    pub fn write(
        &self,
        command: M::Command,
    ) -> impl Future<Output = Result<CommandResponse<M>, WriteError<M::Rejection>>> + Send {
        self.0.decide(Box::new(command), None)
    }

    /// Executes the first command of a log. Its entry sets the epoch.
    pub async fn bootstrap(
        &self,
        epoch: Epoch,
        command: M::Command,
    ) -> Result<CommandResponse<M>, WriteError<M::Rejection>> {
        self.0.decide(Box::new(command), Some(epoch)).await
    }

    /// The locally applied head.
    pub fn head(&self) -> Arc<Head<M::State>> {
        self.0.shared.head()
    }

    /// Returns true once the log has its first entry.
    pub fn is_bootstrapped(&self) -> bool {
        self.head().seq.0 > 0
    }

    /// Waits until this member is the leader and accepts commands. Returns false after `limit`.
    pub async fn writable(&self, limit: Duration) -> bool {
        let wait = async {
            while !self.0.shared.pipeline.writable() {
                Cfg::<RT>::sleep(Duration::from_millis(1)).await;
            }
        };
        Cfg::<RT>::timeout(limit, wait).await.is_ok()
    }

    /// Returns true if this member is the leader and accepts commands, so its applied state is the
    /// newest.
    pub fn is_leader(&self) -> bool {
        self.0.shared.pipeline.writable()
    }

    /// Returns true while a rollback to the older version is possible, because the log is below
    /// this version's feature level.
    pub fn level_is_held(&self) -> bool {
        let (shared, known) = (&self.0.shared, self.0.shared.limits.known_level::<M>());
        self.0.is_alone() && shared.head().feature_level < known
    }

    /// Raises the feature level now, because a new kind of event is needed. Returns true once the
    /// log has the level.
    pub async fn level_raise(&self, limit: Duration) -> bool {
        self.0.level_wanted.store(true, Relaxed);
        let wait = async {
            while self.level_is_held() {
                Cfg::<RT>::sleep(Duration::from_millis(20)).await;
            }
        };
        Cfg::<RT>::timeout(limit, wait).await.is_ok()
    }

    /// Opens a checkpoint, digests the state at it, and attests it in the log. Any member forwards
    /// this to the leader.
    pub async fn checkpoint(&self) -> Result<Attested, WriteError<M::Rejection>> {
        attest::checkpoint(&self.0).await
    }

    /// Attests a checkpoint that a command has opened. This member must be the leader.
    pub async fn attest(&self, opened: Checkpoint) -> Result<Attested, WriteError<M::Rejection>> {
        attest::attest(&self.0, opened).await
    }

    /// Reads at most `limit` encoded events starting at `from`; fewer if the page's byte limit is
    /// reached.
    pub async fn history(
        &self,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<(Seq, Bytes)>, HistoryError> {
        crate::reading::events(&self.0.shared, from, limit).await
    }

    /// Reads at most `limit` entries, starting with the one that contains event `from`; fewer if
    /// the page's byte limit is reached.
    pub async fn entries_from(
        &self,
        from: Seq,
        limit: usize,
    ) -> Result<Vec<EntryFrame>, HistoryError> {
        crate::reading::frames(&self.0.shared, from, limit).await
    }

    /// Makes a leader take its next command's time from the wall clock. It otherwise follows a correction only slowly.
    pub fn confirm_clock(&self) {
        self.0.shared.voters_clock.is_confirmed.store(true, Relaxed);
    }

    /// Reads one page of a backup: at most `limit` entries starting at event `from`, ending with
    /// one that has events. The byte limit may shorten it. Pauses for several times the read time,
    /// so that writers are unaffected.
    pub async fn backup_from(&self, from: Seq, limit: usize) -> Result<Vec<Item>, HistoryError> {
        let clock = &self.0.shared.clock;
        let begin = clock.monotonic_us();
        let items = crate::reading::items(&self.0.shared, from, limit).await?;
        let elapsed = clock.monotonic_us().saturating_sub(begin);
        Cfg::<RT>::sleep(
            Duration::from_micros(elapsed * BACKUP_PAUSE_FACTOR).min(BACKUP_PAUSE_MAX),
        )
        .await;
        Ok(items)
    }

    /// The base state of a backup, if history does not start at the first event.
    pub async fn backup_base(&self) -> Result<Option<BaseSnapshot>, HistoryError> {
        let shared = &self.0.shared;
        Ok(base_snapshot::find(shared, shared.wal.oldest()).await?.map(BaseSnapshot::from))
    }

    /// Pins history from event `from` on, regardless of retention. [`u64::MAX`] pins nothing.
    pub fn history_hold(&self, from: Seq) {
        self.0.shared.history_held.store(from.0, Relaxed);
    }

    /// Pins history from event `from` on for a reader. Events present on return are kept until the
    /// pin is dropped or advanced.
    pub fn pin_history(&self, from: Seq) -> HistoryPin {
        self.0.shared.readers.pin(from)
    }

    /// Returns true if no responding member has history older than the local history.
    pub fn has_no_older_history(&self) -> bool {
        self.0.shared.no_older_history.load(Relaxed)
    }

    /// The last event at or before a time (ms since 1970, UTC); 0 if there is none.
    pub async fn seq_at_time(&self, time_ms: u64) -> Result<Seq, HistoryError> {
        crate::reading::seq_at_time(&self.0.shared, time_ms).await
    }

    /// Like [`Self::seq_at_time`], but it searches beyond a repair of the log's time, and explains missing history.
    pub async fn moment_at_time(&self, time_ms: u64) -> Result<Seq, PastError> {
        past_time::moment_at_time(&self.0.shared, time_ms).await
    }

    /// The state after event `seq`, even within a command. It has the current epoch, whose history includes the event.
    /// Callers with the same `reader` share a part of the queue, and one slot for each `seq`. Holding results makes other
    /// callers wait or fail.
    pub async fn state_at(&self, reader: u128, seq: Seq) -> Result<Arc<Head<M::State>>, PastError> {
        past_state::state_at(&self.0.shared, reader, seq).await
    }

    /// Fails if the local history lacks events after `seq`.
    pub async fn check_moment(&self, seq: Seq) -> Result<(), PastError> {
        past_state::check_moment(&self.0.shared, seq).await
    }

    /// The first event after which [`Self::state_at`] has a state; 0 if history is complete.
    pub async fn earliest_moment(&self) -> Result<Seq, HistoryError> {
        past_state::earliest_moment(&self.0.shared).await
    }

    /// Builds proofs for the tree of the first `size` applied events: its root, the inclusion of
    /// `event`, and consistency with the first `old` events. The first call after a start reads
    /// history.
    pub async fn prove(
        &self,
        size: Seq,
        event: Option<Seq>,
        old: Option<Seq>,
    ) -> Result<Proof, HistoryError> {
        proofs::prove(&self.0.shared, size, event, old).await
    }

    /// Returns the first `width` hashes of a tile, as defined by C2SP tlog-tiles; `None` if the
    /// tile does not exist yet. The first call after a start reads history.
    pub async fn tile(
        &self,
        level: u32,
        index: u64,
        width: u32,
    ) -> Result<Option<Vec<Hash>>, HistoryError> {
        proofs::tile(&self.0.shared, level, index, width).await
    }

    /// Returns the subtree roots, with their levels, that cover the events up to `to`. No subtree
    /// crosses a size in `since`.
    pub async fn subtree_roots(
        &self,
        to: Seq,
        since: Vec<Seq>,
    ) -> Result<Vec<(u32, Hash)>, HistoryError> {
        proofs::subtree_roots(&self.0.shared, to, since).await
    }

    /// Replays the log from its first event or base state, up to event `to` or the last applied
    /// event.
    pub async fn log_verify(&self, to: Option<Seq>) -> Result<VerifyReport, VerifyError> {
        verify::verify_live(&self.0.shared, to).await
    }

    /// Ensures that a snapshot covers at least the applied state. Fails if it could not be written
    /// to disk. An empty state gets no snapshot, because the next start would take a snapshot
    /// beside an empty log for a lost log.
    pub async fn snapshot(&self) -> Result<(), SnapshotError> {
        let shared = &self.0.shared;
        let wanted = lock(&shared.position).last;
        if wanted.is_none() {
            return Ok(());
        }
        let is_written = || {
            let latest = lock(&shared.latest_snapshot);
            latest
                .as_ref()
                .filter(|latest| latest.meta.last_log_id >= wanted)
                .map(|latest| latest.written)
        };
        let written = loop {
            if let Some(written) = is_written() {
                break written;
            }
            // Raft ignores the trigger if a snapshot is already in progress.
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

    /// Waits until everything acknowledged anywhere in the cluster before this call is applied
    /// locally.
    pub async fn linearize(&self) -> Result<(), MemberError> {
        let RunningMember { shared, raft, .. } = &*self.0;
        if is_injected(shared.faults.stale_read) {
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

        // openraft's wait is a large future that copies all metrics, and a leader seldom needs it.
        let applied_index = raft.metrics().borrow_watched().last_applied.map(|id| id.index);
        if applied_index >= Some(index) {
            return Ok(());
        }

        let wait = raft.wait(Some(APPLY_TIMEOUT));
        let applied = Box::pin(wait.applied_index_at_least(Some(index), "linearize")).await;
        applied.map(drop).map_err(|_| match shared.pipeline.is_stopped() {
            true => MemberError::Stopped,
            false => MemberError::TimedOut,
        })
    }

    /// Returns a linearizable head for name lookups. A partitioned leader would otherwise resolve a
    /// name to its former owner.
    pub async fn confirmed_head(&self) -> Result<Arc<Head<M::State>>, MemberError> {
        self.linearize().await?;
        Ok(self.head())
    }

    /// Adds a learner, or changes a member's address.
    pub async fn learner_add(&self, id: u64, address: String) -> Result<(), MemberError> {
        membership::request_change(&self.0, Change::Learner { id, address }).await.map(drop)
    }

    /// Checks whether a learner could be promoted now.
    pub async fn promotable(&self, id: u64) -> Result<(), MemberError> {
        membership::request_change(&self.0, Change::Promotable { id }).await.map(drop)
    }

    /// Promotes a learner to voter, if it has caught up.
    pub async fn promote(&self, id: u64) -> Result<(), MemberError> {
        membership::request_change(&self.0, Change::Promote { id }).await.map(drop)
    }

    /// Permanently removes a member. A leader transfers leadership first.
    pub async fn member_remove(&self, id: u64) -> Result<(), MemberError> {
        membership::request_change(&self.0, Change::Remove { id }).await.map(drop)
    }

    /// Transfers leadership to the given voter, or to the most caught-up one. Returns the new
    /// leader.
    pub async fn transfer(&self, to: Option<u64>) -> Result<u64, MemberError> {
        membership::request_change(&self.0, Change::Transfer { to }).await
    }

    /// A snapshot of this member's status.
    pub fn status(&self) -> Status {
        let shared = &self.0.shared;
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let (log_bytes, segments) = shared.wal.size();
        let (queue, in_flight) = shared.pipeline.load();
        let summarize = |latest: &LatestSnapshot<M::State>| {
            (index(&latest.meta.last_log_id), latest.head.seq.0, latest.created_us)
        };
        let latest = lock(&shared.latest_snapshot).as_ref().map(summarize);
        // Read before building the status, which takes the same lock.
        let behind = shared.behind();
        let past_stretches = lock(&shared.past_cache).stretch_count();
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
            leader_seen_ms: shared.leader_silence_ms(),
            removed: shared.removed(),
            history_from: shared.history_from().0,
            feature_level: shared.head().feature_level,
            known_level: shared.limits.known_level::<M>(),
            peers: self.peers(&metrics),
            writable: shared.pipeline.writable(),
            clock_offset_ms: shared.voters_clock.offset_ms(),
            last_index: metrics.last_log_index.unwrap_or_default(),
            committed_index: index(&shared.wal.marks().committed),
            applied_index: index(&lock(&shared.position).last),
            behind,
            regressed: shared.regressed(),
            forked: shared.forked(),
            lost_events: *lock(&shared.lost_events),
            purged_index: index(&metrics.purged),
            log_bytes,
            segments,
            snapshot_index: latest.map(|(last, ..)| last.unwrap_or_default()),
            snapshot_seq: latest.map(|(_, seq, _)| seq),
            snapshot_age_ms: latest
                .and_then(|(.., made_us)| made_us)
                .map(|written_at_us| now_us.saturating_sub(written_at_us) / 1000),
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
            past_events: shared.stats.past_events.load(Relaxed),
            past_stretches,
            not_allowed: shared.stats.not_allowed.load(Relaxed),
        }
    }

    fn peers(&self, metrics: &RaftMetrics<Cfg<RT>>) -> Vec<PeerStatus> {
        let RunningMember { shared, peers, .. } = &*self.0;
        let membership = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = membership.voter_ids().collect();
        let last = metrics.last_log_index.map_or(0, |last| last + 1);
        let status = |(id, node): (&u64, &BasicNode)| {
            let link = peers.existing_link(*id);
            let activity = link.as_ref().map(|link| link.activity.clone());
            let replication = metrics.replication.as_ref();
            let matched =
                replication.map(|matched| matched.get(id).copied().flatten().map(|id| id.index));
            PeerStatus {
                id: *id,
                address: node.addr.clone(),
                voter: voters.contains(id),
                last_seen_ms: activity
                    .as_ref()
                    .and_then(|activity| activity.ago_ms(&*shared.clock)),
                last_response_ms: activity
                    .as_ref()
                    .and_then(|activity| activity.response_age_ms(&*shared.clock)),
                skew_ms: activity.and_then(|activity| activity.skew_ms()),
                matched: matched.flatten(),
                behind: matched.map(|matched| last.saturating_sub(matched.map_or(0, |at| at + 1))),
                lost_events: link.as_ref().and_then(|link| *lock(&link.lost_events)),
                regressed: replication.is_some()
                    && link.is_some_and(|link| link.acknowledged.regressed()),
            }
        };
        membership.nodes().filter(|(id, _)| **id != shared.member).map(status).collect()
    }

    /// Shuts down. A leader transfers leadership if it can, pending commands fail as stopped, and
    /// the log is synced and closed. The data directory is then released even if handles remain,
    /// unless the disk is not responding.
    pub async fn shutdown(&self) {
        let RunningMember { shared, raft, peers, .. } = &*self.0;
        if membership::can_hand_over(&self.0)
            && let Err(error) = membership::hand_over(&self.0, None, HAND_OVER_TIMEOUT).await
        {
            tracing::warn!(
                %error,
                "leadership transfer failed at shutdown; writes pause until the other voters \
                 elect a leader"
            );
        }
        shared.stop();
        peers.close();
        // Where the disk is full or stalled, Raft may wait for it.
        shared.wal.abort_waiting_write();
        let _ = Cfg::<RT>::timeout(STOP_TIMEOUT, raft.shutdown()).await;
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
        let _ = Cfg::<RT>::timeout(STOP_TIMEOUT, wait).await;
        shared.wal.release_files();
        let (tx, rx) = Cfg::<RT>::oneshot();
        shared.disk.close(Box::new(move || {
            let _ = tx.send(());
        }));
        if Cfg::<RT>::timeout(STOP_TIMEOUT, rx).await.is_err() {
            tracing::warn!(
                "the disk is not responding; the data directory stays locked until it does"
            );
        }
    }
}

/// Starts Raft on the recovered state.
async fn start<M: StateMachine, RT: AsyncRuntime>(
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
        // A restarted leader would otherwise campaign without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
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

/// Waits until Raft has published the stored membership. If there is none, and an `address` is
/// given, this member becomes the only voter of a new log.
async fn await_start<M: StateMachine, RT: AsyncRuntime>(
    raft: &Raft<M, RT>,
    member: u64,
    address: Option<String>,
) -> Result<(), OpenError> {
    let failed = |error: &dyn ToString| OpenError::Raft(error.to_string());
    let is_initialized = raft.is_initialized().await.map_err(|error| failed(&error))?;
    let Some(address) = address.filter(|_| !is_initialized) else { return Ok(()) };
    let members = BTreeMap::from([(member, BasicNode::new(address))]);
    raft.initialize(members).await.map_err(|error| failed(&error))
}
