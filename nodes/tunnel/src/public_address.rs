//! Discovers the public endpoints of this machine's WireGuard socket: a NAT gives it an address
//! that no interface shows. No I/O, no clock.
//!
//! Controllers are queried with STUN just before the endpoints are sent to a peer, because NAT
//! mappings expire after 30 idle seconds. A dual-stack machine queries one over IPv4 and one over
//! IPv6, because the peer may have only one of the two.

use crate::datagram::{MessageTarget, OutgoingMessage};
use cvlan_core::stun::{Transaction, answer_read, request};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// How long a result is cached.
const FRESH: Duration = Duration::from_secs(25);
/// An unanswered request is retransmitted after this time.
const REPEAT: Duration = Duration::from_millis(300);
/// Number of requests after which UDP is considered blocked. A late response is still accepted.
const TRIES: usize = 3;
/// How long to wait for the other server once one has responded.
const OTHER: Duration = Duration::from_millis(100);

/// What to do before the endpoints can be sent to a peer.
#[derive(Debug, PartialEq)]
pub(crate) enum LookupStep {
    /// The endpoints are known, or cannot be discovered.
    Known,
    /// Send these requests, and step again at this time.
    Ask(Vec<OutgoingMessage>, Instant),
    /// Step again at this time.
    Wait(Instant),
}

/// The state of public endpoint discovery.
#[derive(Default)]
pub(crate) struct PublicAddress {
    servers: Vec<Server>,
}

impl PublicAddress {
    /// Sets the STUN servers to query, starting with the relay's.
    pub fn servers_set(&mut self, servers: &[SocketAddr]) {
        self.servers = servers.iter().map(|at| Server::new(*at)).collect();
    }

    /// Discards the results, because this machine's addresses may have changed.
    pub fn forget(&mut self) {
        self.servers.iter_mut().for_each(|server| *server = Server::new(server.at));
    }

    /// The socket's public endpoints, as the servers see them.
    pub fn seen(&self) -> Vec<SocketAddr> {
        self.servers.iter().filter_map(|server| server.seen).collect()
    }

    /// The round-trip time to the relay's controller.
    pub fn round_trip(&self) -> Duration {
        let answered = self.servers.iter().find(|server| server.seen.is_some());
        answered.map(|server| server.round_trip).unwrap_or_default()
    }

    pub fn step(&mut self, now: Instant) -> LookupStep {
        let answered = self.servers.iter().filter(|server| server.seen.is_some());
        let first =
            answered.filter_map(|server| server.known.filter(|at| is_fresh(*at, now))).min();
        let enough = first.map(|first| first + OTHER);
        if enough.is_some_and(|enough| enough <= now) {
            return LookupStep::Known;
        }
        let (mut questions, mut again) = (Vec::new(), None::<Instant>);
        for server in &mut self.servers {
            let (question, at) = server.step(now);
            questions.extend(question);
            again = again.into_iter().chain(at).min();
        }
        let Some(again) = again else { return LookupStep::Known };
        let again = enough.map_or(again, |enough| enough.min(again));
        if questions.is_empty() {
            LookupStep::Wait(again)
        } else {
            LookupStep::Ask(questions, again)
        }
    }

    /// Returns true if the packet is a response from one of the servers.
    pub fn receive_answer(&mut self, packet: &[u8], now: Instant) -> bool {
        self.servers.iter_mut().any(|server| server.receive_answer(packet, now))
    }
}

fn is_fresh(at: Instant, now: Instant) -> bool {
    now.saturating_duration_since(at) < FRESH
}

/// One STUN server, and the address that it reported.
struct Server {
    at: SocketAddr,
    /// Outstanding requests, at most [`TRIES`].
    asked: Vec<(Transaction, Instant)>,
    /// When the last lookup succeeded or was abandoned.
    known: Option<Instant>,
    seen: Option<SocketAddr>,
    round_trip: Duration,
}

impl Server {
    fn new(at: SocketAddr) -> Self {
        let (asked, known, seen, round_trip) = Default::default();
        Self { at, asked, known, seen, round_trip }
    }

    /// Returns the request that is due and the time of the next step; neither if the address is
    /// known.
    fn step(&mut self, now: Instant) -> (Option<OutgoingMessage>, Option<Instant>) {
        if self.known.is_some_and(|at| is_fresh(at, now)) {
            return (None, None);
        }
        if self.known.take().is_some() {
            // Responses to earlier requests would report an outdated address.
            self.asked.clear();
        }
        let again = self.asked.last().map(|(_, at)| *at + REPEAT);
        if let Some(again) = again.filter(|again| now < *again) {
            return (None, Some(again));
        }
        let mut transaction = Transaction::default();
        if self.asked.len() >= TRIES || getrandom::fill(&mut transaction).is_err() {
            (self.known, self.seen) = (Some(now), None);
            return (None, None);
        }
        self.asked.push((transaction, now));
        (Some((MessageTarget::Address(self.at), request(transaction))), Some(now + REPEAT))
    }

    fn receive_answer(&mut self, packet: &[u8], now: Instant) -> bool {
        if self.asked.is_empty() {
            return false;
        }
        let Some((transaction, seen)) = answer_read(packet) else { return false };
        let Some((_, at)) = self.asked.iter().find(|(asked, _)| *asked == transaction) else {
            return false;
        };
        self.round_trip = now.saturating_duration_since(*at);
        self.asked.clear();
        (self.known, self.seen) = (Some(now), Some(seen));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cvlan_core::stun::{answer, request_read};

    const SERVER: &str = "192.0.2.9:1";
    const SEEN: &str = "192.0.2.1:7";
    const SERVER6: &str = "[2001:db8::9]:1";
    const SEEN6: &str = "[2001:db8::1]:7";

    fn at(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    fn address(servers: &[&str]) -> PublicAddress {
        let mut address = PublicAddress::default();
        address.servers_set(&servers.iter().map(|text| at(text)).collect::<Vec<_>>());
        address
    }

    /// The requests that are due now, and the time of the next step.
    fn ask(address: &mut PublicAddress, now: Instant) -> (Vec<OutgoingMessage>, Instant) {
        match address.step(now) {
            LookupStep::Ask(questions, again) => (questions, again),
            step => panic!("{step:?}"),
        }
    }

    fn answered(address: &mut PublicAddress, (to, asked): &OutgoingMessage, now: Instant) -> bool {
        let seen = if *to == MessageTarget::Address(at(SERVER6)) { SEEN6 } else { SEEN };
        address.receive_answer(&answer(request_read(asked).unwrap(), at(seen)), now)
    }

    #[test]
    fn a_server_is_asked_where_nothing_fresh_is_known() {
        let now = Instant::now();
        assert_eq!(PublicAddress::default().step(now), LookupStep::Known);
        let mut address = address(&[SERVER]);
        let (first, again) = ask(&mut address, now);
        assert_eq!(
            (first[0].0, address.step(now)),
            (MessageTarget::Address(at(SERVER)), LookupStep::Wait(again))
        );
        let (second, _) = ask(&mut address, again);
        // The first response is late, but still measures the round trip.
        let late = again + REPEAT / 3;
        assert!(answered(&mut address, &first[0], late));
        assert!(!answered(&mut address, &second[0], late));
        assert_eq!((address.step(late), address.seen()), (LookupStep::Known, vec![at(SEEN)]));
        assert_eq!(address.round_trip(), late - now);
        assert_eq!(ask(&mut address, late + FRESH).0.len(), 1);
        address.forget();
        assert_eq!((ask(&mut address, late).0.len(), address.seen()), (1, vec![]));
    }

    #[test]
    fn where_udp_is_blocked_the_address_stays_unknown() {
        let mut now = Instant::now();
        let mut address = address(&[SERVER]);
        let mut last = Vec::new();
        for _ in 0..TRIES {
            (last, now) = ask(&mut address, now);
        }
        assert_eq!((address.step(now), address.seen()), (LookupStep::Known, vec![]));
        assert!(answered(&mut address, &last[0], now + REPEAT), "a slow network");
        assert_eq!(address.seen(), [at(SEEN)]);
    }

    #[test]
    fn addresses_of_both_families_are_known_and_a_silent_one_costs_little() {
        let now = Instant::now();
        let soon = now + REPEAT / 10;
        let mut both = address(&[SERVER6, SERVER]);
        let (asked, _) = ask(&mut both, now);
        assert!(answered(&mut both, &asked[1], soon));
        assert_eq!(both.step(soon), LookupStep::Wait(soon + OTHER));
        assert!(answered(&mut both, &asked[0], soon));
        assert_eq!((both.step(soon), both.seen()), (LookupStep::Known, vec![at(SEEN6), at(SEEN)]));

        let mut silent = address(&[SERVER6, SERVER]);
        let (asked, _) = ask(&mut silent, now);
        assert!(answered(&mut silent, &asked[1], soon));
        assert_eq!((silent.step(soon + OTHER), silent.seen()), (LookupStep::Known, vec![at(SEEN)]));
        // Another peer gets the result immediately.
        assert_eq!(silent.step(soon + FRESH / 2), LookupStep::Known);
    }
}
