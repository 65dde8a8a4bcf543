//! The UDP relays that this machine may use, and whether it reaches the stand-alone ones. No I/O, no clock.
//!
//! The list outlasts the connection to the controller that sent it, until its tickets expire.
//! `peer_path/relay_path.rs` uses it for one peer.

use crate::datagram::{MessageTarget, OutgoingMessage};
use crate::direct_path::within;
use cvlan_base::net::udp_relay::{
    Control, ControlBody, Cookie, Refusal, RelayOffer, TICKET_LIFETIME_S, Token,
};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Interval between probes of a stand-alone relay. Only machines can tell a controller whether it works.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of unanswered requests after which a relay is silent.
const PROBE_ATTEMPTS_MAX: u32 = 3;
/// How long a relay's notice about its rate limit is reported.
const THROTTLING_REPORT_TIME: Duration = Duration::from_secs(60);

/// A controller's offer, with the addresses of its endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UdpRelay {
    pub offer: RelayOffer,
    pub addresses: Vec<SocketAddr>,
}

/// The result of a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeResult {
    /// The relay accepts this machine's ticket.
    Reached {
        at: SocketAddr,
        round_trip: Duration,
    },
    Refused(Refusal),
    Silent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UdpRelayStatus {
    pub relay: UdpRelay,
    /// `None` before the first result, and for a controller.
    pub probe: Option<ProbeResult>,
    /// This machine has recently run into the relay's rate limit.
    pub is_throttled: bool,
}

struct KnownRelay {
    relay: UdpRelay,
    result: Option<ProbeResult>,
    /// When the next request is due; `None` for a controller.
    next_request: Option<Instant>,
    probe: Option<Probe>,
    throttled_at: Option<Instant>,
}

/// A `Bind` without a cookie, for which the relay stores nothing.
struct Probe {
    token: Token,
    sent: Instant,
    attempts: u32,
}

#[derive(Default)]
pub(crate) struct UdpRelays {
    known: Vec<KnownRelay>,
    tickets_expire: Option<Instant>,
    /// The machine insists on TCP.
    pub is_disabled: bool,
}

impl UdpRelay {
    /// Encodes a `Bind` for one of its addresses.
    pub(crate) fn bind(
        &self,
        at: SocketAddr,
        token: Token,
        reference: [u8; 8],
        cookie: Cookie,
    ) -> Option<OutgoingMessage> {
        let body = self.offer.ticket.as_ref()?.bind(&token, cookie);
        Some((MessageTarget::Address(at), Control { token, reference, body }.encode()))
    }

    /// A missing key at the controller, or a failed lookup, must not end the channels that work.
    fn complete_from(&mut self, before: &Self) {
        if self.offer.ticket.is_none() {
            self.offer.ticket.clone_from(&before.offer.ticket);
        }
        if self.addresses.is_empty() && self.offer.endpoints == before.offer.endpoints {
            self.addresses.clone_from(&before.addresses);
        }
    }
}

impl UdpRelays {
    /// Replaces the list. Returns true unless only the tickets have changed.
    pub fn set(&mut self, relays: Vec<UdpRelay>, now: Instant) -> bool {
        let mut before = std::mem::take(&mut self.known);
        let mut has_new = false;
        for mut relay in relays {
            let position = before.iter().position(|known| known.relay.offer.id == relay.offer.id);
            let previous = position.and_then(|position| before.get(position));
            previous.inspect(|known| relay.complete_from(&known.relay));
            if relay.offer.ticket.is_none() {
                continue;
            }

            let has_moved = previous.is_some_and(|known| known.relay.addresses != relay.addresses);
            let position = position.filter(|_| !has_moved);
            has_new |= position.is_none();
            self.known.push(match position {
                Some(position) => KnownRelay { relay, ..before.swap_remove(position) },
                None => KnownRelay {
                    next_request: relay.offer.is_standalone.then_some(now),
                    relay,
                    result: None,
                    probe: None,
                    throttled_at: None,
                },
            });
        }
        self.tickets_expire = Some(now + Duration::from_secs(TICKET_LIFETIME_S));
        has_new || !before.is_empty()
    }

    /// The relays that may be used now.
    pub fn usable(&self) -> impl Iterator<Item = &UdpRelay> {
        self.known.iter().map(|known| &known.relay).filter(|_| !self.is_disabled)
    }

    pub fn find(&self, id: u64) -> Option<&UdpRelay> {
        self.usable().find(|relay| relay.offer.id == id)
    }

    pub fn has_address(&self, at: SocketAddr) -> bool {
        self.usable().any(|relay| relay.addresses.contains(&at))
    }

    pub fn statuses(&self, now: Instant) -> Vec<UdpRelayStatus> {
        let status = |known: &KnownRelay| UdpRelayStatus {
            relay: known.relay.clone(),
            probe: known.result,
            is_throttled: known
                .throttled_at
                .is_some_and(|at| within(now, at, THROTTLING_REPORT_TIME)),
        };
        self.known.iter().filter(|_| !self.is_disabled).map(status).collect()
    }

    pub fn record_throttling(&mut self, id: u64, now: Instant) {
        for known in self.known.iter_mut().filter(|known| known.relay.offer.id == id) {
            known.throttled_at = Some(now);
        }
    }

    /// Probes again at once, because this machine has moved.
    pub fn restart_probes(&mut self, now: Instant) {
        for known in &mut self.known {
            known.next_request = known.next_request.map(|_| now);
            known.probe = None;
        }
    }

    /// Handles the reply to a probe. Any other message is ignored.
    pub fn receive_reply(&mut self, reply: &Control, from: SocketAddr, now: Instant) {
        for known in &mut self.known {
            let Some(probe) = known.probe.take_if(|probe| probe.token == reply.token) else {
                continue;
            };
            let round_trip = now.saturating_duration_since(probe.sent);
            known.result = Some(match reply.body {
                ControlBody::Refused(refusal) => ProbeResult::Refused(refusal),
                _ => ProbeResult::Reached { at: from, round_trip },
            });
            known.next_request = Some(next_probe(self.tickets_expire, now));
        }
    }

    /// Sends the probes that are due, and returns the next deadline.
    pub fn step(&mut self, out: &mut Vec<OutgoingMessage>, now: Instant) -> Option<Instant> {
        if self.tickets_expire.take_if(|at| *at <= now).is_some() {
            self.known.clear();
        }
        if self.is_disabled {
            return None;
        }
        let is_due = |known: &&mut KnownRelay| known.next_request.is_some_and(|at| at <= now);
        for known in self.known.iter_mut().filter(is_due) {
            let attempts = known.probe.take().map_or(0, |probe| probe.attempts);
            let mut token = Token::default();
            if attempts == PROBE_ATTEMPTS_MAX || getrandom::fill(&mut token).is_err() {
                known.result = Some(ProbeResult::Silent);
                known.next_request = Some(next_probe(self.tickets_expire, now));
                continue;
            }
            let bind = |at: &SocketAddr| known.relay.bind(*at, token, [0; 8], Cookie::default());
            out.extend(known.relay.addresses.iter().filter_map(bind));
            known.probe = Some(Probe { token, sent: now, attempts: attempts + 1 });
            known.next_request = Some(now + PROBE_TIMEOUT);
        }
        self.known.iter().filter_map(|known| known.next_request).min()
    }
}

/// All relays are probed on one grid, so that an idle machine wakes once a minute.
fn next_probe(tickets_expire: Option<Instant>, now: Instant) -> Instant {
    let remaining = tickets_expire.map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
    let until_next = remaining.as_nanos() % PROBE_INTERVAL.as_nanos();
    now + if until_next == 0 { PROBE_INTERVAL } else { Duration::from_nanos(until_next as u64) }
}
