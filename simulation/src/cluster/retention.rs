//! History retention: some seeds keep history for a limited time, and some of their machines export
//! it before it is trimmed.
//!
//! ```text
//! leader: historyTrimmed ─► each member removes files ◄── watched: only trimmed events may disappear
//! `--history-export`: reads events before they are trimmed ─► written ─► releases them; sometimes it stalls
//! ```
//! Exported events outlive the process, as files do. A snapshot from another member also replaces
//! history; the missing events are then backfilled from other members.

use super::machine::{Called, Machine, Up};
use super::{CALL_LIMIT, Cluster};
use crate::lock;
use crate::runtime::{NodeRt, sleep_us};
use cvlan_core::generator::Rng;
use cvlan_core::id::Seq;
use cvlan_core::machine::{Machine as _, SystemFact};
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
    let_go: u64,
    /// Since the last observation, a snapshot has replaced everything before this event.
    jumped: u64,
    /// History started late and was never complete again, so the tree of earlier events may be
    /// missing.
    late: bool,
    /// Exported up to this event.
    written: u64,
}

impl History {
    /// Records that an entry or a snapshot was applied.
    pub(super) fn applied(&mut self, state: &State) {
        self.let_go = self.let_go.max(Rules::history_from(state).0);
    }

    /// Records that a snapshot replaced everything up to this event.
    pub(super) fn jumps(&mut self, seq: u64) {
        self.jumped = self.jumped.max(seq + 1);
    }

    /// Records where history now begins and returns how many events disappeared. Events from `free`
    /// on must still exist.
    fn seen(&mut self, from: u64, free: u64) -> Result<u64, String> {
        let (before, jumped) =
            (std::mem::replace(&mut self.from, from), std::mem::take(&mut self.jumped));
        self.late = from > 1 && (self.late || before == 0 || jumped > 0);
        match before {
            0 => Ok(0),
            _ if from <= before || from <= jumped => Ok(0),
            _ if from <= free => Ok(from - before),
            _ => Err(format!(
                "history began at event {before} and now begins at {from}, but events from \
                 {free} on must be retained"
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
        (self.exporters >> machine.at & 1 == 1).then(|| machine.now().history.written + 1)
    }

    fn below(&self, n: u64) -> u64 {
        lock(&self.rng).below(n)
    }
}

/// The first event that the log has not trimmed, according to a member's applied state.
fn let_go(member: &Member<Rules, NodeRt>) -> u64 {
    Rules::history_from(&member.head().machine).0
}

impl Cluster {
    /// Checks where a member's history begins: only trimmed events that no export holds may
    /// disappear.
    pub(super) fn history_seen(
        &self,
        machine: &Machine,
        member: &Member<Rules, NodeRt>,
        status: &Status,
        opened: bool,
    ) {
        let held = self.retention.holds(machine).unwrap_or(u64::MAX);
        let seen = {
            let mut now = machine.now();
            // A snapshot installed just before the process exited.
            if let Some(seq) =
                status.snapshot_seq.filter(|seq| opened && seq + 1 == status.history_from)
            {
                now.history.jumps(seq);
            }
            now.history.applied(&member.head().machine);
            let let_go = now.history.let_go;
            now.history
                .seen(status.history_from, let_go.min(held))
                .map(|gone| (gone, held < let_go))
        };
        match seen {
            Ok((gone, holds)) => self.count(|c| {
                c.add("trims", u64::from(gone > 0));
                c.add("events_gone", gone);
                c.add("held", u64::from(holds));
            }),
            Err(why) => self.ledger.broken(format!("s{} m{}: {why}", machine.at, status.member)),
        }
    }

    /// Checks a member's claim that event `from` is trimmed.
    pub(super) fn gone(&self, up: &Up, from: u64, first: Seq) {
        let begins = up.member.status().history_from;
        if begins <= from {
            self.ledger.broken(format!(
                "s{} has history from event {begins}, but a read of {from} reported {first} as \
                 the first",
                up.at
            ));
        }
    }

    /// The first event that a member must have, if any other member has it.
    pub(super) fn history_due(&self, up: &Up) -> u64 {
        let held = self.machines.get(up.at).and_then(|machine| self.retention.holds(machine));
        let_go(&up.member).min(held.unwrap_or(u64::MAX))
    }

    /// Returns true if this machine may lack the tree over all events.
    pub(super) fn tree_is_late(&self, up: &Up) -> bool {
        self.machines.get(up.at).is_some_and(|machine| machine.now().history.late)
    }

    /// Exports events before they are trimmed, as long as the process lives.
    pub(super) async fn export(self: Arc<Self>, up: Up) {
        let Some(machine) = self.machines.get(up.at).cloned() else { return };
        loop {
            let stalls = self.retention.below(15) == 0 && !self.is_calm();
            let rest_ms = if stalls {
                10_000 + self.retention.below(60_000)
            } else {
                200 + self.retention.below(2_000)
            };
            sleep_us(rest_ms * 1000).await;
            if self.over() || up.process.is_dead() {
                return;
            }
            let from = machine.now().history.written + 1;
            let (to, begins) = (let_go(&up.member) - 1, up.member.status().history_from);
            if from > to {
                continue;
            }
            let written = if begins > from {
                // The missing events are being backfilled, or no member has them.
                if !up.member.history_sought() {
                    continue;
                }
                self.count(|c| c.one("exports_lost"));
                to.min(begins - 1)
            } else {
                let limit = (to - from + 1).min(1 + self.retention.below(PAGE));
                let read = move |member: Member<Rules, NodeRt>| async move {
                    member.history(Seq(from), limit as usize).await
                };
                match up.call(CALL_LIMIT, read).await {
                    Called::Done(Ok(events)) => {
                        self.ledger.read_back(&events);
                        self.count(|c| c.add("exported", events.len() as u64));
                        events.last().map_or(from - 1, |(last, _)| last.0)
                    }
                    Called::Done(Err(HistoryError::Gone { first })) => {
                        self.gone(&up, from, first);
                        continue;
                    }
                    Called::Done(Err(_)) | Called::Gone | Called::Late => continue,
                }
            };
            if !up.process.is_dead() {
                machine.now().history.written = written;
                up.member.history_hold(Seq(written + 1));
            }
        }
    }

    /// Checks that the log trims nothing within the retention period, and never trims the same
    /// range twice.
    pub(super) fn kept_long_enough(&self, events: &[Event]) -> Result<(), String> {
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
            self.count(|c| c.one("history_trimmed"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_goes_where_it_may_and_where_a_snapshot_takes_its_place() {
        let mut history = History::default();
        assert_eq!((history.seen(1, 1), history.late), (Ok(0), false));
        assert_eq!(
            (history.seen(40, 41), history.late),
            (Ok(39), false),
            "trimmed, and the tree of it is there"
        );
        assert!(history.seen(42, 41).is_err());
        history.jumps(99);
        assert_eq!(
            (history.seen(70, 41), history.late),
            (Ok(0), true),
            "already filled up again, a part of it"
        );
        assert!(history.seen(71, 41).is_err(), "that was once");
        assert_eq!((history.seen(41, 41), history.late), (Ok(0), true));
        assert_eq!((history.seen(1, 41), history.late), (Ok(0), false), "whole again");
        let mut joined = History::default();
        assert_eq!((joined.seen(500, 1), joined.late), (Ok(0), true));
    }
}
