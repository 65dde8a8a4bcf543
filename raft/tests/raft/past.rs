//! Past states equal the states that the member had, and queries of them are bounded.

use crate::common::{Cluster, Counting, EPOCH};
use crate::runtime::{Rt, TokioClock};
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::log::{CompactRange, Hash};
use cvlan_base::machine::{StateMachine, SystemFact};
use cvlan_raft::counter::{Command, Count, Counter};
use cvlan_raft::{
    Applied, Clock, Limits, PAST_QUEUE_MAX, PAST_QUEUE_READER_MAX, PAST_STRETCHES_MAX, PastError,
    force_new_cluster,
};
use cvlan_testkit::{until, until_true};
use futures_util::FutureExt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Events between retained snapshots, and the longest gap that is not filled.
const INTERVAL: u64 = 80;
const GAP_MAX: u64 = 90;

/// The state and the root after each event, as they were first applied.
#[derive(Default)]
struct Ledger {
    tree: CompactRange,
    states: Vec<(Count, Hash)>,
}

impl Ledger {
    fn state_at(&self, seq: u64) -> (Count, Hash) {
        match seq.checked_sub(1) {
            Some(at) => self.states[at as usize].clone(),
            None => (Count::default(), CompactRange::default().root()),
        }
    }

    fn record(&mut self, applied: &Applied<Counter>) {
        for (event, bytes) in applied.events.iter().zip(applied.raw.iter()) {
            if event.seq.0 == self.tree.size() + 1 {
                let (mut state, _) = self.state_at(self.tree.size());
                Counter::apply(&mut state, event);
                self.tree.push(bytes);
                self.states.push((state, self.tree.root()));
            }
        }
    }
}

struct History {
    cluster: Cluster,
    ledger: Arc<Mutex<Ledger>>,
}

impl History {
    /// One voter, which takes regular snapshots only on request.
    async fn start(edit: fn(&mut Limits)) -> Self {
        let ledger = Arc::<Mutex<Ledger>>::default();
        let recorder = ledger.clone();
        let cluster = Cluster::with(1, move |options| {
            let recorder = recorder.clone();
            options.observers.push(Arc::new(move |applied: &Applied<Counter>| {
                recorder.lock().unwrap().record(applied);
            }));
            options.limits.retained_snapshot_events = INTERVAL;
            options.limits.snapshot_events = u64::MAX;
            options.limits.purge_behind = 10;
            options.limits.history_check_ms = 100;
            edit(&mut options.limits);
        });
        Self { cluster: cluster.await, ledger }
    }

    fn member(&self) -> Counting {
        self.cluster.member(1)
    }

    /// Writes commands of up to nine events, about five on average.
    async fn write(&self, commands: u32) {
        for n in 0..commands {
            let (by, note) = (u64::from(n) + 2, vec![9; 600].into());
            self.cluster.submit(1, Command::Add { by, times: 1 + n % 9, note, once: None }).await;
        }
    }

    async fn write_with_snapshots(&self, snapshots: u32, commands_between: u32) {
        for _ in 0..snapshots {
            self.write(commands_between).await;
            self.member().snapshot().await.unwrap();
        }
    }

    /// Also forgets the former heads, from which a replay could start.
    async fn restart(&self) {
        self.cluster.stop(1).await;
        self.cluster.start(1).await;
        self.cluster.leader().await;
    }

    fn snapshots(&self, id: u64) -> Vec<u64> {
        let files = std::fs::read_dir(self.cluster.path(id).join("snapshots")).unwrap();
        let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
        let mut seqs: Vec<u64> =
            names.filter_map(|name| name.strip_suffix(".snap")?.parse().ok()).collect();
        seqs.sort_unstable();
        seqs
    }

    fn snapshot_file(&self, seq: u64) -> PathBuf {
        self.cluster.path(1).join(format!("snapshots/{seq:020}.snap"))
    }

    fn longest_gap(&self, id: u64) -> u64 {
        let seqs = self.snapshots(id);
        seqs.iter().zip([0].iter().chain(&seqs)).map(|(to, from)| to - from).max().unwrap()
    }

    async fn assert_state(&self, member: &Counting, seq: u64) {
        let head = member.state_at(0, Seq(seq)).await.unwrap();
        let found = (head.seq.0, (head.state.clone(), head.root));
        assert_eq!(found, (seq, self.ledger.lock().unwrap().state_at(seq)));
    }

    /// Checks every moment from `first` on, in an order that jumps between snapshots.
    async fn assert_states_from(&self, member: &Counting, first: u64) {
        let mut moments: Vec<u64> = (first..=member.head().seq.0).collect();
        moments.sort_by_key(|seq| (seq / 7 % 5, seq % 2, *seq));
        for seq in moments {
            self.assert_state(member, seq).await;
            assert!(member.status().past_stretches <= 2);
        }
    }

    /// The number of events that a query replays.
    async fn cost(&self, seq: u64) -> u64 {
        let (member, before) = (self.member(), self.member().status().past_events);
        self.assert_state(&member, seq).await;
        member.status().past_events - before
    }
}

#[tokio::test(start_paused = true)]
async fn every_moment_has_its_recorded_state_also_after_a_restart_in_a_new_epoch() {
    let history = History::start(|limits| limits.history_check_ms = 3_600_000).await;
    history.write_with_snapshots(12, 6).await;
    history.write(5).await;
    let (member, last) = (history.member(), history.member().head());
    // Snapshots are 21 events apart, so every fourth is retained beside the newest three.
    assert_eq!((history.snapshots(1).len(), history.longest_gap(1)), (5, 85));
    assert!(Arc::ptr_eq(&member.state_at(0, last.seq).await.unwrap(), &last));
    let future = member.state_at(0, Seq(last.seq.0 + 1)).await.unwrap_err();
    assert!(matches!(future, PastError::Future { last: seq } if seq == last.seq), "{future}");
    history.assert_states_from(&member, 0).await;
    drop(member);

    // Only a log with other members can be forced into a new epoch.
    history.cluster.join(2).await;
    history.cluster.stop(2).await;
    history.cluster.stop(1).await;
    let (options, next) = (history.cluster.options(1).await, Epoch([9; 16]));
    assert!(force_new_cluster::<Counter, Rt>(&options, Some(EPOCH), next).await.unwrap().done);
    drop(options);
    history.cluster.start(1).await;
    let member = history.member();
    for seq in [0, 1, 100, last.seq.0] {
        history.assert_state(&member, seq).await;
        assert_eq!(member.state_at(0, Seq(seq)).await.unwrap().epoch, next);
    }
}

#[tokio::test(start_paused = true)]
async fn gaps_are_filled_and_a_corrupt_snapshot_is_bypassed_and_rebuilt() {
    let history = History::start(|_| {}).await;
    history.write_with_snapshots(1, 90).await;
    until_true("the gap is filled", || history.longest_gap(1) <= GAP_MAX).await;
    history.restart().await;
    let filled = history.snapshots(1);
    assert_eq!(filled.len(), 6);
    assert_eq!(history.cost(filled[2] + 40).await, 40);
    assert!(history.cost(filled[2] + 39).await < 9, "a neighbour starts from a copy");
    assert_eq!(history.cost(filled[2] + 40).await, 0);

    let intact = std::fs::read(history.snapshot_file(filled[1])).unwrap();
    let mut corrupt = intact.clone();
    *corrupt.last_mut().unwrap() ^= 1;
    std::fs::write(history.snapshot_file(filled[1]), &corrupt).unwrap();
    assert_eq!(history.cost(filled[1] + 1).await, filled[1] + 1 - filled[0]);
    until_true("the snapshot is replaced", || {
        let file = std::fs::read(history.snapshot_file(filled[1])).ok();
        file.as_ref() != Some(&corrupt) && history.longest_gap(1) <= GAP_MAX
    })
    .await;

    // Recovery works from a snapshot that filled a gap.
    let digest = history.member().head().digest::<Counter>();
    history.cluster.stop(1).await;
    for seq in history.snapshots(1).into_iter().filter(|seq| *seq > filled[3]) {
        std::fs::remove_file(history.snapshot_file(seq)).unwrap();
    }
    history.cluster.start(1).await;
    history.cluster.leader().await;
    assert_eq!(history.member().head().digest::<Counter>(), digest);
}

#[tokio::test(start_paused = true)]
async fn recent_moments_start_from_a_former_head() {
    let history = History::start(|_| {}).await;
    history.write(40).await;
    // Housekeeping records the head meanwhile.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let recorded = history.member().head().seq.0;
    history.write(3).await;
    assert!(history.cost(recorded + 2).await <= 2);
    assert_eq!(history.member().status().past_stretches, 0);
}

#[tokio::test(start_paused = true)]
async fn short_steps_through_history_count_against_the_memory_bound() {
    let history = History::start(|_| {}).await;
    history.write(60).await;
    history.restart().await;
    for seq in (0..200).step_by(4) {
        history.assert_state(&history.member(), seq).await;
    }
    assert_eq!(history.member().status().past_stretches, 2);
}

#[tokio::test(start_paused = true)]
async fn trimming_removes_moments_and_snapshots_and_overtakes_a_replay() {
    let history = History::start(|_| {}).await;
    history.write_with_snapshots(9, 16).await;
    history.restart().await;
    let (member, before) = (history.member(), history.snapshots(1));
    history.assert_state(&member, 10).await;
    // Two polls list and load a snapshot. The replay then stalls until history is trimmed.
    let mut overtaken = Box::pin(member.state_at(0, Seq(100)));
    assert!((&mut overtaken).now_or_never().is_none());
    tokio::time::sleep(Duration::from_millis(50)).await;
    let mut queued = Box::pin(member.state_at(1, Seq(400)));
    assert!((&mut overtaken).now_or_never().is_none() && (&mut queued).now_or_never().is_none());
    let trim = Command::System(SystemFact::HistoryTrimmed { first: Seq(330) });
    history.cluster.submit(1, trim).await;
    until_true("old snapshots are removed", || history.snapshots(1)[0] > before[1]).await;
    let first = member.earliest_moment().await.unwrap();
    assert_eq!((first.0, first.0 + 1), (history.snapshots(1)[0], member.status().history_from));
    assert!(matches!(overtaken.await, Err(PastError::Trimmed { first: at }) if at == first));
    assert_eq!(queued.await.unwrap().seq, Seq(400));
    drop(member);

    for _ in 0..2 {
        let member = history.member();
        for seq in [0, 10, first.0 - 1] {
            let error = member.state_at(0, Seq(seq)).await.unwrap_err();
            assert!(matches!(error, PastError::Trimmed { first: at } if at == first), "{error}");
        }
        let error = member.moment_at_time(0).await.unwrap_err();
        assert!(matches!(error, PastError::Trimmed { first: at } if at == first), "{error}");
        history.assert_states_from(&member, first.0).await;
        drop(member);
        history.restart().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_that_joined_by_snapshot_serves_the_past_once_it_is_backfilled() {
    let history = History::start(|limits| limits.backfill_ms = 5_000).await;
    history.write_with_snapshots(4, 16).await;
    until_true("the log is purged", || history.member().status().purged_index > 40).await;
    history.cluster.join(2).await;
    let joined = history.cluster.member(2);
    assert!(matches!(joined.state_at(0, Seq(50)).await, Err(PastError::Fetching)));
    assert!(matches!(joined.moment_at_time(0).await, Err(PastError::Fetching)));
    until("history is fetched", async || {
        joined.state_at(0, Seq(50)).await.map_err(|error| error.to_string())
    })
    .await;
    until_true("its gap is filled", || history.longest_gap(2) <= GAP_MAX).await;
    history.assert_states_from(&joined, 0).await;
}

#[tokio::test(start_paused = true)]
async fn the_queue_is_bounded_and_cancelled_callers_free_their_slots() {
    let history = History::start(|_| {}).await;
    history.write(30).await;
    let (member, mut waiting) = (history.member(), Vec::new());
    let is_busy = |reader: usize| {
        matches!(member.state_at(reader as u128, Seq(9)).now_or_never(), Some(Err(PastError::Busy)))
    };
    let readers = PAST_QUEUE_MAX / PAST_QUEUE_READER_MAX;
    for reader in 0..readers {
        assert!(!is_busy(reader), "the backlog of others leaves a share for this reader");
        for n in 0..PAST_QUEUE_READER_MAX as u64 {
            let mut query = Box::pin(member.state_at(reader as u128, Seq(100 + n)));
            assert!((&mut query).now_or_never().is_none());
            waiting.push(query);
        }
        assert!(is_busy(reader));
    }
    assert!(is_busy(readers));
    // The first of these is in the middle of its replay.
    let remaining = waiting.split_off(PAST_QUEUE_READER_MAX);
    drop(waiting);
    assert!(!is_busy(0));
    for head in futures_util::future::try_join_all(remaining).await.unwrap() {
        assert_eq!(head.root, history.ledger.lock().unwrap().state_at(head.seq.0).1);
    }
}

/// A page of the web UI sends more concurrent reads than a reader has slots.
#[tokio::test(start_paused = true)]
async fn callers_for_one_moment_share_a_slot_and_a_replay() {
    let history = History::start(|_| {}).await;
    history.write(30).await;
    let member = history.member();
    let page = (0..2 * PAST_QUEUE_MAX).map(|_| member.state_at(0, Seq(100)));
    let others = (1..PAST_QUEUE_READER_MAX as u64).map(|n| member.state_at(0, Seq(100 + n)));
    let heads = futures_util::future::try_join_all(page.chain(others)).await.unwrap();
    assert!(heads[..2 * PAST_QUEUE_MAX].iter().all(|head| Arc::ptr_eq(head, &heads[0])));
    assert_eq!(heads[0].root, history.ledger.lock().unwrap().state_at(100).1);
}

#[tokio::test(start_paused = true)]
async fn held_states_count_against_the_memory_bound_and_idle_ones_are_freed() {
    let history = History::start(|_| {}).await;
    history.write_with_snapshots(7, 16).await;
    history.restart().await;
    let (member, snapshots, mut held) = (history.member(), history.snapshots(1), Vec::new());
    for seq in &snapshots[..PAST_STRETCHES_MAX] {
        held.push(member.state_at(0, Seq(seq + 1)).await.unwrap());
    }
    let another = Seq(snapshots[PAST_STRETCHES_MAX] + 1);
    assert!(matches!(member.state_at(1, another).await, Err(PastError::Busy)));
    assert_eq!(member.status().past_stretches, PAST_STRETCHES_MAX);
    // A held state and the neighbours of the newest need no further stretch.
    assert!(Arc::ptr_eq(&member.state_at(1, held[0].seq).await.unwrap(), &held[0]));
    history.assert_state(&member, held[PAST_STRETCHES_MAX - 1].seq.0 + 1).await;

    let freed = Arc::downgrade(&held.remove(0));
    history.assert_state(&member, another.0).await;
    assert!(freed.upgrade().is_none());
    assert_eq!(member.status().past_stretches, PAST_STRETCHES_MAX);
    drop(held);
    tokio::time::advance(Duration::from_secs(589)).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(member.status().past_stretches, 2);
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(member.status().past_stretches, 0);
}

#[tokio::test(start_paused = true)]
async fn times_resolve_on_both_sides_of_a_repair_of_the_log_time() {
    const YEAR_MS: u64 = 365 * 24 * 3_600_000;
    let history = History::start(|_| {}).await;
    let mut moments = vec![(0, Seq(0))];
    let mut write_and_record = async |commands: u32| {
        for _ in 0..commands {
            tokio::time::sleep(Duration::from_millis(10)).await;
            history.write(9).await;
            let head = history.member().head();
            moments.push((head.time_ms, head.seq));
        }
    };
    write_and_record(4).await;
    history.cluster.stop(1).await;
    history.cluster.open(1, |options| options.clock = TokioClock::ahead(YEAR_MS)).await;
    history.write(50).await;
    history.restart().await;
    let to_ms = TokioClock::exact().wall_ms();
    assert!(history.member().head().time_ms > to_ms + YEAR_MS / 2);
    history.cluster.submit(1, Command::System(SystemFact::TimeSetBack { to_ms })).await;
    let repaired = (to_ms, history.member().head().seq);
    write_and_record(6).await;
    for (time_ms, seq) in moments.into_iter().chain([repaired]) {
        assert_eq!(history.member().moment_at_time(time_ms).await.unwrap(), seq, "{time_ms}");
    }
}
