//! Decides when an agent reads its spool. No I/O.

use crate::backoff::jittered;
use std::time::Duration;
use uuid::Uuid;

const REPORT_INTERVAL_MS: u64 = 60_000;
/// After a minute without a batch, the spool is read at this interval, so that a first flow appears quickly.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(3);
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);

/// Each method returns the delay until the next read.
pub(super) struct Schedule {
    /// The agent's time within each minute. It spreads the load of a fleet.
    offset_ms: u64,
    /// At the next read, this much is left of the minute after the last batch.
    rest: Duration,
    /// Zero unless the last delivery failed.
    retry_delay: Duration,
}

impl Schedule {
    pub fn new(node: Uuid) -> Self {
        let offset_ms = node.as_u64_pair().1 % REPORT_INTERVAL_MS;
        Self { offset_ms, rest: Duration::ZERO, retry_delay: Duration::ZERO }
    }

    pub fn after_delivery(&mut self, unix_ms: u64) -> Duration {
        let since_offset_ms = (unix_ms + REPORT_INTERVAL_MS - self.offset_ms) % REPORT_INTERVAL_MS;
        self.rest = Duration::from_millis(since_offset_ms);
        self.retry_delay = Duration::ZERO;
        Duration::from_millis(REPORT_INTERVAL_MS - since_offset_ms)
    }

    pub fn after_idle(&mut self) -> Duration {
        self.retry_delay = Duration::ZERO;
        std::mem::take(&mut self.rest).max(jittered(IDLE_POLL_INTERVAL))
    }

    pub fn after_failure(&mut self) -> Duration {
        self.retry_delay = (self.retry_delay * 2).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        jittered(self.retry_delay)
    }

    pub fn is_retrying(&self) -> bool {
        !self.retry_delay.is_zero()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_agent_keeps_its_offset_and_an_idle_one_polls() {
        let mut schedule = Schedule::new(Uuid::from_u128(20_000));
        assert!(schedule.after_idle() <= IDLE_POLL_INTERVAL);
        for (unix_ms, delay_ms) in [(20_000, 60_000), (80_300, 59_700), (125_000, 15_000)] {
            assert_eq!(schedule.after_delivery(unix_ms), Duration::from_millis(delay_ms));
        }
        assert_eq!(schedule.after_idle(), Duration::from_secs(45), "the rest of the idle minute");
        assert!(schedule.after_idle() <= IDLE_POLL_INTERVAL);

        for limit in [2, 4, 8, 16, 30, 30].map(Duration::from_secs) {
            assert!((limit / 2..=limit).contains(&schedule.after_failure()));
        }
        schedule.after_delivery(0);
        assert!(schedule.after_failure() <= RETRY_DELAY_MIN);
    }
}
