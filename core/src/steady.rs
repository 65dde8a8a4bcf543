//! Flap damping: how long a vrouter must be healthy before a gateway fails back to it. Times are
//! milliseconds of a monotonic clock.

/// The base hold-down time.
const STEADY_MS: u64 = 60_000;
/// Number of flaps without a penalty, and the maximum number of doublings. Each further flap
/// doubles the hold-down time.
const BREAKS_FREE: u32 = 3;
const DOUBLED_MOST: u32 = 5;
/// The flap count resets after this long without a flap.
const FORGOTTEN_MS: u64 = 3_600_000;

/// Tracks how long a vrouter, or one gateway on it, has been healthy without interruption.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Steady {
    since_ms: u64,
    breaks: u32,
}

impl Steady {
    /// Starts the hold-down time now, with no history.
    pub fn new(now_ms: u64) -> Self {
        Self { since_ms: now_ms, breaks: 0 }
    }

    /// Records an outage that ends now.
    pub fn broken(&mut self, now_ms: u64) {
        let breaks = if self.is_old(now_ms) { 0 } else { self.breaks };
        *self = Self { since_ms: now_ms, breaks: breaks.saturating_add(1) };
    }

    /// Records that the last outage is still in progress.
    pub fn lasts(&mut self, now_ms: u64) {
        self.since_ms = now_ms;
    }

    pub fn is_steady(&self, now_ms: u64) -> bool {
        let doubled = self.breaks.saturating_sub(BREAKS_FREE).min(DOUBLED_MOST);
        now_ms.saturating_sub(self.since_ms) >= STEADY_MS << doubled
    }

    /// Returns true if earlier flaps no longer count.
    pub fn is_old(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.since_ms) >= FORGOTTEN_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_takes_a_minute_and_longer_for_what_comes_and_goes() {
        let mut now_ms = 5;
        let mut steady = Steady::new(now_ms);
        for minutes in [1, 1, 1, 1, 2, 4, 8, 16, 32, 32] {
            let end_ms = now_ms + STEADY_MS * minutes;
            assert!(!steady.is_steady(end_ms - 1), "{steady:?}");
            assert!(steady.is_steady(end_ms), "{steady:?}");
            now_ms = end_ms;
            steady.broken(now_ms);
        }
        now_ms += FORGOTTEN_MS;
        steady.broken(now_ms);
        assert!(steady.is_steady(now_ms + STEADY_MS));
    }
}
