//! Retry backoff with jitter.

use std::time::Duration;

const INITIAL_DELAY: Duration = Duration::from_millis(200);
const MAX_DELAY: Duration = Duration::from_secs(10);
const FAILOVER_SPREAD: Duration = Duration::from_millis(1_500);

/// Backoff across several controllers. The delay is short while another controller remains to be
/// tried, and doubles from 200 ms to 10 s after each full round. Each delay is jittered to 50 to
/// 100%, so that a fleet does not reconnect at once.
#[derive(Debug)]
pub struct Backoff {
    controllers: usize,
    tries: usize,
    next: Duration,
}

impl Backoff {
    /// Creates a backoff for this number of controllers.
    pub fn new(controllers: usize) -> Self {
        Self { controllers: controllers.max(1), tries: 0, next: INITIAL_DELAY }
    }

    /// Resets the backoff after a success.
    pub fn reset(&mut self, controllers: usize) {
        *self = Self::new(controllers);
    }

    /// Returns the next delay.
    pub fn wait(&mut self) -> Duration {
        self.tries += 1;
        if !self.tries.is_multiple_of(self.controllers) {
            return jittered(INITIAL_DELAY);
        }
        let max_delay = self.next;
        self.next = (max_delay * 2).min(MAX_DELAY);
        jittered(max_delay)
    }

    /// Returns a delay after a controller has gone away, so that its clients do not all hit another
    /// one at once.
    pub fn wait_spread() -> Duration {
        FAILOVER_SPREAD.mul_f64(random_fraction())
    }

    /// Returns a delay for errors that will not clear soon.
    pub fn wait_long() -> Duration {
        jittered(MAX_DELAY)
    }
}

/// Returns a random delay between 50 and 100% of the maximum.
pub(crate) fn jittered(max_delay: Duration) -> Duration {
    max_delay / 2 + (max_delay / 2).mul_f64(random_fraction())
}

/// Returns a random number between 0 and 1, or 1 if no randomness is available.
fn random_fraction() -> f64 {
    f64::from(getrandom::u32().unwrap_or(u32::MAX)) / f64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_each_round_up_to_the_cap_and_resets() {
        for controllers in [0, 1, 3] {
            let mut backoff = Backoff::new(controllers);
            let mut max_delay = INITIAL_DELAY;
            for _ in 0..20 {
                for _ in 1..controllers {
                    assert!(backoff.wait() <= INITIAL_DELAY);
                }
                let wait = backoff.wait();
                assert!(wait >= max_delay / 2 && wait <= max_delay, "{wait:?} for {max_delay:?}");
                max_delay = (max_delay * 2).min(MAX_DELAY);
            }
            backoff.reset(controllers);
            assert!(backoff.wait() <= INITIAL_DELAY);
        }
        assert!(Backoff::wait_long() >= MAX_DELAY / 2);
        let waits: Vec<_> = (0..64).map(|_| Backoff::wait_spread()).collect();
        let before = |limit: Duration| waits.iter().filter(|wait| **wait < limit).count();
        assert!(
            before(FAILOVER_SPREAD / 2) > 0
                && before(FAILOVER_SPREAD / 2) < 64
                && waits.iter().all(|wait| *wait <= FAILOVER_SPREAD)
        );
    }
}
