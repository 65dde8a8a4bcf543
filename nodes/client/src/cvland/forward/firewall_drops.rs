//! Detects whether this machine's firewall drops forwarded packets, regardless of how its rules are
//! written. No I/O.
//!
//! ```text
//!  forwarded ─► counted ─► chains of other programs ─► counted ─► sent
//! ```
//! Packets counted before the other chains but not after them were dropped in between. Unresponsive
//! hosts do not affect this, so no host is ever probed.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// If packets passed this recently, the firewall is dropping only some kinds of traffic.
const PASS_WINDOW: Duration = Duration::from_secs(5);
/// While packets are dropped here, traffic uses another router, so passing packets cannot clear a
/// finding. It expires after this time, or when a rule changes.
const FINDING_TTL: Duration = Duration::from_secs(3600);

/// Returns the names of a subnet's two counters for one direction. `number` is the subnet's index.
pub(super) fn counters(number: usize, is_reply: bool) -> [String; 2] {
    let kind = if is_reply { "answers" } else { "packets" };
    ["before", "after"].map(|stage| format!("{kind}-{number}-{stage}"))
}

/// Drop detection state for all subnets.
#[derive(Default)]
pub(super) struct FirewallDrops(BTreeMap<(usize, bool), Flow>);

/// The packets of one subnet in one direction.
#[derive(Default)]
struct Flow {
    before: u64,
    after: u64,
    passed: Option<Instant>,
    /// Packets were missing at the last check, but may have been in flight.
    is_suspect: bool,
    dropped: Option<Instant>,
}

impl FirewallDrops {
    /// Updates the state from the counters of `networks` subnets.
    pub fn count_packets(
        &mut self,
        networks: usize,
        packets: &BTreeMap<String, u64>,
        now: Instant,
    ) {
        self.0.retain(|(number, _), _| *number < networks);
        for flow in (0..networks).flat_map(|number| [(number, false), (number, true)]) {
            let [before, after] = counters(flow.0, flow.1)
                .map(|name| packets.get(&name).copied().unwrap_or_default());
            self.0.entry(flow).or_default().count_packets(before, after, now);
        }
    }

    /// Returns the indexes of the subnets whose packets are dropped.
    pub fn dropped(&self) -> impl Iterator<Item = usize> {
        (self.0.iter()).filter(|(_, flow)| flow.dropped.is_some()).map(|((number, _), _)| *number)
    }

    /// Returns true if another check is needed to confirm a drop.
    pub fn needs_recheck(&self) -> bool {
        self.0.values().any(|flow| flow.is_suspect)
    }

    /// Clears the findings, after the firewall's rules have changed.
    pub fn reset(&mut self) {
        for flow in self.0.values_mut() {
            // Keep the counts as the baseline.
            *flow = Flow { before: flow.before, after: flow.after, ..Flow::default() };
        }
    }
}

impl Flow {
    fn count_packets(&mut self, before: u64, after: u64, now: Instant) {
        let was_reset = before < self.before || after < self.after;
        if was_reset || after > self.after {
            // Counters restart at 0 whenever the rules change.
            let passed = if was_reset { self.passed } else { Some(now) };
            *self = Self { before, after, passed, ..Self::default() };
            return;
        }
        if self.dropped.is_some_and(|since| now.saturating_duration_since(since) >= FINDING_TTL) {
            *self = Self { before, after, ..Self::default() };
        }
        let passes = self.passed.is_some_and(|at| now.saturating_duration_since(at) < PASS_WINDOW);
        if before == self.before || passes {
            self.before = before;
            return;
        }
        if std::mem::replace(&mut self.is_suspect, true) {
            (self.before, self.is_suspect) = (before, false);
            self.dropped.get_or_insert(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks one subnet every second. `counts` holds the packets before and after the other
    /// chains.
    fn check(counts: &[(u64, u64)], dropped: &[bool]) {
        for is_reply in [false, true] {
            let (mut drops, start) = (FirewallDrops::default(), Instant::now());
            let found = (0..).zip(counts).map(|(second, (before, after))| {
                let names = counters(0, is_reply);
                let packets = names.into_iter().zip([*before, *after]).collect();
                drops.count_packets(1, &packets, start + Duration::from_secs(second));
                drops.dropped().count() > 0
            });
            assert_eq!(found.collect::<Vec<_>>(), dropped, "{counts:?}");
        }
    }

    #[test]
    fn packets_missing_after_other_chains_count_as_dropped() {
        check(&[(0, 0), (0, 0), (0, 0)], &[false; 3]);
        // One ping, then no more traffic.
        check(&[(0, 0), (1, 0), (1, 0), (1, 0)], &[false, false, true, true]);
        // The packet was in flight.
        check(&[(0, 0), (1, 0), (1, 1), (1, 1)], &[false; 4]);
        // The firewall accepts packets again.
        check(&[(0, 0), (1, 0), (2, 0), (3, 1), (3, 1)], &[false, false, true, false, false]);
        // It drops only some kinds of packets.
        check(&[(0, 0), (1, 1), (2, 1), (3, 1), (4, 2), (5, 2)], &[false; 6]);
        // New rules restart the counters at 0.
        check(&[(9, 9), (0, 0), (0, 0)], &[false; 3]);
    }

    #[test]
    fn finding_clears_on_rule_change_or_timeout() {
        let packets = |n: u64| BTreeMap::from([(counters(0, false)[0].clone(), n)]);
        let (mut drops, start) = (FirewallDrops::default(), Instant::now());
        let mut dropped = |second: u64, n: u64, reset: bool| {
            if reset {
                drops.reset();
            }
            drops.count_packets(1, &packets(n), start + Duration::from_secs(second));
            drops.dropped().count()
        };
        assert_eq!([(0, 0), (1, 1), (2, 1)].map(|(at, n)| dropped(at, n, false)), [0, 0, 1]);
        assert_eq!([3601, 3602].map(|at| dropped(at, 1, false)), [1, 0]);
        assert_eq!([3603, 3604].map(|at| dropped(at, 2, false)), [0, 1]);
        assert_eq!([dropped(3605, 2, true), dropped(3606, 2, false)], [0, 0]);
    }
}
