//! The state shared by a member's tasks: its log, its newest head and its failure flags.

use crate::clock::{Clock, VotersClock, ago_ms};
use crate::confirm::ConfirmQueue;
use crate::digests::Digests;
use crate::disk::{Disk, Files, Lane};
use crate::fault_injection::FaultInjection;
use crate::head::Head;
use crate::history_pins::HistoryPins;
use crate::options::{Limits, Observer};
use crate::past_cache::PastCache;
use crate::past_queue::PastQueue;
use crate::pipeline::Pipeline;
use crate::replay::LogPosition;
use crate::status::{LostEvents, Stats};
use crate::store::regressed;
use crate::store::snapshot::LatestSnapshot;
use crate::store::wal::Wal;
use crate::sync::lock;
use crate::tree::Tree;
use crate::types::{Cfg, LeaderId, LogId, index};
use cvlan_base::id::Seq;
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use openraft::async_runtime::{Mutex as _, WatchSender};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::{WatchReceiverOf, WatchSenderOf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

pub(crate) struct MemberState<M: StateMachine, RT: AsyncRuntime> {
    pub(crate) member: u64,
    pub(crate) limits: Limits,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) voters_clock: Arc<VotersClock>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) pipeline: Pipeline<M, RT>,
    pub(crate) confirm: ConfirmQueue<M, RT>,
    pub(crate) faults: FaultInjection,
    pub(crate) digests: Digests<RT>,
    /// History from this event on is kept, even if the log no longer requires it.
    pub(crate) history_held: AtomicU64,
    /// Readers of history, which pin it against trimming.
    pub(crate) readers: Arc<HistoryPins>,
    /// Held by a task that changes the start of history.
    pub(crate) history_lock: RT::Mutex<()>,
    /// No responding member has older history.
    pub(crate) no_older_history: AtomicBool,
    /// The oldest entry at the time when no member had a base snapshot for it.
    pub(crate) no_base_for: AtomicU64,
    pub(crate) past_cache: Mutex<PastCache<M::State>>,
    pub(crate) past_queue: PastQueue<RT>,
    /// The Merkle tree, for proofs.
    pub(crate) tree: RT::Mutex<Tree>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) observers: Vec<Observer<M>>,
    pub(crate) position: Mutex<LogPosition>,
    pub(crate) latest_snapshot: Mutex<Option<LatestSnapshot<M::State>>>,
    /// Bytes and events since the last snapshot.
    pub(crate) growth: [AtomicU64; 2],
    /// The first locally readable event.
    pub(crate) history_from: AtomicU64,
    pub(crate) head: RwLock<Arc<Head<M::State>>>,
    fatal: Mutex<Option<String>>,
    /// Stops the background tasks.
    halt: Mutex<WatchSenderOf<Cfg<RT>, bool>>,
    /// Whether this member was removed, according to the applied membership and according to the
    /// leader.
    pub(crate) removed: [AtomicBool; 2],
    /// Local monotonic time of the last message from a leader; 0 = never.
    leader_contact_us: AtomicU64,
    /// Number of committed entries, as reported by leaders.
    leader_committed: AtomicU64,
    /// This member lost entries that it had acknowledged.
    regressed: AtomicBool,
    /// The latest leader that sent entries or a snapshot. The stored vote can lag behind it.
    pub(crate) newest_leader: Mutex<Option<LeaderId>>,
    /// The leader lacks entries that are committed here.
    pub(crate) forked: AtomicBool,
    /// Set after `forked`, when the range is known.
    pub(crate) lost_events: Mutex<Option<LostEvents>>,
}

/// The initial state of a member.
pub(crate) struct StartState<M: StateMachine> {
    pub(crate) member: u64,
    pub(crate) limits: Limits,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) wal: Arc<Wal>,
    pub(crate) stats: Arc<Stats>,
    pub(crate) observers: Vec<Observer<M>>,
    pub(crate) position: LogPosition,
    pub(crate) head: Head<M::State>,
    pub(crate) latest_snapshot: Option<LatestSnapshot<M::State>>,
    pub(crate) growth: [u64; 2],
    pub(crate) history_from: Seq,
    pub(crate) faults: FaultInjection,
}

/// Stops the member if this task exits while the member is running.
pub(crate) struct EssentialTask<M: StateMachine, RT: AsyncRuntime>(
    pub(crate) Arc<MemberState<M, RT>>,
    pub(crate) &'static str,
);

impl<M: StateMachine, RT: AsyncRuntime> Drop for EssentialTask<M, RT> {
    fn drop(&mut self) {
        self.0.task_exited(self.1);
    }
}

impl<M: StateMachine, RT: AsyncRuntime> MemberState<M, RT> {
    pub(crate) fn new(parts: StartState<M>) -> Arc<Self> {
        let voters_clock = Arc::new(VotersClock::new(parts.clock.clone()));
        let pipeline = Pipeline::new(
            voters_clock.clone(),
            parts.stats.clone(),
            parts.limits.clone(),
            parts.faults,
        );
        Arc::new(Self {
            member: parts.member,
            history_held: AtomicU64::new(parts.limits.history_held),
            limits: parts.limits,
            disk: parts.disk,
            clock: parts.clock,
            voters_clock,
            wal: parts.wal,
            pipeline,
            confirm: ConfirmQueue::default(),
            faults: parts.faults,
            digests: Digests::default(),
            readers: Arc::default(),
            history_lock: RT::Mutex::new(()),
            no_older_history: AtomicBool::new(false),
            no_base_for: AtomicU64::new(0),
            past_cache: Mutex::default(),
            past_queue: PastQueue::default(),
            tree: RT::Mutex::new(Tree::default()),
            stats: parts.stats,
            observers: parts.observers,
            position: Mutex::new(parts.position),
            latest_snapshot: Mutex::new(parts.latest_snapshot),
            growth: parts.growth.map(AtomicU64::new),
            history_from: AtomicU64::new(parts.history_from.0),
            head: RwLock::new(Arc::new(parts.head)),
            fatal: Mutex::new(None),
            halt: Mutex::new(Cfg::<RT>::watch_channel(false).0),
            removed: Default::default(),
            leader_contact_us: AtomicU64::new(0),
            leader_committed: AtomicU64::new(0),
            regressed: AtomicBool::new(false),
            newest_leader: Mutex::new(None),
            forked: AtomicBool::new(false),
            lost_events: Mutex::new(None),
        })
    }

    pub(crate) fn head(&self) -> Arc<Head<M::State>> {
        self.head.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Stops the member with a fatal error.
    pub(crate) fn fail(&self, why: String) {
        let first = {
            let mut fatal = lock(&self.fatal);
            let first = fatal.is_none();
            fatal.get_or_insert_with(|| why.clone());
            first
        };
        if first {
            tracing::error!(why, "stopping the Raft member after a fatal error");
        }
        self.stop();
    }

    /// Fails all waiting callers and stops the background tasks.
    pub(crate) fn stop(&self) {
        self.pipeline.stop();
        self.confirm.stop();
        lock(&self.halt).send_if_modified(|halted| !std::mem::replace(halted, true));
    }

    /// A receiver whose value becomes true when the member stops.
    pub(crate) fn halt(&self) -> WatchReceiverOf<Cfg<RT>, bool> {
        lock(&self.halt).subscribe()
    }

    /// Returns true if this member was removed from the cluster.
    pub(crate) fn removed(&self) -> bool {
        self.removed.iter().any(|removed| removed.load(Relaxed))
    }

    /// Records a message from a leader.
    pub(crate) fn record_leader_contact(&self) {
        self.leader_contact_us.store(self.clock.monotonic_us().max(1), Relaxed);
    }

    /// Milliseconds since the last message from a leader.
    pub(crate) fn leader_silence_ms(&self) -> Option<u64> {
        ago_ms(&self.leader_contact_us, &*self.clock)
    }

    /// Records that a leader reports entry `last` as committed.
    pub(crate) fn leader_committed(&self, last: Option<u64>) {
        self.leader_committed.fetch_max(last.map_or(0, |last| last + 1), Relaxed);
    }

    /// Number of entries known to be committed but not applied locally.
    pub(crate) fn behind(&self) -> u64 {
        let committed = index(&self.wal.marks().committed).map_or(0, |last| last + 1);
        let applied = index(&lock(&self.position).last).map_or(0, |last| last + 1);
        committed.max(self.leader_committed.load(Relaxed)).saturating_sub(applied)
    }

    /// Returns true if this member lost entries that it had acknowledged, so it must not vote
    /// again.
    pub(crate) fn regressed(&self) -> bool {
        self.regressed.load(Relaxed)
    }

    /// Returns true if this member has stopped replicating, to keep entries that the cluster lost.
    pub(crate) fn forked(&self) -> bool {
        self.forked.load(Relaxed)
    }

    /// Checks a leader's claim that this member acknowledged entry `id`. Returns true if that entry
    /// is lost.
    pub(crate) fn has_lost(self: &Arc<Self>, leader: LeaderId, id: LogId) -> bool {
        let marks = self.wal.marks();
        // A later leader may have replaced the entry.
        let replaced = marks.vote.is_some_and(|vote| vote.leader_id > leader);
        if replaced || marks.last.max(lock(&self.position).last) >= Some(id) {
            return false;
        }
        if !self.regressed.swap(true, Relaxed) {
            tracing::error!(
                entry = %id,
                "this controller lost entries that it had acknowledged, because its data \
                 directory is an older copy; it will not vote until it is rebuilt with `cvlan-api \
                 rebuild`"
            );
            let mark = |files: &dyn Files| {
                if let Err(error) = regressed::mark(files) {
                    tracing::warn!(
                        %error,
                        "cannot record in the data directory that the log is an older copy; run \
                         `cvlan-api rebuild` before you start this controller again"
                    );
                }
            };
            self.disk.run(Lane::Work, Box::new(mark));
        }
        true
    }

    /// Records whether the leader reports this member as removed. Receiving entries implies that it
    /// is not.
    pub(crate) fn set_removed_by_leader(&self, removed: bool) {
        let [_, set_removed_by_leader] = &self.removed;
        if set_removed_by_leader.swap(removed, Relaxed) != removed && removed {
            tracing::warn!(
                "this controller was removed from the cluster, according to the leader; stop it, \
                 or rejoin with `cvlanctl cluster add` and an empty --data-dir"
            );
        }
    }

    /// The first locally readable event.
    pub(crate) fn history_from(&self) -> Seq {
        Seq(self.history_from.load(Relaxed))
    }

    /// Moves the start of history from `from` to `to`, unless it has changed meanwhile.
    pub(crate) fn move_history_start(&self, from: Seq, to: Seq) {
        let _ = self.history_from.compare_exchange(from.0, to.0, Relaxed, Relaxed);
    }

    /// Stops the member because a task has exited, unless it is already stopping.
    pub(crate) fn task_exited(&self, part: &str) {
        if !self.pipeline.is_stopped() {
            self.fail(self.wal.closed().unwrap_or_else(|| format!("{part} has exited")));
        }
    }

    pub(crate) fn fatal(&self) -> Option<String> {
        lock(&self.fatal).clone()
    }
}
