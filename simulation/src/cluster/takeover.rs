//! The cluster members' part of gateway failover. Each member tracks vrouter heartbeats, and the
//! leader fails over the gateways of silent vrouters.
//!
//! ```text
//!  a vrouter's heartbeat ─► any voter ─► the leader ─► VRouterMemory ─► due ─► Move
//!                                            └─► recorded here, too ─► allowed? ◄┘
//! ```
//! The tracker and its rules come from core. The rest mirrors `runtime/src/service/agents/failover.rs`.

use super::Cluster;
use super::client::user_actor;
use super::machine::RunningMember;
use crate::lock;
use crate::runtime::{now_us, sleep_us};
use cvlan_core::gateway::{
    CONNECTED_MS, FAILOVER_TIMEOUT_MS, GatewayCommand, GatewayMove, MoveReason, hosted_gateways,
};
use cvlan_core::generator::Rng;
use cvlan_core::id::{CommandId, CvlanId, VRouterId};
use cvlan_core::rules::LEVEL_7;
use cvlan_core::vrouter::memory::VRouterMemory;
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, State};
use cvlan_proto::v1::{VRouterAliveRequest, VRouterAliveResponse};
use cvlan_raft::Clock as _;
use cvlan_raft::liveness;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Interval between checks of the vrouters, in µs.
const POLL_INTERVAL_US: u64 = 100_000;

/// Interval between checks of the standby vrouters, in µs.
const STANDBY_INTERVAL_US: u64 = 1_000_000;

/// Delay after a failed move, in µs.
const RETRY_DELAY_US: u64 = 500_000;

/// A member that has not polled for this long was paused, in µs. This is slightly more than core's
/// threshold.
const PAUSE_US: u64 = 1_100_000;

/// The clock tolerance over the short intervals here, in ms. Over longer ones a clock drifts by a
/// thousandth.
const CLOCK_TOLERANCE_MS: u64 = 10;

/// A gateway fails back to a vrouter whose heartbeats were uninterrupted for this long.
const FAIL_BACK_AFTER_MS: u64 = 60_000;

/// The vrouter heartbeats that one process has received.
pub(super) struct VrouterHeartbeats {
    memory: VRouterMemory,
    /// An independent record of the same heartbeats, against which `memory` is checked.
    heartbeats: BTreeMap<VRouterId, Heartbeat>,
    /// Since when this member has been the leader without a pause, and when it last polled, in µs.
    leading: Option<(u64, u64)>,
}

struct Heartbeat {
    at_us: u64,
    /// The vrouter has neither been silent nor restarted since this time.
    stable_us: u64,
    /// Gateways that it cannot host.
    failing: BTreeSet<CvlanId>,
}

/// Returns true if a duration has reached the limit, within the tolerance of a member's clock.
fn has_lasted(us: u64, limit_ms: u64) -> bool {
    us.saturating_add((CLOCK_TOLERANCE_MS + limit_ms / 500) * 1000) >= limit_ms * 1000
}

impl VrouterHeartbeats {
    /// Starts without any heartbeats. `name` identifies the memory.
    pub(super) fn new(name: String) -> Self {
        let (heartbeats, leading) = Default::default();
        Self { memory: VRouterMemory::new(name), heartbeats, leading }
    }

    fn record_heartbeat(&mut self, state: &State, from: VRouterId, request: &VRouterAliveRequest) {
        let now = now_us();
        // In a borderline case that core may treat as silence, assume no silence.
        let is_stable = |heartbeat: &&Heartbeat| {
            !request.memory.is_empty()
                && now - heartbeat.at_us < (FAILOVER_TIMEOUT_MS + CLOCK_TOLERANCE_MS) * 1000
        };
        let stable_us = self
            .heartbeats
            .get(&from)
            .filter(is_stable)
            .map_or(now, |heartbeat| heartbeat.stable_us);
        let own = hosted_gateways(state, from).map(|(_, gateway)| gateway.cvlan);
        let failing = own.filter(|cvlan| request.failing.contains(&cvlan.text())).collect();
        self.heartbeats.insert(from, Heartbeat { at_us: now, stable_us, failing });
    }

    fn poll(&mut self, is_leader: bool) {
        let now = now_us();
        let before = self.leading.filter(|(_, polled)| now - polled < PAUSE_US);
        self.leading = is_leader.then_some((before.map_or(now, |(since, _)| since), now));
    }

    /// Returns the reason why a gateway must not move, if there is one.
    fn move_violation(&self, state: &State, due: &GatewayMove) -> Option<String> {
        let (now, GatewayMove { cvlan, from, to, reason, .. }) = (now_us(), due);
        let leader_us = self.leading.map_or(0, |(since, _)| now - since);
        let heartbeat = |id: &VRouterId| self.heartbeats.get(id);
        let silent_us = |id| heartbeat(id).map_or(u64::MAX, |heartbeat| now - heartbeat.at_us);
        let fails = |id| heartbeat(id).is_some_and(|heartbeat| heartbeat.failing.contains(cvlan));
        let drains = |id: &VRouterId| state.vrouters.get(id).is_none_or(|known| known.is_draining);
        let stable_us = heartbeat(to).map_or(0, |heartbeat| now - heartbeat.stable_us);
        let is_due = match reason {
            MoveReason::Silent => has_lasted(silent_us(from).min(leader_us), FAILOVER_TIMEOUT_MS),
            MoveReason::Draining => drains(from),
            MoveReason::Failing => fails(from),
            MoveReason::Back => has_lasted(stable_us, FAIL_BACK_AFTER_MS),
        };
        let is_healthy =
            silent_us(to) < (CONNECTED_MS + CLOCK_TOLERANCE_MS) * 1000 && !drains(to) && !fails(to);
        let [leader_ms, from_ms, to_ms] =
            [leader_us, silent_us(from), silent_us(to)].map(|us| us / 1000);
        (!is_due || !is_healthy).then(|| {
            format!(
                "the gateway of CVLAN {cvlan} must not move for the reason {reason:?}: this \
                 member has been the leader for {leader_ms} ms; its vrouter was last seen \
                 {from_ms} ms ago, and the next one {to_ms} ms ago"
            )
        })
    }
}

impl Cluster {
    /// Sends a command once, as `actor`. Returns true if it was executed.
    pub(super) async fn write_as(
        &self,
        up: &RunningMember,
        actor: Actor,
        command: Command,
    ) -> bool {
        let id = CommandId(Rng(self.vrouters.draw_below(u64::MAX)).uuid());
        let meta = Meta { id, actor, ..Meta::default() };
        self.write_once(up, CommandEnvelope { meta, command }).await
    }

    /// Sends a command once, as the superadmin.
    pub(super) async fn write_as_admin(&self, up: &RunningMember, command: Command) -> bool {
        let command = CommandEnvelope { meta: Meta::default(), command };
        let actor = user_actor(&up.member.head().state, &command).unwrap_or_default();
        self.write_as(up, actor, command.command).await
    }

    /// Returns true if the member is the leader and has a quorum.
    fn is_active_leader(&self, up: &RunningMember) -> bool {
        let has_majority =
            || liveness::is_effective_leader(&up.member.status(), &up.member.head().members);
        up.member.is_leader() && (self.setup.gateways.cut_off_leader || has_majority())
    }

    /// The time on a member's monotonic clock.
    fn clock_ms(&self, up: &RunningMember) -> u64 {
        self.machines.get(up.at).map_or(0, |machine| machine.clock.monotonic_us() / 1000)
    }

    /// The leader with a quorum, if this member can reach it.
    fn reachable_leader(&self, from: &RunningMember) -> Option<RunningMember> {
        if self.is_active_leader(from) {
            return Some(from.clone());
        }
        let leader = from.member.status().leader;
        let machine = self.machines.iter().find(|machine| machine.state().member == leader)?;
        let up = machine.up().filter(|up| self.net.is_reachable(from.at, up.at))?;
        (!up.process.is_paused() && self.is_active_leader(&up)).then_some(up)
    }

    /// Forwards a vrouter's heartbeat to the leader; `None` if that fails.
    pub(super) fn forward_heartbeat(
        &self,
        by: &RunningMember,
        from: VRouterId,
        request: &VRouterAliveRequest,
    ) -> Option<VRouterAliveResponse> {
        let up = self.reachable_leader(by)?;
        let (head, now_ms) = (up.member.head(), self.clock_ms(&up));
        // The certificate of a removed vrouter is rejected.
        head.state.vrouters.get(&from)?;
        let mut tracker = lock(&up.vrouters);
        tracker.record_heartbeat(&head.state, from, request);
        let mut own = hosted_gateways(&head.state, from);
        if self.setup.gateways.deaf_leader && own.any(|(_, gateway)| gateway.active() == Some(from))
        {
            return Some(VRouterAliveResponse::default());
        }
        Some(tracker.memory.handle_heartbeat(&head.state, from, request, now_ms))
    }

    /// The gateways that a member moves now. Checks that each move is justified.
    fn gateways_due(&self, up: &RunningMember) -> Vec<(GatewayMove, Vec<IpAddr>)> {
        let (head, faults) = (up.member.head(), self.setup.gateways);
        let (is_leader, now_ms) = (self.is_active_leader(up), self.clock_ms(up));
        let mut tracker = lock(&up.vrouters);
        tracker.poll(is_leader);
        let due = tracker.memory.due(&head.state, is_leader || faults.empty_memory, now_ms);
        if !is_leader || faults.no_takeover {
            return Vec::new();
        }
        let violation = due.iter().find_map(|(due, _)| tracker.move_violation(&head.state, due));
        if let Some(why) = violation {
            self.ledger.report_violation(format!("s{}: {why}", up.at));
        }
        due
    }

    /// Moves gateways whenever this member is the leader, until its process exits.
    pub(super) async fn run_gateway_failover(self: Arc<Self>, up: RunningMember) {
        let mut standbys_us = now_us();
        while self.has_vrouters() {
            sleep_us(POLL_INTERVAL_US).await;
            for (due, addresses) in self.gateways_due(&up) {
                let endpoints = up.member.head().state.gateway_endpoints(&due, &addresses);
                let command = Command::Gateway(GatewayCommand::Move { due, endpoints });
                if self.write_as(&up, Actor::System, command).await {
                    self.count(|c| c.increment(move_counter(due.reason)));
                } else {
                    sleep_us(RETRY_DELAY_US).await;
                }
            }
            if now_us() >= standbys_us + STANDBY_INTERVAL_US {
                standbys_us = now_us();
                self.report_standbys(&up).await;
            }
        }
    }

    /// Records in the log which standby vrouters are ready to take over.
    async fn report_standbys(&self, up: &RunningMember) {
        let head = up.member.head();
        if head.feature_level < LEVEL_7 {
            return;
        }
        let news = lock(&up.vrouters).memory.standby_changes(&head.state, self.clock_ms(up));
        for news in news {
            let command = Command::Gateway(GatewayCommand::Standby(news));
            self.write_as(up, Actor::System, command).await;
        }
    }
}

/// The name of the counter for this reason.
fn move_counter(reason: MoveReason) -> &'static str {
    match reason {
        MoveReason::Silent => "moves_silent",
        MoveReason::Draining => "moves_draining",
        MoveReason::Failing => "moves_failing",
        MoveReason::Back => "moves_back",
    }
}
