//! Transfers leadership if the leader's disk is full or stalled, because other members may still
//! accept writes. It does the same if the leader's clock is far from the majority of voters.
//!
//! The log reports a full disk while half a segment is left, so that an election still fits. If no
//! member has free space, leadership rotates once per [`RETRY_INTERVAL`]. The successor is the voter with the
//! most complete log. Its free space is not known here.
//!
//! A leader with a stalled disk would otherwise stay the leader: the others form a quorum, and it
//! buffers unwritten entries in memory. Its Raft core blocks at the first message that needs a
//! durable write. It learns of the new leader once the disk recovers.

use crate::error::MemberError;
use crate::membership::{TRANSFER_TIMEOUT, can_hand_over, hand_over};
use crate::running_member::RunningMember;
use crate::types::Cfg;
use cvlan_base::machine::StateMachine;
use openraft::AsyncRuntime;
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use std::sync::Weak;
use std::time::Duration;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Pause after a transfer attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// Checks periodically until the member stops.
pub(crate) async fn run<M: StateMachine, RT: AsyncRuntime>(member: Weak<RunningMember<M, RT>>) {
    let Some(mut halt) = member.upgrade().map(|member| member.shared.halt()) else { return };
    let mut pause = CHECK_INTERVAL;
    while !*halt.borrow_watched() {
        if let Select2::First(_) = Cfg::<RT>::select2(halt.changed(), Cfg::<RT>::sleep(pause)).await
        {
            return;
        }
        pause = CHECK_INTERVAL;
        let Some(member) = member.upgrade() else { return };
        let (stalled, full) = (member.shared.wal.stalled(), member.shared.wal.full());
        let clock_differs = member.shared.voters_clock.offset_ms() != 0;
        if !(stalled || full || clock_differs) || !can_hand_over(&member) {
            continue;
        }
        pause = RETRY_INTERVAL;
        let why = match (stalled, full) {
            (true, _) => "the disk is not responding",
            (false, true) => "the disk is full",
            (false, false) => "the clock differs from the majority of voters",
        };
        match hand_over(&member, None, TRANSFER_TIMEOUT).await {
            Ok(leader) => tracing::warn!(leader, "{why}; transferred leadership to another member"),
            Err(MemberError::TimedOut) if stalled => {
                tracing::warn!("{why}; asked another member to become the leader")
            }
            Err(error) => tracing::warn!(
                %error,
                "{why}, and the leadership transfer failed; retrying"
            ),
        }
    }
}
