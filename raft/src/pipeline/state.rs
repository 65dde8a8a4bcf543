//! The state behind the pipeline's lock, and the rules by which commands move through it.

use crate::clock::LeaderTime;
use crate::fault_injection::FaultInjection;
use crate::head::Head;
use crate::options::Limits;
use crate::pipeline::command::{DecidedCommands, PendingCommand, Verdict};
use crate::pipeline::entry::{InFlight, Stage};
use crate::pipeline::injected_heads::InjectedHeads;
use crate::types::Leader;
use cvlan_base::id::Seq;
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use std::collections::VecDeque;

/// While an entry is in flight, the next one waits for about this many events. Small entries share
/// a sync anyway, so many of them cost more than they gain.
pub(super) const BATCH_EVENTS_MIN: usize = 64;

/// Pending commands are spread over this many entries: one is decided, one is written, and the
/// callers of the third get their responses and come back with new commands.
const PIPELINE_STAGES: usize = 3;

/// A term in which this member is the leader and its first entry is applied.
pub(super) struct OpenTerm<M: StateMachine> {
    pub(super) leader: Leader,
    /// The head after every entry in flight; `None` while a turn has it.
    pub(super) head: Option<Head<M::State>>,
    pub(super) opened_us: u64,
    /// Set at the first turn.
    pub(super) leader_time: Option<LeaderTime>,
}

pub(super) struct PipelineState<M: StateMachine, RT: AsyncRuntime> {
    pub(super) queue: VecDeque<PendingCommand<M, RT>>,
    /// Commands to decide once more. They go before `queue` as soon as nothing is in flight.
    pub(super) retries: Vec<PendingCommand<M, RT>>,
    /// In the order of the log.
    pub(super) in_flight: VecDeque<InFlight<M, RT>>,
    pub(super) term: Option<OpenTerm<M>>,
    /// Counts openings and closings of terms. The result of a turn from an earlier count is void.
    pub(super) generation: u64,
    /// An entry in flight was skipped or rejected. Nothing is decided until none is in flight.
    pub(super) draining: bool,
    pub(super) last_serial: u64,
    /// The last event of the entry that was matched last; it is applied a moment later.
    pub(super) matched_seq: Seq,
    pub(super) injected_heads: InjectedHeads<M::State>,
    /// The leader, if it is another member.
    pub(super) other_leader: Option<u64>,
    /// Commands that are being forwarded, or wait for a confirmation. They may come back.
    pub(super) handed_out: usize,
    pub(super) stopped: bool,
}

impl<M: StateMachine, RT: AsyncRuntime> PipelineState<M, RT> {
    pub(super) fn new(faults: FaultInjection) -> Self {
        Self {
            queue: VecDeque::new(),
            retries: Vec::new(),
            in_flight: VecDeque::new(),
            term: None,
            generation: 0,
            draining: false,
            last_serial: 0,
            matched_seq: Seq(0),
            injected_heads: InjectedHeads::new(faults),
            other_leader: None,
            handed_out: 0,
            stopped: false,
        }
    }

    /// Number of unanswered commands that have no entry.
    pub(super) fn pending(&self) -> usize {
        self.queue.len() + self.retries.len() + self.handed_out
    }

    pub(super) fn has_turn(&self, limits: &Limits) -> bool {
        !self.draining
            && self.in_flight.len() < limits.in_flight
            && self.term.as_ref().is_some_and(|term| term.head.is_some())
            && match self.in_flight.is_empty() {
                true => !self.queue.is_empty(),
                false => self.has_full_batch(limits),
            }
    }

    /// How many commands the next turn takes.
    pub(super) fn turn_commands(&self, limits: &Limits) -> usize {
        let in_flight: usize = self.in_flight.iter().map(|entry| entry.decided.len()).sum();
        let share = ((self.queue.len() + in_flight) / PIPELINE_STAGES).max(BATCH_EVENTS_MIN);
        self.queue.len().min(limits.entry_commands).min(share)
    }

    fn has_full_batch(&self, limits: &Limits) -> bool {
        let enough = BATCH_EVENTS_MIN.min(limits.entry_commands);
        let mut events = 0;
        self.queue.len() >= enough
            || self.queue.iter().any(|pending| {
                events += M::weight(&pending.command);
                events >= enough
            })
    }

    /// Returns true if commands can be forwarded to another leader. No command in `queue` can be in
    /// the log.
    pub(super) fn can_forward(&self) -> bool {
        self.term.is_none() && self.other_leader.is_some() && !self.queue.is_empty()
    }

    pub(super) fn close_term(&mut self) {
        let head = self.term.take().and_then(|term| term.head);
        self.injected_heads.term_closed(head);
        self.generation += 1;
        self.draining = false;
    }

    /// Removes rejected entries from the front; their commands are decided again.
    pub(super) fn drop_rejected(&mut self) {
        while self.in_flight.front().is_some_and(|front| front.rejected) {
            self.drop_front();
        }
    }

    /// Removes the first entry in flight, which never becomes part of the log.
    pub(super) fn drop_front(&mut self) {
        let Some(entry) = self.in_flight.pop_front() else { return };
        if let Stage::Prepared(prepared) = entry.stage {
            self.injected_heads.entry_lost(prepared.head);
        }
        self.retry(entry.decided.into_iter().map(|(pending, _)| pending));
    }

    pub(super) fn retry(&mut self, commands: impl Iterator<Item = PendingCommand<M, RT>>) {
        let again = |pending| PendingCommand { decided_before: true, ..pending };
        self.retries.extend(commands.map(again));
    }

    /// Requeues the commands of a void turn. Returns them instead if the member has stopped.
    pub(super) fn requeue_void(
        &mut self,
        commands: Vec<PendingCommand<M, RT>>,
    ) -> Vec<PendingCommand<M, RT>> {
        if self.stopped {
            return commands;
        }
        self.retry(commands.into_iter());
        if self.in_flight.is_empty() && !self.draining {
            self.queue_retries();
        }
        Vec::new()
    }

    /// Removes commands that have waited too long: for a leader, behind an entry that is `stuck`, or
    /// for another decision.
    pub(super) fn take_late(
        &mut self,
        is_late: &impl Fn(&PendingCommand<M, RT>) -> bool,
        stuck: bool,
    ) -> Vec<PendingCommand<M, RT>> {
        let undecidable = self.term.is_none() || stuck;
        let mut late = Vec::new();
        let is_timed_out = |pending: &PendingCommand<M, RT>| {
            (undecidable || pending.decided_before) && is_late(pending)
        };
        while self.queue.front().is_some_and(is_timed_out) {
            late.extend(self.queue.pop_front());
        }
        let (late_retries, retries): (Vec<_>, _) =
            std::mem::take(&mut self.retries).into_iter().partition(is_late);
        self.retries = retries;
        late.extend(late_retries);
        late
    }

    /// Removes commands whose entry has been in flight too long. The leader is partitioned, or it
    /// was deposed and has not noticed.
    pub(super) fn take_overdue(
        &mut self,
        now_us: u64,
        mut limit_us: u64,
    ) -> Vec<PendingCommand<M, RT>> {
        let mut overdue: DecidedCommands<M, RT> = Vec::new();
        for entry in &mut self.in_flight {
            limit_us += entry.extra_time_us();
            let is_late = |(pending, _): &(PendingCommand<M, RT>, Verdict<M>)| {
                now_us.saturating_sub(pending.since_us.max(entry.proposed_us)) > limit_us
            };
            if entry.decided.iter().any(is_late) {
                let all = std::mem::take(&mut entry.decided);
                let (late, decided): (Vec<_>, _) = all.into_iter().partition(is_late);
                entry.decided = decided;
                overdue.extend(late);
            }
        }
        overdue.into_iter().map(|(pending, _)| pending).collect()
    }

    /// Puts the retries before the other commands.
    pub(super) fn queue_retries(&mut self) {
        let retries = std::mem::take(&mut self.retries);
        self.queue_first(retries.into());
    }

    pub(super) fn queue_first(&mut self, commands: VecDeque<PendingCommand<M, RT>>) {
        for pending in commands.into_iter().rev() {
            self.queue.push_front(pending);
        }
    }
}
