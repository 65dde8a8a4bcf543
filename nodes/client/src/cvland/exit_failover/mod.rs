//! Moves internet traffic between the selected exit nodes. It needs neither a controller nor `cvlan-ctrl`.
//!
//! ```text
//!  traffic for the exit node ─► a round of probes ─ 1 s ─► Choice ─► Routes::exit
//!                                      ▲                     │ more traffic, or a missed reply
//!                                      └─────────────────────┘
//! ```
//! Invariants:
//! - [`Routes::exit`] always names an exit node, so a move never lifts the kill switch.
//! - An idle machine, and one with a single exit node, sends no probe and sets no timer.

mod choice;

use super::Daemon;
use super::config::{Exit, Routes};
use choice::{Choice, Outcome};
use cvlan_dns::ExitReport;
use cvlan_link::local::{ExitState, ExitStatus};
use cvlan_link::network_map::MapDiff;
use cvlan_tunnel::{PublicKey, Tunnel};
use std::time::{Duration, Instant};
use uuid::Uuid;

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// After the last traffic, a suspect exit node is probed for this many rounds. They suffice for a failover.
const EXTRA_ROUNDS: u8 = 8;

#[derive(Default)]
pub(super) struct Failover {
    /// The list to which `choice` and `round` refer.
    selected: Vec<Uuid>,
    choice: Choice,
    round: Option<Round>,
    rounds_left: u8,
}

struct Round {
    sent_at: Instant,
    /// One for each selected exit node.
    probes: Vec<Option<Probe>>,
}

enum Probe {
    Query(PublicKey),
    /// For an exit node that answers no queries, such as an app: any new packet or handshake confirms it.
    Listen {
        key: PublicKey,
        rx_bytes: u64,
    },
}

/// An exit node that the network map and the lock let this machine use.
#[derive(Clone, Copy)]
struct Candidate {
    key: PublicKey,
    has_ipv4: bool,
    answers_dns: bool,
}

impl Routes {
    /// The exit nodes that the user has selected, the preferred one first.
    pub(super) fn selected_exits(&self) -> Vec<Uuid> {
        let single = self.exit.iter().filter(|_| self.exit_list.is_empty());
        single.chain(&self.exit_list).map(|it| it.router).collect()
    }

    /// The exit node to use with this selection. A new selection starts at its first one.
    pub(super) fn exit_for(&self, selected: &[Uuid]) -> Option<Uuid> {
        let current = self.exit.as_ref().filter(|_| self.selected_exits() == selected);
        current.map(|it| it.router).or(selected.first().copied())
    }

    fn exit_index(&self) -> Option<usize> {
        let used = self.exit.as_ref()?.router;
        self.exit_list.iter().position(|it| it.router == used)
    }
}

impl<T: Tunnel> Daemon<T> {
    /// Resolves when traffic calls for a new round. A tick must follow.
    pub(super) fn wait_for_exit_traffic(&self) -> impl Future<Output = ()> + use<T> {
        let is_waiting = self.routes.exit_index().is_some() && self.failover.round.is_none();
        let endpoint = self.exit_endpoint().filter(|_| is_waiting);
        async move {
            match endpoint {
                Some(endpoint) => endpoint.wait_for_traffic().await,
                None => std::future::pending().await,
            }
        }
    }

    /// Ends a round that is due, and starts the next one. Returns the delay until the next call.
    pub(super) async fn update_failover(&mut self, now: Instant) -> Duration {
        let selected = self.routes.selected_exits();
        if selected != self.failover.selected || !self.up {
            let choice = Choice::new(selected.len());
            self.failover = Failover { selected, choice, ..Failover::default() };
        }
        let (Some(before), Some(endpoint), true) =
            (self.routes.exit_index(), self.exit_endpoint(), self.up)
        else {
            return Duration::MAX;
        };

        let candidates = self.exit_candidates();
        let mut used = before;
        if let Some(round) = self.failover.round.take_if(|it| now >= it.sent_at + ROUND_INTERVAL) {
            let outcomes = self.read_outcomes(&round, &candidates, now).await;
            used = self.failover.choice.step(used, &outcomes, now);
        }
        // Without a usable exit node, no traffic would start a round.
        if !matches!(candidates.get(used), Some(Some(_))) {
            self.failover.choice.forget_probes(used);
            used = candidates.iter().position(Option::is_some).unwrap_or(before);
        }
        if used != before {
            self.move_to_exit(used, now).await;
        }

        if self.failover.round.is_none() {
            let has_traffic = endpoint.take_traffic();
            let failover = &mut self.failover;
            failover.rounds_left =
                if has_traffic { EXTRA_ROUNDS } else { failover.rounds_left.saturating_sub(1) };
            if has_traffic || (failover.rounds_left > 0 && failover.choice.is_suspect(used)) {
                let probes = self.send_probes(&candidates, used).await;
                self.failover.round = Some(Round { sent_at: now, probes });
            }
        }
        let due = self.failover.round.as_ref().map(|it| it.sent_at + ROUND_INTERVAL);
        due.map_or(Duration::MAX, |due| due.saturating_duration_since(now))
    }

    /// Has an entry for each selected exit node. One without IPv4 counts only if no other has IPv4.
    fn exit_candidates(&self) -> Vec<Option<Candidate>> {
        let candidate = |exit: &Exit| {
            let key = self.config.as_ref()?.peers.get(&exit.router)?.public_key;
            let mut routes = exit.internet.clone();
            routes.retain(|it| self.lock().is_none_or(|lock| lock.lists(&key, *it)));
            let has_ipv4 = routes.iter().any(|it| it.addr().is_ipv4());
            (!routes.is_empty()).then_some(Candidate {
                key,
                has_ipv4,
                answers_dns: exit.answers_dns,
            })
        };
        let all = Vec::from_iter(self.routes.exit_list.iter().map(candidate));
        let needs_ipv4 = all.iter().flatten().any(|it| it.has_ipv4);
        all.into_iter().map(|it| it.filter(|it| it.has_ipv4 || !needs_ipv4)).collect()
    }

    async fn send_probes(
        &mut self,
        candidates: &[Option<Candidate>],
        used: usize,
    ) -> Vec<Option<Probe>> {
        let mut probes = Vec::new();
        for (index, candidate) in candidates.iter().enumerate() {
            let candidate = candidate.filter(|_| self.failover.choice.needs_probe(index, used));
            probes.push(match candidate {
                Some(Candidate { key, has_ipv4: true, answers_dns: true }) => {
                    self.exit_endpoint().iter().for_each(|it| it.send_probe(key));
                    Some(Probe::Query(key))
                }
                Some(Candidate { key, .. }) => {
                    let stats = self.tunnel.peer_stats(&key).await;
                    stats.map(|it| Probe::Listen { key, rx_bytes: it.rx_bytes })
                }
                None => None,
            });
            if let Some(it) = candidate.filter(|_| self.failover.choice.needs_handshake(index)) {
                self.tunnel.initiate(&it.key);
            }
        }
        probes
    }

    async fn read_outcomes(
        &mut self,
        round: &Round,
        candidates: &[Option<Candidate>],
        now: Instant,
    ) -> Vec<Outcome> {
        let reports = self.exit_endpoint().map(|it| it.take_reports()).unwrap_or_default();
        let length = now.saturating_duration_since(round.sent_at);
        let mut outcomes = Vec::new();
        for (probe, candidate) in round.probes.iter().zip(candidates) {
            let report = match candidate.and(probe.as_ref()) {
                Some(Probe::Query(key)) => reports.get(key).copied().flatten(),
                Some(Probe::Listen { key, rx_bytes }) => {
                    let stats = self.tunnel.peer_stats(key).await.filter(|it| {
                        it.rx_bytes > *rx_bytes || it.last_handshake.is_some_and(|age| age < length)
                    });
                    stats.map(|_| ExitReport::Forwards)
                }
                None => {
                    outcomes.push(Outcome::NotProbed);
                    continue;
                }
            };
            outcomes.push(report.map_or(Outcome::Silent, Outcome::Replied));
        }
        outcomes
    }

    async fn move_to_exit(&mut self, index: usize, now: Instant) {
        let exit = self.routes.exit_list.get(index).cloned().or_else(|| self.routes.exit.clone());
        let name =
            exit.as_ref().and_then(|it| Some(self.map.read().peer(&it.router)?.name.clone()));
        tracing::info!(exit = name, "internet traffic moves to another exit node");
        self.admission = None;
        if let Err(error) = self.set_routes(Routes { exit, ..self.routes.clone() }, now).await {
            tracing::warn!("{error}");
        }
        self.update_stack(&MapDiff::default(), &self.routes);
        self.update_exit_dns();
    }

    /// Empty without standbys.
    pub(super) fn exit_statuses(&self) -> Vec<ExitStatus> {
        let exits = self.routes.exit_list.iter().zip(self.exit_candidates()).enumerate();
        let status = |(index, (exit, candidate)): (usize, (&Exit, Option<Candidate>))| ExitStatus {
            node_id: exit.router.to_string(),
            is_used: self.routes.exit_index() == Some(index),
            state: candidate.map_or(ExitState::Unavailable, |_| self.failover.choice.state(index))
                as i32,
        };
        exits.map(status).collect()
    }
}
