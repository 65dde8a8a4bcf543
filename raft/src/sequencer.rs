//! The sequencer decides queued commands against the head that includes all in-flight entries. It
//! is one task with no timer: a lone caller waits for one sync, and concurrent callers share one.
//! [`crate::proposer`] builds the entry while the next turn is decided.

use crate::error::WriteError;
use crate::member_state::{EssentialTask, MemberState};
use crate::options::Limits;
use crate::pipeline::{Decision, Draft, Turn, Verdict};
use crate::sessions::Seen;
use crate::sync::yield_now;
use cvlan_base::id::{Epoch, Seq};
use cvlan_base::log::EntryWriter;
use cvlan_base::machine::{Context, DedupId, StateMachine, SystemFact};
use openraft::AsyncRuntime;
use std::future::poll_fn;
use std::sync::Arc;

/// Maximum number of events to preallocate for an entry.
const MAX_PREALLOCATED_EVENTS: usize = 4096;

/// Runs until the pipeline is closed.
pub(crate) async fn run<M: StateMachine, RT: AsyncRuntime>(shared: Arc<MemberState<M, RT>>) {
    let _watch = EssentialTask(shared.clone(), "the sequencer");
    while let Some(turn) = poll_fn(|context| shared.pipeline.poll_turn(context)).await {
        let generation = turn.generation;
        let decision = decide(turn, &shared.limits);
        if let Some(unlogged) = shared.pipeline.turn_decided(generation, decision) {
            shared.confirm.unlogged(unlogged);
        }
        if shared.pipeline.has_turn() {
            yield_now().await;
        }
    }
}

/// Decides commands in order, each against the head that the previous ones produced.
pub(crate) fn decide<M: StateMachine, RT: AsyncRuntime>(
    turn: Turn<M, RT>,
    limits: &Limits,
) -> Decision<M, RT> {
    let Turn { head, clock_ms, commands: mut rest, .. } = turn;
    let events = rest
        .iter()
        .map(|pending| M::weight(&pending.command))
        .sum::<usize>()
        .min(MAX_PREALLOCATED_EVENTS);
    let mut work = Work::<M> {
        clock_ms,
        known_level: limits.known_level::<M>(),
        last: None,
        draft: Draft {
            first_seq: Seq(head.seq.0 + 1),
            head,
            noted: Vec::new(),
            events: Vec::with_capacity(events),
            bytes: 0,
        },
    };
    let mut decided = Vec::with_capacity(rest.len());
    while work.draft.bytes < limits.entry_bytes
        && let Some(pending) = rest.pop_front()
    {
        let verdict = work.command(&pending.command, pending.epoch, limits.command_bytes);
        let first = pending.epoch.is_some();
        decided.push((pending, verdict));
        if first {
            break;
        }
    }
    Decision { draft: work.draft, decided, rest }
}

struct Work<M: StateMachine> {
    clock_ms: u64,
    known_level: u32,
    /// The deduplication number of the latest command that produced events.
    last: Option<DedupId>,
    draft: Draft<M>,
}

impl<M: StateMachine> Work<M> {
    fn command(
        &mut self,
        command: &M::Command,
        epoch: Option<Epoch>,
        command_bytes: usize,
    ) -> Verdict<M> {
        let Draft { head, noted, events: all, bytes: total_bytes, .. } = &mut self.draft;
        match epoch {
            Some(_) if head.seq.0 > 0 => return Verdict::Rejected(WriteError::AlreadyBootstrapped),
            None if head.seq.0 == 0 => return Verdict::Rejected(WriteError::NotBootstrapped),
            _ => {}
        }
        if let Some(once) = M::dedup_id(command) {
            match head.sessions.lookup(once) {
                Seen::No => {}
                Seen::Done(outcome) => return Verdict::Repeated(outcome),
                Seen::Forgotten => return Verdict::Rejected(WriteError::OutcomeUnknown),
            }
        }
        let next_seq = Seq(head.seq.0 + 1);
        let (epoch_now, level, known_level) = (head.epoch, head.feature_level, self.known_level);
        // Recomputed for each command, because the previous one may have set the log's time back.
        let (time_ms, clock_ms) = (head.time_ms.max(self.clock_ms), self.clock_ms);
        let context = Context {
            epoch: epoch_now,
            next_seq,
            time_ms,
            clock_ms,
            level,
            supported_level: known_level,
        };
        let events = match M::decide(&head.state, &context, command) {
            Ok(events) => events,
            Err(rejection) => return Verdict::Rejected(WriteError::Rejected(rejection)),
        };
        let Some(first) = events.first() else { return Verdict::Unchanged(head.checkpoint()) };
        // An epoch can only be started offline, in a directory that no member has open.
        if let Some(SystemFact::EpochBegun { .. }) = M::event_fact(first) {
            return Verdict::Rejected(WriteError::AlreadyBootstrapped);
        }
        // Check the size before folding, so that an oversized command has no effect.
        let bytes =
            events.iter().map(|event| EntryWriter::event_bytes(M::encoded_len(event))).sum();
        if bytes > command_bytes {
            return Verdict::Rejected(WriteError::TooLarge { bytes, limit: command_bytes });
        }
        let mut before = all.last();
        for event in &events {
            let due = Seq(head.seq.0 + 1);
            assert_eq!(M::seq(event), due, "decide must number its events from next_seq");
            self.last = head.fold::<M>(event, before.map(|event| (event, self.last)), noted);
            before = Some(event);
        }
        // The bootstrap command supplies the epoch.
        head.epoch = epoch.unwrap_or(head.epoch);
        *total_bytes += bytes;
        let first = all.len();
        all.extend(events);
        Verdict::Events(first..all.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counter::{Command, Count, Counter};
    use crate::head::Head;
    use crate::pipeline::{PendingCommand, PreparedEntry};
    use crate::replay::{Replay, Replayed};
    use crate::types::{Cfg, Entry, LeaderId, LogId};
    use bytes::Bytes;
    use openraft::EntryPayload;
    use openraft::type_config::TypeConfigExt;
    use openraft_rt_tokio::TokioRuntime as Rt;
    use proptest::prelude::*;

    const EPOCH: Epoch = Epoch([5; 16]);

    fn turn(head: Head<Count>, commands: Vec<Command>) -> Turn<Counter, Rt> {
        let first = head.seq.0 == 0;
        let pending = |command| {
            let (reply, _) = Cfg::<Rt>::oneshot();
            PendingCommand {
                command: Box::new(command),
                epoch: first.then_some(EPOCH),
                reply,
                since_us: 0,
                decided_before: false,
                maybe_executed: false,
            }
        };
        Turn {
            generation: 1,
            clock_ms: 1_000_000 + head.seq.0,
            head,
            commands: commands.into_iter().map(pending).collect(),
        }
    }

    /// Returns an entry with a single command.
    fn written(head: &Head<Count>, by: u64) -> PreparedEntry<Counter> {
        decide(turn(head.clone(), vec![Command::add(by)]), &Limits::default())
            .draft
            .prepare(&mut Default::default())
    }

    fn entry(index: u64, written: &PreparedEntry<Counter>) -> Entry {
        let log_id = LogId { leader_id: LeaderId { term: 1, node_id: 1 }, index };
        Entry { log_id, payload: EntryPayload::Normal(written.frame.clone()) }
    }

    fn command() -> impl Strategy<Value = Command> {
        let once = proptest::option::of(
            (1u64..4, 1u64..8).prop_map(|(session, n)| DedupId { session, n }),
        );
        prop_oneof![
            8 => (any::<u64>(), 0u32..4, proptest::collection::vec(any::<u8>(), 0..40), once)
                .prop_map(|(by, times, note, once)| Command::Add { by, times, note: note.into(), once }),
            1 => Just(Command::Refuse),
            1 => Just(Command::System(SystemFact::CheckpointOpened)),
            1 => (0u64..2_000_000).prop_map(|to_ms| Command::System(SystemFact::TimeSetBack { to_ms })),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(200))]

        /// Followers fold the same state from the bytes as the leader computed while deciding. The
        /// leader continues from heads without their tree, or from complete ones as after a new
        /// term.
        #[test]
        fn replay_matches_live_state(batches in proptest::collection::vec((any::<bool>(), proptest::collection::vec(command(), 1..12)), 1..12)) {
            let limits = Limits { entry_bytes: 300, ..Limits::default() };
            let first = written(&Head::default(), 1);
            let mut replay = Replay::<Counter>::default();
            replay.entry(&entry(0, &first)).unwrap();
            let (mut head, mut last) = (first.head, Default::default());
            for ((whole, commands), index) in batches.into_iter().zip(1..) {
                let all = commands.len();
                let Decision { draft, decided, rest } = decide(turn(head.clone(), commands), &limits);
                prop_assert_eq!(decided.len() + rest.len(), all);
                if draft.events.is_empty() {
                    continue;
                }
                head = draft.head.clone();
                let written = draft.prepare(&mut last);
                replay.entry(&entry(index, &written)).unwrap();
                prop_assert_eq!(written.head.save::<Counter>(), replay.head.save::<Counter>());
                let loaded = Head::load::<Counter>(&written.head.save::<Counter>()).unwrap();
                prop_assert_eq!(loaded.save::<Counter>(), written.head.save::<Counter>());
                if whole {
                    head = written.head;
                }
            }
        }
    }

    #[test]
    fn time_continues_from_reset_value_within_an_entry() {
        let mut head = written(&Head::default(), 1).head;
        head.time_ms = 9_000_000;
        let repair = Command::System(SystemFact::TimeSetBack { to_ms: 1_000_000 });
        let commands = vec![Command::add(1), repair, Command::add(2)];
        let Decision { draft, .. } = decide(turn(head, commands), &Limits::default());
        let times: Vec<u64> = draft.events.iter().map(|event| event.time_ms).collect();
        assert_eq!(times, [9_000_000, 9_000_000, 1_000_001]);
        assert_eq!(draft.head.time_ms, 1_000_001);
    }

    #[test]
    fn an_entry_of_another_history_is_skipped() {
        let first = written(&Head::default(), 1);
        let (second, other) = (written(&first.head, 2), written(&first.head, 3));
        let (third, after_other) = (written(&second.head, 4), written(&other.head, 5));
        let foreign = written(&Head { epoch: Epoch([9; 16]), ..second.head.clone() }, 6);
        let mut replay = Replay::<Counter>::default();
        // Cases: sequence number already used; valid number on a different root; different epoch;
        // the first entry again.
        let log = [&first, &second, &other, &after_other, &foreign, &first, &third];
        let folded: Vec<bool> = log
            .iter()
            .zip(0..)
            .map(|(written, index)| {
                matches!(replay.entry(&entry(index, written)).unwrap(), Replayed::Folded { .. })
            })
            .collect();
        assert_eq!(folded, [true, true, false, false, false, false, true]);
        assert_eq!(replay.position.skipped, [2, 3, 4, 5]);
        assert_eq!(replay.head.save::<Counter>(), third.head.save::<Counter>());
    }

    #[test]
    fn oversized_command_has_no_effect() {
        let limits = Limits { command_bytes: 200, ..Limits::default() };
        let large = Command::Add { by: 1, times: 9, note: Bytes::new(), once: None };
        let turn =
            turn(written(&Head::default(), 1).head, vec![Command::add(1), large, Command::add(2)]);
        let Decision { draft, decided, .. } = decide(turn, &limits);
        assert_eq!(draft.head.state.sum, 4);
        assert!(matches!(
            decided[1].1,
            Verdict::Rejected(WriteError::TooLarge { bytes: 459, limit: 200 })
        ));
        assert_eq!(draft.events.len(), 2);
    }
}
