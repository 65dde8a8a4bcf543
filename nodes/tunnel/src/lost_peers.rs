//! Decides when to retry handshakes with peers for which nothing else would start one.
//!
//! A handshake is attempted for 90 s. After that, only outgoing packets or the peer's own
//! initiation start another. The peer's initiations cannot reach a machine behind NAT, so an idle
//! machine would stay unreachable after an outage. A peer with no session and no initiation for one
//! keepalive interval therefore gets a new 90 s attempt.
//!
//! At most [`CONCURRENT_RETRIES_MAX`] absent peers are retried at a time, starting with those retried least
//! since they were lost.

use crate::datagram::Destination;
use crate::plain_peer::PeerSample;
use crate::{KEEPALIVE_S, PublicKey};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const KEEPALIVE: Duration = Duration::from_secs(KEEPALIVE_S as u64);
/// Maximum number of peers with concurrent retries. If they stay absent, this sends about 50
/// packets per second indefinitely.
const CONCURRENT_RETRIES_MAX: usize = 256;
/// Maximum number of retries started in one step; the rest follow in the next.
const STEP_MAX: usize = 64;
/// After this many retries, a lost peer has the same priority as all other absent peers.
const PRIORITY_RETRIES: u8 = 3;

/// A peer without a session.
#[derive(Clone, Copy)]
struct LostPeer {
    /// The destination of initiations, and how many were sent.
    sent: (Destination, u64),
    /// When `sent` last changed.
    since: Instant,
    retries: u8,
}

/// All peers without a session that have an endpoint.
#[derive(Default)]
pub(crate) struct LostPeers(BTreeMap<PublicKey, LostPeer>);

impl LostPeers {
    /// Returns the peers to retry now, given a sample of every peer. `moved` is true if this
    /// machine's networks have changed, so that a failed path may now work.
    pub fn step(&mut self, samples: &[PeerSample], moved: bool, now: Instant) -> Vec<PublicKey> {
        let before = std::mem::take(&mut self.0);
        let (mut retrying, mut silent) = (0, Vec::new());
        let is_lost = |sample: &&PeerSample| {
            sample.handshake_at.is_none() && sample.destination != Destination::Nowhere
        };
        for sample in samples.iter().filter(is_lost) {
            let sent = (sample.destination, sample.initiations);
            let lost = match before.get(&sample.key) {
                Some(lost) if lost.sent == sent => *lost,
                previous => {
                    LostPeer { sent, since: now, retries: previous.map_or(0, |lost| lost.retries) }
                }
            };
            if moved || now.saturating_duration_since(lost.since) >= KEEPALIVE {
                silent.push((lost.retries, lost.since, sample.key));
            } else if lost.retries > 0 {
                // The others have only let an idle session expire until the next keepalive.
                retrying += 1;
            }
            self.0.insert(sample.key, lost);
        }
        silent.sort_unstable();
        silent.truncate(STEP_MAX.min(CONCURRENT_RETRIES_MAX.saturating_sub(retrying)));
        for (_, _, key) in &silent {
            if let Some(lost) = self.0.get_mut(key) {
                (lost.since, lost.retries) = (now, (lost.retries + 1).min(PRIORITY_RETRIES));
            }
        }
        silent.into_iter().map(|(_, _, key)| key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Peers that never respond. An attempt sends 18 initiations, 5 s apart.
    struct World {
        lost_peers: LostPeers,
        now: Instant,
        /// Each with its number of remaining initiations.
        peers: Vec<(PeerSample, u32)>,
    }

    impl World {
        fn new(peers: u16) -> Self {
            let sample = |n: u16| {
                let mut key = [0; 32];
                key[..2].copy_from_slice(&n.to_be_bytes());
                PeerSample {
                    key,
                    destination: Destination::Address(([10, 0, 0, 1], 1 + n).into()),
                    handshake_at: None,
                    unanswered_at: None,
                    initiated_at: None,
                    initiations: 0,
                }
            };
            let peers = (0..peers).map(|n| (sample(n), 0)).collect();
            Self { lost_peers: LostPeers::default(), now: Instant::now(), peers }
        }

        fn step(&mut self, moved: bool) -> Vec<PublicKey> {
            let samples: Vec<PeerSample> =
                self.peers.iter().map(|(sample, _)| sample.clone()).collect();
            let retrying = self.lost_peers.step(&samples, moved, self.now);
            for (sample, left) in &mut self.peers {
                if retrying.contains(&sample.key) {
                    *left = 18;
                }
            }
            retrying
        }

        /// Runs steps of 5 s. Returns the number of attempts started, and the most initiations in
        /// one step.
        fn run(&mut self, seconds: u64) -> (usize, usize) {
            let (mut retries, mut most) = (0, 0);
            for _ in 0..seconds / 5 {
                retries += self.step(false).len();
                let mut sent = 0;
                for (sample, left) in self.peers.iter_mut().filter(|(_, left)| *left > 0) {
                    sample.initiations += 1;
                    (*left, sent) = (*left - 1, sent + 1);
                }
                most = most.max(sent);
                self.now += Duration::from_secs(5);
            }
            (retries, most)
        }
    }

    #[test]
    fn lost_peer_is_retried_forever_and_a_connected_one_never() {
        let mut world = World::new(1);
        world.peers[0].1 = 18;
        assert_eq!(world.run(90).0, 0, "it is still tried");
        assert_eq!(world.run(30).0, 1);
        assert_eq!(world.run(3600).0, 31, "each 90 s and a keepalive");
        world.peers[0].0.handshake_at = Some(world.now);
        assert_eq!(world.run(3600).0, 0);
        assert!(world.step(true).is_empty());
        world.peers[0].0.handshake_at = None;
        world.peers[0].0.destination = Destination::Nowhere;
        assert_eq!(world.run(3600).0, 0, "there is nowhere to call");
    }

    #[test]
    fn network_change_triggers_an_immediate_retry() {
        let mut world = World::new(3);
        assert!(world.step(false).is_empty());
        assert_eq!(world.step(true).len(), 3);
        assert!(world.step(false).is_empty());
    }

    #[test]
    fn absent_peers_are_retried_in_turn_with_newly_lost_ones_first() {
        let mut world = World::new(1_000);
        let (retries, most) = world.run(3600);
        assert!(most <= CONCURRENT_RETRIES_MAX, "{most}");
        assert!(retries > 5_000, "{retries}");
        assert!(world.peers.iter().all(|(sample, _)| sample.initiations >= 4 * 18));
        let mut lost = world.peers[0].0.clone();
        lost.key = [0xff; 32];
        (lost.destination, lost.initiations) = (Destination::Address(([10, 0, 0, 2], 1).into()), 0);
        world.peers.push((lost, 0));
        world.run(180);
        assert!(world.peers.last().unwrap().0.initiations > 0);
    }
}
