//! The cluster members' part of gateway failover. Each member tracks vrouter heartbeats, and the
//! leader fails over the gateways of silent vrouters.
//!
//! ```text
//!  a vrouter's sign of life ─► any voter ─► the member that decides ─► core's memory ─► due ─► Move
//!                                                     └─► noted here, too ─► may it move? ◄──┘
//! ```
//! The tracker and its rules come from core. The rest mirrors `service/takeover.rs` of nodes/api.

use super::Cluster;
use super::client::person;
use super::machine::Up;
use crate::lock;
use crate::runtime::{now_us, sleep_us};
use cvlan_core::gateway::{CONNECTED_MS, Due, GatewayCommand, MoveReason, SILENCE_MS, played};
use cvlan_core::generator::Rng;
use cvlan_core::id::{CommandId, CvlanId, VRouterId};
use cvlan_core::rules::HEALTH_LEVEL;
use cvlan_core::vrouter_memory::VRouterMemory;
use cvlan_core::{Actor, Command, CommandEnvelope, Meta, State};
use cvlan_proto::v1::{VRouterAliveRequest, VRouterAliveResponse};
use cvlan_raft::Clock as _;
use cvlan_raft::liveness;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

/// Interval between checks of the vrouters, in µs.
const LOOK_US: u64 = 100_000;

/// Interval between checks of the standby vrouters, in µs.
const STANDBYS_US: u64 = 1_000_000;

/// Delay after a failed move, in µs.
const AGAIN_US: u64 = 500_000;

/// A member that has not polled for this long was paused, in µs. This is slightly more than core's
/// threshold.
const PAUSE_US: u64 = 1_100_000;

/// The clock tolerance over the short intervals here, in ms. Over longer ones a clock drifts by a
/// thousandth.
const CLOCK_MS: u64 = 10;

/// A gateway fails back to a vrouter whose heartbeats were uninterrupted for this long.
const STEADY_MS: u64 = 60_000;

/// The vrouter heartbeats that one process has received.
pub(super) struct HeardVrouters {
    memory: VRouterMemory,
    /// An independent record of the same heartbeats, against which `memory` is checked.
    signs: BTreeMap<VRouterId, Sign>,
    /// Since when this member has been the leader without a pause, and when it last polled, in µs.
    decides: Option<(u64, u64)>,
}

struct Sign {
    at_us: u64,
    /// The vrouter has neither been silent nor restarted since this time.
    steady_us: u64,
    /// Gateways that it cannot host.
    failing: BTreeSet<CvlanId>,
}

/// Returns true if a duration has reached the limit, within the tolerance of a member's clock.
fn lasts(us: u64, limit_ms: u64) -> bool {
    us.saturating_add((CLOCK_MS + limit_ms / 500) * 1000) >= limit_ms * 1000
}

impl HeardVrouters {
    /// Starts without any heartbeats. `name` identifies the memory.
    pub(super) fn new(name: String) -> Self {
        let (signs, decides) = Default::default();
        Self { memory: VRouterMemory::new(name), signs, decides }
    }

    fn note(&mut self, state: &State, from: VRouterId, said: &VRouterAliveRequest) {
        let now = now_us();
        // In a borderline case that core may treat as silence, assume no silence.
        let is_steady = |sign: &&Sign| {
            !said.memory.is_empty() && now - sign.at_us < (SILENCE_MS + CLOCK_MS) * 1000
        };
        let steady_us = self.signs.get(&from).filter(is_steady).map_or(now, |sign| sign.steady_us);
        let own = played(state, from).map(|(_, gateway)| gateway.cvlan);
        let failing = own.filter(|cvlan| said.failing.contains(&cvlan.text())).collect();
        self.signs.insert(from, Sign { at_us: now, steady_us, failing });
    }

    fn look(&mut self, decides: bool) {
        let now = now_us();
        let before = self.decides.filter(|(_, looked)| now - looked < PAUSE_US);
        self.decides = decides.then_some((before.map_or(now, |(since, _)| since), now));
    }

    /// Returns the reason why a gateway must not move, if there is one.
    fn refuses(&self, state: &State, due: &Due) -> Option<String> {
        let (now, Due { cvlan, from, to, reason, .. }) = (now_us(), due);
        let decides_us = self.decides.map_or(0, |(since, _)| now - since);
        let sign = |id: &VRouterId| self.signs.get(id);
        let silent_us = |id| sign(id).map_or(u64::MAX, |sign| now - sign.at_us);
        let fails = |id| sign(id).is_some_and(|sign| sign.failing.contains(cvlan));
        let drains = |id: &VRouterId| state.vrouters.get(id).is_none_or(|known| known.is_draining);
        let steady_us = sign(to).map_or(0, |sign| now - sign.steady_us);
        let is_due = match reason {
            MoveReason::Silent => lasts(silent_us(from).min(decides_us), SILENCE_MS),
            MoveReason::Draining => drains(from),
            MoveReason::Failing => fails(from),
            MoveReason::Back => lasts(steady_us, STEADY_MS),
        };
        let is_well = silent_us(to) < (CONNECTED_MS + CLOCK_MS) * 1000 && !drains(to) && !fails(to);
        let [decides_ms, from_ms, to_ms] =
            [decides_us, silent_us(from), silent_us(to)].map(|us| us / 1000);
        (!is_due || !is_well).then(|| {
            format!(
                "the gateway of CVLAN {cvlan} must not move for the reason {reason:?}: this \
                 member has been the leader for {decides_ms} ms; its vrouter was last seen \
                 {from_ms} ms ago, and the next one {to_ms} ms ago"
            )
        })
    }
}

impl Cluster {
    /// Sends a command once, as `actor`. Returns true if it was executed.
    pub(super) async fn write_as(&self, up: &Up, actor: Actor, command: Command) -> bool {
        let id = CommandId(Rng(self.vrouters.draw_below(u64::MAX)).uuid());
        let meta = Meta { id, actor, ..Meta::default() };
        self.tell(up, CommandEnvelope { meta, command }).await
    }

    /// Sends a command once, as the superadmin.
    pub(super) async fn write_as_person(&self, up: &Up, command: Command) -> bool {
        let command = CommandEnvelope { meta: Meta::default(), command };
        let actor = person(&up.member.head().machine, &command).unwrap_or_default();
        self.write_as(up, actor, command.command).await
    }

    /// Returns true if the member is the leader and has a quorum.
    fn decides(&self, up: &Up) -> bool {
        let has_majority = || liveness::decides(&up.member.status(), &up.member.head().members);
        up.member.leads() && (self.setup.gateways.cut_off_leader || has_majority())
    }

    /// The time on a member's monotonic clock.
    fn clock_ms(&self, up: &Up) -> u64 {
        self.machines.get(up.at).map_or(0, |machine| machine.clock.monotonic_us() / 1000)
    }

    /// The leader with a quorum, if this member can reach it.
    fn deciding(&self, from: &Up) -> Option<Up> {
        if self.decides(from) {
            return Some(from.clone());
        }
        let leader = from.member.status().leader;
        let machine = self.machines.iter().find(|machine| machine.now().member == leader)?;
        let up = machine.up().filter(|up| self.net.answers(from.at, up.at))?;
        (!up.process.is_paused() && self.decides(&up)).then_some(up)
    }

    /// Forwards a vrouter's heartbeat to the leader; `None` if that fails.
    pub(super) fn vrouter_heard(
        &self,
        by: &Up,
        from: VRouterId,
        said: &VRouterAliveRequest,
    ) -> Option<VRouterAliveResponse> {
        let up = self.deciding(by)?;
        let (head, now_ms) = (up.member.head(), self.clock_ms(&up));
        // The certificate of a removed vrouter is rejected.
        head.machine.vrouters.get(&from)?;
        let mut heard = lock(&up.vrouters);
        heard.note(&head.machine, from, said);
        let mut own = played(&head.machine, from);
        if self.setup.gateways.deaf_leader && own.any(|(_, gateway)| gateway.active() == Some(from))
        {
            return Some(VRouterAliveResponse::default());
        }
        Some(heard.memory.hear(&head.machine, from, said, now_ms))
    }

    /// The gateways that a member moves now. Checks that each move is justified.
    fn gateways_due(&self, up: &Up) -> Vec<(Due, Vec<IpAddr>)> {
        let (head, faults) = (up.member.head(), self.setup.gateways);
        let (decides, now_ms) = (self.decides(up), self.clock_ms(up));
        let mut heard = lock(&up.vrouters);
        heard.look(decides);
        let due = heard.memory.due(&head.machine, decides || faults.empty_memory, now_ms);
        if !decides || faults.no_takeover {
            return Vec::new();
        }
        let refused = due.iter().find_map(|(due, _)| heard.refuses(&head.machine, due));
        if let Some(why) = refused {
            self.ledger.broken(format!("s{}: {why}", up.at));
        }
        due
    }

    /// Moves gateways whenever this member is the leader, until its process exits.
    pub(super) async fn gateways_keep(self: Arc<Self>, up: Up) {
        let mut standbys_us = now_us();
        while self.has_vrouters() {
            sleep_us(LOOK_US).await;
            for (due, addresses) in self.gateways_due(&up) {
                let endpoints = up.member.head().machine.gateway_endpoints(&due, &addresses);
                let command = Command::Gateway(GatewayCommand::Move { due, endpoints });
                if self.write_as(&up, Actor::System, command).await {
                    self.count(|c| c.one(moves(due.reason)));
                } else {
                    sleep_us(AGAIN_US).await;
                }
            }
            if now_us() >= standbys_us + STANDBYS_US {
                standbys_us = now_us();
                self.standbys_tell(&up).await;
            }
        }
    }

    /// Records in the log which standby vrouters are ready to take over.
    async fn standbys_tell(&self, up: &Up) {
        let head = up.member.head();
        if head.feature_level < HEALTH_LEVEL {
            return;
        }
        let news = lock(&up.vrouters).memory.standby_news(&head.machine, self.clock_ms(up));
        for news in news {
            let command = Command::Gateway(GatewayCommand::Standby(news));
            self.write_as(up, Actor::System, command).await;
        }
    }
}

/// The name of the counter for this reason.
fn moves(reason: MoveReason) -> &'static str {
    match reason {
        MoveReason::Silent => "moves_silent",
        MoveReason::Draining => "moves_draining",
        MoveReason::Failing => "moves_failing",
        MoveReason::Back => "moves_back",
    }
}
