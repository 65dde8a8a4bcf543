//! The control thread: handshakes, timers and path messages.

use super::batch::Batch;
use super::peers::PeerState;
use super::*;
use crate::clock::unix_time;
use crate::datagram::{MessageTarget, OutgoingMessage};
use crate::noise::{
    Event, HEADER_BYTES, Incoming, Now, PeerEvent, SendPermit, TAG_BYTES, Tai64nClock,
};
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::RecvTimeoutError;

/// How often the timers run while packets pass.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum number of these intervals between two ticks. That bounds the time for which expired keys stay in memory.
const IDLE_TICKS_MAX: u32 = 40;
/// Maximum number of requested handshakes that start in one tick. Each costs 0.2 ms.
const INITIATIONS_MAX: usize = 64;

/// A request from another thread or from the daemon.
pub(crate) enum Command {
    Added(Arc<PeerState>),
    Removed(PeerId),
    /// See [`Plane::initiate`].
    Initiate(Vec<PeerId>),
    /// See [`Plane::greet`].
    SendKeepalive(Vec<PeerId>),
    /// This peer has staged packets: they need a handshake, or its session is ready for them.
    Staged(PeerId),
    Message(Vec<u8>, DatagramSource),
    TimestampFloor(Duration),
    UseCommonEpoch(bool),
    /// A deadline of the paths has moved.
    Wake,
    /// A packet has passed, or a peer's settings have changed, so a timer may be due earlier.
    ResumeTicks,
    Stop,
}

struct Control<'a> {
    plane: &'a Plane,
    handshakes: Handshakes,
    timestamps: Tai64nClock,
    /// Peers whose requested handshake has not started.
    requested: VecDeque<PeerId>,
    batch: Batch,
    gate: Gate,
}

impl Plane {
    /// Later handshakes have at least this timestamp, as a Unix time.
    pub fn set_timestamp_floor(&self, floor: Duration) {
        let _ = self.commands.send(Command::TimestampFloor(floor));
    }

    /// Selects the timestamps of other WireGuard implementations, which are 27 seconds behind ours.
    pub fn use_common_epoch(&self, is_common: bool) {
        let _ = self.commands.send(Command::UseCommonEpoch(is_common));
    }

    /// Call it after each packet. It costs one load, unless the timers were paused.
    pub fn resume_ticks(&self) {
        if !self.is_busy.load(Relaxed)
            && !self.is_busy.swap(true, SeqCst)
            && self.is_paused.load(SeqCst)
        {
            let _ = self.commands.send(Command::ResumeTicks);
        }
    }

    pub(super) fn control(
        &self,
        handshakes: Handshakes,
        uses_common_epoch: bool,
        commands: &Receiver<Command>,
    ) {
        let mut timestamps = Tai64nClock::default();
        timestamps.uses_common_epoch = uses_common_epoch;
        let mut control = Control {
            plane: self,
            handshakes,
            timestamps,
            requested: VecDeque::new(),
            batch: Batch::default(),
            gate: self.barrier.add_gate(),
        };
        let (mut tick, mut paths_due) =
            (clock() + TICK_INTERVAL, self.transport.as_ref().map(|_| clock()));
        loop {
            let due = paths_due.map_or(tick, |at| at.min(tick));
            match commands.recv_timeout(due.saturating_duration_since(clock())) {
                Ok(Command::Stop) | Err(RecvTimeoutError::Disconnected) => return,
                Ok(Command::Wake) => paths_due = Some(clock()),
                Ok(command) => {
                    control.run(command);
                    self.record_activity();
                    tick = tick.min(clock() + TICK_INTERVAL);
                }
                Err(RecvTimeoutError::Timeout) => {}
            }
            let now = clock();
            if tick <= now {
                tick = now + TICK_INTERVAL * control.tick();
            }
            if let Some(transport) = &self.transport
                && paths_due.is_some_and(|at| at <= now)
            {
                let (unix_time, read_at) = (unix_time(), clock());
                transport.paths().set_unix_time(unix_time, read_at);
                let (messages, next) = transport.paths().poll(read_at);
                paths_due = next;
                self.send_messages(messages);

                if transport.paths().has_lost_path() {
                    self.record_activity();
                }
                let lost_apps = transport.paths().take_lost_apps();
                if !lost_apps.is_empty() {
                    self.initiate(lost_apps.into_iter());
                }
            }
        }
    }

    fn record_activity(&self) {
        self.transport.iter().for_each(|transport| transport.activity.record());
    }

    /// Sends path messages.
    fn send_messages(&self, messages: Vec<OutgoingMessage>) {
        for (to, message) in messages {
            match (to, &self.transport) {
                // An error most likely means that the endpoint is unreachable.
                (MessageTarget::Address(at), _) => {
                    _ = self.socket.send(at, &message, message.len())
                }
                (MessageTarget::Relay(key), Some(transport)) => {
                    transport.send_to_relay(key, &message)
                }
                (MessageTarget::Relay(_), None) => {}
            }
        }
    }
}

impl Control<'_> {
    fn run(&mut self, command: Command) {
        match command {
            Command::Added(peer) => self.handshakes.add(peer.id, peer.key, peer.channel.clone()),
            Command::TimestampFloor(floor) => self.timestamps.raise_to(floor),
            Command::UseCommonEpoch(is_common) => self.timestamps.uses_common_epoch = is_common,
            Command::Removed(id) => self.handshakes.remove(id),
            Command::Initiate(ids) => {
                self.requested.extend(ids);
                self.initiate_requested();
            }
            Command::SendKeepalive(ids) => {
                ids.into_iter()
                    .filter_map(|id| self.peer(id))
                    .for_each(|peer| self.send_keepalive(&peer));
            }
            Command::Staged(id) => {
                if let Some(peer) = self.peer(id) {
                    let now = self.now();
                    self.run_timers(&peer, now);
                }
            }
            Command::Message(message, from) => {
                let queue_length = self.plane.messages.fetch_sub(1, Relaxed).saturating_sub(1);
                self.receive(Incoming { datagram: &message, source: from, queue_length });
            }
            Command::Wake | Command::ResumeTicks | Command::Stop => {}
        }
    }

    fn peer(&self, id: PeerId) -> Option<Arc<PeerState>> {
        self.plane.peers().get(id).cloned()
    }

    fn now(&mut self) -> Now {
        let ms = self.plane.now_ms();
        Now { ms, timestamp: self.timestamps.read(unix_time(), ms) }
    }

    /// Returns the number of intervals until the next tick.
    fn tick(&mut self) -> u32 {
        self.initiate_requested();
        let peers: Vec<Arc<PeerState>> = self.plane.peers().peers().cloned().collect();
        let now = self.now();
        peers.iter().for_each(|peer| self.run_timers(peer, now));

        // Either this sees that a packet has passed, or that packet's thread sees the pause.
        self.plane.is_paused.store(true, SeqCst);
        if self.plane.is_busy.swap(false, SeqCst) || !self.requested.is_empty() {
            self.plane.is_paused.store(false, SeqCst);
            self.plane.record_activity();
            return 1;
        }
        peers.iter().fold(IDLE_TICKS_MAX, |ticks, peer| {
            let is_reachable = peer.destination() != Destination::Nowhere;
            let is_due = |ticks: &u32| {
                let at_ms = now.ms + (TICK_INTERVAL * *ticks).as_millis() as u64;
                peer.has_staged()
                    || is_reachable && self.handshakes.is_due(peer.id, peer.demand(), at_ms)
            };
            (1..ticks).find(is_due).unwrap_or(ticks)
        })
    }

    fn initiate_requested(&mut self) {
        for _ in 0..INITIATIONS_MAX {
            let Some(id) = self.requested.pop_front() else { return };
            if self.peer(id).is_some_and(|peer| peer.destination() != Destination::Nowhere) {
                let now = self.now();
                self.handshakes.initiate(id, now);
                self.handle_events(None);
            }
        }
    }

    fn run_timers(&mut self, peer: &Arc<PeerState>, now: Now) {
        let is_reachable = peer.destination() != Destination::Nowhere;
        if peer.has_staged() {
            self.plane.drops.add(DropReason::NoSession, peer.expire_staged(now.ms));
            if is_reachable && peer.channel.current(now.ms).is_some() {
                self.send_staged(peer);
            }
        }
        match is_reachable {
            true => self.handshakes.tick(peer.id, peer.demand(), now),
            false => self.handshakes.tick_unreachable(peer.id, now.ms),
        }
        self.handle_events(None);
    }

    fn receive(&mut self, incoming: Incoming) {
        if let Some(transport) = &self.plane.transport
            && let Some(replies) = transport.receive_message(incoming.datagram, incoming.source)
        {
            return self.plane.send_messages(replies);
        }
        // Machines also probe the path to a gateway, which does not take part in path discovery.
        if crate::message::sender(incoming.datagram).is_some() {
            return;
        }
        if let Err(reason) = self.handshakes.receive(incoming, self.plane.now_ms()) {
            tracing::trace!(source = ?incoming.source, reason = reason.code(), "handshake message dropped");
            self.plane.drops.add(reason, 1);
        }
        self.handle_events(Some(incoming.source));
    }

    /// `source` is that of the message that caused the events, if one did.
    fn handle_events(&mut self, source: Option<DatagramSource>) {
        for event in self.handshakes.take_events() {
            match event {
                Event::IndexAdded(index, id) => self.plane.peers_write().add_index(index, id),
                Event::IndexRemoved(index) => self.plane.peers_write().remove_index(index),
                Event::CookieReply(reply) => self.plane.send_messages(match source {
                    Some(DatagramSource::Address(at)) => vec![(MessageTarget::Address(at), reply)],
                    Some(DatagramSource::Channel(channel)) => vec![channel.address(reply)],
                    Some(DatagramSource::Relay(_)) | None => Vec::new(),
                }),
                Event::Dropped(reason) => self.plane.drops.add(reason, 1),
                Event::Peer(id, event) => {
                    if let Some(peer) = self.peer(id) {
                        self.handle_peer_event(&peer, event, source);
                    }
                }
            }
        }
    }

    fn handle_peer_event(
        &mut self,
        peer: &Arc<PeerState>,
        event: PeerEvent,
        source: Option<DatagramSource>,
    ) {
        match event {
            PeerEvent::Authenticated => {
                peer.clear_initiation();
                if let Some(source) = source {
                    self.plane.roam_peer(peer, source, 1, false);
                }
            }
            PeerEvent::Initiation(message) => {
                if self.send(peer, &message) {
                    peer.record_initiation(self.plane.now_ms());
                }
            }
            PeerEvent::Response(message) => _ = self.send(peer, &message),
            PeerEvent::Established if peer.has_staged() => self.send_staged(peer),
            PeerEvent::Established | PeerEvent::Keepalive => self.send_keepalive(peer),
            PeerEvent::Superseded => peer.clear_initiation(),
            PeerEvent::TimedOut => {
                peer.clear_initiation();
                self.plane.drops.add(DropReason::HandshakeTimeout, 1);
                self.plane.drops.add(DropReason::NoSession, peer.take_staged().len());
            }
        }
    }

    fn send_staged(&mut self, peer: &Arc<PeerState>) {
        self.gate.run(|| self.plane.send_staged(peer, &mut self.batch));
    }

    fn send_keepalive(&self, peer: &PeerState) {
        let now_ms = self.plane.now_ms();
        let mut message = [0; HEADER_BYTES + TAG_BYTES];
        if let Some(session) = peer.channel.current(now_ms)
            && let permit = SendPermit::force(&session)
            && let Some(counter) = permit.session.reserve_counters(1)
            && session.seal(counter, &mut message).is_ok()
            && self.send(peer, &message)
        {
            peer.record_sent(message.len(), false, now_ms);
        }
    }

    /// Returns false if the message is held back: the peer may have moved to another vrouter of this gateway.
    fn send(&self, peer: &PeerState, message: &[u8]) -> bool {
        if let Destination::Address(at) = peer.destination()
            && self.plane.socket.called.suppresses(message, at)
        {
            return false;
        }
        self.plane.send(
            &self.plane.socket,
            peer,
            message,
            message.len(),
            DatagramKind::of(message),
        );
        true
    }
}
