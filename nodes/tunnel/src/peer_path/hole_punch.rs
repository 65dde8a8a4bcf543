//! Hole punching: opens a direct path through the NATs between two machines, in rounds.
//!
//! ```text
//!   A: STUN ─► Invite ═ relay ═► B: STUN ─► InviteReply ═ relay ═► A
//!                                └─ half the relay RTT ─► pings ◄──┘
//! ```
//! Both sides ping at the same time, so that each NAT treats the other's pings as replies. Some
//! Linux NATs choose another port if a ping arrives before one was sent to that address. That
//! mapping expires within 30 seconds of silence, so rounds are short and the pauses between them
//! long.

use super::*;
use crate::message::HolePunch;
use crate::public_address::LookupStep;

/// Ping times, as offsets from the start of a round.
pub(super) const ROUND_MS: [u64; 8] = [0, 100, 300, 600, 1_000, 1_500, 2_000, 2_500];
/// From this entry of [`ROUND_MS`], the endpoint of the former direct path is a candidate too.
const FORMER_ENDPOINT_STEP: usize = 4;
/// Intervals between the starts of consecutive rounds. The last one repeats.
const PAUSES_S: [u64; 4] = [35, 120, 600, 1_800];
/// An invitation that comes so soon after this machine's own has crossed it.
const CROSSING_WINDOW: Duration = Duration::from_secs(1);
/// The peer that sends data first also invites first. The other side invites after this delay,
/// unless it was invited.
pub(super) const INVITE_DELAY: Duration = Duration::from_secs(1);
/// Minimum interval between responses to the invitations of one peer.
const RESPONSE_INTERVAL_MIN: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(super) struct Round {
    pub started: Instant,
    /// Index of the next entry in [`ROUND_MS`].
    pub step: usize,
}

/// A message to send to the peer through the relay, once this machine knows its public endpoints.
#[derive(Clone, Debug)]
pub(super) enum PendingMessage {
    Invite,
    Response(HolePunch),
    /// An invitation to an app after this side has found a path, which the app must find too.
    Reminder,
}

impl Round {
    pub fn due(&self) -> Instant {
        self.started + Duration::from_millis(ROUND_MS.get(self.step).copied().unwrap_or_default())
    }
}

impl PeerPath {
    /// Schedules hole punching to start after the delay `after`.
    pub(super) fn schedule_rounds(&mut self, now: Instant, after: Duration) {
        (self.next_round, self.rounds) = (Some(now + after), 0);
    }

    pub(super) fn end_rounds(&mut self) {
        self.next_round = None;
        if matches!(self.pending, Some((PendingMessage::Invite, _))) {
            self.pending = None;
        }
    }

    /// Handles a message that arrived through the relay.
    pub fn receive_relayed_message(&mut self, message: Message, now: Instant) {
        self.mark_present();
        match message {
            Message::Invite(remote) => {
                let crossed = self.invited.is_some_and(|(_, at)| within(now, at, CROSSING_WINDOW));
                let is_rate_limited = self
                    .last_invite_response
                    .is_some_and(|at| within(now, at, RESPONSE_INTERVAL_MIN));
                if !(is_rate_limited || crossed && self.invites_first) {
                    (self.invited, self.last_invite_response) = (None, Some(now));
                    self.pending = Some((PendingMessage::Response(remote), now));
                    self.next_round = self.next_round.map(|_| now + INVITE_DELAY);
                }
            }
            Message::InviteReply(remote) => {
                if let Some((_, invited_at)) = self.invited.take_if(|(id, _)| *id == remote.id) {
                    // The peer's own leg counts twice, because it queried STUN before it responded.
                    let peer_share = 2 * Duration::from_millis(remote.relay_ms.into());
                    self.peer_relay_round_trip =
                        now.saturating_duration_since(invited_at).saturating_sub(peer_share);
                    self.begin_round(remote.public_addresses, now);
                }
            }
            Message::RelayInvite => {
                if let Some(path) = self.open_relay_path(now) {
                    path.accept_invitation(now);
                }
            }
            // These arrive over UDP.
            Message::Ping(_) | Message::MtuProbe(..) | Message::Pong { .. } => {}
        }
    }

    /// Starts pinging at the same moment as the peer.
    pub(super) fn begin_round(&mut self, public_endpoints: Vec<SocketAddr>, started: Instant) {
        self.public_endpoints = public_endpoints;
        self.public_endpoints.retain(|at| {
            let ip = at.ip();
            at.port() != 0 && !ip.is_loopback() && !ip.is_multicast() && !ip.is_unspecified()
        });
        self.round = Some(Round { started, step: 0 });
    }

    /// Starts a locally initiated round, if one is due.
    pub(super) fn begin_due_round(&mut self, now: Instant) {
        if self.next_round.is_none_or(|at| now < at) {
            return;
        }
        self.next_round = None;
        if self.is_used(now) {
            self.schedule_next_round(now);
            // An agent replies with its current endpoints; an app does not.
            if !self.is_app() {
                self.public_endpoints.clear();
            }
            self.round = Some(Round { started: now, step: 0 });
            self.pending = Some((PendingMessage::Invite, now));
        }
    }

    fn schedule_next_round(&mut self, started: Instant) {
        let pause = PAUSES_S.get(self.rounds).or(PAUSES_S.last()).copied().unwrap_or_default();
        self.next_round = Some(started + Duration::from_secs(pause));
        self.rounds += 1;
    }

    /// Pings all candidate endpoints of the peer, if a ping is due.
    pub(super) fn ping_candidates(&mut self, context: &mut StepContext) {
        let due = self.round.as_mut().filter(|round| round.due() <= context.now);
        let Some(round) = due else { return };
        // Without a reply to the invitation, the relay may have failed unnoticed.
        let is_unanswered = round.step >= FORMER_ENDPOINT_STEP && self.public_endpoints.is_empty();
        let former = self.former_endpoint.filter(|_| is_unanswered && self.has_relay);
        round.step += 1;
        if round.step >= ROUND_MS.len() {
            self.round = None;
        }
        for at in [&self.endpoints[..], &self.public_endpoints, former.as_slice()].concat() {
            self.ping(at, context);
        }
    }

    /// Sends this machine's public endpoints to the peer, once they are known.
    pub(super) fn send_pending(&mut self, context: &mut StepContext) {
        let now = context.now;
        let Some((message, _)) = self.pending.take_if(|(_, at)| *at <= now) else { return };
        if !self.has_relay {
            // The next relay connection restarts hole punching.
            return;
        }
        match context.public_address.step(now) {
            LookupStep::Known => {}
            LookupStep::Wait(retry_at) => {
                self.pending = Some((message, retry_at));
                return;
            }
            LookupStep::Query(requests, retry_at) => {
                context.out.extend(requests);
                self.pending = Some((message, retry_at));
                return;
            }
        }
        let mut round_trip = context.public_address.round_trip();
        // A peer at another relay starts too early, unless it is told of the hop between the relays.
        // A slow STUN lookup inflates that estimate, so only every second round uses it.
        if matches!(message, PendingMessage::Invite)
            && self.rounds > 0
            && self.rounds.is_multiple_of(2)
        {
            round_trip = round_trip.max(self.peer_relay_round_trip);
        }
        let relay_ms = u16::try_from(round_trip.as_millis()).unwrap_or(u16::MAX);
        let (public_endpoints, to) =
            (context.public_address.endpoints(), MessageTarget::Relay(self.key));
        match message {
            PendingMessage::Invite | PendingMessage::Reminder => {
                let id = next_id(context);
                self.invited = Some((id, now));
                self.send_message(
                    Message::Invite(HolePunch { id, relay_ms, public_addresses: public_endpoints }),
                    to,
                    context,
                );
            }
            PendingMessage::Response(remote) => {
                let id = remote.id;
                self.send_message(
                    Message::InviteReply(HolePunch {
                        id,
                        relay_ms,
                        public_addresses: public_endpoints,
                    }),
                    to,
                    context,
                );
                // The peer starts when it receives the response.
                let one_way_ms = (u64::from(remote.relay_ms) + u64::from(relay_ms)) / 2;
                let begin = now + Duration::from_millis(one_way_ms);
                self.begin_round(remote.public_addresses, begin);
                if self.next_round.is_some() {
                    // The peer invites first again.
                    self.schedule_next_round(begin + INVITE_DELAY);
                }
            }
        }
    }

    /// Retries a message that was waiting for this machine's public address.
    pub fn retry_pending(&mut self, now: Instant) {
        if let Some((_, at)) = &mut self.pending {
            *at = now;
        }
    }
}
