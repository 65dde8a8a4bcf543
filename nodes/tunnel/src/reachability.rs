//! Tracks which peers are reachable, on which path, and since when.

use crate::datagram::Destination;
use crate::peer_transport::PeerTransport;
use crate::plain_peer::{PeerMove, PeerSample};
use crate::{PeerStats, PublicKey, Reach};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Maximum lifetime of a WireGuard session (whitepaper, 6.1).
const SESSION: Duration = Duration::from_secs(180);
/// A relayed peer that does not respond for this long is unreachable.
const ANSWER: Duration = Duration::from_secs(10);
/// WireGuard acknowledges data within 10 s, so a peer that stays silent for longer is offline or
/// unreachable.
const SILENT: Duration = Duration::from_secs(15);
/// A peer with a plain endpoint responds to handshakes immediately. This leaves time for several
/// retransmissions.
const CALLED: Duration = Duration::from_secs(4);

/// The last known reachability of all peers.
#[derive(Default)]
pub(crate) struct Reachability(BTreeMap<PublicKey, KnownReach>);

#[derive(Clone, Copy)]
struct KnownReach {
    reach: Reach,
    since: Instant,
}

impl KnownReach {
    fn is_reached(&self) -> bool {
        matches!(self.reach, Reach::Direct | Reach::Relayed)
    }
}

impl Reachability {
    /// Fills in the path and the endpoint on which the peer is reached.
    pub fn show(
        &self,
        peer: &mut PeerStats,
        is_routed: bool,
        transport: &PeerTransport,
        now: Instant,
    ) {
        let known = self.0.get(&peer.public_key);
        (peer.reach, peer.reach_for) = known.map_or_else(Default::default, |known| {
            (known.reach, now.saturating_duration_since(known.since))
        });
        if is_routed {
            peer.endpoint = transport.paths().direct_of(&peer.public_key);
        }
        let way = if peer.endpoint.is_some() { Reach::Direct } else { Reach::Relayed };
        // It may have changed since the last step, some seconds ago.
        let has_changed = match self.is_reached(&peer.public_key) {
            true => is_routed && peer.reach != way,
            false => peer.last_handshake.is_some_and(|age| age < peer.reach_for),
        };
        if has_changed {
            (peer.reach, peer.reach_for) = (way, Duration::ZERO);
        }
    }

    /// Returns true if the peer is reachable, or was when packets were last sent.
    pub fn is_reached(&self, key: &PublicKey) -> bool {
        self.0.get(key).is_some_and(KnownReach::is_reached)
    }

    /// Updates every peer's state from its sample. Returns the peers that have just become
    /// reachable through `peer_path`: their handshakes no longer need fast retries.
    ///
    /// Nothing is sent to an idle peer, so its session eventually expires. It counts as reachable
    /// until a packet goes unanswered.
    pub fn step(
        &mut self,
        transport: &PeerTransport,
        samples: &[PeerSample],
        now: Instant,
    ) -> Vec<PeerMove> {
        let (paths, mut before) = (transport.paths(), std::mem::take(&mut self.0));
        let mut reached_now = Vec::new();
        for sample in samples {
            let age = |at: Instant| now.saturating_duration_since(at);
            let known = before.remove(&sample.key);
            let was = known.is_some_and(|known| known.is_reached());
            let here = sample.destination == Destination::Routed;
            let rests = here && was && paths.answers(&sample.key, ANSWER, now);
            let is_silent = sample.unanswered_at.is_some_and(|at| age(at) >= SILENT)
                || !here && sample.called_at.is_some_and(|at| age(at) >= CALLED);
            let has_session = sample.handshake_at.is_some_and(|at| age(at) < SESSION) && !is_silent;
            let reached = rests || has_session;
            let relayed = here && paths.direct_of(&sample.key).is_none();
            // Its session has expired, or the relay has lost it. A handshake will soon show whether
            // it is still online.
            let is_callable = matches!(sample.destination, Destination::Address(_));
            let waits = known.filter(|_| is_callable && was && !is_silent);
            let reach = match (reached, relayed, waits) {
                (true, false, _) => Reach::Direct,
                (true, true, _) => Reach::Relayed,
                (false, _, Some(known)) => known.reach,
                (false, _, None) => match paths.relayed_since(&sample.key) {
                    Some(since) if age(since) >= ANSWER => Reach::Unanswered,
                    Some(_) | None => Reach::Absent,
                },
            };
            if here && reached && !was {
                reached_now.push(PeerMove { key: sample.key, destination: None, fast: false });
            }
            let same = known.filter(|known| known.reach == reach);
            let since = same.map_or(now, |known| known.since);
            self.0.insert(sample.key, KnownReach { reach, since });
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
                called_at: called_s.map(at),
                initiations: 0,
            };
            reachability.step(&transport, &[sample], at(*second));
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
    fn a_peer_that_answers_no_handshakes_is_not_reached() {
        check(&[
            (1, Some(1), None, true),
            (103, Some(1), Some(100), true),
            (104, Some(1), Some(100), false),
            (110, Some(1), Some(100), false),
            (111, Some(111), None, true),
        ]);
    }
}
