//! The shared tick of a daemon's periodic work, so that the CPU and the radio wake once for all of it.
//!
//! The daemon calls [`fire`] when a controller's heartbeat has woken the machine anyway. Each [`Deadline`] that cannot
//! wait for the next tick ends then. Without ticks, a deadline is an ordinary timer.

use cvlan_base::sync::HEARTBEAT_MS;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The usual time between two ticks.
pub const INTERVAL: Duration = Duration::from_millis(HEARTBEAT_MS);
/// A deadline waits for a late tick for this fraction of its delay, up to the maximum.
const SLACK_DIVISOR: u32 = 60;
const SLACK_MAX: Duration = Duration::from_millis(500);

static LAST_TICK: LazyLock<watch::Sender<Option<Instant>>> = LazyLock::new(Default::default);

/// The end of a delay, or the last tick before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline {
    due: Instant,
    since: Instant,
}

pub fn fire() {
    LAST_TICK.send_replace(Some(Instant::now()));
}

pub async fn sleep(delay: Duration) {
    Deadline::after(delay).wait().await;
}

impl Deadline {
    pub fn after(delay: Duration) -> Self {
        let since = Instant::now();
        Self { since, due: since + delay + SLACK_MAX.min(delay / SLACK_DIVISOR) }
    }

    pub fn is_over(self) -> bool {
        self.due <= Instant::now() || self.ends_at(*LAST_TICK.borrow())
    }

    pub async fn wait(self) {
        let mut ticks = LAST_TICK.subscribe();
        tokio::select! {
            () = sleep_until(self.due) => {}
            _ = ticks.wait_for(|tick| self.ends_at(*tick)) => {}
        }
    }

    fn ends_at(self, tick: Option<Instant>) -> bool {
        tick.is_some_and(|tick| self.since < tick && self.due < tick + INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_ends_at_the_last_tick_before_it() {
        for (delay_s, tick_ms, ends) in [
            (30, 0, false),
            (30, 7_000, true),
            (30, 30_020, true),
            (15, 0, false),
            (60, 30_020, false),
            (60, 60_040, true),
            (300, 270_200, false),
            (300, 275_000, true),
        ] {
            let deadline = Deadline::after(Duration::from_secs(delay_s));
            let tick = deadline.since + Duration::from_millis(tick_ms);
            assert_eq!(deadline.ends_at(Some(tick)), ends, "{delay_s} s, tick at {tick_ms} ms");
        }
    }
}
