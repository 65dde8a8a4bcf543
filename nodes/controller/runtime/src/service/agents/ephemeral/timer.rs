//! Decides when an ephemeral node has been offline for long enough. It reads no clock.
//!
//! Time counts only while this member runs and has a working leader, because only then can the log learn of a
//! connection. Wall clocks and event times play no part. After every interruption a hold-down timer gives agents time
//! to reconnect. The counts are in memory: a restart delays removals, and never advances them.

use std::collections::BTreeMap;
use std::time::Duration;

pub const TICK_INTERVAL: Duration = Duration::from_secs(1);
/// A longer gap between two ticks means that the process was suspended.
const TICK_GAP_MAX: Duration = Duration::from_secs(5);
/// Exceeds the longest reconnect backoff of an agent, 10 s.
const HOLD_DOWN_MIN: Duration = Duration::from_secs(15);
/// Exceeds the 75 s in which an agent detects a dead stream, plus its backoff.
const HOLD_DOWN_MAX: Duration = Duration::from_secs(90);

/// `K` identifies one offline period of one node, so a node that connects between two ticks starts again.
pub struct OfflineTimer<K> {
    timeout: Duration,
    /// The time and the term of the previous tick, if it had a leader.
    previous: Option<(Duration, u64)>,
    /// The total time with a leader.
    counted: Duration,
    /// The value of `counted` at the last interruption.
    resumed_at: Duration,
    /// The value of `counted` when each node was first seen offline.
    offline_since: BTreeMap<K, Duration>,
}

impl<K: Copy + Ord> OfflineTimer<K> {
    pub fn new(timeout: Duration) -> Self {
        let (previous, counted, resumed_at, offline_since) = Default::default();
        Self { timeout, previous, counted, resumed_at, offline_since }
    }

    /// Returns the nodes of `offline` that are due for removal. `now` is monotonic. `term` is the Raft term, or `None`
    /// without a working leader.
    pub fn tick(
        &mut self,
        now: Duration,
        term: Option<u64>,
        offline: impl Iterator<Item = K>,
    ) -> Vec<K> {
        let previous = std::mem::replace(&mut self.previous, term.map(|term| (now, term)));
        let in_same_term = previous.filter(|(_, before)| Some(*before) == term);
        match in_same_term.map(|(at, _)| now.saturating_sub(at)) {
            Some(gap) if gap <= TICK_GAP_MAX => self.counted += gap,
            Some(_) | None => self.resumed_at = self.counted,
        }
        let since = |node: K| self.offline_since.get(&node).copied().unwrap_or(self.counted);
        self.offline_since = offline.map(|node| (node, since(node))).collect();
        if self.counted - self.resumed_at < self.timeout.clamp(HOLD_DOWN_MIN, HOLD_DOWN_MAX) {
            return Vec::new();
        }
        let due = self.offline_since.iter().filter(|(_, at)| self.counted - **at >= self.timeout);
        due.map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::agents::ephemeral::TIMEOUT;
    use Phase::*;

    const DAY_S: u64 = 86_400;

    /// Durations are in seconds.
    #[derive(Clone, Copy, Debug)]
    enum Phase {
        Leader(u64),
        NoLeader(u64),
        Suspended(u64),
        Election,
        Restart,
        /// The node connects and disconnects between two ticks.
        Reconnect,
    }

    /// Returns the second at which a node that is offline from the start becomes due.
    fn due_at(timeout_s: u64, phases: &[Phase]) -> Option<u64> {
        let new = || OfflineTimer::new(Duration::from_secs(timeout_s));
        let (mut timer, mut now, mut term, mut period) = (new(), 0, 1, 0);
        for phase in phases {
            match *phase {
                Leader(seconds) | NoLeader(seconds) => {
                    let term = matches!(phase, Leader(_)).then_some(term);
                    for _ in 0..seconds {
                        let offline = [period].into_iter();
                        if !timer.tick(Duration::from_secs(now), term, offline).is_empty() {
                            return Some(now);
                        }
                        now += 1;
                    }
                }
                Suspended(seconds) => now += seconds,
                Election => term += 1,
                Restart => timer = new(),
                Reconnect => period += 1,
            }
        }
        None
    }

    #[test]
    fn only_time_with_a_leader_counts() {
        let rest = Leader(2_000);
        for (timeout_s, phases, expected) in [
            (600, &[rest][..], Some(600)),
            (600, &[NoLeader(DAY_S)], None),
            (600, &[NoLeader(DAY_S), rest], Some(DAY_S + 600)),
            (600, &[Leader(300), NoLeader(DAY_S), rest], Some(DAY_S + 601)),
            (600, &[Leader(300), Suspended(DAY_S), rest], Some(DAY_S + 601)),
            (600, &[Leader(599), Restart, rest], Some(599 + 600)),
            (600, &[Leader(599), Reconnect, rest], Some(599 + 600)),
            // The node was almost due, and its agent may have come back meanwhile.
            (600, &[Leader(599), NoLeader(DAY_S), rest], Some(599 + DAY_S + 90)),
            (600, &[Leader(599), Suspended(DAY_S), rest], Some(599 + DAY_S + 90)),
            (600, &[Leader(599), Election, rest], Some(599 + 90)),
            // A short timeout does not shorten an agent's backoff.
            (1, &[rest], Some(15)),
            (1, &[Leader(10), Election, rest], Some(25)),
            (u64::MAX, &[rest], None),
        ] {
            assert_eq!(due_at(timeout_s, phases), expected, "{timeout_s} s, {phases:?}");
        }
    }

    #[test]
    fn an_election_every_two_minutes_does_not_prevent_removal() {
        let phases = [Leader(120), NoLeader(3), Election].repeat(10);
        // Five terms count 119 s each, and the hold-down timer runs in the sixth.
        assert_eq!(due_at(600, &phases), Some(5 * 123 + 90));
    }

    #[test]
    fn a_hundred_killed_jobs_leave_no_node_after_ten_minutes() {
        let mut timer = OfflineTimer::new(TIMEOUT);
        // Each job runs until the second that is its number, times 7.
        let mut nodes: Vec<u64> = (0..100).map(|job| job * 7).collect();
        for now in 0..=99 * 7 + 600 {
            let offline = nodes.iter().copied().filter(|ended| *ended <= now);
            let due = timer.tick(Duration::from_secs(now), Some(1), offline);
            assert!(due.iter().all(|ended| now == ended + 600), "{due:?} at {now} s");
            nodes.retain(|node| !due.contains(node));
        }
        assert_eq!(nodes, [0; 0]);
    }
}
