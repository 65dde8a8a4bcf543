//! Detects MTU black holes on a direct path. Some networks silently drop large datagrams: pings
//! pass, but every large transfer hangs. No I/O, no clock.
//!
//! ```text
//!  Unknown ─ long ping ─┬─ answered ───────────────────────────► Wide ───┐
//!     ▲                 └─ 3 in vain, while the path is heard ─► Narrow ─┤
//!     └──── a minute later, or when packets have no answer; if used ─────┘
//! ```

use crate::direct_path::{ANSWER_LEAST, LOST};
use std::time::{Duration, Instant};

/// Interval between probes of a path, because networks change.
const AGAIN: Duration = Duration::from_secs(60);
/// The shorter interval that applies once packets go unanswered, because they may have been too
/// large.
const DOUBTED: Duration = Duration::from_secs(2);

/// Tracks whether one path carries full-size datagrams.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathWidth {
    /// When the next step is due.
    next: Option<Instant>,
    /// When the outstanding MTU probe was sent.
    asked: Option<Instant>,
    in_vain: u32,
    /// When the last verdict was reached.
    judged: Option<Instant>,
    pub is_narrow: bool,
}

impl PathWidth {
    /// Starts probing: the peer responds on this path and supports MTU probes.
    pub fn begin(&mut self, now: Instant) {
        self.next.get_or_insert(now);
    }

    /// Brings the next probe forward, because sent packets got no reply.
    pub fn doubt(&mut self, now: Instant) {
        if let (None, Some(next), Some(judged)) = (self.asked, self.next, self.judged) {
            self.next = Some(next.min(now.max(judged + DOUBTED)));
        }
    }

    /// When [`Self::step`] is due.
    pub fn due(&self) -> Option<Instant> {
        self.next
    }

    /// Returns true if the caller should send an MTU probe now. `last_received` is the time of the
    /// last packet on the path; `None` while the peer is idle or the path is suspect.
    pub fn step(&mut self, heard: Option<Instant>, round_trip: Duration, now: Instant) -> bool {
        if self.next.is_none_or(|at| now < at) {
            return false;
        }
        let asked = self.asked.take();
        let Some(heard) = heard else {
            (self.next, self.in_vain) = (None, 0);
            return false;
        };
        (self.next, self.judged) = (Some(now + AGAIN), Some(now));
        if let Some(asked) = asked {
            // A completely silent path is no evidence of an MTU problem.
            self.in_vain = if heard > asked { self.in_vain + 1 } else { 0 };
            if self.in_vain == LOST {
                (self.is_narrow, self.in_vain) = (true, 0);
            }
            if self.in_vain == 0 {
                return false;
            }
        }
        (self.asked, self.next) = (Some(now), Some(now + ANSWER_LEAST.max(round_trip * 3)));
        true
    }

    /// Records the reply to an MTU probe.
    pub fn answered(&mut self, now: Instant) {
        *self = Self { next: Some(now + AGAIN), judged: Some(now), ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_narrow_once_only_long_pings_are_lost() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let (mut width, round_trip) = (PathWidth::default(), Duration::from_millis(20));
        assert!(!width.step(Some(start), round_trip, start), "the peer may know no long pings");
        width.begin(start);
        // A broken path loses small pings too.
        assert!(width.step(Some(start), round_trip, at(1)));
        assert!(!width.step(Some(start), round_trip, at(201)) && !width.is_narrow);
        for ms in [60_201, 60_401, 60_601] {
            assert!(width.step(Some(at(ms - 1)), round_trip, at(ms)) && !width.is_narrow, "{ms}");
        }
        assert!(!width.step(Some(at(60_800)), round_trip, at(60_801)) && width.is_narrow);
        // The peer is idle for a while.
        assert!(!width.step(None, round_trip, at(120_801)) && width.due().is_none());
        width.begin(at(200_000));
        assert!(width.step(Some(at(200_000)), round_trip, at(200_000)) && width.is_narrow);
        width.answered(at(200_020));
        assert!(!width.is_narrow && width.due() == Some(at(260_020)));
        // A transfer hangs.
        width.doubt(at(200_500));
        assert_eq!(width.due(), Some(at(202_020)));
        width.doubt(at(210_000));
        assert_eq!(width.due(), Some(at(202_020)));
    }
}
