//! Liveness of a direct path to a peer: when to probe it, and when to suspect it. No I/O, no clock.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The path is probed if nothing is received for this long after sending.
pub(crate) const QUIET: Duration = Duration::from_millis(500);
/// Minimum time from a pong to the next probe, on a path with one-way traffic.
const ONE_SIDED: Duration = Duration::from_secs(3);
/// NAT mappings may have expired after this long without receiving anything.
const STALE: Duration = Duration::from_secs(10);
/// NAT mappings expire on an idle path. A ping at this interval keeps it open: if the relay also
/// fails, nothing else could reach the peer.
const KEEP_OPEN: Duration = Duration::from_secs(20);
/// Keepalive pings are sent up to this much early so that they coalesce, because each step visits
/// all peers.
const TOGETHER: Duration = Duration::from_secs(2);
/// Minimum timeout for a pong.
pub(crate) const ANSWER_LEAST: Duration = Duration::from_millis(200);
/// Number of unanswered pings after which a path is lost.
pub(crate) const LOST: u32 = 3;
/// Time allowed for WireGuard packets to arrive on a new path.
const PROOF: Duration = Duration::from_secs(2);

/// Returns true if less than `limit` has passed since `at`.
pub(crate) fn within(now: Instant, at: Instant, limit: Duration) -> bool {
    now.saturating_duration_since(at) < limit
}

/// A path on which a ping was answered.
#[derive(Clone, Debug)]
pub(crate) struct DirectPath {
    pub at: SocketAddr,
    pub round_trip: Duration,
    pub heard: Instant,
    /// Packets are sent both directly and through the relay until something is received.
    pub doubted: bool,
    /// When to probe next, and when the outstanding probe was sent.
    ask: Option<Instant>,
    asked: Option<Instant>,
    in_vain: u32,
    /// When the last probe was answered.
    answered: Option<Instant>,
    /// When the first packet was sent, and whether any is known to have arrived.
    sent: Option<Instant>,
    proven: bool,
}

/// The action that a path needs.
#[derive(Debug, PartialEq)]
pub(crate) enum PathNeed {
    Nothing,
    Ping,
    /// The last ping timed out; another one is due.
    Doubt,
    /// The path is lost.
    End,
}

impl DirectPath {
    pub fn new(at: SocketAddr, round_trip: Duration, now: Instant) -> Self {
        Self {
            at,
            round_trip,
            heard: now,
            doubted: false,
            ask: None,
            asked: None,
            in_vain: 0,
            answered: None,
            sent: None,
            proven: false,
        }
    }

    /// Returns true if packets should also go through the relay.
    pub fn is_doubtful(&self, now: Instant) -> bool {
        self.doubted || !self.proven || !within(now, self.heard, STALE)
    }

    /// Records a ping from the peer. The ping and its pong keep the path open for both sides.
    pub fn record_ping(&mut self, now: Instant) {
        if !self.doubted {
            self.heard = now;
        }
    }

    /// Records a sent packet to which the peer is likely to reply.
    pub fn record_sent(&mut self, now: Instant) {
        self.sent.get_or_insert(now);
        if self.ask.is_none() && self.asked.is_none() {
            let doubtful = self.doubted || !within(now, self.heard, STALE);
            let quiet = self.answered.map(|at| at + ONE_SIDED).max(Some(now + QUIET));
            self.ask = if doubtful { Some(now) } else { quiet };
        }
    }

    /// Records a received WireGuard packet.
    pub fn record_packet(&mut self, now: Instant) {
        self.confirm(now);
        self.proven = true;
    }

    /// Records a pong; `packets` is the number of WireGuard packets that the peer has received.
    /// Returns false if the network passes only pings.
    pub fn record_pong(&mut self, round_trip: Duration, packets: u32, now: Instant) -> bool {
        self.answered = self.asked.map(|_| now).or(self.answered);
        self.confirm(now);
        self.round_trip = round_trip;
        self.proven |= packets > 0;
        self.proven || self.sent.is_none_or(|sent| within(now, sent, PROOF))
    }

    fn confirm(&mut self, now: Instant) {
        (self.heard, self.ask, self.asked) = (now, None, None);
        (self.doubted, self.in_vain) = (false, 0);
    }

    /// Probes immediately, and also uses the relay until the pong arrives.
    pub fn doubt(&mut self, now: Instant) {
        if !self.doubted {
            (self.doubted, self.ask, self.asked) = (true, Some(now), None);
        }
    }

    /// Marks an idle path as suspect: its next packet triggers a probe.
    pub fn doubt_later(&mut self) {
        (self.doubted, self.ask, self.asked) = (true, None, None);
    }

    /// When [`Self::step`] is due.
    pub fn due(&self) -> Instant {
        if let Some(asked) = self.asked {
            return asked + ANSWER_LEAST.max(self.round_trip * 3);
        }
        let open = self.heard + KEEP_OPEN;
        self.ask.map_or(open, |ask| ask.min(open))
    }

    /// Returns the action that is due now. The caller sends any ping.
    pub fn step(&mut self, now: Instant) -> PathNeed {
        let rests = self.ask.is_none() && self.asked.is_none();
        if now + (if rests { TOGETHER } else { Duration::ZERO }) < self.due() {
            return PathNeed::Nothing;
        }
        let unanswered = self.asked.is_some();
        (self.ask, self.asked) = (None, Some(now));
        if !unanswered {
            return PathNeed::Ping;
        }
        (self.doubted, self.in_vain) = (true, self.in_vain + 1);
        if self.in_vain < LOST { PathNeed::Doubt } else { PathNeed::End }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pings_that_keep_paths_open_leave_together() {
        let (now, at) = (Instant::now(), SocketAddr::from(([192, 0, 2, 1], 1)));
        let path = |heard| DirectPath::new(at, Duration::from_millis(60), now + heard);
        let mut paths = [Duration::ZERO, TOGETHER, TOGETHER * 2].map(path);
        let due = paths[0].due();
        let needs = |paths: &mut [DirectPath; 3]| paths.each_mut().map(|path| path.step(due));
        assert_eq!(needs(&mut paths), [PathNeed::Ping, PathNeed::Ping, PathNeed::Nothing]);
        assert_eq!(needs(&mut paths), [PathNeed::Nothing, PathNeed::Nothing, PathNeed::Nothing]);
    }
}
