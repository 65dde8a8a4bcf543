//! Liveness of a direct path to a peer: when to probe it, and when to suspect it. No I/O, no clock.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The path is probed if nothing is received for this long after sending.
pub(crate) const PROBE_DELAY: Duration = Duration::from_millis(500);
/// Minimum time from a pong to the next probe, on a path with one-way traffic.
const ONE_WAY_PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// The same through a UDP relay, whose failure may pause a connection for two seconds at most.
const RELAYED_PROBE_INTERVAL: Duration = Duration::from_millis(800);
/// NAT mappings may have expired after this long without receiving anything.
const STALE_AFTER: Duration = Duration::from_secs(10);
/// NAT mappings expire on an idle path. A ping at this interval keeps it open: if the relay also
/// fails, nothing else could reach the peer.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// Keepalive pings are sent up to this much early so that they coalesce, because each step visits
/// all peers.
const KEEPALIVE_COALESCE_WINDOW: Duration = Duration::from_secs(2);
/// Minimum timeout for a pong.
pub(crate) const PONG_TIMEOUT_MIN: Duration = Duration::from_millis(200);
/// Number of unanswered pings after which a path is lost.
pub(crate) const MISSED_PONGS_MAX: u32 = 3;
/// The lowest round-trip time is that of the last two windows of this length.
const ROUND_TRIP_WINDOW: Duration = Duration::from_secs(60);
/// Another path takes over after this many consecutive pongs that were clearly faster.
const FASTER_PONGS_TO_SWITCH: u32 = 3;
/// Maximum number of other paths whose pongs are counted.
const FASTER_PATHS_MAX: usize = 32;
/// Time allowed for WireGuard packets to arrive on a new path.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(2);
/// Fewer packets prove nothing. The peer does not count one whose relayed copy arrives first.
const VERIFY_PACKETS_MIN: u32 = 8;

/// Returns true if less than `limit` has passed since `at`.
pub(crate) fn within(now: Instant, at: Instant, limit: Duration) -> bool {
    now.saturating_duration_since(at) < limit
}

/// A path's recent round-trip time without load. Its own traffic fills its queues, and would fill those of another path too.
#[derive(Clone, Debug)]
pub(crate) struct LowestRoundTrip {
    previous: Duration,
    current: Duration,
    /// When the current window began.
    since: Instant,
}

impl LowestRoundTrip {
    pub fn new(round_trip: Duration, now: Instant) -> Self {
        Self { previous: round_trip, current: round_trip, since: now }
    }

    pub fn record(&mut self, round_trip: Duration, now: Instant) {
        if within(now, self.since, ROUND_TRIP_WINDOW) {
            self.current = self.current.min(round_trip);
        } else {
            *self = Self { previous: self.current, current: round_trip, since: now };
        }
    }

    pub fn get(&self) -> Duration {
        self.previous.min(self.current)
    }
}

/// A path on which a ping was answered.
#[derive(Clone, Debug)]
pub(crate) struct DirectPath {
    pub endpoint: SocketAddr,
    pub round_trip: Duration,
    lowest_round_trip: LowestRoundTrip,
    /// The consecutive pongs of other paths that were clearly faster.
    faster_pongs: BTreeMap<SocketAddr, u32>,
    pub last_received: Instant,
    /// Packets are sent both directly and through the relay until something is received.
    pub suspect: bool,
    /// When to probe next, and when the outstanding probe was sent.
    probe_due: Option<Instant>,
    probe_sent: Option<Instant>,
    missed_pongs: u32,
    /// When the last probe was answered.
    last_pong: Option<Instant>,
    one_way_probe_interval: Duration,
    /// When the first packet was sent, and whether any is known to have arrived.
    first_sent: Option<Instant>,
    verified: bool,
    sent_packets: u32,
}

/// The action that a path needs.
#[derive(Debug, PartialEq)]
pub(crate) enum PathAction {
    Nothing,
    Ping,
    /// The last ping timed out; another one is due.
    Retry,
    /// The path is lost.
    Lost,
}

impl DirectPath {
    pub fn new(endpoint: SocketAddr, round_trip: Duration, now: Instant) -> Self {
        Self {
            endpoint,
            round_trip,
            lowest_round_trip: LowestRoundTrip::new(round_trip, now),
            faster_pongs: BTreeMap::new(),
            last_received: now,
            suspect: false,
            probe_due: None,
            probe_sent: None,
            missed_pongs: 0,
            last_pong: None,
            one_way_probe_interval: ONE_WAY_PROBE_INTERVAL,
            first_sent: None,
            verified: false,
            sent_packets: 0,
        }
    }

    /// The liveness of a channel at the UDP relay with this address.
    pub fn through_relay(relay: SocketAddr, round_trip: Duration, now: Instant) -> Self {
        Self { one_way_probe_interval: RELAYED_PROBE_INTERVAL, ..Self::new(relay, round_trip, now) }
    }

    /// Returns true if packets should also go through the relay.
    pub fn is_suspect(&self, now: Instant) -> bool {
        self.suspect || !self.verified || !within(now, self.last_received, STALE_AFTER)
    }

    /// Records a pong on another path. Returns true if that path should take over.
    pub fn record_other_pong(&mut self, at: SocketAddr, round_trip: Duration) -> bool {
        // Hysteresis: two similar paths must not flap.
        let limit = self.lowest_round_trip.get().mul_f64(0.8);
        let count = self.faster_pongs.remove(&at).unwrap_or_default() + 1;
        if round_trip + Duration::from_millis(5) >= limit {
            return false;
        }

        if self.faster_pongs.len() >= FASTER_PATHS_MAX {
            self.faster_pongs.pop_first();
        }
        self.faster_pongs.insert(at, count);
        count >= FASTER_PONGS_TO_SWITCH
    }

    /// Records a ping from the peer. The ping and its pong keep the path open for both sides.
    pub fn record_ping(&mut self, now: Instant) {
        if !self.suspect {
            self.last_received = now;
        }
    }

    /// Records a sent packet to which the peer is likely to reply.
    pub fn record_sent(&mut self, now: Instant) {
        self.first_sent.get_or_insert(now);
        self.sent_packets = self.sent_packets.saturating_add(1);
        if self.probe_due.is_none() && self.probe_sent.is_none() {
            let is_suspect = self.suspect || !within(now, self.last_received, STALE_AFTER);
            let next_probe = self
                .last_pong
                .map(|at| at + self.one_way_probe_interval)
                .max(Some(now + PROBE_DELAY));
            self.probe_due = if is_suspect { Some(now) } else { next_probe };
        }
    }

    /// Records a received WireGuard packet.
    pub fn record_packet(&mut self, now: Instant) {
        self.confirm(now);
        self.verified = true;
    }

    /// Records a pong; `packets` is the number of WireGuard packets that the peer has received.
    /// Returns false if the network passes only pings.
    pub fn record_pong(&mut self, round_trip: Duration, packets: u32, now: Instant) -> bool {
        self.last_pong = self.probe_sent.map(|_| now).or(self.last_pong);
        self.confirm(now);
        self.round_trip = round_trip;
        self.lowest_round_trip.record(round_trip, now);
        self.verified |= packets > 0;
        self.verified
            || self.sent_packets < VERIFY_PACKETS_MIN
            || self.first_sent.is_none_or(|first_sent| within(now, first_sent, VERIFY_TIMEOUT))
    }

    fn confirm(&mut self, now: Instant) {
        (self.last_received, self.probe_due, self.probe_sent) = (now, None, None);
        (self.suspect, self.missed_pongs) = (false, 0);
    }

    /// Probes immediately, and also uses the relay until the pong arrives.
    pub fn mark_suspect(&mut self, now: Instant) {
        if !self.suspect {
            (self.suspect, self.probe_due, self.probe_sent) = (true, Some(now), None);
        }
    }

    /// Marks an idle path as suspect: its next packet triggers a probe.
    pub fn mark_suspect_idle(&mut self) {
        (self.suspect, self.probe_due, self.probe_sent) = (true, None, None);
    }

    /// When [`Self::step`] is due.
    pub fn due(&self) -> Instant {
        if let Some(probe_sent) = self.probe_sent {
            return probe_sent + PONG_TIMEOUT_MIN.max(self.round_trip * 3);
        }
        let keepalive_due = self.last_received + KEEPALIVE_INTERVAL;
        self.probe_due.map_or(keepalive_due, |probe_due| probe_due.min(keepalive_due))
    }

    /// Returns the action that is due now. The caller sends any ping.
    pub fn step(&mut self, now: Instant) -> PathAction {
        let is_idle = self.probe_due.is_none() && self.probe_sent.is_none();
        if now + (if is_idle { KEEPALIVE_COALESCE_WINDOW } else { Duration::ZERO }) < self.due() {
            return PathAction::Nothing;
        }
        let unanswered = self.probe_sent.is_some();
        (self.probe_due, self.probe_sent) = (None, Some(now));
        if !unanswered {
            return PathAction::Ping;
        }
        (self.suspect, self.missed_pongs) = (true, self.missed_pongs + 1);
        if self.missed_pongs < MISSED_PONGS_MAX { PathAction::Retry } else { PathAction::Lost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_uncounted_packet_does_not_end_a_path() {
        for (sent, is_kept) in [(1, true), (VERIFY_PACKETS_MIN, false)] {
            let now = Instant::now();
            let mut path = DirectPath::new(([192, 0, 2, 1], 1).into(), Duration::ZERO, now);
            (0..sent).for_each(|_| path.record_sent(now));

            assert_eq!(path.record_pong(Duration::ZERO, 0, now + VERIFY_TIMEOUT), is_kept);
            assert!(path.is_suspect(now), "packets still take the relay too");
        }
    }

    #[test]
    fn keepalive_pings_are_coalesced() {
        let (now, at) = (Instant::now(), SocketAddr::from(([192, 0, 2, 1], 1)));
        let path =
            |last_received| DirectPath::new(at, Duration::from_millis(60), now + last_received);
        let mut paths =
            [Duration::ZERO, KEEPALIVE_COALESCE_WINDOW, KEEPALIVE_COALESCE_WINDOW * 2].map(path);
        let due = paths[0].due();
        let needs = |paths: &mut [DirectPath; 3]| paths.each_mut().map(|path| path.step(due));
        assert_eq!(needs(&mut paths), [PathAction::Ping, PathAction::Ping, PathAction::Nothing]);
        assert_eq!(
            needs(&mut paths),
            [PathAction::Nothing, PathAction::Nothing, PathAction::Nothing]
        );
    }
}
