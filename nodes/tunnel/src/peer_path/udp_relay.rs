//! Connects a peer's path selection to its [`RelayPath`].

use super::relay_path::PeerFacts;
use super::*;
use crate::datagram::RelayChannel;
use cvlan_base::net::udp_relay::Control;

impl PeerPath {
    /// The id of the UDP relay that carries the packets.
    pub fn udp_relay(&self) -> Option<u64> {
        self.relay_path.as_ref().filter(|_| self.direct.is_none())?.relay()
    }

    /// Selects the path for a packet while there is no direct one.
    pub(super) fn send_via_relays(
        &mut self,
        kind: DatagramKind,
        has_tcp: bool,
        now: Instant,
    ) -> SendVia {
        let channel = self.relay_path.as_mut().and_then(|path| path.send_via(kind, now));
        let via = match channel {
            Some((channel, true)) if has_tcp => SendVia::BothRelays(channel),
            Some((channel, _)) => SendVia::UdpRelay(channel),
            None if has_tcp => SendVia::Relay,
            None => return SendVia::Nowhere,
        };
        self.relayed_since.get_or_insert(now);
        if kind == DatagramKind::Data
            && let Some(path) = self.open_relay_path(now)
        {
            path.record_data(now);
        }
        via
    }

    /// Returns the path through a UDP relay, unless the pair needs none or cannot have one.
    pub(super) fn open_relay_path(&mut self, now: Instant) -> Option<&mut RelayPath> {
        if self.is_app() || self.has_working_direct() {
            return None;
        }
        let new = || Box::new(RelayPath::new(self.has_used_udp_relay, now));
        Some(self.relay_path.get_or_insert_with(new))
    }

    /// Records packets that the peer sent through a UDP relay. Returns false if the channel is not this pair's.
    pub fn record_channel_packets(&mut self, received: Received, now: Instant) -> bool {
        self.unanswered_since = None;
        let follows = !self.invites_first;
        let path = self.relay_path.as_mut();
        let is_known = path.is_some_and(|path| path.record_packets(received, follows, now));
        if is_known && received.has_data {
            self.suspect_silent_direct_path(now);
        }
        is_known
    }

    pub fn count_channel_duplicate(&mut self, channel: RelayChannel) {
        self.relay_path.iter_mut().for_each(|path| path.count_duplicate(channel));
    }

    /// Searches again, because the list of UDP relays has changed.
    pub fn udp_relays_changed(&mut self, now: Instant) {
        self.relay_path.iter_mut().for_each(|path| path.restart_search(now));
    }

    pub fn receive_control(
        &mut self,
        message: &Control,
        from: SocketAddr,
        context: &mut StepContext,
    ) {
        self.with_relay_path(context, |path, peer, context| {
            path.receive_control(message, from, peer, context);
        });
    }

    pub fn receive_channel_message(
        &mut self,
        message: Message,
        channel: RelayChannel,
        context: &mut StepContext,
    ) {
        if let Message::Pong { probe_mtu_max, .. } = message {
            self.probe_mtu_max = probe_mtu_max;
        }
        self.with_relay_path(context, |path, peer, context| {
            path.receive_message(message, channel, peer, context);
        });
    }

    pub(super) fn step_relay_path(&mut self, context: &mut StepContext) {
        self.has_used_udp_relay |= self.relay_path.as_ref().is_some_and(|path| path.has_worked);
        if self.is_app() || self.with_relay_path(context, RelayPath::step) != Some(true) {
            self.relay_path = None;
        }
    }

    fn with_relay_path<T>(
        &mut self,
        context: &mut StepContext,
        run: impl FnOnce(&mut RelayPath, &PeerFacts, &mut StepContext) -> T,
    ) -> Option<T> {
        let peer = PeerFacts {
            key: &self.key,
            keys: self.keys.as_ref()?,
            search_interval: self.search_interval(context.now),
            probe_mtu: self.probe_mtu(context),
            has_direct_path: self.has_working_direct(),
        };
        Some(run(self.relay_path.as_mut()?, &peer, context))
    }
}
