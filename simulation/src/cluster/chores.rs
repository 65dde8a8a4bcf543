//! Background jobs that run on random members during faults: checkpoints, snapshots, replays and
//! history queries.

use super::machine::{Called, Up};
use super::{CALL_LIMIT, Cluster};
use crate::runtime::{NodeRt, sleep_us};
use cvlan_core::Rules;
use cvlan_core::id::Seq;
use cvlan_raft::{HistoryError, Member};
use std::sync::Arc;

impl Cluster {
    /// Runs random jobs one at a time until fault injection stops.
    pub(super) async fn chores(self: Arc<Self>) {
        while !self.is_calm() && !self.over() {
            sleep_us(1_000_000 + self.draw(6_000_000)).await;
            let Some(up) = self.any() else { continue };
            match self.draw(6) {
                0 | 1 => self.attest(&up).await,
                2 => self.snapshot(&up).await,
                3 => self.replay(&up).await,
                4 => self.ask_time(&up).await,
                _ => self.read_page(&up).await,
            }
        }
    }

    async fn attest(&self, up: &Up) {
        let attested =
            up.call(2 * CALL_LIMIT, |member| async move { member.checkpoint().await }).await;
        if let Called::Done(Ok(attested)) = attested {
            self.count(|c| c.one("checkpoints"));
            let seq = attested.checkpoint.seq.0;
            if self.ledger.root_at(seq).is_some_and(|root| root != attested.root) {
                self.ledger.broken(format!("the checkpoint at event {seq} has a different root"));
            }
        }
    }

    async fn snapshot(&self, up: &Up) {
        let made =
            up.call(CALL_LIMIT, |member| async move { member.snapshot().await.is_ok() }).await;
        self.count(|c| c.add("snapshots", u64::from(matches!(made, Called::Done(true)))));
    }

    /// Replays a member's log up to its current head. A damaged or trimmed log cannot be replayed;
    /// the final checks verify that it has recovered.
    async fn replay(&self, up: &Up) {
        let head = up.member.head();
        let seq = head.seq;
        let verify =
            move |member: Member<Rules, NodeRt>| async move { member.log_verify(Some(seq)).await };
        if let Called::Done(Ok(report)) = up.call(CALL_LIMIT, verify).await {
            self.count(|c| c.one("replays"));
            if let Err(violation) = self.leads_to(up.at, &report, &head, self.machines.len() == 1) {
                self.ledger.broken(violation);
            }
        }
    }

    /// Checks that a timestamp resolves to the last event at or before it.
    async fn ask_time(&self, up: &Up) {
        let head = up.member.head().seq.0;
        // A member that has just joined has no events yet.
        if head == 0 {
            return;
        }
        let Some(time) = self.ledger.time_of(1 + self.draw(head)) else { return };
        let ask =
            move |member: Member<Rules, NodeRt>| async move { member.seq_at_time(time).await };
        let Called::Done(Ok(Seq(found))) = up.call(CALL_LIMIT, ask).await else { return };
        // The member may by now be ahead of the ledger's contiguous prefix.
        if found > self.ledger.last() {
            return;
        }
        self.count(|c| c.one("times"));
        let next = self.ledger.time_of(found + 1).filter(|_| found < head);
        if self.ledger.time_of(found) != Some(time) || next.is_some_and(|next| next <= time) {
            self.ledger.broken(format!("s{}: event {found} is not the last at {time} ms", up.at));
        }
    }

    async fn read_page(&self, up: &Up) {
        let (from, head) = (up.member.status().history_from.max(1), up.member.head().seq.0);
        let from = from + self.draw((head + 1).saturating_sub(from));
        let read =
            move |member: Member<Rules, NodeRt>| async move { member.history(Seq(from), 50).await };
        match up.call(CALL_LIMIT, read).await {
            Called::Done(Ok(events)) => self.ledger.read_back(&events),
            Called::Done(Err(HistoryError::Gone { first })) => self.gone(up, from, first),
            Called::Done(Err(_)) | Called::Gone | Called::Late => {}
        }
    }
}
