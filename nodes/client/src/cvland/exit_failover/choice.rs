//! Chooses the exit node to use, from one round of probes after another. No I/O, no clock.
//!
//! The machine moves only to an exit node that has been confirmed for a while. If its own uplink is down, no exit node is
//! confirmed, so it stays where it is. Failures count in rounds and not in time, so a suspend or an idle hour is no failure.

use cvlan_dns::ExitReport;
use cvlan_link::local::ExitState;
use std::time::{Duration, Instant};

/// An exit node has failed after this many rounds without a confirmation. A restart of its agent, or a move to a relay,
/// takes fewer.
const MISSES_MAX: u32 = 5;
/// A standby takes over once it has worked for this long. After an outage of the machine's own uplink, the exit node in
/// use has this long to respond too.
const TAKEOVER_DELAY: Duration = Duration::from_secs(3);
/// A preferred exit node must work for this long before the machine returns to it.
const HOLD_DOWN_MIN: Duration = Duration::from_secs(30);
/// Each further failure doubles the hold-down, up to 16 minutes.
const DOUBLINGS_MAX: u32 = 5;
/// A failure after this long counts as the first one.
const FAILURE_MEMORY: Duration = Duration::from_secs(3_600);
/// After this long, the machine tries an exit node again that it left with [`ExitReport::Unanswered`].
const RETRY_INTERVAL: Duration = Duration::from_secs(600);

/// What a round has shown of one exit node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    NotProbed,
    Silent,
    Replied(ExitReport),
}

#[derive(Clone, Copy, Debug)]
struct Health {
    last: Outcome,
    /// Rounds since the last confirmation. It starts at 1, because an unchecked exit node is not confirmed.
    misses: u32,
    working_since: Option<Instant>,
    /// When the machine last left it after a failure.
    left_at: Option<Instant>,
    /// How often its hold-down has doubled.
    doublings: u32,
}

impl Health {
    const UNCHECKED: Self = Self {
        last: Outcome::NotProbed,
        misses: 1,
        working_since: None,
        left_at: None,
        doublings: 0,
    };

    fn forget_probes(&mut self) {
        *self = Self { left_at: self.left_at, doublings: self.doublings, ..Self::UNCHECKED };
    }

    fn has_worked_for(&self, duration: Duration, now: Instant) -> bool {
        self.misses <= 1 && self.working_since.is_some_and(|since| now >= since + duration)
    }

    fn was_left_within(&self, duration: Duration, now: Instant) -> bool {
        self.left_at.is_some_and(|at| now < at + duration)
    }
}

/// The health of the selected exit nodes, the preferred one first. `used` is always the index of the one in use.
#[derive(Debug, Default)]
pub(super) struct Choice(Vec<Health>);

impl Choice {
    pub fn new(count: usize) -> Self {
        Self(vec![Health::UNCHECKED; count])
    }

    /// For an exit node that has become unavailable. Its hold-down starts again when it returns.
    pub fn forget_probes(&mut self, index: usize) {
        self.0.get_mut(index).into_iter().for_each(Health::forget_probes);
    }

    /// Returns true if the last round did not confirm this exit node.
    pub fn is_suspect(&self, index: usize) -> bool {
        self.0.get(index).is_some_and(|it| it.misses > 0)
    }

    /// A later standby is probed only while the exit node in use is suspect.
    pub fn needs_probe(&self, index: usize, used: usize) -> bool {
        index <= used || self.is_suspect(used)
    }

    /// A silent exit node may have lost the session. A new handshake voids the pending one, so it is not sent in every round.
    pub fn needs_handshake(&self, index: usize) -> bool {
        let is_due = |it: &Health| !matches!(it.last, Outcome::Replied(_)) && it.misses % 3 == 1;
        self.0.get(index).is_some_and(is_due)
    }

    pub fn state(&self, index: usize) -> ExitState {
        match self.0.get(index) {
            Some(Health { working_since: Some(_), .. }) => ExitState::Working,
            Some(Health { last: Outcome::Silent, misses: MISSES_MAX.., .. }) => ExitState::Silent,
            Some(Health { misses: MISSES_MAX.., .. }) => ExitState::Faulty,
            _ => ExitState::Unchecked,
        }
    }

    /// Records a round, and returns the index of the exit node to use.
    pub fn step(&mut self, used: usize, outcomes: &[Outcome], now: Instant) -> usize {
        let is_stranded = matches!(
            outcomes.get(used),
            Some(Outcome::Silent | Outcome::Replied(ExitReport::Fault))
        );
        for (index, (health, outcome)) in self.0.iter_mut().zip(outcomes).enumerate() {
            let is_confirmed = match outcome {
                Outcome::Replied(ExitReport::Forwards) => true,
                // An exit node without users cannot notice that its uplink is back.
                Outcome::Replied(ExitReport::Unanswered) => {
                    index != used && (is_stranded || !health.was_left_within(RETRY_INTERVAL, now))
                }
                Outcome::Replied(ExitReport::Fault) | Outcome::Silent | Outcome::NotProbed => false,
            };
            health.last = *outcome;
            if is_confirmed {
                health.misses = 0;
                health.working_since.get_or_insert(now);
            } else if *outcome == Outcome::NotProbed {
                health.forget_probes();
            } else {
                health.misses = health.misses.saturating_add(1);
                health.working_since.take_if(|_| health.misses >= MISSES_MAX);
            }
        }

        let has_failed = self.0.get(used).is_some_and(|it| it.misses >= MISSES_MAX);
        let is_better = |(index, it): (usize, &Health)| match has_failed {
            true => it.has_worked_for(TAKEOVER_DELAY, now),
            false => index < used && it.has_worked_for(HOLD_DOWN_MIN * (1 << it.doublings), now),
        };
        let Some(next) = self.0.iter().enumerate().position(is_better) else { return used };
        if let Some(failed) = self.0.get_mut(used).filter(|_| has_failed) {
            let is_repeated = failed.was_left_within(FAILURE_MEMORY, now);
            failed.doublings =
                if is_repeated { DOUBLINGS_MAX.min(failed.doublings + 1) } else { 0 };
            failed.left_at = Some(now);
        }
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A number of rounds, one second apart, and a character for each exit node: `+` forwards, `.` is silent, `!` has a
    /// fault, `?` gets no replies, and `~` replies in every other round. Without characters, the machine is idle.
    type Phase = (u64, &'static str);

    /// Returns the moves, as `SECOND>INDEX`.
    fn moves(phases: &[Phase]) -> String {
        let start = Instant::now();
        let mut choice = Choice::new(phases[0].1.len());
        let mut used = 0;
        let mut moves = Vec::new();
        let rounds = phases.iter().flat_map(|(count, nodes)| (0..*count).map(move |_| nodes));
        for (second, nodes) in (1..).zip(rounds).filter(|(_, nodes)| !nodes.is_empty()) {
            let outcome = |(index, node)| match node {
                _ if !choice.needs_probe(index, used) => Outcome::NotProbed,
                '+' => Outcome::Replied(ExitReport::Forwards),
                '~' if second % 2 == 0 => Outcome::Replied(ExitReport::Forwards),
                '!' => Outcome::Replied(ExitReport::Fault),
                '?' => Outcome::Replied(ExitReport::Unanswered),
                _ => Outcome::Silent,
            };
            let outcomes = Vec::from_iter(nodes.chars().enumerate().map(outcome));
            let next = choice.step(used, &outcomes, start + Duration::from_secs(second));
            if next != used {
                moves.push(format!("{second}>{next}"));
            }
            used = next;
        }
        moves.join(" ")
    }

    #[test]
    fn the_first_working_exit_node_is_used_without_flapping() {
        let table: &[(&str, &[Phase], &str)] = &[
            ("all work", &[(100, "++")], ""),
            ("a power cut", &[(10, "++"), (100, ".+")], "15>1"),
            ("a fault", &[(10, "++"), (100, "!+")], "15>1"),
            ("dead from the start", &[(100, ".+")], "4>1"),
            ("a short restart", &[(10, "++"), (4, ".+"), (100, "++")], ""),
            ("packet loss", &[(100, "~+")], ""),
            ("a standby that only handshakes", &[(10, "++"), (100, ".~")], "15>1"),
            ("the order decides", &[(10, "++++"), (100, ".!++")], "15>2"),
            ("two failures", &[(10, "+++"), (10, ".++"), (10, "..+")], "15>1 25>2"),
            ("none works", &[(10, "++"), (100, ".!")], ""),
            ("a recovery", &[(10, "++"), (10, ".+"), (100, "++")], "15>1 51>0"),
            ("a false recovery", &[(10, ".+"), (25, "++"), (5, ".+"), (25, "++")], "4>1"),
            ("no hold-down in need", &[(10, ".+"), (10, "++"), (10, "+.")], "4>1 25>0"),
            (
                "the hold-down doubles",
                &[(10, ".+"), (40, "++"), (10, ".+"), (100, "++")],
                "4>1 41>0 55>1 121>0",
            ),
            (
                "old failures are forgotten",
                &[(10, ".+"), (4_000, "++"), (10, ".+"), (100, "++")],
                "4>1 41>0 4015>1 4051>0",
            ),
            ("the own uplink fails", &[(10, "++"), (100, ".."), (100, "++")], ""),
            ("the standby is found first", &[(10, "++"), (100, ".."), (3, ".+"), (9, "++")], ""),
            ("an uplink fails on the standby", &[(10, ".+"), (100, ".."), (9, ".+")], "4>1"),
            ("a suspend", &[(10, "++"), (2, ".."), (9_000, ""), (2, ".."), (9, "++")], ""),
            ("no replies, and a retry", &[(10, "++"), (640, "?+")], "15>1 645>0 650>1"),
            ("no replies anywhere", &[(10, "++"), (500, "??")], "15>1"),
            ("an early retry in need", &[(10, "++"), (10, "?+"), (5, "?.")], "15>1 25>0"),
        ];
        for (name, phases, expected) in table {
            assert_eq!(moves(phases), *expected, "{name}");
        }
    }

    #[test]
    fn a_standby_gets_no_packet_while_the_first_exit_node_works() {
        let mut choice = Choice::new(2);
        let outcomes = [Outcome::Replied(ExitReport::Forwards), Outcome::NotProbed];
        choice.step(0, &outcomes, Instant::now());
        assert!(!choice.needs_probe(1, 0) && !choice.needs_handshake(0));
    }
}
