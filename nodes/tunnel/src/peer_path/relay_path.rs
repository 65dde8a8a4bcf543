//! The path to one peer through a UDP relay. It ranks below a direct path, and above the TCP relay. No I/O, no clock.
//!
//! ```text
//!  data over TCP ─ 1 s ─► search: both sides bind at every relay ─► Bound ─► ping ─► the nearest pong is selected
//!        ▲                                                                                │ 3 pings lost
//!        └────────────────────────────────────────────────────────────────────────────────┘
//! ```
//! The two machines negotiate nothing, so they find another relay even while all controllers are
//! down. A peer that is older, insists on TCP or cannot use UDP never binds, and the pair stays on TCP.
//!
//! Each side selects by its own pings. The side with the higher key then follows the other, so that
//! the replies to its packets confirm its path.

use super::binding::{Binding, SentPing};
use super::selected_channel::Selected;
use super::{BLOCKED_RETRY_INTERVAL, IDLE_TIMEOUT, StepContext, next_id};
use crate::datagram::{DatagramKind, MessageTarget, RelayChannel};
use crate::direct_path::{PROBE_DELAY, PathAction, within};
use crate::message::{Message, PeerKeys, WIREGUARD_OVERHEAD, sender_of};
use crate::{MTU_MAX, PublicKey};
use cvlan_base::net::relay::PACKET_MAX;
use cvlan_base::net::udp_relay::{BINDING_LIFETIME_S, Control, ControlBody};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Most pairs find a direct path within this time, and never contact a UDP relay.
const SEARCH_DELAY: Duration = Duration::from_secs(1);
/// Delays between the attempts of a search, and then between searches. The last one repeats.
const ATTEMPT_DELAYS_MS: [u64; 3] = [300, 600, 900];
const SEARCH_PAUSES_S: [u64; 4] = [10, 30, 120, 300];
/// Minimum interval between the searches that a peer asks for.
const INVITED_INTERVAL_MIN: Duration = Duration::from_millis(500);
const BINDING_LIFETIME: Duration = Duration::from_secs(BINDING_LIFETIME_S);
/// Two refreshes in a row may be lost.
const REFRESH_INTERVAL: Duration = Duration::from_secs(BINDING_LIFETIME_S / 3 - 2);
const CHALLENGES_MAX: u32 = 2;

/// What a step needs to know about the peer.
pub(super) struct PeerFacts<'a> {
    pub key: &'a PublicKey,
    pub keys: &'a PeerKeys,
    /// Set while no TCP relay reaches the peer.
    pub search_interval: Option<Duration>,
    pub has_direct_path: bool,
    pub probe_mtu: u16,
}

impl PeerFacts<'_> {
    fn has_tcp_relay(&self) -> bool {
        self.search_interval.is_none()
    }
}

pub(super) struct RelayPath {
    bindings: Vec<Binding>,
    selected: Option<Selected>,
    /// When the next attempt is due, and its index in the search.
    next_attempt: Option<(Instant, usize)>,
    searches: usize,
    /// When the peer last asked for a search.
    invited_at: Option<Instant>,
    /// The relays through which only pings have passed, and since when they are avoided.
    blocked: Vec<(u64, Instant)>,
    /// When data was last relayed in either direction. An invitation is not data, or two idle machines would keep inviting each other.
    last_data: Option<Instant>,
    /// A channel has been selected before, so the peer can use UDP relays.
    pub has_worked: bool,
    /// The pair stays at the TCP relay for a while, whose frames cannot hold a packet of the device's MTU.
    exceeds_tcp_frame: bool,
    next_refresh: Instant,
}

impl RelayPath {
    pub fn new(has_worked: bool, now: Instant) -> Self {
        Self {
            bindings: Vec::new(),
            selected: None,
            next_attempt: None,
            searches: 0,
            invited_at: None,
            blocked: Vec::new(),
            last_data: None,
            has_worked,
            exceeds_tcp_frame: false,
            next_refresh: now + REFRESH_INTERVAL,
        }
    }

    /// The id of the selected relay.
    pub fn relay(&self) -> Option<u64> {
        self.selected.as_ref().map(|selected| selected.relay)
    }

    pub fn is_black_hole(&self) -> bool {
        self.selected.as_ref().map_or(self.exceeds_tcp_frame, |it| it.mtu.is_black_hole())
    }

    pub fn record_size(&mut self, size: usize, now: Instant) {
        self.selected.iter_mut().for_each(|selected| selected.mtu.record_sent(size, now));
    }

    /// Records data that has no direct path.
    pub fn record_data(&mut self, now: Instant) {
        self.last_data = Some(now);
        self.next_attempt.get_or_insert((now + SEARCH_DELAY, 0));
    }

    /// Returns the selected channel, and whether the packet should also take the TCP relay.
    pub fn send_via(&mut self, kind: DatagramKind, now: Instant) -> Option<(RelayChannel, bool)> {
        let selected = self.selected.as_mut()?;
        if kind == DatagramKind::Keepalive {
            return Some((selected.channel, false));
        }
        Some((selected.channel, selected.record_sent(now)))
    }

    /// The peer sends over TCP, so it suspects the channel.
    pub fn record_tcp_data(&mut self, now: Instant) {
        if let Some(Selected { liveness, .. }) = &mut self.selected
            && !within(now, liveness.last_received, PROBE_DELAY)
        {
            liveness.mark_suspect(now);
        }
    }

    /// Records authentic datagrams from the peer. Returns false if the channel is not this pair's.
    pub fn record_packets(&mut self, received: Received, follows: bool, now: Instant) -> bool {
        let is_selected = self.selected.as_ref().is_some_and(|it| it.channel == received.channel);
        let follows = follows && !self.is_blocked(received.channel);
        let Some(binding) = self.binding_at(received.channel) else { return false };
        binding.packets = binding.packets.wrapping_add(received.datagrams);
        binding.received_at = Some(now);
        if follows
            && !is_selected
            && let Some(followed) = Selected::new(binding, now)
        {
            self.selected = Some(followed);
        }
        if let Some(selected) = self.selected.as_mut().filter(|it| it.channel == received.channel) {
            selected.liveness.record_packet(now);
        }
        if received.has_data {
            self.last_data = Some(now);
        }
        true
    }

    pub fn count_duplicate(&mut self, channel: RelayChannel) {
        if let Some(binding) = self.binding_at(channel) {
            binding.packets = binding.packets.wrapping_add(1);
        }
    }

    /// Starts a search, because the relays or this machine's networks have changed.
    pub fn restart_search(&mut self, now: Instant) {
        self.next_attempt = Some((now, 0));
        self.searches = 0;
    }

    pub fn host_network_changed(&mut self, now: Instant) {
        self.restart_search(now);
        self.bindings.iter_mut().for_each(|binding| binding.round_trip = None);
        self.blocked.clear();
        if let Some(selected) = &mut self.selected {
            selected.liveness.mark_suspect(now);
        }
    }

    /// Joins the peer's search.
    pub fn accept_invitation(&mut self, now: Instant) {
        if self.invited_at.is_none_or(|at| !within(now, at, INVITED_INTERVAL_MIN)) {
            self.invited_at = Some(now);
            self.next_attempt = Some((now, 0));
        }
    }

    fn is_used(&self, now: Instant) -> bool {
        self.last_data.is_some_and(|at| within(now, at, IDLE_TIMEOUT))
    }

    fn is_blocked(&self, channel: RelayChannel) -> bool {
        let binding = self.bindings.iter().find(|binding| binding.relay_channel() == Some(channel));
        binding.is_some_and(|binding| self.blocked.iter().any(|(relay, _)| *relay == binding.relay))
    }

    fn binding_at(&mut self, channel: RelayChannel) -> Option<&mut Binding> {
        self.bindings.iter_mut().find(|binding| binding.relay_channel() == Some(channel))
    }

    /// Handles a relay's reply to a `Bind`, or its notice.
    pub fn receive_control(
        &mut self,
        message: &Control,
        from: SocketAddr,
        peer: &PeerFacts,
        context: &mut StepContext,
    ) {
        let is_addressed = |binding: &&mut Binding| {
            binding.token == message.token && binding.contact.is_none_or(|(at, _)| at == from)
        };
        let Some(binding) = self.bindings.iter_mut().find(is_addressed) else { return };
        let id = binding.relay;
        let relay = context.udp_relays.find(id).filter(|relay| relay.addresses.contains(&from));
        let Some(relay) = relay else { return };
        match message.body {
            ControlBody::Challenge(cookie) if binding.challenges < CHALLENGES_MAX => {
                binding.contact = Some((from, cookie));
                binding.challenges += 1;
                context.out.extend(relay.bind(from, binding.token, message.reference, cookie));
            }
            ControlBody::Bound { channel, is_paired } => {
                let channel = is_paired.then_some(channel);
                let is_replaced = std::mem::replace(&mut binding.channel, channel) != channel;
                if is_replaced {
                    binding.round_trip = None;
                }
                if std::mem::take(&mut binding.needs_ping) || binding.round_trip.is_none() {
                    ping(binding, None, peer, context);
                }
                if is_replaced {
                    self.deselect(id, context.now);
                }
            }
            ControlBody::Refused(refusal) => {
                tracing::debug!(%from, ?refusal, "a UDP relay refused a binding");
                self.bindings.retain(|binding| binding.relay != id);
                self.deselect(id, context.now);
            }
            ControlBody::Throttled => context.udp_relays.record_throttling(id, context.now),
            ControlBody::Challenge(_) | ControlBody::Bind(_) => {}
        }
    }

    /// Searches again if this relay was selected.
    fn deselect(&mut self, relay: u64, now: Instant) {
        if self.selected.take_if(|selected| selected.relay == relay).is_some() {
            tracing::debug!(relay, "the path through a UDP relay is lost");
            self.restart_search(now);
        }
    }

    /// Handles a path message that arrived through a UDP relay.
    pub fn receive_message(
        &mut self,
        message: Message,
        channel: RelayChannel,
        peer: &PeerFacts,
        context: &mut StepContext,
    ) {
        let now = context.now;
        let has_selected = self.selected.is_some();
        let Some(binding) = self.binding_at(channel) else { return };
        match message {
            Message::Ping(id) => {
                binding.received_at = Some(now);
                let pong =
                    Message::Pong { id, packets: binding.packets, probe_mtu_max: Some(MTU_MAX) };
                context.out.extend(peer.keys.seal(&pong).map(|sealed| channel.address(sealed)));
                // The peer may not have known the channel when this side's first ping arrived.
                if !has_selected && binding.round_trip.is_none() {
                    ping(binding, None, peer, context);
                }
            }
            Message::Pong { id, packets, .. } => {
                if let Some(ping) = binding.take_ping(id) {
                    self.record_pong(channel, ping, packets, now);
                }
            }
            _ => {}
        }
    }

    fn record_pong(&mut self, channel: RelayChannel, ping: SentPing, packets: u32, now: Instant) {
        let is_blocked = self.is_blocked(channel);
        let selected_cost = self.selected.as_ref().map(|it| it.channel);
        let selected_cost = selected_cost.and_then(|it| self.binding_at(it)?.cost());
        let round_trip = now.saturating_duration_since(ping.sent);
        let Some(binding) = self.binding_at(channel) else { return };
        binding.record_round_trip(round_trip, now);
        binding.peer_packets = packets;
        if is_blocked {
            return;
        }

        // Hysteresis: two similar relays must not flap.
        let cost = binding.cost().map(|cost| cost.mul_f64(1.1) + Duration::from_millis(2));
        if selected_cost.is_none() || cost < selected_cost {
            tracing::debug!(at = %channel.at, ?round_trip, "selected a UDP relay");
            self.selected = Selected::new(binding, now);
            self.has_worked = true;
        } else if let Some(selected) = self.selected.as_mut().filter(|it| it.channel == channel) {
            selected.record_pong(ping, packets, now);
        }
    }

    /// Runs the actions that are due. Returns false once the pair needs no UDP relay.
    pub fn step(&mut self, peer: &PeerFacts, context: &mut StepContext) -> bool {
        let now = context.now;
        let is_used = self.is_used(now);
        let is_invited = self.invited_at.is_some_and(|at| within(now, at, IDLE_TIMEOUT));
        let is_only_path = self.has_worked
            && !peer.has_tcp_relay()
            && context.udp_relays.usable().next().is_some();
        let needs_search = is_used || is_invited || is_only_path;
        // The peer pings an idle channel if it has no TCP relay, or runs version 0.6.
        let is_heard =
            |it: &Binding| it.received_at.is_some_and(|at| within(now, at, IDLE_TIMEOUT));
        let is_needed = is_only_path || self.bindings.iter().any(is_heard);
        if !(is_used || is_invited) && (peer.has_direct_path || !is_needed) {
            return false;
        }
        if let Some(selected) = &mut self.selected {
            selected.liveness.is_dormant = !is_used && peer.has_tcp_relay();
        }
        self.exceeds_tcp_frame |=
            self.searches > 0 && usize::from(context.mtu) + WIREGUARD_OVERHEAD > PACKET_MAX;

        self.blocked
            .retain(|(_, at)| peer.has_tcp_relay() && within(now, *at, BLOCKED_RETRY_INTERVAL));
        self.bindings.retain(|binding| {
            let relay = context.udp_relays.find(binding.relay);
            let has_contact = |it: &[_]| binding.contact.is_none_or(|(at, _)| it.contains(&at));
            relay.is_some_and(|relay| has_contact(&relay.addresses))
                && within(now, binding.requested_at, BINDING_LIFETIME)
        });
        if let Some(relay) =
            self.relay().filter(|id| self.bindings.iter().all(|it| it.relay != *id))
        {
            self.deselect(relay, now);
        }

        self.check_selected(is_used, peer, context);
        self.refresh(peer, context);
        if let Some((_, attempt)) = self.next_attempt.take_if(|(at, _)| *at <= now)
            && needs_search
            && !peer.has_direct_path
        {
            self.search(attempt, peer, context);
        }
        true
    }

    pub fn due(&self) -> Instant {
        let selected = self.selected.as_ref().and_then(Selected::due);
        let attempt = self.next_attempt.map(|(at, _)| at);
        [selected, attempt].into_iter().flatten().fold(self.next_refresh, Instant::min)
    }

    /// Probes the selected channel if it has been silent, and its MTU.
    fn check_selected(&mut self, is_used: bool, peer: &PeerFacts, context: &mut StepContext) {
        let now = context.now;
        let Some(selected) = &mut self.selected else { return };
        let id = selected.relay;
        let Some(binding) = self.bindings.iter_mut().find(|it| it.relay == id) else { return };
        match selected.liveness.step(now) {
            PathAction::Nothing => {}
            PathAction::Ping => ping(binding, None, peer, context),
            // The relay may have restarted, or a NAT may have changed the port.
            PathAction::Retry => {
                request(binding, peer, context);
                ping(binding, None, peer, context);
            }
            PathAction::Lost => {
                self.bindings.retain(|binding| binding.relay != id);
                return self.deselect(id, now);
            }
        }

        for mtu in selected.mtu.take_due_probes(peer.probe_mtu, &selected.liveness, is_used, now) {
            ping(binding, None, peer, context);
            ping(binding, Some(mtu), peer, context);
        }

        // Without a TCP relay, a bad path is better than none.
        if selected.is_useless() && peer.has_tcp_relay() {
            tracing::info!(at = %selected.channel.at, "this path passes pings but drops WireGuard packets");
            self.blocked.push((id, now));
            self.deselect(id, now);
        }
    }

    /// Keeps the bindings that either side uses. The others expire.
    fn refresh(&mut self, peer: &PeerFacts, context: &mut StepContext) {
        let now = context.now;
        if now < self.next_refresh {
            return;
        }
        self.next_refresh = now + REFRESH_INTERVAL;
        let selected = self.relay();
        for binding in &mut self.bindings {
            let is_peers = binding.packets > 0
                && binding.received_at.is_some_and(|at| within(now, at, IDLE_TIMEOUT));
            if is_peers || selected == Some(binding.relay) {
                request(binding, peer, context);
            }
        }
    }

    /// Binds at every relay. A later attempt repeats that where no pong has arrived.
    fn search(&mut self, attempt: usize, peer: &PeerFacts, context: &mut StepContext) {
        let now = context.now;
        let selected = self.relay();
        if attempt == 0 {
            // The others start again, from all addresses of their relay.
            let is_current =
                |it: &Binding| it.packets > 0 || within(now, it.requested_at, SEARCH_DELAY);
            self.bindings.retain(|it| is_current(it) || selected == Some(it.relay));
        }
        for relay in context.udp_relays.usable() {
            if self.bindings.iter().all(|binding| binding.relay != relay.offer.id) {
                let token = peer.keys.relay_token(relay.offer.id);
                self.bindings.extend(token.map(|token| Binding::new(relay, token, now)));
            }
        }
        let mut is_incomplete = false;
        for binding in self.bindings.iter_mut().filter(|it| attempt == 0 || it.round_trip.is_none())
        {
            is_incomplete |= selected != Some(binding.relay);
            binding.needs_ping = true;
            request(binding, peer, context);
        }

        let is_invited = self.invited_at.is_some_and(|at| within(now, at, 2 * SEARCH_DELAY));
        if attempt == 0 && is_incomplete && peer.has_tcp_relay() && self.is_used(now) && !is_invited
        {
            let invitation = peer.keys.seal(&Message::RelayInvite);
            context.out.extend(invitation.map(|it| (MessageTarget::Relay(*peer.key), it)));
        }
        self.next_attempt = Some(match ATTEMPT_DELAYS_MS.get(attempt).filter(|_| is_incomplete) {
            Some(delay_ms) => (now + Duration::from_millis(*delay_ms), attempt + 1),
            None => (now + self.next_pause(peer), 0),
        });
    }

    fn next_pause(&mut self, peer: &PeerFacts) -> Duration {
        let pause = SEARCH_PAUSES_S.get(self.searches).or(SEARCH_PAUSES_S.last());
        let pause = Duration::from_secs(pause.copied().unwrap_or_default());
        self.searches += 1;
        // Without invitations, the bindings of both sides must overlap.
        peer.search_interval.filter(|_| self.selected.is_none()).unwrap_or(pause)
    }
}

/// Consecutive datagrams on one channel.
#[derive(Clone, Copy)]
pub(crate) struct Received {
    pub channel: RelayChannel,
    pub datagrams: u32,
    pub has_data: bool,
}

fn request(binding: &mut Binding, peer: &PeerFacts, context: &mut StepContext) {
    if let Some(relay) = context.udp_relays.find(binding.relay) {
        context.out.extend(binding.request(relay, sender_of(peer.key), context.now));
    }
}

/// Does nothing until the relay has both ends.
fn ping(binding: &mut Binding, mtu: Option<u16>, peer: &PeerFacts, context: &mut StepContext) {
    let Some(channel) = binding.relay_channel() else { return };
    let id = next_id(context);
    binding.record_ping(SentPing { id, sent: context.now, mtu });
    let sealed = peer.keys.seal(&mtu.map_or(Message::Ping(id), |mtu| Message::MtuProbe(id, mtu)));
    context.out.extend(sealed.map(|sealed| channel.address(sealed)));
}
