//! The timestamps of handshake initiations (whitepaper, 5.1).

use std::time::Duration;

/// The TAI64 label of 1970. wireguard-go adds 10 seconds, and released versions of CVLAN add 37.
/// With the smaller offset, peers would reject a machine for half a minute after its upgrade.
const EPOCH: u64 = (1 << 62) + 37;
/// How far [`EPOCH`] is ahead of that of VPP, wireguard-go and the kernel.
const EPOCH_LEAD: Duration = Duration::from_secs(27);
/// A precise time would help timing attacks. The kernel and wireguard-go round to the same 17 ms.
const GRANULARITY_NS: u32 = 1 << 24;
/// While the system clock is behind the last timestamp, timestamps advance by one step in this
/// time. That is slower than the clock, which therefore catches up, and faster than initiations to
/// one peer.
const STEP_INTERVAL_MS: u64 = 100;

/// Big-endian seconds and nanoseconds, so the bytes sort by time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Tai64n(pub(super) [u8; 12]);

/// Issues monotonic timestamps: a peer rejects an initiation that is not newer than the last one.
#[derive(Default)]
pub(crate) struct Tai64nClock {
    last: Duration,
    advanced_ms: u64,
    /// Another implementation uses the same key, and peers must accept its next initiation.
    pub uses_common_epoch: bool,
}

impl Tai64nClock {
    pub fn raise_to(&mut self, floor: Duration) {
        self.last = self.last.max(rounded(floor));
    }

    /// `unix_time` is the system clock, and `now_ms` the monotonic one.
    pub fn read(&mut self, unix_time: Duration, now_ms: u64) -> Tai64n {
        let lead = if self.uses_common_epoch { EPOCH_LEAD } else { Duration::ZERO };
        let unix_time = unix_time.saturating_sub(lead);
        let is_step_due = now_ms >= self.advanced_ms + STEP_INTERVAL_MS;
        let step = Duration::new(0, if is_step_due { GRANULARITY_NS } else { 0 });
        let next = rounded(unix_time.max(self.last + step));
        if next > self.last {
            (self.last, self.advanced_ms) = (next, now_ms);
        }
        let [a, b, c, d, e, f, g, h] = (EPOCH + self.last.as_secs()).to_be_bytes();
        let [i, j, k, l] = self.last.subsec_nanos().to_be_bytes();
        Tai64n([a, b, c, d, e, f, g, h, i, j, k, l])
    }
}

fn rounded(time: Duration) -> Duration {
    Duration::new(time.as_secs(), time.subsec_nanos() & !(GRANULARITY_NS - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_coarse_and_increase_when_clock_steps_back() {
        let mut clock = Tai64nClock::default();
        let times = [(9, 123_456_789), (9, 123_456_790), (3, 0), (9, 999_999_999), (4, 0), (11, 5)];
        let read =
            |(time, n): ((u64, u32), u64)| clock.read(Duration::new(time.0, time.1), n * 700);
        let stamps: Vec<Tai64n> = times.into_iter().zip(1..).map(read).collect();
        assert!(stamps.is_sorted_by(|a, b| a < b), "{stamps:?}");
        assert!(stamps.iter().all(|stamp| stamp.0[9..] == [0; 3]), "{stamps:?}");
        assert_eq!(stamps[5].0, [0x40, 0, 0, 0, 0, 0, 0, 11 + 37, 0, 0, 0, 0]);
    }

    #[test]
    fn the_common_epoch_is_ten_seconds_ahead_of_unix_time() {
        let mut clock = Tai64nClock { uses_common_epoch: true, ..Tai64nClock::default() };
        assert_eq!(clock.read(Duration::from_secs(100), 1).0[7], 110);
    }

    #[test]
    fn a_burst_of_initiations_does_not_run_ahead_of_the_clock() {
        let (mut clock, time) = (Tai64nClock::default(), Duration::from_secs(9));
        let first = clock.read(time, 1);
        assert!((0..10_000).all(|_| clock.read(time, 1) == first));
    }
}
