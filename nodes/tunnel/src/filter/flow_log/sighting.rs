//! Decides which end initiated the flow of a packet, and whether the packet starts a connection.
//!
//! A flow from before a crash starts no connection. The machine's sockets give its direction, or else the rules, or else the ports.

use super::directory::Host;
use super::recent::{Attempt, Recent};
use crate::filter::decision::{Decision, Pair, is_open};
use crate::filter::flow::{Entry, Key, Kind, PeerTag, Side};
use crate::packet::{Content, Segment, tcp_sequence};
use cvlan_base::flows::{ICMP, TCP, UDP};
use cvlan_base::policy::access::Evaluation;
use cvlan_base::policy::port::Port;

const ICMPV6: u8 = 58;

/// A packet that the slow path has evaluated.
#[derive(Clone, Copy)]
pub(in crate::filter) struct Evaluated<'p> {
    pub packet: &'p [u8],
    pub content: Content,
    pub key: Key,
    pub sender: Side,
    /// Of the source and of the destination.
    pub peers: (PeerTag, PeerTag),
    pub rules: Pair<'p>,
    /// The entry of its flow before this packet.
    pub previous: Option<Entry>,
    pub decision: &'p Decision,
    pub now_ms: u64,
}

/// An evaluated packet, with the direction of its flow.
pub(in crate::filter) struct Sighting<'p> {
    pub(super) of: Evaluated<'p>,
    /// `None` for a stray packet, which could blame the wrong end, and for a later fragment.
    pub(super) initiator: Option<Side>,
    /// The generation of the directory when the flow began.
    pub(super) generation: u32,
    is_after_crash: bool,
}

impl Evaluated<'_> {
    pub(super) fn segment(&self) -> Option<Segment> {
        match self.content {
            Content::Tcp { segment, .. } => Some(segment),
            _ => None,
        }
    }

    pub(super) fn host(&self, side: Side) -> Host {
        let peer = if side == self.sender { self.peers.0 } else { self.peers.1 };
        Host { ip: self.key.endpoint(side).0, peer }
    }

    /// The protocol, and the port at this side.
    pub(super) fn service(&self, side: Side) -> (u8, u16) {
        match self.key.kind {
            Kind::Tcp => (TCP, self.key.endpoint(side).1),
            Kind::Udp => (UDP, self.key.endpoint(side).1),
            Kind::Echo | Kind::Other(ICMPV6) => (ICMP, 0),
            Kind::Other(protocol) | Kind::Fragments(protocol) => (protocol, 0),
        }
    }

    fn port(&self, side: Side) -> Port {
        match self.service(side) {
            (TCP, port) => Port::Tcp(port),
            (UDP, port) => Port::Udp(port),
            _ => Port::Other,
        }
    }

    fn verdict_from(&self, initiator: Side) -> Evaluation {
        let rules = if initiator == self.sender { self.rules } else { self.rules.reversed() };
        rules.evaluate(self.port(initiator.opposite()))
    }

    /// The number of the deciding rule, or 0. Without a known initiator, the filter may have used that of the other direction.
    pub(super) fn rule(&self, initiator: Side) -> u32 {
        let is_guessed = |entry: Entry| entry.has(Entry::PICKED_UP) || entry.origin != initiator;
        let is_guessed = self.decision.passes() && self.decision.entry.is_some_and(is_guessed);
        let own = is_guessed.then(|| self.verdict_from(initiator)).filter(|it| is_open(*it));
        match (own.unwrap_or(self.decision.verdict), self.rules) {
            (Evaluation::Open(index) | Evaluation::Denied(index), Pair::Known(access, ..)) => {
                access.rules().nth(index).map_or(0, |(number, _)| number)
            }
            _ => 0,
        }
    }

    fn initiator(&self, is_after_crash: bool) -> Option<Side> {
        let tracked = |entry: Entry| (!entry.has(Entry::PICKED_UP)).then_some(entry.origin);
        let reported = self.previous.and_then(|entry| entry.reported_origin);
        match (self.content, self.previous) {
            (Content::Fragment { .. } | Content::Error, _) => None,
            (Content::Tcp { segment: Segment::Syn, .. }, _) => Some(self.sender),
            (Content::Tcp { .. }, _) => {
                tracked(self.decision.entry?).or(reported).or_else(|| self.guess_initiator())
            }
            (Content::Ping { is_reply: true, .. }, None) => None,
            (Content::Ping { .. }, _) => Some(Side::First),
            (_, Some(entry)) => reported.or(tracked(entry)).or_else(|| self.guess_initiator()),
            (_, None) if self.decision.passes() && is_after_crash => self.guess_initiator(),
            (_, None) => {
                let is_late_reply = !self.decision.passes()
                    && self.decision.port != self.port(self.sender.opposite());
                (!is_late_reply).then_some(self.sender)
            }
        }
    }

    /// For an allowed flow whose start was not seen. If the rules allow both directions, the lower port is the service.
    fn guess_initiator(&self) -> Option<Side> {
        let receiver = self.sender.opposite();
        let is_reply = self.segment() == Some(Segment::SynAck)
            || self.service(self.sender) < self.service(receiver);
        let candidates = if is_reply { [receiver, self.sender] } else { [self.sender, receiver] };
        let allowed = candidates.into_iter().find(|side| is_open(self.verdict_from(*side)));
        allowed.filter(|_| self.decision.passes())
    }
}

impl<'p> Sighting<'p> {
    pub(super) fn new(of: Evaluated<'p>, generation: u32, is_after_crash: bool) -> Self {
        let continued = of.previous.filter(|_| of.segment() != Some(Segment::Syn));
        let generation = continued.map_or(generation, |entry| entry.generation);
        Self { of, initiator: of.initiator(is_after_crash), generation, is_after_crash }
    }

    /// Adds what the later packets of the flow need.
    pub fn mark(&self, entry: Entry) -> Entry {
        Entry { reported_origin: self.initiator, generation: self.generation, ..entry }
    }

    /// Returns the initiator, and true if the packet starts a connection.
    pub(super) fn classify(&self, recent: &mut Recent) -> Option<(Side, bool)> {
        let Evaluated { key, sender, previous, now_ms, .. } = self.of;
        let initiator = self.initiator?;
        let is_denied = !self.of.decision.passes();
        let is_new = match self.of.segment() {
            Some(Segment::Syn) => {
                let sequence = tcp_sequence(self.of.packet)?;
                // The table also knows the attempts of the previous process.
                let is_pending =
                    previous.is_some_and(|it| it.is_half_open() && it.origin == sender);
                recent.insert(&Attempt::Syn { key, sequence, is_denied }, now_ms) && !is_pending
            }
            Some(_) => false,
            None if is_denied => {
                // Denied packets do not refresh their entry, so it expires while the responder still sends.
                let reply = Attempt::DeniedReply { key, sender };
                if initiator != sender || (previous.is_none() && recent.contains(&reply, now_ms)) {
                    recent.insert(&reply, now_ms);
                    return Some((sender.opposite(), false));
                }
                recent.insert(&Attempt::DeniedDatagram { key, sender }, now_ms)
                    && previous.is_none()
            }
            None => previous.is_none() && !self.is_after_crash,
        };
        Some((initiator, is_new))
    }
}
