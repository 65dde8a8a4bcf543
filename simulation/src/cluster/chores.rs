//! Background jobs that run on random members during faults: checkpoints, snapshots, replays and
//! history queries.

use super::machine::{CallOutcome, RunningMember};
use super::{CALL_TIMEOUT, Cluster};
use crate::runtime::{NodeRt, sleep_us};
use cvlan_core::Rules;
use cvlan_core::id::Seq;
use cvlan_raft::{HistoryError, Member};
use std::sync::Arc;

impl Cluster {
    /// Runs random jobs one at a time until fault injection stops.
    pub(super) async fn run_background_jobs(self: Arc<Self>) {
        while !self.is_calm() && !self.is_over() {
            sleep_us(1_000_000 + self.draw(6_000_000)).await;
            let Some(up) = self.random_member() else { continue };
            match self.draw(6) {
                0 | 1 => self.attest(&up).await,
                2 => self.snapshot(&up).await,
                3 => self.replay(&up).await,
                4 => self.check_time_lookup(&up).await,
                _ => self.read_page(&up).await,
            }
        }
    }

    async fn attest(&self, up: &RunningMember) {
        let attested =
            up.call(2 * CALL_TIMEOUT, |member| async move { member.checkpoint().await }).await;
        if let CallOutcome::Done(Ok(attested)) = attested {
            self.count(|c| c.increment("checkpoints"));
            let seq = attested.checkpoint.seq.0;
            if self.ledger.root_at(seq).is_some_and(|root| root != attested.root) {
                self.ledger.report_violation(format!(
                    "the checkpoint at event {seq} has a different root"
                ));
            }
        }
    }

    async fn snapshot(&self, up: &RunningMember) {
        let result =
            up.call(CALL_TIMEOUT, |member| async move { member.snapshot().await.is_ok() }).await;
        self.count(|c| c.add("snapshots", u64::from(matches!(result, CallOutcome::Done(true)))));
    }

    /// Replays a member's log up to its current head. A damaged or trimmed log cannot be replayed;
    /// the final checks verify that it has recovered.
    async fn replay(&self, up: &RunningMember) {
        let head = up.member.head();
        let seq = head.seq;
        let verify =
            move |member: Member<Rules, NodeRt>| async move { member.log_verify(Some(seq)).await };
        if let CallOutcome::Done(Ok(report)) = up.call(CALL_TIMEOUT, verify).await {
            self.count(|c| c.increment("replays"));
            if let Err(violation) =
                self.check_replay_matches(up.at, &report, &head, self.machines.len() == 1)
            {
                self.ledger.report_violation(violation);
            }
        }
    }

    /// Checks that a timestamp resolves to the last event at or before it.
    async fn check_time_lookup(&self, up: &RunningMember) {
        let head = up.member.head().seq.0;
        // A member that has just joined has no events yet.
        if head == 0 {
            return;
        }
        let Some(time) = self.ledger.time_of(1 + self.draw(head)) else { return };
        let lookup =
            move |member: Member<Rules, NodeRt>| async move { member.seq_at_time(time).await };
        let CallOutcome::Done(Ok(Seq(found))) = up.call(CALL_TIMEOUT, lookup).await else { return };
        // The member may by now be ahead of the ledger's contiguous prefix.
        if found > self.ledger.last() {
            return;
        }
        self.count(|c| c.increment("times"));
        let next = self.ledger.time_of(found + 1).filter(|_| found < head);
        if self.ledger.time_of(found) != Some(time) || next.is_some_and(|next| next <= time) {
            self.ledger.report_violation(format!(
                "s{}: event {found} is not the last at {time} ms",
                up.at
            ));
        }
    }

    async fn read_page(&self, up: &RunningMember) {
        let (from, head) = (up.member.status().history_from.max(1), up.member.head().seq.0);
        let from = from + self.draw((head + 1).saturating_sub(from));
        let read =
            move |member: Member<Rules, NodeRt>| async move { member.history(Seq(from), 50).await };
        match up.call(CALL_TIMEOUT, read).await {
            CallOutcome::Done(Ok(events)) => self.ledger.read_back(&events),
            CallOutcome::Done(Err(HistoryError::Trimmed { first })) => {
                self.check_trimmed_read(up, from, first)
            }
            CallOutcome::Done(Err(_)) | CallOutcome::Exited | CallOutcome::TimedOut => {}
        }
    }
}
