//! Checks past states against the ledger. It runs after the other checks and draws no random number, so it changes no
//! seed's history.

use super::machine::{CallOutcome, RunningMember};
use super::{CALL_TIMEOUT, Cluster};
use cvlan_core::id::Seq;
use cvlan_core::machine::StateMachine as _;
use cvlan_core::{Rules, State};
use cvlan_proto::v1::Event;

/// Moments checked on each member, evenly spaced from its earliest one.
const MOMENTS: u64 = 3;

fn saved(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    Rules::save(state, &mut |chunk| bytes.extend_from_slice(chunk));
    bytes
}

impl Cluster {
    /// Checks that a member's past states equal a fold of the ledger's events.
    pub(super) async fn check_past_states(
        &self,
        up: &RunningMember,
        events: &[Event],
    ) -> Result<(), String> {
        let earliest = up.call(CALL_TIMEOUT, |member| async move {
            // A trim would move the earliest moment during the check.
            let pin = member.pin_history(Seq(1));
            member.earliest_moment().await.map(|first| (first, pin))
        });
        let CallOutcome::Done(Ok((Seq(first), _pin))) = earliest.await else {
            return Err(format!("s{} did not return its earliest moment", up.at));
        };
        let (last, mut expected) = (events.len() as u64, State::default());
        let mut events = events.iter().peekable();
        let moments = (0..MOMENTS).map(|n| first + last.saturating_sub(first) * n / MOMENTS);
        for seq in moments.filter(|seq| *seq <= last) {
            while let Some(event) = events.next_if(|event| event.seq <= seq) {
                Rules::apply(&mut expected, event);
            }
            let query =
                up.call(
                    CALL_TIMEOUT,
                    move |member| async move { member.state_at(0, Seq(seq)).await },
                );
            let head = match query.await {
                CallOutcome::Done(Ok(head)) => head,
                CallOutcome::Done(Err(error)) => {
                    return Err(format!("s{} has no state at event {seq}: {error}", up.at));
                }
                CallOutcome::Exited | CallOutcome::TimedOut => {
                    return Err(format!("s{} did not return the state at event {seq}", up.at));
                }
            };
            // A moment may lie between two events of a command, where the invariants need not hold.
            self.ledger.check_root(&head);
            if head.seq.0 != seq || saved(&head.state) != saved(&expected) {
                return Err(format!("the past state of s{} at event {seq} is wrong", up.at));
            }
            self.count(|c| c.increment("past_states"));
        }
        Ok(())
    }
}
