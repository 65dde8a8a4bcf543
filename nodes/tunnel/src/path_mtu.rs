//! Detects MTU black holes on a path. Some networks silently drop large datagrams: pings
//! pass, but every large transfer hangs. No I/O, no clock.
//!
//! ```text
//!  unknown ─ MTU probe ─┬─ pong ───────────────────────────────► full MTU ─┐
//!     ▲                 └─ 4 lost, while small pings pass ─────► low MTU ──┤
//!     └──── a second later while large packets are sent, else a minute ────┘
//! ```

use crate::MTU_MIN;
use crate::direct_path::{DirectPath, PONG_TIMEOUT_MIN};
use std::time::{Duration, Instant};

/// Interval between probes of a path, because networks change.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// The shorter interval while large datagrams are sent.
const BUSY_PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Any path that carries IPv6 passes a smaller datagram.
const LARGE_BYTES: usize = 1_200;
/// Number of lost probes in a row that prove a black hole. Congestion loses single ones.
const LOST_PROBES_MAX: u32 = 4;

/// The sizes that one path carries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathMtu {
    full: ProbedSize,
    /// Probed if the full MTU fails. Below it, only the TCP relay carries every packet.
    minimum: ProbedSize,
    /// A probe of either size has been answered.
    pub is_known: bool,
}

impl PathMtu {
    pub fn start(&mut self, now: Instant) {
        self.full.start(now);
    }

    pub fn is_black_hole(&self) -> bool {
        self.full.is_black_hole
    }

    pub fn is_below_minimum(&self) -> bool {
        self.minimum.is_black_hole
    }

    pub fn record_sent(&mut self, size: usize, now: Instant) {
        self.full.record_sent(size, now);
        self.minimum.record_sent(size, now);
    }

    /// Returns the MTUs to probe now. The caller sends a small ping beside them, which shows whether the path works at all.
    pub fn take_due_probes(
        &mut self,
        mtu: u16,
        path: &DirectPath,
        is_used: bool,
        now: Instant,
    ) -> Vec<u16> {
        let last_pong = (is_used && !path.suspect).then_some(path.last_pong);
        let full = self.full.step(last_pong, path.round_trip, now).then_some(mtu);
        match self.full.is_black_hole {
            false => self.minimum = ProbedSize::default(),
            true if last_pong.is_some() => self.minimum.start(now),
            true => {}
        }
        let minimum = self.minimum.step(last_pong, path.round_trip, now).then_some(MTU_MIN);
        full.into_iter().chain(minimum).collect()
    }

    pub fn record_reply(&mut self, mtu: u16, now: Instant) {
        let is_minimum = mtu == MTU_MIN && self.full.is_black_hole;
        if is_minimum { &mut self.minimum } else { &mut self.full }.record_reply(now);
        self.is_known = true;
    }

    pub fn due(&self) -> Option<Instant> {
        self.full.due().into_iter().chain(self.minimum.due()).min()
    }
}

/// Tracks whether one path carries datagrams of one size.
#[derive(Clone, Copy, Debug, Default)]
struct ProbedSize {
    /// When the next step is due.
    next: Option<Instant>,
    /// When the outstanding MTU probe was sent.
    probe_sent: Option<Instant>,
    lost_probes: u32,
    /// When the last verdict was reached.
    last_verdict: Option<Instant>,
    is_black_hole: bool,
}

impl ProbedSize {
    /// Starts probing: the peer responds on this path and supports MTU probes.
    fn start(&mut self, now: Instant) {
        self.next.get_or_insert(now);
    }

    /// Brings the next probe forward if the datagram is large.
    fn record_sent(&mut self, size: usize, now: Instant) {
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
    fn due(&self) -> Option<Instant> {
        self.next
    }

    /// Returns true if the caller should send an MTU probe now. `last_pong` is the time of the
    /// last reply to a small ping; `None` while the peer is idle or the path is suspect.
    fn step(&mut self, last_pong: Option<Instant>, round_trip: Duration, now: Instant) -> bool {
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
    fn record_reply(&mut self, now: Instant) {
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
        let (mut width, round_trip) = (ProbedSize::default(), Duration::from_millis(20));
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
