//! Flap damping: how long a vrouter must be healthy before a gateway fails back to it. Times are
//! milliseconds of a monotonic clock.

/// The base hold-down time.
const HOLD_DOWN_MS: u64 = 60_000;
/// Number of flaps without a penalty, and the maximum number of doublings. Each further flap
/// doubles the hold-down time.
const FLAPS_WITHOUT_PENALTY: u32 = 3;
const DOUBLINGS_MAX: u32 = 5;
/// The flap count resets after this long without a flap.
const RESET_MS: u64 = 3_600_000;

/// Tracks how long a vrouter, or one gateway on it, has been healthy without interruption.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlapDamping {
    since_ms: u64,
    flaps: u32,
}

impl FlapDamping {
    /// Starts the hold-down time now, with no history.
    pub fn new(now_ms: u64) -> Self {
        Self { since_ms: now_ms, flaps: 0 }
    }

    /// Records an outage that ends now.
    pub fn record_flap(&mut self, now_ms: u64) {
        let flaps = if self.is_expired(now_ms) { 0 } else { self.flaps };
        *self = Self { since_ms: now_ms, flaps: flaps.saturating_add(1) };
    }

    /// Records that the last outage is still in progress.
    pub fn extend_outage(&mut self, now_ms: u64) {
        self.since_ms = now_ms;
    }

    pub fn is_stable(&self, now_ms: u64) -> bool {
        let doublings = self.flaps.saturating_sub(FLAPS_WITHOUT_PENALTY).min(DOUBLINGS_MAX);
        now_ms.saturating_sub(self.since_ms) >= HOLD_DOWN_MS << doublings
    }

    /// Returns true if earlier flaps no longer count.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.since_ms) >= RESET_MS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hold_down_is_a_minute_and_grows_with_flapping() {
        let mut now_ms = 5;
        let mut steady = FlapDamping::new(now_ms);
        for minutes in [1, 1, 1, 1, 2, 4, 8, 16, 32, 32] {
            let end_ms = now_ms + HOLD_DOWN_MS * minutes;
            assert!(!steady.is_stable(end_ms - 1), "{steady:?}");
            assert!(steady.is_stable(end_ms), "{steady:?}");
            now_ms = end_ms;
            steady.record_flap(now_ms);
        }
        now_ms += RESET_MS;
        steady.record_flap(now_ms);
        assert!(steady.is_stable(now_ms + HOLD_DOWN_MS));
    }
}
