//! This machine's end of a pair at one UDP relay. No I/O, no clock.

use crate::datagram::{OutgoingMessage, RelayChannel};
use crate::direct_path::LowestRoundTrip;
use crate::message::Sender;
use crate::udp_relays::UdpRelay;
use cvlan_base::net::udp_relay::{Channel, Cookie, Token};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Maximum number of outstanding pings.
const PINGS_MAX: usize = 8;

pub(super) struct Binding {
    pub relay: u64,
    pub token: Token,
    pub is_standalone: bool,
    /// The relay's address that replied first, and its cookie.
    pub contact: Option<(SocketAddr, Cookie)>,
    /// Set while the relay has both ends.
    pub channel: Option<Channel>,
    /// When the last `Bind` was sent.
    pub requested_at: Instant,
    /// Challenges since then. A load balancer in front of several relays would cause an endless series.
    pub challenges: u32,
    /// A search wants a new measurement, once the relay has both ends.
    pub needs_ping: bool,
    /// Set once the peer has answered a ping.
    pub round_trip: Option<LowestRoundTrip>,
    /// When the peer last sent a packet or a ping through it.
    pub received_at: Option<Instant>,
    /// Number of WireGuard datagrams from the peer.
    pub packets: u32,
    /// The peer's count in its last pong.
    pub peer_packets: u32,
    pings: Vec<SentPing>,
}

#[derive(Clone, Copy)]
pub(super) struct SentPing {
    pub id: u64,
    pub sent: Instant,
    /// The MTU that it probes, if it is padded.
    pub mtu: Option<u16>,
}

impl Binding {
    pub fn new(relay: &UdpRelay, token: Token, now: Instant) -> Self {
        Self {
            relay: relay.offer.id,
            token,
            is_standalone: relay.offer.is_standalone,
            contact: None,
            channel: None,
            requested_at: now,
            challenges: 0,
            needs_ping: false,
            round_trip: None,
            received_at: None,
            packets: 0,
            peer_packets: 0,
            pings: Vec::new(),
        }
    }

    pub fn relay_channel(&self) -> Option<RelayChannel> {
        Some(RelayChannel { at: self.contact?.0, channel: self.channel? })
    }

    /// Creates or refreshes this end. Until the relay has replied, all its addresses are tried.
    pub fn request(
        &mut self,
        relay: &UdpRelay,
        peer: Sender,
        now: Instant,
    ) -> Vec<OutgoingMessage> {
        self.requested_at = now;
        self.challenges = 0;
        let bind = |at, cookie| relay.bind(at, self.token, peer, cookie);
        match self.contact {
            Some((at, cookie)) => Vec::from_iter(bind(at, cookie)),
            None => relay.addresses.iter().filter_map(|at| bind(*at, Cookie::default())).collect(),
        }
    }

    /// The round trip by which relays are compared. A stand-alone relay wins a tie, because it works
    /// without the controllers, and has no rate limit by default.
    pub fn cost(&self) -> Option<Duration> {
        let round_trip = self.round_trip.as_ref()?.get();
        let handicap = round_trip / 4 + Duration::from_millis(5);
        Some(if self.is_standalone { round_trip } else { round_trip + handicap })
    }

    pub fn record_round_trip(&mut self, round_trip: Duration, now: Instant) {
        let lowest = self.round_trip.get_or_insert_with(|| LowestRoundTrip::new(round_trip, now));
        lowest.record(round_trip, now);
    }

    pub fn record_ping(&mut self, ping: SentPing) {
        if self.pings.len() >= PINGS_MAX {
            self.pings.remove(0);
        }
        self.pings.push(ping);
    }

    pub fn take_ping(&mut self, id: u64) -> Option<SentPing> {
        let position = self.pings.iter().position(|ping| ping.id == id)?;
        Some(self.pings.remove(position))
    }
}
