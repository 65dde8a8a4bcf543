//! Path selection for one peer: direct or relayed. No I/O, no clock.
//!
//! ```text
//!            data           a ping is answered
//!   Idle ──────────► Relayed ─────────────────► Direct ──► nothing heard 0.5 s after sending: ping
//!    ▲                  ▲                         │  ▲            │ no answer in time
//!    │ 45 s without     │   3 pings in vain       │  └─ answered ─┴► Doubtful: both ways
//!    └─ data            └─────────────────────────┴────────────────┘
//! ```
//! An idle peer causes no relay traffic, and its direct path needs only an occasional ping.
//!
//! A path is also suspect until WireGuard packets are known to arrive on it, and after a silence
//! long enough for NAT mappings to expire. Packets then take both paths. WireGuard drops
//! duplicates, so a path change loses no packet.
//!
//! While data is relayed, machines try to open a direct path: see `hole_punch.rs`.

mod hole_punch;

use crate::PublicKey;
use crate::datagram::{DatagramKind, MessageTarget, OutgoingMessage, SendVia};
use crate::direct_path::{ANSWER_LEAST, DirectPath, PathNeed, QUIET, within};
use crate::message::{Message, OwnKey, PeerKeys};
use crate::path_width::PathWidth;
use crate::public_address::PublicAddress;
use hole_punch::{INVITE_WAIT, PendingMessage, Round};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// A peer is idle after this long without data.
const IDLE: Duration = Duration::from_secs(45);
/// The path roams to a peer's new address once the current one has been silent for this long.
const FOLLOW: Duration = Duration::from_millis(250);
/// Another path takes over after this many consecutive pongs that were clearly faster.
const FASTER: u32 = 3;
/// A network that passes pings but drops WireGuard is retried after this time.
const BLOCKED: Duration = Duration::from_secs(600);
/// Maximum number of outstanding pings per peer.
const PINGS_MAX: usize = 128;
/// Minimum interval between pings to one address.
const APART: Duration = Duration::from_millis(50);
/// Packets are still relayed for this long after a peer has left the relay, because it may be
/// changing networks.
const GONE_GRACE: Duration = Duration::from_secs(10);

/// Whether a peer is connected to the relay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Presence {
    #[default]
    Unknown,
    /// Packets from the peer have arrived through the relay.
    Here,
    /// The peer has been disconnected from the relay since this time.
    Gone(Instant),
}

/// An alternative endpoint that has answered a ping.
#[derive(Clone, Copy, Debug)]
struct Rival {
    at: SocketAddr,
    round_trip: Duration,
    heard: Instant,
    faster: u32,
}

#[derive(Clone, Copy, Debug)]
struct Ping {
    id: u64,
    to: SocketAddr,
    sent: Instant,
    is_long: bool,
}

/// State that the paths to all peers share, borrowed by one of them for a step.
pub(crate) struct StepContext<'a> {
    pub public_address: &'a mut PublicAddress,
    pub next_id: &'a mut u64,
    /// Messages to send.
    pub out: &'a mut Vec<OutgoingMessage>,
    /// Set if a direct path was lost.
    pub has_lost_path: &'a mut bool,
    pub now: Instant,
}

/// The path to one peer.
pub(crate) struct PeerPath {
    key: PublicKey,
    /// If two invitations cross, the one from the lower key wins.
    invites_first: bool,
    /// A relay is connected.
    has_relay: bool,
    keys: Option<PeerKeys>,
    /// The addresses of the peer's interfaces, and its public endpoints.
    endpoints: Vec<SocketAddr>,
    seen: Vec<SocketAddr>,
    probed: Option<SocketAddr>,
    presence: Presence,
    /// The peer has used the relay or answered a ping, so its version supports path discovery.
    capable: bool,
    /// When data was last exchanged.
    used: Option<Instant>,
    /// Since when the relay has accepted packets for the peer without an error.
    relayed: Option<Instant>,
    /// Since when packets that expect a reply have gone unanswered.
    unanswered: Option<Instant>,
    direct: Option<DirectPath>,
    /// The MTU state of the direct path.
    width: PathWidth,
    rival: Option<Rival>,
    blocked: Option<Instant>,
    round: Option<Round>,
    /// When the next round begins, and how many there have been.
    next_round: Option<Instant>,
    rounds: usize,
    /// The message to send, and when to try.
    pending: Option<(PendingMessage, Instant)>,
    /// This machine's outstanding invitation, and when it last responded to one.
    invited: Option<(u64, Instant)>,
    answered: Option<Instant>,
    pings: Vec<Ping>,
    /// The path is in the set that is stepped.
    pub is_active: bool,
}

impl PeerPath {
    pub fn new(own: &OwnKey, key: &PublicKey, has_relay: bool) -> Self {
        Self {
            key: *key,
            invites_first: own.public() < key,
            has_relay,
            keys: None,
            endpoints: Vec::new(),
            seen: Vec::new(),
            probed: None,
            presence: Presence::Unknown,
            capable: false,
            used: None,
            relayed: None,
            unanswered: None,
            direct: None,
            width: PathWidth::default(),
            rival: None,
            blocked: None,
            round: None,
            next_round: None,
            rounds: 0,
            pending: None,
            invited: None,
            answered: None,
            pings: Vec::new(),
            is_active: false,
        }
    }

    /// Deriving the keys costs a scalar multiplication, which most peers never need.
    pub fn keys(&mut self, own: &OwnKey, key: &PublicKey) -> &PeerKeys {
        self.keys.get_or_insert_with(|| own.peer_keys(key))
    }

    /// Probes `at`, an endpoint that the peer sends from but has not announced.
    pub fn probe(&mut self, at: SocketAddr, now: Instant) {
        if self.direct_address() != Some(at) && self.probed.replace(at) != Some(at) {
            if let Some(direct) = &mut self.direct {
                direct.doubt(now);
            }
            self.begin_round(vec![at], now);
        }
    }

    /// The address of the direct path.
    pub fn direct_address(&self) -> Option<SocketAddr> {
        self.direct.as_ref().map(|direct| direct.at)
    }

    /// Returns true if the direct path is an MTU black hole.
    pub fn is_narrow(&self) -> bool {
        self.width.is_narrow
    }

    /// Since when the relay has accepted packets for the peer.
    pub fn relayed_since(&self) -> Option<Instant> {
        self.relayed
    }

    /// Returns true unless a packet has gone unanswered for `limit`.
    pub fn answers(&self, limit: Duration, now: Instant) -> bool {
        self.unanswered.is_none_or(|since| within(now, since, limit))
    }

    /// Returns true if packets have a path. `relay` means that a relay is connected, or will
    /// reconnect soon.
    pub fn carries(&self, relay: bool, now: Instant) -> bool {
        self.direct.is_some() || relay && self.is_at_relay(now)
    }

    fn is_at_relay(&self, now: Instant) -> bool {
        match self.presence {
            Presence::Unknown | Presence::Here => true,
            Presence::Gone(since) => self.capable && within(now, since, GONE_GRACE),
        }
    }

    fn is_used(&self, now: Instant) -> bool {
        self.used.is_some_and(|at| within(now, at, IDLE))
    }

    /// Updates the addresses of the peer's interfaces.
    pub fn endpoints_set(&mut self, endpoints: Vec<SocketAddr>, now: Instant) {
        if self.endpoints == endpoints {
            return;
        }
        (self.endpoints, self.blocked) = (endpoints, None);
        if self.is_used(now) {
            self.round = Some(Round { began: now, step: 0 });
            if !self.has_working_direct() {
                self.schedule_rounds(now, Duration::ZERO);
            }
        }
    }

    /// Records that the relay has connected or disconnected.
    pub fn relay_set(&mut self, connected: bool, now: Instant) {
        self.has_relay = connected;
        if connected {
            (self.presence, self.relayed) = Default::default();
        }
        if self.is_used(now) && !self.has_working_direct() {
            self.schedule_rounds(now, Duration::ZERO);
        }
    }

    fn has_working_direct(&self) -> bool {
        self.direct.as_ref().is_some_and(|direct| !direct.doubted)
    }

    /// Handles a change of this machine's networks: paths may be broken, and peers do not know its
    /// new address.
    pub fn host_network_changed(&mut self, now: Instant) {
        let used = self.is_used(now);
        self.blocked = None;
        if let Some(direct) = &mut self.direct {
            if used { direct.doubt(now) } else { direct.doubt_later() }
        }
        if used {
            self.schedule_rounds(now, ANSWER_LEAST);
        }
    }

    /// Records that the peer is not connected to the relay.
    pub fn mark_absent(&mut self, now: Instant) {
        self.relayed = None;
        if !matches!(self.presence, Presence::Gone(_)) {
            self.presence = Presence::Gone(now);
        }
    }

    /// Records that the peer is connected to the relay.
    pub fn mark_present(&mut self) {
        (self.presence, self.capable) = (Presence::Here, true);
    }

    /// Selects the path for a packet.
    pub fn send_via(&mut self, kind: DatagramKind, now: Instant) -> SendVia {
        if kind != DatagramKind::Keepalive {
            self.unanswered.get_or_insert(now);
        }
        if kind == DatagramKind::Data {
            if !self.is_used(now) {
                // Probe the previous path first: it may still work.
                let known = self.direct.is_some();
                self.schedule_rounds(now, if known { ANSWER_LEAST } else { Duration::ZERO });
            }
            self.used = Some(now);
        }
        let relay = self.has_relay && self.is_at_relay(now);
        let Some(direct) = &mut self.direct else {
            if relay {
                self.relayed.get_or_insert(now);
                return SendVia::Relay;
            }
            return SendVia::Nowhere;
        };
        let doubtful = direct.is_doubtful(now);
        if kind == DatagramKind::Keepalive {
            return SendVia::Direct(direct.at);
        }
        direct.record_sent(now);
        if doubtful && relay { SendVia::Both(direct.at) } else { SendVia::Direct(direct.at) }
    }

    /// Records a packet from the peer on any path.
    pub fn record_answer(&mut self) {
        self.unanswered = None;
    }

    /// Records a packet that the peer sent directly from `from`.
    pub fn record_direct_packet(&mut self, from: SocketAddr, now: Instant) {
        self.unanswered = None;
        let Some(direct) = &mut self.direct else { return };
        if direct.at != from {
            // The peer may have roamed: its new address has answered, and the current path has been
            // silent since.
            let moved = |rival: &Rival| {
                rival.at == from && rival.heard > direct.heard && !within(now, direct.heard, FOLLOW)
            };
            let Some(rival) = self.rival.filter(moved) else { return };
            self.direct_set(from, rival.round_trip, now);
        }
        if let Some(direct) = &mut self.direct {
            direct.record_packet(now);
        }
        self.end_rounds();
    }

    /// Records a packet that the peer sent through the relay.
    pub fn record_relayed_packet(&mut self, kind: DatagramKind, now: Instant) {
        self.mark_present();
        self.unanswered = None;
        if kind != DatagramKind::Data {
            return;
        }
        if !self.is_used(now) {
            self.used = Some(now);
            self.schedule_rounds(now, INVITE_WAIT);
        }
        // The peer uses the relay, so it suspects the direct path.
        let silent = self.direct.as_mut().filter(|direct| !within(now, direct.heard, QUIET));
        if let Some(direct) = silent {
            direct.doubt(now);
        }
    }

    /// Handles a message that arrived over UDP.
    pub fn receive_message(
        &mut self,
        message: Message,
        from: SocketAddr,
        packets: u32,
        context: &mut StepContext,
    ) {
        let now = context.now;
        match message {
            Message::Ping(id) | Message::LongPing(id) => {
                self.capable = true;
                let pong = Message::Pong { id, packets, reads_long: true };
                self.send_message(pong, MessageTarget::Address(from), context);
                if let Some(direct) = self.direct.as_mut().filter(|direct| direct.at == from) {
                    direct.record_ping(now);
                }
                // A ping from a new address may be the first sign that the peer has left the
                // previous one.
                let other = self.direct.as_mut().filter(|direct| direct.at != from);
                if let Some(direct) = other.filter(|direct| !within(now, direct.heard, QUIET)) {
                    direct.doubt(now);
                }
                let is_good = |direct: &DirectPath| direct.at == from && !direct.doubted;
                if !self.direct.as_ref().is_some_and(is_good) {
                    self.ping(from, context);
                }
            }
            Message::Pong { id, packets, reads_long } => {
                let asked = self.pings.iter().position(|ping| ping.id == id && ping.to == from);
                let Some(ping) = asked.map(|at| self.pings.swap_remove(at)) else { return };
                if !ping.is_long {
                    let round_trip = now.saturating_duration_since(ping.sent);
                    self.record_pong(from, round_trip, packets, now);
                }
                if self.direct_address() == Some(from) {
                    match ping.is_long {
                        true => self.width.answered(now),
                        false if reads_long && self.is_used(now) => self.width.begin(now),
                        false => {}
                    }
                }
            }
            // These arrive through the relay.
            Message::Invite(_) | Message::Answer(_) => {}
        }
    }

    /// Records a pong from `at`.
    fn record_pong(&mut self, at: SocketAddr, round_trip: Duration, packets: u32, now: Instant) {
        self.capable = true;
        if self.blocked.is_some_and(|since| within(now, since, BLOCKED)) {
            return;
        }
        match &mut self.direct {
            Some(direct) if direct.at == at => {
                if !direct.record_pong(round_trip, packets, now) {
                    tracing::info!(%at, "this path passes pings but drops WireGuard packets");
                    (self.direct, self.round, self.blocked) = (None, None, Some(now));
                    self.width = PathWidth::default();
                    self.schedule_rounds(now, BLOCKED);
                    return;
                }
            }
            Some(direct) if !direct.doubted => {
                // Hysteresis: two similar paths must not flap.
                let faster = round_trip + Duration::from_millis(5) < direct.round_trip.mul_f64(0.8);
                let before = self.rival.filter(|rival| rival.at == at && faster);
                let count = before.map_or(0, |rival| rival.faster) + u32::from(faster);
                self.rival = Some(Rival { at, round_trip, heard: now, faster: count });
                if count < FASTER {
                    return;
                }
                self.direct_set(at, round_trip, now);
            }
            Some(_) | None => self.direct_set(at, round_trip, now),
        }
        self.end_rounds();
    }

    fn direct_set(&mut self, at: SocketAddr, round_trip: Duration, now: Instant) {
        tracing::debug!(%at, ?round_trip, "direct path established");
        self.direct = Some(DirectPath::new(at, round_trip, now));
        self.width = PathWidth::default();
    }

    /// Runs the actions that are due, and returns the next deadline.
    pub fn step(&mut self, context: &mut StepContext) -> Option<Instant> {
        self.check_direct(context);
        self.check_width(context);
        self.begin_due_round(context.now);
        self.send_pending(context);
        self.ping_candidates(context);
        self.due()
    }

    /// The next deadline, if any.
    pub fn due(&self) -> Option<Instant> {
        let direct = self.direct.as_ref().map(DirectPath::due);
        let round = self.round.map(|round| round.due());
        let pending = self.pending.as_ref().map(|(_, at)| *at);
        [direct, self.width.due(), round, pending, self.next_round].into_iter().flatten().min()
    }

    /// Sends an MTU probe if one is due. A small ping beside it shows whether the path works at
    /// all.
    fn check_width(&mut self, context: &mut StepContext) {
        let now = context.now;
        let (path, is_used) = (self.direct.as_ref(), self.is_used(now));
        let heard = path.filter(|direct| is_used && !direct.doubted).map(|direct| direct.heard);
        let round_trip = path.map(|direct| direct.round_trip).unwrap_or_default();
        if self.width.step(heard, round_trip, now)
            && let Some(at) = self.direct_address()
        {
            self.ping(at, context);
            self.ping_with(at, true, context);
        }
    }

    /// Probes the direct path if it has been silent.
    fn check_direct(&mut self, context: &mut StepContext) {
        let now = context.now;
        let Some(direct) = &mut self.direct else { return };
        let at = match direct.step(now) {
            PathNeed::Nothing => return,
            PathNeed::Ping => {
                self.width.doubt(now);
                direct.at
            }
            need => {
                // Another address may have answered since.
                let rival = self.rival.take().filter(|rival| rival.heard > direct.heard);
                let at = rival.map_or(direct.at, |rival| rival.at);
                if let Some(rival) = rival {
                    self.width = PathWidth::default();
                    *direct = DirectPath::new(rival.at, rival.round_trip, rival.heard);
                    direct.doubt(now);
                    // Accounts for the ping below.
                    direct.step(now);
                } else if need == PathNeed::End {
                    tracing::debug!(%at, "direct path lost");
                    *context.has_lost_path = true;
                    (self.direct, self.width) = Default::default();
                }
                if self.next_round.is_none() {
                    self.schedule_rounds(now, Duration::ZERO);
                }
                at
            }
        };
        if self.direct.is_some() {
            self.ping(at, context);
        }
    }

    fn ping(&mut self, at: SocketAddr, context: &mut StepContext) {
        let now = context.now;
        if self.pings.iter().any(|ping| ping.to == at && within(now, ping.sent, APART)) {
            return;
        }
        self.ping_with(at, false, context);
    }

    fn ping_with(&mut self, at: SocketAddr, is_long: bool, context: &mut StepContext) {
        if self.pings.len() >= PINGS_MAX {
            self.pings.remove(0);
        }
        let id = next_id(context);
        self.pings.push(Ping { id, to: at, sent: context.now, is_long });
        let message = if is_long { Message::LongPing(id) } else { Message::Ping(id) };
        self.send_message(message, MessageTarget::Address(at), context);
    }

    fn send_message(&self, message: Message, to: MessageTarget, context: &mut StepContext) {
        let sealed = self.keys.as_ref().and_then(|keys| keys.seal(&message));
        context.out.extend(sealed.map(|sealed| (to, sealed)));
    }
}

fn next_id(context: &mut StepContext) -> u64 {
    *context.next_id = context.next_id.wrapping_add(1);
    *context.next_id
}

#[cfg(test)]
mod tests;
