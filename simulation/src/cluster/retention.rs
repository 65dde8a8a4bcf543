//! History retention: some seeds keep history for a limited time, and some of their machines export
//! it before it is trimmed.
//!
//! ```text
//! leader: historyTrimmed ─► each member removes files ◄── watched: only trimmed events may disappear
//! `--history-export`: reads events before they are trimmed ─► written ─► releases them; sometimes it stalls
//! ```
//! Exported events outlive the process, as files do. A snapshot from another member also replaces
//! history; the missing events are then backfilled from other members.

use super::machine::{CallOutcome, Machine, RunningMember};
use super::{CALL_TIMEOUT, Cluster};
use crate::lock;
use crate::runtime::{NodeRt, sleep_us};
use cvlan_core::generator::Rng;
use cvlan_core::id::Seq;
use cvlan_core::machine::{StateMachine as _, SystemFact};
use cvlan_core::{Rules, State};
use cvlan_proto::v1::Event;
use cvlan_raft::{HistoryError, Limits, Member, Status};
use std::sync::{Arc, Mutex};

/// Maximum number of events exported at once.
const PAGE: u64 = 60;

/// The retention settings of a seed.
pub(super) struct Retention {
    /// Bit mask of the machines that hold history until it is exported.
    exporters: u64,
    rng: Mutex<Rng>,
}

/// The history of one member, as observed from outside.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The first event at the last observation; 0 before any.
    from: u64,
    /// Events before this one are trimmed, according to any run of the member. Recovery may stop
    /// short of it.
    trimmed_before: u64,
    /// Since the last observation, a snapshot has replaced everything before this event.
    replaced_before: u64,
    /// History started late and was never complete again, so the tree of earlier events may be
    /// missing.
    late: bool,
    /// Exported up to this event.
    exported: u64,
}

impl History {
    /// Records that an entry or a snapshot was applied.
    pub(super) fn applied(&mut self, state: &State) {
        self.trimmed_before = self.trimmed_before.max(Rules::history_from(state).0);
    }

    /// Records that a snapshot replaced everything up to this event.
    pub(super) fn record_snapshot(&mut self, seq: u64) {
        self.replaced_before = self.replaced_before.max(seq + 1);
    }

    /// Records where history now begins and returns how many events disappeared. Events from `retain_from`
    /// on must still exist.
    fn observe(&mut self, from: u64, retain_from: u64) -> Result<u64, String> {
        let (before, replaced_before) =
            (std::mem::replace(&mut self.from, from), std::mem::take(&mut self.replaced_before));
        self.late = from > 1 && (self.late || before == 0 || replaced_before > 0);
        match before {
            0 => Ok(0),
            _ if from <= before || from <= replaced_before => Ok(0),
            _ if from <= retain_from => Ok(from - before),
            _ => Err(format!(
                "history began at event {before} and now begins at {from}, but events from \
                 {retain_from} on must be retained"
            )),
        }
    }
}

impl Retention {
    /// Half of the seeds trim history. They use short segments and frequent snapshots, so that
    /// files really are deleted.
    pub(super) fn draw(mut rng: Rng, plain: bool, limits: &mut Limits) -> Self {
        let mut exporters = 0;
        if rng.one_in(2) && !plain {
            limits.history_ms = 15_000 + rng.below(90_000);
            limits.history_check_ms = 1_000 + rng.below(5_000);
            limits.segment_bytes = 1024 * (4 + rng.below(20));
            limits.snapshot_events = 30 + rng.below(120);
            limits.snapshots_kept = 2;
            limits.purge_behind = rng.below(60);
            exporters = if rng.one_in(3) { 0 } else { rng.next() };
        }
        Self { exporters, rng: Mutex::new(rng) }
    }

    /// The first event that a machine's member must retain, even if the log has trimmed it.
    pub(super) fn holds(&self, machine: &Machine) -> Option<u64> {
        (self.exporters >> machine.at & 1 == 1).then(|| machine.state().history.exported + 1)
    }

    fn below(&self, n: u64) -> u64 {
        lock(&self.rng).below(n)
    }
}

/// The first event that the log has not trimmed, according to a member's applied state.
fn trimmed_before(member: &Member<Rules, NodeRt>) -> u64 {
    Rules::history_from(&member.head().state).0
}

impl Cluster {
    /// Checks where a member's history begins: only trimmed events that no export holds may
    /// disappear.
    pub(super) fn check_history_start(
        &self,
        machine: &Machine,
        member: &Member<Rules, NodeRt>,
        status: &Status,
        opened: bool,
    ) {
        let held = self.retention.holds(machine).unwrap_or(u64::MAX);
        let observed = {
            let mut now = machine.state();
            // A snapshot installed just before the process exited.
            if let Some(seq) =
                status.snapshot_seq.filter(|seq| opened && seq + 1 == status.history_from)
            {
                now.history.record_snapshot(seq);
            }
            now.history.applied(&member.head().state);
            let trimmed_before = now.history.trimmed_before;
            now.history
                .observe(status.history_from, trimmed_before.min(held))
                .map(|check_trimmed_read| (check_trimmed_read, held < trimmed_before))
        };
        match observed {
            Ok((check_trimmed_read, holds)) => self.count(|c| {
                c.add("trims", u64::from(check_trimmed_read > 0));
                c.add("events_gone", check_trimmed_read);
                c.add("held", u64::from(holds));
            }),
            Err(why) => {
                self.ledger.report_violation(format!("s{} m{}: {why}", machine.at, status.member))
            }
        }
    }

    /// Checks a member's claim that event `from` is trimmed.
    pub(super) fn check_trimmed_read(&self, up: &RunningMember, from: u64, first: Seq) {
        let begins = up.member.status().history_from;
        if begins <= from {
            self.ledger.report_violation(format!(
                "s{} has history from event {begins}, but a read of {from} reported {first} as \
                 the first",
                up.at
            ));
        }
    }

    /// The first event that a member must have, if any other member has it.
    pub(super) fn history_due(&self, up: &RunningMember) -> u64 {
        let held = self.machines.get(up.at).and_then(|machine| self.retention.holds(machine));
        trimmed_before(&up.member).min(held.unwrap_or(u64::MAX))
    }

    /// Returns true if this machine may lack the tree over all events.
    pub(super) fn tree_is_late(&self, up: &RunningMember) -> bool {
        self.machines.get(up.at).is_some_and(|machine| machine.state().history.late)
    }

    /// Exports events before they are trimmed, as long as the process lives.
    pub(super) async fn export(self: Arc<Self>, up: RunningMember) {
        let Some(machine) = self.machines.get(up.at).cloned() else { return };
        loop {
            let stalls = self.retention.below(15) == 0 && !self.is_calm();
            let pause_ms = if stalls {
                10_000 + self.retention.below(60_000)
            } else {
                200 + self.retention.below(2_000)
            };
            sleep_us(pause_ms * 1000).await;
            if self.is_over() || up.process.is_dead() {
                return;
            }
            let from = machine.state().history.exported + 1;
            let (to, begins) = (trimmed_before(&up.member) - 1, up.member.status().history_from);
            if from > to {
                continue;
            }
            let exported = if begins > from {
                // The missing events are being backfilled, or no member has them.
                if !up.member.has_no_older_history() {
                    continue;
                }
                self.count(|c| c.increment("exports_lost"));
                to.min(begins - 1)
            } else {
                let limit = (to - from + 1).min(1 + self.retention.below(PAGE));
                let read = move |member: Member<Rules, NodeRt>| async move {
                    member.history(Seq(from), limit as usize).await
                };
                match up.call(CALL_TIMEOUT, read).await {
                    CallOutcome::Done(Ok(events)) => {
                        self.ledger.read_back(&events);
                        self.count(|c| c.add("exported", events.len() as u64));
                        events.last().map_or(from - 1, |(last, _)| last.0)
                    }
                    CallOutcome::Done(Err(HistoryError::Trimmed { first })) => {
                        self.check_trimmed_read(&up, from, first);
                        continue;
                    }
                    CallOutcome::Done(Err(_)) | CallOutcome::Exited | CallOutcome::TimedOut => {
                        continue;
                    }
                }
            };
            if !up.process.is_dead() {
                machine.state().history.exported = exported;
                up.member.history_hold(Seq(exported + 1));
            }
        }
    }

    /// Checks that the log trims nothing within the retention period, and never trims the same
    /// range twice.
    pub(super) fn check_retention_period(&self, events: &[Event]) -> Result<(), String> {
        let (history_ms, mut before) = (self.limits.history_ms, 1);
        for event in events {
            let Some(SystemFact::HistoryTrimmed { first }) = Rules::event_fact(event) else {
                continue;
            };
            let last = (first.0 as usize).checked_sub(2).and_then(|at| events.get(at));
            let is_old =
                last.is_some_and(|last| Rules::time_ms(last) + history_ms <= Rules::time_ms(event));
            if history_ms == 0 || first.0 <= before || first.0 > event.seq || !is_old {
                return Err(format!(
                    "event {} trims the history before event {first} too early",
                    event.seq
                ));
            }
            before = first.0;
            self.count(|c| c.increment("history_trimmed"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_disappears_only_if_trimmed_or_replaced_by_a_snapshot() {
        let mut history = History::default();
        assert_eq!((history.observe(1, 1), history.late), (Ok(0), false));
        assert_eq!(
            (history.observe(40, 41), history.late),
            (Ok(39), false),
            "trimmed, and the tree of it is there"
        );
        assert!(history.observe(42, 41).is_err());
        history.record_snapshot(99);
        assert_eq!(
            (history.observe(70, 41), history.late),
            (Ok(0), true),
            "already filled up again, a part of it"
        );
        assert!(history.observe(71, 41).is_err(), "that was once");
        assert_eq!((history.observe(41, 41), history.late), (Ok(0), true));
        assert_eq!((history.observe(1, 41), history.late), (Ok(0), false), "whole again");
        let mut joined = History::default();
        assert_eq!((joined.observe(500, 1), joined.late), (Ok(0), true));
    }
}
