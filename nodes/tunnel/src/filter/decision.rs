//! Evaluates one packet against the rules and the entry of its flow. The caller applies the result
//! to the table.

use super::flow::{Entry, Side};
use crate::packet::{Content, Segment};
use cvlan_base::policy::access::{Access, Evaluation, Sides};
use cvlan_base::policy::port::Port;

/// The first ephemeral port of most systems. It only chooses the port in a drop report, never the verdict.
const EPHEMERAL_PORT_MIN: u16 = 32_768;
/// Passes a packet without naming a rule.
const PASS: Evaluation = Evaluation::Open(usize::MAX);

/// The rules from the sender of a packet to its receiver.
#[derive(Clone, Copy)]
pub(super) enum Pair<'f> {
    /// The tenant has no rules.
    Unrestricted,
    /// An endpoint is unknown, as when the rules hide it.
    Unknown,
    Known(&'f Access, &'f Sides, &'f Sides),
}

impl Pair<'_> {
    pub fn reversed(self) -> Self {
        match self {
            Self::Known(access, from, to) => Self::Known(access, to, from),
            other => other,
        }
    }

    pub fn evaluate(self, port: Port) -> Evaluation {
        match self {
            Self::Unrestricted => PASS,
            Self::Unknown => Evaluation::Closed,
            Self::Known(access, from, to) => access.evaluate(from, to, port),
        }
    }

    /// A ping passes if any port is open. Only a rule that denies all ports denies it.
    fn evaluate_ping(self) -> Evaluation {
        match self {
            Self::Known(access, from, to) => access
                .allowing_rule(from, to)
                .map_or_else(|| self.evaluate(Port::Other), Evaluation::Open),
            other => other.evaluate(Port::Other),
        }
    }
}

/// The verdict on a packet, and its effect on the table.
pub(super) struct Decision {
    pub verdict: Evaluation,
    /// The responder's port, for drop reports.
    pub port: Port,
    /// The packet starts a connection, a flow or a ping.
    pub opens: bool,
    /// The entry to store if the packet passes. `None` leaves the table as it is.
    pub entry: Option<Entry>,
}

impl Decision {
    /// A verdict that leaves the table as it is.
    pub fn stateless(verdict: Evaluation, port: Port) -> Self {
        Self { verdict, port, opens: false, entry: None }
    }

    pub fn passes(&self) -> bool {
        is_open(self.verdict)
    }
}

pub(super) fn is_open(verdict: Evaluation) -> bool {
    matches!(verdict, Evaluation::Open(_))
}

/// `entry` is the live entry of the packet's flow, and `sender` the packet's side in it.
pub(super) fn decide(
    rules: Pair,
    content: Content,
    sender: Side,
    entry: Option<Entry>,
) -> Decision {
    match (content, entry) {
        (Content::Tcp { to, segment: Segment::Syn, .. }, _) => syn(rules, to, sender, entry),
        (Content::Tcp { from, to, segment }, Some(entry)) if !entry.has(Entry::PICKED_UP) => {
            tracked_segment(rules, (from, to), segment, sender, entry)
        }
        (Content::Tcp { from, to, segment }, _) => {
            let (verdict, port) = pick_up(rules, (from, to), segment);
            let new = (segment != Segment::Reset).then(|| Entry::new(sender, Entry::PICKED_UP));
            let entry = entry.or(new).map(|entry| entry.after_segment(sender, segment));
            Decision { verdict, port: Port::Tcp(port), opens: false, entry }
        }
        (Content::Udp { from, to }, _) => {
            let mut decision = datagram(rules, (Port::Udp(from), Port::Udp(to)), sender, entry);
            let is_late_reply = !decision.passes()
                && entry.is_none()
                && guess_service(from, to) == Some(from)
                && is_open(rules.reversed().evaluate(Port::Udp(from)));
            if is_late_reply {
                decision.port = Port::Udp(from);
            }
            decision
        }
        (Content::Other(_), _) => datagram(rules, (Port::Other, Port::Other), sender, entry),
        (Content::Ping { is_reply: false, .. }, _) => {
            let entry = Some(Entry::new(sender, 0));
            Decision { verdict: rules.evaluate_ping(), port: Port::Other, opens: true, entry }
        }
        // Replies and later fragments do not refresh the entry, or their sender could keep it forever.
        (Content::Ping { .. }, Some(_)) => {
            Decision::stateless(rules.reversed().evaluate_ping(), Port::Other)
        }
        (Content::Fragment { .. }, Some(_)) => Decision::stateless(PASS, Port::Other),
        (Content::Ping { .. } | Content::Fragment { .. }, None) | (Content::Error, _) => {
            Decision::stateless(Evaluation::Closed, Port::Other)
        }
    }
}

/// A SYN always needs a rule for its own direction, also in a simultaneous open: it may reach a listener.
fn syn(rules: Pair, port: u16, sender: Side, entry: Option<Entry>) -> Decision {
    let entry = match entry {
        None => Entry::new(sender, 0),
        // The verdict cache may hold this 5-tuple, and then hides the last ACK of the handshake.
        Some(old) if old.is_closed() || old.has(Entry::PICKED_UP) => {
            Entry::new(sender, Entry::CONFIRMED)
        }
        Some(entry) => entry.after_segment(sender, Segment::Syn),
    };
    let port = Port::Tcp(port);
    Decision { verdict: rules.evaluate(port), port, opens: true, entry: Some(entry) }
}

fn tracked_segment(
    rules: Pair,
    (from, to): (u16, u16),
    segment: Segment,
    sender: Side,
    mut entry: Entry,
) -> Decision {
    let responses_syn = matches!(segment, Segment::SynAck | Segment::Reset);
    if responses_syn && sender == entry.origin && entry.has(Entry::REVERSE_SYN) {
        entry = Entry::new(sender.opposite(), entry.flags & Entry::CONFIRMED);
    }
    let (rules, port) = match sender == entry.origin {
        true => (rules, Port::Tcp(to)),
        false => (rules.reversed(), Port::Tcp(from)),
    };
    let entry = Some(entry.after_segment(sender, segment));
    Decision { verdict: rules.evaluate(port), port, opens: false, entry }
}

/// Either end may be the initiator, so one direction must be allowed and neither may be denied. This also holds for a
/// SYN+ACK: an initiator could send one to pose as the responder.
fn pick_up(rules: Pair, (from, to): (u16, u16), segment: Segment) -> (Evaluation, u16) {
    let (forward, reverse) =
        (rules.evaluate(Port::Tcp(to)), rules.reversed().evaluate(Port::Tcp(from)));
    let guess = if segment == Segment::SynAck { Some(from) } else { guess_service(from, to) };
    match (forward, reverse) {
        (Evaluation::Denied(_), Evaluation::Denied(_))
        | (Evaluation::Closed, Evaluation::Closed) => {
            let port = guess.unwrap_or(from.min(to));
            (if port == to { forward } else { reverse }, port)
        }
        (Evaluation::Denied(_), _) => (forward, guess.unwrap_or(to)),
        (_, Evaluation::Denied(_)) => (reverse, guess.unwrap_or(from)),
        (Evaluation::Open(_), _) => (forward, to),
        (Evaluation::Closed, _) => (reverse, from),
    }
}

/// The port that is not ephemeral, if the other one is.
fn guess_service(from: u16, to: u16) -> Option<u16> {
    let (low, high) = (from.min(to), from.max(to));
    (low < EPHEMERAL_PORT_MIN && high >= EPHEMERAL_PORT_MIN).then_some(low)
}

/// The entry for a datagram that may be a reply in a flow from before the table: either end could have started it.
pub(super) fn ambiguous_flow(rules: Pair, content: Content, sender: Side) -> Option<Entry> {
    let (from, to) = match content {
        Content::Udp { from, to } => (Port::Udp(from), Port::Udp(to)),
        Content::Other(_) => (Port::Other, Port::Other),
        _ => return None,
    };
    let is_ambiguous = is_open(rules.evaluate(to)) && is_open(rules.reversed().evaluate(from));
    is_ambiguous.then(|| Entry::new(sender, Entry::PICKED_UP))
}

/// UDP and protocols without ports: the sender of the first allowed packet is the initiator.
fn datagram(rules: Pair, (from, to): (Port, Port), sender: Side, entry: Option<Entry>) -> Decision {
    if entry.is_some_and(|entry| entry.has(Entry::PICKED_UP)) {
        let (verdict, port) = match (rules.evaluate(to), rules.reversed().evaluate(from)) {
            (forward @ Evaluation::Denied(_), _) | (forward, Evaluation::Closed) => (forward, to),
            (_, reverse) => (reverse, from),
        };
        return Decision { verdict, port, opens: false, entry };
    }
    if entry.is_none_or(|entry| entry.origin == sender) {
        let (opens, entry) = (entry.is_none(), Some(Entry::new(sender, 0)));
        return Decision { verdict: rules.evaluate(to), port: to, opens, entry };
    }
    let verdict = rules.reversed().evaluate(from);
    if !is_open(verdict) {
        // The responder may be allowed to send by itself. It takes the flow over only after the entry has expired,
        // or a reply in flight would undo a deny.
        let own = rules.evaluate(to);
        if is_open(own) {
            return Decision::stateless(own, to);
        }
    }
    Decision { verdict, port: from, opens: false, entry }
}
