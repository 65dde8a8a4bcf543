//! Unit tests of the pipeline, with a manual clock.

use super::state::BATCH_EVENTS_MIN;
use super::*;
use crate::clock::SystemClock;
use crate::counter::{Command, Counter};
use crate::types::{Cfg, LeaderId};
use cvlan_base::log::{CompactRange, Hash};
use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::OneshotReceiverOf;
use openraft_rt_tokio::TokioRuntime as Rt;
use std::sync::atomic::AtomicU64;

type Waiting = OneshotReceiverOf<Cfg<Rt>, Reply<Counter>>;

#[derive(Default)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn wall_ms(&self) -> u64 {
        SystemClock::default().wall_ms()
    }
    fn monotonic_us(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

struct Case {
    pipeline: Pipeline<Counter, Rt>,
    hands: Arc<ManualClock>,
    callers: Vec<Waiting>,
    tree: Mutex<(CompactRange, Hash)>,
}

fn leader(term: u64) -> Leader {
    LeaderId { term, node_id: 1 }
}

impl Case {
    fn new(entry_commands: usize) -> Self {
        let hands = Arc::new(ManualClock::default());
        let limits = Limits { in_flight: 2, entry_commands, ..Limits::default() };
        let clock = Arc::new(VotersClock::new(hands.clone()));
        clock.compare(Vec::new(), 1, true);
        let pipeline = Pipeline::new(clock, Arc::default(), limits, FaultInjection::default());
        let case = Self { pipeline, hands, callers: Vec::new(), tree: Mutex::default() };
        case.open(1);
        case
    }

    fn open(&self, term: u64) {
        self.pipeline.term_superseded(leader(term));
        self.pipeline.open_term(leader(term), Head { seq: Seq(1), ..Head::default() });
    }

    fn push(&mut self, by: u64) {
        let (tx, rx) = Cfg::<Rt>::oneshot();
        self.pipeline.push(Box::new(Command::add(by)), None, tx).unwrap();
        self.callers.push(rx);
    }

    /// What the next turn would decide; `None` if it has to wait.
    fn turn(&self) -> Option<Turn<Counter, Rt>> {
        match self.pipeline.poll_turn(&mut Context::from_waker(std::task::Waker::noop())) {
            Poll::Ready(turn) => turn,
            Poll::Pending => None,
        }
    }

    /// Runs a turn and puts its entry in flight. Returns the frame and the serial number.
    fn launch_entry(&self) -> (Frame, u64) {
        self.proposed(self.turn().unwrap()).unwrap()
    }

    fn proposed(&self, turn: Turn<Counter, Rt>) -> Option<(Frame, u64)> {
        self.decide(turn);
        let (serial, _, draft) = self.draft()?;
        let written = draft.prepare(&mut self.tree.lock().unwrap());
        let frame = written.frame.clone();
        self.pipeline.entry_prepared(serial, written).then_some((frame, serial))
    }

    fn decide(&self, turn: Turn<Counter, Rt>) -> Option<UnloggedCommands<Counter, Rt>> {
        self.pipeline
            .turn_decided(turn.generation, crate::sequencer::decide(turn, &self.pipeline.limits))
    }

    fn draft(&self) -> Option<(u64, Leader, Draft<Counter>)> {
        match self.pipeline.poll_draft(&mut Context::from_waker(std::task::Waker::noop())) {
            Poll::Ready(draft) => draft,
            Poll::Pending => None,
        }
    }

    fn match_applied(&self, frame: &Frame) {
        let (flight, written) = self.pipeline.match_applied(frame).unwrap();
        self.pipeline.respond(
            flight.decided,
            &written.events,
            written.first_seq,
            written.head.epoch,
        );
    }

    /// Skips the first entry in flight.
    fn skip(&self, frame: &Frame) {
        self.pipeline
            .entry_skipped(self.pipeline.match_applied(frame).expect("it is in the log").0, Seq(0));
    }

    /// Additions that the next turns would decide, in order.
    fn next(&self) -> Option<Vec<u64>> {
        let by = |item: &PendingCommand<Counter, Rt>| match &*item.command {
            Command::Add { by, .. } => *by,
            Command::Refuse | Command::System(_) => 0,
        };
        let mut next: Vec<u64> = self.turn()?.commands.iter().map(by).collect();
        next.extend(lock(&self.pipeline.state).queue.iter().map(by));
        Some(next)
    }

    fn answered(&mut self) -> Vec<Option<Result<u64, &'static str>>> {
        let word = |reply: Reply<Counter>| match reply {
            Ok(Completed::CommandResponse(response)) => Ok(response.checkpoint.seq.0),
            Ok(Completed::Repeated(_)) => Err("before"),
            Err(error) => Err(error.code()),
        };
        self.callers.iter_mut().map(|caller| caller.try_recv().ok().map(word)).collect()
    }

    fn tick(&self) {
        self.pipeline.tick(&Arc::new(Head { seq: Seq(1), ..Head::default() }), false);
    }
}

#[test]
fn responses_follow_apply_and_entries_in_flight_are_bounded() {
    let mut case = Case::new(2);
    case.push(1);
    let (first, _) = case.launch_entry();
    case.push(2);
    assert!(case.turn().is_none(), "too few to be worth an entry beside the one in flight");
    case.push(3);
    let (second, _) = case.launch_entry();
    case.push(4);
    case.push(5);
    assert!(case.turn().is_none(), "two are in flight");
    assert!(case.pipeline.match_applied(&second).is_none(), "not the front");
    assert_eq!(case.answered(), [None, None, None, None, None]);
    case.match_applied(&first);
    assert_eq!(case.answered(), [Some(Ok(2)), None, None, None, None]);
    case.callers.remove(0);
    case.match_applied(&second);
    assert_eq!(case.answered(), [Some(Ok(3)), Some(Ok(4)), None, None]);
    assert_eq!(case.next(), Some(vec![4, 5]));
}

#[test]
fn large_backlog_is_split_across_three_entries() {
    let mut case = Case::new(512);
    (0..300).for_each(|_| case.push(1));
    let sizes: Vec<usize> = std::iter::from_fn(|| {
        let turn = case.turn()?;
        let size = turn.commands.len();
        case.proposed(turn).map(|_| size)
    })
    .collect();
    assert_eq!(sizes, [100, 100], "two may be in flight");
    assert_eq!(case.pipeline.load(), (100, 2));
    // This few commands fit into one entry.
    let mut few = Case::new(512);
    (0..BATCH_EVENTS_MIN).for_each(|_| few.push(1));
    assert_eq!(few.turn().unwrap().commands.len(), BATCH_EVENTS_MIN);
}

#[test]
fn commands_superseded_by_later_term_are_retried_first() {
    let mut case = Case::new(1);
    case.push(1);
    let _ = case.launch_entry();
    case.push(2);
    let _ = case.launch_entry();
    case.push(3);
    case.pipeline.leader_changed(false, None, 9);
    assert!(case.turn().is_none(), "no term is open");
    case.open(2);
    assert_eq!(case.next(), Some(vec![1, 2, 3]));
    assert_eq!(case.answered(), [None, None, None]);
}

#[test]
fn skipped_or_rejected_commands_are_retried_in_order() {
    for refused in [false, true] {
        let mut case = Case::new(1);
        case.push(1);
        let (first, serial) = case.launch_entry();
        case.push(2);
        let (second, _) = case.launch_entry();
        case.push(3);
        if refused {
            case.pipeline.entry_rejected(serial, leader(1), true);
            case.tick();
        } else {
            case.skip(&first);
        }
        assert!(case.turn().is_none(), "what was decided after it is still in flight");
        case.skip(&second);
        assert!(case.turn().is_none());
        case.tick();
        assert_eq!(case.next(), Some(vec![1, 2, 3]), "refused: {refused}");
    }
}

#[test]
fn turn_is_retried_if_its_term_was_closed() {
    let mut case = Case::new(1);
    case.push(1);
    case.push(2);
    let turn = case.turn().unwrap();
    case.push(3);
    case.open(2);
    assert!(case.proposed(turn).is_none());
    assert_eq!(case.next(), Some(vec![1, 2, 3]));
}

/// Decides the waiting commands without producing an entry.
#[test]
fn outstanding_commands_are_answered_on_stop() {
    let mut case = Case::new(8);
    case.push(1);
    let waiting = decide_unlogged(&case);
    case.push(2);
    let launched = case.turn().unwrap();
    case.pipeline.stop();
    case.pipeline.leadership_confirmed(waiting, true);
    assert!(case.decide(launched).is_none());
    assert_eq!(case.answered(), [Some(Err("stopped")), Some(Err("stopped"))]);

    let mut case = Case::new(8);
    case.push(3);
    let turn = case.turn().unwrap();
    case.pipeline.stop();
    assert!(case.proposed(turn).is_none());
    assert_eq!(case.answered(), [Some(Err("stopped"))]);
}

fn decide_unlogged(case: &Case) -> UnloggedCommands<Counter, Rt> {
    let turn = case.turn().unwrap();
    let nothing =
        |item| (item, Verdict::Unchanged(Checkpoint { epoch: Epoch::default(), seq: Seq(2) }));
    let decided = turn.commands.into_iter().map(nothing).collect();
    let draft = Draft {
        first_seq: Seq(0),
        head: turn.head,
        noted: Vec::new(),
        events: Vec::new(),
        bytes: 0,
    };
    case.pipeline
        .turn_decided(turn.generation, Decision { draft, decided, rest: VecDeque::new() })
        .unwrap()
}

#[test]
fn no_op_waits_for_leadership_confirmation_and_earlier_entries() {
    let mut case = Case::new(1);
    case.push(1);
    let (first, _) = case.launch_entry();
    case.push(2);
    let waiting = decide_unlogged(&case);
    assert_eq!(case.answered(), [None, None]);
    case.pipeline.leadership_confirmed(waiting, true);
    assert_eq!(case.answered(), [None, None], "what it was decided after is in flight");
    case.push(3);
    let later = decide_unlogged(&case);
    case.match_applied(&first);
    assert_eq!(case.answered(), [Some(Ok(2)), Some(Ok(2)), None]);
    case.callers.drain(..2);
    case.pipeline.leadership_confirmed(later, true);
    assert_eq!(case.answered(), [Some(Ok(2))]);
}

#[test]
fn no_op_is_retried_if_leadership_is_unconfirmed() {
    for led in [false, true] {
        let mut case = Case::new(1);
        case.push(1);
        let waiting = decide_unlogged(&case);
        if led {
            // It is the leader again, in another term, so the head of the decision is stale.
            case.open(2);
        }
        case.pipeline.leadership_confirmed(waiting, led);
        assert_eq!(case.answered(), [None]);
        assert_eq!(case.next(), Some(vec![1]));
    }
}

fn to_forward(case: &Case, limit: usize) -> Vec<PendingCommand<Counter, Rt>> {
    match case.pipeline.poll_forward(&mut Context::from_waker(std::task::Waker::noop()), limit) {
        Poll::Ready(items) => items.unwrap(),
        Poll::Pending => Vec::new(),
    }
}

#[test]
fn queued_commands_are_forwarded_and_in_flight_ones_only_once_lost() {
    let mut case = Case::new(1);
    case.push(1);
    let _ = case.launch_entry();
    case.push(2);
    case.push(3);
    assert!(to_forward(&case, 9).is_empty(), "this member leads");
    case.pipeline.leader_changed(false, Some(2), 2);
    let mut away = to_forward(&case, 1);
    assert_eq!((away.len(), case.pipeline.load().0), (1, 2), "it still counts");
    case.pipeline.term_superseded(LeaderId { term: 2, node_id: 2 });
    assert_eq!(to_forward(&case, 9).len(), 2);
    case.open(3);
    case.pipeline.requeue(away.pop().unwrap());
    assert_eq!(case.next(), Some(vec![2]));
}

#[test]
fn overdue_entry_reports_unknown_outcome() {
    let mut case = Case::new(1);
    case.push(1);
    let (first, _) = case.launch_entry();
    let length = first.0.len() as u64;
    case.hands.0.store(2_000_000 + length, Relaxed);
    case.tick();
    assert_eq!(case.answered(), [None], "a link may take a microsecond a byte");
    case.hands.0.store(2_000_001 + length, Relaxed);
    case.pipeline.tick(&Arc::default(), true);
    assert_eq!(case.answered(), [None], "no other voter: it waits for the disk");
    case.tick();
    assert_eq!(case.answered(), [Some(Err("outcome_unknown"))]);
    assert!(
        case.pipeline.match_applied(&first).is_some_and(|(flight, _)| flight.decided.is_empty())
    );
}

#[test]
fn time_before_proposal_does_not_count_towards_timeout() {
    let mut case = Case::new(1);
    case.push(1);
    case.hands.0.store(1_900_000, Relaxed);
    let (first, _) = case.launch_entry();
    case.hands.0.store(3_900_000 + first.0.len() as u64, Relaxed);
    case.tick();
    assert_eq!(case.answered(), [None]);
    case.hands.0.fetch_add(1, Relaxed);
    case.tick();
    assert_eq!(case.answered(), [Some(Err("outcome_unknown"))]);
}

#[test]
fn commands_behind_entry_without_quorum_are_answered() {
    let mut case = Case::new(8);
    case.push(1);
    let (first, _) = case.launch_entry();
    case.push(2);
    case.hands.0.store(2_000_001 + first.0.len() as u64, Relaxed);
    case.push(3);
    case.pipeline.tick(&Arc::default(), true);
    assert_eq!(case.answered(), [None, None, None], "no other voter: all wait for the disk");
    case.tick();
    assert_eq!(case.answered(), [Some(Err("outcome_unknown")), Some(Err("no_leader")), None]);
    case.callers.drain(..2);
    // The quorum is back.
    assert!(
        case.pipeline.match_applied(&first).is_some_and(|(flight, _)| flight.decided.is_empty())
    );
    assert_eq!(case.next(), Some(vec![3]));
}

#[test]
fn entry_applied_after_rejected_entry_is_matched() {
    let mut case = Case::new(1);
    for by in 1..=3 {
        case.push(by);
    }
    let ((_, serial), (second, _)) = (case.launch_entry(), case.launch_entry());
    case.pipeline.entry_rejected(serial, leader(1), true);
    case.skip(&second);
    case.tick();
    assert_eq!(case.next(), Some(vec![1, 2, 3]));
}

#[test]
fn only_numbered_commands_are_retried_after_snapshot_install() {
    let mut case = Case::new(1);
    case.push(1);
    let _ = case.launch_entry();
    let (tx, rx) = Cfg::<Rt>::oneshot();
    case.pipeline.push(Box::new(Command::add_once(2, 7, 1)), None, tx).unwrap();
    case.callers.push(rx);
    let _ = case.launch_entry();
    case.pipeline.snapshot_installed();
    assert_eq!(case.answered(), [Some(Err("outcome_unknown")), None]);
    case.open(2);
    assert_eq!(case.next(), Some(vec![2]));
}

#[test]
fn command_times_out_without_leader_and_stop_answers_all() {
    let mut case = Case::new(1);
    case.pipeline.leader_changed(false, None, 9);
    case.push(1);
    case.tick();
    assert_eq!(case.answered(), [None]);
    case.hands.0.store(2_000_001, Relaxed);
    case.push(2);
    case.tick();
    assert_eq!(case.answered(), [Some(Err("no_leader")), None]);
    case.callers.remove(0);
    case.pipeline.stop();
    assert_eq!(case.answered(), [Some(Err("stopped"))]);
    let (tx, _) = Cfg::<Rt>::oneshot();
    assert_eq!(case.pipeline.push(Box::new(Command::add(1)), None, tx), Err(WriteError::Stopped));
}

#[test]
fn draft_is_never_proposed_after_its_term_ends() {
    for (over, taken) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut case = Case::new(1);
        case.push(1);
        case.push(2);
        assert!(case.decide(case.turn().unwrap()).is_none());
        assert!(case.decide(case.turn().unwrap()).is_none());
        let draft = taken.then(|| case.draft().unwrap());
        if over {
            // An entry of another leader is applied, so the commands in flight are decided again
            // immediately.
            case.pipeline.term_superseded(LeaderId { term: 2, node_id: 2 });
            assert_eq!(to_forward(&case, 9).len(), 0, "no leader is known");
        } else {
            case.pipeline.leader_changed(false, None, 2);
        }
        for (serial, _, draft) in draft.into_iter().chain(std::iter::from_fn(|| case.draft())) {
            let written = draft.prepare(&mut case.tree.lock().unwrap());
            assert!(!case.pipeline.entry_prepared(serial, written));
        }
        assert_eq!(case.pipeline.load(), (2, 0), "over: {over}, taken: {taken}");
        case.open(3);
        assert_eq!(case.next(), Some(vec![1, 2]), "over: {over}, taken: {taken}");
    }
}
