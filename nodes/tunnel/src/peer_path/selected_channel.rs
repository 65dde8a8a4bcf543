//! The channel that carries a pair's packets: whether it is alive, passes WireGuard, and has the full MTU. No I/O, no clock.

use super::binding::{Binding, SentPing};
use crate::datagram::RelayChannel;
use crate::direct_path::{DirectPath, PONG_TIMEOUT_MIN};
use crate::path_mtu::PathMtu;
use crate::{MTU, MTU_MIN};
use std::time::Instant;

/// The path drops WireGuard if this many pongs in a row show that the packets before their pings have not arrived.
const FRUITLESS_PONGS_MAX: u32 = 3;

pub(super) struct Selected {
    pub relay: u64,
    pub channel: RelayChannel,
    pub liveness: DirectPath,
    pub is_standalone: bool,
    pub mtu: PathMtu,
    /// Probed if the full MTU fails. Below it, only the TCP relay carries every packet.
    pub minimum_mtu: PathMtu,
    /// A probe of either size has been answered.
    has_mtu: bool,
    /// The count in the peer's last pong.
    peer_packets: u32,
    /// When the first packet was sent for which no pong has accounted.
    unaccounted_since: Option<Instant>,
    fruitless_pongs: u32,
    /// A pong has shown that packets arrive. The peer's own packets prove only the other direction.
    is_verified: bool,
    /// When the next ping is due, until that and the MTU are known.
    next_verification: Option<Instant>,
}

impl Selected {
    /// Returns `None` unless a ping has been answered through this binding.
    pub fn new(binding: &Binding, now: Instant) -> Option<Self> {
        let channel = binding.relay_channel()?;
        let mut mtu = PathMtu::default();
        mtu.start(now);
        Some(Self {
            relay: binding.relay,
            channel,
            liveness: DirectPath::through_relay(
                channel.at,
                binding.round_trip.as_ref()?.get(),
                now,
            ),
            is_standalone: binding.is_standalone,
            mtu,
            minimum_mtu: PathMtu::default(),
            has_mtu: false,
            peer_packets: binding.peer_packets,
            unaccounted_since: None,
            fruitless_pongs: 0,
            is_verified: false,
            next_verification: None,
        })
    }

    /// Returns true if the packet should also take the TCP relay.
    pub fn record_sent(&mut self, now: Instant) -> bool {
        let is_proved = self.is_verified && self.has_mtu;
        let is_suspect = !is_proved || self.liveness.is_suspect(now);
        self.liveness.record_sent(now);
        self.unaccounted_since.get_or_insert(now);
        if !is_proved {
            self.next_verification.get_or_insert(now + PONG_TIMEOUT_MIN);
        }
        is_suspect
    }

    /// Returns true if the path passes only pings or only small packets, from the start or since some moment.
    pub fn is_useless(&self) -> bool {
        self.fruitless_pongs >= FRUITLESS_PONGS_MAX || self.minimum_mtu.is_black_hole
    }

    /// Returns the pings that are due, each with the MTU that it probes.
    pub fn take_due_pings(&mut self, is_used: bool, now: Instant) -> Vec<Option<u16>> {
        let DirectPath { last_received, suspect, round_trip, .. } = self.liveness;
        let last_received = (is_used && !suspect).then_some(last_received);
        let mut pings = Vec::new();
        if self.mtu.step(last_received, round_trip, now) {
            pings.push(Some(MTU));
        }
        match self.mtu.is_black_hole {
            false => self.minimum_mtu = PathMtu::default(),
            true if last_received.is_some() => self.minimum_mtu.start(now),
            true => {}
        }
        if self.minimum_mtu.step(last_received, round_trip, now) {
            pings.push(Some(MTU_MIN));
        }

        // A small ping beside a probe shows whether the path works at all.
        if self.next_verification.take_if(|at| *at <= now).is_some() || !pings.is_empty() {
            pings.insert(0, None);
        }
        pings
    }

    pub fn record_pong(&mut self, ping: SentPing, packets: u32, now: Instant) {
        if let Some(size) = ping.mtu {
            let probed = if size == MTU { &mut self.mtu } else { &mut self.minimum_mtu };
            probed.record_reply(now);
            self.has_mtu = true;
            return;
        }
        self.mtu.start(now);
        let has_progress = std::mem::replace(&mut self.peer_packets, packets) != packets;
        let round_trip = now.saturating_duration_since(ping.sent);
        self.liveness.record_pong(round_trip, has_progress.into(), now);

        let follows_packet = self.unaccounted_since.take_if(|since| *since < ping.sent).is_some();
        if has_progress {
            self.fruitless_pongs = 0;
            self.is_verified = true;
        } else if follows_packet {
            self.fruitless_pongs += 1;
        }
    }

    pub fn due(&self) -> Instant {
        let others =
            [self.mtu.due(), self.minimum_mtu.due(), self.next_verification].into_iter().flatten();
        others.fold(self.liveness.due(), Instant::min)
    }
}
