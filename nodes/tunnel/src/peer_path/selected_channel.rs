//! The channel that carries a pair's packets: whether it is alive, passes WireGuard, and has the full MTU. No I/O, no clock.

use super::binding::{Binding, SentPing};
use crate::MTU_MIN;
use crate::datagram::RelayChannel;
use crate::direct_path::{DirectPath, PathPong, VERIFY_TIMEOUT};
use crate::path_mtu::PathMtu;
use std::time::Instant;

pub(super) struct Selected {
    pub relay: u64,
    pub channel: RelayChannel,
    pub liveness: DirectPath,
    pub mtu: PathMtu,
    /// Probed if the full MTU fails. Below it, only the TCP relay carries every packet.
    pub minimum_mtu: PathMtu,
    /// A probe of either size has been answered.
    has_mtu: bool,
}

impl Selected {
    /// Returns `None` unless a ping has been answered through this binding.
    pub fn new(binding: &Binding, now: Instant) -> Option<Self> {
        let channel = binding.relay_channel()?;
        let mut mtu = PathMtu::default();
        mtu.start(now);
        let round_trip = binding.round_trip.as_ref()?.get();
        let pong = PathPong { from: channel.at, round_trip, packets: Some(binding.peer_packets) };
        Some(Self {
            relay: binding.relay,
            channel,
            liveness: DirectPath::new(pong, now),
            mtu,
            minimum_mtu: PathMtu::default(),
            has_mtu: false,
        })
    }

    /// Returns true if the packet should also take the TCP relay.
    pub fn record_sent(&mut self, now: Instant) -> bool {
        let is_suspect = !self.has_mtu || self.liveness.is_suspect(now);
        self.liveness.record_sent(now);
        is_suspect
    }

    /// Returns true if the path passes only pings or only small packets, from the start or since some moment.
    pub fn is_useless(&self) -> bool {
        self.liveness.drops_packets(VERIFY_TIMEOUT) || self.minimum_mtu.is_black_hole
    }

    /// Returns the pings that are due, each with the MTU that it probes.
    pub fn take_due_pings(&mut self, mtu: u16, is_used: bool, now: Instant) -> Vec<Option<u16>> {
        let DirectPath { last_pong, suspect, round_trip, .. } = self.liveness;
        let last_pong = (is_used && !suspect).then_some(last_pong);
        let mut pings = Vec::new();
        if self.mtu.step(last_pong, round_trip, now) {
            pings.push(Some(mtu));
        }
        match self.mtu.is_black_hole {
            false => self.minimum_mtu = PathMtu::default(),
            true if last_pong.is_some() => self.minimum_mtu.start(now),
            true => {}
        }
        if self.minimum_mtu.step(last_pong, round_trip, now) {
            pings.push(Some(MTU_MIN));
        }

        // A small ping beside a probe shows whether the path works at all.
        if !pings.is_empty() {
            pings.insert(0, None);
        }
        pings
    }

    pub fn record_pong(&mut self, ping: SentPing, packets: u32, now: Instant) {
        if let Some(size) = ping.mtu {
            let is_minimum = size == MTU_MIN && self.mtu.is_black_hole;
            let probed = if is_minimum { &mut self.minimum_mtu } else { &mut self.mtu };
            probed.record_reply(now);
            self.has_mtu = true;
            return;
        }
        self.mtu.start(now);
        let round_trip = now.saturating_duration_since(ping.sent);
        let pong = PathPong { from: self.channel.at, round_trip, packets: Some(packets) };
        self.liveness.record_pong(pong, now);
    }

    pub fn due(&self) -> Option<Instant> {
        [self.liveness.due(), self.mtu.due(), self.minimum_mtu.due()].into_iter().flatten().min()
    }
}
