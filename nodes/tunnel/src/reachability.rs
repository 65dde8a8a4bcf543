//! Tracks which peers are reachable, on which path, and since when.

use crate::datagram::Destination;
use crate::peer_transport::PeerTransport;
use crate::plain_peer::{EndpointSearches, PeerMove, PeerSample};
use crate::{PeerStats, PublicKey, Reach};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum lifetime of a WireGuard session (whitepaper, 6.1).
const SESSION_LIFETIME: Duration = Duration::from_secs(180);
/// A relayed peer that does not respond for this long is unreachable.
const RELAYED_REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// WireGuard acknowledges data within 10 s, so a peer that stays silent for longer is offline or
/// unreachable.
const DATA_REPLY_TIMEOUT: Duration = Duration::from_secs(15);
/// A peer with a plain endpoint responds to handshakes immediately. This leaves time for several
/// retransmissions.
const HANDSHAKE_REPLY_TIMEOUT: Duration = Duration::from_secs(4);

/// The last known reachability of all peers.
#[derive(Default)]
pub(crate) struct Reachability(BTreeMap<PublicKey, ReachState>);

#[derive(Clone, Copy)]
struct ReachState {
    reach: Reach,
    since: Instant,
    /// The session was established on a path of `peer_path`, so it proves nothing about a candidate endpoint.
    was_routed: bool,
}

impl ReachState {
    fn is_reached(&self) -> bool {
        matches!(self.reach, Reach::Direct | Reach::Relayed)
    }
}

impl Reachability {
    /// Fills in the path and the endpoint on which the peer is reached.
    pub fn fill_stats(
        &self,
        peer: &mut PeerStats,
        is_routed: bool,
        transport: &PeerTransport,
        now: Instant,
    ) {
        let previous = self.0.get(&peer.public_key);
        (peer.reach, peer.reach_for) = previous.map_or_else(Default::default, |previous| {
            (previous.reach, now.saturating_duration_since(previous.since))
        });
        if is_routed {
            peer.endpoint = transport.paths().direct_endpoint(&peer.public_key);
        }
        let path = if peer.endpoint.is_some() { Reach::Direct } else { Reach::Relayed };
        // It may have changed since the last step, some seconds ago.
        let has_changed = match self.is_reached(&peer.public_key) {
            true => is_routed && peer.reach != path,
            false => peer.last_handshake.is_some_and(|age| age < peer.reach_for),
        };
        if has_changed {
            (peer.reach, peer.reach_for) = (path, Duration::ZERO);
        }
    }

    /// Returns true if the peer is reachable, or was when packets were last sent.
    pub fn is_reached(&self, key: &PublicKey) -> bool {
        self.0.get(key).is_some_and(ReachState::is_reached)
    }

    /// Updates every peer's state from its sample. Returns the peers that have just become
    /// reachable through `peer_path`: their handshakes no longer need fast retries.
    ///
    /// Nothing is sent to an idle peer, so its session eventually expires. It counts as reachable
    /// until a packet goes unanswered.
    pub fn step(
        &mut self,
        transport: &PeerTransport,
        searches: &EndpointSearches,
        samples: &[PeerSample],
        now: Instant,
    ) -> Vec<PeerMove> {
        let (paths, mut before) = (transport.paths(), std::mem::take(&mut self.0));
        let mut reached_now = Vec::new();
        for sample in samples {
            let age = |at: Instant| now.saturating_duration_since(at);
            let previous = before.remove(&sample.key);
            let was_reached = previous.is_some_and(|previous| previous.is_reached());
            let is_routed = sample.destination == Destination::Routed;
            let is_idle = is_routed
                && was_reached
                && paths.is_responsive(&sample.key, RELAYED_REPLY_TIMEOUT, now);
            let is_unconfirmed = !is_routed
                && previous.is_some_and(|it| it.was_routed)
                && searches.is_searching(&sample.key);
            let is_silent = is_unconfirmed
                || sample.unanswered_at.is_some_and(|at| age(at) >= DATA_REPLY_TIMEOUT)
                || !is_routed
                    && sample.initiated_at.is_some_and(|at| age(at) >= HANDSHAKE_REPLY_TIMEOUT);
            let has_session =
                sample.handshake_at.is_some_and(|at| age(at) < SESSION_LIFETIME) && !is_silent;
            let reached = is_idle || has_session;
            let relayed = is_routed && paths.direct_endpoint(&sample.key).is_none();
            // Its session has expired, or the relay has lost it. A handshake will soon show whether
            // it is still online.
            let has_endpoint = matches!(sample.destination, Destination::Address(_));
            let awaiting_handshake = previous.filter(|_| has_endpoint && was_reached && !is_silent);
            let reach = match (reached, relayed, awaiting_handshake) {
                (true, false, _) => Reach::Direct,
                (true, true, _) => Reach::Relayed,
                (false, _, Some(previous)) => previous.reach,
                (false, _, None) => match paths.relayed_since(&sample.key) {
                    Some(since) if age(since) >= RELAYED_REPLY_TIMEOUT => Reach::Unanswered,
                    Some(_) | None => Reach::Absent,
                },
            };
            if is_routed && reached && !was_reached {
                reached_now.push(PeerMove { key: sample.key, destination: None, fast: false });
            }
            let same = previous.filter(|previous| previous.reach == reach);
            let since = same.map_or(now, |previous| previous.since);
            self.0.insert(
                sample.key,
                ReachState { reach, since, was_routed: is_routed || is_unconfirmed },
            );
        }
        reached_now
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::clock;

    /// Checks when a peer with a plain endpoint is reachable. A step has the second, the session's
    /// creation time, and the time since which handshakes went unanswered.
    fn check(steps: &[(u64, Option<u64>, Option<u64>, bool)]) {
        let (transport, _port) = PeerTransport::new([1; 32]);
        let (mut reachability, start, key) = (Reachability::default(), clock(), [7; 32]);
        let at = |second: u64| start + Duration::from_secs(second);
        for (second, handshake_s, called_s, is_reached) in steps {
            let sample = PeerSample {
                key,
                destination: Destination::Address(([192, 0, 2, 1], 51820).into()),
                handshake_at: handshake_s.map(at),
                unanswered_at: None,
                initiated_at: called_s.map(at),
                initiations: 0,
            };
            reachability.step(&transport, &EndpointSearches::default(), &[sample], at(*second));
            assert_eq!(reachability.is_reached(&key), *is_reached, "at {second} s");
        }
    }

    #[test]
    fn a_session_that_is_renewed_late_raises_no_alarm() {
        check(&[
            (0, None, None, false),
            (1, Some(1), None, true),
            (179, Some(1), None, true),
            // WireGuard initiates a handshake with the next keepalive.
            (185, None, None, true),
            (205, Some(204), None, true),
            (383, Some(204), None, true),
            (400, None, Some(399), true),
            (403, None, Some(399), false),
            (500, None, None, false),
        ]);
    }

    #[test]
    fn peer_that_ignores_handshakes_is_unreachable() {
        check(&[
            (1, Some(1), None, true),
            (103, Some(1), Some(100), true),
            (104, Some(1), Some(100), false),
            (110, Some(1), Some(100), false),
            (111, Some(111), None, true),
        ]);
    }
}
