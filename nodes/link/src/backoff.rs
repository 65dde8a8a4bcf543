//! Retry backoff with jitter.

use std::time::Duration;

const FIRST: Duration = Duration::from_millis(200);
const LAST: Duration = Duration::from_secs(10);
const SPREAD: Duration = Duration::from_millis(1_500);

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
        Self { controllers: controllers.max(1), tries: 0, next: FIRST }
    }

    /// Resets the backoff after a success.
    pub fn reset(&mut self, controllers: usize) {
        *self = Self::new(controllers);
    }

    /// Returns the next delay.
    pub fn wait(&mut self) -> Duration {
        self.tries += 1;
        if !self.tries.is_multiple_of(self.controllers) {
            return jittered(FIRST);
        }
        let longest = self.next;
        self.next = (longest * 2).min(LAST);
        jittered(longest)
    }

    /// Returns a delay after a controller has gone away, so that its clients do not all hit another
    /// one at once.
    pub fn wait_spread() -> Duration {
        SPREAD.mul_f64(drawn())
    }

    /// Returns a delay for errors that will not clear soon.
    pub fn wait_long() -> Duration {
        jittered(LAST)
    }
}

/// Returns a random delay between 50 and 100% of the maximum.
pub(crate) fn jittered(longest: Duration) -> Duration {
    longest / 2 + (longest / 2).mul_f64(drawn())
}

/// Returns a random number between 0 and 1, or 1 if no randomness is available.
fn drawn() -> f64 {
    f64::from(getrandom::u32().unwrap_or(u32::MAX)) / f64::from(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_grows_with_each_round_to_its_cap_and_starts_anew() {
        for controllers in [0, 1, 3] {
            let mut backoff = Backoff::new(controllers);
            let mut longest = FIRST;
            for _ in 0..20 {
                for _ in 1..controllers {
                    assert!(backoff.wait() <= FIRST);
                }
                let wait = backoff.wait();
                assert!(wait >= longest / 2 && wait <= longest, "{wait:?} for {longest:?}");
                longest = (longest * 2).min(LAST);
            }
            backoff.reset(controllers);
            assert!(backoff.wait() <= FIRST);
        }
        assert!(Backoff::wait_long() >= LAST / 2);
        let waits: Vec<_> = (0..64).map(|_| Backoff::wait_spread()).collect();
        let before = |limit: Duration| waits.iter().filter(|wait| **wait < limit).count();
        assert!(
            before(SPREAD / 2) > 0
                && before(SPREAD / 2) < 64
                && waits.iter().all(|wait| *wait <= SPREAD)
        );
    }
}
