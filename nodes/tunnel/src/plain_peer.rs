//! Selects a peer's endpoint using only WireGuard's own messages, so it works with peers of any
//! version.
//!
//! ```text
//!              handshake completes
//!   Searching ─────────────────────► Connected
//!    │  ▲  each dwell time with       │
//!    └──┘  a failed handshake:        │ LOST_AFTER_INITIATIONS failed handshakes,
//!          next candidate             │ or the on-link network is gone
//!       ▲                             │
//!       └─────────────────────────────┘
//! ```
//!
//! Candidates on a local network come first, and this machine's own addresses last (every Docker
//! host has 172.17.0.1). Otherwise the peer's order applies. While a session is up, the endpoint
//! changes only by WireGuard roaming, or if the peer withdraws it. Only handshakes prove a path:
//! byte counters say nothing about an idle peer, and a one-way flow is answered with keepalives. A
//! candidate counts as tried only if something was sent; `lost_peers.rs` decides when to initiate
//! without traffic.
//!
//! The search is fast (short retransmission timeout) for two rounds over the candidates, then
//! continues at WireGuard's pace. At most [`FAST_MAX`] peers are searched fast at a time, so that a
//! large network of absent machines stays quiet.

use crate::datagram::Destination;
use crate::{ENDPOINTS_MAX, PublicKey};
use ipnet::IpNet;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

/// How long a candidate is tried while the search is fast.
const DWELL_FAST: Duration = Duration::from_millis(1_500);
/// How long a candidate is tried afterwards: just over WireGuard's REKEY_TIMEOUT.
const DWELL_SLOW: Duration = Duration::from_secs(6);
/// Rounds over the candidates before the search slows down.
const FAST_ROUNDS: usize = 2;
/// Maximum number of peers in a fast search at a time.
const FAST_MAX: usize = 64;
/// Maximum number of endpoint changes in one step; the rest follow in the next.
const MOVES_MAX: usize = 64;
/// Number of unanswered initiations after which an established path counts as lost. WireGuard sends
/// the first 15 s after unanswered data, and the others 5 s apart. A lower value would mistake two
/// lost packets for a lost path.
const LOST_AFTER_INITIATIONS: u64 = 3;
/// Two readings of one handshake's time differ by less than this, two handshakes by more.
const AGE_ERROR: Duration = Duration::from_secs(1);

/// A snapshot of a peer's WireGuard state.
#[derive(Clone, Debug)]
pub(crate) struct PeerSample {
    pub key: PublicKey,
    /// The current destination, possibly set by roaming.
    pub destination: Destination,
    /// When its session began.
    pub handshake_at: Option<Instant>,
    /// When the oldest unanswered data was sent.
    pub unanswered_at: Option<Instant>,
    /// When the oldest unanswered initiation was sent.
    pub initiated_at: Option<Instant>,
    /// Number of handshake initiations sent so far.
    pub initiations: u64,
}

impl PeerSample {
    /// The peer's fixed endpoint, if it has one.
    pub fn endpoint(&self) -> Option<SocketAddr> {
        match self.destination {
            Destination::Address(at) => Some(at),
            Destination::Nowhere | Destination::Routed => None,
        }
    }
}

/// A change to apply to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PeerMove {
    pub key: PublicKey,
    /// The new destination; `None` = unchanged.
    pub destination: Option<Destination>,
    /// Retransmit handshakes fast instead of at WireGuard's pace.
    pub fast: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SearchState {
    /// `before` is the last handshake known when the search began; a newer one ends the search. The
    /// start time would not do: ages are imprecise, and a handshake may complete in the same
    /// instant.
    Searching {
        before: Option<Instant>,
        moved: Instant,
        sent: HandshakeCount,
        tries: u32,
        fast: bool,
    },
    Connected {
        handshake_at: Instant,
        sent: HandshakeCount,
    },
}

/// The number of initiations sent so far, and the destination of the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct HandshakeCount {
    to: Option<SocketAddr>,
    sent: u64,
}

impl HandshakeCount {
    /// Number of initiations since `then`; `None` if the destination has changed.
    fn since(self, then: Self) -> Option<u64> {
        if self.to == then.to { self.sent.checked_sub(then.sent) } else { None }
    }
}

struct EndpointSearch {
    advertised: Vec<SocketAddr>,
    order: Vec<SocketAddr>,
    at: usize,
    state: SearchState,
    /// Candidates that the peer has withdrawn.
    withdrawn: Vec<SocketAddr>,
    /// `peer_path` selects this peer's path, so the search is paused.
    is_path_managed: bool,
}

/// The searches for all peers.
#[derive(Default)]
pub(crate) struct EndpointSearches {
    /// The networks of all tunnels.
    tunnels: Vec<IpNet>,
    locals: Vec<IpNet>,
    peers: BTreeMap<PublicKey, EndpointSearch>,
    /// Number of peers in a fast search, counted by the last step and incremented since.
    fast: usize,
    /// Peers that had a session and have moved.
    moved_peers: Vec<PublicKey>,
}

impl EndpointSearches {
    /// Sets the networks of all tunnels, including this one. Endpoints inside them are never used.
    pub fn tunnels_set(&mut self, tunnels: Vec<IpNet>) {
        self.tunnels = tunnels;
    }

    /// This machine's addresses with their prefixes, as last set.
    pub fn locals(&self) -> &[IpNet] {
        &self.locals
    }

    /// Takes the peers that have moved away from their session's endpoint. They need a handshake,
    /// which nothing else would start for a while.
    pub fn take_moved_peers(&mut self) -> Vec<PublicKey> {
        std::mem::take(&mut self.moved_peers)
    }

    /// Adds a peer or updates its candidates.
    pub fn upsert(
        &mut self,
        key: PublicKey,
        endpoints: &[SocketAddr],
        initiations: u64,
        now: Instant,
    ) -> PeerMove {
        let advertised: Vec<SocketAddr> = endpoints.iter().take(ENDPOINTS_MAX).copied().collect();
        let order = order(&advertised, &self.tunnels, &self.locals);
        if let Some(search) = self.peers.get_mut(&key)
            && (search.advertised == advertised
                || matches!(search.state, SearchState::Connected { .. }))
        {
            search.withdrawn =
                search.advertised.iter().filter(|at| !advertised.contains(at)).copied().collect();
            search.advertised = advertised;
            search.order = order;
            search.at = 0;
            return PeerMove { key, destination: None, fast: search.is_fast() };
        }
        let was_fast = self.peers.get(&key).is_some_and(EndpointSearch::is_fast);
        let fast = was_fast || self.fast < FAST_MAX;
        self.fast += usize::from(fast && !was_fast);
        let endpoint = order.first().copied();
        let before = match self.peers.get(&key).map(|search| search.state) {
            Some(SearchState::Searching { before, .. }) => before,
            Some(SearchState::Connected { .. }) | None => None,
        };
        let state = SearchState::searching(before, endpoint, fast, initiations, now);
        let (withdrawn, is_path_managed) = (Vec::new(), false);
        self.peers.insert(
            key,
            EndpointSearch { advertised, order, at: 0, state, withdrawn, is_path_managed },
        );
        PeerMove { key, destination: endpoint.map(Destination::Address), fast }
    }

    /// Candidates of a peer, best first.
    pub fn candidates(&self, key: &PublicKey) -> Vec<SocketAddr> {
        self.peers.get(key).map(|search| search.order.clone()).unwrap_or_default()
    }

    /// Sets whether `peer_path` selects this peer's path.
    pub fn set_path_managed(&mut self, key: &PublicKey, is_path_managed: bool) {
        if let Some(search) = self.peers.get_mut(key) {
            search.is_path_managed = is_path_managed;
        }
    }

    /// Returns true if no working path to the peer is known.
    pub fn is_searching(&self, key: &PublicKey) -> bool {
        self.peers
            .get(key)
            .is_some_and(|search| matches!(search.state, SearchState::Searching { .. }))
    }

    /// Starts a search for a peer whose path `peer_path` selected until now.
    pub fn search(&mut self, sample: &PeerSample, now: Instant) -> Option<PeerMove> {
        let search = self.peers.get_mut(&sample.key)?;
        search.order = order(&search.advertised, &self.tunnels, &self.locals);
        let endpoint = search.order.first().copied();
        let fast = self.fast < FAST_MAX;
        self.fast += usize::from(fast);
        (search.at, search.is_path_managed) = (0, false);
        let initiations = sample.initiations;
        search.state =
            SearchState::searching(sample.handshake_at, endpoint, fast, initiations, now);
        let destination = endpoint.map_or(Destination::Nowhere, Destination::Address);
        Some(PeerMove { key: sample.key, destination: Some(destination), fast })
    }

    pub fn remove(&mut self, key: &PublicKey) {
        self.peers.remove(key);
    }

    /// Sets this machine's networks. Reorders the candidates, and restarts the search for paths
    /// over a lost network. Call it after [`EndpointSearches::step`], which detects newly connected
    /// peers.
    pub fn locals_set(
        &mut self,
        locals: &[IpNet],
        samples: &[PeerSample],
        now: Instant,
    ) -> Vec<PeerMove> {
        if self.locals == locals {
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.locals, locals.to_vec());
        let mut moves = Vec::new();
        for sample in samples {
            let Some(search) = self.peers.get_mut(&sample.key) else { continue };
            let order = order(&search.advertised, &self.tunnels, locals);
            let needs_search = match search.state {
                SearchState::Searching { .. } => search.order != order,
                SearchState::Connected { .. } => sample
                    .endpoint()
                    .is_some_and(|at| inside(&before, at.ip()) && !inside(locals, at.ip())),
            };
            (search.order, search.at) = (order, 0);
            if search.is_path_managed {
                continue;
            }
            if needs_search && let Some(endpoint) = search.order.first().copied() {
                let connected = matches!(search.state, SearchState::Connected { .. });
                self.moved_peers.extend(connected.then_some(sample.key));
                let fast = search.is_fast() || connected || self.fast < FAST_MAX;
                let (last_handshake, initiations) = (sample.handshake_at, sample.initiations);
                search.state =
                    SearchState::searching(last_handshake, Some(endpoint), fast, initiations, now);
                let destination = Some(Destination::Address(endpoint));
                moves.push(PeerMove { key: sample.key, destination, fast });
            }
        }
        moves
    }

    /// Runs one step, given a sample of every peer.
    pub fn step(&mut self, samples: &[PeerSample], now: Instant) -> Vec<PeerMove> {
        let mut moves = Vec::new();
        for sample in samples {
            if moves.len() >= MOVES_MAX {
                break;
            }
            let Some(search) =
                self.peers.get_mut(&sample.key).filter(|search| !search.is_path_managed)
            else {
                continue;
            };
            let has_moved = search.has_left_endpoint(sample);
            let may_fast = has_moved || self.fast < FAST_MAX;
            if let Some(moved) = search.step(sample, now, may_fast) {
                self.moved_peers.extend(has_moved.then_some(sample.key));
                self.fast += usize::from(moved.fast);
                moves.push(moved);
            }
        }
        self.fast = self.peers.values().filter(|search| search.is_fast()).count();
        moves
    }

    /// The delay until the next step.
    pub fn step_after(&self) -> Duration {
        let wait = |search: &EndpointSearch| match search.state {
            SearchState::Searching { .. } if search.is_fast() => Duration::from_millis(250),
            SearchState::Searching { .. } if !search.is_path_managed => Duration::from_secs(2),
            SearchState::Connected { .. } if !search.is_path_managed => Duration::from_secs(5),
            SearchState::Searching { .. } | SearchState::Connected { .. } => {
                Duration::from_secs(30)
            }
        };
        self.peers.values().map(wait).min().unwrap_or(Duration::from_secs(30))
    }
}

impl SearchState {
    fn searching(
        before: Option<Instant>,
        to: Option<SocketAddr>,
        fast: bool,
        sent: u64,
        now: Instant,
    ) -> Self {
        SearchState::Searching {
            before,
            moved: now,
            sent: HandshakeCount { to, sent },
            tries: 0,
            fast,
        }
    }
}

impl EndpointSearch {
    /// A peer without candidates is not searched.
    fn is_fast(&self) -> bool {
        let fast = matches!(self.state, SearchState::Searching { fast: true, .. });
        fast && !self.order.is_empty() && !self.is_path_managed
    }

    fn step(&mut self, sample: &PeerSample, now: Instant, may_fast: bool) -> Option<PeerMove> {
        let (key, endpoint_now) = (sample.key, sample.endpoint());
        let sent_now = HandshakeCount { to: endpoint_now, sent: sample.initiations };
        let newer = |than: Option<Instant>| {
            sample.handshake_at.filter(|at| than.is_none_or(|than| *at > than + AGE_ERROR))
        };
        match self.state {
            SearchState::Searching { before, moved, sent: sent_then, tries, fast } => {
                if let Some(handshake_at) = newer(before) {
                    self.state = SearchState::Connected { handshake_at, sent: sent_now };
                    return fast.then_some(PeerMove { key, destination: None, fast: false });
                }
                let dwell = if fast { DWELL_FAST } else { DWELL_SLOW };
                let Some(unanswered) = sent_now.since(sent_then) else {
                    self.state =
                        SearchState::Searching { before, moved, sent: sent_now, tries, fast };
                    return None;
                };
                if unanswered == 0 || now.saturating_duration_since(moved) < dwell {
                    return None;
                }
                let tries = tries.saturating_add(1);
                let fast_now = fast && (tries as usize) < FAST_ROUNDS * self.order.len();
                let endpoint = self.next_candidate(endpoint_now);
                let sent = HandshakeCount { to: endpoint.or(endpoint_now), ..sent_now };
                self.state =
                    SearchState::Searching { before, moved: now, sent, tries, fast: fast_now };
                let destination = endpoint.map(Destination::Address);
                (destination.is_some() || fast != fast_now).then_some(PeerMove {
                    key,
                    destination,
                    fast: fast_now,
                })
            }
            SearchState::Connected { handshake_at, sent: sent_then } => {
                let new_handshake = newer(Some(handshake_at));
                let unanswered = sent_now.since(sent_then);
                // The peer has roamed, or completed a new handshake.
                if new_handshake.is_some() || unanswered.is_none() {
                    self.withdrawn.clear();
                    self.state = SearchState::Connected {
                        handshake_at: new_handshake.unwrap_or(handshake_at),
                        sent: sent_now,
                    };
                    return None;
                }
                if self.has_left_endpoint(sample) {
                    // Restart at the first candidate.
                    self.at = self.order.len() - 1;
                } else if unanswered < Some(LOST_AFTER_INITIATIONS) {
                    return None;
                }
                self.withdrawn.clear();
                let endpoint = self.next_candidate(endpoint_now);
                self.state = SearchState::searching(
                    Some(handshake_at),
                    endpoint.or(endpoint_now),
                    may_fast,
                    sample.initiations,
                    now,
                );
                Some(PeerMove {
                    key,
                    destination: endpoint.map(Destination::Address),
                    fast: may_fast,
                })
            }
        }
    }

    /// Returns true if the peer has withdrawn its current endpoint and advertises others.
    fn has_left_endpoint(&self, sample: &PeerSample) -> bool {
        let is_withdrawn = sample.endpoint().is_some_and(|at| self.withdrawn.contains(&at));
        is_withdrawn
            && !self.order.is_empty()
            && matches!(self.state, SearchState::Connected { .. })
    }

    /// The candidate after the current one; `None` if there is no other.
    fn next_candidate(&mut self, current: Option<SocketAddr>) -> Option<SocketAddr> {
        for _ in 0..self.order.len() {
            self.at = (self.at + 1) % self.order.len();
            let candidate = self.order.get(self.at).copied();
            if candidate != current {
                return candidate;
            }
        }
        None
    }
}

fn inside(nets: &[IpNet], ip: IpAddr) -> bool {
    nets.iter().any(|net| net.contains(&ip))
}

fn order(advertised: &[SocketAddr], tunnels: &[IpNet], locals: &[IpNet]) -> Vec<SocketAddr> {
    let mut order: Vec<SocketAddr> = Vec::with_capacity(advertised.len());
    for candidate in advertised {
        if !inside(tunnels, candidate.ip()) && candidate.port() != 0 && !order.contains(candidate) {
            order.push(*candidate);
        }
    }
    let is_own_address = |ip: IpAddr| locals.iter().any(|net| net.addr() == ip);
    order
        .sort_by_key(|candidate| (is_own_address(candidate.ip()), !inside(locals, candidate.ip())));
    order
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    const KEY: PublicKey = [1; 32];

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn to(moved: &PeerMove) -> Option<SocketAddr> {
        match moved.destination? {
            Destination::Address(at) => Some(at),
            Destination::Nowhere | Destination::Routed => None,
        }
    }

    fn nets(texts: &[&str]) -> Vec<IpNet> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn candidates_are_ordered() {
        let check = |advertised: &[&str], own: &[&str], locals: &[&str], expected: &[&str]| {
            let advertised: Vec<_> = advertised.iter().map(|text| at(text)).collect();
            let expected: Vec<_> = expected.iter().map(|text| at(text)).collect();
            assert_eq!(
                order(&advertised, &nets(own), &nets(locals)),
                expected,
                "{advertised:?} own {own:?} locals {locals:?}"
            );
        };
        check(&[], &[], &[], &[]);
        check(&["1.1.1.1:1", "2.2.2.2:1"], &[], &[], &["1.1.1.1:1", "2.2.2.2:1"]);
        check(&["1.1.1.1:1", "2.2.2.2:1"], &[], &["2.2.2.0/24"], &["2.2.2.2:1", "1.1.1.1:1"]);
        check(
            &["172.17.0.1:1", "1.1.1.1:1", "172.17.0.9:1"],
            &[],
            &["172.17.0.1/16"],
            &["172.17.0.9:1", "1.1.1.1:1", "172.17.0.1:1"],
        );
        check(&["10.0.0.3:1", "2.2.2.2:1"], &["10.0.0.0/24"], &["10.0.0.0/8"], &["2.2.2.2:1"]);
        check(&["1.1.1.1:1", "1.1.1.1:1", "1.1.1.1:0"], &[], &[], &["1.1.1.1:1"]);
        check(&["1.1.1.1:1", "[fd01::1]:1"], &[], &["fd01::/64"], &["[fd01::1]:1", "1.1.1.1:1"]);
    }

    /// A peer whose working address is `alive`. One initiation per second goes to the current
    /// endpoint.
    struct World {
        searches: EndpointSearches,
        sent: u64,
        start: Instant,
        now: Instant,
        endpoint: Option<SocketAddr>,
        handshake_at: Option<Instant>,
        alive: Option<SocketAddr>,
        talking: bool,
        moves: RefCell<Vec<(u64, Option<SocketAddr>, bool)>>,
    }

    impl World {
        fn new(candidates: &[&str], alive: Option<&str>) -> Self {
            let start = Instant::now();
            let mut world = World {
                searches: EndpointSearches::default(),
                sent: 0,
                start,
                now: start,
                endpoint: None,
                handshake_at: None,
                alive: alive.map(at),
                talking: true,
                moves: RefCell::default(),
            };
            let candidates: Vec<_> = candidates.iter().map(|text| at(text)).collect();
            let first = world.searches.upsert(KEY, &candidates, 0, start);
            world.endpoint = to(&first);
            assert!(first.fast);
            world
        }

        fn sample(&self) -> PeerSample {
            PeerSample {
                key: KEY,
                destination: self.endpoint.map_or(Destination::Nowhere, Destination::Address),
                handshake_at: self.handshake_at,
                unanswered_at: None,
                initiated_at: None,
                initiations: self.sent,
            }
        }

        fn run(&mut self, seconds: u64) {
            for quarter in 0..seconds * 4 {
                self.now += Duration::from_millis(250);
                if quarter % 4 == 0
                    && self.talking
                    && let Some(endpoint) = self.endpoint
                {
                    self.sent += 1;
                    if self.alive == Some(endpoint) {
                        self.handshake_at = Some(self.now);
                    }
                }
                for moved in self.searches.step(&[self.sample()], self.now) {
                    self.endpoint = to(&moved).or(self.endpoint);
                    let ms = self.now.duration_since(self.start).as_millis() as u64;
                    self.moves.borrow_mut().push((ms, to(&moved), moved.fast));
                }
            }
        }

        fn connected(&self) -> bool {
            matches!(self.searches.peers[&KEY].state, SearchState::Connected { .. })
        }
    }

    #[test]
    fn the_search_rotates_until_a_handshake_completes_and_then_stays() {
        let mut world = World::new(&["1.1.1.1:1", "2.2.2.2:1", "3.3.3.3:1"], Some("3.3.3.3:1"));
        world.run(5);
        assert!(world.connected());
        assert_eq!(world.endpoint, Some(at("3.3.3.3:1")));
        let moves = world.moves.borrow().clone();
        assert_eq!(
            moves.len(),
            3,
            "two rotations and the return to WireGuard's own pace: {moves:?}"
        );
        assert!(!moves[2].2);
        world.run(120);
        assert_eq!(world.moves.borrow().len(), 3);
    }

    #[test]
    fn a_handshake_in_the_instant_of_the_search_ends_it() {
        let mut world = World::new(&["1.1.1.1:1", "2.2.2.2:1"], None);
        world.talking = false;
        // Read slightly early, because a session's age is imprecise.
        world.handshake_at = Some(world.start - Duration::from_millis(3));
        world.run(5);
        assert!(world.connected());
        assert_eq!(world.endpoint, Some(at("1.1.1.1:1")));
        assert_eq!(*world.moves.borrow(), [(250, None, false)], "connected at the first poll");
    }

    #[test]
    fn an_absent_peer_is_searched_slowly_after_two_rounds_and_never_when_nothing_is_sent() {
        let mut world = World::new(&["1.1.1.1:1", "2.2.2.2:1"], None);
        world.run(60);
        let moves = world.moves.borrow().clone();
        assert!(moves.iter().filter(|(ms, _, _)| *ms < 8_000).count() >= 4, "{moves:?}");
        assert!(moves.iter().filter(|(ms, _, _)| *ms > 20_000).count() <= 7, "{moves:?}");
        assert!(!moves.last().unwrap().2);
        let before = moves.len();
        world.talking = false;
        world.run(600);
        assert!(world.moves.borrow().len() <= before + 1);
    }

    #[test]
    fn path_without_handshake_responses_is_abandoned() {
        let mut world = World::new(&["1.1.1.1:1", "2.2.2.2:1"], Some("1.1.1.1:1"));
        world.run(3);
        assert!(world.connected());
        world.alive = Some(at("2.2.2.2:1"));
        world.run(8);
        assert!(world.connected());
        assert_eq!(world.endpoint, Some(at("2.2.2.2:1")));
    }

    #[test]
    fn a_single_candidate_is_kept() {
        let mut world = World::new(&["1.1.1.1:1"], None);
        world.run(30);
        assert_eq!(world.endpoint, Some(at("1.1.1.1:1")));
        assert!(world.moves.borrow().iter().all(|(_, endpoint, _)| endpoint.is_none()));
        let mut nowhere = World::new(&[], None);
        nowhere.run(30);
        assert_eq!(nowhere.endpoint, None);
    }

    #[test]
    fn new_candidates_move_a_searched_peer_but_not_a_connected_one() {
        let mut world = World::new(&["1.1.1.1:1"], None);
        let moved = world.searches.upsert(KEY, &[at("2.2.2.2:1")], world.sent, world.now);
        assert_eq!(to(&moved), Some(at("2.2.2.2:1")));
        (world.endpoint, world.alive) = (to(&moved), to(&moved));
        world.run(3);
        assert!(world.connected());
        let more = [at("3.3.3.3:1"), at("2.2.2.2:1")];
        assert_eq!(world.searches.upsert(KEY, &more, world.sent, world.now).destination, None);
        assert!(world.connected() && world.searches.take_moved_peers().is_empty());
        // The peer advertises a new endpoint, which is tried at once, although no initiation has
        // failed.
        world.searches.upsert(KEY, &[more[0], at("4.4.4.4:1")], world.sent, world.now);
        let sample = world.sample();
        let moves = world.searches.step(std::slice::from_ref(&sample), world.now);
        assert_eq!((to(&moves[0]), world.searches.take_moved_peers()), (Some(more[0]), vec![KEY]));
        (world.endpoint, world.alive) = (Some(more[0]), Some(more[0]));
        world.run(3);
        assert!(world.connected());
        // An empty endpoint list changes nothing.
        world.searches.upsert(KEY, &[], world.sent, world.now);
        let sample = world.sample();
        assert!(
            world.searches.step(&[sample], world.now).is_empty()
                && world.searches.take_moved_peers().is_empty()
        );
    }

    #[test]
    fn losing_a_paths_network_restarts_the_search() {
        let mut world = World::new(&["10.1.0.2:1", "2.2.2.2:1"], Some("10.1.0.2:1"));
        let sample = world.sample();
        let moves = world.searches.locals_set(
            &nets(&["2.2.2.0/24"]),
            std::slice::from_ref(&sample),
            world.now,
        );
        assert_eq!(to(&moves[0]), Some(at("2.2.2.2:1")), "another order starts again");
        let moves = world.searches.locals_set(&nets(&["10.1.0.0/24"]), &[sample], world.now);
        assert_eq!(to(&moves[0]), Some(at("10.1.0.2:1")));
        world.run(3);
        assert!(world.connected());
        let sample = world.sample();
        assert!(
            world
                .searches
                .locals_set(
                    &nets(&["10.1.0.0/24", "10.2.0.0/24"]),
                    std::slice::from_ref(&sample),
                    world.now
                )
                .is_empty()
        );
        let moves = world.searches.locals_set(&nets(&["10.2.0.0/24"]), &[sample], world.now);
        assert_eq!(moves.len(), 1);
        assert!(!world.connected());
    }

    #[test]
    fn fast_searches_are_bounded() {
        let mut searches = EndpointSearches::default();
        let now = Instant::now();
        let fast = (0..200u8)
            .filter(|n| searches.upsert([*n; 32], &[at("1.1.1.1:1")], 0, now).fast)
            .count();
        assert_eq!(fast, FAST_MAX);
    }

    #[test]
    fn peer_returning_to_a_previously_failed_endpoint_is_not_lost() {
        let mut world = World::new(&["1.1.1.1:1", "2.2.2.2:1"], Some("1.1.1.1:1"));
        world.run(3);
        assert!(world.connected());
        world.sent += 5;
        world.talking = false;
        // The peer's packets now arrive from there.
        (world.endpoint, world.alive) = (Some(at("3.3.3.3:1")), Some(at("3.3.3.3:1")));
        world.run(3);
        assert_eq!((world.endpoint, world.connected()), (Some(at("3.3.3.3:1")), true));
    }
}
