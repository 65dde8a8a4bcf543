//! Raises the feature level once every member supports it. Events of a new type are written only
//! after that.
//!
//! ```text
//! Hello carries a member's feature level ─► the leader: all are above the log's level ─► LevelRaised ─► new kinds of events
//! ```
//! The leader waits for an unreachable member, which may return with its old version. It stops
//! waiting after [`ABSENCE_TIMEOUT`]; such a member, if it returns with an older version, stops at that event
//! and reports why. Members can be rolled back to the older version until the level is raised, but
//! not afterwards. A single-member log has no mixed-version period. It therefore stays at its level
//! for a grace period, unless a new event type is needed.

use crate::attest;
use crate::fault_injection::is_injected;
use crate::peer::limits::LOST_MS;
use crate::running_member::RunningMember;
use crate::types::Cfg;
use cvlan_base::machine::{StateMachine, SystemFact};
use openraft::AsyncRuntime;
use openraft::async_runtime::{Select2, WatchReceiver};
use openraft::type_config::TypeConfigExt;
use std::collections::BTreeSet;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A member that has not responded for this long no longer blocks the others.
const ABSENCE_TIMEOUT: Duration = Duration::from_secs(600);

/// Polls while the member runs, and raises the level when it is the leader.
pub(crate) async fn run_level_upgrade<M: StateMachine, RT: AsyncRuntime>(
    member: Weak<RunningMember<M, RT>>,
) {
    let Some(mut halt) = member.upgrade().map(|member| member.shared.halt()) else { return };
    // Monotonic time at which this member became the leader.
    let mut leader_since_us = None;
    while !*halt.borrow_watched() {
        if let Select2::First(_) =
            Cfg::<RT>::select2(halt.changed(), Cfg::<RT>::sleep(POLL_INTERVAL)).await
        {
            return;
        }
        let Some(member) = member.upgrade() else { return };
        let shared = &member.shared;
        if !shared.pipeline.writable() {
            leader_since_us = None;
            continue;
        }
        let now = shared.clock.monotonic_us();
        let leader_for_ms = now.saturating_sub(*leader_since_us.get_or_insert(now)) / 1000;
        let level = highest_common_level(&member, leader_for_ms);
        let in_grace_period = member.is_alone()
            && leader_for_ms < shared.limits.level_hold_ms
            && !member.level_wanted.load(Ordering::Relaxed);
        if level > shared.head().feature_level && !in_grace_period {
            match attest::decide(&member, SystemFact::LevelRaised { level }, "level").await {
                Ok(_) => {
                    tracing::info!(
                        level,
                        "raised the log's feature level, which all members support"
                    )
                }
                Err(error) => tracing::warn!(
                    code = error.code(),
                    "failed to raise the feature level; retrying"
                ),
            }
        }
    }
}

/// Returns the highest level that every member supports.
fn highest_common_level<M: StateMachine, RT: AsyncRuntime>(
    member: &RunningMember<M, RT>,
    leader_for_ms: u64,
) -> u32 {
    let shared = &member.shared;
    if is_injected(shared.faults.level_early) {
        return shared.limits.known_level::<M>();
    }
    let members = shared.head().members.clone();
    let others = members.addresses.keys().filter(|id| **id != shared.member);
    let levels = others.filter_map(|id| {
        let liveness = member.peers.existing_link(*id).map(|link| link.activity.clone());
        let silent_ms =
            liveness.as_ref().and_then(|liveness| liveness.response_age_ms(&*shared.clock));
        match (silent_ms, liveness) {
            (Some(ms), Some(liveness)) if ms <= LOST_MS => Some(liveness.level()),
            (silent, _) if silent.unwrap_or(leader_for_ms) > ABSENCE_TIMEOUT.as_millis() as u64 => {
                None
            }
            _ => Some(0),
        }
    });
    let level = levels.min().unwrap_or(u32::MAX).min(shared.limits.known_level::<M>());
    // The members that are not waited for must not be a majority.
    let supports_level = |id: &u64| {
        let link = member.peers.existing_link(*id);
        *id == shared.member
            || (member.peers.is_alive(*id)
                && link.is_some_and(|link| link.activity.level() >= level))
    };
    let majority =
        |set: &BTreeSet<u64>| set.iter().filter(|id| supports_level(id)).count() * 2 > set.len();
    if members.voters.iter().all(majority) { level } else { 0 }
}
