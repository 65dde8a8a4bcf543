//! Detects MTU black holes on a direct path. Some networks silently drop large datagrams: pings
//! pass, but every large transfer hangs. No I/O, no clock.
//!
//! ```text
//!  unknown ─ MTU probe ─┬─ pong ───────────────────────────────► full MTU ─┐
//!     ▲                 └─ 4 lost, while small pings pass ─────► low MTU ──┤
//!     └──── a second later while large packets are sent, else a minute ────┘
//! ```

use crate::direct_path::PONG_TIMEOUT_MIN;
use std::time::{Duration, Instant};

/// Interval between probes of a path, because networks change.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// The shorter interval while large datagrams are sent.
const BUSY_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Any path that carries IPv6 passes a smaller datagram.
const LARGE_BYTES: usize = 1_200;
/// Number of lost probes in a row that prove a black hole. Congestion loses single ones.
const LOST_PROBES_MAX: u32 = 4;

/// Tracks whether one path carries full-size datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathMtu {
    /// When the next step is due.
    next: Option<Instant>,
    /// When the outstanding MTU probe was sent.
    probe_sent: Option<Instant>,
    lost_probes: u32,
    /// When the last verdict was reached.
    last_verdict: Option<Instant>,
    pub is_black_hole: bool,
}

impl PathMtu {
    /// Starts probing: the peer responds on this path and supports MTU probes.
    pub fn start(&mut self, now: Instant) {
        self.next.get_or_insert(now);
    }

    /// Brings the next probe forward if the datagram is large.
    pub fn record_sent(&mut self, size: usize, now: Instant) {
        if size < LARGE_BYTES || self.is_black_hole {
            return;
        }
        if let (None, Some(next), Some(last_verdict)) =
            (self.probe_sent, self.next, self.last_verdict)
        {
            self.next = Some(next.min(now.max(last_verdict + BUSY_PROBE_INTERVAL)));
        }
    }

    /// When [`Self::step`] is due.
    pub fn due(&self) -> Option<Instant> {
        self.next
    }

    /// Returns true if the caller should send an MTU probe now. `last_pong` is the time of the
    /// last reply to a small ping; `None` while the peer is idle or the path is suspect.
    pub fn step(&mut self, last_pong: Option<Instant>, round_trip: Duration, now: Instant) -> bool {
        if self.next.is_none_or(|at| now < at) {
            return false;
        }
        let probe_sent = self.probe_sent.take();
        let Some(last_pong) = last_pong else {
            (self.next, self.lost_probes) = (None, 0);
            return false;
        };
        (self.next, self.last_verdict) = (Some(now + PROBE_INTERVAL), Some(now));
        if let Some(probe_sent) = probe_sent {
            // A completely silent path is no evidence of an MTU problem.
            self.lost_probes = if last_pong > probe_sent { self.lost_probes + 1 } else { 0 };
            if self.lost_probes == LOST_PROBES_MAX {
                (self.is_black_hole, self.lost_probes) = (true, 0);
            }
            if self.lost_probes == 0 {
                return false;
            }
        }
        (self.probe_sent, self.next) =
            (Some(now), Some(now + PONG_TIMEOUT_MIN.max(round_trip * 3)));
        true
    }

    /// Records the reply to an MTU probe.
    pub fn record_reply(&mut self, now: Instant) {
        *self =
            Self { next: Some(now + PROBE_INTERVAL), last_verdict: Some(now), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_black_hole_if_only_mtu_probes_are_lost() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (mut width, round_trip) = (PathMtu::default(), Duration::from_millis(20));
        assert!(!width.step(Some(start), round_trip, start), "the peer may know no long pings");
        width.start(start);
        // A broken path loses small pings too.
        assert!(width.step(Some(start), round_trip, at(1)));
        assert!(!width.step(Some(start), round_trip, at(201)) && !width.is_black_hole);
        for ms in [60_201, 60_401, 60_601, 60_801] {
            assert!(
                width.step(Some(at(ms - 1)), round_trip, at(ms)) && !width.is_black_hole,
                "{ms}"
            );
        }
        assert!(!width.step(Some(at(61_000)), round_trip, at(61_001)) && width.is_black_hole);
        // The peer is idle for a while.
        assert!(!width.step(None, round_trip, at(121_001)) && width.due().is_none());
        width.start(at(200_000));
        assert!(width.step(Some(at(200_000)), round_trip, at(200_000)) && width.is_black_hole);
        width.record_reply(at(200_020));
        assert!(!width.is_black_hole && width.due() == Some(at(260_020)));
        width.record_sent(100, at(200_500));
        assert_eq!(width.due(), Some(at(260_020)));
        width.record_sent(1_452, at(200_500));
        assert_eq!(width.due(), Some(at(201_020)));
    }
}
