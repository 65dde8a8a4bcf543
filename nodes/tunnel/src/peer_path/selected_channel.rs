//! The channel that carries a pair's packets: whether it is alive, passes WireGuard, and has the full MTU. No I/O, no clock.

use super::binding::{Binding, SentPing};
use crate::datagram::RelayChannel;
use crate::direct_path::{DirectPath, PathPong, VERIFY_TIMEOUT};
use crate::path_mtu::PathMtu;
use std::time::Instant;

pub(super) struct Selected {
    pub relay: u64,
    pub channel: RelayChannel,
    pub liveness: DirectPath,
    pub mtu: PathMtu,
}

impl Selected {
    /// Returns `None` unless a ping has been answered through this binding.
    pub fn new(binding: &Binding, now: Instant) -> Option<Self> {
        let channel = binding.relay_channel()?;
        let mut mtu = PathMtu::default();
        mtu.start(now);
        let round_trip = binding.round_trip.as_ref()?.get();
        let pong = PathPong { from: channel.at, round_trip, packets: Some(binding.peer_packets) };
        Some(Self { relay: binding.relay, channel, liveness: DirectPath::new(pong, now), mtu })
    }

    /// Returns true if the packet should also take the TCP relay.
    pub fn record_sent(&mut self, now: Instant) -> bool {
        let is_suspect = !self.mtu.is_known || self.liveness.is_suspect(now);
        self.liveness.record_sent(now);
        is_suspect
    }

    /// Returns true if the path passes only pings or only small packets, from the start or since some moment.
    pub fn is_useless(&self) -> bool {
        self.liveness.drops_packets(VERIFY_TIMEOUT) || self.mtu.is_below_minimum()
    }

    pub fn record_pong(&mut self, ping: SentPing, packets: u32, now: Instant) {
        if let Some(mtu) = ping.mtu {
            return self.mtu.record_reply(mtu, now);
        }
        self.mtu.start(now);
        let round_trip = now.saturating_duration_since(ping.sent);
        let pong = PathPong { from: self.channel.at, round_trip, packets: Some(packets) };
        self.liveness.record_pong(pong, now);
    }

    pub fn due(&self) -> Option<Instant> {
        self.liveness.due().into_iter().chain(self.mtu.due()).min()
    }
}
